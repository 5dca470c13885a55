//! Writes the snapshot and the log of a new cluster, whose versions start above the source's.

use std::sync::Arc;

use kvorum_core::rebuild::VERSION_MARGIN;
use kvorum_core::{LogEnd, Record, SalvagedState, SnapshotHead};
use kvorum_protocol::hash::mix;
use kvorum_protocol::shards::Map;
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, Lsn, MemberList, NodeId};
use kvorum_state::metadata::RESTORED;
use kvorum_state::store::VERSION_END;
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::{self, Reader, SnapshotError};
use kvorum_storage::wal::{self, Identity, WalConfig, WalError};

use super::target::Target;
use super::{Archived, NewNode, RestoreError, twins};
use crate::Error;
use crate::output::Progress;

/// Any odd number without a pattern will do.
const NEW_CLUSTER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A margin may advance the counter up to here, which leaves half of all versions for writes.
const RESTORED_INDEX_MAX: u64 = VERSION_END.0 / 2;

/// The source's identity and log position.
pub(super) struct Origin {
    pub cluster: ClusterId,
    /// The last entry of the source.
    pub index: LogIndex,
    /// Where the new log starts: the end of the source, advanced by the margin.
    pub end: LogEnd,
    pub state_hash: u64,
    /// When the source's history has started, if it records that.
    pub started: Option<LogTimeMs>,
}

impl Origin {
    /// Versions and fencing tokens are log indexes, so the margin is a gap in the log. Only the
    /// snapshot covers that gap, and no node ever needs its entries.
    pub fn new(
        cluster: ClusterId,
        head: &SnapshotHead,
        margin: u64,
    ) -> Result<Origin, RestoreError> {
        let index = head.end.index;
        let max = RESTORED_INDEX_MAX.saturating_sub(index.0);
        if margin > max {
            return Err(RestoreError::Margin { max });
        }
        let end = LogEnd { index: LogIndex(index.0 + margin), ..head.end };
        let started = twins::start_of(head.metadata.history_id);
        Ok(Origin { cluster, index, end, state_hash: head.state_hash, started })
    }

    /// Whether the two can be copies of one history. Two restores of a backup share a cluster ID.
    pub fn matches(&self, other: &Origin) -> bool {
        self.cluster == other.cluster
            && self.started.zip(other.started).is_none_or(|it| it.0 == it.1)
    }

    /// Returns the history ID of the new state. A reduced margin is a request for low versions, so
    /// the first leader then adds nothing to it.
    fn history_id(&self) -> u64 {
        if self.end.index.0 - self.index.0 >= VERSION_MARGIN { RESTORED } else { 0 }
    }

    /// Like `new`, but the new log also starts above all versions in the archive.
    pub fn of_archived(archived: &Archived, margin: u64) -> Result<Origin, RestoreError> {
        let Archived { cluster, remains, highest, .. } = archived;
        let distance = version_distance(remains.head.end.index, *highest, margin);
        // Any margin up to half of the remaining versions gives a distance that fits.
        let max = RESTORED_INDEX_MAX.saturating_sub(highest.0) / 2;
        Origin::new(*cluster, &remains.head, distance).map_err(|_| RestoreError::Margin { max })
    }
}

/// The id of a new cluster, and its map if it is a group.
pub(super) type Restored = (ClusterId, Option<Map>);

/// Restores a snapshot without loading it into memory.
pub(super) fn restore_snapshot(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    reader: Reader<'_>,
) -> Result<Restored, Error> {
    let total_bytes = reader.total_bytes();
    restore(node, target, origin, |disk, cluster| {
        let change = |head: &mut SnapshotHead| {
            head.end = origin.end;
            head.members = node.members.clone();
            head.members_index = LogIndex(0);
            head.metadata.history_id = origin.history_id();
        };
        let mut progress = Progress::new("restore", "MiB");
        let report = |bytes: u64| progress.at(bytes >> 20, Some(total_bytes >> 20));
        let map = snapshot::copy(reader, disk, cluster, change, report)?;
        progress.end();
        Ok(map)
    })
}

/// Restores a state that is in memory.
pub(super) fn restore_state(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    remains: &mut SalvagedState,
) -> Result<Restored, Error> {
    // An entry takes at most one revision, so the revision must advance as far as the index.
    remains.advance_etcd_revision(origin.end.index.0 - origin.index.0);
    remains.leave_store();
    let SalvagedState { head, state, .. } = remains;
    head.end = origin.end;
    head.members = node.members.clone();
    head.metadata.history_id = origin.history_id();
    restore(node, target, origin, |disk, cluster| {
        let mut progress = Progress::new("restore", "keys");
        let report = |keys| progress.at(keys, Some(head.keys));
        snapshot::write(disk, cluster, head, state, report)?;
        progress.end();
        Ok(state.store.slots.record().map(|record| record.map.clone()))
    })
}

/// Writes the snapshot with `write`, then a log that continues after it. `write` must detach a
/// group from its store, and return its map.
fn restore(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    write: impl FnOnce(Arc<dyn Disk>, ClusterId) -> Result<Option<Map>, SnapshotError>,
) -> Result<Restored, Error> {
    let cluster = cluster(origin, &node.members);
    // Snapshot first: a node with a log but no snapshot would start empty.
    let map = write(target.disk(), cluster)?;
    begin_log(node.id, target.disk(), cluster, origin.end)?;
    let (disk, name) = (target.disk(), snapshot::snapshot_name(origin.end.index));
    wal::guard(&*disk, snapshot::Reader::open(&*disk, &name, None)?.head().metadata.version)?;
    Ok((cluster, map))
}

fn begin_log(
    id: NodeId,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    end: LogEnd,
) -> Result<(), WalError> {
    let identity = Identity::random(id, Some(cluster));
    let config = WalConfig { snapshot_index: end.index, ..WalConfig::new(identity) };
    let (mut log, _) = wal::open(disk, config, &mut ())?;
    // The log records that it continues after the snapshot, so that it is not mistaken for the
    // whole history if the snapshot is damaged. It also stores the term, so that no term is reused.
    log.stage(Lsn(1), &Record::TermVote { term: end.term, voted_for: None });
    log.stage(Lsn(2), &Record::Install { end });
    log.write()?;
    log.sync()?;
    log.close()?;
    Ok(())
}

/// Returns a new cluster id. It is the same on all nodes restored from the same source with the
/// same member list, and random for a single node.
fn cluster(origin: &Origin, members: &MemberList) -> ClusterId {
    if members.members().len() == 1 {
        return ClusterId(rand::random());
    }
    let Origin { cluster, end, state_hash, .. } = origin;
    let parts = [cluster.0, end.index.0, *state_hash, members.cluster_id().0];
    ClusterId(parts.into_iter().fold(NEW_CLUSTER, |id, part| mix(id ^ part, NEW_CLUSTER)))
}

/// Returns the distance from the restored version `index` to the start of the new log, which is
/// above `highest` by at least half of `margin`.
///
/// The distance is a multiple of the margin, so that it is the same on all nodes even if the old
/// cluster keeps writing, or if their archives end at different versions.
fn version_distance(index: LogIndex, highest: LogIndex, margin: u64) -> u64 {
    let later = highest.0 - index.0;
    match margin {
        0 => later,
        _ => later.saturating_add(margin / 2).div_ceil(margin).max(1).saturating_mul(margin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_log_starts_above_the_archive_however_much_it_has_grown() {
        let from_ten = |highest, margin| version_distance(LogIndex(10), LogIndex(highest), margin);
        assert_eq!([10, 11, 510].map(|highest| from_ten(highest, 1000)), [1000; 3]);
        assert_eq!([511, 1015, 1510].map(|highest| from_ten(highest, 1000)), [2000; 3]);
        assert_eq!([0, 1, u64::MAX].map(|margin| from_ten(25, margin)), [15, 15, u64::MAX]);
    }
}
