//! Segments in a directory, with direct I/O where the file system has it.

use std::cell::RefCell;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use memmap2::{Advice, Mmap, MmapOptions, UncheckedAdvice};
use rustix::fs::{OFlags, fcntl_setfl};

use crate::links::{is_out_of_space, link_name};
use crate::volume::TOO_SHORT;
use crate::volume::{ALIGNMENT, SegmentFile, Volume};

const EXTENSION: &str = "values";

/// A thread keeps a buffer of at most this size.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// The directory of the value files.
pub struct Directory {
    path: PathBuf,
    /// Keeps out a node whose `values` is a link to the same directory.
    lock: Option<File>,
    can_link: bool,
}

impl Directory {
    /// Whether a path is that of a value file.
    #[must_use]
    pub fn owns(path: &Path) -> bool {
        path.extension().is_some_and(|it| it == EXTENSION)
    }

    /// Returns the path of a segment's file in a directory.
    #[must_use]
    pub fn path_of(directory: &Path, number: u32) -> PathBuf {
        directory.join(format!("{number:08}.{EXTENSION}"))
    }

    /// Deletes the value files in a directory, which need not exist.
    ///
    /// # Errors
    /// Any I/O error, or another process uses the directory.
    pub fn clear(path: &Path) -> io::Result<Directory> {
        let lock = path.try_exists()?.then(|| File::open(path)).transpose()?;
        if let Some(lock) = &lock {
            if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                return Err(io::Error::other(
                    "another node uses this directory; give each its own",
                ));
            }
            for entry in fs::read_dir(path)? {
                let file = entry?.path();
                if Directory::owns(&file) {
                    fs::remove_file(&file).map_err(|error| {
                        let message = format!("cannot delete {}: {error}", file.display());
                        io::Error::new(error.kind(), message)
                    })?;
                }
            }
        }
        Ok(Directory { path: path.to_owned(), lock, can_link: false })
    }

    /// Tests whether the files can have links in the parent directory. They cannot on another
    /// mount, even of the same file system.
    pub fn try_links(&mut self) {
        let trial = self.file(0, 0);
        _ = fs::remove_file(&trial.link);
        let linked = trial.file().and_then(|_| trial.link());
        self.can_link = linked.err().is_none_or(|error| is_out_of_space(&error));
        _ = fs::remove_file(&trial.link);
        drop(trial);
        _ = self.lock.is_none().then(|| fs::remove_dir(&self.path));
    }

    fn file(&self, number: u32, capacity: usize) -> DirectFile {
        let path = Directory::path_of(&self.path, number);
        let link = self.path.with_file_name(link_name(number));
        DirectFile {
            path,
            link,
            is_adopted: false,
            capacity,
            file: OnceLock::new(),
            map: OnceLock::new(),
        }
    }
}

impl Volume for Directory {
    fn segment(&self, number: u32, capacity: usize) -> Box<dyn SegmentFile> {
        Box::new(self.file(number, capacity))
    }

    fn can_link(&self) -> bool {
        self.can_link
    }

    fn open_link(&self, number: u32) -> io::Result<(Box<dyn SegmentFile>, usize)> {
        let mut linked = self.file(number, 0);
        let file = with_direct_io(File::open(&linked.link)?);
        let len = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
        linked.capacity = len;
        linked.file = file.into();
        linked.is_adopted = true;
        // With that name, the budget of the disk still counts the file when no snapshot has it.
        _ = fs::hard_link(&linked.link, &linked.path);
        Ok((Box::new(linked), len))
    }
}

fn with_direct_io(file: File) -> File {
    // Without it, the values also pass through the page cache.
    _ = fcntl_setfl(&file, OFlags::DIRECT);
    // Otherwise each read would check the access time.
    _ = rustix::fs::fcntl_getfl(&file)
        .and_then(|flags| fcntl_setfl(&file, flags | OFlags::NOATIME));
    file
}

/// The file stays open, so it is readable even if an operator deletes it.
struct DirectFile {
    path: PathBuf,
    link: PathBuf,
    /// It was opened by its link, and may lack the other name.
    is_adopted: bool,
    capacity: usize,
    file: OnceLock<File>,
    map: OnceLock<Option<Mmap>>,
}

impl DirectFile {
    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        // If the directory is still missing, the next call reports that.
        _ = self.path.parent().map(|parent| DirBuilder::new().mode(0o700).create(parent));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&self.path)?;
        Ok(self.file.get_or_init(|| with_direct_io(file)))
    }
}

impl SegmentFile for DirectFile {
    fn path(&self) -> PathBuf {
        if self.is_adopted { &self.link } else { &self.path }.clone()
    }

    fn write(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let file = self.file()?;
        with_aligned(bytes.len(), |buffer| {
            buffer[..bytes.len()].copy_from_slice(bytes);
            file.write_all_at(buffer, offset as u64)
        })
    }

    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let skipped = offset % ALIGNMENT;
        with_aligned(skipped + len, |buffer| {
            let read = self.file()?.read_exact_at(buffer, (offset - skipped) as u64);
            read.map(|()| take(&buffer[skipped..][..len])).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => io::Error::other(TOO_SHORT),
                _ => error,
            })
        })
    }

    fn descriptor(&self) -> Option<RawFd> {
        self.file.get().map(File::as_raw_fd)
    }

    fn map(&self, offset: usize, len: usize, prefaults: bool) -> Option<&[u8]> {
        let map = self
            .map
            .get_or_init(|| {
                // SAFETY: only written bytes are accessed, which this process never changes. The
                // file has mode 0600, and the lock of the data directory keeps other nodes out.
                let map = unsafe { MmapOptions::new().len(self.capacity).map(self.file.get()?) };
                map.ok().filter(|map| map.advise(Advice::Random).is_ok())
            })
            .as_ref()?;
        if prefaults {
            // This fails for a truncated or unreadable file, where an access would raise SIGBUS.
            map.advise_range(Advice::PopulateRead, offset, len).ok()?;
        }
        map.get(offset..offset + len)
    }

    fn release(&self) {
        if let Some(Some(map)) = self.map.get() {
            // SAFETY: the map is shared and read-only, so the same bytes come back from the file.
            _ = unsafe { map.unchecked_advise(UncheckedAdvice::DontNeed) };
        }
    }

    fn link(&self) -> io::Result<()> {
        match fs::hard_link(&self.path, &self.link) {
            Err(error) if !self.link.exists() => return Err(error),
            _ => {}
        }
        let (own, linked) = (self.file()?.metadata()?, fs::metadata(&self.link)?);
        let is_same = (own.dev(), own.ino()) == (linked.dev(), linked.ino());
        is_same.then_some(()).ok_or_else(|| io::Error::other("another file has its name"))
    }

    fn sync(&self) -> io::Result<()> {
        // Unlike `sync_data`, this also covers the number of links.
        self.file()?.sync_all()
    }
}

impl Drop for DirectFile {
    fn drop(&mut self) {
        if self.file.get().is_some()
            && let Err(error) = fs::remove_file(&self.path)
            && !self.is_adopted
        {
            log::warn!(
                "cannot delete the obsolete value file {}: {error}; no data is affected",
                self.path.display()
            );
        }
    }
}

/// Calls `io` with a buffer for direct I/O of at least `len` bytes.
fn with_aligned<T>(len: usize, io: impl FnOnce(&mut [u8]) -> T) -> T {
    thread_local!(static KEPT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
    let len = len.next_multiple_of(ALIGNMENT);
    KEPT.with_borrow_mut(|kept| {
        let buffer = if len <= KEPT_BYTES_MAX { kept } else { &mut Vec::new() };
        buffer.resize(buffer.len().max(len + ALIGNMENT), 0);
        io(&mut aligned(buffer)[..len])
    })
}

/// Returns a buffer from its first address that suits direct I/O.
pub fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    &mut buffer[start..]
}
