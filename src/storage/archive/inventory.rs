//! Lists one member's directory in the archive, from the names and headers of its files.

use kvorum_core::LogEnd;
use kvorum_protocol::{ClusterId, NodeId};

use super::error::ArchiveError;
use super::segment::{Segment, segment_sequence};
use crate::disk::Disk;
use crate::snapshot::{self, Reader, SnapshotError, SnapshotInfo, snapshot_name};
use crate::wal::Identity;

/// Returns the name of a member's directory in the archive. No two data directories have the same
/// identity, so members and clusters can share an archive.
#[must_use]
pub fn directory_name(identity: &Identity) -> String {
    let Identity { cluster, node, incarnation } = identity;
    format!("{:016x}-node{node}-{incarnation:016x}", cluster.0)
}

/// Whether `name` has the form of [`directory_name`].
pub(super) fn is_directory_name(name: &str) -> bool {
    owner_of_directory(name).is_some()
}

/// Returns the cluster and the node in a [`directory_name`].
#[must_use]
pub fn owner_of_directory(name: &str) -> Option<(ClusterId, NodeId)> {
    let id = |part: &str| u64::from_str_radix(part, 16).ok().filter(|_| part.len() == 16);
    let [cluster, node, incarnation] = Vec::from_iter(name.split('-'))[..] else { return None };
    id(incarnation)?;
    Some((ClusterId(id(cluster)?), NodeId(node.strip_prefix("node")?.parse().ok()?)))
}

/// A snapshot from which a restore can start.
#[derive(Clone, Debug)]
pub(super) struct Base {
    pub info: SnapshotInfo,
    pub cluster: ClusterId,
    pub end: LogEnd,
}

impl Base {
    /// Reads the head of a snapshot.
    pub fn open(disk: &dyn Disk, info: SnapshotInfo) -> Result<Base, SnapshotError> {
        let name = snapshot_name(info.index);
        let reader = Reader::open(disk, &name, None)?;
        Ok(Base { info, cluster: reader.cluster(), end: reader.head().end })
    }
}

/// The files of a directory.
#[derive(Default)]
pub(super) struct Inventory {
    /// The bases, in the order of their indexes.
    pub bases: Vec<Base>,
    /// The segments, in the order in which they were written.
    pub segments: Vec<Segment>,
    /// The highest sequence number in a segment's name, or 0.
    pub last_sequence: u64,
    /// The errors of the files that are omitted above.
    pub unreadable: Vec<ArchiveError>,
}

impl Inventory {
    pub fn read(disk: &dyn Disk) -> Result<Inventory, ArchiveError> {
        let mut inventory = Inventory::default();
        for sequence in sequences(disk)? {
            inventory.last_sequence = sequence;
            match Segment::open(disk, sequence) {
                Ok(segment) => inventory.segments.push(segment),
                Err(error) => inventory.unreadable.push(error),
            }
        }
        for info in snapshot::list(disk)? {
            match Base::open(disk, info) {
                Ok(base) => inventory.bases.push(base),
                Err(error) => inventory.unreadable.push(error.into()),
            }
        }
        inventory.bases.sort_by_key(|base| base.end.index);
        Ok(inventory)
    }
}

/// Returns the sequence numbers in the names of a directory's segments, in ascending order.
pub(super) fn sequences(disk: &dyn Disk) -> Result<Vec<u64>, ArchiveError> {
    let names = disk.list().map_err(ArchiveError::io("list", disk, ""))?;
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| segment_sequence(name)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}
