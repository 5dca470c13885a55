//! Measures file systems, and the files that members have on them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_storage::budget::is_budgeted;
use kvorum_values::Directory;

/// The directory of the value files within the data directory.
pub const VALUES_DIRECTORY: &str = "values";

/// The time between measurements, and the same for a file system that can fill up within it.
const INTERVAL: Duration = Duration::from_secs(1);
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const SCARCE_BYTES: u64 = 1 << 30;

/// A deleted file may keep its space for this long, because it is still open or is freed lazily.
const FREEING_TIME: Duration = Duration::from_secs(20);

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
}

/// The file systems of a member's data directory and of its value files. They may be the same.
pub type Measurement = [FileSystem; 2];

/// Measures the file systems of some data directories.
#[derive(Default)]
pub struct DiskMeter {
    devices: BTreeMap<u64, History>,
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
    /// Returns the measurement of each directory. It blocks while a disk hangs.
    pub fn measure(&mut self, directories: &[PathBuf]) -> Vec<Option<Measurement>> {
        // For each device: a path on it, its state before the scan, and the size of the files.
        let mut found: BTreeMap<u64, (PathBuf, FileSystem, u64)> = BTreeMap::new();
        let mut counted = BTreeSet::new();
        let mut scan = |path: &Path| {
            let before = file_system(path)?;
            found.entry(before.device).or_insert((path.into(), before, 0)).2 +=
                file_bytes(path, &mut counted)?;
            Some(before.device)
        };
        let devices = directories.iter().map(|path| {
            let data = scan(path)?;
            Some([data, scan(&path.join(VALUES_DIRECTORY)).unwrap_or(data)])
        });
        let devices = Vec::from_iter(devices);
        for (device, (path, system, bytes)) in &mut found {
            let history = self.devices.entry(*device).or_default();
            let after = file_system(path).unwrap_or(*system);
            // A large file that has come or gone during the scan may count twice or not at all.
            system.capacity = match after.free.abs_diff(system.free) > history.capacity / 128 {
                _ if system.size == 0 => UNLIMITED_BYTES,
                true if history.capacity > 0 => history.capacity,
                _ => history.add(Instant::now(), after.free, *bytes),
            };
            let present = after.free.max(system.free) + *bytes;
            system.unfreed = history.capacity.saturating_sub(present);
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
    Some(FileSystem { device, size, free, ..FileSystem::default() })
}

/// Returns the space of the files that the budget covers. Other files may be in the directory too.
/// A value file can have two names, so `counted` has the devices and inodes so far.
fn file_bytes(directory: &Path, counted: &mut BTreeSet<(u64, u64)>) -> Option<u64> {
    let files = fs::read_dir(directory).ok()?.flatten().filter(|entry| {
        entry.file_name().to_str().is_some_and(is_budgeted) || Directory::owns(&entry.path())
    });
    let files = files.filter_map(|entry| entry.metadata().ok());
    Some(files.filter(|it| counted.insert((it.dev(), it.ino()))).map(|it| it.blocks() * 512).sum())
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
