//! Measures file systems, and the files that members have on them.

mod files;

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_storage::disk::PRESERVED_NAME;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use files::Files;

/// The directory of the value files within the data directory.
pub const VALUES_DIRECTORY: &str = "values";

/// The time between measurements. It is short on a file system that can fill up within a second.
const INTERVAL: Duration = Duration::from_secs(1);
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const SCARCE_BYTES: u64 = 1 << 30;

/// A deleted file may keep its space for this long, because it is still open or is freed lazily.
const FREEING_TIME: Duration = Duration::from_secs(20);

/// A node needs this many inodes for a snapshot and a segment. XFS and ZFS also report none when
/// they have no free blocks, so they count only with this much free space.
const INODES_MIN: u64 = 4;
const INODE_SPACE_BYTES_MIN: u64 = 1 << 20;

/// The capacity of a file system that reports no size.
const UNLIMITED_BYTES: u64 = 1 << 56;

/// A file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// Its identity.
    pub device: u64,
    /// Its size, or 0 if it reports none.
    pub size: u64,
    /// The free space, without the blocks that are reserved for root.
    pub free: u64,
    /// The free space plus the members' files.
    pub capacity: u64,
    /// The part of the capacity that deleted files may still occupy.
    pub unfreed: u64,
    /// The space of the members' files, including `held`.
    pub files: u64,
    /// The part of `unfreed` that deleted files take because they are still open.
    pub held: u64,
    /// Whether it has free space, but no inodes.
    pub lacks_inodes: bool,
}

/// The file systems of a member's data directory and of its value files. They may be the same.
pub type Measurement = [FileSystem; 2];

/// Measures the file systems of some data directories.
#[derive(Default)]
pub struct DiskMeter {
    devices: BTreeMap<u64, History>,
    files: Files,
    is_scarce: bool,
}

/// The recent measurements of a file system.
#[derive(Default)]
struct History {
    capacity: u64,
    file_bytes: VecDeque<(Instant, u64)>,
}

impl History {
    /// Returns the capacity. It falls only as far as recently deleted files cannot explain that, or
    /// each snapshot would make a cache evict keys.
    fn add(&mut self, now: Instant, free: u64, file_bytes: u64) -> u64 {
        self.file_bytes.retain(|(at, _)| now - *at < FREEING_TIME);
        self.file_bytes.push_back((now, file_bytes));
        let peak = self.file_bytes.iter().map(|(_, bytes)| *bytes).fold(0, u64::max);
        self.capacity = self.capacity.clamp(free + file_bytes, free + peak);
        self.capacity
    }
}

impl DiskMeter {
    /// Returns the measurement of each directory, which the `processes` use. It blocks while a disk
    /// hangs.
    pub fn measure(
        &mut self,
        directories: &[PathBuf],
        processes: &[u32],
    ) -> Vec<Option<Measurement>> {
        // For each device: a path on it, and its state before the scan.
        let mut found: BTreeMap<u64, (PathBuf, FileSystem)> = BTreeMap::new();
        let mut scanned = Vec::new();
        self.files.begin();
        let mut scan = |path: &Path| {
            let before = file_system(path)?;
            let (_, system) = found.entry(before.device).or_insert((path.into(), before));
            system.files += self.files.bytes_in(path)?;
            system.files += self.files.bytes_in(&path.join(PRESERVED_NAME)).unwrap_or(0);
            scanned.push(path.to_owned());
            Some(before.device)
        };
        let devices = directories.iter().map(|path| {
            let data = scan(path)?;
            Some([data, scan(&path.join(VALUES_DIRECTORY)).unwrap_or(data)])
        });
        let devices = Vec::from_iter(devices);
        let held = self.files.held_by(processes, &scanned);
        for (device, (path, system)) in &mut found {
            system.held = held.iter().filter(|it| it.0 == *device).map(|it| it.1).sum();
            system.files += system.held;
            let history = self.devices.entry(*device).or_default();
            let after = file_system(path).unwrap_or(*system);
            // A large file that has come or gone during the scan may count twice or not at all.
            system.capacity = match after.free.abs_diff(system.free) > history.capacity / 128 {
                _ if system.size == 0 => UNLIMITED_BYTES,
                true if history.capacity > 0 => history.capacity,
                _ => history.add(Instant::now(), after.free, system.files),
            };
            let present = after.free.max(system.free) + system.files;
            system.unfreed = history.capacity.saturating_sub(present) + system.held;
        }
        self.is_scarce = found.values().any(|it| it.1.size > 0 && it.1.free < SCARCE_BYTES);
        devices.into_iter().map(|it| Some(it?.map(|device| found[&device].1))).collect()
    }

    /// Returns the time until the next measurement.
    #[must_use]
    pub fn interval(&self) -> Duration {
        if self.is_scarce { SHORT_INTERVAL } else { INTERVAL }
    }
}

fn file_system(path: &Path) -> Option<FileSystem> {
    let (device, found) = (fs::metadata(path).ok()?.dev(), rustix::fs::statvfs(path).ok()?);
    let [size, free] = [found.f_blocks, found.f_bavail]
        .map(|blocks| blocks.saturating_mul(found.f_frsize).min(UNLIMITED_BYTES));
    // A file system that makes inodes on demand may always report none.
    let create =
        || rustix::fs::open(path, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR);
    let lacks_inodes = found.f_files > 0
        && found.f_favail < INODES_MIN
        && free >= INODE_SPACE_BYTES_MIN
        && (found.f_favail > 0 || matches!(create(), Err(Errno::NOSPC | Errno::DQUOT)));
    Some(FileSystem { device, size, free, lacks_inodes, ..FileSystem::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_files_lower_the_capacity() {
        let (mut history, start) = (History::default(), Instant::now());
        assert_eq!(history.add(start, 200, 800), 1000);
        assert_eq!(history.add(start, 200, 500), 1000, "a deleted snapshot is still open");
        assert_eq!(history.add(start, 0, 500), 800, "another program has filled the disk");
        assert_eq!(history.add(start + FREEING_TIME, 0, 500), 500);
        assert_eq!(history.add(start + FREEING_TIME, 700, 500), 1200);
    }
}
