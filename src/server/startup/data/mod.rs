//! Opens this node's data and determines the members: from the log, from the cluster being joined,
//! or on first boot from the flags.
//!
//! [`open`] checks, in order, whether the node was [`outvoted`] or [`removed`], whether it must
//! [`join`] a cluster, what the [`directory`] holds, whether that was [`rejected`], and which are
//! the [`first_members`]. A directory with a damaged log can be [repaired](mod@repair).

pub mod directory;
pub mod first_members;
pub mod join;
pub mod outvoted;
mod read_lease;
mod rebuild;
pub mod rejected;
pub mod removed;
pub mod repair;
mod values;

use std::sync::Arc;

use kvorum_protocol::MemberList;
use kvorum_storage::disk::{Disk, FileDisk};
use kvorum_storage::wal;

use super::error::ServeError;
use crate::service_manager::ServiceManager;
use crate::workers::values::ValueHost;
use directory::Data;
use first_members::Start;
use join::{AskMembers, Invitation};
use kvorum_config::Config;

/// Whether log writes bypass the page cache. See `wal/FORMAT.md`.
const DIRECT_IO: bool = true;

/// An opened data directory.
pub struct Opened {
    /// The host of the value files.
    pub values: Arc<ValueHost>,
    /// The directory.
    pub disk: Arc<dyn Disk>,
    /// The recovered data.
    pub data: Data,
    /// The initial membership.
    pub start: Start,
}

/// Opens the data directory. A node that joins a cluster waits here until it is a member.
///
/// # Errors
/// The directory is unusable, belongs to another node, or is marked as diverged.
pub fn open(
    config: &Config,
    ask: AskMembers<'_>,
    manager: &ServiceManager,
) -> Result<Opened, ServeError> {
    let file_disk = Arc::new(open_disk(config)?);
    let disk: Arc<dyn Disk> = file_disk.clone();
    if removed::is_recorded(&*disk) {
        return Err(ServeError::Removed { directory: config.data.clone(), id: config.id });
    }
    let servers = servers_to_join(config, &*disk)?;
    let mut invitation = None;
    if let Some(servers) = &servers {
        // The directory records its cluster id on first use.
        if wal::read_identity(&*disk).map_err(ServeError::Log)?.is_none() {
            join::note(&*disk, servers).map_err(|source| ServeError::note(&*disk, source))?;
            invitation = Some(join::wait_for_invitation(config.id, servers, ask, manager));
        }
    }
    // Nodes that boot with the same list share a cluster id; a single node gets its own.
    // `first_members` checks whether an existing directory belongs to the configured cluster.
    let configured = config.members.as_ref().filter(|members| members.members().len() > 1);
    let invited = invitation.as_ref().map(|invitation: &Invitation| invitation.cluster);
    let cluster = invited.or(configured.map(MemberList::cluster_id));
    let values = ValueHost::new(config);
    values::restore_links(&*disk)?;
    let tiering = values::open(config, values.clone())?;
    let data = directory::open(config, &disk, cluster, tiering.as_ref(), manager)?;
    tiering.inspect(|it| _ = file_disk.value_files.set(Arc::downgrade(&it.files)));
    read_lease::record(&*disk, config.read_lease)
        .map_err(ServeError::system("update the file `read-lease` in the data directory"))?;
    if let Some(order) = crate::restart::ordered_rebuild() {
        rebuild::execute(&order, data, &disk, manager);
    }
    let recovery = &data.recovery;
    let position = rejected::Position {
        incarnation: data.writer.identity().incarnation,
        end: (recovery.term().0, recovery.claimed_index().0),
    };
    if let Some(refusal) = rejected::recorded(&*disk, position)
        .map_err(ServeError::system("read the file `rejected` in the data directory"))?
    {
        return Err(ServeError::Forgot { directory: config.data.clone(), id: config.id, refusal });
    }
    let cluster = data.writer.identity().cluster;
    if let Some(former) = recovery.former_end() {
        // The flags may not name the present members, and the repaired log may be empty.
        let head = kvorum_storage::snapshot::newest_head(&*disk, cluster);
        invitation = head
            .filter(|head| head.end.index > recovery.last_index())
            .map(|head| Invitation { cluster, members: head.members, index: head.members_index });
        log::warn!(
            "the log was repaired and ends at index {} instead of index {} of term {}; until it \
             has caught up, this node votes only for candidates whose log is at least that recent, \
             except in an election by all voters after a power failure",
            recovery.last_index(),
            former.index,
            former.term
        );
    }
    if let (Some(servers), None, true) =
        (&servers, &invitation, first_members::may_be_joining(config.id, recovery))
    {
        invitation = Some(join::wait_for_invitation(config.id, servers, ask, manager));
    }
    let start = first_members::at_start(config, recovery, cluster, invitation)?;
    let is_alone = start.members.voters().all(|voter| voter.id == config.id);
    if is_alone && recovery.former_end().is_some() {
        return Err(ServeError::NoOtherVoter { directory: config.data.clone() });
    }
    config.check_quorums(start.members.voters().count()).map_err(ServeError::Config)?;
    Ok(Opened { values, disk, data, start })
}

/// Locks the directory, and refuses it if its node was outvoted.
fn open_disk(config: &Config) -> Result<FileDisk, ServeError> {
    let disk = FileDisk::open_at_start(&config.data, DIRECT_IO).map_err(ServeError::Disk)?;
    match outvoted::recorded(&disk)
        .map_err(ServeError::system("read the file `outvoted` in the data directory"))?
    {
        Some(words) => {
            Err(ServeError::Outvoted { directory: config.data.clone(), id: config.id, words })
        }
        None => Ok(disk),
    }
}

/// Returns the servers to join, if any: from the flag, or as recorded by an earlier start.
fn servers_to_join(config: &Config, disk: &dyn Disk) -> Result<Option<Vec<String>>, ServeError> {
    if !config.join.is_empty() {
        return Ok(Some(config.join.clone()));
    }
    join::recorded(disk).map_err(|source| ServeError::note(disk, source))
}
