//! Reads on the leader. They execute immediately, and their replies are held until Raft has
//! confirmed the leadership (`raft/confirming.rs`). One round confirms all reads of a turn.
//!
//! Executing before the round preserves the order on a connection: a later write cannot affect the
//! read. It is also linearizable: if a majority still followed this leader after the read arrived,
//! no newer leader can have acknowledged a write before it arrived.

use std::collections::VecDeque;
use std::ops::Range;

use kvorum_protocol::{LogIndex, NodeId, Read};

use crate::output::{Answer, Output, Replies, Reply, ReplyTo, Values};
use crate::raft::{Condition, Needed, RoundDemand};
use crate::refusal::Refusal;
use crate::requests::forwarding::UnansweredRead;
use crate::requests::read_queue::{OwnedRead, ReadKind, SCAN_INTERVAL};
use crate::time::Instant;

/// The capacity for keys that a reused group keeps.
const KEPT_KEY_BYTES: usize = 64 << 10;

/// A follower's read index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerQuery {
    /// The follower.
    pub by: NodeId,
    /// The request ID.
    pub id: u64,
    /// The read index to return.
    pub index: LogIndex,
}

/// A read that is executed, but not confirmed.
#[derive(Debug)]
struct HeldReply {
    reply: Reply,
    deadline: Instant,
    /// The index of the first entry that was appended after the read arrived.
    arrival: LogIndex,
    /// The read, for a forwarding connection. Its bytes are in [`Held::keys`].
    kind: ReadKind,
    keys: Range<usize>,
}

/// The replies that wait for one condition.
#[derive(Debug)]
struct Held {
    condition: Condition,
    replies: Vec<HeldReply>,
    keys: Vec<u8>,
    /// The bytes that the replies refer to.
    values: Values,
    queries: Vec<FollowerQuery>,
    /// The earliest deadline of the replies.
    earliest: Instant,
}

impl Held {
    fn bytes(&self) -> usize {
        self.values.total_bytes() + self.keys.len()
    }
}

/// The executed reads of one leadership whose replies await their confirmation.
#[derive(Debug, Default)]
pub struct HeldReads {
    /// In arrival order.
    held: VecDeque<Held>,
    replies: usize,
    value_bytes: usize,
    /// A released `Held`, kept to reuse its buffers.
    spare: Option<Held>,
}

impl HeldReads {
    /// Returns the group of replies for `condition`, creating it if necessary.
    fn held(&mut self, condition: Condition) -> &mut Held {
        let at = self.held.iter().rposition(|held| held.condition == condition);
        let at = at.unwrap_or_else(|| {
            let mut held = self.spare.take().unwrap_or_else(|| Held {
                condition,
                replies: Vec::new(),
                keys: Vec::new(),
                values: Values::default(),
                queries: Vec::new(),
                earliest: Instant::NEVER,
            });
            held.condition = condition;
            held.earliest = Instant::NEVER;
            self.held.push_back(held);
            self.held.len() - 1
        });
        &mut self.held[at]
    }

    /// Holds a reply until `condition` is met. `write` builds the reply.
    pub fn hold(
        &mut self,
        condition: Condition,
        to: ReplyTo,
        read: &Read<'_>,
        deadline: Instant,
        arrival: LogIndex,
        write: impl FnOnce(&mut Values) -> Answer,
    ) {
        let held = self.held(condition);
        let before = held.bytes();
        let answer = write(&mut held.values);
        let (start, (kind, keys)) = (held.keys.len(), OwnedRead::parts(read));
        if to.forwards {
            held.keys.extend_from_slice(keys);
        }
        let (reply, keys) = (Reply { to, answer }, start..held.keys.len());
        held.replies.push(HeldReply { reply, deadline, arrival, kind, keys });
        held.earliest = held.earliest.min(deadline);
        let bytes = held.bytes() - before;
        self.replies += 1;
        self.value_bytes += bytes;
    }

    /// Holds a follower's read index until `condition` is met.
    pub fn hold_query(&mut self, condition: Condition, queries: FollowerQuery) {
        self.held(condition).queries.push(queries);
    }

    /// Demands a round for reads that wait for announced entries, and are not executed yet.
    pub fn await_commits(&mut self, condition: Condition) {
        self.held(condition);
    }

    /// Whether the last replies include that to `to`, which has arrived before the entry `next`.
    pub fn holds_latest(&self, to: ReplyTo, next: LogIndex) -> bool {
        let replies = self.held.back().into_iter().flat_map(|held| held.replies.iter().rev());
        let mut own = replies.take_while(|it| it.reply.to.connection == to.connection);
        own.any(|it| it.reply.to.tag == to.tag && it.arrival == next)
    }

    /// Returns the work that the unconfirmed replies need, if round `begun` is the last one.
    /// `writer` returns the connection of the last write in the open batch.
    pub(crate) fn demand(
        &self,
        begun: u64,
        is_confirmed: impl Fn(Condition) -> bool,
        writer: impl Fn() -> Option<u64>,
    ) -> RoundDemand {
        let is_of_writer = |held: &Held| {
            let is_of = |id| held.replies.iter().all(|it| it.reply.to.connection == id);
            held.queries.is_empty() && writer().is_some_and(is_of)
        };
        let unconfirmed = self.held.iter().filter(|held| !is_confirmed(held.condition));
        let demands = unconfirmed.map(|held| match held.condition.voters {
            _ if held.condition.round <= begun => RoundDemand::Begun,
            Needed::Count(_) => RoundDemand::All,
            Needed::Majority if held.condition.announced > LogIndex(0) => RoundDemand::All,
            Needed::Majority if is_of_writer(held) => RoundDemand::Silent,
            Needed::Majority => RoundDemand::Majority,
        });
        demands.max().unwrap_or(RoundDemand::None)
    }

    /// Releases the replies whose condition `is_confirmed`, and passes each such condition and its
    /// queries to `on_confirmed`. Returns true if `out` fills up first.
    pub fn release(
        &mut self,
        out: &mut Output,
        value_bytes_max: usize,
        is_confirmed: impl Fn(Condition) -> bool,
        mut on_confirmed: impl FnMut(Condition, &[FollowerQuery]),
    ) -> bool {
        let mut at = 0;
        while at < self.held.len() {
            if !is_confirmed(self.held[at].condition) {
                at += 1;
                continue;
            }
            if out.values.total_bytes() >= value_bytes_max {
                return true;
            }
            let mut held = self.held.remove(at).expect("within the length");
            self.replies -= held.replies.len();
            self.value_bytes -= held.bytes();
            held.keys.clear();
            held.keys.shrink_to(KEPT_KEY_BYTES);
            let moved = out.values.append(&mut held.values);
            let replies = held.replies.drain(..).map(|held| held.reply);
            out.replies.extend(replies.map(|it| Reply { answer: moved(it.answer), ..it }));
            on_confirmed(held.condition, &held.queries);
            held.queries.clear();
            self.spare = Some(held);
        }
        false
    }

    /// Whether no replies are held.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// How many answers are held back.
    pub fn len(&self) -> usize {
        self.replies
    }

    /// The bytes of their values.
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Returns the earliest deadline.
    pub fn deadline(&self) -> Instant {
        self.held.iter().map(|held| held.earliest).min().unwrap_or(Instant::NEVER)
    }

    /// Fails the reads that have timed out.
    pub fn time_out(&mut self, now: Instant, mut refuse: impl FnMut(ReplyTo)) {
        for held in self.held.iter_mut().filter(|held| held.earliest <= now) {
            held.earliest = Instant::NEVER;
            held.replies.retain(|HeldReply { reply, deadline, .. }| {
                if *deadline <= now {
                    refuse(reply.to);
                    self.replies -= 1;
                    return false;
                }
                held.earliest = held.earliest.min((*deadline).max(now.after(SCAN_INTERVAL)));
                true
            });
        }
    }

    /// Ends the leadership, and returns the reads of forwarding connections that must be executed
    /// again. Fails the others.
    pub(crate) fn end(self, applied: LogIndex, replies: &mut Replies) -> Vec<UnansweredRead> {
        let mut unanswered = Vec::new();
        for mut held in self.held {
            let moved = replies.values.append(&mut held.values);
            for HeldReply { reply, deadline, arrival, kind, keys } in held.replies {
                let to = reply.to;
                if !to.forwards {
                    replies.refuse(to, Refusal::NoLeader);
                } else if arrival <= applied {
                    // This leader has committed an entry that it appended after the read arrived,
                    // which confirms the read as a round would.
                    replies.reply(to, moved(reply.answer));
                } else {
                    let read = OwnedRead::from_parts(kind, &held.keys[keys]);
                    let condition = Some(held.condition);
                    unanswered.push(UnansweredRead { to, read, deadline, arrival, condition });
                }
            }
        }
        unanswered
    }
}
