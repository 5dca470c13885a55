//! Atomic file creation: a file is renamed into place when it is complete.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kvorum_storage::disk::{is_locking_unsupported, sync_directory};
use kvorum_storage::snapshot;
use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::backup::BackupError;

/// The suffix of the temporary name.
const PARTIAL_SUFFIX: &str = ".partial";

/// Fails if `path` exists, because nothing is ever overwritten. Also refuses a name that a later
/// writer would take for a leftover.
pub(crate) fn refuse_existing(path: &Path) -> Result<(), BackupError> {
    if path.as_os_str().as_encoded_bytes().ends_with(PARTIAL_SUFFIX.as_bytes()) {
        return Err(BackupError::Reserved(path.to_owned()));
    }
    match fs::symlink_metadata(path) {
        Ok(_) => Err(BackupError::Exists(path.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(fail("write", path, source)),
    }
}

/// A temporary file next to its destination, removed if it is dropped before it is published.
///
/// Invariant: until it is published, the name `partial` refers to this file, and the file is
/// locked. A process that can lock such a file may therefore assume that its writer has died. On
/// file systems without locks, a leftover file must be removed by hand.
pub(crate) struct PartialFile {
    path: PathBuf,
    partial: PathBuf,
    file: File,
    is_published: bool,
}

impl PartialFile {
    /// Creates an empty file, replacing the leftover of a dead writer.
    pub(crate) fn create(path: &Path) -> Result<PartialFile, BackupError> {
        let mut partial = path.as_os_str().to_owned();
        partial.push(PARTIAL_SUFFIX);
        let partial = PathBuf::from(partial);
        loop {
            if let Some(file) = take(&partial)? {
                return Ok(PartialFile {
                    path: path.to_owned(),
                    partial,
                    file,
                    is_published: false,
                });
            }
        }
    }

    /// Returns the temporary path.
    pub(crate) fn partial_path(&self) -> &Path {
        &self.partial
    }

    /// Appends these bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all(bytes).map_err(|source| self.fail("write", source))
    }

    /// Returns the number of bytes written.
    pub(crate) fn position(&mut self) -> Result<u64, BackupError> {
        self.file.stream_position().map_err(|source| self.fail("write", source))
    }

    /// Truncates the file to this length.
    pub(crate) fn truncate(&mut self, bytes: u64) -> Result<(), BackupError> {
        let end = self.file.set_len(bytes).and_then(|()| self.file.seek(io::SeekFrom::End(0)));
        end.map(drop).map_err(|source| self.fail("write", source))
    }

    /// Replaces the first bytes.
    pub(crate) fn overwrite_start(&self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all_at(bytes, 0).map_err(|source| self.fail("write", source))
    }

    /// Syncs the file and renames it into place, unless the destination has appeared meanwhile.
    pub(crate) fn publish(mut self) -> Result<(), BackupError> {
        self.file.sync_all().map_err(|source| self.fail("sync", source))?;
        match rename_to_free(&self.partial, &self.path) {
            Ok(()) => self.is_published = true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(BackupError::Exists(self.path.clone()));
            }
            Err(source) => return Err(self.fail("rename", source)),
        }
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        sync_directory(parent).map_err(|source| fail("sync", parent, source))
    }

    /// Creates an error for an operation on this file.
    pub(crate) fn fail(&self, action: &'static str, source: io::Error) -> BackupError {
        fail(action, &self.partial, source)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_published {
            // A leftover is recognizable by its suffix and by being unlocked.
            let _ = fs::remove_file(&self.partial);
        }
    }
}

fn fail(action: &'static str, path: &Path, source: io::Error) -> BackupError {
    BackupError::File { action, path: path.to_owned(), source }
}

/// Opens, locks and truncates the file. Returns `None` if the name changed hands and the caller
/// must retry.
fn take(partial: &Path) -> Result<Option<File>, BackupError> {
    let io = |source| fail("create", partial, source);
    let mut options = OpenOptions::new();
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    options.read(true).write(true).mode(0o600).custom_flags(flags);
    let (file, is_new) = match options.clone().create_new(true).open(partial) {
        Ok(file) => (file, true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match options.open(partial) {
            Ok(file) => (file, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io(source)),
        },
        Err(source) => return Err(io(source)),
    };
    let found = file.metadata().map_err(io)?;
    // Reusing another user's file would expose the data. A file created here is safe, whatever
    // owner the file system reports.
    let is_own = found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
    if !is_new && !is_own {
        return Err(BackupError::Exists(partial.to_owned()));
    }
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(BackupError::InUse(partial.to_owned())),
        // Without locks, never take over an existing file: its writer may still be running.
        Err(TryLockError::Error(error)) if is_locking_unsupported(&error) => {
            return match is_new {
                true => Ok(Some(file)),
                false => Err(BackupError::Exists(partial.to_owned())),
            };
        }
        Err(TryLockError::Error(source)) => return Err(fail("lock", partial, source)),
    }
    // The writer may have published the file between the open and the lock.
    let is_same = |named: fs::Metadata| (named.dev(), named.ino()) == (found.dev(), found.ino());
    if !fs::symlink_metadata(partial).is_ok_and(is_same) {
        return Ok(None);
    }
    if !begins_like_ours(&file).map_err(io)? {
        return Err(BackupError::Exists(partial.to_owned()));
    }
    // Do not truncate a file that has another hard link.
    if file.metadata().map_err(io)?.nlink() > 1 {
        fs::remove_file(partial).map_err(io)?;
        return Ok(None);
    }
    file.set_len(0).map_err(io)?;
    Ok(Some(file))
}

/// Whether a file could be a partial snapshot or export. Other programs use this suffix too.
fn begins_like_ours(file: &File) -> io::Result<bool> {
    let mut first = [0; snapshot::MAGIC.len()];
    let read = file.read_at(&mut first, 0)?;
    let magics = [snapshot::MAGIC, snapshot::GROUPS_MAGIC];
    Ok(magics.iter().any(|magic| magic.starts_with(&first[..read])) || first[0] == b'{')
}

/// Renames a file, failing with [`io::ErrorKind::AlreadyExists`] if the new name exists.
fn rename_to_free(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Not every file system supports `RENAME_NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {}
        renamed => return Ok(renamed?),
    }
    match fs::hard_link(from, to) {
        // Not every file system supports hard links either.
        Err(error) if knows_no_links(&error) => look_and_rename(from, to),
        Err(error) => Err(error),
        Ok(()) => fs::remove_file(from),
    }
}

fn knows_no_links(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::PERM | Errno::NOSYS | Errno::OPNOTSUPP | Errno::MLINK))
}

/// A non-atomic [`rename_to_free`]: a file created between the check and the rename is overwritten.
/// That risk is preferable to losing the completed file.
fn look_and_rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to) {
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(path: &Path) -> PartialFile {
        let mut file = PartialFile::create(path).unwrap();
        file.write(b"data").unwrap();
        file
    }

    #[test]
    fn what_a_dead_writer_has_left_is_taken_over() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        for remains in ["KVS1, and longer than what comes", "KVG1", "{\"key\":\"k\"}\n", "KV", ""] {
            fs::write(directory.path().join("f.partial"), remains).unwrap();
            begin(&path).publish().unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"data");
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn what_another_program_has_left_is_not_emptied() {
        let directory = tempfile::tempdir().unwrap();
        let partial = directory.path().join("f.partial");
        for remains in ["half a download", "KVT1", "\0\0\0\0"].map(str::as_bytes) {
            fs::write(&partial, remains).unwrap();
            let created = PartialFile::create(&directory.path().join("f")).map(|_| ());
            let error = created.unwrap_err();
            assert!(matches!(&error, BackupError::Exists(path) if *path == partial), "{error}");
            assert_eq!(fs::read(&partial).unwrap(), remains);
        }
    }

    #[test]
    fn a_name_that_is_taken_is_not_given_where_there_are_no_links() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        fs::write(&from, "data").unwrap();
        fs::write(&to, "mine").unwrap();
        let error = look_and_rename(&from, &to).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&to).unwrap(), b"mine");
        fs::remove_file(&to).unwrap();
        look_and_rename(&from, &to).unwrap();
        assert_eq!(fs::read(&to).unwrap(), b"data");
        assert!(!from.exists());
    }

    #[test]
    fn what_another_writes_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let first = begin(&path);
        let second = PartialFile::create(&path).map(|_| ()).unwrap_err();
        assert!(matches!(second, BackupError::InUse(_)), "{second}");
        first.publish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn what_got_the_name_meanwhile_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let file = begin(&path);
        fs::write(&path, "mine").unwrap();
        let error = file.publish().unwrap_err();
        assert!(matches!(error, BackupError::Exists(_)), "{error}");
        assert_eq!(fs::read(&path).unwrap(), b"mine");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn what_has_another_name_too_is_not_emptied() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        fs::write(directory.path().join("whole"), "{mine}").unwrap();
        fs::hard_link(directory.path().join("whole"), directory.path().join("f.partial")).unwrap();
        begin(&path).publish().unwrap();
        assert_eq!(fs::read(directory.path().join("whole")).unwrap(), b"{mine}");
        assert_eq!(fs::read(&path).unwrap(), b"data");
    }

    #[test]
    fn a_finished_file_never_has_the_name_of_a_leftover() {
        let path = tempfile::tempdir().unwrap().path().join("f.partial");
        assert!(matches!(refuse_existing(&path), Err(BackupError::Reserved(_))));
    }

    #[test]
    fn what_is_no_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("f");
        let partial = directory.path().join("f.partial");
        std::os::unix::fs::symlink("elsewhere", &partial).unwrap();
        assert!(PartialFile::create(&path).is_err());
        assert!(!directory.path().join("elsewhere").exists());
        fs::remove_file(&partial).unwrap();
        fs::create_dir(&partial).unwrap();
        assert!(PartialFile::create(&path).is_err());
        assert!(partial.is_dir());
    }
}
