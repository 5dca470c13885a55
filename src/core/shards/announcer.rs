//! Sends this group's description to every group, including itself.
//!
//! The leader derives each group's announcement from the state, and resends it until it
//! is acknowledged. A later announcement replaces an earlier one, so none has to be remembered.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::ClusterId;
use kvorum_protocol::limits::USERS;
use kvorum_protocol::shards::{
    Announcement, Group, GroupMember, Map, Move, MoveState, ROOT, Record, Step, StepError, User,
    Users,
};
use kvorum_state::store::Store;

use super::{Backoff, Leader, Outgoing};
use crate::machine::Machine;
use crate::output::Lane;
use crate::shards::Shards;
use crate::time::Instant;

/// The facts about this group that are not in its record.
#[derive(Default)]
pub(super) struct Description {
    pub(super) cluster: u64,
    members: Vec<GroupMember>,
    /// Counts the changes of the two fields above; 0 until the shell has reported them.
    pub(super) revision: u64,
    /// The root's users and their fingerprint. Followers collect them too, because that takes a
    /// pass over the table, which a new leader has no time for.
    users: (u64, Vec<User>),
    /// The index of the entry that has created each of them.
    users_created: Vec<u64>,
}

impl Description {
    pub(super) fn set_members(&mut self, cluster: ClusterId, members: Vec<GroupMember>) {
        if (self.cluster, &self.members) != (cluster.0, &members) {
            (self.cluster, self.members) = (cluster.0, members);
            self.revision += 1;
        }
    }

    /// Whether this is the root, and its users have changed since they were collected.
    pub(super) fn has_other_users(&self, store: &Store) -> bool {
        self.users.0 != store.databases.fingerprint(USERS)
            && store.slots.record().is_some_and(|it| it.map.own == ROOT)
    }

    /// Collects the users if they have changed, and returns whether they have.
    pub(super) fn follow_users(&mut self, store: &Store) -> bool {
        let has_changed = self.has_other_users(store);
        if has_changed {
            self.users = (store.databases.fingerprint(USERS), Vec::new());
            self.users_created.clear();
            store.database(USERS).each(|item| {
                self.users_created.push(item.created().0);
                self.users.1.push(User { name: item.key().into(), rules: item.value().into() });
            });
        }
        has_changed
    }
}

/// Identifies the contents of an announcement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    revision: u64,
    /// The last move to this group, and the count of its other gains.
    gains: (u64, u64),
    /// For and from the root: the cluster version, and whether the root is known to record it.
    cluster_version: (u16, bool),
    /// For the root: the number of the last finished move.
    verdict: u64,
    /// From the root: the number and the state of the recipient's move.
    order: Option<(u64, MoveState)>,
    /// From the root: the fingerprint of the users.
    users: Option<u64>,
    /// From the root: the number of groups with members, and of removed ones.
    roster: Option<(usize, usize)>,
}

/// The progress of the announcements to one group.
#[derive(Default)]
struct Recipient {
    acknowledged: Stamp,
    sent: Stamp,
    backoff: Backoff,
}

impl Recipient {
    fn note_sent(&mut self, stamp: Stamp) {
        // The group may apply it without a reply, and the users may then change back.
        self.acknowledged.users.take_if(|users| Some(*users) != stamp.users);
        self.sent = stamp;
    }
}

/// The progress of the announcements of one leadership.
#[derive(Default)]
pub(super) struct Announcer {
    /// The id of the store, which changes when a running group leaves it.
    store: u64,
    recipients: BTreeMap<u32, Recipient>,
}

impl Announcer {
    pub(super) fn on_reply(&mut self, now: Instant, group: u32, outcome: &Result<(), StepError>) {
        let recipient = self.recipients.entry(group).or_default();
        match outcome {
            Ok(()) => {
                *recipient = Recipient { acknowledged: recipient.sent, ..Recipient::default() }
            }
            // Retry refusals too: another cluster may have used the group's address temporarily.
            Err(_) => recipient.backoff.fail(now),
        }
    }

    fn acknowledged(&self, group: u32) -> Stamp {
        self.recipients.get(&group).map(|it| it.acknowledged).unwrap_or_default()
    }
}

impl Shards {
    /// Returns the move that the root should order from a group. Its target must have the users
    /// before it gets any data. The root does not read the reply to its own order, so it gives one
    /// only when it takes part in no other move, or can set that aside.
    fn order_for<'r>(
        &self,
        machine: &Machine,
        announcer: &Announcer,
        record: &'r Record,
        to: u32,
    ) -> Option<&'r Move> {
        let users = Some(self.description.users.0);
        let is_busy = to == ROOT
            && !machine.state.metadata.rules().repairs_shards
            && (record.departure.is_some() || record.arrival.is_some());
        record.schedule.moves.iter().filter(|it| it.source == to).find(|it| match it.state() {
            MoveState::Running if is_busy => false,
            MoveState::Running => {
                it.target == ROOT || announcer.acknowledged(it.target).users == users
            }
            state => state == MoveState::Cancelling,
        })
    }

    /// Returns the groups that have not acknowledged their current announcement, with its stamp.
    fn outdated(&self, machine: &Machine, announcer: &Announcer) -> Vec<(u32, Stamp)> {
        let Some(record) = machine.state.store.slots.record() else { return Vec::new() };
        let (map, description) = (&record.map, &self.description);
        let others = map.groups.iter().filter(|it| it.number != map.own && !it.members.is_empty());
        let roster = (others.clone().count(), map.removed.len());
        let gains = (record.last_taken, machine.state.store.slots.extension().gains);
        let is_root_upgraded = machine.state.store.slots.extension().upgraded.contains(&ROOT);
        let version = (machine.state.metadata.version, is_root_upgraded);
        let stamps = others.map(|group| group.number).chain([map.own]).map(|to| {
            let is_from_root = map.own == ROOT && to != ROOT;
            let stamp = Stamp {
                revision: description.revision,
                gains: if to == map.own { (0, 0) } else { gains },
                cluster_version: if to == ROOT || is_from_root { version } else { (0, false) },
                verdict: if to == ROOT { record.verdict.number } else { 0 },
                order: self
                    .order_for(machine, announcer, record, to)
                    .map(|it| (it.number, it.state())),
                users: is_from_root.then(|| machine.state.store.databases.fingerprint(USERS)),
                roster: is_from_root.then_some(roster),
            };
            (to, stamp)
        });
        stamps.filter(|(to, stamp)| *stamp != announcer.acknowledged(*to)).collect()
    }

    /// Returns the groups that have not acknowledged their current announcement.
    pub(super) fn uninformed(&self, machine: &Machine, announcer: &Announcer) -> Vec<u32> {
        self.outdated(machine, announcer).into_iter().map(|(group, _)| group).collect()
    }

    fn announcement(
        &self,
        machine: &Machine,
        announcer: &Announcer,
        to: u32,
        stamp: &Stamp,
    ) -> Outgoing {
        let record = machine.state.store.slots.record().expect("the store is sharded");
        let (whole, description) = (&record.map, &self.description);
        let known = announcer.acknowledged(to);
        let mut map = Map { store: whole.store, own: whole.own, ..Map::default() };
        if stamp.roster != known.roster {
            map = whole.clone();
        } else {
            map.claims.extend(whole.claims.iter().filter(|claim| claim.group == whole.own));
        }
        let group = Group {
            number: whole.own,
            cluster: description.cluster,
            term: machine.raft.term().0,
            revision: description.revision,
            leader: machine.config.id.0.into(),
            members: description.members.clone(),
        };
        map.merge(&Map { groups: vec![group], ..Map::default() });
        let users = || Users { version: machine.applied().0, users: description.users.1.clone() };
        let mut step = Outgoing::from(Step::Announce(Announcement {
            map,
            verdict: (to == ROOT).then(|| record.verdict.clone()),
            order: self.order_for(machine, announcer, record, to).cloned(),
            users: (stamp.users != known.users).then(users),
        }));
        step.extra.cluster_version = stamp.cluster_version.0.into();
        if stamp.users != known.users {
            step.extra.users_created.clone_from(&description.users_created);
        }
        step
    }

    /// Sends the announcements that are due, and ends the root's hold when its time is over.
    pub(super) fn announce(&mut self, machine: &mut Machine, leader: &mut Leader) {
        let Some(record) = machine.state.store.slots.record() else { return };
        let (store, own, schedule) = (record.map.store, record.map.own, &record.schedule);
        let is_waiting = schedule.moves.iter().any(|it| it.state() == MoveState::Waiting);
        if is_waiting && schedule.held_until_ms > 0 {
            match schedule.held_until_ms.saturating_sub(machine.state.read_time.0) {
                0 => _ = leader.append_step(machine, Step::Hold(0)),
                left_ms => leader.wake(machine.raft.now().after(Duration::from_millis(left_ms))),
            }
        }
        if self.description.revision == 0 {
            return;
        }
        if std::mem::replace(&mut leader.announcer.store, store) != store {
            leader.announcer.recipients.clear();
        }
        for (to, stamp) in self.outdated(machine, &leader.announcer) {
            let retry_at = leader.announcer.recipients.entry(to).or_default().backoff.until;
            if retry_at > machine.raft.now() {
                leader.wake(retry_at);
            } else if self.is_lane_free(to, Lane::Announce) {
                let step = self.announcement(machine, &leader.announcer, to, &stamp);
                if to != own {
                    self.send_step(machine, to, Lane::Announce, step, &[]);
                    leader.announcer.recipients.entry(to).or_default().note_sent(stamp);
                } else if leader.append_step(machine, step) {
                    // The entry is committed unless this leadership ends.
                    leader.announcer.recipients.entry(to).or_default().acknowledged = stamp;
                }
            }
        }
    }
}
