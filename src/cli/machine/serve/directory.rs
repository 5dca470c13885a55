//! The data directory of a machine.
//!
//! | path | contents |
//! |---|---|
//! | `.` | the root's member, so that a single node's directory is adopted as it is |
//! | `group-N/` | the member of group N; it may be a link or a mount point |
//! | `machine/state` | the CRC-32 of a [`State`] in little-endian order, and that message |
//! | `machine/secret` | the secret of a single machine that has no configured one |

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_placement::Placement;
use kvorum_protocol::shards::{Message as _, ROOT};
use kvorum_server::{ServeError, new_secret};
use kvorum_storage::disk::{Disk as _, FileDisk};
use kvorum_storage::wal::{self, IDENTITY_NAME, Identity};

use crate::Error;

const OWN_DIRECTORY: &str = "machine";
const STATE_NAME: &str = "state";
const SECRET_NAME: &str = "secret";
const GROUP_PREFIX: &str = "group-";

/// A node's files besides its identity, segments and snapshots. Each may have the suffix `.tmp`.
const NODE_FILES: [&str; 9] = [
    "archive.json",
    "hash-secret",
    "install",
    "join",
    "outvoted",
    "peers",
    "repair",
    "snapshot",
    "spare",
];

/// The facts that a machine keeps across restarts.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct State {
    /// The machine's id.
    #[prost(uint32, tag = 1)]
    pub id: u32,
    /// Whether the directory had a node before it had a machine.
    #[prost(bool, tag = 2)]
    pub is_adopted: bool,
    /// Whether it has had several groups from the start, so that all its clients support them.
    #[prost(bool, tag = 3)]
    pub began_sharded: bool,
    /// The last placement that the machine has read.
    #[prost(message, optional, tag = 4)]
    pub placement: Option<Placement>,
}

/// The machine's own files, which are locked against a second machine.
pub(super) struct OwnFiles(FileDisk);

/// Fails if a single node is about to start in the directory of a machine.
pub(crate) fn check_no_machine(data: &Path) -> Result<(), Error> {
    // The node itself reports a directory that it cannot use.
    let exists = data.join(OWN_DIRECTORY).join(STATE_NAME).exists();
    let state = if exists { read_state(data)? } else { None };
    state.and_then(|state| state.placement?.policy).map_or(Ok(()), |policy| {
        let (data, groups) = (data.display(), policy.groups);
        Err(Error::Refused(format!(
            "{data} is the data directory of a machine; set --groups {groups}"
        )))
    })
}

pub(super) fn of_group(data: &Path, group: u32) -> PathBuf {
    if group == ROOT { data.to_owned() } else { data.join(format!("{GROUP_PREFIX}{group}")) }
}

pub(super) fn generated_secret(data: &Path) -> PathBuf {
    data.join(OWN_DIRECTORY).join(SECRET_NAME)
}

/// Returns the numbers of the groups that have a member with data here, other than the root.
pub(super) fn groups(data: &Path) -> Vec<u32> {
    let names = FileDisk::open_read_only(data).list().unwrap_or_default();
    let numbers = names.iter().filter_map(|it| it.strip_prefix(GROUP_PREFIX)?.parse::<u16>().ok());
    let has_data =
        |group: &u32| *group > ROOT && of_group(data, *group).join(IDENTITY_NAME).exists();
    numbers.map(u32::from).filter(has_data).collect()
}

/// Returns the identity of a group's member, or `None` if it has no data.
pub(super) fn identity(data: &Path, group: u32) -> Result<Option<Identity>, Error> {
    let disk = FileDisk::open_read_only(&of_group(data, group));
    Ok(wal::read_identity(&disk).map_err(ServeError::Log)?)
}

/// Deletes the files of a group's member, and no others. The identity goes last, so that an
/// interrupted deletion is repeated.
pub(super) fn delete(data: &Path, group: u32) -> Result<(), Error> {
    let path = of_group(data, group);
    let disk = FileDisk::open(&path, false).map_err(ServeError::Disk)?;
    let is_own = |name: &&String| {
        name.starts_with("segment-")
            || name.starts_with("snapshot-") && name.contains(".kv")
            || NODE_FILES.contains(&name.trim_end_matches(".tmp"))
    };
    let deleted = disk.list().and_then(|names| {
        names.iter().filter(is_own).try_for_each(|name| disk.remove(name))?;
        disk.sync_dir()?;
        disk.remove(IDENTITY_NAME)?;
        disk.remove(FileDisk::LOCK_NAME)?;
        disk.sync_dir()
    });
    deleted.map_err(failed("delete the files in", &path))?;
    // A link, a mount point or a directory with other files stays.
    _ = fs::remove_dir(path);
    Ok(())
}

pub(super) fn read_state(data: &Path) -> Result<Option<State>, Error> {
    let path = data.join(OWN_DIRECTORY).join(STATE_NAME);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(failed("read", &path))?,
    };
    let checked =
        bytes.split_first_chunk().filter(|it| *it.0 == crc32fast::hash(it.1).to_le_bytes());
    let state = checked.and_then(|(_, message)| State::decode(message).ok());
    let state = state.filter(|state| state.placement.iter().all(Placement::is_valid));
    state.map(Some).ok_or_else(|| {
        Error::Shard(format!(
            "{} is damaged; delete it, and start the machine again",
            path.display()
        ))
    })
}

impl OwnFiles {
    pub fn open(data: &Path) -> Result<OwnFiles, Error> {
        Ok(OwnFiles(FileDisk::open(&data.join(OWN_DIRECTORY), false).map_err(ServeError::Disk)?))
    }

    pub fn save(&self, state: &State) -> Result<(), Error> {
        let message = state.encode_to_vec();
        self.replace(STATE_NAME, &[&crc32fast::hash(&message).to_le_bytes(), &message[..]].concat())
    }

    /// Creates the secret, unless it exists.
    pub fn generate_secret(&self) -> Result<(), Error> {
        let exists = self.0.path(SECRET_NAME).exists();
        if exists { Ok(()) } else { self.replace(SECRET_NAME, new_secret().as_bytes()) }
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let (disk, temporary) = (&self.0, format!("{name}.tmp"));
        let written =
            disk.write_file(&temporary, bytes).and_then(|()| disk.rename(&temporary, name));
        written.and_then(|()| disk.sync_dir()).map_err(failed("write", &disk.path(name)))
    }
}

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Shard(format!("cannot {action} {}: {error}; check --data", path.display()))
}
