//! Expiry of keys and leases: the leader's removal entries, and reads that meet an expired key.
//!
//! Log time determines which keys exist, and every batch carries one. The leader only has to
//! advance log time when a client could notice: a read that finds a key expired by the leader's
//! clock waits for an entry with a later log time, as it would for its own write. An idle cluster
//! without TTLs writes nothing.

use std::time::Duration;

use kvorum_commands::remove_expired_import;
use kvorum_crash::inject_bug;
use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::{Command, LogIndex, Op, Read, cluster_version};
use kvorum_state::import::is_holding;
use kvorum_state::store::{Item, KeyHash};

use crate::node::Node;
use crate::raft::RaftRole;
use crate::requests::lease_clock::LeaseClock;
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

/// Soft limit on the bytes of key names in one entry.
const REMOVED_BYTES_SOFT: usize = 64 << 10;

/// Delay before retrying a removal that could not be appended.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The leader's progress in removing expired keys and leases.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// This leader's last removal entry.
    last_entry: LogIndex,
    /// The last removal was deferred, because the log is full or leases may not expire yet.
    is_deferred: bool,
    /// The time of the last tick.
    ticked_at: Instant,
    /// Expired keys are not removed before this time.
    paused_until: Instant,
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
}

/// Returns the maximum number of keys for one entry, when the oldest is overdue by `late_ms`.
fn removed_max(has_writes: bool, new_deadlines: usize, late_ms: u64) -> usize {
    let least = new_deadlines + if has_writes { REMOVED_BESIDE_WRITES } else { REMOVED_SOFT };
    let more = late_ms.saturating_mul(REMOVED_MORE_A_SECOND) / 1000;
    usize::try_from(more).unwrap_or(REMOVED_MAX).saturating_add(least).min(REMOVED_MAX)
}

impl Node {
    /// Returns when the leader must next tick for expiry. Key deadlines are ignored while the
    /// previous removal entry is in flight.
    pub(crate) fn expiry_deadline(&self) -> Instant {
        let first =
            self.state.store.first_end().filter(|_| self.may_remove(self.expiry.last_entry));
        let lease_tick = self.lease_clock_at(self.expiry.ticked_at);
        let Some(first) = first else { return lease_tick };
        let left = Duration::from_millis(first.0.saturating_sub(self.state.read_time.0));
        self.expiry.next_tick(left).min(lease_tick)
    }

    /// Delays the removal of expired keys, which stay invisible. Leases still expire.
    pub fn pause_expiry(&mut self, until: Instant) {
        self.expiry.paused_until = until;
    }

    /// Whether this node may append a removal entry, given the previous one at `last`.
    pub(crate) fn may_remove(&self, last: LogIndex) -> bool {
        self.is_ready() && !self.raft.is_transferring() && last <= self.raft.log().applied()
    }

    /// Appends an entry that removes expired keys and leases.
    pub(crate) fn remove_expired(&mut self, now: &Now) {
        self.expiry.ticked_at = now.monotonic;
        let time = self.state.read_time;
        self.state.store.skip_frozen(time);
        let leases_until = self.tick_lease_clock();
        self.expiry.is_deferred = leases_until.is_none() && self.state.store.counts_leases();
        let first = self.state.store.first_end().filter(|first| *first <= time);
        if first.is_some() && !self.may_remove(self.expiry.last_entry) {
            return;
        }
        let new_deadlines = self.state.store.take_new_deadlines();
        let Some(first) = first else { return };
        let has_writes = self.raft.log().next_index() > self.expiry.last_entry.next();
        let removed_max = removed_max(has_writes, new_deadlines, time.0.saturating_sub(first.0));
        let (mut bytes, mut lease_keys) = (0, 0);
        let is_paused =
            now.monotonic < self.expiry.paused_until || is_holding(&self.state.store, time);
        self.expiry.is_deferred |= is_paused;
        let times = [Some(time).filter(|_| !is_paused), leases_until];
        let visited_max = if self.state.store.is_sharded() { 4 * REMOVED_MAX } else { usize::MAX };
        let [keys, leases] = self.state.store.removable(times, visited_max);
        // A lease expires atomically, however many keys it has.
        let leases = leases.take_while(|item| {
            let fits = lease_keys < removed_max;
            lease_keys += 1 + self.state.store.keys_ending_with(item);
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
        if is_empty && !is_record_next && !self.state.store.has_expired_fields(time) {
            return;
        }
        let (mut list, mut call) = (Vec::new(), Vec::new());
        let removal = Removal::encode(Reason::Ended, removed, &mut list);
        let op = match is_empty && is_record_next {
            true => Op::Call(remove_expired_import(&mut call)),
            false => Op::Remove(removal),
        };
        match self.push_own(&Command::new(op)) {
            Some(index) => self.expiry.last_entry = index,
            None => self.expiry.is_deferred = true,
        }
        if lease_keys > 0 {
            // The entry's log time decides whether a lease has expired. It must be the time of this
            // tick, and not the time after a long command, whose pause is not recorded yet.
            self.seal_open(now);
        }
    }

    /// Adds a leader-generated entry to the open batch, unless the log has no capacity.
    pub(crate) fn push_own(&mut self, command: &Command<'_>) -> Option<LogIndex> {
        let bytes = self.raft.log().open_bytes() + command.encoded_len();
        self.raft.log().capacity().holds(bytes).then(|| self.raft.log_mut().push(command))
    }

    /// Returns the index that a read on the leader must wait for so that it sees no expired key: 0
    /// if it need not wait, and `None` if the log currently has no capacity for the entry. `hash`
    /// is the hash of its key, if known.
    #[inline]
    pub(crate) fn time_for(&mut self, read: &Read<'_>, hash: Option<KeyHash>) -> Option<LogIndex> {
        let (store, time) = (&self.state.store, self.state.read_time);
        let sees_expired = match read {
            _ if !store.has_deadlines() => false,
            _ if store.has_expired_fields(time) => true,
            Read::Get(key) | Read::Length(key) => {
                let hash = hash.unwrap_or_else(|| store.hash(key));
                let deadline = self.state.item_hashed(hash, key).and_then(Item::deadline);
                deadline.is_some_and(|deadline| deadline <= time)
            }
            _ => store.ends_by(time),
        };
        self.entry_for_time(sees_expired)
    }

    /// Like `time_for`, for reads on followers, which may access any key.
    pub(crate) fn time_for_any(&mut self) -> Option<LogIndex> {
        self.entry_for_time(self.state.store.ends_by(self.state.read_time))
    }

    #[inline]
    fn entry_for_time(&mut self, sees_expired: bool) -> Option<LogIndex> {
        let may_see_expired = sees_expired || self.has_unapplied_entries();
        inject_bug!(self, EndsWithoutEntry, may_see_expired = false);
        inject_bug!(self, ShowsDueKeys, may_see_expired = false);
        if may_see_expired { self.bring_time_forward() } else { Some(LogIndex(0)) }
    }

    /// Whether the leader has yet to apply committed entries or those of earlier leaders. Reads
    /// wait for these, and their TTLs are not known in advance. The oldest cluster version has no
    /// TTLs.
    #[inline]
    fn has_unapplied_entries(&self) -> bool {
        let RaftRole::Leader { first_index } = self.raft.election().role() else { return false };
        (self.is_between_slices() || self.raft.log().applied().next() < first_index)
            && self.state.metadata.version > cluster_version::OLDEST
    }

    /// Returns an entry whose log time will be at least the current time: the last one of the open
    /// batch, or a new empty one. Returns `None` while the log has no capacity. On a full disk,
    /// which may last, returns 0, so that the read is served at the existing log time.
    fn bring_time_forward(&mut self) -> Option<LogIndex> {
        self.raft.clocks_mut().promise(self.state.read_time);
        if self.raft.log().open_bytes() > 0 {
            return Some(LogIndex(self.raft.log().next_index().0 - 1));
        }
        self.push_expiry(None)
            .or_else(|| self.raft.log().capacity().is_last().then_some(LogIndex(0)))
    }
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
