//! A pool of connections to one server, shared by all threads.
//!
//! - A call takes an idle connection, or opens one if the pool is below its maximum, or else shares
//!   the least loaded one. Requests carry ids, so any number of calls can share a connection,
//!   and a slow one does not block the others.
//! - The pool never hands out a broken connection, or one that the server closed while it was idle.
//!   Connections that stay idle for too long are closed.
//! - A server that owes a reply and is silent for a second counts as dead, and all calls on that
//!   connection fail at once. Large requests extend that time.
//! - If another connection cannot be opened, calls share the existing ones, and the pool retries
//!   later. Calls waiting for a first connection that fails get its error and do not retry.
//! - Every wait ends at the call's deadline.

mod link;
mod waiting;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use link::{Answer, Call, Miss};

use super::failure::Failure;
use super::greeting::Home;
use link::Link;

/// A connection used this recently is reused without a liveness check.
const LOOK_AFTER: Duration = Duration::from_millis(5);

/// The number of sweeps for idle connections per idle timeout.
const SWEEPS_PER_TIMEOUT: u32 = 4;

/// The delay before opening an additional connection after a failure.
const OPEN_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The connections to one server.
#[derive(Debug)]
pub struct Pool {
    address: String,
    home: Home,
    connections_max: usize,
    idle_timeout: Duration,
    state: Mutex<State>,
    /// Signalled when a connection attempt succeeds or fails.
    opened: Condvar,
}

#[derive(Debug, Default)]
struct State {
    links: Vec<Arc<Link>>,
    /// How many are being opened.
    opening: usize,
    /// The number of failed connection attempts, and the time and cause of the last.
    failures: u64,
    failed: Option<(Instant, Failure)>,
    swept_at: Option<Instant>,
}

impl Pool {
    /// Creates an empty pool for `HOST:PORT` with up to `connections_max` connections, at least
    /// one. CAVEAT: [retired](Taken::retire) connections that are still in use do not count towards
    /// the limit. The server must belong to `home`'s cluster.
    pub(super) fn new(
        address: &str,
        home: &Home,
        connections_max: usize,
        idle_timeout: Duration,
    ) -> Pool {
        Pool {
            address: address.to_owned(),
            home: home.clone(),
            connections_max: connections_max.max(1),
            idle_timeout,
            state: Mutex::default(),
            opened: Condvar::new(),
        }
    }

    /// The server.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// How many connections there are.
    #[cfg(test)]
    fn connections(&self) -> usize {
        self.lock().links.iter().filter(|link| link.is_of_use()).count()
    }

    /// Borrows a connection until the result is dropped. `now` is the current time.
    ///
    /// # Errors
    /// No connection could be opened by the deadline.
    pub fn take(&self, now: Instant, deadline: Instant) -> Result<Taken, Failure> {
        let mut state = self.lock();
        let failures = state.failures;
        loop {
            state.links.retain(|link| link.is_of_use());
            self.sweep(&mut state, now);
            if let Some(taken) = take_idle(&mut state, now) {
                return Ok(taken);
            }
            if let Some((failed_at, failure)) = &state.failed {
                let is_recent = now < *failed_at + OPEN_AGAIN_AFTER;
                if let Some(taken) = share(&state).filter(|_| is_recent) {
                    return Ok(taken);
                }
                if state.failures > failures {
                    return Err(failure.clone());
                }
            }
            if state.links.len() + state.opening < self.connections_max {
                return self.open(state, deadline);
            }
            if let Some(taken) = share(&state) {
                return Ok(taken);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Failure::Silent);
            }
            let waited = self.opened.wait_timeout(state, left);
            (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn open(&self, mut state: MutexGuard<'_, State>, deadline: Instant) -> Result<Taken, Failure> {
        state.opening += 1;
        drop(state);
        let opened = Link::open(&self.address, &self.home, deadline);
        let mut state = self.lock();
        state.opening -= 1;
        let taken = match opened {
            Ok(link) => {
                let link = Arc::new(link);
                let taken = Taken::new(&link);
                state.links.push(link);
                Ok(taken)
            }
            Err(failure) => {
                let now = Instant::now();
                // The caller's own timeout does not count as a server failure.
                if now < deadline {
                    state.failures += 1;
                    state.failed = Some((now, failure.clone()));
                }
                state.links.retain(|link| link.is_of_use());
                // A server at its connection limit still serves existing connections.
                share(&state).ok_or(failure)
            }
        };
        // Waiting callers share the new connection or get the error.
        self.opened.notify_all();
        taken
    }

    /// Closes connections that exceeded the idle timeout.
    fn sweep(&self, state: &mut State, now: Instant) {
        let interval = self.idle_timeout / SWEEPS_PER_TIMEOUT;
        let is_recent = |at| now.saturating_duration_since(at) < interval;
        if state.swept_at.is_some_and(is_recent) {
            return;
        }
        state.swept_at = Some(now);
        state.links.retain(|link| {
            link.users.load(Ordering::Relaxed) > 0 || link.idle_for(now) < self.idle_timeout
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shares the connection with the fewest calls.
fn share(state: &State) -> Option<Taken> {
    let users = |link: &&Arc<Link>| link.users.load(Ordering::Relaxed);
    state.links.iter().min_by_key(users).map(Taken::new)
}

/// Takes the first idle connection, so that the others time out under low load.
fn take_idle(state: &mut State, now: Instant) -> Option<Taken> {
    loop {
        let is_idle = |link: &Arc<Link>| link.users.load(Ordering::Relaxed) == 0;
        let at = state.links.iter().position(is_idle)?;
        let link = &state.links[at];
        if link.idle_for(now) < LOOK_AFTER || link.stands() {
            return Some(Taken::new(link));
        }
        state.links.remove(at);
    }
}

/// A borrowed connection for sequential calls, returned to the pool on drop.
#[derive(Debug)]
pub struct Taken {
    link: Arc<Link>,
}

impl Taken {
    fn new(link: &Arc<Link>) -> Taken {
        link.users.fetch_add(1, Ordering::Relaxed);
        Taken { link: Arc::clone(link) }
    }

    /// Sends a request and waits for its reply. `now` is the current time.
    ///
    /// The request must be encodable: each key's length must fit in a `u16`.
    ///
    /// # Errors
    /// There is no reply. The error states whether the request may have arrived.
    pub fn call(&self, call: &Call<'_>, now: Instant) -> Result<Answer, Miss> {
        self.link.call(call, now)
    }

    /// Stops the pool from handing out this connection. Current users may continue.
    ///
    /// Use this when a write is unresolved: the server answers reads on the same connection only
    /// after that write, which may never complete.
    pub fn retire(&self) {
        self.link.retire();
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.link.users.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
