//! The leader's part in counting the time of leases: only time in which it can renew them counts.
//!
//! - A leader that could not serve renewals for a while records the pause in the log.
//! - After a change of leader, the outage counts from the last entry of the log. So an idle leader
//!   appends an empty entry now and then while there are leases.

use std::time::Duration;

use kvorum_protocol::command::Removed;
use kvorum_protocol::{Command, LogIndex, LogTimeMs, Op};

use crate::replicated::ReplicatedState;
use crate::replicated::limits::full_log;
use crate::time::Instant;

/// How often a leader ticks at least while there are leases.
const TICK: Duration = Duration::from_millis(50);

/// A longer time without serving renewals is a pause: a long command ran, the process or its
/// machine slept, the clock was set, or the disk was full. It is half of the shortest TTL.
const PAUSE_MS: u64 = 500;

/// The log space that a renewal is assumed to need.
const RENEWAL_BYTES: usize = 1024;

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

impl LeaseClock {
    /// Records a pause or the passing of time if needed. Returns the log time up to which leases
    /// may expire now, if any may. That is the time of the previous tick, because a renewal that
    /// arrived since then may still be unread.
    pub(super) fn tick(&mut self, replicated: &mut ReplicatedState) -> Option<LogTimeMs> {
        if !replicated.raft.is_leader() {
            *self = LeaseClock::default();
            return None;
        }
        let time = replicated.state.read_time;
        let since = *self.served_until.get_or_insert(replicated.raft.log().end().time);
        // A renewal, or a new lease, may be queued after long entries.
        let lag_ms = time.0.saturating_sub(replicated.state.store.time().0);
        let lags = !replicated.is_ready() || replicated.is_between_slices() && lag_ms > PAUSE_MS;
        if !replicated.state.store.leases.has_any() {
            self.served_until = Some(if lags { since } else { time });
            return None;
        }
        if !replicated.may_remove(LogIndex(0)) {
            return None;
        }
        // A full log is kept for deletions, so a running pause is recorded only after other
        // entries. The next leader would count the time before those as served.
        let is_blocked = !can_log_renewal(replicated);
        let paused_until = if is_blocked { replicated.raft.log().end().time } else { time };
        if paused_until.0.saturating_sub(since.0) > PAUSE_MS {
            replicated.push_expiry(Some(Removed::pause(since)))?;
            self.served_until = Some(time);
            return None;
        }
        if lags || is_blocked {
            return None;
        }
        self.served_until = Some(time);
        self.mark_time(replicated, time);
        Some(since.min(time))
    }

    /// Appends an empty entry if the log has been idle for long enough.
    fn mark_time(&mut self, replicated: &mut ReplicatedState, time: LogTimeMs) {
        let end = replicated.raft.log().end();
        if end.index != self.mark {
            self.idle_since = end.time;
        }
        let wait_ms = end.time.0.saturating_sub(self.idle_since.0) / MARK_IDLE_PART;
        if time.0.saturating_sub(end.time.0) >= wait_ms.max(MARK_MS_MIN)
            && replicated.raft.log().open_bytes() == 0
            && replicated.raft.log().applied() == end.index
            && let Some(index) = replicated.push_expiry(None)
        {
            self.mark = index;
        }
    }
}

/// Returns when the leader has to tick next for the sake of leases, given its last tick.
pub(super) fn next_lease_tick(replicated: &ReplicatedState, ticked_at: Instant) -> Instant {
    match replicated.state.store.leases.has_any() {
        true => ticked_at.after(TICK),
        false => Instant::NEVER,
    }
}

fn can_log_renewal(replicated: &ReplicatedState) -> bool {
    let log = replicated.raft.log();
    log.capacity().holds(log.open_bytes() + RENEWAL_BYTES)
        && !replicated.awaits_disk()
        && !full_log::refuses(replicated, &Command::new(Op::Noop))
}
