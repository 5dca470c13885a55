//! Keeps the use of a cache's keys across a restart.
//!
//! The file `usage` exists only while the node is stopped. It has a second of log time (`u64`,
//! little-endian), and the [records](UsageRecords) as of that second. It needs no checksum and no
//! sync, because wrong or missing records only make eviction less accurate.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};

use kvorum_core::Instant;
use kvorum_protocol::limits::USAGE_RECORD_BYTES;
use kvorum_state::store::{BUCKETS, Store, UsageRecords};
use kvorum_storage::disk::Disk;

use crate::clock;

const NAME: &str = "usage";

/// Restores the records of the last stop, and removes their file.
pub fn load(disk: &dyn Disk, store: &Store) {
    if let Ok(contents) = disk.read(NAME) {
        // Log time has milliseconds, so a larger number is damage.
        let second = contents.first_chunk().map(|it| u64::from_le_bytes(*it));
        if let Some(second) = second.filter(|it| *it <= u64::MAX / 1000) {
            UsageRecords(store).restore(second, &contents[size_of::<u64>()..]);
        }
        _ = disk.remove(NAME);
    }
}

/// Writes as many records as the time allows, unless the next start may need the disk space.
pub fn store(disk: &dyn Disk, store: &Store, deadline: Instant) {
    let bytes = (store.len() * USAGE_RECORD_BYTES) as u64;
    if store.usage.decides_eviction()
        && disk.free_bytes().is_ok_and(|free| bytes < free / 2)
        && let Err(error) = write(disk, store, deadline)
    {
        let path = disk.path(NAME);
        log::warn!("cannot write {}: {error}; eviction will start without it", path.display());
    }
}

fn write(disk: &dyn Disk, store: &Store, deadline: Instant) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(disk.path(NAME))?);
    file.write_all(&store.usage.second().to_le_bytes())?;
    let mut records = Vec::new();
    for number in (0..BUCKETS).take_while(|_| clock::monotonic() < deadline) {
        records.clear();
        UsageRecords(store).write_bucket(number, &mut records);
        file.write_all(&records)?;
    }
    file.flush()
}
