//! Runs the HTTP, TCP and gRPC checks of the catalog, on one member.
//!
//! [`Checks`] schedules them in the reactor, and turns changes of status into entries. The thread
//! of the `prober` drives each `attempt` on a non-blocking socket, and the `resolver` looks up
//! names.
//!
//! Each result is compared with the stored status, so the next attempt repairs a lost entry, and
//! another member can take over at any time.

mod attempt;
mod prober;
mod resolver;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvorum_consul::probe::Verdict;
use kvorum_core::{Instant, Node};
use kvorum_protocol::command::Call;
use kvorum_protocol::{LogIndex, NodeId};
use kvorum_state::consul::{Action, Change, Check, Probe, Status, Update, Versioned};
use prost::Message as _;
use rustix::process::{Resource, getrlimit};

use super::queue::Queue;
use super::scope::Shared;
use crate::service::{Host, ServiceReport, monotonic};
use prober::{Finished, Job, Key, Prober};

/// The most descriptors of checks. A fifth is for name lookups, and the rest for connections.
const DESCRIPTORS_MAX: usize = 2560;

/// The interval at which the reactor collects results while attempts are in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The interval at which a member reviews whether it must run the checks. Heartbeats wake a
/// follower, so this needs no timer.
const REVIEW_INTERVAL: Duration = Duration::from_millis(200);

/// A member that takes over spreads the first attempts over their interval, but no longer than
/// this.
const SPREAD_MAX: Duration = Duration::from_secs(30);

/// The delay after a failure of this member.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The longest delay of a new output. Each stored one wakes the watchers of its service, so the
/// delay doubles while every result has another output, such as one with a timestamp.
const OUTPUT_DELAY_MAX: Duration = Duration::from_mins(1);

const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Returns the number of descriptors to reserve for checks: at most a quarter of the hard limit.
pub fn descriptors() -> usize {
    let limit = getrlimit(Resource::Nofile).maximum.and_then(|it| usize::try_from(it).ok());
    DESCRIPTORS_MAX.min(limit.unwrap_or(usize::MAX) / 4)
}

/// The local state of one definition of a check.
struct Task {
    probe: Arc<Probe>,
    /// The version that has created the check.
    created: u64,
    start_at: Instant,
    /// Whether its last attempt has timed out.
    is_slow: bool,
    /// The last output, the earliest time at which another one is stored, and the next delay.
    output: String,
    output_at: Instant,
    output_delay: Duration,
    /// Whether the last result is a failure, and the number of such results in a row.
    streak: (bool, u32),
}

impl Task {
    /// Counts a result, and returns the status with which the catalog must store it, if any.
    fn count(&mut self, now: Instant, verdict: &Verdict, stored: &Check) -> Option<Status> {
        let has_failed = verdict.status == Status::Critical;
        let earlier = if self.streak.0 == has_failed { self.streak.1 } else { 0 };
        self.streak = (has_failed, earlier.saturating_add(1));
        let (probe, streak) = (&self.probe, self.streak.1);
        let may_warn = stored.status() != Status::Critical && probe.failures_before_warning > 0;
        let status = match has_failed {
            _ if verdict.status == stored.status() => verdict.status,
            true if streak >= probe.failures_before_critical => Status::Critical,
            true if may_warn && streak >= probe.failures_before_warning => Status::Warning,
            false if streak >= probe.successes_before_passing => verdict.status,
            _ => return None,
        };
        let output = stored.shorten(&verdict.output);
        if std::mem::replace(&mut self.output, output.to_owned()) == output {
            self.output_at = Instant::default();
            self.output_delay = Duration::ZERO;
        }
        if status == stored.status() && (output == stored.output || now < self.output_at) {
            return None;
        }
        self.output_at = now.after(self.output_delay);
        self.output_delay = (2 * self.output_delay).clamp(Duration::from_secs(1), OUTPUT_DELAY_MAX);
        Some(status)
    }
}

/// The schedule. It is empty while another member runs the checks.
#[derive(Default)]
pub struct Checks {
    pub is_running: bool,
    /// The leader at the last review of `is_running`.
    leader: Option<NodeId>,
    review_at: Instant,
    /// The entry that the tasks correspond to.
    followed: Option<LogIndex>,
    tasks: BTreeMap<Key, Task>,
    /// The tasks that are not in flight, by [`Task::is_slow`].
    waiting: [BTreeSet<(Instant, Key)>; 2],
    prober: Option<Prober>,
    /// The number of results, by status.
    results: [u64; 3],
    warn_at: Instant,
}

impl Checks {
    /// Stores the results that have arrived, and starts the attempts whose time has come.
    pub fn advance(&mut self, host: &mut Host<'_>, shared: &mut Shared) {
        let (now, leader) = (host.now(), host.node().leader());
        if leader != self.leader || now >= self.review_at {
            self.leader = leader;
            self.review_at = now.after(REVIEW_INTERVAL);
            self.is_running = host.runs_consul_checks();
            if !self.is_running {
                self.followed = None;
                self.tasks = BTreeMap::new();
                self.waiting = Default::default();
            }
        }
        self.follow(host.node());
        while host.node().replicated().is_readable()
            && let Some(finished) = self.prober.as_mut().and_then(Prober::take)
        {
            self.finish(host, &mut shared.queue, finished);
        }
        while let Some((_, key)) = self.next().filter(|(at, _)| *at <= now).cloned() {
            let Task { ref probe, start_at, is_slow, .. } = self.tasks[&key];
            self.waiting[usize::from(is_slow)].remove(&(start_at, key.clone()));
            let is_local = host.node().raft().membership().is_alone()
                && probe.source.parse() == Ok(shared.settings.address);
            let job = Job { key, probe: Arc::clone(probe), is_local, is_slow };
            if let Err(error) = self.submit(job.clone(), shared) {
                self.finish(host, &mut shared.queue, (job, Err(error)));
            }
        }
    }

    /// Updates the tasks after changes of the catalog.
    pub fn follow(&mut self, node: &Node) {
        if !self.is_running
            || self.followed == Some(node.applied())
            || !node.replicated().is_readable()
        {
            return;
        }
        let (registry, mut keys) = (&node.store().registry, Vec::new());
        match self.followed.replace(node.applied()).and_then(|it| registry.changes_after(it)) {
            Some(changes) => keys.extend(changes.filter_map(|(_, change)| match change {
                Change::Check(node, id) => Some((node.clone(), id.clone())),
                _ => None,
            })),
            None => {
                let probed = registry.all::<Check>().filter(|it| it.probe.is_some());
                keys.extend(probed.map(|it| (it.node.clone(), it.id.clone())));
                keys.extend(self.tasks.keys().cloned());
            }
        }
        for key in keys {
            self.define(registry.get(&key.0, &key.1), key);
        }
    }

    /// Replaces a task, unless its definition is unchanged.
    fn define(&mut self, check: Option<Versioned<&Check>>, key: Key) {
        let definition = check.and_then(|it| Some((it.record.probe.as_ref()?, it.created)));
        if definition == self.tasks.get(&key).map(|it| (&*it.probe, it.created)) {
            return;
        }
        let old = self.tasks.remove(&key);
        if let Some(old) = &old {
            self.waiting[usize::from(old.is_slow)].remove(&(old.start_at, key.clone()));
        }
        let Some((probe, created)) = definition else { return };
        let is_redefined = old.is_some();
        let spread = match is_redefined || check.is_some_and(|it| it.output.is_empty()) {
            true => Duration::ZERO,
            false => Duration::from_millis(probe.interval_ms).min(SPREAD_MAX),
        };
        let start_at = monotonic().after(spread.mul_f64(rand::random()));
        let (probe, is_slow, streak) = (Arc::new(probe.clone()), false, (false, 0));
        self.waiting[usize::from(is_slow)].insert((start_at, key.clone()));
        let (output, output_at, output_delay) = Default::default();
        let task =
            Task { probe, created, start_at, is_slow, output, output_at, output_delay, streak };
        self.tasks.insert(key, task);
    }

    /// Returns the earliest waiting task for which the prober has capacity.
    fn next(&self) -> Option<&(Instant, Key)> {
        let first = |is_slow| {
            let first = self.waiting[usize::from(is_slow)].first();
            first.filter(|_| self.prober.as_ref().is_none_or(|it| it.admits(is_slow)))
        };
        [false, true].into_iter().filter_map(first).min()
    }

    fn submit(&mut self, job: Job, shared: &Shared) -> io::Result<()> {
        let prober = match &mut self.prober {
            Some(prober) => prober,
            none => none.insert(Prober::start(&shared.settings.check_networks, descriptors())?),
        };
        prober.submit(job)
    }

    /// Reports a result and schedules the next attempt, unless the definition has changed.
    fn finish(&mut self, host: &mut Host<'_>, queue: &mut Queue, (job, result): Finished) {
        let task = self.tasks.get_mut(&job.key).filter(|it| Arc::ptr_eq(&it.probe, &job.probe));
        let Some(task) = task else { return };
        let (mut delay, (node, id)) =
            (Duration::from_millis(job.probe.interval_ms), job.key.clone());
        match result {
            Ok(verdict) => {
                self.results[verdict.status as usize] += 1;
                if let Some(stored) = host.node().store().registry.get::<Check>(&node, &id)
                    && let Some(status) = task.count(host.now(), &verdict, &stored)
                {
                    let (action, status) = (Action::Report.into(), status.into());
                    let (output, version) = (verdict.output, stored.modified);
                    let update =
                        Update { action, node, id, status, output, version, ..Update::default() };
                    let call =
                        Call::encode_consul(&[b"CATALOG", b"UPDATE", &update.encode_to_vec()]);
                    if queue.write(host, None, Call::trusted(&call), None) != Ok(true) {
                        delay = RETRY_DELAY;
                    }
                }
            }
            Err(error) => {
                delay = RETRY_DELAY;
                if host.now() >= self.warn_at {
                    self.warn_at = host.now().after(WARNING_INTERVAL);
                    log::warn!(
                        "cannot run the check {id:?}, which keeps its status: {error}; check this \
                         node's load, name servers and limit of open files"
                    );
                }
            }
        }
        task.start_at = host.now().after(delay);
        task.is_slow = job.is_slow;
        self.waiting[usize::from(task.is_slow)].insert((task.start_at, job.key));
    }

    /// Returns when [`advance`](Checks::advance) has work.
    pub fn deadline(&self) -> Instant {
        match self.prober.as_ref().is_some_and(Prober::is_busy) {
            true => monotonic().after(POLL_INTERVAL),
            false => self.next().map_or(Instant::NEVER, |(at, _)| *at),
        }
    }

    pub fn report(&self, report: &mut ServiceReport) {
        for (status, count) in Status::ALL.into_iter().zip(self.results) {
            let labels = format!("status=\"{}\"", status.name());
            report.samples.push(("kvorum_consul_probes_total", labels, count.into()));
        }
    }
}
