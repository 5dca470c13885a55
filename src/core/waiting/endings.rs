//! Keys and leases that end: removing them in the log, and reads at the moment of a deadline.
//!
//! Log time decides which keys exist, and every batch has one. So the leader only has to see to it
//! that log time goes on when somebody would notice: a read that finds a key due by the leader's
//! clock waits for an entry with a later log time, as behind a write of its own. An idle cluster
//! without deadlines writes nothing.

use std::time::Duration;

use kvorum_protocol::command::{Reason, Removal, Removed};
use kvorum_protocol::{Command, LogIndex, Op, Read, cluster_version};

use crate::core::node::Node;
use crate::core::raft::RaftRole;
use crate::core::seeded::seeded;
use crate::core::state::store::leases::id_of;
use crate::core::state::store::{Item, KeyHash};
use crate::core::time::{Instant, Now};

/// So many keys one entry removes: applying it takes a fraction of a millisecond, and clients are
/// served between two of them. It also removes as many as have got a deadline since the last one:
/// however fast keys end, they are removed as fast.
const REMOVED_SOFT: usize = 384;

/// The same while clients write, who are answered in the same turn.
const REMOVED_BESIDE_WRITES: usize = 96;

/// For each second that the first key is due, one entry removes so many more: a slow disk takes few
/// entries a second.
const REMOVED_MORE_A_SECOND: u64 = 32;

/// More are never removed at once.
const REMOVED_MAX: usize = 4096;

/// The same in bytes of keys.
const REMOVED_BYTES_SOFT: usize = 64 << 10;

/// When to look again for keys that were due and could not be named.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl Node {
    /// When a leader has to name keys that are due: it wakes up for the first deadline, unless the
    /// last entry that has named some is still on its way.
    pub(in crate::core) fn ends_at(&self) -> Instant {
        let first = self.state.store.first_end().filter(|_| self.may_remove(self.removal));
        let look = self.lease_clock_at();
        let Some(first) = first else { return look };
        let left = Duration::from_millis(first.0.saturating_sub(self.state.read_time.0));
        let left = if self.removes_later { left.max(RETRY_PAUSE) } else { left };
        self.ticked_at.after(left).min(look)
    }

    /// Whether this node may name keys in an entry, behind the one at `last`.
    pub(in crate::core) fn may_remove(&self, last: LogIndex) -> bool {
        self.is_ready() && !self.is_transferring() && last <= self.log.applied()
    }

    /// Names the keys and leases that are due in an entry.
    pub(in crate::core) fn end_due_keys(&mut self, now: &Now) {
        self.ticked_at = now.monotonic;
        let time = self.state.read_time;
        let leases_until = self.tick_lease_clock();
        self.removes_later = leases_until.is_none() && self.state.store.counts_leases();
        let first = self.state.store.first_end().filter(|first| *first <= time);
        if first.is_some() && !self.may_remove(self.removal) {
            return;
        }
        let new_deadlines = self.state.store.take_new_deadlines();
        let Some(first) = first else { return };
        let has_writes = self.log.next_index() > self.removal.next();
        let removed_max = removed_max(has_writes, new_deadlines, time.0.saturating_sub(first.0));
        let (mut bytes, mut keys) = (0, 0);
        // One lease is ended as a whole, however many keys it has.
        let leases = leases_until.into_iter().flat_map(|time| self.state.store.due_leases(time));
        let leases = leases.take_while(|item| {
            let fits = keys < removed_max;
            keys += 1 + self.state.store.lease_keys_max(id_of(item.key()).unwrap_or_default());
            fits
        });
        let due = leases.chain(self.state.store.due_items(time)).take(removed_max);
        let due = due.take_while(|item| {
            bytes += item.key().len();
            bytes <= REMOVED_BYTES_SOFT + item.key().len()
        });
        let removed = due.map(|item| {
            let (database, version) = (item.database(), item.version());
            Removed { database, version, key: item.key() }
        });
        // Those that went with their database are swept away, without an entry.
        let mut removed = removed.peekable();
        if removed.peek().is_none() {
            return;
        }
        let mut list = Vec::new();
        let removal = Removal::encode(Reason::Ended, removed, &mut list);
        match self.push_own(&Command::new(Op::Remove(removal))) {
            Some(index) => self.removal = index,
            None => self.removes_later = true,
        }
    }

    /// Puts an entry of the leader itself into the open batch, unless the log has no room for it.
    pub(in crate::core) fn push_own(&mut self, command: &Command<'_>) -> Option<LogIndex> {
        let bytes = self.log.open_bytes() + command.encoded_len();
        self.room.holds(bytes).then(|| self.log.push(command))
    }

    /// What a read at the leader has to wait for so that it finds no key whose deadline is over; 0
    /// when it finds none anyway, and `None` when the log has no room for that at the moment.
    /// `hash` is that of its key, if it is known.
    #[inline]
    pub(in crate::core) fn time_for(
        &mut self,
        read: &Read<'_>,
        hash: Option<KeyHash>,
    ) -> Option<LogIndex> {
        let (store, time) = (&self.state.store, self.state.read_time);
        let sees_due = match read {
            _ if !store.has_deadlines() => false,
            Read::Get(key) | Read::Length(key) => {
                let hash = hash.unwrap_or_else(|| store.hash(key));
                let deadline = self.state.item_hashed(hash, key).and_then(Item::deadline);
                deadline.is_some_and(|deadline| deadline <= time)
            }
            _ => store.ends_by(time),
        };
        self.time_behind(sees_due)
    }

    /// The same for reads elsewhere, which may be of any key.
    pub(in crate::core) fn time_for_any(&mut self) -> Option<LogIndex> {
        self.time_behind(self.state.store.ends_by(self.state.read_time))
    }

    #[inline]
    fn time_behind(&mut self, sees_due: bool) -> Option<LogIndex> {
        let may_see_due = sees_due || self.lacks_entries();
        seeded!(self, EndsWithoutEntry, may_see_due = false);
        seeded!(self, ShowsDueKeys, may_see_due = false);
        if may_see_due { self.bring_time_forward() } else { Some(LogIndex(0)) }
    }

    /// Whether the leader has not applied yet what is decided, or what the ones before it have
    /// left. Reads wait for that, and which keys it ends is not known before; none in a cluster of
    /// the oldest version.
    #[inline]
    fn lacks_entries(&self) -> bool {
        let RaftRole::Leader { first_index } = self.raft.role() else { return false };
        (self.is_between_slices() || self.log.applied().next() < first_index)
            && self.state.charter.version > cluster_version::OLDEST
    }

    /// An entry whose log time will be that of now, or a later one: the last one of the open batch,
    /// or one that is made for it. `None` while the log has no room. On a full disk that may last:
    /// 0, and the read is answered by the log time that there is.
    fn bring_time_forward(&mut self) -> Option<LogIndex> {
        self.clocks.promise(self.state.read_time);
        if self.log.open_bytes() > 0 {
            return Some(LogIndex(self.log.next_index().0 - 1));
        }
        self.push_expiry(None).or_else(|| self.room.is_last().then_some(LogIndex(0)))
    }
}

/// How many keys an entry removes at most when the first of them is due for so long.
fn removed_max(has_writes: bool, new_deadlines: usize, late_ms: u64) -> usize {
    let least = new_deadlines + if has_writes { REMOVED_BESIDE_WRITES } else { REMOVED_SOFT };
    let more = late_ms.saturating_mul(REMOVED_MORE_A_SECOND) / 1000;
    usize::try_from(more).unwrap_or(REMOVED_MAX).saturating_add(least).min(REMOVED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_keys_are_due_the_more_of_them_go_at_once() {
        let late = |ms| removed_max(false, 0, ms);
        assert_eq!([0, 999, 2000].map(late), [384, 415, 448]);
        assert_eq!([3_600_000, u64::MAX].map(late), [REMOVED_MAX; 2]);
    }

    #[test]
    fn beside_writes_fewer_go_but_more_than_come() {
        assert_eq!([0, 800].map(|new| removed_max(true, new, 0)), [96, 896]);
    }
}
