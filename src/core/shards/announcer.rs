//! Sends this group's description to every group, including itself.
//!
//! The leader derives each group's announcement from the state, and resends it until it
//! is acknowledged. A later announcement replaces an earlier one, so none has to be remembered.
//!
//! A group announces itself only to the root, which passes the [news](super::news) on. Otherwise a
//! restart of all groups would need a connection between each two of them. While the root does not
//! reply, a group turns to the others, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_protocol::ClusterId;
use kvorum_protocol::limits::USERS;
use kvorum_protocol::peer::generation;
use kvorum_protocol::shards::{
    Announcement, Group, GroupMember, HOLD_MS_MAX, Map, Move, MoveState, ROOT, Record, Step,
    StepError, User, Users,
};
use kvorum_state::store::Store;

use super::news::News;
use super::{Backoff, Leader, Outgoing};
use crate::output::Lane;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// The wait for the root, and then the interval between two direct announcements. Both are for each
/// group of the store, which bounds the load that all leaders cause together.
const ROOT_WAIT: Duration = Duration::from_millis(100);
const DIRECT_INTERVAL: Duration = Duration::from_millis(20);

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
    /// The groups that get this revision at once, and not through the root.
    urgent: BTreeSet<u32>,
}

impl Description {
    pub(super) fn set_members(&mut self, cluster: ClusterId, members: Vec<GroupMember>) {
        if (self.cluster, &self.members) != (cluster.0, &members) {
            self.cluster = cluster.0;
            self.members = members;
            self.revision += 1;
        }
    }

    /// Starts a new revision with the same members, for groups that are waiting for one.
    pub(super) fn renew(&mut self, replicated: &ReplicatedState, waiting: BTreeSet<u32>) {
        self.urgent.extend(waiting);
        // `kvorum shard add` may have stored a later one.
        let stored = replicated.state.store.slots.record().and_then(|it| it.map.group(it.map.own));
        if self.revision > 0 {
            self.revision = stored.map_or(0, |it| it.revision).max(self.revision).saturating_add(1);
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
    /// From the root: the round of the news.
    round: u64,
}

/// The progress of the announcements to one group.
#[derive(Default)]
struct Recipient {
    acknowledged: Stamp,
    sent: Stamp,
    backoff: Backoff,
    /// The number of the group's rebuilds. Each may lose an acknowledged announcement.
    generation: u64,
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
    news: News,
    /// While the root lacks the description: the time of the next announcement to another group.
    direct_at: Option<Instant>,
}

impl Announcer {
    pub(super) fn on_reply(&mut self, now: Instant, group: u32, outcome: &Result<(), StepError>) {
        let recipient = self.recipients.entry(group).or_default();
        match outcome {
            Ok(()) => {
                recipient.acknowledged = recipient.sent;
                recipient.backoff = Backoff::default();
            }
            // Retry refusals too: another cluster may have used the group's address temporarily.
            Err(_) => recipient.backoff.fail(now),
        }
    }

    /// Forgets the progress that no longer applies to the groups of a map.
    fn follow(&mut self, map: &Map) {
        if std::mem::replace(&mut self.store, map.store) != map.store {
            self.recipients.clear();
        }
        for group in &map.groups {
            let (recipient, generation) =
                (self.recipients.entry(group.number), generation(group.term));
            let recipient = recipient.or_default();
            if recipient.generation != generation {
                *recipient = Recipient { generation, ..Recipient::default() };
            }
        }
    }

    fn acknowledged(&self, group: u32) -> Stamp {
        self.recipients.get(&group).map(|it| it.acknowledged).unwrap_or_default()
    }
}

impl Shards {
    /// Returns the move that the root should order from a group. Its target must have the users
    /// before it gets any data.
    fn order_for<'r>(
        &self,
        replicated: &ReplicatedState,
        announcer: &Announcer,
        record: &'r Record,
        to: u32,
    ) -> Option<&'r Move> {
        let users = Some(self.description.users.0);
        let is_rebuilt = replicated.state.store.slots.extension().is_rebuilt;
        record.schedule.moves.iter().filter(|it| it.source == to).find(|it| match it.state() {
            MoveState::Running if is_rebuilt => false,
            MoveState::Running => {
                it.target == ROOT || announcer.acknowledged(it.target).users == users
            }
            state => state == MoveState::Cancelling,
        })
    }

    /// Returns the groups that have not acknowledged their current announcement, with its stamp.
    fn outdated(&self, replicated: &ReplicatedState, announcer: &Announcer) -> Vec<(u32, Stamp)> {
        let Some(record) = replicated.state.store.slots.record() else { return Vec::new() };
        let (map, description) = (&record.map, &self.description);
        let others = map.groups.iter().filter(|it| it.number != map.own && !it.members.is_empty());
        let roster = (others.clone().count(), map.removed.len());
        let gains = (record.last_taken, replicated.state.store.slots.extension().gains);
        let is_root_upgraded = replicated.state.store.slots.extension().upgraded.contains(&ROOT);
        let version = (replicated.state.metadata.version, is_root_upgraded);
        let at_root = announcer.acknowledged(ROOT);
        let is_relayed = replicated.state.store.slots.extension().has_relay
            && (at_root.revision, at_root.gains) == (description.revision, gains);
        let others = others.filter(|it| {
            !is_relayed || it.number == ROOT || description.urgent.contains(&it.number)
        });
        let stamps = others.map(|group| group.number).chain([map.own]).map(|to| {
            let is_from_root = map.own == ROOT && to != ROOT;
            let stamp = Stamp {
                revision: description.revision,
                gains: if to == map.own { (0, 0) } else { gains },
                cluster_version: if to == ROOT || is_from_root { version } else { (0, false) },
                verdict: if to == ROOT { record.verdict.number } else { 0 },
                order: self
                    .order_for(replicated, announcer, record, to)
                    .map(|it| (it.number, it.state())),
                users: is_from_root.then(|| replicated.state.store.databases.fingerprint(USERS)),
                roster: is_from_root.then_some(roster),
                round: if is_from_root { announcer.news.round } else { 0 },
            };
            (to, stamp)
        });
        stamps.filter(|(to, stamp)| *stamp != announcer.acknowledged(*to)).collect()
    }

    /// Returns the groups that have not acknowledged their current announcement.
    pub(super) fn uninformed(
        &self,
        replicated: &ReplicatedState,
        announcer: &Announcer,
    ) -> Vec<u32> {
        self.outdated(replicated, announcer).into_iter().map(|(group, _)| group).collect()
    }

    fn announcement(
        &self,
        replicated: &ReplicatedState,
        announcer: &Announcer,
        to: u32,
        stamp: &Stamp,
    ) -> Outgoing {
        let record = replicated.state.store.slots.record().expect("the store is sharded");
        let (whole, description) = (&record.map, &self.description);
        let known = announcer.acknowledged(to);
        let mut map = match stamp.roster == known.roster {
            true => announcer.news.after(if to == ROOT { u64::MAX } else { known.round }, whole),
            false => whole.clone(),
        };
        let group = Group {
            number: whole.own,
            cluster: description.cluster,
            term: replicated.raft.term().0,
            revision: description.revision,
            leader: replicated.config.id.0.into(),
            members: description.members.clone(),
        };
        map.merge(&Map { groups: vec![group], ..Map::default() });
        let users =
            || Users { version: replicated.applied().0, users: description.users.1.clone() };
        let mut step = Outgoing::from(Step::Announce(Announcement {
            map,
            verdict: (to == ROOT).then(|| record.verdict.clone()),
            order: self.order_for(replicated, announcer, record, to).cloned(),
            users: (stamp.users != known.users).then(users),
        }));
        step.extra.cluster_version = stamp.cluster_version.0.into();
        if stamp.users != known.users {
            step.extra.users_created.clone_from(&description.users_created);
        }
        step
    }

    /// Sends the announcements that are due, and ends the root's hold when its time is over.
    pub(super) fn announce(&mut self, replicated: &mut ReplicatedState, leader: &mut Leader) {
        let Some(record) = replicated.state.store.slots.record() else { return };
        let (now, own, schedule) = (replicated.raft.now(), record.map.own, &record.schedule);
        let groups = u32::try_from(record.map.groups.len()).expect("groups are few");
        leader.announcer.follow(&record.map);
        if own == ROOT {
            let next_round_at = leader.announcer.news.follow(now, &record.map);
            leader.wake(next_round_at);
        }
        let is_waiting = schedule.moves.iter().any(|it| it.state() == MoveState::Waiting);
        if is_waiting && schedule.held_until_ms > 0 {
            match schedule.held_until_ms.saturating_sub(replicated.state.read_time.0) {
                left_ms @ 1..=HOLD_MS_MAX => {
                    leader.wake(replicated.raft.now().after(Duration::from_millis(left_ms)));
                }
                _ => _ = leader.append_step(replicated, Step::Hold(0)),
            }
        }
        if self.description.revision == 0 {
            return;
        }
        let has_relay = replicated.state.store.slots.extension().has_relay;
        let Description { urgent, revision, .. } = &mut self.description;
        urgent.retain(|group| leader.announcer.acknowledged(*group).revision != *revision);
        let urgent = urgent.clone();
        let is_direct = |to| has_relay && ![ROOT, own].contains(&to) && !urgent.contains(&to);
        let mut outdated = self.outdated(replicated, &leader.announcer);
        let Announcer { recipients, direct_at, .. } = &mut leader.announcer;
        let has_direct = outdated.iter().any(|(to, _)| is_direct(*to));
        *direct_at = has_direct.then(|| direct_at.unwrap_or(now.after(groups * ROOT_WAIT)));
        // The groups that are down must not take all turns.
        outdated.sort_by_key(|(to, _)| recipients.get(to).map(|it| it.backoff.until));
        for (to, stamp) in outdated {
            let retry_at = leader.announcer.recipients.entry(to).or_default().backoff.until;
            let turn = leader.announcer.direct_at.as_mut().filter(|_| is_direct(to));
            let due_at = turn.as_deref().map_or(retry_at, |at| retry_at.max(*at));
            if due_at > now {
                leader.wake(due_at);
            } else if self.is_lane_free(to, Lane::Announce) {
                turn.into_iter().for_each(|at| *at = now.after(groups * DIRECT_INTERVAL));
                let step = self.announcement(replicated, &leader.announcer, to, &stamp);
                if to != own {
                    self.send_step(replicated, to, Lane::Announce, step, &[]);
                    leader.announcer.recipients.entry(to).or_default().note_sent(stamp);
                } else if leader.append_step(replicated, step) {
                    // The entry is committed unless this leadership ends.
                    leader.announcer.recipients.entry(to).or_default().acknowledged = stamp;
                }
            }
        }
    }
}
