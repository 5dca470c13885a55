//! Renews all leases of a client from one thread, which runs only while there are leases.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;
use kvorum_protocol::limits::LEASES_PER_RENEWAL_MAX;

use super::calls::{Calls, wrong_answer};
use super::cluster::Cluster;
use super::error::{Error, ErrorKind};
use super::options::CallOptions;
use super::value::Value;

/// Renewals per TTL, so that two renewals may be lost.
const RENEWAL_PART: u32 = 3;

/// A lease due within its TTL divided by this is renewed early, in the same batch.
const EARLY_PART: u32 = 20;

/// The delay before a failed renewal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The minimum timeout of a renewal; a shorter one could not succeed.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// A callback for a lost lease.
type OnLost = Box<dyn FnOnce() + Send>;

/// The leases of a client.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    state: Mutex<State>,
    /// Signalled when a lease is added or removed.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    leases: Vec<Arc<Held>>,
    /// The renewal thread is running, and will check `leases` before it exits.
    runs: bool,
}

/// A lease that is kept alive.
pub(super) struct Held {
    pub(super) id: LogIndex,
    ttl: Duration,
    /// Whether the lease counts as lost as soon as it may have expired, without confirmation by the
    /// cluster.
    is_strict: bool,
    state: Mutex<HeldState>,
}

struct HeldState {
    /// When the last successful renewal was sent. The cluster's timer starts later.
    renewed_at: Instant,
    renews_at: Instant,
    /// The cluster reported that the lease no longer exists.
    has_ended: bool,
    on_lost: Vec<OnLost>,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lease {} of {:?}", self.id, self.ttl)
    }
}

impl Held {
    /// Creates a lease that was granted to a request sent at `sent_at`.
    pub(super) fn new(id: LogIndex, ttl: Duration, is_strict: bool, sent_at: Instant) -> Held {
        let state = HeldState {
            renewed_at: sent_at,
            renews_at: sent_at + ttl / RENEWAL_PART,
            has_ended: false,
            on_lost: Vec::new(),
        };
        Held { id, ttl, is_strict, state: Mutex::new(state) }
    }

    /// Returns the time for which the lease is guaranteed not to expire.
    pub(super) fn left(&self) -> Duration {
        self.left_of(&self.lock())
    }

    fn left_of(&self, state: &HeldState) -> Duration {
        match state.has_ended {
            true => Duration::ZERO,
            false => (state.renewed_at + self.ttl).saturating_duration_since(Instant::now()),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost_in(&self.lock())
    }

    fn is_lost_in(&self, state: &HeldState) -> bool {
        state.has_ended || (self.is_strict && self.left_of(state).is_zero())
    }

    /// Calls `act` when the lease is lost: at once if it is.
    pub(super) fn on_lost(&self, act: OnLost) {
        let mut state = self.lock();
        if !self.is_lost_in(&state) {
            state.on_lost.push(act);
            return;
        }
        drop(state);
        act();
    }

    /// Runs the callbacks if the lease is lost.
    fn notify_if_lost(&self) {
        let mut state = self.lock();
        if !self.is_lost_in(&state) {
            return;
        }
        let callbacks = std::mem::take(&mut state.on_lost);
        drop(state);
        callbacks.into_iter().for_each(|act| act());
    }

    /// Returns the time of the next renewal or loss notification.
    fn due_at(&self) -> Instant {
        let state = self.lock();
        let end = state.renewed_at + self.ttl;
        let notifies = self.is_strict && !state.on_lost.is_empty();
        if notifies { state.renews_at.min(end) } else { state.renews_at }
    }

    /// Records the result of a renewal sent at `sent_at`.
    fn renewed(&self, sent_at: Instant, has_ended: bool) {
        let mut state = self.lock();
        state.has_ended |= has_ended;
        if !has_ended {
            state.renewed_at = sent_at;
            state.renews_at = sent_at + self.ttl / RENEWAL_PART;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HeldState> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A batch of leases to renew.
struct Round {
    due: Vec<Arc<Held>>,
    /// Short enough not to delay the renewal of other leases.
    timeout: Duration,
}

impl Keeper {
    /// Renews a lease until it expires or is [released](Keeper::let_go).
    pub(super) fn keep(cluster: &Arc<Cluster>, lease: &Arc<Held>) -> Result<(), Error> {
        let keeper = &cluster.keeper;
        let mut state = keeper.lock();
        state.leases.push(Arc::clone(lease));
        if !state.runs {
            let cluster = Arc::clone(cluster);
            let run = move || cluster.keeper.run(&cluster);
            let started = thread::Builder::new().name("kvorum-leases".into()).spawn(run);
            if let Err(error) = started {
                state.leases.pop();
                let words = format!("cannot start the thread that renews leases: {error}");
                return Err(Error::wrong_usage(&words));
            }
            state.runs = true;
        }
        keeper.changed.notify_all();
        Ok(())
    }

    /// Stops renewing a lease. Returns false if it was not being renewed.
    pub(super) fn let_go(&self, id: LogIndex) -> bool {
        let mut state = self.lock();
        let before = state.leases.len();
        state.leases.retain(|lease| lease.id != id);
        self.changed.notify_all();
        state.leases.len() < before
    }

    /// Stops renewing all leases and returns their ids.
    pub(super) fn let_all_go(&self) -> Vec<LogIndex> {
        let leases = std::mem::take(&mut self.lock().leases);
        self.changed.notify_all();
        leases.into_iter().map(|lease| lease.id).collect()
    }

    fn run(&self, cluster: &Cluster) {
        while let Some(Round { due, timeout }) = self.next_round() {
            for part in due.chunks(LEASES_PER_RENEWAL_MAX) {
                renew(cluster, part, timeout);
            }
            due.iter().for_each(|lease| lease.notify_if_lost());
            self.lock().leases.retain(|lease| !lease.lock().has_ended);
        }
    }

    /// Waits until a lease is due. Returns `None` when no leases remain.
    fn next_round(&self) -> Option<Round> {
        let mut state = self.lock();
        loop {
            let now = Instant::now();
            let Some(next) = state.leases.iter().map(|lease| lease.due_at()).min() else {
                state.runs = false;
                return None;
            };
            if next <= now {
                let shortest = state.leases.iter().map(|lease| lease.ttl).min()?;
                let is_due = |lease: &&Arc<Held>| lease.due_at() <= now + lease.ttl / EARLY_PART;
                let due = state.leases.iter().filter(is_due).cloned().collect();
                return Some(Round { due, timeout: shortest / RENEWAL_PART });
            }
            let waited = self.changed.wait_timeout(state, next - now);
            (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Renews these leases in one request.
fn renew(cluster: &Cluster, leases: &[Arc<Held>], timeout: Duration) {
    let sent_at = Instant::now();
    // Return by the earliest expiry, so that loss callbacks run on time.
    let ends = leases.iter().map(|lease| lease.left()).filter(|left| !left.is_zero());
    let timeout = ends.fold(timeout, Duration::min).max(TIMEOUT_MIN);
    let options = CallOptions { timeout: Some(timeout), ..CallOptions::default() };
    match renewed(&Calls { cluster, options }, leases) {
        Ok(alive) => {
            leases.iter().zip(alive).for_each(|(lease, alive)| lease.renewed(sent_at, !alive));
        }
        Err(_) => leases.iter().for_each(|lease| {
            lease.lock().renews_at = Instant::now() + RETRY_PAUSE;
        }),
    }
}

/// Sends `LEASE KEEPALIVE` and returns which of the leases still exist.
fn renewed(calls: &Calls<'_>, leases: &[Arc<Held>]) -> Result<Vec<bool>, Error> {
    let ids = leases.iter().map(|lease| lease.id.to_string());
    let words: Vec<String> =
        ["LEASE", "KEEPALIVE"].map(String::from).into_iter().chain(ids).collect();
    match calls.command(&words)? {
        Value::Array(left) if left.len() == leases.len() => {
            Ok(left.iter().map(|left| *left != Value::Integer(0)).collect())
        }
        _ => Err(wrong_answer(ErrorKind::OutcomeUnknown)),
    }
}
