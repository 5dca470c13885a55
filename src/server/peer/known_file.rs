//! Persists the table of voters in the file `peers`, on its own thread, so that the reactor never
//! waits for the disk.
//!
//! The file is preallocated with two slots, which are written alternately. So one version is always
//! intact, and a write needs no new space: a full disk must not lock members out.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_protocol::peer::Introduction;
use kvorum_storage::disk::{AlignedBuffer, BLOCK_BYTES, Disk, DiskFile, advice};
use kvorum_storage::{OnDemand, ThreadOptions};
use mio::Waker;

use super::known::{DirectoryId, Known};

const NAME: &str = "peers";

/// The file's name while it is being created.
const TMP_NAME: &str = "peers.tmp";

/// The size of one slot, enough for the maximum number of voters.
const SLOT_BYTES: usize = 2 * BLOCK_BYTES;

const FILE_BYTES: usize = 2 * SLOT_BYTES;

/// Why the table cannot be used. Displays as one line.
#[derive(Debug)]
pub struct KnownError {
    path: PathBuf,
    cause: Cause,
}

#[derive(Debug)]
enum Cause {
    Io(io::Error),
    Corrupt,
    Foreign,
}

impl fmt::Display for KnownError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        let finding = match &self.cause {
            Cause::Io(source) => {
                return write!(f, "cannot read {path}: {source}; {}", advice(source));
            }
            Cause::Corrupt => "is corrupt",
            Cause::Foreign => "belongs to another data directory",
        };
        write!(
            f,
            "{path}: the peer table {finding}; delete the file to start without it (this node \
             then cannot detect that another member has already lost data)"
        )
    }
}

impl std::error::Error for KnownError {}

/// Reads the table. Returns an empty one if there is no file. A log that `is_new` replaces the
/// table that its predecessor has left.
///
/// # Errors
/// The file is unreadable, corrupt or another node's. Such a table would reject healthy voters.
pub fn load(disk: &dyn Disk, owner: DirectoryId, is_new: bool) -> Result<Known, KnownError> {
    let cause = match newest(disk).map(|it| it.unwrap_or_default().1.without_owner(owner)) {
        Ok(Some(known)) => return Ok(known),
        Ok(None) if is_new => match disk.remove(NAME) {
            Ok(()) => return Ok(Known::default()),
            Err(source) => Cause::Io(source),
        },
        Ok(None) => Cause::Foreign,
        Err(source) if source.kind() == io::ErrorKind::InvalidData => Cause::Corrupt,
        Err(source) => Cause::Io(source),
    };
    Err(KnownError { path: disk.path(NAME), cause })
}

/// Returns the newest valid version and its number, or `None` without a file. A crash can tear the
/// slot being written, which was not yet relied on, but never both.
fn newest(disk: &dyn Disk) -> io::Result<Option<(u64, Known)>> {
    let bytes = match disk.read(NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    if bytes.len() != FILE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    bytes.read_ahead()?;
    let versions = bytes.chunks(SLOT_BYTES).zip(0..).filter_map(|(slot, position)| {
        let end = slot.iter().rposition(|byte| *byte != 0)? + 1;
        Known::decode(&slot[..end]).filter(|(version, _)| version % 2 == position)
    });
    let newest = versions.max_by_key(|(version, _)| *version);
    newest.map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Writes the table on its own thread. Dropping this ends the thread without joining it, because
/// the disk may be stuck and a partial write is ignored.
#[derive(Debug)]
pub struct KnownFile {
    /// The versions to write; `None` only creates the file.
    versions: OnDemand<Option<Known>>,
    durable: Arc<Mutex<Known>>,
}

impl KnownFile {
    /// Creates the file if needed. `waker` interrupts the reactor's poll after each write.
    pub fn start(disk: Arc<dyn Disk>, owner: DirectoryId, waker: Arc<Waker>) -> KnownFile {
        // Start empty: the previous process may not have synced its last write.
        let durable = Arc::new(Mutex::new(Known::default()));
        let (theirs, mut file) = (Arc::clone(&durable), None);
        let versions =
            OnDemand::new(ThreadOptions::named("kvorum-peers"), move |known: Option<Known>| {
                let owned = known.as_ref().map(|known| known.with_owner(owner));
                if let Err(error) = write(&*disk, &mut file, owned.as_ref()) {
                    // Pending handshakes keep waiting; the next one retries the write.
                    let path = disk.path(NAME);
                    log::error!("cannot write {}: {error}; {}", path.display(), advice(&error));
                } else if let Some(known) = known {
                    *lock(&theirs) = known;
                    _ = waker.wake().inspect_err(|it| log::error!("cannot wake the reactor: {it}"));
                }
            });
        // Create the file now: the disk may be full by the first write.
        versions.submit(None);
        KnownFile { versions, durable }
    }

    /// Queues the table for writing.
    pub fn submit(&mut self, known: &Known) {
        self.versions.clear();
        self.versions.submit(Some(known.clone()));
    }

    /// Whether this voter's incarnation and term are durable.
    pub fn holds(&self, theirs: &Introduction) -> bool {
        lock(&self.durable).holds(theirs)
    }
}

fn lock(durable: &Mutex<Known>) -> MutexGuard<'_, Known> {
    durable.lock().expect("neither side panics while it holds the table")
}

fn write(disk: &dyn Disk, file: &mut Option<File>, known: Option<&Known>) -> io::Result<()> {
    let opened = file.take().map_or_else(|| File::open(disk), Ok)?;
    let file = file.insert(opened);
    known.map_or(Ok(()), |known| file.write(known))
}

/// The open file.
struct File {
    file: Box<dyn DiskFile>,
    /// The number of the newest version.
    version: u64,
}

impl File {
    /// Opens the file, or creates it.
    fn open(disk: &dyn Disk) -> io::Result<File> {
        if let Some((version, _)) = newest(disk)? {
            return Ok(File { file: disk.open(NAME)?, version });
        }
        let file = disk.create_zeroed(TMP_NAME, FILE_BYTES as u64)?;
        // One version must be valid, or a torn first write would look like corruption.
        let mut created = File { file, version: 0 };
        created.write_version(0, &Known::default())?;
        disk.rename(TMP_NAME, NAME)?;
        disk.sync_dir()?;
        Ok(created)
    }

    /// Writes and syncs the next version.
    fn write(&mut self, known: &Known) -> io::Result<()> {
        self.write_version(self.version + 1, known)
    }

    fn write_version(&mut self, version: u64, known: &Known) -> io::Result<()> {
        let mut slot = AlignedBuffer::new();
        slot.extend_from_slice(known.encode(version).as_bytes());
        slot.pad_to(SLOT_BYTES);
        let position = version % 2 * SLOT_BYTES as u64;
        self.file.write_at(position, slot.as_slice())?;
        self.file.sync()?;
        self.version = version;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kvorum_protocol::limits::VOTERS_MAX;
    use kvorum_protocol::{NodeId, Term};

    use super::*;
    use kvorum_storage::disk::FileDisk;

    fn table(term: u64) -> Known {
        Known::of([(NodeId(2), 100, Term(term)), (NodeId(3), 300, Term(1))])
    }

    fn load(disk: &dyn Disk) -> Result<Known, KnownError> {
        super::load(disk, (NodeId(1), 10), false)
    }

    fn open(directory: &std::path::Path) -> Arc<dyn Disk> {
        Arc::new(FileDisk::open(directory, false).unwrap())
    }

    #[test]
    fn the_newest_written_table_is_loaded() {
        let temp = tempfile::tempdir().unwrap();
        let disk = open(temp.path());
        assert_eq!(load(&*disk).unwrap(), Known::default());
        for start in 0..3 {
            // Each round continues the existing file.
            let mut file = File::open(&*disk).unwrap();
            for term in start * 10..start * 10 + 3 {
                file.write(&table(term)).unwrap();
                assert_eq!(load(&*disk).unwrap(), table(term));
            }
        }
        assert_eq!(fs::metadata(temp.path().join(NAME)).unwrap().len(), FILE_BYTES as u64);
    }

    #[test]
    fn a_torn_write_leaves_the_previous_version() {
        let temp = tempfile::tempdir().unwrap();
        let disk = open(temp.path());
        let mut file = File::open(&*disk).unwrap();
        for version in 1..=4 {
            let before = load(&*disk).unwrap();
            file.write(&table(version)).unwrap();
            let path = temp.path().join(NAME);
            let whole = fs::read(&path).unwrap();
            let position = usize::try_from(version % 2).unwrap() * SLOT_BYTES;
            let mut torn = whole.clone();
            torn[position + 30..position + SLOT_BYTES].fill(0);
            fs::write(&path, torn).unwrap();
            assert_eq!(load(&*disk).unwrap(), before);
            fs::write(&path, whole).unwrap();
        }
    }

    #[test]
    fn corruption_is_reported() {
        let temp = tempfile::tempdir().unwrap();
        let disk = open(temp.path());
        File::open(&*disk).unwrap();
        let path = temp.path().join(NAME);
        let mut bytes = fs::read(&path).unwrap();
        bytes[20] ^= 1;
        for damaged in [&bytes[..], &bytes[..SLOT_BYTES], b""] {
            fs::write(&path, damaged).unwrap();
            let error = load(&*disk).unwrap_err().to_string();
            assert!(error.contains("/peers: the peer table is corrupt"), "{error}");
        }
    }

    #[test]
    fn the_table_of_another_directory_is_refused_unless_the_log_is_new() {
        let temp = tempfile::tempdir().unwrap();
        let (disk, owner) = (open(temp.path()), (NodeId(1), 11));
        File::open(&*disk).unwrap().write(&table(1).with_owner(owner)).unwrap();
        assert_eq!(super::load(&*disk, owner, false).unwrap(), table(1));
        let error = load(&*disk).unwrap_err().to_string();
        assert!(error.contains("/peers: the peer table belongs to another data dir"), "{error}");
        assert_eq!(super::load(&*disk, (NodeId(1), 10), true).unwrap(), Known::default());
        assert_eq!(load(&*disk).unwrap(), Known::default());
    }

    #[test]
    fn all_voters_and_the_owner_fit() {
        let ids = (0..=u16::from(VOTERS_MAX)).map(|n| NodeId(u16::MAX - n));
        let longest = Known::of(ids.map(|id| (id, u64::MAX, Term(u64::MAX))));
        assert!(longest.encode(u64::MAX).len() <= SLOT_BYTES);
    }
}
