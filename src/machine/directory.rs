//! The data directory of a machine.
//!
//! | path | contents |
//! |---|---|
//! | `.` | the root's member, so that a single node's directory is adopted as it is |
//! | `group-N/` | the member of group N; it may be a link or a mount point |
//! | `before-rebuild-*/` in either | a former member that is set aside |
//! | `machine/state` | the CRC-32 of a `State` in little-endian order, and that message |
//! | `machine/secret` | the secret of a single machine that has no configured one |
//! | `machine/restoring` | an empty file that exists until a restore has written all members |

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_placement::Placement;
use kvorum_protocol::shards::{Message as _, ROOT};
use kvorum_server::disks::VALUES_DIRECTORY;
use kvorum_server::{ServeError, new_secret};
use kvorum_storage::disk::{Disk, FileDisk};
use kvorum_storage::wal::{self, IDENTITY_NAME, Identity};
use kvorum_storage::{dirty_flag, snapshot};

use crate::Error;

/// The subdirectory with the machine's own files.
pub const OWN_DIRECTORY: &str = "machine";
const STATE_NAME: &str = "state";
const SECRET_NAME: &str = "secret";
const RESTORING_NAME: &str = "restoring";
const JOIN_NAME: &str = "join";
const REJECTED_NAME: &str = "rejected";
const SEGMENT_PREFIX: &str = "segment-";
const GROUP_PREFIX: &str = "group-";

/// A node's files besides its identity, segments and snapshots. Each may have the suffix `.tmp`.
const NODE_FILES: [&str; 21] = [
    "archive.json",
    "copied",
    dirty_flag::NAMES[0],
    dirty_flag::NAMES[1],
    dirty_flag::NAMES[2],
    "hash-secret",
    kvorum_storage::history_id::NAME,
    "install",
    JOIN_NAME,
    kvorum_storage::last_stop::NAME,
    kvorum_storage::origin::NAME,
    "outdated",
    "outvoted",
    "peers",
    "read-lease",
    "verify-values",
    REJECTED_NAME,
    kvorum_storage::RESERVE_NAME,
    "removed",
    "repair",
    "spare",
];

/// The facts that a machine keeps across restarts.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct State {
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
    /// A random number that distinguishes this machine from others that have had its id.
    #[prost(uint64, tag = 5)]
    pub token: u64,
    /// The members that the machine has created for groups without a cluster id in the placement:
    /// the group, and its `created` field.
    #[prost(btree_map = "uint32, uint64", tag = 6)]
    pub forming: BTreeMap<u32, u64>,
}

impl State {
    /// Replaces the placement. From now on, a group that has formed may have keys.
    pub fn follow(&mut self, placement: Placement) {
        self.forming.retain(|number, created| {
            placement.group(*number).is_none_or(|it| it.created != *created || it.cluster.is_none())
        });
        self.placement = Some(placement);
    }
}

/// The machine's own files, which are locked against a second machine.
pub(crate) struct OwnFiles(FileDisk);

/// Fails if a single node is about to start in the directory of a machine.
pub fn check_no_machine(data: &Path) -> Result<(), Error> {
    // The node itself reports a directory that it cannot use.
    if !is_machine(data) {
        return Ok(());
    }
    let placed = read_state(data)?.and_then(|state| Some(state.placement?.policy?.groups));
    placed.or_else(|| groups(data).into_iter().max()).map_or(Ok(()), |groups| {
        let data = data.display();
        Err(Error::Refused(format!(
            "{data} is the data directory of a machine; set --groups {groups}"
        )))
    })
}

/// Whether a machine has used the directory, even if its state has been deleted since.
pub(crate) fn is_machine(data: &Path) -> bool {
    let names = [STATE_NAME, FileDisk::LOCK_NAME];
    names.iter().any(|name| data.join(OWN_DIRECTORY).join(name).exists())
}

/// Whether a name in the data directory is that of one of the machine's subdirectories.
pub fn is_subdirectory(name: &str) -> bool {
    name == OWN_DIRECTORY || group_of(name).is_some()
}

pub(crate) fn group_of(name: &str) -> Option<u16> {
    name.strip_prefix(GROUP_PREFIX)?.parse().ok()
}

/// Returns the directory of each member by its group. Any other path than that of a machine is
/// returned alone, as the root.
pub fn members(data: &Path) -> BTreeMap<u32, PathBuf> {
    let others = if is_machine(data) { groups(data) } else { Vec::new() };
    others.into_iter().chain([ROOT]).map(|group| (group, of_group(data, group))).collect()
}

/// Keeps the machine from starting until [`end_restore`]. `own` is its [`OWN_DIRECTORY`].
pub fn begin_restore(own: &dyn Disk) -> Result<(), Error> {
    replace(own, RESTORING_NAME, &[])
}

/// Gives a restored machine the state of a new one, and lets it start.
pub fn end_restore(own: &dyn Disk, id: u32, groups: u32) -> Result<(), Error> {
    save(own, &State { id, token: rand::random(), began_sharded: groups > 1, ..State::default() })?;
    let removed = own.remove(RESTORING_NAME).and_then(|()| own.sync_dir());
    removed.map_err(failed("delete", &own.path(RESTORING_NAME)))
}

/// Fails if the directory may lack some of its restored members.
pub fn check_no_restore(data: &Path) -> Result<(), Error> {
    if !data.join(OWN_DIRECTORY).join(RESTORING_NAME).exists() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the restore of {} has not finished; if it was interrupted, empty the directory, and run \
         `kvorum restore` again",
        data.display()
    )))
}

/// Returns the directory of a group's member.
pub fn of_group(data: &Path, group: u32) -> PathBuf {
    if group == ROOT { data.to_owned() } else { data.join(format!("{GROUP_PREFIX}{group}")) }
}

pub(crate) fn generated_secret(data: &Path) -> PathBuf {
    data.join(OWN_DIRECTORY).join(SECRET_NAME)
}

/// Returns the numbers of the groups that have a member with data here, other than the root.
pub fn groups(data: &Path) -> Vec<u32> {
    let names = FileDisk::open_read_only(data).list().unwrap_or_default();
    let numbers = names.iter().filter_map(|name| group_of(name));
    let has_data = |group: &u32| {
        let path = of_group(data, *group);
        let has_log = |names: Vec<String>| names.iter().any(|it| it.starts_with(SEGMENT_PREFIX));
        *group > ROOT
            && (path.join(IDENTITY_NAME).exists()
                || FileDisk::open_read_only(&path).list().is_ok_and(has_log))
    };
    numbers.map(u32::from).filter(has_data).collect()
}

/// Returns the identity of a group's member, or `None` if it has no data.
pub(crate) fn identity(data: &Path, group: u32) -> Result<Option<Identity>, Error> {
    let disk = FileDisk::open_read_only(&of_group(data, group));
    Ok(wal::read_identity(&disk).map_err(ServeError::Log)?)
}

/// Whether a peer has rejected the data of the root's member as an old copy.
pub(crate) fn is_old_copy(data: &Path) -> bool {
    data.join(REJECTED_NAME).exists()
}

/// Whether a name is that of one of a node's files, other than its identity and its lock.
pub(crate) fn is_node_file(name: &str) -> bool {
    name.starts_with(SEGMENT_PREFIX)
        || snapshot::is_named(name.trim_end_matches(".damaged"))
        || kvorum_storage::is_auxiliary(name)
        || NODE_FILES.contains(&name.trim_end_matches(".tmp"))
}

/// Deletes the files of a group's member, and no others. The identity goes last, so that an
/// interrupted deletion is repeated.
pub(crate) fn delete(data: &Path, group: u32) -> Result<(), Error> {
    let path = of_group(data, group);
    let disk = FileDisk::open(&path, false).map_err(ServeError::Disk)?;
    let deleted = disk.list().and_then(|names| {
        let values = path.join(VALUES_DIRECTORY);
        kvorum_values::Directory::clear(&values)?;
        _ = fs::remove_dir(values);
        disk.discard_preserved()?;
        names.iter().filter(|it| is_node_file(it)).try_for_each(|name| disk.remove(name))?;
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

/// Deletes the servers that an earlier member without data has recorded for joining its group.
pub(crate) fn forget_join(data: &Path, group: u32) -> Result<(), Error> {
    let path = of_group(data, group).join(JOIN_NAME);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.map_err(failed("delete", &path)),
    }
}

pub(crate) fn read_state(data: &Path) -> Result<Option<State>, Error> {
    check_no_restore(data)?;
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
        Error::Failed(format!(
            "{} is damaged; delete it, and start the machine again",
            path.display()
        ))
    })
}

impl OwnFiles {
    pub fn open(data: &Path) -> Result<OwnFiles, Error> {
        Ok(OwnFiles(FileDisk::open(&data.join(OWN_DIRECTORY), false).map_err(ServeError::Disk)?))
    }

    /// Opens the files if a machine has used the directory, and waits briefly for it to exit.
    pub fn reopen(data: &Path) -> Result<Option<OwnFiles>, Error> {
        let open = || FileDisk::open_at_start(&data.join(OWN_DIRECTORY), false).map(OwnFiles);
        Ok(is_machine(data).then(open).transpose().map_err(ServeError::Disk)?)
    }

    pub fn save(&self, state: &State) -> Result<(), Error> {
        save(&self.0, state)
    }

    /// Creates the secret, unless it exists.
    pub fn generate_secret(&self) -> Result<(), Error> {
        let exists = self.0.path(SECRET_NAME).exists();
        if exists { Ok(()) } else { replace(&self.0, SECRET_NAME, new_secret().as_bytes()) }
    }
}

fn save(disk: &dyn Disk, state: &State) -> Result<(), Error> {
    let message = state.encode_to_vec();
    replace(disk, STATE_NAME, &[&crc32fast::hash(&message).to_le_bytes(), &message[..]].concat())
}

fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), Error> {
    disk.replace_file(&format!("{name}.tmp"), name, bytes)
        .map_err(failed("write", &disk.path(name)))
}

pub(crate) fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Failed(format!("cannot {action} {}: {error}; check --data", path.display()))
}
