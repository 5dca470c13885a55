//! Repairs a member's data directory by dropping the damaged data, which the cluster then
//! replicates again.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_core::EntryId;
use kvorum_protocol::{LogIndex, MemberList, NodeId};
use kvorum_storage::disk::{Disk, PRESERVED_NAME};
use kvorum_storage::is_budgeted;
use kvorum_storage::snapshot::{self, Reader, SnapshotInfo};
use kvorum_storage::wal::{self, Identity, WalConfig, WalError};

use crate::startup::error::ServeError;

/// The result of a repair.
#[derive(Debug)]
pub struct Repaired {
    /// The data directory.
    pub directory: PathBuf,
    /// The log error; `None` if only a snapshot was damaged.
    pub damage: Option<WalError>,
    /// The last remaining entry; 0 if there is none.
    pub last: LogIndex,
    /// The last entry before the repair.
    pub former_end: EntryId,
}

impl fmt::Display for Repaired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Repaired { directory, damage, last, former_end } = self;
        match damage {
            Some(damage) => write!(f, "{}", damage.finding())?,
            None => write!(f, "{}: a snapshot is damaged", directory.display())?,
        }
        write!(
            f,
            ": repaired: the log now ends at index {last} instead of index {} of term {}; the \
             node fetches the missing entries from the cluster when it starts",
            former_end.index, former_end.term
        )
    }
}

/// Repairs the directory of `disk`, whose lock is held. `configured` is the member list from the
/// flags. Returns `None` if no needed data is damaged.
///
/// # Errors
/// Repair is unsafe, and nothing was changed: the damage may hide a vote or an acknowledgement, or
/// no other voter can have the lost data.
pub fn repair(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    configured: Option<&MemberList>,
) -> Result<Option<Repaired>, ServeError> {
    let files = &**disk;
    let missing = || ServeError::Log(WalError::Missing { path: files.path(wal::IDENTITY_NAME) });
    let identity = wal::read_identity(files).map_err(ServeError::Log)?.ok_or_else(missing)?;
    let Snapshots { valid, damaged } = verify_snapshots(files, &identity)?;
    let snapshot_index = valid.as_ref().map_or(LogIndex(0), |valid| valid.index);
    let claimed = damaged.first().map_or(LogIndex(0), |newest| newest.index);
    let found = wal::diagnose(files, snapshot_index, claimed).map_err(ServeError::Log)?;
    let Some(found) = found else { return Ok(None) };
    // The list that the node will start with must name other voters, and so must a later one.
    let members = match &valid {
        Some(valid) if valid.index >= found.kept || found.members.is_none() => {
            Some(members_of(files, valid, &identity)?)
        }
        _ => found.members.clone(),
    };
    let configured = configured.filter(|list| list.cluster_id() == identity.cluster);
    let head = snapshot::newest_head(files, identity.cluster)
        .filter(|head| head.end.index > found.kept.max(snapshot_index))
        .map(|head| head.members);
    let members = head.as_ref().filter(|_| valid.is_none()).or(members.as_ref()).or(configured);
    let is_alone = |members| !names_others(members, identity.node);
    if members.is_none_or(is_alone) || head.iter().chain(&found.dropped_members).any(is_alone) {
        return Err(ServeError::NoOtherVoter { directory: directory.to_owned() });
    }
    if damaged.iter().any(SnapshotInfo::is_incremental) || snapshot::has_unlisted_links(files) {
        // One damaged value costs the whole log, and the other members may be damaged too.
        let preserved = files.list().and_then(|mut names| {
            names.retain(|name| name == wal::IDENTITY_NAME || is_budgeted(name));
            names.retain(|name| name != kvorum_storage::RESERVE_NAME);
            files.preserve(&names)
        });
        let path = files.path(PRESERVED_NAME);
        preserved.map_err(|source| ServeError::File { path, source })?;
    }
    found.order(files).map_err(ServeError::Log)?;
    // Only now: until the repair is recorded, the log depends on these snapshots.
    for info in &damaged {
        snapshot::set_aside(files, info).map_err(ServeError::Snapshot)?;
    }
    finish_repair(disk, snapshot_index)?;
    let (last, former_end) = (found.kept.max(snapshot_index), found.former_end());
    // Without an incremental snapshot, the log only appears to lack its start.
    let damage = found.damage.filter(|_| !damaged.iter().any(SnapshotInfo::is_incremental));
    Ok(Some(Repaired { directory: directory.to_owned(), damage, last, former_end }))
}

/// Executes the recorded repair by opening the log.
fn finish_repair(disk: &Arc<dyn Disk>, snapshot_index: LogIndex) -> Result<(), ServeError> {
    let identity = wal::read_identity(&**disk)
        .map_err(ServeError::Log)?
        .expect("the caller has read the identity");
    let config = WalConfig { snapshot_index, ..WalConfig::new(identity) };
    let (log, _) = wal::open(Arc::clone(disk), config, &mut ()).map_err(ServeError::Log)?;
    log.close().map_err(ServeError::Log)?;
    Ok(())
}

/// The snapshots of a directory.
struct Snapshots {
    /// The newest valid snapshot.
    valid: Option<SnapshotInfo>,
    /// Newer, damaged snapshots, newest first.
    damaged: Vec<SnapshotInfo>,
}

fn verify_snapshots(disk: &dyn Disk, identity: &Identity) -> Result<Snapshots, ServeError> {
    let listed = snapshot::list(disk).map_err(ServeError::Snapshot)?;
    let mut damaged = Vec::new();
    for info in listed {
        match snapshot::verify(disk, &info.name(), Some(identity.cluster)) {
            Ok(_) => return Ok(Snapshots { valid: Some(info), damaged }),
            Err(error) if error.is_damage() => {
                log::error!("{error}; skipping this snapshot");
                damaged.push(info);
            }
            Err(error) => return Err(ServeError::Snapshot(error)),
        }
    }
    Ok(Snapshots { valid: None, damaged })
}

fn members_of(
    disk: &dyn Disk,
    info: &SnapshotInfo,
    identity: &Identity,
) -> Result<MemberList, ServeError> {
    let name = info.name();
    let reader = Reader::open(disk, &name, Some(identity.cluster));
    Ok(reader.map_err(ServeError::Snapshot)?.head().members.clone())
}

fn names_others(members: &MemberList, own: NodeId) -> bool {
    members.voters().any(|voter| voter.id != own)
}
