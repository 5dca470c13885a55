//! The cluster version. The leader raises it when a command needs a newer one and all members
//! support that. A member that holds the version reports the held one, so a leader of any release
//! treats it like a member of an older release.

use kvorum_commands::VersionFacts;
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::cluster_version::{HARDENED, NEWEST};
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::{Command, LogIndex, NodeId, Op, Term, cluster_version};
use kvorum_state::settings;

use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;

/// The cluster versions that the applied state does not show yet.
pub(super) struct VersionState {
    /// The version that this leader has proposed in its term, or 0.
    raised: u16,
    /// The highest version among the entries that recovery did not apply, or 0.
    recovered: u16,
}

impl VersionState {
    pub(super) fn new(recovered: u16) -> VersionState {
        VersionState { raised: 0, recovered }
    }
}

/// A view of the cluster versions that are in effect, proposed, and supported by the members.
#[derive(Clone, Copy)]
pub struct Versions<'a>(&'a ReplicatedState);

impl Versions<'_> {
    /// Returns the cluster version under which a command runs that this node admits now; `None` if
    /// a new leader has yet to apply entries that may raise it.
    #[must_use]
    pub fn for_writes(self) -> Option<u16> {
        let in_force = self.0.state.metadata.version;
        if !self.0.raft.is_leader() && self.0.forwards_writes() {
            return Some(in_force.max(cluster_version::FORWARDING));
        }
        if !self.0.raft.is_leader() || in_force == cluster_version::NEWEST {
            return Some(in_force);
        }
        self.0.is_ready().then(|| self.proposed().max(self.common()))
    }

    /// Returns the highest version that all members are known to support.
    fn common(self) -> u16 {
        inject_bug!(self.0, RaisesPastMember, return cluster_version::NEWEST);
        let older = self.oldest_members(cluster_version::NEWEST);
        older
            .map(|(_, known)| known.unwrap_or(cluster_version::OLDEST))
            .min()
            .unwrap_or(cluster_version::NEWEST)
    }

    /// Returns the cluster version that a release must support to read this node's data.
    #[must_use]
    pub fn stored(self) -> u16 {
        self.0.cluster_version().max(self.0.version_state.recovered)
    }

    /// Returns the highest cluster version that this node accepts. A hold cannot undo a raise.
    #[must_use]
    pub fn accepted(self) -> u16 {
        self.0.config.held_version.map_or(NEWEST, |held| held.max(self.stored()))
    }

    /// Returns the cluster version, and the versions that limit it.
    #[must_use]
    pub fn facts(self) -> VersionFacts {
        let known = self.of_members().filter_map(|(id, known)| Some((id, known?)));
        VersionFacts {
            in_effect: self.0.cluster_version(),
            held: self.0.config.held_version,
            members: known.collect(),
        }
    }

    /// Returns each member with the highest version that it accepts, or with `None` if there has
    /// been no handshake with it.
    fn of_members(self) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.0.raft.membership().list().members().iter().map(move |member| {
            match member.id == self.0.config.id {
                true => (member.id, Some(self.accepted())),
                false => (member.id, self.0.raft.version_of(member.id)),
            }
        })
    }

    /// Returns the cluster version under which the next entry of this leader is applied, as far as
    /// the applied entries and its own proposal determine it.
    #[inline]
    pub(crate) fn proposed(self) -> u16 {
        self.0.state.metadata.version.max(self.0.version_state.raised)
    }

    /// Whether a cluster version is in force, or all members are known to support it.
    #[must_use]
    pub fn supports(self, version: u16) -> bool {
        self.0.state.metadata.version >= version || self.oldest_members(version).next().is_none()
    }

    /// Whether a cluster version is not in force, and a member has reported that it does not accept
    /// it. `version` is called only below the newest one.
    #[inline]
    pub(crate) fn is_known_to_lack(self, version: impl FnOnce() -> u16) -> bool {
        let in_force = self.0.state.metadata.version;
        in_force < cluster_version::NEWEST && {
            let version = version();
            in_force < version && self.oldest_members(version).any(|(_, known)| known.is_some())
        }
    }

    /// Returns the step limit of the next script that writes, which raises the cluster version if
    /// it can.
    #[must_use]
    pub fn script_steps_max(self) -> i64 {
        let version =
            if self.supports(HARDENED) { HARDENED } else { self.0.state.metadata.version };
        kvorum_scripting::steps_max(version, || settings::script_steps_max(&self.0.state.store))
    }

    /// Returns the voters and learners that are not known to accept `version`, in ID order.
    /// Each comes with its highest version, or `None` if there has been no handshake with it.
    pub fn oldest_members(self, version: u16) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.of_members().filter(move |(_, known)| known.is_none_or(|known| known < version))
    }
}

impl ReplicatedState {
    /// Returns the queries on cluster versions.
    #[inline(always)]
    #[must_use]
    pub fn versions(&self) -> Versions<'_> {
        Versions(self)
    }

    /// Ensures that the cluster runs at least `version`, and fails while a member may not support
    /// it. Raises to the highest version that all members support, so that the command gets later
    /// fixes too.
    ///
    /// # Errors
    /// [`Refusal::OldMembers`].
    #[inline(always)]
    pub(crate) fn need_version(&mut self, version: impl FnOnce() -> u16) -> Result<(), Refusal> {
        let in_force = self.versions().proposed();
        // Finding the version of a command takes a lookup, which the usual case skips.
        if in_force == cluster_version::NEWEST {
            return Ok(());
        }
        let version = version();
        // The other levels of `--fsync` take effect only with a later version.
        if version == cluster_version::OLDEST && !self.config.fsync.may_confirm() {
            return Ok(());
        }
        self.raise_version(in_force, version)
    }

    /// Raises the version that is `in_force` as far as possible, if that reaches `version`.
    #[inline(never)]
    fn raise_version(&mut self, in_force: u16, version: u16) -> Result<(), Refusal> {
        let common = self.versions().common();
        if version > in_force.max(common) {
            return Err(Refusal::OldMembers);
        }
        if common > in_force {
            self.push_raise(common);
        }
        Ok(())
    }

    fn push_raise(&mut self, version: u16) -> LogIndex {
        self.version_state.raised = version;
        let secret = self.state.store.secret().0.to_le_bytes();
        self.push(&Command::new(Op::Raise { version, secret: &secret }))
    }

    /// Appends the first entry of a leader's term (Raft paper, section 8), which also records the
    /// cluster version.
    ///
    /// A new or restored cluster does not wait for members that have not started: it takes the
    /// highest version that the connected ones accept. The handshake refuses an older member that
    /// starts later.
    pub(crate) fn push_first_entry(&mut self) -> LogIndex {
        self.version_state.raised = 0;
        let (log, skipped) = (self.raft.log(), self.raft.skipped_since_restore());
        let is_new =
            log.end().term == Term(0) && log.committed() <= LogIndex(1) || skipped.is_some();
        let oldest =
            self.versions().oldest_members(cluster_version::NEWEST).filter_map(|it| it.1).min();
        inject_bug!(self, NewClusterIgnoresMembers, oldest = None);
        let version = match is_new {
            true => oldest.unwrap_or(cluster_version::NEWEST).max(self.cluster_version()),
            false => self.cluster_version(),
        };
        let index = match version {
            cluster_version::OLDEST => self.push(&Command::new(Op::Noop)),
            _ => self.push_raise(version),
        };
        if let Some(count) = skipped.filter(|_| Rules::of(version).advances_restored_revision) {
            let (mut list, order) = (Vec::new(), [Removed::skip_revisions(count)]);
            let removal = Removal::encode(Reason::Ended, order.into_iter(), &mut list);
            self.push(&Command::new(Op::Remove(removal)));
        }
        index
    }

    /// Returns the cluster version that is in effect.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.state.metadata.version
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{Member, MemberList, Role};

    use super::*;
    use crate::{Node, NodeConfig, Recovery};

    #[test]
    fn a_member_counts_as_old_until_it_reports_its_version() {
        let member = |id: u16| {
            let role = if id == 4 { Role::Learner } else { Role::Voter };
            Member::parse(&format!("{id}=a:{id}/b:{id}"), role).unwrap()
        };
        let members = MemberList::new((1..=4).map(member).collect()).unwrap();
        let config = NodeConfig::new(NodeId(1), members);
        let mut node = Node::new(config, Recovery::new(7), 1 << 30);
        let old = |node: &Node, version| -> Vec<(u16, Option<u16>)> {
            node.replicated()
                .versions()
                .oldest_members(version)
                .map(|(id, known)| (id.0, known))
                .collect()
        };
        assert_eq!(old(&node, 1), [(2, None), (3, None), (4, None)]);
        node.cluster().set_version_of(NodeId(2), 2);
        node.cluster().set_version_of(NodeId(4), 1);
        node.cluster().set_version_of(NodeId(9), 1);
        assert_eq!(old(&node, 1), [(3, None)]);
        assert_eq!(old(&node, 2), [(3, None), (4, Some(1))]);
        node.cluster().set_version_of(NodeId(3), 3);
        node.cluster().set_version_of(NodeId(4), 2);
        assert_eq!(old(&node, 2), []);
        // A member was downgraded.
        node.cluster().set_version_of(NodeId(2), 1);
        assert_eq!(old(&node, 2), [(2, Some(1))]);
    }
}
