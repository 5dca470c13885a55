//! A file's contents as one slice, without copying them.

use std::fs::File;
use std::io;
use std::ops::{Deref, Range};

use memmap2::{Advice, Mmap, UncheckedAdvice};

use super::BLOCK_BYTES;
use super::fallbacks::read_whole;

/// The bytes of a file: mapped, or read into memory.
pub struct Contents(Source);

enum Source {
    Mapped(Mmap),
    Owned(Vec<u8>),
}

impl Deref for Contents {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Source::Mapped(map) => map,
            Source::Owned(bytes) => bytes,
        }
    }
}

impl From<Vec<u8>> for Contents {
    fn from(bytes: Vec<u8>) -> Contents {
        Contents(Source::Owned(bytes))
    }
}

impl Contents {
    /// Maps a file read-only and prefaults its first blocks. Reads the whole file instead if the
    /// file system lacks `mmap` (FUSE with direct I/O, virtiofs).
    ///
    /// The caller must hold the directory lock and must not write the file until the `Contents` is
    /// dropped.
    pub(super) fn map(file: &File) -> io::Result<Contents> {
        if file.metadata()?.len() == 0 {
            return Ok(Contents::from(Vec::new()));
        }
        // SAFETY: a mapping is sound while no process changes or shortens the file under it. Other
        // processes are kept out: the files are made with mode 0600 in a directory of mode 0700,
        // and every kvorum process takes the directory's exclusive lock before it writes there
        // (`FileDisk::open`); `FileDisk::open_stopped`, the only other constructor whose disk maps,
        // does so under a shared lock; a `SingleFile` has no name. Within this process, the only
        // writers are `DiskFile`s; the log reads a segment before it opens it for writing, and
        // drops the contents first (`settle` in `wal::recovery`); a snapshot is never written once
        // it has the name under which it is read, and `shrink` skips a mapped file. An
        // administrator who edits a live log as root is outside of what a program can prove.
        #[allow(unsafe_code)]
        let map = unsafe { Mmap::map(file) };
        let Ok(map) = map else { return read_whole(file).map(Contents::from) };
        populate(&map, 0..map.len().min(FIRST_BYTES))?;
        Ok(Contents(Source::Mapped(map)))
    }

    /// Prefaults the whole file. Calling this early on another thread overlaps I/O with processing.
    ///
    /// # Errors
    /// Part of the file is unreadable.
    pub fn read_ahead(&self) -> io::Result<()> {
        self.read_ahead_of(0..self.len())
    }

    /// Prefaults a range of the file.
    ///
    /// # Errors
    /// Part of the range is unreadable.
    ///
    /// # Panics
    /// If the range extends past the end of the file.
    pub fn read_ahead_of(&self, range: Range<usize>) -> io::Result<()> {
        assert!(range.end <= self.len(), "the range extends past the end of the file");
        match &self.0 {
            Source::Mapped(map) => populate(map, range),
            Source::Owned(_) => Ok(()),
        }
    }

    /// Drops the mapped pages from this process. Call `read_ahead` again before further access.
    pub fn release(&self) {
        if let Source::Mapped(map) = &self.0 {
            // SAFETY: the map is shared and read-only, so the same bytes come back from the file.
            #[allow(unsafe_code)]
            let _ = unsafe { map.unchecked_advise(UncheckedAdvice::DontNeed) };
        }
    }
}

/// The prefix that callers inspect to decide whether they need the rest.
const FIRST_BYTES: usize = 2 * BLOCK_BYTES;

/// Prefaults a range with `MADV_POPULATE_READ` (Linux 5.14), which reports a bad sector as EFAULT
/// instead of a later SIGBUS. Older kernels return EINVAL, and pages then fault in on access.
fn populate(map: &Mmap, range: Range<usize>) -> io::Result<()> {
    match map.advise_range(Advice::PopulateRead, range.start, range.len()) {
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
            Err(io::Error::new(error.kind(), format!("disk read error: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_mapped_is_read() {
        // A file in sysfs reports a length, but cannot be mapped.
        let path = "/sys/kernel/uevent_seqnum";
        let file = File::open(path).unwrap();
        assert!(file.metadata().unwrap().len() > 0);
        assert_eq!(&*Contents::map(&file).unwrap(), std::fs::read(path).unwrap());
    }
}
