//! The `Disk` implementation for a real directory, guarded by a lock file.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, Weak};
use std::thread;
use std::time::Duration;
use std::time::SystemTime;

use rustix::fs::{Advice, FallocateFlags, OFlags, fadvise, fallocate, fcntl_getfl, fcntl_setfl};

use kvorum_values::{Damage, ValueFiles};

use super::cache_id::cache_id;
use super::clones;
use super::durable_write::write_durably;
use super::fallbacks::{
    disable_copy_on_write, is_locking_unsupported, open_direct, read, read_around_faults,
    sync_directory, write_all,
};
use super::inodes::Inodes;
use super::kinds::is_local;
use super::shrink::shrink;
use super::{AlignedBuffer, Contents, Disk, DiskFile, ReadFile, Throttle, advice};

const LOCK_RETRIES: u32 = 100;
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// With less free space, a removed file is freed at once.
const AMPLE_FREE_BYTES: u64 = 1 << 30;

/// A data directory, opened either exclusively or read-only.
pub struct FileDisk {
    directory: PathBuf,
    access: Access,
    inodes: Inodes,
    /// See [`Disk::report_damage`].
    pub value_files: OnceLock<Weak<ValueFiles>>,
}

enum Access {
    /// The lock is held as long as the file is open.
    Exclusive {
        _lock: File,
        direct_io: bool,
    },
    ReadOnly,
    /// The shared lock excludes writers. `None` without a lock file or support for locks.
    Stopped {
        lock: Option<File>,
    },
}

/// An error opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Another process holds the lock.
    #[error(
        "data directory {directory} is in use by another process; stop that process, or use \
         another directory with --data"
    )]
    Locked {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory cannot be created, opened or locked.
    #[error("cannot {action} {path}: {source}; {}", advice(source))]
    Io {
        /// The failed operation, such as `"open"`.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
}

impl FileDisk {
    /// The name of the directory's lock file.
    pub const LOCK_NAME: &str = "LOCK";

    /// Creates the directory if needed (mode 0700) and locks it exclusively. With `direct_io`,
    /// files opened for writing bypass the page cache if the file system supports it.
    ///
    /// # Errors
    /// [`DiskError::Locked`] if another process holds the lock.
    pub fn open(directory: &Path, direct_io: bool) -> Result<FileDisk, DiskError> {
        let fail = |action, path: &Path| {
            let path = path.to_owned();
            move |source| DiskError::Io { action, path, source }
        };
        let missing =
            directory.ancestors().take_while(|path| !path.exists() && !path.as_os_str().is_empty());
        let missing: Vec<&Path> = missing.collect();
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(fail("create directory", directory))?;
        // Sync the parents, or a power failure could lose the new directories and the log.
        for parent in missing.into_iter().filter_map(Path::parent) {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            sync_directory(parent).map_err(fail("sync directory", parent))?;
        }
        let path = directory.join(FileDisk::LOCK_NAME);
        let lock = options().create(true).truncate(false).open(&path);
        let lock = lock.map_err(fail("open", &path))?;
        let locked = || DiskError::Locked { directory: directory.to_owned() };
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(locked()),
            Err(TryLockError::Error(source)) => return Err(fail("lock", &path)(source)),
        }
        // The previous holder may have just unlinked the lock file, and a lock on an unlinked file
        // excludes no other process.
        let own = lock.metadata().map_err(fail("lock", &path))?;
        let is_own = |named: Metadata| (named.dev(), named.ino()) == (own.dev(), own.ino());
        if !fs::symlink_metadata(&path).is_ok_and(is_own) {
            return Err(locked());
        }
        Ok(FileDisk::new(directory, Access::Exclusive { _lock: lock, direct_io }))
    }

    fn new(directory: &Path, access: Access) -> FileDisk {
        let (inodes, value_files) = Default::default();
        FileDisk { directory: directory.to_owned(), access, inodes, value_files }
    }

    /// Like [`open`](FileDisk::open), but waits up to two seconds for the lock. A former process
    /// holds it until it has exited, which may be after the command that stopped it has returned.
    ///
    /// # Errors
    /// As for `open`.
    pub fn open_at_start(directory: &Path, direct_io: bool) -> Result<FileDisk, DiskError> {
        FileDisk::open_with_retries(directory, direct_io, || thread::sleep(LOCK_RETRY_PAUSE))
    }

    fn open_with_retries(
        directory: &Path,
        direct_io: bool,
        mut pause: impl FnMut(),
    ) -> Result<FileDisk, DiskError> {
        for _ in 0..LOCK_RETRIES {
            match FileDisk::open(directory, direct_io) {
                Err(DiskError::Locked { .. }) => pause(),
                result => return result,
            }
        }
        FileDisk::open(directory, direct_io)
    }

    /// Opens a directory read-only without locking it. Files are read instead of mapped, because
    /// another process may be writing them.
    #[must_use]
    pub fn open_read_only(directory: &Path) -> FileDisk {
        FileDisk::new(directory, Access::ReadOnly)
    }

    /// Opens a stopped node's directory read-only, and prevents a node from starting there.
    /// Unreadable blocks read as zeros.
    ///
    /// # Errors
    /// [`DiskError::Locked`] if another process holds the exclusive lock.
    pub fn open_stopped(directory: &Path) -> Result<FileDisk, DiskError> {
        let path = directory.join(FileDisk::LOCK_NAME);
        let io = |action| {
            let path = path.clone();
            move |source| DiskError::Io { action, path, source }
        };
        let lock = match options().write(false).open(&path) {
            // A copy of the directory may have no lock file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.map_err(io("open"))?),
        };
        // A shared lock needs no write permission.
        let lock = match lock.as_ref().map(File::try_lock_shared) {
            Some(Err(TryLockError::WouldBlock)) => {
                return Err(DiskError::Locked { directory: directory.to_owned() });
            }
            // A node cannot run on a file system without locks.
            Some(Err(TryLockError::Error(error))) if is_locking_unsupported(&error) => None,
            Some(Err(TryLockError::Error(source))) => return Err(io("lock")(source)),
            Some(Ok(())) | None => lock,
        };
        Ok(FileDisk::new(directory, Access::Stopped { lock }))
    }

    fn direct_io(&self) -> io::Result<bool> {
        match self.access {
            Access::Exclusive { direct_io, .. } => Ok(direct_io),
            Access::ReadOnly | Access::Stopped { .. } => {
                Err(io::ErrorKind::ReadOnlyFilesystem.into())
            }
        }
    }
}

impl Disk for FileDisk {
    fn preserve(&self, names: &[String]) -> io::Result<()> {
        let directory = self.path(super::PRESERVED_NAME);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        for name in names.iter().filter(|name| !directory.join(name).exists()) {
            fs::hard_link(self.path(name), directory.join(name))?;
        }
        File::open(directory)?.sync_all()?;
        self.sync_dir()
    }

    fn discard_preserved(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path(super::PRESERVED_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn cache_id(&self) -> Option<String> {
        cache_id(&self.directory)
    }

    fn times(&self, name: &str) -> Option<[SystemTime; 2]> {
        let found = std::fs::metadata(self.path(name)).ok()?;
        Some([found.created().ok()?, found.modified().ok()?])
    }

    fn report_damage(&self, damage: &Damage) {
        self.value_files.get().and_then(Weak::upgrade).inspect(|files| files.report(damage));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            // kvorum creates only UTF-8 names, so skip any others.
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Contents> {
        match self.access {
            Access::Exclusive { .. } => {
                Contents::map(&options().write(false).open(self.path(name))?)
            }
            Access::ReadOnly => fs::read(self.path(name)).map(Contents::from),
            Access::Stopped { ref lock } => {
                let file = options().write(false).open(self.path(name))?;
                if lock.is_some()
                    && let Ok(contents) = Contents::map(&file)
                    && contents.read_ahead().is_ok()
                {
                    return Ok(contents);
                }
                read_around_faults(&file).map(Contents::from)
            }
        }
    }

    fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.direct_io()?;
        let file = self.inodes.create(&self.directory, name)?;
        file.write_all_at(bytes, 0)?;
        file.sync_all()
    }

    fn replace_file(&self, temporary: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.write_file(temporary, bytes)?;
        self.inodes.replace(&self.directory, &self.path(temporary), &self.path(name))?;
        self.sync_dir()
    }

    fn create_zeroed(&self, name: &str, bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        let direct_io = self.direct_io()?;
        let path = self.path(name);
        let file = self.inodes.create(&self.directory, name)?;
        if bytes > 0 {
            disable_copy_on_write(&file);
        }
        let file = writable(&path, file, direct_io)?;
        let mut zeros = AlignedBuffer::new();
        zeros.extend_zeros(usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?);
        file.write_at(0, zeros.as_slice())?;
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let direct_io = self.direct_io()?;
        let path = self.path(name);
        let file = options().open(&path)?;
        // If this fails, a write needs free space only when it changes a block.
        self.unshare(name);
        writable(&path, file, direct_io)
    }

    fn unshare(&self, name: &str) -> bool {
        let path = self.path(name);
        let file = clones::may_have_clones(&path).then(|| options().open(path).ok());
        file.flatten().is_none_or(|it| clones::unshare(&it))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn ReadFile>> {
        let path = self.path(name);
        // Match the writer: mixing direct and buffered I/O forces page cache flushes.
        if matches!(self.access, Access::Exclusive { direct_io: true, .. })
            && let Some(direct) = open_direct(&path, options().write(false))?
        {
            return Ok(Box::new(direct));
        }
        let file = options().write(false).open(&path)?;
        for advice in [Advice::Sequential, Advice::NoReuse] {
            // Only a hint, so errors are harmless.
            let _ = fadvise(&file, 0, None, advice);
        }
        Ok(Box::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.direct_io()?;
        fs::rename(self.path(from), self.path(to))?;
        // It may have replaced a file.
        if self.inodes.is_short() {
            self.reserve_inodes();
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.direct_io()?;
        self.inodes.remove(&self.directory, &self.path(name))
    }

    fn remove_gradually(&self, name: &str, throttle: &Throttle) -> io::Result<()> {
        let may_wait =
            || throttle.is_on() && self.free_bytes().is_ok_and(|free| free >= AMPLE_FREE_BYTES);
        // The reserve cannot take the inode of an open file.
        let file = (may_wait() && !self.inodes.is_short()).then(|| options().open(self.path(name)));
        self.remove(name)?;
        if let Some(Ok(file)) = file {
            // A power failure must not bring back the name with a truncated file.
            self.sync_dir()?;
            if let Err(error) = shrink(&file, throttle, may_wait) {
                log::debug!("cannot truncate the removed file {name}: {error}");
            }
        }
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let space = rustix::fs::statvfs(&self.directory)?;
        // Exclude the blocks reserved for root, even when running as root.
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn reserve_inodes(&self) -> bool {
        self.direct_io().is_err() || self.inodes.fill(&self.directory)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.direct_io()?;
        sync_directory(&self.directory)
    }
}

/// A file that is open for writing.
struct Writable {
    file: File,
    is_local: bool,
}

impl DiskFile for Writable {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        write_all(&self.file, bytes, offset)
    }

    fn write_durably_at(&self, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        match self.is_local {
            true => write_durably(&self.file, bytes, offset),
            false => self.write_at(offset, bytes).map(|()| false),
        }
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        Ok(fallocate(&self.file, FallocateFlags::empty(), 0, bytes)?)
    }

    fn allocate(&self, bytes: u64) {
        _ = fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, bytes);
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn use_page_cache(&self) {
        // After a failure, the writes are only slower.
        _ = fcntl_getfl(&self.file)
            .and_then(|flags| fcntl_setfl(&self.file, flags - OFlags::DIRECT));
    }

    fn evict(&self, bytes: u64) {
        _ = std::num::NonZero::new(bytes)
            .map(|it| fadvise(&self.file, 0, Some(it), Advice::DontNeed));
    }

    fn is_at(&self, path: &Path) -> Option<bool> {
        let own = self.file.metadata().ok()?;
        match fs::symlink_metadata(path) {
            Ok(named) => Some((named.dev(), named.ino()) == (own.dev(), own.ino())),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Some(false),
                // Other errors, such as EACCES, do not prove that the file is gone.
                _ => Some(true),
            },
        }
    }
}

impl ReadFile for File {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < bytes.len() {
            match read(self, &mut bytes[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}

fn writable(path: &Path, file: File, direct_io: bool) -> io::Result<Box<dyn DiskFile>> {
    let direct = if direct_io { open_direct(path, &mut options())? } else { None };
    let file = direct.unwrap_or(file);
    Ok(Box::new(Writable { is_local: is_local(&file), file }))
}

/// Returns options that create files with mode 0600 and refuse to follow symbolic links.
pub(super) fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600).custom_flags(flags(OFlags::NOFOLLOW));
    options
}

fn flags(flags: OFlags) -> i32 {
    flags.bits().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn block(byte: u8) -> AlignedBuffer {
        let mut buffer = AlignedBuffer::new();
        buffer.extend_from_slice(&[byte; 4096]);
        buffer
    }

    #[test]
    fn a_directory_belongs_to_one_disk_at_a_time() {
        let temp = tempfile::tempdir().unwrap();
        let directory = temp.path().join("a/b");
        let first = FileDisk::open(&directory, false).unwrap();
        let mode = fs::metadata(&directory).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        let Err(refused) = FileDisk::open(&directory, false) else { panic!("locked twice") };
        assert!(matches!(refused, DiskError::Locked { .. }));
        assert!(refused.to_string().contains(directory.to_str().unwrap()), "{refused}");
        drop(first);
        FileDisk::open(&directory, true).unwrap();
    }

    #[test]
    fn a_start_waits_a_limited_time_for_the_lock() {
        let temp = tempfile::tempdir().unwrap();
        let mut former = FileDisk::open(temp.path(), false).ok();
        let refused = FileDisk::open_with_retries(temp.path(), false, || {});
        assert!(matches!(refused, Err(DiskError::Locked { .. })));
        FileDisk::open_with_retries(temp.path(), false, || drop(former.take())).unwrap();
    }

    #[test]
    fn files_are_private_zeroed_and_keep_what_was_written_with_and_without_direct_io() {
        for direct_io in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let disk = FileDisk::open(temp.path(), direct_io).unwrap();
            let length = 12288;
            let file = disk.create_zeroed("s.tmp", length).unwrap();
            file.write_at(4096, block(7).as_slice()).unwrap();
            file.sync().unwrap();
            disk.rename("s.tmp", "s").unwrap();
            disk.sync_dir().unwrap();
            let contents = disk.read("s").unwrap();
            assert_eq!(contents.len() as u64, length);
            assert!(contents[..4096].iter().all(|byte| *byte == 0));
            assert!(contents[4096..8192].iter().all(|byte| *byte == 7));
            assert!(contents[8192..].iter().all(|byte| *byte == 0));
            let mode = fs::metadata(disk.path("s")).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            drop(contents);
            disk.open("s").unwrap().write_at(0, block(9).as_slice()).unwrap();
            assert_eq!(disk.read("s").unwrap()[0], 9);
            disk.remove("s").unwrap();
            assert_eq!(disk.list().unwrap(), ["LOCK"]);
        }
    }

    #[test]
    fn a_file_is_read_while_it_is_written_with_and_without_direct_io() {
        for direct_io in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let disk = FileDisk::open(temp.path(), direct_io).unwrap();
            assert!(disk.open_to_read("s").is_err_and(|e| e.kind() == io::ErrorKind::NotFound));
            let writing = disk.create_zeroed("s", 12288).unwrap();
            let reading = disk.open_to_read("s").unwrap();
            let mut buffer = block(1);
            buffer.extend_zeros(4096);
            let mut read = |offset| {
                let count = reading.read_at(offset, buffer.as_mut_slice()).unwrap();
                buffer.as_slice()[..count].to_vec()
            };
            assert_eq!(read(0), [0; 8192]);
            writing.write_at(4096, block(7).as_slice()).unwrap();
            assert_eq!(read(4096), [[7; 4096], [0; 4096]].concat());
            assert_eq!(read(8192), [0; 4096], "up to the end of the file");
            assert!(read(12288).is_empty());
        }
    }

    #[test]
    fn a_read_only_disk_writes_nothing_and_takes_no_lock() {
        let temp = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(temp.path(), false).unwrap();
        disk.write_file("f", b"abc").unwrap();
        let looking = FileDisk::open_read_only(temp.path());
        assert_eq!(&*looking.read("f").unwrap(), b"abc");
        assert!(looking.write_file("f", b"x").is_err());
        assert!(looking.remove("f").is_err());
        assert!(looking.create_zeroed("g", 4096).is_err());
        assert!(looking.rename("f", "g").is_err());
        assert!(looking.free_bytes().unwrap() > 0);
        assert_eq!(looking.list().unwrap().len(), 2);
    }

    #[test]
    fn a_symbolic_link_is_not_followed() {
        let temp = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(temp.path(), false).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", disk.path("identity")).unwrap();
        assert!(disk.read("identity").is_err());
        assert!(disk.write_file("identity", b"x").is_err());
    }
}
