//! Rebuilds the state of a cluster, or of the groups of a store, at a point in an archive.

use std::path::PathBuf;

use kvorum_core::SalvagedState;
use kvorum_protocol::shards::{Group, Map};
use kvorum_protocol::{ClusterId, LogIndex};
use kvorum_state::store::HashSecret;
use kvorum_storage::archive::{ArchiveError, Catalog, Point, Rebuilt, Rfc3339};

use super::{Spill, load_threads, placeholder_members};
use crate::Error;
use crate::output::Progress;
use crate::wal::{open_catalog, warn_of_ignored};

/// The state at a point in a cluster's history. Its member list is a placeholder.
pub(crate) struct Archived {
    pub cluster: ClusterId,
    pub remains: SalvagedState,
    /// The highest version in the sources.
    pub highest: LogIndex,
}

/// The archives of one store.
pub(crate) struct History {
    catalog: Catalog,
    spill: Spill,
    pub point: Point,
    /// The clusters whose logs contain the point, or only the one that was requested.
    pub clusters: Vec<ClusterId>,
}

/// Returns the map of a group, or `None` if the cluster is not sharded.
pub(crate) fn map_of(remains: &SalvagedState) -> Option<&Map> {
    remains.state.store.slots.record().map(|record| &record.map)
}

impl Archived {
    pub(super) fn read(
        catalog: &Catalog,
        point: Point,
        cluster: Option<ClusterId>,
        spill: &Spill,
    ) -> Result<Archived, Error> {
        let range = catalog.select(point, cluster)?;
        let mut progress = Progress::new("replaying the log", "MiB");
        let mut report = |bytes: u64| progress.at(bytes >> 20, None);
        let secret = HashSecret(rand::random());
        let members = placeholder_members();
        let Rebuilt { remains, avoided } =
            range.rebuild(point, members, secret, load_threads(), spill.start()?, &mut report)?;
        progress.end();
        warn_of_ignored(&avoided);
        Ok(Archived { cluster: range.cluster, remains, highest: catalog.highest() })
    }
}

impl History {
    /// Also returns the state of the first cluster. Several clusters may contain a time if its map
    /// shows that they are groups of one store.
    pub fn open(
        sources: &[PathBuf],
        point: Point,
        cluster: Option<ClusterId>,
        spill: Spill,
    ) -> Result<(History, Archived), Error> {
        let catalog = open_catalog(sources)?;
        let candidates = match catalog.select(point, cluster) {
            Err(ArchiveError::Ambiguous { point: Point::Time(_), candidates }) => candidates,
            range => Vec::from_iter(range?.coverage()),
        };
        let clusters: Vec<ClusterId> = candidates.iter().map(|it| it.cluster).collect();
        let first = Archived::read(&catalog, point, Some(clusters[0]), &spill)?;
        let groups = map_of(&first.remains).map_or(&[][..], |map| &map.groups);
        if !clusters[1..].iter().all(|id| groups.iter().any(|it| it.cluster == id.0)) {
            return Err(ArchiveError::Ambiguous { point, candidates }.into());
        }
        Ok((History { catalog, spill, point, clusters }, first))
    }

    pub fn read(&self, point: Point, cluster: ClusterId) -> Result<Archived, Error> {
        Archived::read(&self.catalog, point, Some(cluster), &self.spill)
    }

    /// Returns the point in a group's own log. An archive that ends earlier may be that of an idle
    /// group, or of a member that has moved away, so the operator must accept it.
    pub(super) fn point_of(&self, group: &Group, allows_idle: bool) -> Result<Point, Error> {
        let (point, number, cluster) = (self.point, group.number, ClusterId(group.cluster));
        let Point::Time(time) = point else {
            let message = "--to-version: each group has its own versions; use --to-time";
            return Err(Error::Refused(message.to_owned()));
        };
        if self.catalog.select(point, Some(cluster)).is_ok() {
            return Ok(point);
        }
        let newest = self.catalog.ranges.iter().rfind(|range| range.cluster == cluster);
        let end = newest.and_then(|range| Some(range.coverage()?.last));
        let other_remedy = match end.filter(|end| end.1 < time) {
            Some((index, _)) if allows_idle => return Ok(Point::Version(index)),
            Some((_, end)) => {
                format!(", or --allow-idle if it had no write after {}", Rfc3339(end))
            }
            None => String::new(),
        };
        Err(Error::Refused(format!(
            "the sources do not have the log of group {number} at {point}; add the archives of the \
             other machines{other_remedy}"
        )))
    }
}
