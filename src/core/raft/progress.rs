//! The leader's replication state for one member.
//!
//! - **Probe**: checks whether the member has the entry before `next`, retrying after a timeout.
//!   Switches to Stream on success, and probes further back on rejection.
//! - **Stream**: sends entries from `next` out of memory, up to the window. Switches to Fetch if
//!   `next` is only on disk, and to Install if it has been compacted.
//! - **Fetch**: reads the entries from disk. Switches to Stream on success, and to Wait on failure.
//! - **Wait**: sends nothing. Switches to Probe after an exponential backoff.
//! - **Install**: sends a snapshot in chunks. Switches to Stream once the member has it, and to
//!   Wait if it can no longer be read.
//!
//! A reconnection, a rejected Append or a resend timeout leads back to Probe.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_protocol::peer::{Durability, Level};
use kvorum_protocol::{LogIndex, NodeId};

use crate::raft::grants::Eligibility;
use crate::raft::outbox::SnapshotPart;
use crate::raft::read_lease::Promise;
use crate::time::Instant;

/// Maximum bytes of entries sent to one member and not yet durable there.
const WINDOW_BYTES: usize = 16 << 20;

/// Maximum bytes of a snapshot in flight to one member. Smaller than the window for entries,
/// because the snapshot competes with the member's log for its disk.
const SNAPSHOT_WINDOW_BYTES: u64 = 2 << 20;

/// Maximum backoff multiplier. Sent data counts as lost after one timeout without progress, then
/// after two, and so on. This is only a safety net: connections lose data only by breaking, which
/// is reported immediately.
const BACKOFF_MAX: u32 = 8;

/// The replication state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Searches for the point where the logs diverge, one probe at a time. `asked` is the probed
    /// index, once sent.
    Probe { asked: Option<LogIndex> },
    /// Sends entries from `next`, up to the window.
    Stream,
    /// The entries at `next` are being read back from the disk.
    Fetch,
    /// Backs off because the entries cannot be read.
    Wait,
    /// The entries at `next` are compacted, so a snapshot is sent instead.
    Install(Sending),
}

/// A snapshot on its way to a member.
///
/// Invariant: `acked <= sent <= total_bytes`, once a part was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sending {
    /// The last entry that it covers, once that is known.
    index: Option<LogIndex>,
    total_bytes: u64,
    /// Distinguishes the file from others with the same index and length.
    file: u64,
    /// Bytes sent.
    sent: u64,
    /// Bytes acknowledged.
    acked: u64,
    /// The part at `sent` is being read.
    reads: bool,
    /// It was chosen to fit a member that lacks space.
    fits: bool,
}

/// The leader's view of one member's replication progress.
///
/// Invariants: `synced <= durable <= matched < next`. A voter's `synced` never decreases within a
/// term, unless the member reports a log repair. The others can decrease after the member crashes.
#[derive(Debug)]
pub struct Progress {
    /// The member.
    pub id: NodeId,
    /// The last entry whose commit the member's clients wait for.
    pub awaited: LogIndex,
    /// The last durable index that the leader has [announced](super::announcing) to it.
    pub(super) announced: LogIndex,
    /// Whether the member has clients that wait for any commit, such as watchers.
    pub has_watchers: bool,
    /// Whether the member counts towards quorums.
    pub is_voter: bool,
    /// The last index at which its log matches the leader's.
    pub matched: LogIndex,
    /// The last matching index that the member has synced or [confirmed](super::unsynced).
    pub durable: LogIndex,
    /// The level of that confirmation.
    pub(super) level: Level,
    /// The last matching index that it has synced.
    pub synced: LogIndex,
    /// The level of its `--fsync`, once it has responded.
    pub(super) setting: Option<Level>,
    /// Whether that was on this connection. A restart may have changed the setting.
    pub(super) has_current_setting: bool,
    /// The ID and the target of its [uncertain](super::uncertainty) process.
    pub(super) recovery: Option<(u64, LogIndex)>,
    /// The level of that uncertainty.
    pub(super) uncertainty: Level,
    pub(super) sent_policy: Option<Durability>,
    /// The highest round that it has confirmed.
    pub round: u64,
    /// When it confirmed that round.
    pub round_at: Instant,
    /// Its newest promise for the read lease.
    pub(super) promise: Option<Promise>,
    pub(super) eligibility: Eligibility,
    /// When its last message of this term arrived.
    pub last_contact: Option<Instant>,
    /// When it last acknowledged new entries or a part of a snapshot.
    pub acked_at: Option<Instant>,
    /// The bytes that it has acknowledged, in all and before the [throttle](super::throttle)'s
    /// current cycle.
    pub acked_bytes: u64,
    pub acked_before_cycle: u64,
    /// Its connection broke and has not been re-established.
    pub is_disconnected: bool,
    /// The commit index in the last Append sent to it.
    pub sent_commit: LogIndex,
    /// The next entry to send.
    pub(super) next: LogIndex,
    mode: Mode,
    /// The last snapshot of which a part was sent.
    begun: Option<LogIndex>,
    /// The last index and size of each Append not yet durable on the member, in order.
    in_flight: VecDeque<(LogIndex, usize)>,
    in_flight_bytes: usize,
    /// The time of the last send or acknowledgement.
    moved_at: Instant,
    /// Backoff multiplier for timeouts. Above 1, only one Append is in flight at a time.
    backoff: u32,
}

impl Progress {
    /// Creates the initial progress, assuming that the member has the leader's log up to before
    /// `next`.
    pub fn new(id: NodeId, is_voter: bool, next: LogIndex, now: Instant) -> Progress {
        Progress {
            id,
            awaited: LogIndex(0),
            announced: LogIndex(0),
            has_watchers: false,
            is_voter,
            matched: LogIndex(0),
            durable: LogIndex(0),
            level: Level::Always,
            synced: LogIndex(0),
            setting: None,
            has_current_setting: false,
            recovery: None,
            uncertainty: Level::Always,
            sent_policy: None,
            round: 0,
            round_at: now,
            promise: None,
            eligibility: Eligibility::default(),
            last_contact: None,
            acked_at: None,
            acked_bytes: 0,
            acked_before_cycle: 0,
            is_disconnected: false,
            sent_commit: LogIndex(0),
            next,
            mode: Mode::Probe { asked: None },
            begun: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            moved_at: now,
            backoff: 1,
        }
    }

    /// Switches to probing, because messages in flight and non-durable entries may have been lost.
    pub fn probe(&mut self, now: Instant) {
        self.mode = Mode::Probe { asked: None };
        if self.matched > LogIndex(0) {
            self.next = self.matched.next();
        }
        if !self.is_voter {
            // A learner has made no promises and may return with an empty log, so stale progress
            // must not qualify it for promotion.
            self.synced = LogIndex(0);
        }
        self.durable = self.synced;
        self.matched = self.synced;
        self.forget_in_flight();
        self.moved_at = now;
    }

    fn forget_in_flight(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Returns the index to probe, if a probe is due.
    pub fn probe_due(&mut self) -> Option<LogIndex> {
        let Mode::Probe { asked: asked @ None } = &mut self.mode else { return None };
        let prev = LogIndex(self.next.0 - 1);
        *asked = Some(prev);
        Some(prev)
    }

    /// Where the next entries start, if more may be sent.
    pub fn next_to_send(&self) -> Option<LogIndex> {
        let window_bytes = if self.backoff > 1 { 1 } else { WINDOW_BYTES };
        let may_send = self.mode == Mode::Stream && self.in_flight_bytes < window_bytes;
        may_send.then_some(self.next)
    }

    /// Records that the entries up to `last` were sent.
    pub fn sent(&mut self, last: LogIndex, bytes: usize, now: Instant) {
        assert!(last >= self.next);
        if self.in_flight.is_empty() {
            self.moved_at = now;
        }
        self.next = last.next();
        self.in_flight.push_back((last, bytes));
        self.in_flight_bytes += bytes;
    }

    /// The entries at `next` have to be read from the disk first.
    pub fn fetch(&mut self) {
        self.mode = Mode::Fetch;
    }

    /// Records a completed fetch starting at `from`. Returns false if it is no longer needed.
    pub fn fetched(&mut self, from: LogIndex) -> bool {
        if self.mode != Mode::Fetch || from != self.next {
            return false;
        }
        self.mode = Mode::Stream;
        true
    }

    /// Backs off after a failed read, for longer each time.
    pub fn stall(&mut self, now: Instant) {
        self.probe(now);
        self.mode = Mode::Wait;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Switches to sending a snapshot. Resumes a partly sent one as long as it is readable.
    pub fn install(&mut self) {
        let index = self.begun.filter(|index| *index >= self.next);
        self.mode = Mode::Install(Sending { index, ..Sending::default() });
    }

    /// Switches to sending the newest snapshot, from any mode.
    pub fn install_newest(&mut self, now: Instant) {
        self.probe(now);
        self.mode = Mode::Install(Sending { fits: true, ..Sending::default() });
    }

    /// Whether a snapshot is on its way because of [`install_newest`](Self::install_newest).
    pub fn installs_fitting(&self) -> bool {
        matches!(self.mode, Mode::Install(Sending { fits: true, .. }))
    }

    /// Backs off because the snapshot being sent can no longer be read.
    pub fn install_fails(&mut self, now: Instant) {
        self.begun = None;
        self.stall(now);
    }

    /// Whether a snapshot is on its way to the member.
    pub fn is_installing(&self) -> bool {
        matches!(self.mode, Mode::Install(_))
    }

    /// Returns the snapshot index and offset to read next, if a chunk is due.
    pub fn snapshot_part_due(&mut self) -> Option<(Option<LogIndex>, u64)> {
        let Mode::Install(sending) = &mut self.mode else { return None };
        let is_over = sending.sent > 0 && sending.sent == sending.total_bytes;
        if sending.reads || is_over || sending.sent - sending.acked >= SNAPSHOT_WINDOW_BYTES {
            return None;
        }
        sending.reads = true;
        Some((sending.index, sending.sent))
    }

    /// Records that `part` is being sent. Returns false if it is no longer needed.
    pub fn snapshot_part_sent(&mut self, part: &SnapshotPart, now: Instant) -> bool {
        let Mode::Install(sending) = &mut self.mode else { return false };
        sending.reads = false;
        let goes_on = sending.sent > 0 && sending.index == Some(part.index);
        if goes_on && sending.file != part.file {
            // The file was replaced, so the member cannot resume it.
            *sending = Sending::default();
            return false;
        }
        let is_wanted =
            sending.index.is_none_or(|index| index == part.index) && sending.sent == part.offset;
        if is_wanted {
            sending.index = Some(part.index);
            sending.file = part.file;
            self.begun = Some(part.index);
            sending.total_bytes = part.total_bytes;
            sending.sent += part.bytes.len() as u64;
            self.moved_at = now;
        }
        is_wanted
    }

    /// Records that the member has the snapshot `file` up to `offset`. This may be more or less
    /// than was sent, because an earlier leader may have sent the same file.
    pub fn snapshot_acknowledged(&mut self, index: LogIndex, file: u64, offset: u64, now: Instant) {
        let Mode::Install(sending) = &mut self.mode else { return };
        let is_same = (sending.index, sending.file) == (Some(index), file);
        if !is_same || offset > sending.total_bytes {
            return;
        }
        if offset != sending.acked {
            self.moved_at = now;
            self.backoff = 1;
        }
        if offset > sending.acked {
            self.acked_at = Some(now);
            self.acked_bytes += offset - sending.acked;
        }
        sending.acked = offset;
        sending.sent = sending.sent.max(offset);
    }

    /// Returns the last index that can be compacted without affecting this member.
    pub fn spares(&self) -> LogIndex {
        match self.mode {
            Mode::Install(Sending { index: Some(index), .. }) => index,
            _ => LogIndex(self.next.0 - 1).min(self.durable),
        }
    }

    /// Returns the part that other crates may see.
    pub fn summary(&self) -> MemberProgress {
        let sending = if let Mode::Install(sending) = self.mode { Some(sending) } else { None };
        MemberProgress {
            id: self.id,
            matched: self.matched,
            durable: self.durable,
            synced: self.synced,
            spares: self.spares(),
            heard_at: self.last_contact,
            acked_at: self.acked_at,
            acked_bytes: self.acked_bytes,
            snapshot_bytes_left: sending.map(|it| it.total_bytes - it.acked),
        }
    }

    /// Records an acknowledgement. Reordered ones never move the progress back.
    pub fn acknowledge(&mut self, matched: LogIndex, durable: LogIndex, now: Instant) {
        // A DURABILITY frame follows, unless the setting is `always`.
        if !std::mem::replace(&mut self.has_current_setting, true) {
            self.setting = Some(Level::Always);
        }
        if matched > self.matched || durable > self.durable {
            self.moved_at = now;
            self.backoff = 1;
        }
        self.matched = self.matched.max(matched);
        self.durable = self.durable.max(durable);
        self.synced = self.synced.max(durable);
        // Only this acknowledgement can answer the probe. Earlier ones may predate a crash.
        if matches!(self.mode, Mode::Probe { asked: Some(asked) } if asked <= matched) {
            self.mode = Mode::Stream;
            self.next = self.matched.next();
        }
        if self.next <= self.matched {
            // The member has more than the leader has counted, because an earlier copy arrived.
            self.next = self.matched.next();
            if matches!(self.mode, Mode::Fetch | Mode::Install(_)) {
                self.mode = Mode::Stream;
            }
        }
        self.open_window(now);
    }

    /// Records a confirmation. It counts only as far as the acknowledgement before it has arrived.
    pub(super) fn confirm(&mut self, written: LogIndex, level: Level, now: Instant) {
        if written.min(self.matched) > self.durable {
            self.durable = written.min(self.matched);
            self.level = level;
            self.moved_at = now;
            self.backoff = 1;
            self.open_window(now);
        }
    }

    fn open_window(&mut self, now: Instant) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|sent| sent.0 <= self.durable) {
            self.in_flight_bytes -= bytes;
            self.acked_at = Some(now);
            self.acked_bytes += bytes as u64;
        }
    }

    /// Resets the progress of a member that has lost acknowledged entries.
    pub fn forget_durable(&mut self) {
        self.synced = LogIndex(0);
        self.durable = LogIndex(0);
        self.matched = LogIndex(0);
    }

    /// Handles a rejection of `prev`. The logs may match up to `hint`.
    pub fn reject(&mut self, prev: LogIndex, hint: LogIndex, now: Instant) {
        // A voter keeps the entries that it acknowledged as durable. A learner has made no promises
        // and may return with an empty data directory.
        let is_durable = prev <= self.synced;
        let is_stale = is_durable && self.is_voter
            || self.mode == Mode::Wait
            || matches!(self.mode, Mode::Probe { asked } if asked != Some(prev));
        if is_stale {
            return;
        }
        if is_durable {
            self.synced = LogIndex(0);
        }
        self.probe(now);
        self.next = LogIndex(hint.0.min(prev.0 - 1)).max(self.durable).next();
    }

    /// Returns to probing if sent data is not acknowledged in time. Probes are repeated after
    /// `timeout`, and entries after the longer `resend_timeout`, to allow for slow links.
    pub fn check(&mut self, now: Instant, timeout: Duration, resend_timeout: Duration) {
        let wait = match self.mode {
            Mode::Probe { asked: Some(_) } | Mode::Wait => timeout,
            Mode::Stream if self.matched.next() < self.next => resend_timeout,
            // The member may also need time to verify and load the snapshot.
            Mode::Install(sending) if !sending.reads => resend_timeout,
            Mode::Probe { asked: None } | Mode::Stream | Mode::Fetch | Mode::Install(_) => return,
        };
        if now.since(self.moved_at) >= wait * self.backoff {
            self.probe(now);
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }
}

/// The leader's view of a member's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The member.
    pub id: NodeId,
    /// The last index at which its log matches the leader's.
    pub matched: LogIndex,
    /// The last matching index that is durable on the member.
    pub durable: LogIndex,
    /// The last one of these entries that it has synced.
    pub synced: LogIndex,
    /// When its last message arrived.
    pub heard_at: Option<Instant>,
    /// When it last acknowledged new entries or a part of a snapshot.
    pub acked_at: Option<Instant>,
    /// The size of all of those.
    pub acked_bytes: u64,
    /// The last index that can be compacted without affecting it.
    pub spares: LogIndex,
    /// The unacknowledged part of the snapshot that it is being sent, if any.
    pub snapshot_bytes_left: Option<u64>,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvorum_protocol::Term;

    use super::*;

    /// A member comes back from a crash with all entries, but without the knowledge that they are
    /// the leader's. Only the reply to a probe establishes that.
    #[test]
    fn a_crashed_member_is_probed_until_it_responds() {
        let (start, timeout) = (Instant(0), Duration::from_millis(300));
        let mut member = Progress::new(NodeId(2), true, LogIndex(1), start);
        assert_eq!(member.probe_due(), Some(LogIndex(0)));
        member.acknowledge(LogIndex(0), LogIndex(0), start);
        member.sent(LogIndex(9), 100, start);
        member.acknowledge(LogIndex(9), LogIndex(9), start);
        member.probe(start);
        assert_eq!(member.probe_due(), Some(LogIndex(9)));
        // The probe is lost, and a heartbeat is answered.
        member.acknowledge(LogIndex(5), LogIndex(5), start);
        assert_eq!(member.next_to_send(), None);
        member.check(start.after(timeout), timeout, timeout);
        assert_eq!(member.probe_due(), Some(LogIndex(9)));
        member.acknowledge(LogIndex(9), LogIndex(9), start);
        assert_eq!(member.next_to_send(), Some(LogIndex(10)));
    }

    /// A member's part of an earlier leader's snapshot counts only if the files are identical.
    #[test]
    fn an_acknowledgement_of_another_file_of_the_same_index_is_ignored() {
        let start = Instant(0);
        let mut member = Progress::new(NodeId(2), true, LogIndex(9), start);
        member.install();
        let part = |file, offset| SnapshotPart {
            index: LogIndex(7),
            index_term: Term(1),
            total_bytes: 100,
            file,
            offset,
            bytes: Bytes::from_static(&[0; 10]),
        };
        assert_eq!(member.snapshot_part_due(), Some((None, 0)));
        assert!(member.snapshot_part_sent(&part(1, 0), start));
        member.snapshot_acknowledged(LogIndex(7), 2, 60, start);
        assert_eq!(member.snapshot_part_due(), Some((Some(LogIndex(7)), 10)));
        assert!(member.snapshot_part_sent(&part(1, 10), start));
        member.snapshot_acknowledged(LogIndex(7), 1, 60, start);
        assert_eq!(member.snapshot_part_due(), Some((Some(LogIndex(7)), 60)));
        // The leader's own file is another one by now.
        assert!(!member.snapshot_part_sent(&part(3, 60), start));
        assert_eq!(member.snapshot_part_due(), Some((None, 0)));
    }

    /// A member whose disk is full appends nothing, and only acknowledges its position.
    /// It must not be sent the whole window again and again.
    #[test]
    fn resends_to_a_stalled_member_back_off() {
        let timeout = Duration::from_millis(300);
        let mut now = Instant(0);
        let mut member = Progress::new(NodeId(2), true, LogIndex(1), now);
        let mut sent_bytes = 0;
        for _ in 0..600 {
            now = now.after(Duration::from_millis(50));
            member.check(now, timeout, 30 * timeout);
            if member.probe_due().is_some() {
                member.acknowledge(LogIndex(0), LogIndex(0), now);
            }
            while let Some(next) = member.next_to_send() {
                member.sent(LogIndex(next.0 + 9), 1 << 20, now);
                sent_bytes += 1 << 20;
            }
            member.acknowledge(LogIndex(0), LogIndex(0), now);
        }
        assert!(sent_bytes <= 40 << 20, "{} MiB in half a minute", sent_bytes >> 20);
    }
}
