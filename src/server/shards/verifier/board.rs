//! Shares the results of one member's checks with the other members of its machine.
//!
//! That member, the *checker*, is normally the root's. If it stops writing, the next one takes
//! over, until a member of a lower group writes again.

use std::collections::HashMap;
use std::time::Duration;

use kvorum_core::shards::Trust;
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::ROOT;
use rustix::time::{ClockId, clock_gettime};

use crate::memory_pool::{BOARD_BYTES, MemoryTable};

/// The shortest time between two reads. A member reads only in turns that it has anyway.
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// The checker writes at least this often.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// A member takes over after this long without a write, plus a delay for each lower group.
const SILENCE_MS_MAX: u64 = 3000;
const DELAY_MS_PER_GROUP: u64 = 100;

/// The checker's group, the time, the number of rows, and their CRC-32. A row has three words.
type Header = [u64; 4];

const ROWS_MAX: usize = (BOARD_BYTES - size_of::<Header>()) / size_of::<[u64; 3]>();

/// The state of one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub trust: Trust,
    /// Changes whenever the server there may have news for the members.
    pub stamp: u64,
}

pub struct Board {
    table: MemoryTable,
    group: u32,
    pub(super) is_checker: bool,
    /// The rows as of the last read, by the hash of their member.
    pub(super) rows: HashMap<u64, Row>,
    checksum: u64,
    opened_ms: u64,
    read_at: Instant,
    pub(super) write_at: Instant,
}

/// Returns a time that all processes share.
fn shared_ms() -> u64 {
    let time = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

impl Board {
    pub fn new(table: MemoryTable, group: u32) -> Board {
        let (rows, checksum, read_at) = Default::default();
        let (is_checker, opened_ms, write_at) = (group == ROOT, shared_ms(), Instant::NEVER);
        Board { table, group, is_checker, rows, checksum, opened_ms, read_at, write_at }
    }

    /// Reads the board if that is due. Returns whether the rows or this member's role have changed.
    #[inline]
    pub(super) fn read(&mut self, now: Instant, node: &Node) -> bool {
        now >= self.read_at && self.group != ROOT && {
            self.read_at = now.after(READ_INTERVAL);
            self.read_at_time(shared_ms(), !node.is_superseded())
        }
    }

    fn read_at_time(&mut self, now_ms: u64, may_check: bool) -> bool {
        let (mut header, own) = ([[0; 8]; 4], u64::from(self.group));
        self.table.read_board(0, header.as_flattened_mut());
        let [checker, written_ms, count, checksum]: Header = header.map(u64::from_ne_bytes);
        let silence_ms = now_ms.saturating_sub(written_ms.max(self.opened_ms));
        let was_checker = self.is_checker;
        let is_vacant = silence_ms > SILENCE_MS_MAX + own * DELAY_MS_PER_GROUP;
        self.is_checker = may_check && (is_vacant || was_checker && checker >= own);
        if self.is_checker || checksum == self.checksum {
            return self.is_checker != was_checker;
        }
        let mut rows = vec![[[0; 8]; 3]; usize::try_from(count).unwrap_or(0).min(ROWS_MAX)];
        let bytes = rows.as_flattened_mut().as_flattened_mut();
        self.table.read_board(size_of::<Header>(), bytes);
        // A read is not atomic with respect to a write.
        if u64::from(crc32fast::hash(bytes)) == checksum {
            let rows =
                rows.iter().map(|row| row.map(u64::from_ne_bytes)).map(|[key, trust, stamp]| {
                    let known =
                        [Trust::Member, Trust::Down].into_iter().find(|it| *it as u64 == trust);
                    (key, Row { trust: known.unwrap_or(Trust::Foreign), stamp })
                });
            self.rows = rows.collect();
            self.checksum = checksum;
        }
        true
    }

    pub(super) fn schedule_write(&mut self, now: Instant) {
        self.write_at = if self.is_checker { now.after(WRITE_INTERVAL) } else { Instant::NEVER };
    }

    pub(super) fn write(&self, rows: impl Iterator<Item = (u64, Row)>) {
        let rows = rows.take(ROWS_MAX).map(|(key, it)| [key, it.trust as u64, it.stamp]);
        let mut rows = Vec::from_iter(rows.map(|row| row.map(u64::to_ne_bytes)));
        rows.sort_unstable();
        let bytes = rows.as_flattened().as_flattened();
        let header: Header =
            [self.group.into(), shared_ms(), rows.len() as u64, crc32fast::hash(bytes).into()];
        self.table.write_board(&[header.map(u64::to_ne_bytes).as_flattened(), bytes].concat());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_member_that_runs_checks_for_all() {
        let table = MemoryTable::create(None).unwrap();
        let [root, mut second, mut third] =
            [1, 2, 3].map(|group| Board::new(table.duplicate().unwrap(), group));
        let row = (7, Row { trust: Trust::Down, stamp: 9 });
        root.write([row].into_iter());
        let start = third.opened_ms;
        assert!(third.read_at_time(start, true) && !third.read_at_time(start, true));
        assert_eq!((third.is_checker, &third.rows), (false, &HashMap::from([row])));
        let late = shared_ms() + 2 * SILENCE_MS_MAX;
        assert!(
            [&mut second, &mut third]
                .iter_mut()
                .all(|it| it.read_at_time(late, true) && it.is_checker)
        );
        second.write([].into_iter());
        assert!(third.read_at_time(start, true) && !third.is_checker && third.rows.is_empty());
        assert!(!second.read_at_time(start, true) && second.is_checker);
        root.write([row].into_iter());
        assert!(second.read_at_time(start, true) && !second.is_checker);
    }
}
