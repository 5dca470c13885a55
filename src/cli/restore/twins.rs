//! Separates *twins*: stores with the same cluster IDs, such as two restores of one backup to the
//! same members. Only the time at which each group has started tells them apart.

use kvorum_protocol::{ClusterId, LogTimeMs};
use kvorum_state::metadata::RESTORED;
use kvorum_storage::archive::{Catalog, Point, Range, Rfc3339};

use super::{Archived, Spill, map_of};
use crate::Error;

/// The identity of the history in a range.
struct Identity {
    cluster: ClusterId,
    started: LogTimeMs,
    /// The ID of its store, if it is sharded.
    store: Option<u64>,
}

/// Returns the time of a history's first election, unless its cluster version records none.
pub(super) fn start_of(history_id: u64) -> Option<LogTimeMs> {
    (history_id > RESTORED).then_some(LogTimeMs(history_id))
}

/// Replays a range. Returns `None` if that fails, or if it has no start time.
fn identify(catalog: &Catalog, range: &Range, spill: &Spill) -> Option<Identity> {
    let end = Point::Version(range.coverage()?.last.0);
    let Archived { cluster, remains, .. } = Archived::read(catalog, range, end, spill).ok()?;
    let started = start_of(remains.state.metadata.history_id)?;
    Some(Identity { cluster, started, store: map_of(&remains).map(|map| map.store) })
}

/// Returns the value of `--started` that names a range.
pub(super) fn started(catalog: &Catalog, range: &Range, spill: &Spill) -> Option<LogTimeMs> {
    identify(catalog, range, spill).map(|it| it.started)
}

/// Whether a cluster has two ranges of which neither continues the other.
pub(super) fn may_exist(catalog: &Catalog, cluster: ClusterId) -> bool {
    let ranges = catalog.ranges.iter().filter(|it| it.cluster == cluster);
    let ranges = Vec::from_iter(ranges.filter(|it| it.coverage().is_some()));
    ranges.array_windows().any(|[earlier, later]| !later.succeeds(earlier))
}

/// Keeps only the ranges of the store in which a group has started at this time.
///
/// Twins also have the same store ID. Their groups start together, so each group belongs to the
/// twin whose start is nearest to its own.
pub(super) fn keep_one(
    catalog: &mut Catalog,
    started: LogTimeMs,
    spill: &Spill,
) -> Result<(), Error> {
    let found = Vec::from_iter(catalog.ranges.iter().map(|it| identify(catalog, it, spill)));
    let known = || found.iter().flatten();
    let own = known().find(|it| it.started == started).ok_or_else(|| {
        Error::Refused(format!(
            "no intact history in the sources has started at {}; `kvorum restore --dry-run` \
             without --started lists them",
            Rfc3339(started)
        ))
    })?;
    let is_own = |group: &Identity| {
        let twins = known().filter(|it| (it.cluster, it.store) == (own.cluster, own.store));
        let nearest = twins.min_by_key(|it| it.started.0.abs_diff(group.started.0));
        let is_related = group.cluster == own.cluster || own.store.is_some();
        is_related && group.store == own.store && nearest.is_some_and(|it| it.started == started)
    };
    // A range that cannot be replayed may have the store's later writes.
    let is_kept = |(range, identity): (&Range, &Option<Identity>)| match identity {
        Some(identity) => is_own(identity),
        None => known().any(|it| it.cluster == range.cluster && is_own(it)),
    };
    let kept = Vec::from_iter(catalog.ranges.iter().zip(&found).map(is_kept));
    catalog.keep(&kept);
    Ok(())
}
