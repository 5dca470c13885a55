//! Recognizes a node's directory in the archive. A mount point outlives its mount and device
//! numbers change, so a random token identifies the directory. The archive's `FORMAT.md` has the
//! rules. For a bucket, the token is the ID of the group's timeline.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use kvorum_bucket::Address;
use kvorum_protocol::{LogIndex, LogTimeMs};
use kvorum_storage::archive::{ArchiveError, Located, Mark};
use kvorum_storage::disk::{Disk, FileDisk, sync_directory};

const STATE_NAME: &str = "archive.json";
const STATE_TMP_NAME: &str = "archive.json.tmp";

/// The contents of [`STATE_NAME`].
#[derive(Clone, Default, PartialEq, Eq)]
struct State {
    /// The `--archive-dir` that has the token. Empty until the first one is in use.
    path: String,
    token: u64,
    /// Whether that is on another file system than both the data and `/`.
    is_separate: bool,
    /// Whether the store is a copy, and the token is still that of its original.
    is_copy: bool,
    gaps: u64,
    marks: Arc<[Mark]>,
}

/// A node's directory in the archive, and its record in the data directory.
pub struct Location {
    archive: PathBuf,
    name: String,
    local: Arc<dyn Disk>,
    state: State,
    /// `None` while the data directory has no record.
    saved: Option<State>,
}

/// Warns if the data directory `local` has had an archive, for a node that now has none.
pub fn warn_if_abandoned(local: &dyn Disk) {
    if local.read(STATE_NAME).is_ok() {
        let record = local.path(STATE_NAME);
        log::warn!(
            "this node had an archive, but runs without --archive-dir; set it again, or delete {}",
            record.display()
        );
    }
}

/// Records that the data directory `local` is a copy of a store's only voter, so that it does not
/// continue the timeline of its original in a bucket.
///
/// # Errors
/// The record cannot be written.
pub fn note_copy(local: Arc<dyn Disk>) -> io::Result<()> {
    let mut location = Location::new(Path::new(""), String::new(), local);
    if !Address::is_one(Path::new(&location.state.path)) {
        return Ok(());
    }
    log::warn!(
        "this copy archives to a new directory in {}, so `kvorum restore` will ask for one; if the \
         store was moved, delete the former directory once its history is no longer needed",
        location.state.path
    );
    location.state.is_copy = true;
    location.save()
}

impl Location {
    /// Reads the record in the data directory `local`. Does not access the archive.
    #[must_use]
    pub fn new(archive: &Path, name: String, local: Arc<dyn Disk>) -> Location {
        let absolute = std::path::absolute(archive).ok().filter(|_| !Address::is_one(archive));
        let archive = absolute.unwrap_or_else(|| archive.to_owned());
        let saved = match local.read(STATE_NAME) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            // A damaged record matches no directory, so the operator must accept one.
            read => {
                let json = read.ok().and_then(|it| serde_json::from_slice::<Value>(&it).ok());
                let json = json.unwrap_or_default();
                Some(State {
                    path: json["path"].as_str().unwrap_or(&archive.to_string_lossy()).to_owned(),
                    token: json["token"].as_u64().unwrap_or(0),
                    is_separate: json["is_separate"].as_bool().unwrap_or(true),
                    is_copy: json["is_copy"].as_bool().unwrap_or(false),
                    gaps: json["gaps"].as_u64().unwrap_or(0),
                    marks: json["marks"].as_array().into_iter().flatten().map_while(mark).collect(),
                })
            }
        };
        Location { archive, name, local, state: saved.clone().unwrap_or_default(), saved }
    }

    /// Returns the path of the node's directory.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.archive.join(&self.name)
    }

    /// Returns the number of gaps in the life of the data directory.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.state.gaps
    }

    /// Returns the timeline that was recorded for this bucket.
    #[must_use]
    pub fn timeline(&self) -> Option<u64> {
        let is_own = !self.state.is_copy && Path::new(&self.state.path) == self.archive;
        Some(self.state.token).filter(|token| *token != 0 && is_own)
    }

    /// Whether the store is a [copy](note_copy) that has no timeline yet.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.state.is_copy
    }

    /// Returns the recorded ages of the archive's files.
    #[must_use]
    pub fn marks(&self) -> Arc<[Mark]> {
        Arc::clone(&self.state.marks)
    }

    /// Records the number of gaps, the timeline in a bucket, and the ages of the files.
    pub fn record(&mut self, gaps: u64, timeline: Option<u64>, marks: &Arc<[Mark]>) {
        (self.state.gaps, self.state.marks) = (gaps, Arc::clone(marks));
        if let Some(token) = timeline.filter(|_| timeline != self.timeline()) {
            let path = self.archive.to_string_lossy().into_owned();
            self.state =
                State { path, token, is_separate: false, is_copy: false, ..self.state.clone() };
        }
        // A full data disk must not stop the archive. The next call tries again.
        let _ = self.save();
    }

    /// Checks that the directory is present, and creates it if that is safe.
    ///
    /// # Errors
    /// The archive's disk is absent, or has been replaced.
    pub fn locate(&mut self) -> Result<Located, ArchiveError> {
        if Address::is_one(&self.archive) {
            return Ok(Located::Same);
        }
        let located = if self.saved.is_none() { Located::First } else { Located::Other };
        let archive = self.archive.clone();
        let path = archive.to_string_lossy().into_owned();
        let elsewhere = [device(&self.local.path("")), device(Path::new("/"))];
        let is_separate = || device(&archive).is_some_and(|it| !elsewhere.contains(&Some(it)));
        let was_separate = is_separate();
        if exists(&self.directory().join(token_name(self.state.token)))? {
            self.state.path = path;
            self.state.is_separate |= was_separate && is_separate();
            return Ok(Located::Same);
        }
        let accept = archive.join(format!("accept-{}", self.name));
        if !exists(&accept)? {
            let is_new = Path::new(&self.state.path) != archive;
            let is_covered = was_separate && !self.state.is_separate;
            if unmounted(&archive) || !(is_new || is_covered) {
                return Err(ArchiveError::Absent { archive, accept });
            }
        }
        create_directory(&archive).map_err(failed("create", &archive))?;
        let (disk, token) = (FileDisk::open(&self.directory(), false)?, rand::random());
        let written = disk.write_file(&token_name(token), b"").and_then(|()| disk.sync_dir());
        written.map_err(failed("write", &self.directory()))?;
        self.state = State { path, token, is_separate: is_separate(), ..self.state.clone() };
        if self.save().is_ok() {
            // The file usually does not exist.
            let _ = fs::remove_file(accept);
        }
        let place = match self.state.is_separate {
            true => "",
            false => ", on the file system of the data or of /; if it has its own disk, mount that",
        };
        log::info!("archiving to {}{place}", self.directory().display());
        Ok(located)
    }

    fn save(&mut self) -> io::Result<()> {
        if self.saved.as_ref() != Some(&self.state) {
            let State { path, token, is_separate, is_copy, gaps, marks } = &self.state;
            let marks = Vec::from_iter(marks.iter().map(|it| [it.index.0, it.time.0, it.age_ms]));
            let json = json!({
                "path": path, "token": token, "is_separate": is_separate, "gaps": gaps,
                "is_copy": is_copy, "marks": marks,
            });
            self.local.replace_file(STATE_TMP_NAME, STATE_NAME, json.to_string().as_bytes())?;
            self.saved = Some(self.state.clone());
        }
        Ok(())
    }
}

fn mark(json: &Value) -> Option<Mark> {
    let (index, time) = (LogIndex(json[0].as_u64()?), LogTimeMs(json[1].as_u64()?));
    Some(Mark { index, time, age_ms: json[2].as_u64()? })
}

fn token_name(token: u64) -> String {
    format!("token-{token:016x}")
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ArchiveError {
    let path = path.to_owned();
    move |source| ArchiveError::Io { action, path, source }
}

fn exists(path: &Path) -> Result<bool, ArchiveError> {
    path.try_exists().map_err(failed("open", path))
}

fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

/// Returns whether `/etc/fstab` or a mount unit expects a file system at or above `archive` that is
/// not mounted. It compares devices, because a sandbox makes every writable directory a mount.
fn unmounted(archive: &Path) -> bool {
    let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let mut points = Vec::new();
    for line in read("/etc/fstab".into()).lines() {
        if let [source, point, _, ref rest @ ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && !source.starts_with('#')
            && !rest.first().is_some_and(|options| options.contains("bind"))
        {
            points.push(PathBuf::from(point.replace("\\040", " ")));
        }
    }
    let units = fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten();
    let is_mount = |path: &PathBuf| path.extension().is_some_and(|it| it == "mount");
    for unit in units.map(|entry| entry.path()).filter(is_mount).map(read) {
        let point = unit.lines().find_map(|line| line.strip_prefix("Where="));
        points.extend(point.filter(|_| !unit.contains("bind")).map(|it| it.trim().into()));
    }
    let resolved = archive.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
    points.iter().filter(|it| archive.starts_with(it) || resolved.starts_with(it)).any(|point| {
        point.parent().is_some()
            && device(point).is_none_or(|it| Some(it) == device(&point.join("..")))
    })
}

/// Durably creates a private directory, unless it exists. A missing parent may be on a disk that is
/// not mounted, so it is not created.
fn create_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result.and_then(|()| sync_directory(&path.join(".."))),
    }
}
