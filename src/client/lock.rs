//! Distributed locks and elections: a key with one holder and a FIFO queue of waiters.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;

use super::calls::{Calls, Versioned, wrong_answer};
use super::client::Client;
use super::error::{Error, ErrorKind};
use super::keeper::Held;
use super::lease::Lease;
use super::options::{CallOptions, milliseconds};
use super::transaction::{Check, Command};
use super::value::Value;
use super::watch::{WatchEvent, WatchFrom};

/// How often a waiter checks whether its lease is lost. A watch notifies it of its turn.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum timeout of a status check, which may slightly overrun the wait limit.
const TURN_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Options for acquiring a lock:
///
/// ```
/// # use kvorum_client::LockOptions;
/// # use std::time::Duration;
/// let soon = LockOptions::default().wait(Duration::from_secs(3)).value("worker 7");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    ttl: Duration,
    wait: Option<Duration>,
    value: Option<Vec<u8>>,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions { ttl: Duration::from_secs(10), wait: None, value: None }
    }
}

impl LockOptions {
    /// The lock passes to the next waiter if it is not renewed for this long. At least a second.
    /// Default: 10 s.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> LockOptions {
        LockOptions { ttl, ..self }
    }

    /// How long to wait for the lock. Default: no limit.
    #[must_use]
    pub fn wait(self, wait: Duration) -> LockOptions {
        LockOptions { wait: Some(wait), ..self }
    }

    /// The value of the lock's key while this program holds it. Default: a unique value.
    #[must_use]
    pub fn value(self, value: impl Into<Vec<u8>>) -> LockOptions {
        LockOptions { value: Some(value.into()), ..self }
    }
}

/// A lock, held until it is dropped. A background thread of the client renews it.
///
/// CAVEAT: after a pause or a partition, a program may not have noticed that the lock has a new
/// holder. Send writes that require the lock through [`write`](Lock::write), which the server then
/// rejects.
///
/// ```no_run
/// # use kvorum_client::Command;
/// # fn main() -> Result<(), kvorum_client::Error> {
/// # let client = kvorum_client::Client::connect(["10.0.0.1:6379"], Default::default())?;
/// let lock = client.lock("reports")?;
/// if lock.write(&[Command::set("report", "done")])?.is_none() {
///     println!("somebody else makes the report by now");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lock {
    client: Client,
    lease: Lease,
    name: Vec<u8>,
    token: LogIndex,
}

/// A position in a lock's queue, as a waiter or as the holder.
struct QueueEntry {
    lease: Lease,
    /// 0 while it waits.
    token: LogIndex,
    /// The entry that added it to the queue; 0 if it does not wait.
    queued_at: LogIndex,
}

impl Client {
    /// Acquires a lock, waiting until all earlier contenders have released it. The name is a key.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command).
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        let lock = self.lock_with(name, LockOptions::default())?;
        Ok(lock.expect("there is no time limit"))
    }

    /// Acquires a lock if it is free.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command).
    pub fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<Lock>, Error> {
        self.lock_with(name, LockOptions::default().wait(Duration::ZERO))
    }

    /// Acquires a lock. Returns `None` if the wait limit passes first.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command).
    pub fn lock_with(
        &self,
        name: impl AsRef<[u8]>,
        options: LockOptions,
    ) -> Result<Option<Lock>, Error> {
        let (name, began_at) = (name.as_ref(), Instant::now());
        let value = options.value.unwrap_or_else(unique);
        let until = options.wait.and_then(|wait| began_at.checked_add(wait));
        let does_wait = options.wait != Some(Duration::ZERO);
        loop {
            let Some(entry) = self.queue(name, &value, options.ttl, does_wait)? else {
                return Ok(None);
            };
            match self.wait_for_turn(name, &value, &entry, until)? {
                LockWait::Acquired(token) => {
                    let (client, name) = (self.clone(), name.to_vec());
                    return Ok(Some(Lock { client, lease: entry.lease, name, token }));
                }
                LockWait::TooLate => return Ok(None),
                // The lease expired while waiting: rejoin at the back of the queue.
                LockWait::Lost => {}
            }
        }
    }

    /// Waits until this program is elected. It remains the leader until the lock is dropped or
    /// lost, and meanwhile the key holds `value`, which identifies it to others.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command).
    pub fn elect(&self, name: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<Lock, Error> {
        let lock = self.lock_with(name, LockOptions::default().value(value))?;
        Ok(lock.expect("there is no time limit"))
    }

    /// Returns the value of the current election winner, if any. Its version is the lock's token.
    ///
    /// # Errors
    /// As [`Calls::get`](super::Calls::get).
    pub fn elected(&self, name: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        self.get(name)
    }

    /// Acquires the lock or joins its queue. Returns `None` if it is held and `does_wait` is false.
    fn queue(
        &self,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
        does_wait: bool,
    ) -> Result<Option<QueueEntry>, Error> {
        let wrong = || wrong_answer(ErrorKind::OutcomeUnknown);
        let (sent_at, ms) = (Instant::now(), milliseconds(ttl));
        let words = [b"LOCK", name, ms.as_bytes(), value];
        let (queued_at, answer) = if does_wait {
            self.calls().run(&words)?
        } else {
            let answers = self.transaction(&[Check::absent(name)], &[Command::new(&words)])?;
            let Some(answers) = answers else { return Ok(None) };
            (LogIndex(0), answers.into_iter().next().ok_or_else(wrong)?)
        };
        let (id, token) = match answer {
            Value::Array(numbers) => match numbers[..] {
                [Value::Integer(id), Value::Integer(token)] => {
                    (LogIndex(id.unsigned_abs()), LogIndex(token.unsigned_abs()))
                }
                _ => return Err(wrong()),
            },
            Value::Error(words) => return Err(Error::failed(&words)),
            _ => return Err(wrong()),
        };
        let lease = Lease::keep(self, Held::new(id, ttl, true, sent_at))?;
        Ok(Some(QueueEntry { lease, token, queued_at }))
    }

    fn wait_for_turn(
        &self,
        name: &[u8],
        value: &[u8],
        entry: &QueueEntry,
        until: Option<Instant>,
    ) -> Result<LockWait, Error> {
        if entry.token != LogIndex(0) {
            return Ok(LockWait::Acquired(entry.token));
        }
        let id = entry.lease.id();
        let mut watch = self.watch_key(name, WatchFrom::Version(entry.queued_at))?;
        loop {
            let now = Instant::now();
            if until.is_some_and(|until| until <= now) {
                return Ok(LockWait::TooLate);
            }
            let time = until.map_or(RECHECK_INTERVAL, |until| RECHECK_INTERVAL.min(until - now));
            let may_be_our_turn = match watch.wait(time)? {
                Some(WatchEvent::Set { value: theirs, .. }) => theirs == value,
                Some(WatchEvent::Reset) => true,
                _ => false,
            };
            if !may_be_our_turn && !entry.lease.is_lost() {
                continue;
            }
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            let timeout = left.map(|left| left.clamp(TURN_TIMEOUT_MIN, self.calls().timeout()));
            let calls = self.with(CallOptions { timeout, ..CallOptions::default() });
            match turn(&calls, id) {
                Ok(Some(turn)) => return Ok(turn),
                // Leases do not expire during an outage, so the queue position is kept.
                Err(error) if error.kind() == ErrorKind::WrongUsage => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
    }
}

/// The result of waiting for a lock.
enum LockWait {
    /// The lock was acquired, with this token.
    Acquired(LogIndex),
    TooLate,
    /// The lease expired while waiting.
    Lost,
}

/// Checks whether a lease holds the lock; `None` while it is still waiting.
fn turn(calls: &Calls<'_>, id: LogIndex) -> Result<Option<LockWait>, Error> {
    let Value::Map(facts) = calls.command(&["LEASE", "INFO", &id.to_string()])? else {
        return Ok(Some(LockWait::Lost));
    };
    let token = facts.iter().find(|(name, _)| name.as_bytes() == Some(b"token"));
    let token = token.and_then(|(_, token)| token.as_integer());
    let token = token.ok_or_else(|| wrong_answer(ErrorKind::NotApplied))?;
    Ok((token != 0).then_some(LockWait::Acquired(LogIndex(token.unsigned_abs()))))
}

/// Returns a unique lock value: the process id, for operators, and a random number.
fn unique() -> Vec<u8> {
    let random = RandomState::new().build_hasher().finish();
    format!("process {} {random:016x}", std::process::id()).into_bytes()
}

impl Lock {
    /// Returns the fencing token: the index of the log entry that granted the lock, which exceeds
    /// the tokens of all earlier holders. Other systems can use it to reject stale writes.
    #[must_use]
    pub fn token(&self) -> LogIndex {
        self.token
    }

    /// The key.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether another program may hold the lock, because it was not renewed in time by the local
    /// clock. If a later renewal succeeds, the lock never changed hands and this becomes false
    /// again.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Returns the time for which the lock is guaranteed to stay held.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.lease.left()
    }

    /// Calls `act` once when [`is_lost`](Lock::is_lost) first becomes true, or immediately if it
    /// already is. `act` runs on the renewal thread, so it must be quick.
    pub fn on_lost(&self, act: impl FnOnce() + Send + 'static) {
        self.lease.on_lost(act);
    }

    /// Returns a transaction check that passes only while this program holds the lock.
    #[must_use]
    pub fn check(&self) -> Check {
        Check::created_by(&self.name, self.token)
    }

    /// Executes commands atomically if this program still holds the lock, and returns their
    /// replies. Otherwise returns `None` and changes nothing. In a sharded store, their keys must
    /// be in the slot of the lock's name.
    ///
    /// # Errors
    /// As [`Calls::transaction`](super::Calls::transaction).
    pub fn write(&self, commands: &[Command]) -> Result<Option<Vec<Value>>, Error> {
        self.client.transaction(&[self.check()], commands)
    }

    /// Releases the lock to the next waiter. Dropping it does the same but ignores errors.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command). The lock then expires by itself.
    pub fn release(self) -> Result<(), Error> {
        self.lease.release()
    }
}
