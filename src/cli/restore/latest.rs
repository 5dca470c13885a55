//! Finds the latest state of a store, in archives that may hold several stores.

use std::ops::ControlFlow;

use kvorum_core::shards::{Holdings, Scope, reconcile};
use kvorum_protocol::shards::Map;
use kvorum_protocol::{Batch, ClusterId, LogTimeMs, Op};
use kvorum_storage::archive::{Catalog, Point, Range, Ranges, Rfc3339};

use super::{Archived, map_of};
use crate::Error;
use crate::output::warn;

/// The times before the last write at which the groups are tried, if their ends do not fit.
const CUTS_MS: [u64; 5] = [1000, 2000, 4000, 8000, 16_000];

/// Groups whose archives end further apart are compared without a search for moves in their logs.
const SPREAD_MS_MAX: u64 = 10 * 60_000;

/// Groups with writes end within the five seconds that an upload may take, so this is unusual.
const EARLY_END_MS: u64 = 10_000;

/// Returns the restorable range with the newest write, among those of `cluster` if it is given.
pub(super) fn newest(catalog: &Catalog, cluster: Option<ClusterId>) -> Result<&Range, Error> {
    let ranges =
        catalog.ranges.iter().filter(|it| cluster.is_none_or(|cluster| cluster == it.cluster));
    let restorable = ranges.filter(|range| range.coverage().is_some());
    // A range can end at a moment when the clock was ahead.
    let last = restorable.clone().filter(|range| !restorable.clone().any(|it| it.succeeds(range)));
    last.max_by_key(|range| (range.end().1, range.end().0)).ok_or_else(|| {
        let (which, available) =
            (if cluster.is_some() { " of this cluster" } else { "" }, catalog.coverage());
        let message = format!(
            "no point{which} can be restored; a new archive needs its first snapshot, and \
             --cluster an ID from `kvorum wal ranges`; available: {}",
            Ranges(&available)
        );
        Error::Command(message.into())
    })
}

/// Returns the last point of a range that is not after the `cut`, or else its first one.
pub(super) fn point_in(range: &Range, cut: Option<LogTimeMs>) -> Point {
    let coverage = range.coverage().expect("the range is restorable");
    match cut.filter(|cut| *cut < coverage.last.1) {
        Some(cut) => Point::Time(cut.max(coverage.first.1)),
        None => Point::Version(coverage.last.0),
    }
}

/// Fails unless each other history is an earlier part of the `chosen` ones, or a group that
/// `has_left` their store. If a cluster `is_named`, only its store's clusters count.
///
/// The newest write alone must not decide: after the loss of all machines, it is often that of an
/// empty store that has started in their place. A store that was restored from another one does
/// not replace it either: it may be a drill beside an idle original, and the archive of both cases
/// is the same.
pub(super) fn check_choice(
    catalog: &Catalog,
    chosen: &[&Range],
    is_named: bool,
    has_left: impl Fn(&Range) -> bool,
    started: impl Fn(&Range) -> Option<LogTimeMs>,
) -> Result<(), Error> {
    let is_chosen = |range: &Range| chosen.iter().any(|it| std::ptr::eq(*it, range));
    let is_rival = |range: &Range| {
        range.coverage().is_some()
            && !chosen.iter().any(|it| it.succeeds(range) || it.supersedes(range))
            && !has_left(range)
    };
    if let Some(rival) = others(catalog, chosen, is_named).find(|range| is_rival(range)) {
        let is_shared = |range: &&Range| !is_chosen(range) && range.cluster == chosen[0].cluster;
        let has_twin = catalog.ranges.iter().filter(is_shared).any(|it| it.coverage().is_some());
        let remedy = match is_named {
            true => "have this cluster ID",
            false => "are in the sources; choose one with --cluster, or give its directories",
        };
        for range in catalog.ranges.iter().filter(|it| it.coverage().is_some()) {
            let (cluster, time) = (range.cluster.0, Rfc3339(range.end().1));
            // The address of a directory stands for its longest history.
            let is_longer = |it: &Range| {
                it.timeline() == range.timeline()
                    && it.end().0 > range.end().0
                    && !it.succeeds(range)
            };
            let timeline = range.timeline().filter(|_| !catalog.ranges.iter().any(is_longer));
            let directory = timeline.map(|it| format!(" directory={it}")).unwrap_or_default();
            let start = has_twin.then(|| started(range)).flatten();
            let start = start.map(|it| format!(" started={}", Rfc3339(it))).unwrap_or_default();
            warn(format_args!("found cluster={cluster:016x}{start} last_write={time}{directory}"));
        }
        let (cluster, time) = (chosen[0].cluster.0, Rfc3339(chosen[0].end().1));
        let longer = chosen.iter().find(|it| it.extends(rival)).and_then(|it| it.timeline());
        let hint = match has_twin {
            _ if let Some((old, new)) = rival.timeline().zip(longer).filter(|it| it.0 != it.1) => {
                format!(
                    "{new} continues {old}: if the store was moved or never copied, name {new}, \
                     or delete {old}; if a copy has written {new}, name {old}"
                )
            }
            true => {
                "of stores with one cluster ID, name one with --started, or if they have started \
                     together, by its directories or its last_write as --to-time; --dry-run then \
                     prints its number of keys"
                    .to_owned()
            }
            false => format!("the newest write is that of cluster {cluster:016x}, at {time}"),
        };
        return Err(Error::Refused(format!("several stores {remedy}; {hint}")));
    }
    Ok(())
}

/// Returns the ranges beside the `chosen` ones. If a cluster `is_named`, only its store's count.
fn others<'a>(
    catalog: &'a Catalog,
    chosen: &[&Range],
    is_named: bool,
) -> impl Iterator<Item = &'a Range> {
    catalog.ranges.iter().filter(move |range| {
        !chosen.iter().any(|it| std::ptr::eq(*it, *range))
            && (!is_named || chosen.iter().any(|it| it.cluster == range.cluster))
    })
}

/// Fails if the sources have later writes than the `chosen` ranges, which cannot be restored.
pub(super) fn check_ends(
    catalog: &Catalog,
    chosen: &[&Range],
    is_named: bool,
) -> Result<(), Error> {
    let before = |range: &Range| match chosen.iter().find(|it| it.cluster == range.cluster) {
        Some(own) => Some(*own).filter(|own| range.succeeds(own) || range.end().1 > own.end().1),
        None => chosen.iter().all(|it| range.end().1 > it.end().1).then_some(chosen[0]),
    };
    let baseless = others(catalog, chosen, is_named).filter(|it| it.coverage().is_none());
    let gaps = baseless.filter_map(|later| {
        let (cluster, time) = (later.cluster.0, Rfc3339(later.end().1));
        let cause = format!(
            "cluster {cluster:016x} has writes up to {time} that follow a gap and have no snapshot"
        );
        Some((before(later)?, cause))
    });
    let damaged = chosen.iter().filter(|range| catalog.ends_at_damage(range)).map(|range| {
        (*range, format!("the last segment of cluster {:016x} is damaged", range.cluster.0))
    });
    let Some((range, cause)) = gaps.chain(damaged).min_by_key(|(range, _)| range.end().1) else {
        return Ok(());
    };
    let point = match chosen {
        [_] => format!("--to-version {} --cluster {:016x}", range.end().0, range.cluster.0),
        _ => format!("--to-time {}, and for `restore` --allow-idle", Rfc3339(range.end().1)),
    };
    let message = format!(
        "cannot restore the latest state: {cause}; add another member's archive, let a running \
         store repair its archive, or accept the loss of the writes after {} with {point}",
        Rfc3339(range.end().1)
    );
    Err(Error::Command(message.into()))
}

/// Warns of each group that ends much earlier than another. The archive cannot show whether it was
/// idle, or has failed.
pub(super) fn warn_of_early_ends(groups: &[&Range], map: &Map) {
    let last = groups.iter().map(|range| range.end().1).max().unwrap_or_default();
    for range in groups.iter().filter(|range| last.0 - range.end().1.0 > EARLY_END_MS) {
        let group = map.groups.iter().find(|group| group.cluster == range.cluster.0);
        warn(format_args!(
            "warning: the archive of group {} ends at {}, {} seconds earlier than that of another \
             group; unless the group was idle, its later writes are missing",
            group.map_or(map.own, |group| group.number),
            Rfc3339(range.end().1),
            (last.0 - range.end().1.0) / 1000
        ));
    }
}

/// Returns the time at which to stop all groups if their ends would lose slots.
///
/// Each group uploads at its own moments. So the archive of a move's source may show that it has
/// dropped the keys, while that of the target ends before they have arrived.
pub(super) fn find_cut(
    groups: &[&Range],
    read: impl Fn(&Range, Point) -> Result<Archived, Error>,
) -> Result<Option<LogTimeMs>, Error> {
    let ends = groups.iter().map(|range| range.end().1.0);
    let (first, last) = (ends.clone().min().unwrap_or(0), ends.max().unwrap_or(0));
    let cuts = CUTS_MS.map(|ms| LogTimeMs(last.saturating_sub(ms)));
    let since = LogTimeMs(first.saturating_sub(CUTS_MS[CUTS_MS.len() - 1]));
    if groups.len() == 1 || last - first < SPREAD_MS_MAX && !has_move_since(groups, since)? {
        return Ok(None);
    }
    for cut in [None].into_iter().chain(cuts.map(Some)) {
        let mut holdings = Vec::new();
        for range in groups {
            let Archived { remains, .. } = read(range, point_in(range, cut))?;
            let copies = remains.state.store.slots.extension().copies.clone();
            holdings.extend(map_of(&remains).map(|map| Holdings { map: map.clone(), copies }));
        }
        if reconcile(&holdings, Scope::Restored).lost.is_empty() {
            if let Some(time) = cut.map(Rfc3339) {
                warn(format_args!(
                    "note: slots were moving at the end, so all groups stop at {time}"
                ));
            }
            return Ok(cut);
        }
    }
    // Going back further would discard more writes than the operator expects.
    let message = format!(
        "slots have moved after the end of a group's archive, so their keys would be lost; restore \
         all groups to an earlier point, such as --to-time {}",
        Rfc3339(LogTimeMs(first))
    );
    Err(Error::Command(message.into()))
}

/// Whether any group has logged a step of a move since this time.
fn has_move_since(groups: &[&Range], since: LogTimeMs) -> Result<bool, Error> {
    let is_step = |batch: &Batch| {
        let mut names = batch.entries().filter_map(|(_, command)| match command.op {
            Op::Call(call) => call.iter().next(),
            _ => None,
        });
        batch.header().log_time >= since && names.any(|name| name.eq_ignore_ascii_case(b"SHARD"))
    };
    let mut has_step = false;
    for range in groups.iter().filter(|range| range.end().1 >= since) {
        range.read_since(since, None, &mut |batch| {
            has_step = has_step || is_step(batch);
            if has_step { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(has_step)
}
