//! The metrics of a sharded store.

use kvorum_protocol::shards::{Departure, Map, Progress, ROOT, Status};

use super::table::gauge;
use super::{Metric, Source};

impl Source<'_> {
    /// Yields the node's report on its store, if it is sharded.
    fn shards(&self) -> impl Iterator<Item = &Status> {
        self.view.status().into_iter().flat_map(|status| &status.report.shards)
    }

    fn map(&self) -> impl Iterator<Item = &Map> {
        self.shards().flat_map(|shards| &shards.map)
    }

    /// Yields the move from this group, and its age in milliseconds.
    fn departure(&self) -> impl Iterator<Item = (&Departure, u64)> {
        self.shards().filter_map(|shards| {
            let departure = shards.departure.as_ref()?;
            Some((departure, shards.time_ms.saturating_sub(departure.started_ms)))
        })
    }

    fn progress(&self) -> impl Iterator<Item = &Progress> {
        self.shards().flat_map(|shards| &shards.progress)
    }
}

pub const SHARDS: [Metric; 9] = [
    gauge(
        "kvorum_shard_group",
        "Number of this node's group. Like all shard metrics, absent unless the store is sharded.",
        |source, out| source.map().for_each(|map| out.one(map.own)),
    ),
    gauge("kvorum_shard_groups", "Groups in the store.", |source, out| {
        source.map().for_each(|map| out.one(map.groups.len()));
    }),
    gauge("kvorum_shard_slots", "Slots that this node's group owns.", |source, out| {
        source.map().for_each(|map| out.one(map.slots_of(map.own).len()));
    }),
    gauge("kvorum_shard_moves", "Moves that are waiting or running. Root only.", |source, out| {
        for shards in source.shards().filter(|it| it.map.iter().any(|map| map.own == ROOT)) {
            out.one(shards.schedule.moves.iter().filter(|order| order.is_open()).count());
        }
    }),
    gauge(
        "kvorum_shard_move_phase",
        "Always 1. The label is the phase of the move from this group: copying, fenced, given or \
         aborted. Like all move metrics, absent without a move.",
        |source, out| {
            source.departure().for_each(|(it, _)| out.labeled("phase", it.phase().word(), 1));
        },
    ),
    gauge("kvorum_shard_move_age_seconds", "Time since the move started.", |source, out| {
        source.departure().for_each(|(_, age_ms)| out.one(age_ms as f64 / 1e3));
    }),
    gauge(
        "kvorum_shard_move_sent_bytes",
        "Bytes that the target has acknowledged in the current attempt. Leader only.",
        |source, out| source.progress().for_each(|progress| out.one(progress.sent_bytes)),
    ),
    gauge(
        "kvorum_shard_move_backlog_keys",
        "Changed keys that the move has yet to resend. Leader only.",
        |source, out| source.progress().for_each(|progress| out.one(progress.backlog)),
    ),
    gauge(
        "kvorum_shard_move_waiting",
        "Whether the move waits, for example for its target. Leader only.",
        |source, out| source.progress().for_each(|it| out.one(u8::from(it.waits_for.is_some()))),
    ),
];
