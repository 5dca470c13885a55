//! The file system interface: one directory, accessed through a trait small enough to simulate
//! completely. The log and the snapshots run unchanged on [`FileDisk`] and on the tests' in-memory
//! disk, which loses, tears and reorders unsynced writes.
//!
//! A [`Disk`] gives only the guarantees of POSIX and `fsync(2)`:
//! - data is durable only after [`DiskFile::sync`] returns;
//! - a directory entry is durable only after [`Disk::sync_dir`] returns;
//! - [`Disk::rename`] is atomic: a crash leaves either the old or the new name;
//! - a write of a 512-byte sector is atomic.

mod advice;
mod aligned;
mod cache_id;
mod clones;
mod durable_write;
mod fallbacks;
mod file;
mod inodes;
mod kinds;
mod map;
mod shrink;
mod single;
mod throttle;

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub use advice::{advice, is_out_of_descriptors, is_out_of_space};
pub use aligned::AlignedBuffer;
pub use clones::{may_have_clones, shared_bytes};
pub use fallbacks::{is_locking_unsupported, sync_directory};
pub use file::{DiskError, FileDisk};
pub use map::Contents;
pub use single::SingleFile;
pub(crate) use throttle::PIECE_BYTES;
pub use throttle::Throttle;

/// The unit of writes: the file system's block size and the alignment for direct I/O.
pub const BLOCK_BYTES: usize = 4096;

/// See [`Disk::preserve`].
pub const PRESERVED_NAME: &str = "before-repair";

/// The start of the name of a file with bytes that recovery has cut from the log. Such a file gets
/// neither reserved space nor a reserved inode, because the node does not need it.
pub(crate) const CUT_PREFIX: &str = "cut-";

/// The start of the name of a file of [`Disk::reserve_inodes`].
const INODE_PREFIX: &str = ".reserved-inode-";

/// Whether a name is that of a file of [`Disk::reserve_inodes`].
#[must_use]
pub fn is_reserved_inode(name: &str) -> bool {
    name.starts_with(INODE_PREFIX)
}

/// A directory of files. Shared with the thread that prepares segments.
pub trait Disk: Send + Sync {
    /// Returns the full path of `name`, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the file names in arbitrary order.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Returns a file's contents. The file must not be written while they are in use. Call
    /// [`Contents::read_ahead`] before accessing more than the first two blocks.
    ///
    /// # Errors
    /// The file is missing or unreadable.
    fn read(&self, name: &str) -> io::Result<Contents>;

    /// Creates or replaces a small file and syncs it.
    ///
    /// # Errors
    /// Any I/O error. The file's contents are then undefined.
    fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Creates or replaces a small file atomically and durably, by renaming the file `temporary`.
    ///
    /// # Errors
    /// Any I/O error. The file then has either its old or its new contents.
    fn replace_file(&self, temporary: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_file(temporary, bytes)?;
        self.rename(temporary, name)?;
        self.sync_dir()
    }

    /// Creates or replaces a file with `bytes` zeros, without syncing it. The zeros are written
    /// rather than only allocated, so overwriting them needs no metadata update. For a long file,
    /// callers create a short one and append the remaining zeros.
    ///
    /// # Errors
    /// Any I/O error. A partial file may remain.
    fn create_zeroed(&self, name: &str, bytes: u64) -> io::Result<Box<dyn DiskFile>>;

    /// Opens an existing file for writing.
    ///
    /// # Errors
    /// The file is missing or not writable.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Opens for reading a file that this process may be writing concurrently. Reads use as little
    /// of the page cache as possible, to avoid evicting other data.
    ///
    /// # Errors
    /// The file is missing or not readable.
    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn ReadFile>>;

    /// Separates a file from its copies. Returns false if overwriting it may still need free space.
    fn unshare(&self, _name: &str) -> bool {
        true
    }

    /// Renames a file, replacing any file named `to`.
    ///
    /// # Errors
    /// Any I/O error. The file then keeps its old name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error. The file may then still exist.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes a large file. While `throttle` is on and the disk has enough space, it frees the
    /// blocks in steps. Readers and other links of the file keep its full contents.
    ///
    /// # Errors
    /// Any I/O error. The file may then still exist.
    fn remove_gradually(&self, name: &str, _throttle: &Throttle) -> io::Result<()> {
        self.remove(name)
    }

    /// Returns the free space in bytes. Other processes may use it first, and a quota may allow
    /// less.
    ///
    /// # Errors
    /// The file system does not report its free space.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Reserves some inodes, which new files use once the file system has no others. Returns false
    /// if it has none, and half of the reserve is used.
    fn reserve_inodes(&self) -> bool {
        true
    }

    /// Makes all file creations, renames and removals durable.
    ///
    /// # Errors
    /// Any I/O error. Changes since the last call may or may not be durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Durably gives files a second name in the subdirectory [`PRESERVED_NAME`], unless they have
    /// one. It then is a data directory with the state before a repair.
    ///
    /// # Errors
    /// Any I/O error.
    fn preserve(&self, _names: &[String]) -> io::Result<()> {
        Ok(())
    }

    /// Deletes that subdirectory, if it exists.
    ///
    /// # Errors
    /// Any I/O error.
    fn discard_preserved(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns a name for the page cache that holds the unsynced writes to this directory. It
    /// changes whenever those may have been lost, and is `None` if that cannot be known.
    fn cache_id(&self) -> Option<String> {
        None
    }

    /// Returns the times at which a file was created and modified, as far as they are recorded.
    fn times(&self, _name: &str) -> Option<[SystemTime; 2]> {
        None
    }

    /// Notifies the node that runs on this directory, if any, of a damaged value in its snapshot.
    fn report_damage(&self, _damage: &kvorum_values::Damage) {}
}

/// An open file of whole blocks.
pub trait DiskFile: Send + Sync {
    /// Writes all of `bytes`. `offset` and the length must be multiples of [`BLOCK_BYTES`], and
    /// `bytes` must come from an [`AlignedBuffer`].
    ///
    /// # Errors
    /// Any I/O error. Some of the bytes may then have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Like [`write_at`](DiskFile::write_at), and also makes these bytes durable if that can be
    /// part of the same operation. Returns whether it has done so.
    ///
    /// # Errors
    /// As for `write_at` and for [`sync`](DiskFile::sync).
    fn write_durably_at(&self, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        self.write_at(offset, bytes).map(|()| false)
    }

    /// Extends the file to `bytes` with allocated but unwritten blocks (`fallocate(2)`), which read
    /// as zeros. Does not sync.
    ///
    /// # Errors
    /// Any I/O error, including lack of support. The file may then be partly extended.
    fn reserve(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Allocates blocks for the first `bytes` without extending the file, if that is possible.
    fn allocate(&self, _bytes: u64) {}

    /// Frees the blocks after the first `bytes`, including those that are only allocated.
    ///
    /// # Errors
    /// Any I/O error, including lack of support.
    fn truncate(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes all previous writes durable (`fdatasync(2)`).
    ///
    /// # Errors
    /// Any I/O error. **Never retry a failed sync**: the kernel marks the pages clean, so a retry
    /// would succeed without writing them (Rebello et al., "Can Applications Recover from fsync
    /// Failures?", ATC 2020).
    fn sync(&self) -> io::Result<()>;

    /// Ends direct I/O, so that a write returns as soon as the kernel has its bytes.
    fn use_page_cache(&self) {}

    /// Drops the first `bytes`, which are synced, from the page cache.
    fn evict(&self, _bytes: u64) {}

    /// Returns whether `path` still refers to this file, which has not been removed or replaced.
    /// Returns `None` on a disk where that cannot happen.
    fn is_at(&self, _path: &Path) -> Option<bool> {
        None
    }
}

/// A file that is open for reading.
pub trait ReadFile: Send {
    /// Reads at `offset` until `bytes` is full or the file ends, and returns the number of bytes
    /// read. `offset` and the length must be multiples of [`BLOCK_BYTES`], and `bytes` must come
    /// from an [`AlignedBuffer`].
    ///
    /// A block that is written concurrently may read as old data, new data or a mix of both.
    ///
    /// # Errors
    /// The medium is unreadable.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize>;

    /// Returns the file size in bytes.
    ///
    /// # Errors
    /// The file's metadata cannot be read.
    fn bytes(&self) -> io::Result<u64>;
}
