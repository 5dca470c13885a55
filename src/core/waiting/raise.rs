//! Raising the cluster version, which new kinds of commands need.

use kvorum_protocol::{Command, LogIndex, Op, Term, cluster_version};

use crate::core::node::Node;
use crate::core::output::Refusal;

impl Node {
    /// Sees to it that the members compute what a command needs, and says no while one of them may
    /// run a release that does not know it. Such a command raises the version as far as all members
    /// go, so that it has what was corrected since.
    ///
    /// # Errors
    /// [`Refusal::OldMembers`].
    #[inline]
    pub(in crate::core) fn need_version(&mut self, version: u16) -> Result<(), Refusal> {
        let in_force = self.state.charter.version.max(self.raised);
        if version == cluster_version::OLDEST || in_force == cluster_version::NEWEST {
            return Ok(());
        }
        let common = self.common_version();
        if version > in_force.max(common) {
            return Err(Refusal::OldMembers);
        }
        if common > in_force {
            self.push_raise(common);
        }
        Ok(())
    }

    /// Returns the cluster version under which a command runs that this node admits now; `None` if
    /// a new leader has yet to apply entries that may raise it.
    #[must_use]
    pub fn version_for_writes(&self) -> Option<u16> {
        let in_force = self.state.charter.version;
        if !self.raft.is_leader() || in_force == cluster_version::NEWEST {
            return Some(in_force);
        }
        self.is_ready().then(|| in_force.max(self.raised).max(self.common_version()))
    }

    /// The highest version that all members are known to compute.
    fn common_version(&self) -> u16 {
        let older = self.oldest_members(cluster_version::NEWEST);
        older
            .map(|(_, known)| known.unwrap_or(cluster_version::OLDEST))
            .min()
            .unwrap_or(cluster_version::NEWEST)
    }

    fn push_raise(&mut self, version: u16) -> LogIndex {
        self.raised = version;
        let secret = self.state.store.secret().0.to_le_bytes();
        self.log.push(&Command::new(Op::Raise { version, secret: &secret }))
    }

    /// The first entry of a leader's term (Raft paper, section 8). It also tells the cluster
    /// version: a cluster that has never decided anything begins with the newest one that its
    /// members are known to compute, and with commands also while a member was not seen.
    pub(in crate::core) fn push_first_entry(&mut self) -> LogIndex {
        self.raised = 0;
        // What was made in an earlier office may have been taken back, and never be applied.
        (self.removal, self.eviction) = (LogIndex(0), LogIndex(0));
        let is_new = self.log.end().term == Term(0) && self.log.committed() <= LogIndex(1);
        if self.state.charter.version > cluster_version::OLDEST {
            return self.push_raise(self.state.charter.version);
        }
        if is_new
            && !self.oldest_members(cluster_version::COMMANDS).any(|(_, known)| known.is_some())
        {
            return self.push_raise(self.common_version().max(cluster_version::COMMANDS));
        }
        self.log.push(&Command::new(Op::Noop))
    }
}
