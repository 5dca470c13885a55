//! The cluster version. A leader raises it to the highest one that all members accept, and at
//! least to [`ACCEPTED_MIN`]. A member that holds the version reports the held one, so a leader of
//! any release treats it like a member of an older release.
//!
//! A leader of release 0.1.5 can keep the version below that minimum. It raises the version for the
//! first forwarded write, if it has met all members. So a follower asks for no older rules, and
//! only refuses the calls that those would alter.

use kvorum_commands::VersionFacts;
use kvorum_crash::inject_bug;
use kvorum_protocol::cluster_version::{
    ACCEPTED_MIN, NEWEST, OLDEST, RELEASE_0_1_4, RELEASE_0_1_6, Rules,
};
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::limits::CONSUL;
use kvorum_protocol::{Command, LogIndex, NodeId, Op, Term};
use kvorum_state::State;
use kvorum_state::settings::FOUNDING_ENTRY;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::raft::{TermCrcs, Terms};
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

/// Returns the checksums of the terms up to `end`, if a snapshot of this state can store them.
pub(super) fn stored_term_crcs(state: &State, terms: &Terms, end: LogIndex) -> TermCrcs {
    if state.metadata.rules().probes_with_checksums {
        terms.crcs_up_to(end)
    } else {
        TermCrcs::new()
    }
}

/// A view of the cluster versions that are in effect, proposed, and supported by the members.
#[derive(Clone, Copy)]
pub struct Versions<'a>(&'a ReplicatedState);

impl Versions<'_> {
    /// Returns the highest version that all members are known to accept, or else the minimum.
    fn common(self) -> u16 {
        inject_bug!(self.0, RaisesPastMember, return NEWEST);
        let accepted = self.of_members().map(|(_, known)| known.unwrap_or(ACCEPTED_MIN));
        accepted.fold(NEWEST, u16::min).max(ACCEPTED_MIN)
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
    fn proposed(self) -> u16 {
        self.0.state.metadata.version.max(self.0.version_state.raised)
    }

    /// Returns the cluster version that a command needs, if this leader has not reached it.
    /// Finding that takes a lookup, so `needed` is called only below the newest version.
    #[inline(always)]
    pub(crate) fn missing(self, needed: impl FnOnce() -> u16) -> Option<u16> {
        let proposed = self.proposed();
        (proposed < NEWEST).then(needed).filter(|needed| *needed > proposed)
    }

    /// Whether a cluster version is in force, or all members are known to support it.
    pub(crate) fn supports(self, version: u16) -> bool {
        self.0.state.metadata.version >= version || self.oldest_members(version).next().is_none()
    }

    /// Whether a cluster version is not in force, and a member has reported that it does not accept
    /// it. `version` is called only below the newest one.
    #[inline]
    pub(crate) fn is_known_to_lack(self, version: impl FnOnce() -> u16) -> bool {
        let in_force = self.0.state.metadata.version;
        in_force < NEWEST && {
            let version = version();
            in_force < version && self.oldest_members(version).any(|(_, known)| known.is_some())
        }
    }

    /// Whether a forwarded call of etcd or Consul could run under rules that drop its options.
    #[inline]
    pub(crate) fn may_alter(self, op: &Op<'_>) -> bool {
        matches!(op, Op::Call(call) if call.is_etcd() || call.database() == CONSUL)
            && !self.supports(RELEASE_0_1_4)
    }

    /// Returns the voters and learners that are not known to accept `version`, in ID order.
    /// Each comes with its highest version, or `None` if there has been no handshake with it.
    pub fn oldest_members(self, version: u16) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.of_members().filter(move |(_, known)| known.is_none_or(|known| known < version))
    }
}

// The upgrade from release 0.1.5: code outside the state machine that depends on version 12.
impl Versions<'_> {
    /// Whether this leader may append an entry that sets log time back.
    pub(crate) fn rewinds_log_time(self) -> bool {
        Rules::of(self.proposed()).rewinds_log_time
    }

    /// Whether a write that this node admits now may name its user for a listing. The entries that
    /// a new leader has yet to apply may raise the version, so it leaves the check to admission.
    #[must_use]
    pub fn hides_names(self) -> bool {
        match self.0.raft.is_leader() {
            true => !self.0.is_ready() || Rules::of(self.proposed()).hides_names,
            false => self.0.state.metadata.rules().hides_names,
        }
    }

    /// Whether the `default` user can store the password of `--password-file`.
    #[must_use]
    pub fn stores_password_file(self) -> bool {
        self.0.state.metadata.rules().stores_password_file
    }

    /// Whether `CONFIG SET` of a limit can be an entry, now or once the leader has raised the
    /// version.
    #[must_use]
    pub fn replicates_limits(self) -> bool {
        self.supports(RELEASE_0_1_6)
    }

    /// Whether the store exists, but cannot record the database of Consul's keys.
    #[must_use]
    pub fn predates_consul_database(self) -> bool {
        !self.0.state.metadata.rules().reserves_consul_database
            && self.0.applied() >= FOUNDING_ENTRY
    }

    /// Whether this node's data may have clients from before protected mode.
    #[must_use]
    pub fn predates_protected_mode(self) -> bool {
        let is_new = self.stored() == OLDEST && self.0.is_blank();
        !is_new && !Rules::of(self.stored()).is_closed_by_default
    }
}

impl ReplicatedState {
    /// Returns the queries on cluster versions.
    #[inline(always)]
    #[must_use]
    pub fn versions(&self) -> Versions<'_> {
        Versions(self)
    }

    /// On a leader, raises the cluster version once all members accept a higher one.
    #[inline]
    pub(crate) fn raise_version(&mut self) {
        let proposed = self.versions().proposed();
        if proposed == NEWEST || !self.raft.is_leader() || self.raft.is_transferring() {
            return;
        }
        let version = self.versions().common();
        if version > proposed {
            let secret = self.state.store.secret().0.to_le_bytes();
            let raise = Command::new(Op::Raise { version, secret: &secret, nonce: None });
            if self.push_own(&raise).is_some() {
                self.version_state.raised = version;
            }
        }
    }

    /// Appends the first entry of a leader's term (Raft paper, section 8), which also raises the
    /// cluster version. So all entries of this leader run at [`ACCEPTED_MIN`] or above.
    ///
    /// A new or restored cluster does not wait for members that have not started: it takes the
    /// highest version that the connected ones accept. The handshake refuses an older member that
    /// starts later.
    pub(crate) fn push_first_entry(&mut self) -> LogIndex {
        let (log, skipped) = (self.raft.log(), self.raft.skipped_since_restore());
        let is_new =
            log.end().term == Term(0) && log.committed() <= LogIndex(1) || skipped.is_some();
        let oldest = self.versions().oldest_members(NEWEST).filter_map(|it| it.1).min();
        inject_bug!(self, NewClusterIgnoresMembers, oldest = None);
        let accepted = if is_new { oldest.unwrap_or(NEWEST) } else { self.versions().common() };
        let version = accepted.max(ACCEPTED_MIN).max(self.cluster_version());
        self.version_state.raised = version;
        let secret = self.state.store.secret().0.to_le_bytes();
        // The checksum of this batch identifies the leadership; see `TermCrcs`. Without the nonce,
        // two batches are equal if the clocks are behind log time.
        let nonce = SmallRng::seed_from_u64(self.config.seed ^ self.raft.now().0).random();
        let nonce = Rules::of(version).raise_has_nonce.then_some(nonce);
        let index = self.push(&Command::new(Op::Raise { version, secret: &secret, nonce }));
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
    fn two_leaderships_of_one_term_differ_although_the_clock_stands_still() {
        let crcs = [1, 2].map(|seed| {
            let members = MemberList::lone(NodeId(1), "localhost:6379").unwrap();
            let config = NodeConfig { seed, ..NodeConfig::new(NodeId(1), members) };
            let mut node = Node::new(config, Recovery::new(7).of(NodeId(1)), 1 << 30);
            let mut out = crate::Output::default();
            for _ in 0..3 {
                node.tick(&crate::Now::default());
                node.poll(&mut out);
                node.seal(&crate::Now::default(), &mut out);
                node.storage().mark_durable(out.records.last().unwrap().0);
            }
            node.raft().log().terms().crc_of(Term(1)).unwrap()
        });
        assert_ne!(crcs[0], crcs[1]);
    }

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
