//! Decides whether this node may serve its slots at all, and which addresses it may name.
//!
//! A group's record proves its ownership only if the record is the group's latest. It is not after
//! a restore, in an old copy of a data directory, or in a group that the store has given up. The
//! shell asks the members of the other groups, and reports their answers here.
//!
//! An outdated or abandoned group serves no key, changes no user, takes part in no move, and
//! refuses backups and exports. An empty node refuses all keys while other groups try to reach it.
//! It lacks the store's secret and cannot authenticate them, so a node with data ignores them.

use std::collections::BTreeMap;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::generation;
use kvorum_protocol::shards::{Group, Map, ROOT, Record, SLOTS};
use kvorum_protocol::{LogIndex, NodeId, Term};
use kvorum_state::store::extension::is_complete;
use kvorum_state::store::{SlotState, Store};

use super::copied::{Copied, Gap};
use super::evidence::{Denial, Evidence};
use super::reconcile::owners;
use crate::conditions::Condition;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;

/// The error of a restored group.
pub const RESTORED: &str = "CLUSTERDOWN this group was restored, and its store is not complete \
    yet; run `kvorum shard add` for each restored group, with the restored root in --servers, or \
    start all machines";

/// The error of a rebuilt group, until it agrees with the others on its slots.
pub const REBUILT: &str = "CLUSTERDOWN this group is being rebuilt; if `kvorum shard rebuild` was \
    interrupted, run it again";

pub(crate) const REMOVED: &str = "CLUSTERDOWN the store has abandoned this group, and other groups \
    serve its slots; stop its nodes";

pub(crate) const OUTDATED: &str = "CLUSTERDOWN this group runs on older data than its store \
    expects; start it on its latest data directories. If they are lost, and `kvorum shard list` at \
    other nodes shows no leader for it, restore group 1, or run `kvorum shard abandon` for another \
    group";

/// The error of an empty node at the address of a group.
pub const LOST: &str = "CLUSTERDOWN this node is empty, but a sharded store expects one of its \
    groups here; start it on that group's data. If that is lost, restore group 1, or run `kvorum \
    shard abandon` for another group";

/// The error of a group that machines have started, until it has joined their store.
pub const FORMING: &str = "CLUSTERDOWN this group has not joined its store yet; try again, or see \
    `kvorum machine list`";

/// Returns the error of a suspension without its code, for logs and messages.
#[must_use]
pub fn without_code(error: &str) -> &str {
    error.trim_start_matches("CLUSTERDOWN ")
}

/// Whether a suspension ends when the group has joined its store.
#[must_use]
pub fn is_joining(error: &str) -> bool {
    [RESTORED, REBUILT, FORMING].contains(&error)
}

/// The reason why another group will never accept a secret again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// This group was removed.
    Removed,
    /// All groups have confirmed a later secret.
    Outdated,
}

/// The server that responds at the address of another group's member, the best one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// The member itself.
    Member,
    /// None.
    Down,
    /// Another one.
    Foreign,
}

/// The answers of the other groups.
#[derive(Default)]
pub(super) struct Findings {
    evidence: Evidence,
    /// The term in which this node was the root's leader without the users of another group. Its
    /// log may pass their index later.
    short_in: Option<Term>,
    /// Present if this node's files were a copy, unless a leader has had all entries.
    copied: Option<Copied>,
    /// The last gap in the log that the start has replayed.
    replayed_gap: Option<Gap>,
    /// This node is not sharded, but a store expects one of its groups here.
    is_lost: bool,
    /// This node was started for a group of a store, so it serves no key while it is not sharded.
    awaits_store: bool,
    /// This node is the root of new machines, which have not all registered yet.
    awaits_machines: bool,
    /// The first answers after the start are pending.
    is_asking: bool,
    /// The members that do not respond, by group and client address.
    distrusted: BTreeMap<u32, BTreeMap<String, Trust>>,
    /// The last result, and the version of the record that it belongs to.
    cached: Option<(LogIndex, Option<&'static str>)>,
}

impl Findings {
    fn suspension(&self, store: &Store) -> Option<&'static str> {
        let Some(Record { map, .. }) = store.slots.record() else {
            return self.awaits_store.then_some(FORMING).or(self.is_lost.then_some(LOST));
        };
        inject_bug!(store, RestoredGroupServes && !is_complete(map), return None);
        if !is_complete(map) {
            return Some(RESTORED);
        }
        let witnessed = Some(&self.evidence.claims).filter(|it| it.store == map.store);
        let secret = (map.store, store.slots.extension().secret_version);
        let denials = &self.evidence.denials;
        let is_rejected = |cause| denials.values().any(|it| *it == Denial::new(cause, secret));
        let is_removed = is_rejected(Rejection::Removed)
            || witnessed.into_iter().chain([map]).any(|it| it.removed.contains(&map.own));
        inject_bug!(store, AbandonedGroupServes && is_removed, return None);
        if is_removed {
            return map.claims.iter().any(|claim| claim.group == map.own).then_some(REMOVED);
        }
        if store.slots.extension().is_rebuilt {
            return Some(REBUILT);
        }
        let is_behind = |other: &Map| {
            let mut slots = (0..SLOTS).zip(owners(map)).zip(owners(other));
            slots.any(|((slot, (owner, epoch)), (new_owner, new_epoch))| {
                let is_missing =
                    new_owner == map.own && store.slots.state(slot) != SlotState::Awaited;
                new_epoch > epoch && (owner == map.own || is_missing)
            })
        };
        inject_bug!(store, OldCopyServes, return None);
        (is_rejected(Rejection::Outdated) || witnessed.is_some_and(is_behind)).then_some(OUTDATED)
    }
}

/// Whether this node's log has never had a member with this id.
fn is_new(replicated: &ReplicatedState, id: u32) -> bool {
    let list = replicated.raft.membership().list();
    u16::try_from(id).is_ok_and(|id| list.get(NodeId(id)).is_none() && !list.is_retired(NodeId(id)))
}

impl Shards {
    /// Reports the cluster id and the map of the server at the address of a group's member; `None`
    /// if it is not sharded.
    pub(crate) fn witness(
        &mut self,
        replicated: &mut ReplicatedState,
        group: u32,
        address: &str,
        found: Option<(u64, &Map)>,
    ) -> Trust {
        let Some(Record { map: own, .. }) = replicated.state.store.slots.record() else {
            return Trust::Down;
        };
        let (store, cluster) = (own.store, own.group(group).map(|it| it.cluster));
        inject_bug!(replicated, EmptyGroupTrusted && found.is_none(), return Trust::Member);
        inject_bug!(replicated, OtherStoreTrusted, store = found.map_or(store, |it| it.1.store));
        // Two restores of one backup differ only in their cluster ids.
        let is_member = |(id, map): &(u64, &Map)| {
            (Some(*id), map.store, map.own) == (cluster, store, group) && map.is_valid()
        };
        let Some((_, map)) = found.filter(is_member) else { return Trust::Foreign };
        let Evidence { claims: witnessed, denials, new_members, term, .. } =
            &mut self.findings.evidence;
        denials.remove(address);
        let is_own = |it: &&Group| (it.number, it.cluster) == (own.own, self.description.cluster);
        // Only a leader proves a committed addition. A group also announces uncommitted members.
        let known = map.groups.iter().find(is_own);
        new_members.extend(known.map(|it| it.leader).filter(|id| *id != 0));
        *term = known.map_or(0, |it| it.term).max(*term);
        new_members.sort_unstable();
        new_members.dedup();
        if witnessed.store != map.store {
            // No group has the number 0, so a merge takes all claims.
            *witnessed = Map { store: map.store, ..Map::default() };
        }
        witnessed.merge(&Map { groups: Vec::new(), ..map.clone() });
        self.note_new_findings(replicated);
        Trust::Member
    }

    /// Reports the root's index at which a member of another group has received the users.
    pub(crate) fn witness_users(&mut self, replicated: &mut ReplicatedState, version: LogIndex) {
        if let Some(record) = replicated.state.store.slots.record().filter(|it| it.map.own == ROOT)
        {
            let Evidence { users_store, users_version, .. } = &mut self.findings.evidence;
            if std::mem::replace(users_store, record.map.store) != record.map.store {
                *users_version = 0;
            }
            *users_version = version.0.max(*users_version);
            self.note_new_findings(replicated);
        }
    }

    /// Reports the term of this node's files if they are a copy, and the last gap in their log.
    pub(crate) fn note_start(&mut self, copied_in: Option<Term>, replayed_gap: Option<Gap>) {
        self.findings.copied = copied_in.map(Copied::in_term);
        self.findings.replayed_gap = replayed_gap;
    }

    /// Takes over the record of an earlier process, which may have ended before it stored the gap.
    /// The record does not apply to files that were copied into the directory since.
    pub(crate) fn restore_copied(&mut self, mut copied: Copied) {
        if let Some(gap) = &self.findings.replayed_gap {
            copied.note_gap(gap);
        }
        self.findings.copied.get_or_insert(copied);
    }

    /// Reports that the log skips indexes.
    pub(crate) fn note_gap(&mut self, gap: &Gap) {
        if let Some(copied) = &mut self.findings.copied {
            copied.note_gap(gap);
        }
    }

    /// Reports that this node has caught up with a leader. A later gap is not due to the copy.
    pub(crate) fn note_caught_up(&mut self) {
        self.findings.copied.take_if(|it| !it.has_gap());
    }

    /// Returns the record of a copy, if this node belongs to the root.
    pub(crate) fn copied(&self, replicated: &ReplicatedState) -> Option<&Copied> {
        let is_root = replicated.state.store.slots.record().is_some_and(|it| it.map.own == ROOT);
        self.findings.copied.as_ref().filter(|_| is_root)
    }

    /// Whether this node of the root lacks entries whose users another group has.
    #[inline]
    fn lacks_users(&self, replicated: &ReplicatedState) -> bool {
        let Evidence { users_store: store, users_version, old_users, .. } = self.findings.evidence;
        (replicated.applied().0 < users_version
            || self
                .findings
                .copied
                .is_some_and(|it| it.has_lost(users_version, replicated.raft.term()))
            || old_users.is_some_and(|it| it == replicated.users_print())
            || self.findings.short_in == Some(replicated.raft.term()))
            && replicated.state.store.slots.record().is_some_and(|record| record.map.store == store)
    }

    /// Whether this node's group has been rebuilt, and it has had no contact with the new one.
    #[inline]
    fn predates_rebuild(&self, replicated: &ReplicatedState) -> bool {
        inject_bug!(replicated, LostMembersServe, return false);
        let (known, own) = (self.findings.evidence.term, replicated.raft.term().0);
        known > own && generation(known) > generation(own)
    }

    /// Reports that the member at an address rejects a store's secret with some version.
    pub(crate) fn note_rejection(
        &mut self,
        replicated: &mut ReplicatedState,
        address: &str,
        rejection: Rejection,
        secret: (u64, u64),
    ) {
        self.findings.evidence.denials.insert(address.into(), Denial::new(rejection, secret));
        self.note_new_findings(replicated);
    }

    /// Records that the users of a root that has stayed outdated are old ones.
    pub(crate) fn confirm_outdated(&mut self, replicated: &ReplicatedState) {
        if self.lacks_users(replicated) {
            self.findings.evidence.old_users = Some(replicated.users_print());
        }
    }

    /// Returns the answers of the other groups, if they suspend this node.
    pub(crate) fn evidence(&self, replicated: &ReplicatedState) -> Option<&Evidence> {
        matches!(self.suspension(replicated)?, OUTDATED | REMOVED)
            .then_some(&self.findings.evidence)
    }

    /// Takes over the answers that an earlier process has received.
    pub(crate) fn restore_evidence(
        &mut self,
        replicated: &mut ReplicatedState,
        evidence: Evidence,
    ) {
        self.findings.evidence = evidence;
        self.note_new_findings(replicated);
    }

    /// Reports whether a store expects one of its groups at this node, which is not sharded.
    pub(crate) fn set_lost(&mut self, replicated: &mut ReplicatedState, is_lost: bool) {
        self.findings.is_lost = is_lost;
        self.note_new_findings(replicated);
    }

    /// Makes this node serve no key until it is sharded.
    pub(crate) fn await_store(&mut self, replicated: &mut ReplicatedState) {
        self.findings.awaits_store = true;
        self.note_new_findings(replicated);
    }

    /// Makes the requests for keys and users wait for the first machines of a store, or ends that.
    pub(crate) fn set_awaits_machines(&mut self, replicated: &mut ReplicatedState, awaits: bool) {
        self.findings.awaits_machines = awaits;
        self.note_new_findings(replicated);
    }

    /// Whether requests wait for the first machines.
    pub(crate) fn awaits_machines(&self) -> bool {
        self.findings.awaits_machines
    }

    /// Whether requests need the admission of a sharded store.
    #[inline]
    pub(crate) fn checks_slots(&self, replicated: &ReplicatedState) -> bool {
        replicated.state.store.slots.is_sharded()
            || self.findings.is_lost
            || self.findings.awaits_store
            || self.findings.awaits_machines
    }

    /// Whether the store has gone on without this node's data.
    pub(crate) fn is_superseded(&self, replicated: &ReplicatedState) -> bool {
        self.suspension(replicated).is_some_and(|cause| ![RESTORED, REBUILT].contains(&cause))
    }

    /// Makes the requests for slots wait while the other groups are first asked.
    pub(crate) fn set_asking(&mut self, replicated: &mut ReplicatedState, is_asking: bool) {
        if std::mem::replace(&mut self.findings.is_asking, is_asking) != is_asking {
            self.note_new_findings(replicated);
        }
    }

    fn note_new_findings(&mut self, replicated: &mut ReplicatedState) {
        self.findings.cached = None;
        self.update_suspension(replicated);
        self.leader.iter_mut().for_each(|leader| leader.wake(replicated.raft.now()));
        replicated.state.store.advance_slots_generation();
    }

    /// Whether the requests for slots wait for the first answers.
    #[inline]
    pub(crate) fn is_asking(&self) -> bool {
        self.findings.is_asking
    }

    /// Records which server responds at the client address of a group's member.
    pub(crate) fn set_trust(&mut self, group: u32, address: &str, trust: Trust) {
        let members = self.findings.distrusted.entry(group).or_default();
        _ = match trust {
            Trust::Member => members.remove(address),
            Trust::Down | Trust::Foreign => members.insert(address.into(), trust),
        };
    }

    /// Returns which server responds at the client address of a group's member.
    pub(crate) fn trust(&self, group: u32, address: &str) -> Trust {
        let members = self.findings.distrusted.get(&group);
        members.and_then(|members| members.get(address)).copied().unwrap_or(Trust::Member)
    }

    /// Returns the error with which this node refuses all slots, if it does.
    pub(crate) fn suspension(&self, replicated: &ReplicatedState) -> Option<&'static str> {
        let mut new_members = self.findings.evidence.new_members.iter();
        let lacks_entries = self.lacks_users(replicated)
            || self.predates_rebuild(replicated)
            || new_members.any(|id| is_new(replicated, *id));
        self.suspension_by_record(replicated).or(lacks_entries.then_some(OUTDATED))
    }

    fn suspension_by_record(&self, replicated: &ReplicatedState) -> Option<&'static str> {
        let (findings, store) = (&self.findings, &replicated.state.store);
        match findings.cached {
            Some((version, cause)) if version == store.slots.record_version() => cause,
            _ => findings.suspension(store),
        }
    }

    /// Keeps the [suspension](crate::Node::suspension) for later calls, and returns it.
    #[inline]
    pub(super) fn update_suspension(
        &mut self,
        replicated: &ReplicatedState,
    ) -> Option<&'static str> {
        let (cause, version) =
            (self.suspension_by_record(replicated), replicated.state.store.slots.record_version());
        self.findings.cached = Some((version, cause));
        // The users may return to that state later.
        self.findings
            .evidence
            .old_users
            .take_if(|it| replicated.raft.state_age().is_some() && *it != replicated.users_print());
        self.findings.evidence.new_members.retain(|id| is_new(replicated, *id));
        if self.lacks_users(replicated) && replicated.is_ready() {
            self.findings.short_in = Some(replicated.raft.term());
        }
        self.suspension(replicated)
    }

    /// Like `check_suspension`, for the users and the etcd keyspace. At a
    /// restored or rebuilt root, these do not depend on the other groups.
    pub(crate) fn check_superseded(
        &mut self,
        replicated: &ReplicatedState,
    ) -> Result<bool, Refusal> {
        if matches!(self.suspension(replicated), Some(RESTORED | REBUILT)) {
            Ok(true)
        } else {
            self.check_suspension(replicated)
        }
    }

    /// Whether the last result still applies, and lets the requests for slots go on.
    #[inline]
    pub(crate) fn is_serving(&self, replicated: &ReplicatedState) -> bool {
        let version = replicated.state.store.slots.record_version();
        matches!(self.findings.cached, Some((cached, None)) if cached == version)
            && !self.findings.is_asking
            && !self.findings.awaits_machines
            && self.findings.evidence.new_members.is_empty()
            && !self.lacks_users(replicated)
            && !self.predates_rebuild(replicated)
    }

    /// Returns whether a request for slots may go on now. If not, it must be retried.
    ///
    /// # Errors
    /// The node is suspended.
    #[inline]
    pub(super) fn check_suspension(
        &mut self,
        replicated: &ReplicatedState,
    ) -> Result<bool, Refusal> {
        if self.is_serving(replicated) {
            return Ok(true);
        }
        match self.update_suspension(replicated) {
            None => Ok(!self.findings.is_asking && !self.findings.awaits_machines),
            // Any node but a ready leader may merely be catching up with its own group.
            Some(OUTDATED)
                if !replicated.is_ready()
                    && !replicated.raft.health().conditions().has(Condition::Outdated) =>
            {
                Ok(false)
            }
            Some(cause) => Err(Refusal::Sharded(cause)),
        }
    }
}
