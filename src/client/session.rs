//! The sessions in which a client numbers its writes.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_protocol::SessionSequence;
use kvorum_protocol::limits::SESSION_IDLE_MAX_MS;

use super::error::{Cause, Error, ErrorKind};
use super::route::{Numbered, Sequences};

/// The maximum number of concurrent writes per client. Further threads wait.
const WINDOW: u32 = 64;

/// Assigns sequence numbers to the writes of all threads. The first write opens the session.
#[derive(Debug)]
pub(super) struct Session {
    state: Mutex<State>,
    /// Signalled when a number is resolved, or opening a session succeeds or fails.
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    sequences: Sequences,
    /// One thread is opening the session for all.
    is_opening: bool,
}

impl Session {
    pub(super) fn new() -> Session {
        let state = State { sequences: Sequences::new(WINDOW), is_opening: false };
        Session { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Sets the window of future sessions, which limits concurrent writes and the replies that the
    /// cluster caches.
    pub(super) fn narrow(&self, window: u32) {
        self.lock().sequences = Sequences::new(window);
    }

    /// The window that a session is to be opened with.
    pub(super) fn window(&self) -> u32 {
        self.lock().sequences.window()
    }

    /// Assigns a sequence number. If there is no session, calls `open`, which returns a session id.
    ///
    /// # Errors
    /// `open` failed, or the deadline passed. Nothing was applied.
    pub(super) fn number(
        &self,
        deadline: Instant,
        open: impl Fn() -> Result<u64, Error>,
    ) -> Result<Number<'_>, Error> {
        let mut state = self.lock();
        loop {
            match state.sequences.number() {
                Numbered::As(sequence) => return Ok(Number { session: self, sequence }),
                Numbered::NoSession if !state.is_opening => {
                    state.is_opening = true;
                    drop(state);
                    let opened = open();
                    state = self.lock();
                    state.is_opening = false;
                    self.changed.notify_all();
                    state.sequences.opened(opened?);
                }
                Numbered::NoSession | Numbered::Full => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if left.is_zero() {
                        return Err(Error::new(ErrorKind::NotApplied, Cause::Timeout));
                    }
                    let waited = self.changed.wait_timeout(state, left);
                    (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sequence number of a pending write. Dropping it resolves the number, and the write must not
/// be retried after that.
#[derive(Debug)]
pub(super) struct Number<'a> {
    session: &'a Session,
    sequence: SessionSequence,
}

impl Number<'_> {
    /// Returns the session id and sequence number.
    pub(super) fn sequence(&self) -> SessionSequence {
        self.sequence
    }

    /// Records that the session expired.
    pub(super) fn expired(self) {
        self.session.lock().sequences.expired(self.sequence.session);
    }
}

impl Drop for Number<'_> {
    fn drop(&mut self) {
        self.session.lock().sequences.resolve(self.sequence);
        self.session.changed.notify_all();
    }
}

/// A pop session that was idle for this long is not reused. If it expired during a call, a lost
/// connection would leave the outcome unknown.
const IDLE_MAX: Duration = Duration::from_millis(SESSION_IDLE_MAX_MS / 2);

/// The sessions that no pop is using, each with its last sequence number and the time of that use.
#[derive(Debug, Default)]
pub(super) struct PopSessions(Mutex<Vec<(SessionSequence, Instant)>>);

impl PopSessions {
    /// Takes the most recently used session, and returns its next sequence number.
    pub(super) fn take(&self) -> Option<SessionSequence> {
        let (last, used_at) = self.lock().pop()?;
        (used_at.elapsed() < IDLE_MAX).then(|| after(last))
    }

    pub(super) fn put_back(&self, last: SessionSequence, used_at: Instant) {
        self.lock().push((last, used_at));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(SessionSequence, Instant)>> {
        // Ignore poisoning: every update leaves the state consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn after(last: SessionSequence) -> SessionSequence {
    SessionSequence { sequence: last.sequence + 1, ..last }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[test]
    fn many_threads_open_one_session_and_share_its_window() {
        let session = Session::new();
        let opened = AtomicU64::new(0);
        let most = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        let open = || Ok(opened.fetch_add(1, Ordering::Relaxed) + 1);
                        let number = session.number(later(), open).unwrap();
                        most.fetch_max(number.sequence().sequence, Ordering::Relaxed);
                        assert_eq!(number.sequence().session, 1);
                    }
                });
            }
        });
        assert_eq!(opened.into_inner(), 1);
        assert_eq!(most.into_inner(), 16 * 500);
    }

    #[test]
    fn the_wait_for_a_number_ends_at_the_deadline() {
        let session = Session::new();
        let open = || Ok(7);
        let held: Vec<Number<'_>> =
            (0..WINDOW).map(|_| session.number(later(), open).unwrap()).collect();
        let error = session.number(Instant::now(), open).unwrap_err();
        assert_eq!((error.kind(), error.cause()), (ErrorKind::NotApplied, &Cause::Timeout));
        drop(held);
        assert!(session.number(Instant::now(), open).is_ok());
    }

    #[test]
    fn a_narrow_session_numbers_one_write_at_a_time() {
        let session = Session::new();
        session.narrow(1);
        assert_eq!(session.window(), 1);
        let held = session.number(later(), || Ok(7)).unwrap();
        assert!(session.number(Instant::now(), || Ok(8)).is_err());
        drop(held);
        assert_eq!(session.number(later(), || Ok(8)).unwrap().sequence().sequence, 2);
    }

    #[test]
    fn a_failure_to_open_a_session_is_returned_and_the_next_call_retries() {
        let session = Session::new();
        let failed = || Err(Error::new(ErrorKind::NotApplied, Cause::NoLeader));
        assert_eq!(session.number(later(), failed).unwrap_err().cause(), &Cause::NoLeader);
        let number = session.number(later(), || Ok(3)).unwrap();
        assert_eq!(number.sequence(), SessionSequence { session: 3, sequence: 1 });
        number.expired();
        let number = session.number(later(), || Ok(5)).unwrap();
        assert_eq!(number.sequence(), SessionSequence { session: 5, sequence: 1 });
    }
}
