//! The leader's entries that remove expired keys and leases.

use std::time::Duration;

use kvorum_commands::remove_expired_import;
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::{Command, LogIndex, LogTimeMs, Op};
use kvorum_state::import::is_holding;
use kvorum_state::store::Item;

use crate::duties::lease_clock::{LeaseClock, next_lease_tick};
use crate::replicated::ReplicatedState;
use crate::time::{Instant, Now};

/// Base number of keys that one entry removes. Applying it takes a fraction of a millisecond, and
/// clients are served between entries. The number of TTLs set since the last entry is added, so
/// that removal keeps up with any expiry rate.
const REMOVED_SOFT: usize = 384;

/// The base number while clients are writing, because their replies wait for the same turn.
const REMOVED_BESIDE_WRITES: usize = 96;

/// Additional keys per entry for each second that the oldest key is overdue. A slow disk commits
/// few entries per second.
const REMOVED_MORE_A_SECOND: u64 = 32;

/// Maximum number of keys that one entry removes.
const REMOVED_MAX: usize = 4096;

/// Log time goes back only while at most this many expired keys await their removal.
const REWIND_REMOVED_MAX: usize = 4 * REMOVED_MAX;

/// Soft limit on the bytes of key names in one entry.
const REMOVED_BYTES_SOFT: usize = 64 << 10;

/// Delay before retrying a removal that could not be appended.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The leader's progress in removing expired keys and leases.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// This leader's last removal entry.
    last_entry: LogIndex,
    /// The last removal was deferred, for example because the log is full or leases are paused.
    is_deferred: bool,
    /// The time of the last tick.
    ticked_at: Instant,
    pub(super) lease_clock: LeaseClock,
}

impl Expiry {
    /// Forgets the entry of an earlier leadership, which may have been truncated.
    pub(crate) fn begin_leadership(&mut self) {
        self.last_entry = LogIndex(0);
    }

    /// Returns when to tick for a key that had `left` to live at the last tick.
    fn next_tick(&self, left: Duration) -> Instant {
        self.ticked_at.after(if self.is_deferred { left.max(RETRY_PAUSE) } else { left })
    }

    /// Returns when the leader must next tick for expiry. Key deadlines are ignored while the
    /// previous removal entry is in flight.
    pub(crate) fn deadline(&self, replicated: &ReplicatedState) -> Instant {
        let first = replicated
            .state
            .store
            .expiry()
            .first_end()
            .filter(|_| replicated.may_remove(self.last_entry));
        let lease_tick = next_lease_tick(replicated, self.ticked_at);
        let Some(first) = first else { return lease_tick };
        let left = Duration::from_millis(first.0.saturating_sub(replicated.state.read_time.0));
        self.next_tick(left).min(lease_tick)
    }

    /// Appends the entry that sets log time back to `time`.
    #[cold]
    fn rewind(&mut self, replicated: &mut ReplicatedState, now: &Now, time: LogTimeMs) {
        // That entry removes all expired keys at once, so there must be few.
        let store = &replicated.state.store;
        let has_many = || store.expiry().due_items(store.time()).nth(REWIND_REMOVED_MAX).is_some();
        if !is_holding(store, store.time()) && has_many()
            || replicated.raft.is_transferring()
            || !replicated.versions().rewinds_log_time()
        {
            return;
        }
        replicated.seal_open(now);
        if replicated.push_expiry(Some(Removed::rewind(time))).is_some() {
            replicated.raft.rewind(time);
            replicated.seal_open(now);
            replicated.update_read_time(now);
            self.lease_clock = LeaseClock::default();
        }
    }

    /// Appends an entry that removes expired keys and leases.
    pub(crate) fn remove_expired(&mut self, replicated: &mut ReplicatedState, now: &Now) {
        self.ticked_at = now.monotonic;
        if let Some(time) = replicated.raft.corrected_time(now) {
            self.rewind(replicated, now, time);
        }
        let time = replicated.state.read_time;
        replicated.state.store.skip_frozen(time);
        let leases_until = self.lease_clock.tick(replicated);
        self.is_deferred = leases_until.is_none() && replicated.state.store.leases.has_any();
        let first = replicated.state.store.expiry().first_end().filter(|first| *first <= time);
        if first.is_some() && !replicated.may_remove(self.last_entry) {
            return;
        }
        let new_deadlines = replicated.state.store.deadlines.take_inserted();
        let Some(first) = first else { return };
        let has_writes = replicated.raft.log().next_index() > self.last_entry.next();
        let removed_max = removed_max(has_writes, new_deadlines, time.0.saturating_sub(first.0));
        let (mut bytes, mut lease_keys) = (0, 0);
        let is_paused = is_holding(&replicated.state.store, time);
        self.is_deferred |= is_paused;
        let times = [(!is_paused).then_some(time), leases_until];
        let visited_max =
            if replicated.state.store.slots.is_sharded() { 4 * REMOVED_MAX } else { usize::MAX };
        let [keys, leases] = replicated.state.store.expiry().removable(times, visited_max);
        // A lease expires atomically, however many keys it has.
        let leases = leases.take_while(|item| {
            let fits = lease_keys < removed_max;
            lease_keys += 1 + replicated.state.store.leased_keys().ending_with(item);
            fits
        });
        // A removal cannot name the record of an import, which needs an entry of its own.
        let is_record = |item: &&Item| item.database() == SETTINGS;
        let mut keys = keys.peekable();
        let is_record_next = keys.peek().is_some_and(is_record);
        let keys = keys.take_while(move |item| !is_record(item));
        let expired = leases.chain(keys).take(removed_max);
        let expired = expired.take_while(|item| {
            bytes += item.key().len();
            bytes <= REMOVED_BYTES_SOFT + item.key().len()
        });
        let removed = expired.map(|item| {
            let (database, version) = (item.database(), item.version());
            Removed { database, version, key: item.key() }
        });
        // Keys of a flushed database are reclaimed without an entry.
        let mut removed = removed.peekable();
        // Any entry removes the expired hash fields, even one without keys.
        let is_empty = removed.peek().is_none();
        if is_empty && !is_record_next && !replicated.state.store.field_expiry.has_expired(time) {
            // Flushed keys may wait for the snapshot, and must not keep the leader busy.
            self.is_deferred |= replicated.state.store.is_in_snapshot();
            return;
        }
        let (mut list, mut call) = (Vec::new(), Vec::new());
        let removal = Removal::encode(Reason::Ended, removed, &mut list);
        let op = match is_empty && is_record_next {
            true => Op::Call(remove_expired_import(&mut call)),
            false => Op::Remove(removal),
        };
        match replicated.push_own(&Command::new(op)) {
            Some(index) => self.last_entry = index,
            None => self.is_deferred = true,
        }
        if lease_keys > 0 {
            // The entry's log time decides whether a lease has expired. It must be the time of this
            // tick, and not the time after a long command, whose pause is not recorded yet.
            replicated.seal_open(now);
        }
    }
}

/// Returns the maximum number of keys for one entry, when the oldest is overdue by `late_ms`.
fn removed_max(has_writes: bool, new_deadlines: usize, late_ms: u64) -> usize {
    let least = new_deadlines + if has_writes { REMOVED_BESIDE_WRITES } else { REMOVED_SOFT };
    let more = late_ms.saturating_mul(REMOVED_MORE_A_SECOND) / 1000;
    usize::try_from(more).unwrap_or(REMOVED_MAX).saturating_add(least).min(REMOVED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_removes_more_keys_the_longer_they_are_overdue() {
        let late = |ms| removed_max(false, 0, ms);
        assert_eq!([0, 999, 2000].map(late), [384, 415, 448]);
        assert_eq!([3_600_000, u64::MAX].map(late), [REMOVED_MAX; 2]);
    }

    #[test]
    fn during_writes_fewer_keys_are_removed_but_more_than_get_a_ttl() {
        assert_eq!([0, 800].map(|new| removed_max(true, new, 0)), [96, 896]);
    }
}
