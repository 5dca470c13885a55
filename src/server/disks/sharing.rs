//! Divides a file system among the members of a group whose machines share it, as the containers of
//! one host do. They store the same data, so each gets an equal part.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_core::Instant;
use kvorum_core::limits::FileUse;

use super::FileSystem;

/// The others report their files with a delay, so a part changes only once all samples of this
/// period are above it, or all are below it.
const PERIOD: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// This machine's part of one file system.
#[derive(Debug, Default)]
pub(super) struct Sharing {
    machines: u64,
    samples: VecDeque<(Instant, u64)>,
    part: u64,
}

impl Sharing {
    /// Returns the file system with this machine's part as its capacity. `others` are the reports
    /// of the other machines on it.
    pub fn divide(&mut self, now: Instant, own: FileSystem, others: &[FileUse]) -> FileSystem {
        let machines = 1 + others.len() as u64;
        if std::mem::replace(&mut self.machines, machines) != machines {
            self.samples.clear();
        }
        if others.is_empty() || own.size == 0 {
            return own;
        }
        if self.samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL) {
            let all =
                others.iter().fold(own.free + own.files, |sum, it| sum.saturating_add(it.bytes));
            // Otherwise each directory has a quota, which `df` reports as the file system's size.
            let is_shared = all <= own.size + own.size / 64;
            self.samples.retain(|(at, _)| now.since(*at) < PERIOD);
            self.samples.push_back((now, if is_shared { all / machines } else { own.capacity }));
            let parts = || self.samples.iter().map(|(_, part)| *part);
            self.part =
                self.part.clamp(parts().fold(u64::MAX, u64::min), parts().fold(0, u64::max));
        }
        // The growth of the others' files would look like space that is not freed yet.
        FileSystem { capacity: self.part.min(own.capacity), unfreed: own.held, ..own }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_change_moves_the_part() {
        let mut sharing = Sharing::default();
        let mut part = |second: u64, free, bytes| {
            let capacity = free + 100;
            let own = FileSystem { size: 1000, free, files: 100, capacity, ..Default::default() };
            let others = [FileUse { file_system: 1, bytes }; 2];
            sharing.divide(Instant(second * 1_000_000_000), own, &others).capacity
        };
        assert_eq!(part(0, 600, 100), 300);
        assert_eq!(part(1, 400, 100), 300, "the others have not reported their snapshots");
        assert_eq!(part(2, 600, 150), 300, "nor their deletions");
        assert_eq!([3, 8].map(|second| part(second, 300, 100)), [300, 200], "another program");
        assert_eq!(part(20, 900, 100), 1000, "each has a quota");
    }
}
