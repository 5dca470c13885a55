//! Rebuilds the state of a cluster, or of the groups of a store, at a point in an archive.

use std::path::PathBuf;

use kvorum_core::SalvagedState;
use kvorum_protocol::shards::{Group, Map, ROOT};
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs};
use kvorum_state::store::HashSecret;
use kvorum_storage::archive::{ArchiveError, Catalog, Point, Range, Rebuilt, Rfc3339};

use super::{PointFlags, Spill, latest, load_threads, placeholder_members, twins};
use crate::Error;
use crate::output::{Progress, warn};
use crate::wal::warn_of_ignored;

/// The state that the user asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    At(Point),
    /// The last point of each group.
    Latest,
}

/// The state at a point in a cluster's history. Its member list is a placeholder.
pub(crate) struct Archived {
    pub cluster: ClusterId,
    pub remains: SalvagedState,
    /// The highest version in the sources.
    pub highest: LogIndex,
    /// The last version at which the state hash equals that of the archiving node, or 0.
    pub confirmed: LogIndex,
    /// Whether a file was damaged, or a state hash has differed.
    pub has_faults: bool,
}

/// The archives of one store.
pub(crate) struct History {
    catalog: Catalog,
    spill: Spill,
    goal: Goal,
    /// The ID of the store, if it is sharded.
    store: Option<u64>,
    /// The time after which the latest state omits all writes, so that the groups fit each other.
    cut: Option<LogTimeMs>,
    /// The clusters whose logs contain the goal, or only the one that was requested.
    pub clusters: Vec<ClusterId>,
}

/// Returns the map of a group, or `None` if the cluster is not sharded.
pub(crate) fn map_of(remains: &SalvagedState) -> Option<&Map> {
    remains.state.store.slots.record().map(|record| &record.map)
}

fn other_store(group: u32) -> Error {
    Error::Refused(format!(
        "the sources have group {group} of another store; give those of one store"
    ))
}

impl Archived {
    pub(super) fn read(
        catalog: &Catalog,
        range: &Range,
        point: Point,
        spill: &Spill,
    ) -> Result<Archived, Error> {
        let mut progress = Progress::new("replaying the log", "MiB");
        let mut report = |bytes: u64| progress.at(bytes >> 20, None);
        let secret = HashSecret(rand::random());
        let members = placeholder_members();
        let Rebuilt { remains, avoided, confirmed, diverged } =
            range.rebuild(point, members, secret, load_threads(), spill.start()?, &mut report)?;
        progress.end();
        // A download that this host cannot store says nothing about the archive.
        let is_local = |error: &ArchiveError| {
            matches!(error, ArchiveError::Io { action: "create" | "write" | "download", .. })
        };
        if let Some(error) = avoided.iter().find(|it| is_local(it)) {
            let remedy = "a restore downloads into --data, and other commands into $TMPDIR";
            return Err(Error::Command(format!("{error}; {remedy}").into()));
        }
        warn_of_ignored(&avoided);
        if let Some(version) = diverged {
            warn(format_args!(
                "warning: at version {version} of cluster {:016x}, the state hash differs from \
                 that of the node that has archived it; use the release of that node, and report \
                 this as a bug",
                range.cluster.0
            ));
        }
        let has_faults = diverged.is_some() || !avoided.is_empty();
        Ok(Archived {
            cluster: range.cluster,
            remains,
            highest: catalog.highest(),
            confirmed,
            has_faults,
        })
    }
}

impl History {
    /// Also returns the state of the first cluster. Several clusters may contain a time if its map
    /// shows that they are groups of one store.
    pub fn open(
        sources: &[PathBuf],
        goal: Goal,
        flags: &PointFlags,
        spill: Spill,
    ) -> Result<(History, Archived), Error> {
        let (catalog, cluster) = (flags.open_catalog(sources, &spill)?, flags.cluster);
        let mut history =
            History { catalog, spill, goal, store: None, cut: None, clusters: Vec::new() };
        let first = match goal {
            Goal::At(point) => history.choose_at(point, cluster)?,
            Goal::Latest => history.choose_latest(cluster)?,
        };
        history.store = map_of(&first.remains).map(|map| map.store);
        Ok((history, first))
    }

    fn choose_at(&mut self, point: Point, cluster: Option<ClusterId>) -> Result<Archived, Error> {
        let candidates = match self.catalog.select(point, cluster) {
            Err(ArchiveError::Ambiguous { point: Point::Time(_), candidates }) => candidates,
            range => Vec::from_iter(range?.coverage()),
        };
        self.clusters = candidates.iter().map(|it| it.cluster).collect();
        let first = self.read(self.clusters[0])?;
        let groups = map_of(&first.remains).map_or(&[][..], |map| &map.groups);
        if !self.clusters[1..].iter().all(|id| groups.iter().any(|it| it.cluster == id.0)) {
            return Err(ArchiveError::Ambiguous { point, candidates }.into());
        }
        if let Some(started) = twins::start_of(first.remains.state.metadata.history_id)
            && groups.len() > 1
            && twins::may_exist(&self.catalog, first.cluster)
        {
            twins::keep_one(&mut self.catalog, started, &self.spill)?;
        }
        Ok(first)
    }

    /// Chooses the store with the newest write, unless another one may be meant.
    fn choose_latest(&mut self, cluster: Option<ClusterId>) -> Result<Archived, Error> {
        let newest = latest::newest(&self.catalog, cluster)?.cluster;
        let first = self.read(newest)?;
        let map = map_of(&first.remains).cloned().unwrap_or_default();
        let others = map.groups.iter().map(|it| ClusterId(it.cluster)).filter(|it| *it != newest);
        let store = Vec::from_iter([newest].into_iter().chain(others));
        if cluster.is_some() {
            self.omit_other_stores(&store[1..], map.store);
        }
        let chosen = Vec::from_iter(
            store.iter().filter_map(|it| latest::newest(&self.catalog, Some(*it)).ok()),
        );
        // A group that has left the store is known only by its own map.
        let has_left = |range: &Range| {
            let point = Point::Version(range.end().0);
            !map.removed.is_empty()
                && !store.contains(&range.cluster)
                && Archived::read(&self.catalog, range, point, &self.spill)
                    .is_ok_and(|it| map_of(&it.remains).is_some_and(|it| it.store == map.store))
        };
        let started = |range: &Range| twins::started(&self.catalog, range, &self.spill);
        latest::check_choice(&self.catalog, &chosen, cluster.is_some(), has_left, started)?;
        latest::check_ends(&self.catalog, &chosen, cluster.is_some())?;
        latest::warn_of_early_ends(&chosen, &map);
        self.clusters = if cluster.is_some() {
            vec![newest]
        } else {
            Vec::from_iter(chosen.iter().map(|it| it.cluster))
        };
        if chosen.len() == store.len() {
            let read = |range: &_, point| Archived::read(&self.catalog, range, point, &self.spill);
            self.cut = latest::find_cut(&chosen, read)?;
        }
        if self.cut.is_none() {
            return Ok(first);
        }
        drop(first);
        self.read(newest)
    }

    /// Omits the histories that have the cluster ID of one of these groups, but belong to another
    /// store. Stores with the same member list have the same ID in group 1.
    fn omit_other_stores(&mut self, groups: &[ClusterId], store: u64) {
        let History { catalog, spill, .. } = &*self;
        let is_foreign = |range: &Range| {
            let has_same_id =
                |it: &Range| it.cluster == range.cluster && it.timeline() != range.timeline();
            let point = Point::Version(range.end().0);
            groups.contains(&range.cluster)
                && range.coverage().is_some()
                && catalog.ranges.iter().any(has_same_id)
                && Archived::read(catalog, range, point, spill)
                    .is_ok_and(|it| map_of(&it.remains).is_none_or(|map| map.store != store))
        };
        let kept = Vec::from_iter(catalog.ranges.iter().map(|range| !is_foreign(range)));
        self.catalog.keep(&kept);
    }

    /// Returns the state of one of the [`clusters`](History::clusters).
    pub fn read(&self, cluster: ClusterId) -> Result<Archived, Error> {
        let (range, point) = match self.goal {
            Goal::At(point) => (self.catalog.select(point, Some(cluster))?, point),
            Goal::Latest => {
                let range = latest::newest(&self.catalog, Some(cluster))?;
                (range, latest::point_in(range, self.cut))
            }
        };
        self.read_own(range, point)
    }

    /// Returns the state of a group of the store.
    pub(super) fn read_group(&self, group: &Group, allows_idle: bool) -> Result<Archived, Error> {
        let (range, point) = self.locate(group, allows_idle)?;
        let archived = self.read_own(range, point)?;
        // Only a group that was still joining has no map.
        match group.number == ROOT && map_of(&archived.remains).is_none() {
            true => Err(other_store(ROOT)),
            false => Ok(archived),
        }
    }

    /// Returns a state, unless it belongs to another store than the first one.
    fn read_own(&self, range: &Range, point: Point) -> Result<Archived, Error> {
        let archived = Archived::read(&self.catalog, range, point, &self.spill)?;
        match map_of(&archived.remains) {
            Some(map) if self.store.is_some_and(|it| it != map.store) => Err(other_store(map.own)),
            _ => Ok(archived),
        }
    }

    /// Finds the goal in a group's own log. An archive that ends before a time may be that of an
    /// idle group, or of a member that has moved away, so the operator must accept it.
    pub(super) fn locate(
        &self,
        group: &Group,
        allows_idle: bool,
    ) -> Result<(&Range, Point), Error> {
        let (number, cluster) = (group.number, ClusterId(group.cluster));
        let missing = |at: &str, other_remedy: &str| {
            Error::Refused(format!(
                "the sources do not have the log of group {number}{at}; add the archives of the \
                 other machines, or that group's directory in the bucket{other_remedy}"
            ))
        };
        let (point, time) = match self.goal {
            Goal::At(point @ Point::Time(time)) => (point, time),
            Goal::At(Point::Version(_)) => {
                let message = "--to-version: each group has its own versions; use --to-time";
                return Err(Error::Refused(message.to_owned()));
            }
            Goal::Latest => {
                let range =
                    latest::newest(&self.catalog, Some(cluster)).map_err(|_| missing("", ""))?;
                return Ok((range, latest::point_in(range, self.cut)));
            }
        };
        match self.catalog.select(point, Some(cluster)) {
            Ok(range) => return Ok((range, point)),
            Err(error @ ArchiveError::Ambiguous { .. }) => return Err(error.into()),
            Err(_) => {}
        }
        // A later range of the same timeline follows a gap, in which the group was not idle.
        let own = self.catalog.ranges.iter().filter(|range| range.cluster == cluster);
        let earlier = own.clone().rfind(|range| range.end().1 < time);
        let is_last = |range: &&Range| {
            !self.catalog.ends_at_damage(range)
                && own
                    .clone()
                    .all(|it| it.timeline() != range.timeline() || it.end() <= range.end())
        };
        let at = format!(" at {point}");
        match earlier.filter(is_last).filter(|range| range.coverage().is_some()) {
            Some(range) if allows_idle => Ok((range, Point::Version(range.end().0))),
            Some(range) => {
                let end = Rfc3339(range.end().1);
                Err(missing(&at, &format!(", or --allow-idle if it had no write after {end}")))
            }
            None => Err(missing(&at, "")),
        }
    }
}
