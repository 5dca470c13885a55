//! Schedules the lease renewals of a client on one thread, which runs only while there are leases.
//!
//! In a sharded store, a lease takes only the keys of one slot. One [`Held`] then has a grant for
//! each slot. Its grants are renewed in the same round, and if one ends, the others are revoked.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::slot_of_lease;

use super::error::Error;

/// Renewals per TTL, so that two renewals may be lost.
const RENEWAL_PART: u32 = 3;

/// A lease due within its TTL divided by this is renewed early, in the same batch.
const EARLY_PART: u32 = 20;

/// The delay before a failed renewal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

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
    /// The id of the first grant.
    pub(super) id: LogIndex,
    pub(super) ttl: Duration,
    /// Whether the lease counts as lost as soon as it may have expired, without confirmation by the
    /// cluster.
    is_strict: bool,
    state: Mutex<HeldState>,
}

struct HeldState {
    /// The grants by slot. There is at least one.
    grants: BTreeMap<Option<u16>, Grant>,
    renews_at: Instant,
    /// The cluster reported that a grant no longer exists.
    has_ended: bool,
    on_lost: Vec<OnLost>,
}

/// One lease of the servers.
struct Grant {
    id: LogIndex,
    /// When the last successful renewal was sent. The cluster's timer starts later.
    renewed_at: Instant,
}

impl HeldState {
    /// Returns the time up to which all grants are renewed.
    fn renewed_at(&self) -> Instant {
        self.grants.values().map(|grant| grant.renewed_at).min().expect("there is a grant")
    }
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
            grants: [(slot_of_lease(id), Grant { id, renewed_at: sent_at })].into(),
            renews_at: sent_at + ttl / RENEWAL_PART,
            has_ended: false,
            on_lost: Vec::new(),
        };
        Held { id, ttl, is_strict, state: Mutex::new(state) }
    }

    /// Returns the grant for the keys of a slot.
    pub(super) fn grant_for(&self, slot: u16) -> Option<LogIndex> {
        self.lock().grants.get(&Some(slot)).map(|grant| grant.id)
    }

    /// Adds the grant of a request sent at `sent_at`, and returns its id. If another thread has
    /// added one for the slot meanwhile, returns that one and lets the new one expire.
    pub(super) fn add(&self, id: LogIndex, sent_at: Instant) -> LogIndex {
        self.lock().grants.entry(slot_of_lease(id)).or_insert(Grant { id, renewed_at: sent_at }).id
    }

    /// Returns the ids of all grants.
    pub(super) fn ids(&self) -> Vec<LogIndex> {
        self.lock().grants.values().map(|grant| grant.id).collect()
    }

    /// Returns the time for which the lease is guaranteed not to expire.
    pub(super) fn left(&self) -> Duration {
        self.left_of(&self.lock())
    }

    fn left_of(&self, state: &HeldState) -> Duration {
        match state.has_ended {
            true => Duration::ZERO,
            false => (state.renewed_at() + self.ttl).saturating_duration_since(Instant::now()),
        }
    }

    /// Whether the cluster reported that a grant no longer exists.
    pub(super) fn has_ended(&self) -> bool {
        self.lock().has_ended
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
    pub(super) fn notify_if_lost(&self) {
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
        let end = state.renewed_at() + self.ttl;
        let notifies = self.is_strict && !state.on_lost.is_empty();
        if notifies { state.renews_at.min(end) } else { state.renews_at }
    }

    /// Records the result of a grant's renewal that was sent at `sent_at`.
    pub(super) fn renewed(&self, id: LogIndex, sent_at: Instant, has_ended: bool) {
        let mut state = self.lock();
        state.has_ended |= has_ended;
        if !has_ended {
            state.grants.insert(slot_of_lease(id), Grant { id, renewed_at: sent_at });
        }
    }

    /// Sets the time of the next renewal, after a round that began at `sent_at`.
    pub(super) fn schedule(&self, sent_at: Instant) {
        let mut state = self.lock();
        state.renews_at = match state.renewed_at() >= sent_at {
            true => sent_at + self.ttl / RENEWAL_PART,
            false => Instant::now() + RETRY_PAUSE,
        };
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
    /// Starts the thread if necessary, which passes each round and its timeout to `renew`.
    pub(super) fn keep(
        self: &Arc<Keeper>,
        lease: &Arc<Held>,
        renew: impl Fn(&[Arc<Held>], Duration) + Send + 'static,
    ) -> Result<(), Error> {
        let mut state = self.lock();
        state.leases.push(Arc::clone(lease));
        if !state.runs {
            let keeper = Arc::clone(self);
            let run = move || keeper.run(renew);
            let started = thread::Builder::new().name("kvorum-leases".into()).spawn(run);
            if let Err(error) = started {
                state.leases.pop();
                let words = format!("cannot start the thread that renews leases: {error}");
                return Err(Error::wrong_usage(&words));
            }
            state.runs = true;
        }
        self.changed.notify_all();
        Ok(())
    }

    /// Returns the lease with this id, if it is being renewed.
    pub(super) fn find(&self, id: LogIndex) -> Option<Arc<Held>> {
        self.lock().leases.iter().find(|lease| lease.id == id).cloned()
    }

    /// Stops renewing a lease. Returns false if it was not being renewed.
    pub(super) fn let_go(&self, id: LogIndex) -> bool {
        let mut state = self.lock();
        let before = state.leases.len();
        state.leases.retain(|lease| lease.id != id);
        self.changed.notify_all();
        state.leases.len() < before
    }

    /// Stops renewing all leases and returns the grant ids of each.
    pub(super) fn let_all_go(&self) -> Vec<Vec<LogIndex>> {
        let leases = std::mem::take(&mut self.lock().leases);
        self.changed.notify_all();
        leases.iter().map(|lease| lease.ids()).collect()
    }

    fn run(&self, renew: impl Fn(&[Arc<Held>], Duration)) {
        while let Some(Round { due, timeout }) = self.next_round() {
            renew(&due, timeout);
            self.lock().leases.retain(|lease| !lease.has_ended());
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
