//! Decides whether this node may serve its slots at all, and which addresses it may name.
//!
//! A group's record proves its ownership only if the record is the group's latest. It is not after
//! a restore, in an old copy of a data directory, or in a group that the store has given up. The
//! shell asks the members of the other groups, and reports their answers here.

use std::collections::BTreeMap;

use kvorum_crash::inject_bug;
use kvorum_protocol::shards::{Map, ROOT, Record, SLOTS};
use kvorum_protocol::{LogIndex, Term};
use kvorum_state::shards::extension::is_complete;
use kvorum_state::shards::holds_data;
use kvorum_state::store::{SlotState, Store};

use super::reconcile::owners;
use crate::node::Node;
use crate::refusal::Refusal;

/// The error of a restored group.
pub const RESTORED: &str = "CLUSTERDOWN this group was restored, and its store is not complete \
    yet; run `kvorum shard add` for each restored group, with the restored root in --servers";

pub(crate) const REMOVED: &str = "CLUSTERDOWN the store has abandoned this group, and other groups \
    serve its slots; stop its nodes";

pub(crate) const OUTDATED: &str = "CLUSTERDOWN this group runs on older data than its store \
    expects; start it on its latest data directories. If they are lost, restore group 1, or run \
    `kvorum shard abandon` for another group";

/// The error of an empty node at the address of a group.
pub const LOST: &str = "CLUSTERDOWN this node is empty, but a sharded store expects one of its \
    groups here; start it on that group's data. If that is lost, restore group 1, or run `kvorum \
    shard abandon` for another group";

/// Returns the error of a suspension without its code, for logs and messages.
#[must_use]
pub fn without_code(error: &str) -> &str {
    error.trim_start_matches("CLUSTERDOWN ")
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
    /// The latest claims and the removed groups in their maps.
    witnessed: Map,
    /// At the root: the store, and the highest index at which another group has its users.
    users_version: (u64, LogIndex),
    /// The term in which this node was the leader without that index. Its log may pass it later.
    short_in: Option<Term>,
    /// The last rejection from each address, with the store and the version of the secret.
    rejections: BTreeMap<String, (Rejection, (u64, u64))>,
    /// This node is not sharded, but a store expects one of its groups here.
    is_lost: bool,
    /// The first answers after the start are pending.
    is_asking: bool,
    /// The members that do not respond, by group and client address.
    distrusted: BTreeMap<u32, BTreeMap<String, Trust>>,
    /// The last result, and the version of the record that it belongs to.
    cached: Option<(LogIndex, Option<&'static str>)>,
}

impl Findings {
    fn suspension(&self, store: &Store) -> Option<&'static str> {
        let Some(Record { map, .. }) = store.record() else { return self.is_lost.then_some(LOST) };
        inject_bug!(store, RestoredGroupServes && !is_complete(map), return None);
        if !is_complete(map) {
            return Some(RESTORED);
        }
        let witnessed = Some(&self.witnessed).filter(|it| it.store == map.store);
        let secret = (map.store, store.extension().secret_version);
        let is_rejected = |cause| self.rejections.values().any(|it| *it == (cause, secret));
        let is_removed = is_rejected(Rejection::Removed)
            || witnessed.into_iter().chain([map]).any(|it| it.removed.contains(&map.own));
        inject_bug!(store, AbandonedGroupServes && is_removed, return None);
        if is_removed {
            return map.claims.iter().any(|claim| claim.group == map.own).then_some(REMOVED);
        }
        let is_behind = |other: &Map| {
            let mut slots = (0..SLOTS).zip(owners(map)).zip(owners(other));
            slots.any(|((slot, (owner, epoch)), (new_owner, new_epoch))| {
                let is_missing =
                    new_owner == map.own && store.slot_state(slot) != SlotState::Awaited;
                new_epoch > epoch && (owner == map.own || is_missing)
            })
        };
        inject_bug!(store, OldCopyServes, return None);
        (is_rejected(Rejection::Outdated) || witnessed.is_some_and(is_behind)).then_some(OUTDATED)
    }
}

impl Node {
    /// Reports the cluster id and the map of the server at the address of a group's member; `None`
    /// if it is not sharded. Returns whether it is that member.
    pub fn witness(&mut self, group: u32, address: &str, found: Option<(u64, &Map)>) -> Trust {
        let Some(Record { map: own, .. }) = self.state.store.record() else { return Trust::Down };
        let (store, cluster) = (own.store, own.group(group).map(|it| it.cluster));
        inject_bug!(self, EmptyGroupTrusted && found.is_none(), return Trust::Member);
        inject_bug!(self, OtherStoreTrusted, store = found.map_or(store, |it| it.1.store));
        // Two restores of one backup differ only in their cluster ids.
        let is_member = |(id, map): &(u64, &Map)| {
            (Some(*id), map.store, map.own) == (cluster, store, group) && map.is_valid()
        };
        let Some((_, map)) = found.filter(is_member) else { return Trust::Foreign };
        self.shards.findings.rejections.remove(address);
        let witnessed = &mut self.shards.findings.witnessed;
        if witnessed.store != map.store {
            // No group has the number 0, so a merge takes all claims.
            *witnessed = Map { store: map.store, ..Map::default() };
        }
        witnessed.merge(&Map { groups: Vec::new(), ..map.clone() });
        self.note_new_findings();
        Trust::Member
    }

    /// Reports the root's index at which a member of another group has received the users.
    pub fn witness_users(&mut self, version: LogIndex) {
        if let Some(record) = self.state.store.record().filter(|it| it.map.own == ROOT) {
            let (store, known) = (record.map.store, &mut self.shards.findings.users_version);
            *known = (store, if known.0 == store { version.max(known.1) } else { version });
            self.note_new_findings();
        }
    }

    /// Whether this node of the root lacks entries whose users another group has.
    #[inline]
    fn lacks_users(&self) -> bool {
        let Findings { users_version: (store, version), short_in, .. } = self.shards.findings;
        (self.applied() < version || short_in == Some(self.raft.term()))
            && self.state.store.record().is_some_and(|record| record.map.store == store)
    }

    /// Reports that the member at an address rejects a store's secret with some version.
    pub fn note_rejection(&mut self, address: &str, rejection: Rejection, secret: (u64, u64)) {
        self.shards.findings.rejections.insert(address.into(), (rejection, secret));
        self.note_new_findings();
    }

    /// Reports whether a store expects one of its groups at this node, which is not sharded.
    pub fn set_lost(&mut self, is_lost: bool) {
        self.shards.findings.is_lost = is_lost;
        self.note_new_findings();
    }

    /// Whether requests need the admission of a sharded store.
    #[inline]
    pub(crate) fn checks_slots(&self) -> bool {
        self.state.store.is_sharded() || self.shards.findings.is_lost
    }

    /// Whether the store has gone on without this node's data.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.suspension().is_some_and(|cause| cause != RESTORED)
    }

    /// Makes the requests for slots wait while the other groups are first asked.
    pub fn set_asking(&mut self, is_asking: bool) {
        if std::mem::replace(&mut self.shards.findings.is_asking, is_asking) != is_asking {
            self.note_new_findings();
        }
    }

    fn note_new_findings(&mut self) {
        self.shards.findings.cached = None;
        self.update_suspension();
        self.shards.leader.iter_mut().for_each(|leader| leader.wake(self.raft.now()));
        self.state.store.advance_slots_generation();
    }

    /// Whether the requests for slots wait for the first answers.
    #[inline]
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.shards.findings.is_asking
    }

    /// Records which server responds at the client address of a group's member.
    pub fn set_trust(&mut self, group: u32, address: &str, trust: Trust) {
        let members = self.shards.findings.distrusted.entry(group).or_default();
        _ = match trust {
            Trust::Member => members.remove(address),
            Trust::Down | Trust::Foreign => members.insert(address.into(), trust),
        };
    }

    /// Returns which server responds at the client address of a group's member.
    #[must_use]
    pub fn trust(&self, group: u32, address: &str) -> Trust {
        let members = self.shards.findings.distrusted.get(&group);
        members.and_then(|members| members.get(address)).copied().unwrap_or(Trust::Member)
    }

    /// Whether the cluster is neither sharded nor holds any data.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        !self.is_loading() && !self.state.store.is_sharded() && !holds_data(&self.state.store)
    }

    /// Returns the error with which this node refuses all slots, if it does.
    #[must_use]
    pub fn suspension(&self) -> Option<&'static str> {
        self.suspension_by_record().or_else(|| self.lacks_users().then_some(OUTDATED))
    }

    fn suspension_by_record(&self) -> Option<&'static str> {
        let (findings, store) = (&self.shards.findings, &self.state.store);
        match findings.cached {
            Some((version, cause)) if version == store.record_version() => cause,
            _ => findings.suspension(store),
        }
    }

    /// Keeps the [suspension](Node::suspension) for later calls, and returns it.
    #[inline]
    pub(super) fn update_suspension(&mut self) -> Option<&'static str> {
        let (cause, version) = (self.suspension_by_record(), self.state.store.record_version());
        self.shards.findings.cached = Some((version, cause));
        if self.lacks_users() && self.is_ready() {
            self.shards.findings.short_in = Some(self.raft.term());
        }
        self.suspension()
    }

    /// Like [`check_suspension`](Node::check_suspension), for the users and the etcd keyspace. At a
    /// restored root, these do not depend on the other groups.
    pub(crate) fn check_superseded(&mut self) -> Result<bool, Refusal> {
        if self.suspension() == Some(RESTORED) { Ok(true) } else { self.check_suspension() }
    }

    /// Returns whether a request for slots may go on now. If not, it must be retried.
    ///
    /// # Errors
    /// The node is suspended.
    #[inline]
    pub(super) fn check_suspension(&mut self) -> Result<bool, Refusal> {
        match self.update_suspension() {
            None => Ok(!self.shards.findings.is_asking),
            // Any node but a ready leader may merely be catching up with its own group.
            Some(OUTDATED) if !self.is_ready() => Ok(false),
            Some(cause) => Err(Refusal::Sharded(cause)),
        }
    }
}
