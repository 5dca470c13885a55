//! The interfaces to the file system and to the process.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

/// The unit of direct I/O. Every write starts at a multiple of it.
pub const ALIGNMENT: usize = 4096;

/// The place of the segments.
pub trait Volume: Send + Sync {
    /// Returns the file of a new segment without any I/O. It never exceeds `capacity` bytes.
    fn segment(&self, number: u32, capacity: usize) -> Box<dyn SegmentFile>;

    /// Returns random bits for the [salt](crate::Salt) of a new segment.
    fn entropy(&self) -> u64 {
        RandomState::new().hash_one(0)
    }

    /// Whether its files can have [links](SegmentFile::link).
    fn can_link(&self) -> bool {
        false
    }

    /// Opens the link of a segment for reading, and returns its length. A drop leaves the link.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_link(&self, _number: u32) -> io::Result<(Box<dyn SegmentFile>, usize)> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A file that its first write creates, and that is deleted when this is dropped.
pub trait SegmentFile: Send + Sync {
    /// Returns its path, for messages.
    fn path(&self) -> PathBuf;

    /// Writes bytes after all earlier ones.
    ///
    /// # Errors
    /// Any I/O error. The call can be repeated.
    fn write(&self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Passes written bytes to `take`.
    ///
    /// # Errors
    /// Any I/O error, or the end of the file.
    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()>;

    /// Returns a descriptor for reads of aligned ranges, if it has one. It stays open until the
    /// drop.
    fn descriptor(&self) -> Option<RawFd> {
        None
    }

    /// Returns written bytes in memory that the kernel can reclaim, if that is possible. The first
    /// call for a range `prefaults` it.
    fn map(&self, _offset: usize, _len: usize, _prefaults: bool) -> Option<&[u8]> {
        None
    }

    /// Frees the memory of the mapped bytes. They stay readable.
    fn release(&self) {}

    /// Gives the file its [second name](crate::link_name), unless it has that.
    ///
    /// # Errors
    /// Any I/O error.
    fn link(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes the written bytes durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The process that uses the files. Any thread may call it.
pub trait Host: Send + Sync {
    /// Starts a turn of the reactor, because a job has ended.
    fn wake(&self) {}

    /// Records the latency of a cold read.
    fn on_read(&self, _took: Duration) {}

    /// Returns the anonymous memory of the process, or 0 if it is unknown. With `purges`, the
    /// allocator first returns its free pages to the kernel.
    fn process_bytes(&self, _purges: bool) -> usize {
        0
    }

    /// Returns the memory that values may take at a start, if their disk is full.
    fn emergency_bytes(&self) -> usize {
        0
    }

    /// Ends the process, because a running command needs a damaged value.
    fn abort(&self, damage: &Damage) -> !;
}

/// The cause of a read past the end of a file.
pub(crate) const TOO_SHORT: &str = "the file is truncated, or is not this node's own";

/// A value that cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read the value file {} at offset {offset}: {cause}", path.display())]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The start of the record.
    pub offset: usize,
    /// The fault.
    pub cause: String,
}
