//! Keeps the backlog of the search indexes short, so that searches end and memory stays bounded.
//!
//! Storing a text is much faster than indexing it. While the backlog is too large, the reply to a
//! write that has added to it is held until the backlog is empty. A [`WriteWindow`] keeps a
//! pipeline from running ahead of its replies.
//!
//! Each node pauses its own clients. The leader could not pause those of a follower, because
//! forwarded writes stay in order: one that waits would also delay lease renewals. A member whose
//! indexes are slower asks the others for the same pause while one of its own clients waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_core::delays::Delay;
use kvorum_core::state::store::search::Indexing;
use kvorum_core::{Answer, Instant, Node, Output, Reply, ReplyTo};
use kvorum_crash::inject_bug;
use kvorum_protocol::LogIndex;

use crate::Origin;

/// An index reads this much text in about a tenth of a second.
const BACKLOG_BYTES_MAX: u64 = 256 << 10;

/// The limits of a connection's window. The first pipeline may have the second size.
const WINDOW_BYTES_MIN: u64 = 16 << 10;
const WINDOW_BYTES_INITIAL: u64 = 64 << 10;
const WINDOW_BYTES_MAX: u64 = 4 << 20;

/// The longest wait for another member, or for an index that reads nothing, as from a hung disk. It
/// is below the default timeouts of client libraries.
const STALL_MAX: Duration = Duration::from_secs(2);

/// The paused writers of a node.
#[derive(Debug, Default)]
pub struct IndexPause {
    /// Whether a client of another member waits for a large backlog. The host sets it.
    pub is_requested: bool,
    /// The connection and the tag of each write whose reply will be held.
    awaited: BTreeSet<(u64, u32)>,
    held: Vec<Held>,
    /// When each connection has last got a held reply, if that was recently.
    slowed: BTreeMap<u64, Instant>,
    /// While the backlog is too large, the indexes' count of read keys, and when it last changed.
    progress: Option<(u64, Instant)>,
    held_total: u64,
    #[cfg(feature = "seeded-bugs")]
    pub(crate) bug: Option<kvorum_crash::injected_bugs::Bug>,
}

#[derive(Debug)]
struct Held {
    to: ReplyTo,
    version: LogIndex,
    reply: Box<[u8]>,
    since: Instant,
}

impl IndexPause {
    /// Whether the backlog of a node is too large. Near a memory limit, a smaller one is.
    #[must_use]
    pub fn is_exceeded(node: &Node) -> bool {
        let bytes = Indexing::of(node.store()).backlog_bytes();
        bytes > 0 && bytes > BACKLOG_BYTES_MAX.min(node.replicated().gauges().indexable_bytes())
    }

    /// Whether any reply is held.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the number of replies that were held.
    #[must_use]
    pub fn held_total(&self) -> u64 {
        self.held_total
    }

    /// Forgets a connection that has closed.
    pub fn forget(&mut self, connection: u64) {
        self.held.retain(|it| it.to.connection != connection);
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Instant {
        let progressed_at = self.progress.unwrap_or_default().1;
        self.held.first().map_or(Instant::NEVER, |it| it.since.max(progressed_at).after(STALL_MAX))
    }

    /// Takes the replies that must wait out of `out`.
    #[inline]
    pub(crate) fn hold(&mut self, now: Instant, node: &mut Node, out: &mut Output) {
        if !out.document_writes.is_empty() || !self.awaited.is_empty() {
            self.hold_replies(now, node, out);
        }
    }

    #[inline(never)]
    fn hold_replies(&mut self, now: Instant, node: &mut Node, out: &mut Output) {
        inject_bug!(self, OutrunsIndex, return);
        if !self.is_requested && !self.awaits_backlog(now, node) {
            return self.awaited.clear();
        }
        let clients =
            out.document_writes.iter().filter(|to| matches!(Origin::of(**to), Origin::Client(_)));
        self.awaited.extend(clients.map(|to| (to.connection, to.tag)));
        out.replies.retain(|&Reply { to, answer }| match answer {
            _ if !self.awaited.remove(&(to.connection, to.tag)) => true,
            Answer::Reply { version, start, end } => {
                let reply = out.values.bytes[start..end].into();
                self.held.push(Held { to, version, reply, since: now });
                self.held_total += 1;
                node.clients().delay(Delay::Indexing);
                false
            }
            _ => true,
        });
    }

    /// Whether this node's own backlog is too large, and its indexes are reading it.
    fn awaits_backlog(&mut self, now: Instant, node: &Node) -> bool {
        let read_keys = Indexing::of(node.store()).read_keys();
        let unchanged = self.progress.filter(|(former, _)| *former == read_keys);
        self.progress =
            IndexPause::is_exceeded(node).then(|| unchanged.unwrap_or((read_keys, now)));
        self.progress.is_some_and(|(_, since)| now.since(since) < STALL_MAX)
    }

    /// At the end of a turn, moves the replies that need no longer wait to `out`.
    #[inline(never)]
    pub(crate) fn release(&mut self, now: Instant, node: &mut Node, out: &mut Output) {
        node.clients().settle_index_backlog();
        if self.awaits_backlog(now, node) {
            return;
        }
        self.slowed.retain(|_, released_at| now.since(*released_at) < STALL_MAX);
        let is_due = |it: &mut Held| !self.is_requested || now.since(it.since) >= STALL_MAX;
        for Held { to, version, reply, .. } in self.held.extract_if(.., is_due) {
            self.slowed.insert(to.connection, now);
            let start = out.values.bytes.len();
            out.values.bytes.extend_from_slice(&reply);
            let answer = Answer::Reply { version, start, end: out.values.bytes.len() };
            out.replies.push(Reply { to, answer });
        }
    }
}

/// Limits the bytes of a connection's unanswered writes while the store has a search index. The
/// limit doubles after each full window, or halves if a reply was held.
#[derive(Debug)]
pub struct WriteWindow {
    bytes_max: u64,
    bytes: u64,
    was_full: bool,
}

impl Default for WriteWindow {
    fn default() -> WriteWindow {
        WriteWindow { bytes_max: WINDOW_BYTES_INITIAL, bytes: 0, was_full: false }
    }
}

impl WriteWindow {
    /// Counts a write. Returns whether the connection's next request must wait until all are
    /// answered.
    pub fn add(
        &mut self,
        connection: u64,
        bytes: usize,
        node: &Node,
        pause: &mut IndexPause,
    ) -> bool {
        if self.bytes == 0 {
            let bytes_max = match std::mem::take(&mut self.was_full) {
                true if pause.slowed.remove(&connection).is_some() => self.bytes_max / 2,
                true => 2 * self.bytes_max,
                false => self.bytes_max,
            };
            let fitting = node.replicated().gauges().indexable_bytes();
            self.bytes_max = bytes_max.min(fitting).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        }
        self.bytes += bytes as u64;
        self.was_full = self.bytes >= self.bytes_max;
        self.was_full
    }

    /// Records that all writes are answered.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes = 0;
    }
}
