//! Samples of the last hour, for the status page's charts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::query::ReactorStatus;
use crate::stats::histogram::Histogram;
use crate::stats::latencies::Group;

/// How often a sample is taken.
pub const STEP: Duration = Duration::from_secs(5);

/// One hour of samples.
const SAMPLES_MAX: usize = 720;

/// The columns of a sample.
const COLUMNS: [&str; 13] = [
    "at",
    "reads",
    "writes",
    "scripts",
    "others",
    "read_p99",
    "write_p50",
    "write_p99",
    "sync_p99",
    "memory",
    "lag",
    "hit_percent",
    "cold_read_p99",
];

type Sample = [f64; COLUMNS.len()];

/// The cumulative counters at one moment.
#[derive(Clone)]
pub struct Reading {
    /// The monotonic time.
    pub at: Instant,
    /// The wall-clock time, in seconds since 1970.
    pub unix_s: u64,
    /// The reactor's status.
    pub status: Arc<ReactorStatus>,
    /// The cumulative sync latencies.
    pub syncs: Histogram,
}

/// The samples, and the baseline for the next one.
#[derive(Default)]
pub struct History {
    samples: VecDeque<Sample>,
    /// The counters at the last two samples.
    last: VecDeque<Reading>,
    /// The last log index and the appended bytes at each sample, to estimate lag in bytes.
    lengths: VecDeque<(u64, u64)>,
}

impl History {
    /// When the next sample is due.
    pub fn due(&self) -> Option<Instant> {
        self.last.back().map(|last| last.at + STEP)
    }

    /// Takes a sample.
    pub fn add(&mut self, now: Reading) {
        if let Some(before) = self.last.back() {
            self.samples.push_back(sample(before, &now));
        }
        self.lengths
            .push_back((now.status.report.node.last.0, now.status.snapshots.appended_bytes));
        self.last.push_back(now);
        if self.last.len() > 2 {
            self.last.pop_front();
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
            self.lengths.pop_front();
        }
    }

    /// Returns a sample from a recent moment to `now`. It spans several seconds, to smooth the
    /// figures.
    pub fn recent(&self, now: &Reading) -> Value {
        let before = self.last.front().filter(|before| before.at < now.at);
        before.map_or(Value::Null, |before| row(&sample(before, now)))
    }

    /// Estimates the bytes of log after `index`.
    pub fn bytes_after(&self, index: u64, now: &ReactorStatus) -> u64 {
        let (last, written) = (now.report.node.last.0, now.snapshots.appended_bytes);
        if index >= last {
            return 0;
        }
        // Interpolate between the two surrounding samples. An older index counts as the whole log.
        let at = self.lengths.partition_point(|(last, _)| *last <= index);
        let (low, low_bytes) = match at.checked_sub(1) {
            Some(before) => self.lengths[before],
            None => return written,
        };
        let (high, high_bytes) = self.lengths.get(at).copied().unwrap_or((last, written));
        let (entries, bytes) = (high.saturating_sub(low).max(1), high_bytes - low_bytes);
        let offset =
            u128::from(bytes) * u128::from(index.saturating_sub(low)) / u128::from(entries);
        written.saturating_sub(low_bytes + u64::try_from(offset).unwrap_or(u64::MAX))
    }

    /// Returns the column names and one row per sample.
    pub fn json(&self) -> Value {
        let rows: Vec<Value> = self.samples.iter().map(row).collect();
        json!({ "step": STEP.as_secs(), "columns": COLUMNS, "rows": rows })
    }

    /// Returns the latest sample.
    pub fn last_row(&self) -> Value {
        self.samples.back().map_or(Value::Null, row)
    }
}

/// Rounds a sample to the precision that the page shows.
fn row(sample: &Sample) -> Value {
    sample.iter().map(|value| json!((value * 10.0).round() / 10.0)).collect()
}

/// Computes a sample: rates per second, latencies in microseconds, sizes in bytes, lag in entries.
fn sample(before: &Reading, now: &Reading) -> Sample {
    let seconds = now.at.duration_since(before.at).as_secs_f64().max(0.001);
    let groups = Group::ALL.map(|group| {
        let of = |reading: &Reading| reading.status.report.latencies.groups[group as usize];
        of(now).since(&of(before))
    });
    let [reads, writes, scripts, others] = groups.map(|group| group.count() as f64 / seconds);
    let [read, write, ..] = groups;
    let quantile = |histogram: &Histogram, part| histogram.quantile_us(part).unwrap_or_default();
    let report = &now.status.report;
    let memory: u64 = report.memory.iter().map(|(_, bytes)| bytes).sum();
    let memory = memory.saturating_sub(report.tiering.map_or(0, |it| it.tier.cold_bytes as u64));
    let tiering = report.tiering.as_ref().zip(before.status.report.tiering.as_ref());
    let replicas = report.members.iter().filter_map(|member| member.copy);
    let lag = replicas.map(|replica| report.node.last.0.saturating_sub(replica.durable)).max();
    let lag = lag.unwrap_or(report.node.committed.0.saturating_sub(report.node.applied.0));
    [
        now.unix_s as f64,
        reads,
        writes,
        scripts,
        others,
        quantile(&read, 0.99),
        quantile(&write, 0.5),
        quantile(&write, 0.99),
        quantile(&now.syncs.since(&before.syncs), 0.99),
        memory as f64,
        lag as f64,
        tiering.map_or(100.0, |(now, before)| 100.0 * now.hit_rate(Some(before))),
        tiering
            .map_or(0.0, |(now, before)| quantile(&now.read_times.since(&before.read_times), 0.99)),
    ]
}
