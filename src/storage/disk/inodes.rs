//! Reserves inodes as empty files, because a node needs new files in order to delete data.
//!
//! An inode enters and leaves the reserve by a rename, so that no other program can take it. That
//! needs a local file system, and a file without a reader or another name.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::fallbacks::sync_directory;
use super::file::options;
use super::kinds::is_local;
use super::shrink::{has_lease, take_lease};
use super::{CUT_PREFIX, INODE_PREFIX, is_out_of_space};

const COUNT: usize = 16;

/// The reserved inodes of a directory.
#[derive(Default)]
pub(super) struct Inodes {
    /// Whether the reserve is known to be incomplete.
    is_short: AtomicBool,
    lock: Mutex<()>,
}

impl Inodes {
    pub fn is_short(&self) -> bool {
        self.is_short.load(Relaxed)
    }

    /// See [`Disk::reserve_inodes`](super::Disk::reserve_inodes).
    pub fn fill(&self, directory: &Path) -> bool {
        let _lock = self.lock();
        // A crash in `take_back` may have left contents.
        let is_ready = |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|it| it.len() == 0);
        let missing = slots(directory).filter(|path| !is_ready(path));
        let missing = missing.filter(|path| open_empty(path).is_err_and(|it| is_out_of_space(&it)));
        let missing = missing.count();
        self.is_short.store(missing > 0, Relaxed);
        missing < COUNT / 2
    }

    /// Creates or truncates a file, with a reserved inode if the file system has no other.
    pub fn create(&self, directory: &Path, name: &str) -> io::Result<File> {
        let (path, is_needed) = (&directory.join(name), !name.starts_with(CUT_PREFIX));
        match open_empty(path) {
            Err(error) if is_out_of_space(&error) && is_needed && !path.exists() => {
                let _lock = self.lock();
                slots(directory).find(|slot| fs::rename(slot, path).is_ok()).ok_or(error)?;
                self.is_short.store(true, Relaxed);
                open_empty(path)
            }
            opened => opened,
        }
    }

    /// Removes a file. An incomplete reserve gets its inode.
    pub fn remove(&self, directory: &Path, path: &Path) -> io::Result<()> {
        if !self.is_short() {
            return fs::remove_file(path);
        }
        if !self.take_back(directory, path)? {
            fs::remove_file(path)?;
        }
        self.fill(directory);
        Ok(())
    }

    /// Replaces a file with a temporary one. An incomplete reserve gets the former inode.
    pub fn replace(&self, directory: &Path, temporary: &Path, path: &Path) -> io::Result<()> {
        // A crash may leave the former file under the temporary name, where it is overwritten.
        let is_wanted = self.is_short() && fs::metadata(path).is_ok_and(|it| it.nlink() == 1);
        if is_wanted && renameat_with(CWD, temporary, CWD, path, RenameFlags::EXCHANGE).is_ok() {
            return self.remove(directory, temporary);
        }
        fs::rename(temporary, path)?;
        if self.is_short() {
            self.fill(directory);
        }
        Ok(())
    }

    /// Moves a file to the reserve, unless it has a reader or another name.
    fn take_back(&self, directory: &Path, path: &Path) -> io::Result<bool> {
        let _lock = self.lock();
        let Ok(file) = options().open(path) else { return Ok(false) };
        let is_unused = file.metadata()?.nlink() == 1 && is_local(&file) && take_lease(&file);
        let slot = slots(directory).find(|slot| is_unused && !slot.exists());
        let Some(slot) = slot.filter(|slot| fs::rename(path, slot).is_ok()) else {
            return Ok(false);
        };
        // A power failure must not bring back the name with a truncated file.
        if sync_directory(directory).is_err() || !has_lease(&file) || file.set_len(0).is_err() {
            fs::remove_file(slot)?;
        }
        Ok(true)
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn slots(directory: &Path) -> impl Iterator<Item = PathBuf> {
    (0..COUNT).map(|number| directory.join(format!("{INODE_PREFIX}{number}")))
}

fn open_empty(path: &Path) -> io::Result<File> {
    options().create(true).truncate(true).open(path)
}
