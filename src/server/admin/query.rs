//! Status queries from the HTTP thread to the reactor. A query sets a flag, which costs the reactor
//! one load per turn, and the reactor never waits for the HTTP thread. One query per topic is
//! outstanding at a time, and its answer is cached briefly, so the reactor's load does not depend
//! on the HTTP request rate.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_core::{ClusterEvent, Node, Refusal};
use kvorum_protocol::NodeId;
use kvorum_replica::snapshots::SnapshotCounts;
use mio::Waker;

use crate::admin::report::Report;
use crate::workers::wal::SyncTimes;
use crate::workers::watchdog::Activity;

/// How long an answer is cached.
pub const CACHE_TTL: Duration = Duration::from_millis(100);

/// How long a request waits for the reactor. Health probes usually time out after one second.
const QUERY_TIMEOUT: Duration = Duration::from_millis(600);

/// The timeout of the readiness check's read.
pub const READ_MAX: Duration = Duration::from_millis(500);

/// Number of cluster events that the status page shows.
const EVENTS_MAX: usize = 50;

/// The kind of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The full status, which also shows that the reactor responds.
    Report = 0,
    /// Whether a linearizable read can be served.
    Read = 1,
}

/// The reactor's answer to a query.
#[derive(Debug)]
enum QueryAnswer {
    /// The status.
    Report(Box<ReactorStatus>),
    /// The result of the read.
    Read(Result<ServedRead, Refusal>),
}

/// The state of the node right after a linearizable read. A status may be from before the node has
/// caught up.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServedRead {
    /// Whether the first build of the search indexes after the start is running.
    pub is_loading_indexes: bool,
}

/// The reason why a node no longer serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownReason {
    /// The node has received a stop signal.
    Stopping,
    /// The node was removed from the cluster.
    Removed,
}

/// The node's status, as the reactor reports it.
#[derive(Debug)]
pub struct ReactorStatus {
    /// The general report.
    pub report: Report,
    /// Snapshot and log statistics.
    pub snapshots: SnapshotCounts,
    /// Leader changes since the process started, including changes to no leader.
    pub leader_changes: u64,
    /// The latest cluster events, oldest first, each with its time in milliseconds since 1970.
    pub events: VecDeque<(u64, ClusterEvent)>,
    /// Why the node no longer serves clients, if so.
    pub ending: Option<ShutdownReason>,
}

/// The handles that the reactor provides when it starts.
struct ReactorHandles {
    waker: Arc<Waker>,
    times: Arc<SyncTimes>,
    activity: Arc<Activity>,
}

#[derive(Default)]
struct Shared {
    /// A bit for each [`Topic`].
    pending: AtomicU8,
    reactor: OnceLock<ReactorHandles>,
}

/// The reactor's side of the channel.
pub struct StatusResponder {
    shared: Arc<Shared>,
    answers: Sender<QueryAnswer>,
    http_waker: Arc<Waker>,
    leader: Option<NodeId>,
    leader_changes: u64,
    events: VecDeque<(u64, ClusterEvent)>,
}

/// The HTTP thread's side of the channel.
pub struct Querier {
    shared: Arc<Shared>,
    answers: Receiver<QueryAnswer>,
    topics: [QueryState; 2],
    /// The last status, and when it arrived.
    pub status: Option<(Instant, Arc<ReactorStatus>)>,
    /// The result of the last read.
    pub read: Result<ServedRead, Refusal>,
}

/// The state of one topic's query.
#[derive(Clone, Copy, Debug, Default)]
struct QueryState {
    /// When the outstanding query was sent.
    sent_at: Option<Instant>,
    /// When the last answer arrived.
    answered_at: Option<Instant>,
}

/// Creates both sides of the channel. `http_waker` wakes the HTTP thread.
pub fn query_channel(http_waker: Arc<Waker>) -> (StatusResponder, Querier) {
    let shared = Arc::new(Shared::default());
    let (sender, answers) = channel();
    let (http_side, topics) = (Arc::clone(&shared), [QueryState::default(); 2]);
    let responder = StatusResponder {
        shared,
        answers: sender,
        http_waker,
        leader: None,
        leader_changes: 0,
        events: VecDeque::new(),
    };
    let read = Ok(ServedRead::default());
    (responder, Querier { shared: http_side, answers, topics, status: None, read })
}

impl StatusResponder {
    /// Announces that the reactor has started and accepts queries.
    pub fn begin(&self, waker: Arc<Waker>, times: Arc<SyncTimes>, activity: Arc<Activity>) {
        // Only the one reactor calls this, once.
        let _ = self.shared.reactor.set(ReactorHandles { waker, times, activity });
    }

    /// Records the current leader, and counts changes.
    #[inline]
    pub fn note_leader(&mut self, leader: Option<NodeId>) {
        if leader != self.leader {
            self.leader_changes += 1;
            self.leader = leader;
        }
    }

    /// Keeps a cluster event for the status page. `at_ms` is in milliseconds since 1970.
    pub fn note_event(&mut self, at_ms: u64, event: ClusterEvent) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((at_ms, event));
    }

    /// Whether a query is pending.
    #[inline]
    pub fn has_query(&self) -> bool {
        self.shared.pending.load(Ordering::Relaxed) != 0
    }

    /// Takes the pending queries, one flag per topic.
    pub fn take(&self) -> [bool; 2] {
        let pending = self.shared.pending.swap(0, Ordering::Acquire);
        [Topic::Report, Topic::Read].map(|topic| pending & 1 << topic as u8 != 0)
    }

    /// Answers the query for the status.
    pub fn send_status(
        &self,
        report: Report,
        snapshots: SnapshotCounts,
        ending: Option<ShutdownReason>,
    ) {
        let (leader_changes, events) = (self.leader_changes, self.events.clone());
        let status = ReactorStatus { report, snapshots, leader_changes, events, ending };
        self.send(QueryAnswer::Report(Box::new(status)));
    }

    /// Answers the query for a linearizable read.
    pub fn send_read(&self, node: &Node, result: Result<(), Refusal>) {
        let is_loading_indexes = node.replicated().is_loading_indexes();
        self.send(QueryAnswer::Read(result.map(|()| ServedRead { is_loading_indexes })));
    }

    fn send(&self, answer: QueryAnswer) {
        // The HTTP thread may have ended.
        let _ = self.answers.send(answer);
        if let Err(error) = self.http_waker.wake() {
            log::error!("cannot wake the HTTP thread: {error}");
        }
    }
}

impl Querier {
    /// Whether the reactor has started.
    pub fn has_started(&self) -> bool {
        self.shared.reactor.get().is_some()
    }

    /// Whether the reactor is executing a long command that makes progress.
    pub fn is_busy(&self) -> bool {
        self.shared.reactor.get().is_some_and(|reactor| reactor.activity.is_busy())
    }

    /// Returns the disk latency statistics.
    pub fn times(&self) -> Option<&SyncTimes> {
        self.shared.reactor.get().map(|reactor| &*reactor.times)
    }

    /// Sends a query, unless an answer is cached or one is outstanding.
    pub fn query(&mut self, topic: Topic, now: Instant) {
        let Some(reactor) = self.shared.reactor.get() else { return };
        let state = &mut self.topics[topic as usize];
        if state.is_fresh(now) || state.sent_at.is_some() {
            return;
        }
        state.sent_at = Some(now);
        self.shared.pending.fetch_or(1 << topic as u8, Ordering::Release);
        if let Err(error) = reactor.waker.wake() {
            log::error!("cannot wake the reactor: {error}");
        }
    }

    /// Receives the reactor's answers.
    pub fn receive(&mut self, now: Instant) {
        while let Ok(answer) = self.answers.try_recv() {
            let topic = match answer {
                QueryAnswer::Report(status) => {
                    self.status = Some((now, Arc::from(status)));
                    Topic::Report
                }
                QueryAnswer::Read(outcome) => {
                    self.read = outcome;
                    Topic::Read
                }
            };
            self.topics[topic as usize] = QueryState { sent_at: None, answered_at: Some(now) };
        }
    }

    /// Returns until when a request must wait for this topic, or `None` if it need not wait.
    pub fn waits_until(&self, topic: Topic, now: Instant) -> Option<Instant> {
        let state = self.topics[topic as usize];
        let until = state.sent_at? + QUERY_TIMEOUT;
        (until > now && !state.is_fresh(now)).then_some(until)
    }

    /// Returns how long a query has been unanswered, if that exceeds `QUERY_TIMEOUT`.
    pub fn silent_for(&self, topic: Topic, now: Instant) -> Option<Duration> {
        let silent_for = now.saturating_duration_since(self.topics[topic as usize].sent_at?);
        (silent_for >= QUERY_TIMEOUT).then_some(silent_for)
    }
}

impl QueryState {
    fn is_fresh(&self, now: Instant) -> bool {
        self.answered_at.is_some_and(|at| now.saturating_duration_since(at) < CACHE_TTL)
    }
}
