//! Measures how far the target is behind the source, and decides when it is safe to switch.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::Context;
use super::shard::Progress;
use crate::redis::Error;
use crate::redis::connection::{Connection, Info, STALE_AFTER};
use crate::redis::topology::Shard;

/// It is safe to switch when the source has had no writes for this long.
const IDLE_MIN: Duration = Duration::from_secs(2);

/// A source that does not report its offset within this time counts as disconnected.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The stream of an idle source grows by less than this between two measurements: by `PING`, and by
/// the announcements of Sentinels.
const IDLE_BYTES_MAX: u64 = 4 << 10;

/// The state of an import, in ascending order. That of a cluster is the lowest of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Slots have moved between the shards of the source, so keys are missing.
    Resharding,
    /// The source is not connected.
    Connecting,
    /// The snapshot is being copied.
    Copying,
    /// The source is a replica that receives nothing from its primary, so it may lack writes.
    Stale,
    /// The target lacks writes that the source had at the previous measurement.
    CatchingUp,
    /// The target keeps up with the source, which still takes writes.
    InSync,
    /// The target has all writes, and the source has taken none recently. It always follows
    /// [`Phase::InSync`], because scripts wait for that line.
    SafeToSwitch,
}

/// One measurement, summed over the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The state.
    pub phase: Phase,
    /// Whether each shard has been copied completely.
    pub is_copied: bool,
    /// The keys copied from snapshots.
    pub keys: u64,
    /// The commands taken from the stream.
    pub commands: u64,
    /// The bytes of the stream that are not committed.
    pub lag_bytes: u64,
}

#[derive(Default)]
struct Probe {
    connection: Option<Connection>,
    /// The source's offset at the previous measurement.
    previous: Option<u64>,
    measured_at: Option<Instant>,
    /// A time after which the source's offset has grown.
    grown_after: Option<Instant>,
    is_primary: bool,
}

pub(super) struct Monitor<'a> {
    context: &'a Context<'a>,
    progress: &'a [Progress],
    probes: Vec<Probe>,
    writes: u64,
    written_at: Instant,
    was_in_sync: bool,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(context: &'a Context<'a>, progress: &'a [Progress]) -> Monitor<'a> {
        let probes = progress.iter().map(|_| Probe::default()).collect();
        let written_at = Instant::now();
        Monitor { context, progress, probes, writes: 0, written_at, was_in_sync: false }
    }

    pub(super) fn measure(&mut self) -> Status {
        let (mut phase, mut lag_bytes) = (Phase::SafeToSwitch, 0_u64);
        let shards = self.context.topology.shards.iter().zip(self.progress);
        for ((shard, progress), probe) in shards.zip(&mut self.probes) {
            let measured = probe.measure(self.context, shard, progress).unwrap_or_else(|_| {
                *probe = Probe::default();
                (Phase::Connecting, 0)
            });
            phase = phase.min(measured.0);
            lag_bytes = lag_bytes.saturating_add(measured.1);
        }
        let sum = |counter: fn(&Progress) -> &AtomicU64| {
            self.progress.iter().map(|progress| counter(progress).load(Relaxed)).sum()
        };
        let (keys, commands, writes) =
            (sum(|it| &it.keys), sum(|it| &it.commands), sum(|it| &it.writes));
        if writes != self.writes || phase < Phase::InSync {
            self.writes = writes;
            self.written_at = Instant::now();
        }
        if !self.was_in_sync || !self.is_current_at(self.written_at + IDLE_MIN) {
            phase = phase.min(Phase::InSync);
        }
        self.was_in_sync = phase >= Phase::InSync;
        let is_copied = self.progress.iter().all(|it| it.link().committed.is_some());
        Status { phase, is_copied, keys, commands, lag_bytes }
    }

    /// Returns whether the measurements cover the writes up to this time. A replica that is cut off
    /// has no writes either, so it must have received something later, if only a `PING`.
    pub(super) fn is_current_at(&self, time: Instant) -> bool {
        let covered = |it: &Probe| if it.is_primary { it.measured_at } else { it.grown_after };
        self.probes.iter().all(|probe| Some(time) <= covered(probe))
    }
}

impl Probe {
    /// Returns the highest phase that the shard allows, and its lag.
    fn measure(
        &mut self,
        context: &Context<'_>,
        shard: &Shard,
        progress: &Progress,
    ) -> Result<(Phase, u64), Error> {
        let attached = progress.link().address.clone();
        let address = attached.as_ref().unwrap_or(&shard.address);
        let connection = match self.connection.take().filter(|it| it.address == *address) {
            Some(connection) => connection,
            None => context.source.connect(address, &context.halt)?,
        };
        let connection = self.connection.insert(connection);
        connection.set_silence_max(REPLY_TIMEOUT);
        if context.topology.has_moved(&shard.slots, connection)? {
            return Ok((Phase::Resharding, 0));
        }
        let earlier = self.measured_at.replace(Instant::now());
        let info = connection.info("default")?;
        self.is_primary = match &info {
            Some(info) => info.is_primary(),
            None => connection.hello("role")?.is_some_and(|role| role == b"master"),
        };
        let number = |name| info.as_ref()?.number(name);
        progress.link().is_shutting_down = number("shutdown_in_milliseconds").is_some();
        let link = progress.link().clone();
        let previous = self.previous.take();
        let (Some(_), Some(committed)) = (&link.address, link.committed) else {
            return Ok((
                if link.address.is_some() { Phase::Copying } else { Phase::Connecting },
                0,
            ));
        };
        // Without INFO, only the bytes that have arrived are known.
        let offset = number("master_repl_offset").unwrap_or(committed.saturating_add(link.spooled));
        self.previous = Some(offset);
        if previous.is_some_and(|previous| previous < offset) {
            self.grown_after = earlier;
        }
        let is_silent = || self.grown_after.is_none_or(|at| at.elapsed() >= STALE_AFTER);
        let phase = if !self.is_primary && info.as_ref().map_or_else(is_silent, Info::is_stale) {
            Phase::Stale
        } else if committed < previous.unwrap_or(offset) {
            Phase::CatchingUp
        } else if offset.saturating_sub(committed) > IDLE_BYTES_MAX {
            Phase::InSync
        } else {
            Phase::SafeToSwitch
        };
        Ok((phase, offset.saturating_sub(committed)))
    }
}
