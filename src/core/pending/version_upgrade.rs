//! Raises the cluster version when a command needs a newer one.

use kvorum_protocol::{Command, LogIndex, Op, Term, cluster_version};

use crate::node::Node;
use crate::output::Refusal;
use kvorum_crash::inject_bug;

impl Node {
    /// Ensures that the cluster runs at least `version`, and fails while a member may not support
    /// it. Raises to the highest version that all members support, so that the command gets later
    /// fixes too.
    ///
    /// # Errors
    /// [`Refusal::OldMembers`].
    #[inline(always)]
    pub(crate) fn need_version(&mut self, version: impl FnOnce() -> u16) -> Result<(), Refusal> {
        let in_force = self.proposed_version();
        // Finding the version of a command takes a lookup, which the usual case skips.
        if in_force == cluster_version::NEWEST {
            return Ok(());
        }
        let version = version();
        if version == cluster_version::OLDEST {
            return Ok(());
        }
        self.raise_version(in_force, version)
    }

    /// Raises the version that is `in_force` as far as possible, if that reaches `version`.
    #[inline(never)]
    fn raise_version(&mut self, in_force: u16, version: u16) -> Result<(), Refusal> {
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
        let in_force = self.state.metadata.version;
        if !self.raft.is_leader() && self.forwards_writes() {
            return Some(in_force.max(cluster_version::FORWARDING));
        }
        if !self.raft.is_leader() || in_force == cluster_version::NEWEST {
            return Some(in_force);
        }
        self.is_ready().then(|| self.proposed_version().max(self.common_version()))
    }

    /// Returns the highest version that all members are known to support.
    fn common_version(&self) -> u16 {
        inject_bug!(self, RaisesPastMember, return cluster_version::NEWEST);
        let older = self.oldest_members(cluster_version::NEWEST);
        older
            .map(|(_, known)| known.unwrap_or(cluster_version::OLDEST))
            .min()
            .unwrap_or(cluster_version::NEWEST)
    }

    fn push_raise(&mut self, version: u16) -> LogIndex {
        self.versions.set_proposed(version);
        let secret = self.state.store.secret().0.to_le_bytes();
        self.log.push(&Command::new(Op::Raise { version, secret: &secret }))
    }

    /// Appends the first entry of a leader's term (Raft paper, section 8), which also records the
    /// cluster version.
    ///
    /// A new cluster does not wait for members that have not started: it takes the highest version
    /// that the connected ones accept. The handshake refuses an older member that starts later.
    pub(crate) fn push_first_entry(&mut self) -> LogIndex {
        self.versions.set_proposed(0);
        self.expiry.begin_leadership();
        self.evictor.begin_leadership();
        self.compactor.begin_leadership();
        let is_new = self.log.end().term == Term(0) && self.log.committed() <= LogIndex(1);
        let oldest = self.oldest_members(cluster_version::NEWEST).filter_map(|it| it.1).min();
        inject_bug!(self, NewClusterIgnoresMembers, oldest = None);
        let version = match is_new {
            true => oldest.unwrap_or(cluster_version::NEWEST).max(self.cluster_version()),
            false => self.cluster_version(),
        };
        match version {
            cluster_version::OLDEST => self.log.push(&Command::new(Op::Noop)),
            _ => self.push_raise(version),
        }
    }
}
