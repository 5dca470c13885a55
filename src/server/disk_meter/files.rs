//! Finds the space that the members' files take.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_storage::disk::{may_have_clones, shared_bytes};
use kvorum_storage::is_budgeted;
use kvorum_values::Directory;

/// The time for which the shared blocks of a file are cached.
const CLONES_INTERVAL: Duration = Duration::from_secs(10);

/// A process may have very many sockets, so a search of its descriptors is followed by a pause of
/// this multiple of its duration, up to the maximum.
const SEARCH_PAUSE_FACTOR: u32 = 200;
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A device and an inode. A value file can have two names.
type FileId = (u64, u64);

/// Counts each file once in a measurement.
#[derive(Default)]
pub(super) struct Files {
    /// The files of the current measurement, and of the one before.
    counted: BTreeSet<FileId>,
    former: BTreeSet<FileId>,
    /// The size of the shared blocks of each file, and when it was determined.
    clones: BTreeMap<FileId, (u64, Instant)>,
    /// The descriptors of deleted files.
    held: Vec<PathBuf>,
    /// Whether a file has been deleted since the last search for those.
    needs_search: bool,
    search_at: Option<Instant>,
}

impl Files {
    /// Begins a measurement.
    pub fn begin(&mut self) {
        self.former = std::mem::take(&mut self.counted);
        self.clones.retain(|_, (_, at)| at.elapsed() < CLONES_INTERVAL);
    }

    /// Returns the space of the files in a directory that the budget covers. Other files may be
    /// there too.
    pub fn bytes_in(&mut self, directory: &Path) -> Option<u64> {
        let has_clones = may_have_clones(directory);
        let files = fs::read_dir(directory).ok()?.flatten().filter(|entry| {
            entry.file_name().to_str().is_some_and(is_budgeted) || Directory::owns(&entry.path())
        });
        let size = |entry: fs::DirEntry| {
            Some(self.count(&entry.metadata().ok()?, has_clones.then(|| entry.path())))
        };
        Some(files.filter_map(size).sum())
    }

    /// Returns the device and the space of each file that has been deleted from the `directories`,
    /// and that one of the `processes` still has open. Call it after all [`Self::bytes_in`].
    pub fn held_by(&mut self, processes: &[u32], directories: &[PathBuf]) -> Vec<(u64, u64)> {
        let began = Instant::now();
        self.needs_search |= !self.former.is_subset(&self.counted);
        if self.needs_search && self.search_at.is_none_or(|at| began >= at) {
            self.held = deleted_files(processes, directories);
            self.needs_search = false;
            let pause = (began.elapsed() * SEARCH_PAUSE_FACTOR).min(SEARCH_PAUSE_MAX);
            self.search_at = Some(began + pause);
        }
        let mut found = Vec::new();
        for path in std::mem::take(&mut self.held) {
            // The descriptor may be closed, or have another file by now.
            if let Ok(file) = fs::metadata(&path)
                && file.is_file()
                && file.nlink() == 0
            {
                found.push((file.dev(), self.count(&file, None)));
                self.held.push(path);
            }
        }
        found
    }

    /// Returns the space that deleting a file would free, or 0 if it is already counted.
    fn count(&mut self, file: &Metadata, clone_path: Option<PathBuf>) -> u64 {
        let id = (file.dev(), file.ino());
        if !self.counted.insert(id) {
            return 0;
        }
        let measure = |path| (File::open(path).map_or(0, |it| shared_bytes(&it)), Instant::now());
        let shared =
            clone_path.map(|path| self.clones.entry(id).or_insert_with(|| measure(path)).0);
        (file.blocks() * 512).saturating_sub(shared.unwrap_or(0))
    }
}

/// Returns the descriptors whose files were in one of the directories. It is empty without `/proc`.
fn deleted_files(processes: &[u32], directories: &[PathBuf]) -> Vec<PathBuf> {
    let directories = Vec::from_iter(directories.iter().flat_map(fs::canonicalize));
    let is_deleted = |target: PathBuf| {
        target.as_os_str().as_encoded_bytes().ends_with(b" (deleted)")
            && directories.iter().any(|it| target.parent() == Some(it))
    };
    let lists = processes.iter().flat_map(|id| fs::read_dir(format!("/proc/{id}/fd")));
    let descriptors = lists.flatten().flatten().map(|entry| entry.path());
    descriptors.filter(|path| fs::read_link(path).is_ok_and(is_deleted)).collect()
}

#[cfg(test)]
mod tests {
    use kvorum_storage::RESERVE_NAME;

    use super::*;

    #[test]
    fn a_deleted_file_counts_until_it_is_closed() {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut files) = (directory.path().join(RESERVE_NAME), Files::default());
        let mut measure = || {
            files.begin();
            let named = files.bytes_in(directory.path()).unwrap();
            files.search_at = None;
            let held = files.held_by(&[std::process::id()], &[directory.path().to_owned()]);
            (named, held.iter().map(|it| it.1).sum::<u64>())
        };
        fs::write(&path, vec![7; 1 << 20]).unwrap();
        let (readers, (bytes, _)) = ([&path; 2].map(|it| File::open(it).unwrap()), measure());
        fs::remove_file(&path).unwrap();
        assert!(bytes > 0);
        assert_eq!([measure(), measure()], [(0, bytes); 2]);
        drop(readers);
        assert_eq!(measure(), (0, 0));
    }
}
