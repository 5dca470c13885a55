//! Separates *twins*: stores with the same cluster IDs, such as two restores of one backup to the
//! same members. The time at which a group has started names its twin.

use kvorum_protocol::{ClusterId, LogTimeMs};
use kvorum_state::metadata::RESTORED;
use kvorum_storage::archive::{ArchiveError, Catalog, Coverage, Point, Range, Rfc3339};

use super::{Archived, Spill};
use crate::Error;

/// The identity of the history in a range.
struct Identity {
    cluster: ClusterId,
    started: LogTimeMs,
    /// The time of its last write.
    ended: LogTimeMs,
    /// The ID of its store, if it is sharded.
    store: Option<u64>,
    /// The cluster IDs of the groups in its map.
    groups: Vec<u64>,
    /// The password of the store's groups, which the root replaces after a restore.
    secret: Option<String>,
}

impl Identity {
    fn is_same_history(&self, other: &Identity) -> bool {
        (self.cluster, self.started) == (other.cluster, other.started)
    }

    /// Whether none of this history's twins fits another group better. An archive may end before
    /// its group has the latest secret. A twin then fits worse if its map lacks the group, or if
    /// the two have not run at the same time. Last, the nearest start decides, because restored
    /// groups start together.
    fn fits_best(&self, group: &Identity, histories: &[&Identity]) -> bool {
        let twins =
            histories.iter().filter(|it| (it.cluster, it.store) == (self.cluster, self.store));
        let best = twins.min_by_key(|it| {
            let lacks_group = !it.groups.contains(&group.cluster.0);
            let is_apart = it.started > group.ended || it.ended < group.started;
            (
                it.secret != group.secret,
                lacks_group,
                is_apart,
                it.started.0.abs_diff(group.started.0),
            )
        });
        best.is_some_and(|it| it.started == self.started)
    }
}

/// Returns the time of a history's first election, unless its cluster version records none.
pub(super) fn start_of(history_id: u64) -> Option<LogTimeMs> {
    (history_id > RESTORED).then_some(LogTimeMs(history_id))
}

/// Replays a range as far as it is intact. Returns `None` if that part has no start time.
fn identify(catalog: &Catalog, range: &Range, spill: &Spill) -> Option<Identity> {
    let read = |part: Coverage| Archived::read(catalog, range, Point::Version(part.last.0), spill);
    let archived = match read(range.coverage()?) {
        Err(Error::Archive(ArchiveError::Interrupted { intact, .. })) => read(intact?),
        archived => archived,
    };
    let Archived { cluster, remains, .. } = archived.ok()?;
    let record = remains.state.store.slots.record();
    Some(Identity {
        cluster,
        started: start_of(remains.state.metadata.history_id)?,
        ended: range.end().1,
        store: record.map(|it| it.map.store),
        groups: record.iter().flat_map(|it| &it.map.groups).map(|it| it.cluster).collect(),
        secret: record.map(|it| it.secret.clone()),
    })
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
/// Twins also have the same store ID. Two groups belong together if each fits the other best, so a
/// group that only one twin has added, or archived, is no part of the other.
pub(super) fn keep_one(
    catalog: &mut Catalog,
    started: LogTimeMs,
    spill: &Spill,
) -> Result<(), Error> {
    let found = Vec::from_iter(catalog.ranges.iter().map(|it| identify(catalog, it, spill)));
    // Gaps divide a history into ranges. The last one that is sharded describes it.
    let mut histories: Vec<&Identity> = Vec::new();
    for identity in found.iter().flatten() {
        match histories.iter_mut().find(|it| it.is_same_history(identity)) {
            Some(earlier) if identity.store.is_some() => *earlier = identity,
            Some(_) => {}
            None => histories.push(identity),
        }
    }
    let own = histories.iter().find(|it| it.started == started).ok_or_else(|| {
        Error::Refused(format!(
            "no intact history in the sources has started at {}; `kvorum restore --dry-run` \
             without --started lists them",
            Rfc3339(started)
        ))
    })?;
    let is_own = |group: &&&Identity| match own.store {
        Some(store) => {
            group.store == Some(store)
                && own.fits_best(group, &histories)
                && group.fits_best(own, &histories)
        }
        None => own.is_same_history(group),
    };
    let groups = Vec::from_iter(histories.iter().filter(is_own));
    let is_kept = |(range, identity): (&Range, &Option<Identity>)| match identity {
        Some(identity) => groups.iter().any(|it| it.is_same_history(identity)),
        // A range that cannot be replayed may have the store's later writes.
        None => groups.iter().any(|it| it.cluster == range.cluster),
    };
    let kept = Vec::from_iter(catalog.ranges.iter().zip(&found).map(is_kept));
    catalog.keep(&kept);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(cluster: u64, times: [u64; 2], groups: &[u64], secret: &str) -> Identity {
        let (cluster, [started, ended]) = (ClusterId(cluster), times.map(LogTimeMs));
        let (groups, secret) = (groups.to_vec(), Some(secret.to_owned()));
        Identity { cluster, started, ended, store: Some(7), groups, secret }
    }

    #[test]
    fn a_group_with_an_outdated_secret_stays_with_its_twin() {
        let first = history(1, [100, 950], &[1, 2], "first");
        let added = history(2, [900, 920], &[1, 2], "outdated");
        let restored = history(2, [990, 995], &[1, 2], "backup");
        // The start and the groups of a twin that starts nearer to a group, and whether it owns it.
        let cases: [(u64, &[u64], &Identity, bool); 4] = [
            (1000, &[1], &added, false),
            (910, &[1], &added, false),
            (1000, &[1, 2], &added, false),
            (1000, &[1, 2], &restored, true),
        ];
        for (started, groups, group, is_own) in cases {
            let second = history(1, [started, 2000], groups, "second");
            let fits = [&first, &second].map(|it| it.fits_best(group, &[&second, &first, group]));
            assert_eq!(fits, [!is_own, is_own], "{started}, {groups:?}");
        }
    }
}
