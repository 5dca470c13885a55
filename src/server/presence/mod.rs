//! Shares this node's subscribers and blocked clients with the other members, so that a cluster
//! answers as one Redis server does. Only the counts that scripts need enter the log.
//!
//! Each node has a table of rows, and keeps a copy of every other member's table. It sends the rows
//! that change, and all of them on a new connection. A copy is dropped with its connection, and is
//! ignored while its member is silent.
//!
//! A connection can wait for a *round*, which ends when every member has acknowledged the changes
//! before it. `SUBSCRIBE` is confirmed after a round, so a later `PUBLISH` on any node counts the
//! subscriber. A round takes one election timeout at most. A member that has missed a round is not
//! awaited again until it has caught up.

mod audience;
mod member;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use kvorum_commands::{SubscriptionKind, encode_subscribers, matches};
use kvorum_core::{HealthReport, Instant, Node};
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::NamedClient;

use crate::peer::Peers;
use member::Member;

/// A member's table is ignored after this many election timeouts without a frame. A node that is
/// cut off for so long closes its subscribers.
const SILENT_ELECTION_TIMEOUTS: u32 = 8;

/// The kind of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The number of subscribers to a name.
    Subscribers(SubscriptionKind),
    /// The ticket of the oldest client that is blocked on a queue.
    Queue,
    /// One row without a name, while the node has watches or clients with client-side caching.
    Watchers,
    /// One row without a name, while the node asks the others to pause the writers of indexes.
    IndexPause,
}

impl Topic {
    const ALL: [Topic; 6] = [
        Topic::Subscribers(SubscriptionKind::Channel),
        Topic::Subscribers(SubscriptionKind::Pattern),
        Topic::Subscribers(SubscriptionKind::ShardChannel),
        Topic::Queue,
        Topic::Watchers,
        Topic::IndexPause,
    ];

    /// Returns its number in a frame. The rows with the numbers 5 and 6 are in no table.
    fn number(self) -> u32 {
        [0, 1, 2, 3, 4, 7][self.index()]
    }

    fn index(self) -> usize {
        Topic::ALL.iter().position(|topic| *topic == self).expect("all topics are listed")
    }
}

/// The rows of one node, by topic and name. No value is 0.
#[derive(Debug, Default)]
struct Table {
    rows: [HashMap<Arc<[u8]>, u64>; Topic::ALL.len()],
    /// The sum of a hash of each row of subscribers, times its value.
    subscribers_hash: u64,
    /// The most subscribers that a channel has had, and the subscribers of all patterns.
    channel_subscribers_max: u64,
    pattern_subscribers: u64,
}

impl Table {
    fn of(&self, topic: Topic) -> &HashMap<Arc<[u8]>, u64> {
        &self.rows[topic.index()]
    }

    fn get(&self, topic: Topic, name: &[u8]) -> u64 {
        self.of(topic).get(name).copied().unwrap_or(0)
    }

    /// Returns whether the row has changed.
    fn set(&mut self, topic: Topic, name: &Arc<[u8]>, value: u64) -> bool {
        let rows = &mut self.rows[topic.index()];
        let former = if value == 0 { rows.remove(name) } else { rows.insert(name.clone(), value) };
        let growth = value.wrapping_sub(former.unwrap_or(0));
        if let Topic::Subscribers(kind) = topic {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((topic.number(), name));
            self.subscribers_hash = self.subscribers_hash.wrapping_add(hash.wrapping_mul(growth));
            match kind {
                SubscriptionKind::Pattern => {
                    self.pattern_subscribers = self.pattern_subscribers.wrapping_add(growth);
                }
                _ => self.channel_subscribers_max = self.channel_subscribers_max.max(value),
            }
        }
        growth != 0
    }

    fn len(&self) -> usize {
        self.rows.iter().map(HashMap::len).sum()
    }
}

/// A connection that waits for the other members.
#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    deadline: Instant,
    connection: u64,
}

/// This node's table, and its copies of those of the other members.
#[derive(Debug, Default)]
pub struct Presence {
    own: Table,
    /// The members that exchange presence frames with this node.
    members: BTreeMap<NodeId, Member>,
    /// The open rounds, oldest first.
    rounds: VecDeque<Round>,
    last_round: u64,
    known_until: audience::KnownUntil,
    /// The queues whose tickets at other members have changed.
    changed_queues: Vec<Arc<[u8]>>,
    /// The print of the subscribers that the core has.
    reported_hash: u64,
}

impl Presence {
    /// Whether the node exchanges no frames, and no connection waits.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.rounds.is_empty()
    }

    /// Changes a row of this node. A value of 0 removes it.
    pub fn set(&mut self, topic: Topic, name: &Arc<[u8]>, value: u64) {
        if self.own.set(topic, name, value) {
            let rows = self.own.len();
            self.members.values_mut().for_each(|member| member.note_change(topic, name, rows));
        }
    }

    /// Counts one more subscriber of this node, or one less.
    pub fn count_subscriber(&mut self, kind: SubscriptionKind, name: &Arc<[u8]>, is_new: bool) {
        let count = self.own.get(Topic::Subscribers(kind), name);
        self.set(Topic::Subscribers(kind), name, if is_new { count + 1 } else { count - 1 });
    }

    /// Returns this node's table, followed by those of the other members if `everywhere`.
    fn tables(&self, everywhere: bool) -> impl Iterator<Item = &Table> {
        let others = self.members.values().filter(move |_| everywhere).filter_map(Member::table);
        std::iter::once(&self.own).chain(others)
    }

    /// Returns the number of subscribers to a name.
    pub fn subscribers(&self, kind: SubscriptionKind, name: &[u8], everywhere: bool) -> u64 {
        let counts = self.tables(everywhere).map(|it| it.get(Topic::Subscribers(kind), name));
        counts.fold(0, u64::saturating_add)
    }

    /// Returns the names that have subscribers, once for each node.
    pub fn names(&self, kind: SubscriptionKind, everywhere: bool) -> impl Iterator<Item = &[u8]> {
        let rows = self.tables(everywhere).map(move |table| table.of(Topic::Subscribers(kind)));
        rows.flat_map(HashMap::keys).map(|name| &**name)
    }

    /// Returns the number of deliveries of a message on this channel.
    pub fn receivers(&self, channel: &[u8], is_sharded: bool, everywhere: bool) -> u32 {
        let count = if is_sharded {
            self.subscribers(SubscriptionKind::ShardChannel, channel, everywhere)
        } else {
            let topic = Topic::Subscribers(SubscriptionKind::Pattern);
            let patterns = self.tables(everywhere).flat_map(|table| table.of(topic));
            let matching = patterns.filter(|(pattern, _)| matches(pattern, channel));
            let direct = self.subscribers(SubscriptionKind::Channel, channel, everywhere);
            matching.fold(direct, |sum, (_, count)| sum.saturating_add(*count))
        };
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Passes the subscribers of all members to the core, if they have changed.
    #[inline]
    pub fn report_subscribers(&mut self, node: &mut Node) {
        let hash = self.tables(true).fold(0, |sum, it| it.subscribers_hash.wrapping_add(sum));
        if std::mem::replace(&mut self.reported_hash, hash) != hash {
            node.cluster().set_subscribers(self.encode_subscribers());
        }
    }

    #[cold]
    fn encode_subscribers(&self) -> Vec<u8> {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        let rows = [Channel, Pattern, ShardChannel].into_iter().flat_map(|kind| {
            let rows = self.tables(true).flat_map(move |table| table.of(Topic::Subscribers(kind)));
            rows.map(move |(name, count)| (kind, &**name, *count))
        });
        let bounds =
            self.tables(true).flat_map(|it| [it.channel_subscribers_max, it.pattern_subscribers]);
        encode_subscribers(rows, bounds.fold(0, u64::saturating_add))
    }

    /// Whether any node has a subscriber.
    pub fn has_subscribers(&self) -> bool {
        let mut topics = Topic::ALL.into_iter().filter(|it| matches!(it, Topic::Subscribers(_)));
        topics.any(|topic| self.tables(true).any(|table| !table.of(topic).is_empty()))
    }

    /// Sets this node's row of [`Topic::Watchers`].
    pub fn set_has_watchers(&mut self, has_watchers: bool) {
        if self.own.of(Topic::Watchers).is_empty() == has_watchers {
            self.set(Topic::Watchers, &Arc::default(), has_watchers.into());
        }
    }

    /// Sets this node's row of [`Topic::IndexPause`].
    pub fn set_requests_pause(&mut self, is_requested: bool) {
        if self.requests_pause() != is_requested {
            self.set(Topic::IndexPause, &Arc::default(), is_requested.into());
        }
    }

    /// Whether this node has that row.
    #[inline]
    pub fn requests_pause(&self) -> bool {
        !self.own.of(Topic::IndexPause).is_empty()
    }

    /// Whether another member has that row.
    pub fn another_requests_pause(&self) -> bool {
        self.tables(true).skip(1).any(|table| !table.of(Topic::IndexPause).is_empty())
    }

    /// Whether a member has any row, and so has clients that may wait for commits.
    pub fn has_waiting_clients(&self, id: NodeId) -> bool {
        self.members.get(&id).and_then(Member::table).is_some_and(|table| table.len() > 0)
    }

    /// Sets the memory that this node's machine has for the group. Only the leader receives it.
    pub fn set_memory_limit(&mut self, leader: Option<NodeId>, limit: Option<u64>) {
        for (id, member) in &mut self.members {
            member.own_memory_limit = limit.filter(|_| leader == Some(*id)).unwrap_or(0);
        }
    }

    /// Returns the memory limits of this node's followers.
    pub fn memory_limits(&self) -> impl Iterator<Item = u64> {
        self.members.values().filter_map(Member::memory_limit)
    }

    /// Sets the conditions and the limits that this node reports.
    pub fn set_health(&mut self, report: HealthReport) {
        self.members.values_mut().for_each(|member| member.set_health(report));
    }

    /// Returns the report of a member, unless it sends none.
    pub fn health_of(&self, id: NodeId) -> Option<HealthReport> {
        self.members.get(&id)?.health()
    }

    /// Returns the named clients that the other members have last listed.
    pub fn named_clients(&self) -> impl Iterator<Item = &NamedClient> {
        self.members.values().flat_map(Member::named_clients)
    }

    /// Calls `visit` with each queue whose tickets at the other members have changed, and with
    /// those tickets.
    pub fn take_changed_queues(&mut self, mut visit: impl FnMut(&[u8], Box<[u64]>)) {
        for name in std::mem::take(&mut self.changed_queues) {
            let tickets = self.tables(true).skip(1).map(|table| table.get(Topic::Queue, &name));
            visit(&name, tickets.filter(|ticket| *ticket != 0).collect());
        }
    }

    /// Starts a round for a connection, and returns its number. Returns `None` if no member takes
    /// part. With `wants_clients`, the members list their named clients.
    pub fn begin_round(
        &mut self,
        connection: u64,
        deadline: Instant,
        wants_clients: bool,
    ) -> Option<u64> {
        if self.members.is_empty() {
            return None;
        }
        self.last_round += 1;
        self.members.values_mut().for_each(|it| it.begin_round(self.last_round, wants_clients));
        self.rounds.push_back(Round { number: self.last_round, deadline, connection });
        Some(self.last_round)
    }

    /// Returns the connection and the number of the next round that has ended.
    pub fn end_round(&mut self, now: Instant) -> Option<(u64, u64)> {
        let Round { number, deadline, connection } = *self.rounds.front()?;
        let mut awaited = self.members.values_mut().filter(|it| it.is_awaited(number)).peekable();
        if now < deadline && awaited.peek().is_some() {
            return None;
        }
        awaited.for_each(|member| member.miss(number));
        self.rounds.pop_front();
        Some((connection, number))
    }

    /// Returns when a round times out, or when more rows can be sent. Raft's timers wake the event
    /// loop often enough for the keepalives.
    pub fn deadline(&self) -> Instant {
        match self.members.values().any(Member::has_more) {
            true => Instant::default(),
            false => self.rounds.front().map_or(Instant::NEVER, |round| round.deadline),
        }
    }

    /// Follows the connections to the members, and applies the frames that they have sent.
    pub fn receive(&mut self, now: Instant, node: &Node, mut peers: Option<&mut Peers>) {
        let frames = peers.as_mut().map(|peers| peers.take_presence()).unwrap_or_default();
        let links = |id| peers.as_ref().map_or([None; 2], |peers| peers.presence_links(id));
        for member in node.members().members().iter().filter(|it| links(it.id) != [None; 2]) {
            self.members.entry(member.id).or_default();
        }
        let changed = &mut self.changed_queues;
        self.members.retain(|&id, member| {
            let is_member = node.members().get(id).is_some();
            let links = if is_member { links(id) } else { [None; 2] };
            member.follow_links(links, changed);
            links != [None; 2]
        });
        for (from, link, frame) in frames {
            if let Some(member) = self.members.get_mut(&from) {
                member.receive(now, link, frame, changed);
            }
        }
        let silence_max = node.config().election_timeout * SILENT_ELECTION_TIMEOUTS;
        self.members.values_mut().for_each(|it| it.check_silence(now, silence_max, changed));
    }

    /// Whether a member waits for this node's named clients.
    pub fn owes_clients(&self) -> bool {
        self.members.values().any(Member::is_owed_clients)
    }

    /// Sends each member its next frame. `clients` are this node's named clients if it
    /// [owes](Presence::owes_clients) them, and `interval` is that of the keepalives.
    pub fn send(
        &mut self,
        now: Instant,
        interval: Duration,
        clients: &[NamedClient],
        peers: &mut Peers,
    ) {
        for (&id, member) in &mut self.members {
            let has_capacity = peers.has_bulk_capacity(id);
            let frame = member.next_frame(now, interval, has_capacity, &self.own, clients);
            frame.inspect(|frame| peers.send_presence(id, frame));
        }
    }
}
