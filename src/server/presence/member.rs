//! The exchange of presence frames with one member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::conditions::Conditions;
use kvorum_core::limits::Capacity;
use kvorum_core::{HealthReport, Instant};
use kvorum_protocol::peer::{NamedClient, NamedClients, Presence as Frame, Row};
use kvorum_protocol::shards::Message as _;

use super::{Table, Topic};

/// A frame takes no further row beyond this size, so that a large table is sent over many turns.
const ROW_BYTES_SOFT: usize = 256 << 10;

/// The approximate size of a row without its name.
const ROW_OVERHEAD_BYTES: usize = 16;

/// If the unsent changes outnumber the table's rows by this many, the table is sent instead.
const SURPLUS_CHANGES_MAX: usize = 1 << 16;

/// The topic of the memory limit. Its row is in no table, because it goes to only one member.
const MEMORY_TOPIC: u32 = 5;

/// The topic of the health report: its value has the conditions, and its name the limits. Its row
/// is in no table, because no client waits for it.
const HEALTH_TOPIC: u32 = 6;

/// The names of the queues whose tickets have changed.
type ChangedQueues = Vec<Arc<[u8]>>;

/// A member's table, and the rows and acknowledgements that are queued for that member.
#[derive(Debug, Default)]
pub(super) struct Member {
    incoming: Incoming,
    outgoing: Outgoing,
    /// The last round of this node, and the last one that wants named clients.
    round: u64,
    clients_round: u64,
    /// The last round that the member has acknowledged, and the last one that it has missed.
    acknowledged: u64,
    missed: u64,
    /// The memory limit that this node reports to the member, or 0.
    pub(super) own_memory_limit: u64,
    /// The report of this node.
    own_health: Option<HealthReport>,
}

/// The state that ends with the connection from the member.
#[derive(Debug, Default)]
struct Incoming {
    link: Option<u64>,
    table: Table,
    memory_limit: u64,
    health: Option<HealthReport>,
    clients: Vec<NamedClient>,
    /// When the last frame arrived; `None` while the member counts as silent.
    received_at: Option<Instant>,
    /// The member's round that is not acknowledged yet, or 0.
    owed_round: u64,
    is_owed_clients: bool,
}

/// The state that ends with the connection to the member.
#[derive(Debug, Default)]
struct Outgoing {
    link: Option<u64>,
    /// Whether the table has been queued on this connection.
    has_begun: bool,
    /// The rows to send, possibly repeated. Their values are read when they are sent.
    unsent: VecDeque<(Topic, Arc<[u8]>)>,
    /// Whether the last frame was cut short by its size.
    has_more: bool,
    sent_round: u64,
    sent_memory_limit: u64,
    has_sent_health: bool,
    sent_at: Instant,
}

impl Member {
    /// Returns the member's table, unless the member is silent.
    pub(super) fn table(&self) -> Option<&Table> {
        self.incoming.received_at.map(|_| &self.incoming.table)
    }

    /// Returns the member's memory limit, unless the member is silent.
    pub(super) fn memory_limit(&self) -> Option<u64> {
        self.incoming.received_at.map(|_| self.incoming.memory_limit).filter(|limit| *limit > 0)
    }

    /// Returns the member's last report on this connection.
    pub(super) fn health(&self) -> Option<HealthReport> {
        self.incoming.health
    }

    pub(super) fn set_health(&mut self, own: HealthReport) {
        self.outgoing.has_sent_health &= self.own_health.replace(own) == Some(own);
    }

    /// Returns the member's named clients, unless it has failed to list them.
    pub(super) fn named_clients(&self) -> &[NamedClient] {
        if self.acknowledged < self.missed { &[] } else { &self.incoming.clients }
    }

    pub(super) fn is_owed_clients(&self) -> bool {
        self.incoming.is_owed_clients
    }

    pub(super) fn has_more(&self) -> bool {
        self.outgoing.has_more
    }

    /// Queues a changed row of this node, whose table has `rows` rows.
    pub(super) fn note_change(&mut self, topic: Topic, name: &Arc<[u8]>, rows: usize) {
        let outgoing = &mut self.outgoing;
        if outgoing.unsent.len() > rows + SURPLUS_CHANGES_MAX {
            outgoing.has_begun = false;
            outgoing.unsent = VecDeque::new();
        } else if outgoing.has_begun {
            outgoing.unsent.push_back((topic, Arc::clone(name)));
        }
    }

    pub(super) fn begin_round(&mut self, round: u64, wants_clients: bool) {
        self.round = round;
        if wants_clients {
            self.clients_round = round;
        }
    }

    /// Whether a round must wait for this member.
    pub(super) fn is_awaited(&self, round: u64) -> bool {
        let is_connected = self.incoming.link.is_some() && self.outgoing.link.is_some();
        is_connected && (self.missed..round).contains(&self.acknowledged) && self.round >= round
    }

    pub(super) fn miss(&mut self, round: u64) {
        self.missed = round;
    }

    /// Drops the state of the connections that have been closed or replaced.
    pub(super) fn follow_links(
        &mut self,
        [incoming, outgoing]: [Option<u64>; 2],
        changed: &mut ChangedQueues,
    ) {
        if self.incoming.link != incoming {
            self.note_all_queues(changed);
            self.incoming = Incoming { link: incoming, ..Incoming::default() };
            // The acknowledgement may have been lost with the connection.
            self.outgoing.sent_round = 0;
        }
        if self.outgoing.link != outgoing {
            self.outgoing = Outgoing { link: outgoing, ..Outgoing::default() };
        }
    }

    fn note_all_queues(&self, changed: &mut ChangedQueues) {
        changed.extend(self.incoming.table.of(Topic::Queue).keys().cloned());
    }

    /// Applies a frame that has arrived on `link`.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        link: u64,
        frame: Frame,
        changed: &mut ChangedQueues,
    ) {
        if self.incoming.link != Some(link) {
            return;
        }
        if self.incoming.received_at.replace(now).is_none() || frame.is_reset {
            self.note_all_queues(changed);
        }
        let incoming = &mut self.incoming;
        if frame.is_reset {
            incoming.table = Table::default();
        }
        for Row { topic, name, value } in frame.rows {
            match topic {
                MEMORY_TOPIC => incoming.memory_limit = value,
                HEALTH_TOPIC => {
                    let capacity = Capacity::decode(&*name).unwrap_or_default();
                    incoming.health =
                        Some(HealthReport { conditions: Conditions(value), capacity });
                }
                _ => {}
            }
            let Some(topic) = Topic::ALL.into_iter().find(|it| it.number() == topic) else {
                continue;
            };
            let name = Arc::from(name);
            if incoming.table.set(topic, &name, value) && topic == Topic::Queue {
                changed.push(name);
            }
        }
        incoming.owed_round = incoming.owed_round.max(frame.round);
        incoming.is_owed_clients |= frame.wants_clients;
        if let Some(clients) = frame.clients {
            incoming.clients = clients.list;
        }
        // A higher round is one of this node's previous process.
        if frame.acknowledged <= self.outgoing.sent_round {
            self.acknowledged = self.acknowledged.max(frame.acknowledged);
        }
    }

    /// Ignores the member's table once it has sent nothing for `silence_max`.
    pub(super) fn check_silence(
        &mut self,
        now: Instant,
        silence_max: Duration,
        changed: &mut ChangedQueues,
    ) {
        if self.incoming.received_at.take_if(|at| now.since(*at) > silence_max).is_some() {
            self.note_all_queues(changed);
        }
    }

    /// Returns the frame to send now, if any. A node with rows sends one every `interval`.
    pub(super) fn next_frame(
        &mut self,
        now: Instant,
        interval: Duration,
        has_capacity: bool,
        own: &Table,
        clients: &[NamedClient],
    ) -> Option<Frame> {
        let Member { incoming, outgoing, .. } = self;
        outgoing.has_more = false;
        if !has_capacity {
            return None;
        }
        let mut frame = Frame::default();
        if !std::mem::replace(&mut outgoing.has_begun, true) {
            frame.is_reset = true;
            for topic in Topic::ALL {
                outgoing.unsent.extend(own.of(topic).keys().map(|name| (topic, Arc::clone(name))));
            }
        }
        let mut bytes = 0;
        while bytes < ROW_BYTES_SOFT
            && let Some((topic, name)) = outgoing.unsent.pop_front()
        {
            bytes += ROW_OVERHEAD_BYTES + name.len();
            let value = own.get(topic, &name);
            frame.rows.push(Row { topic: topic.number(), name: name.to_vec(), value });
        }
        outgoing.has_more = !outgoing.unsent.is_empty();
        if !outgoing.has_more && outgoing.sent_round < self.round {
            frame.wants_clients = self.clients_round > outgoing.sent_round.max(self.acknowledged);
            frame.round = self.round;
            outgoing.sent_round = self.round;
        }
        frame.acknowledged = std::mem::take(&mut incoming.owed_round);
        if std::mem::take(&mut incoming.is_owed_clients) {
            frame.clients = Some(NamedClients { list: clients.to_vec() });
        }
        let limit = self.own_memory_limit;
        if std::mem::replace(&mut outgoing.sent_memory_limit, limit) != limit {
            frame.rows.push(Row { topic: MEMORY_TOPIC, name: Vec::new(), value: limit });
        }
        if let Some(own) = &self.own_health
            && !std::mem::replace(&mut outgoing.has_sent_health, true)
        {
            let (name, value) = (own.capacity.encode_to_vec(), own.conditions.0);
            frame.rows.push(Row { topic: HEALTH_TOPIC, name, value });
        }
        let has_rows = own.len() > 0 || limit > 0;
        let needs_keepalive = has_rows && now.since(outgoing.sent_at) >= interval;
        if frame == Frame::default() && !needs_keepalive {
            return None;
        }
        outgoing.sent_at = now;
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The two ends of the exchange, and the table of the first one.
    #[derive(Default)]
    struct Pair {
        own: Table,
        sender: Member,
        receiver: Member,
        now: Instant,
    }

    impl Pair {
        fn connect(&mut self, link: u64) {
            self.sender.follow_links([Some(link); 2], &mut Vec::new());
            self.receiver.follow_links([Some(link); 2], &mut Vec::new());
        }

        fn set(&mut self, name: &[u8], value: u64) {
            self.own.set(Topic::Queue, &name.into(), value);
            self.sender.note_change(Topic::Queue, &name.into(), self.own.len());
        }

        /// Exchanges frames until there are none, and returns how many the sender had.
        fn exchange(&mut self) -> usize {
            let (now, link, mut frames) = (self.now, self.sender.incoming.link.unwrap(), 0);
            while let Some(frame) = self.sender.next_frame(now, SECOND, true, &self.own, &[]) {
                self.receiver.receive(now, link, frame, &mut Vec::new());
                frames += 1;
            }
            let reply = self.receiver.next_frame(now, SECOND, true, &Table::default(), &[]);
            reply.into_iter().for_each(|it| self.sender.receive(now, link, it, &mut Vec::new()));
            frames
        }

        fn is_copied(&self) -> bool {
            self.receiver.table().is_some_and(|table| table.rows == self.own.rows)
        }
    }

    #[test]
    fn the_changes_for_a_stalled_member_are_bounded() {
        let mut pair = Pair::default();
        pair.connect(1);
        pair.set(b"gone", 1);
        pair.exchange();
        pair.set(b"gone", 0);
        (1..200_000).for_each(|value| pair.set(b"busy", value));
        assert!(pair.sender.outgoing.unsent.len() <= SURPLUS_CHANGES_MAX + 2);
        assert!(pair.exchange() == 1 && pair.is_copied());
    }

    #[test]
    fn a_member_that_has_missed_a_round_is_not_awaited_until_it_has_caught_up() {
        let mut pair = Pair::default();
        pair.connect(1);
        pair.sender.begin_round(1, false);
        assert!(pair.sender.is_awaited(1));
        pair.sender.miss(1);
        pair.sender.begin_round(2, false);
        assert!(!pair.sender.is_awaited(2));
        pair.exchange();
        pair.sender.begin_round(3, false);
        assert!(!pair.sender.is_awaited(2) && pair.sender.is_awaited(3));
    }

    #[test]
    fn a_silent_member_is_ignored_until_its_next_keepalive() {
        let mut pair = Pair::default();
        pair.connect(1);
        pair.set(b"jobs", 1);
        pair.exchange();
        let mut changed = Vec::new();
        pair.now = pair.now.after(3 * SECOND);
        pair.receiver.check_silence(pair.now, 2 * SECOND, &mut changed);
        assert!(!pair.is_copied() && changed == [Arc::from(&b"jobs"[..])]);
        assert!(pair.exchange() == 1 && pair.is_copied());
    }

    mod slow {
        use super::*;

        #[test]
        fn a_large_table_is_sent_in_parts_and_again_on_a_new_connection() {
            let mut pair = Pair::default();
            (0..50_000_u32).for_each(|number| pair.set(&number.to_le_bytes(), 1));
            for link in [1, 2] {
                pair.connect(link);
                assert!(pair.exchange() > 2 && pair.is_copied());
                pair.set(&7_u32.to_le_bytes(), 0);
            }
        }
    }
}
