//! The leader's part in counting the time of leases: only time in which it can renew them counts.
//!
//! - A leader that could not serve renewals for a while records the pause in the log.
//! - After a change of leader, the outage counts from the last entry of the log. So an idle leader
//!   appends an empty entry now and then while there are leases.

use std::time::Duration;

use kvorum_protocol::cluster_version::HARDENED;
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::{Command, LogIndex, LogTimeMs, Op};

use crate::node::Node;
use crate::time::Instant;

/// How often a leader ticks at least while there are leases.
const TICK: Duration = Duration::from_millis(50);

/// A longer time without serving renewals is a pause: a long command ran, the process or its
/// machine slept, the clock was set, or the disk was full. It is half of the shortest TTL.
const PAUSE_MS: u64 = 500;

/// The shortest time between the last entry and an empty one.
const MARK_MS_MIN: u64 = 250;

/// That time grows to this fraction of the time for which the log has been idle.
const MARK_IDLE_PART: u64 = 8;

/// The leader's lease timing state.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock {
    /// The log time up to which renewals were served or a pause is recorded; `None` before the
    /// first tick of a term.
    served_until: Option<LogTimeMs>,
    /// The last empty entry.
    mark: LogIndex,
    /// The log time of the last other entry.
    idle_since: LogTimeMs,
}

impl Node {
    /// Returns when the leader has to tick next for the sake of leases, given its last tick.
    pub(crate) fn lease_clock_at(&self, ticked_at: Instant) -> Instant {
        match self.state.store.counts_leases() {
            true => ticked_at.after(TICK),
            false => Instant::NEVER,
        }
    }

    /// Records a pause or the passing of time if needed. Returns the log time up to which leases
    /// may expire now, if any may. That is the time of the previous tick, because a renewal that
    /// arrived since then may still be unread.
    pub(crate) fn tick_lease_clock(&mut self) -> Option<LogTimeMs> {
        if !self.raft.is_leader() {
            self.expiry.lease_clock = LeaseClock::default();
            return None;
        }
        let time = self.state.read_time;
        let since = *self.expiry.lease_clock.served_until.get_or_insert(self.raft.log().end().time);
        // A renewal, or a new lease, may be queued after long entries.
        let lag_ms = time.0.saturating_sub(self.state.store.time().0);
        let lags = !self.is_ready() || self.is_between_slices() && lag_ms > PAUSE_MS;
        if !self.state.store.counts_leases() {
            self.expiry.lease_clock.served_until = Some(if lags { since } else { time });
            return None;
        }
        if !self.may_remove(LogIndex(0)) {
            return None;
        }
        if time.0.saturating_sub(since.0) > PAUSE_MS {
            self.push_pause(since)?;
            self.expiry.lease_clock.served_until = Some(time);
            return None;
        }
        if lags || !self.raft.log().capacity().holds(self.raft.log().open_bytes()) {
            return None;
        }
        self.expiry.lease_clock.served_until = Some(time);
        self.mark_time(time);
        Some(since.min(time))
    }

    fn push_pause(&mut self, since: LogTimeMs) -> Option<LogIndex> {
        if self.proposed_version() < HARDENED {
            return self.push_own(&Command::new(Op::Noop));
        }
        self.push_expiry(Some(Removed::pause(since)))
    }

    /// Appends an empty entry if the log has been idle for long enough.
    fn mark_time(&mut self, time: LogTimeMs) {
        let (end, clock) = (self.raft.log().end(), &mut self.expiry.lease_clock);
        if end.index != clock.mark {
            clock.idle_since = end.time;
        }
        let wait_ms = end.time.0.saturating_sub(clock.idle_since.0) / MARK_IDLE_PART;
        if time.0.saturating_sub(end.time.0) >= wait_ms.max(MARK_MS_MIN)
            && self.state.metadata.version >= HARDENED
            && self.raft.log().open_bytes() == 0
            && self.raft.log().applied() == end.index
            && let Some(index) = self.push_expiry(None)
        {
            self.expiry.lease_clock.mark = index;
        }
    }

    /// Appends an expiry entry that names at most one thing, unless the log is full.
    pub(super) fn push_expiry(&mut self, named: Option<Removed<'_>>) -> Option<LogIndex> {
        let mut list = Vec::new();
        let removal = Removal::encode(Reason::Ended, named.into_iter(), &mut list);
        self.push_own(&Command::new(Op::Remove(removal)))
    }
}
