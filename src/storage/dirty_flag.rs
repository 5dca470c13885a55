//! Stores the [dirty flag](DirtyFlag) as empty files, which need no space on a full disk.
//!
//! | file | meaning |
//! |---|---|
//! | `dirty-replicated`, `dirty-relaxed` | The level of unsynced confirmations |
//! | `dirty-cache` | The member is certain while this [page cache](Disk::cache_id) exists |
//!
//! A start consumes `dirty-cache` before it reads the log, and a failed log removes it: after an
//! error, the kernel may drop pages that never reached the disk.

use std::io;

use kvorum_core::DirtyFlag;
use kvorum_protocol::peer::Level;

use crate::disk::Disk;

/// The names of the files. That of a level is at its number.
pub const NAMES: [&str; 3] = [CACHE_NAME, "dirty-replicated", "dirty-relaxed"];

const CACHE_NAME: &str = "dirty-cache";

/// Reads the flag at a start.
///
/// # Errors
/// An I/O operation fails.
pub fn take(disk: &dyn Disk) -> io::Result<DirtyFlag> {
    let names = disk.list()?;
    let is_set = |level: &Level| names.iter().any(|name| name == NAMES[*level as usize]);
    let level = Level::ALL[1..].iter().copied().rfind(is_set).unwrap_or_default();
    let is_same = |id: String| disk.read(CACHE_NAME).is_ok_and(|it| *it == *id.as_bytes());
    let has_proof = names.iter().any(|name| name == CACHE_NAME);
    let has_survived = has_proof && disk.cache_id().is_some_and(is_same);
    if has_proof {
        disk.remove(CACHE_NAME)?;
    }
    Ok(DirtyFlag { level, is_certain: level == Level::Always || has_survived })
}

/// Stores the flag durably. A crash meanwhile leaves the former level or the new one.
///
/// # Errors
/// An I/O operation fails.
pub fn store(disk: &dyn Disk, flag: DirtyFlag) -> io::Result<()> {
    let names = disk.list()?;
    let exists = |name: &str| names.iter().any(|it| it == name);
    let own = (flag.level > Level::Always).then(|| NAMES[flag.level as usize]);
    if let Some(own) = own {
        if !exists(own) {
            disk.write_file(own, b"")?;
        }
        disk.sync_dir()?;
    }
    // If a power failure undoes a removal, the member is only uncertain.
    let cache = disk.cache_id().filter(|_| own.is_some() && flag.is_certain);
    let is_kept = |name: &str| Some(name) == own || name == CACHE_NAME && cache.is_some();
    for name in NAMES.into_iter().filter(|name| exists(name) && !is_kept(name)) {
        disk.remove(name)?;
    }
    match cache {
        // Without this file, a restart is only uncertain.
        Some(id) if !exists(CACHE_NAME) => _ = disk.write_file(CACHE_NAME, id.as_bytes()),
        Some(_) => {}
        None => disk.sync_dir()?,
    }
    Ok(())
}

/// Makes the next start uncertain, if the flag is set.
pub fn distrust_cache(disk: &dyn Disk) {
    _ = disk.remove(CACHE_NAME);
}
