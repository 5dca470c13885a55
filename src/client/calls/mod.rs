//! Basic reads and writes, and their routing.
//!
//! In a sharded store, [`reach`] finds the slot of a request, [`routed`] sends it there, and
//! [`keyspace`] covers all slots.

mod keyspace;
mod reach;
mod routed;

use std::cell::Cell;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, KeyList, Limits, LogIndex, Op, PairList, Read, Request};

use super::check::{check, check_read_quorum, check_write_quorum};
use super::cluster::{CallResult, Cluster};
use super::error::{Cause, Error, ErrorKind};
use super::options::CallOptions;
use super::read_from::ReadFrom;
use super::reply::Reply;
use super::route::{Kind, RetryState};

pub(crate) use keyspace::split;
pub(crate) use reach::Reach;
pub(crate) use routed::Routed;

/// A write fails after this many expired sessions, because these retries have no backoff.
const SESSIONS_PER_CALL_MAX: usize = 100;

/// A scratch buffer that has grown beyond this size is freed.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// How long a routed call waits for a server or a leader before it checks the map.
const GROUP_TIMEOUT: Duration = Duration::from_millis(250);

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The index of the log entry that last changed the key. It grows with every change.
    pub version: LogIndex,
    /// The value.
    pub value: Vec<u8>,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The index of the log entry of the delete.
    pub version: LogIndex,
    /// The number of keys that existed.
    pub count: u32,
}

/// A client with per-call options, from [`Client::with`](super::Client::with).
#[derive(Clone, Copy, Debug)]
pub struct Calls<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) options: CallOptions,
    pub(super) scope: Scope,
}

/// The servers that may execute a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The cluster, or any group of its store.
    Store,
    /// The cluster alone.
    Cluster,
    /// The cluster alone, as one attempt of a routed call.
    Attempt,
}

impl<'a> Calls<'a> {
    pub(super) fn new(cluster: &'a Cluster, options: CallOptions) -> Calls<'a> {
        Calls {
            cluster,
            options,
            scope: if cluster.routes { Scope::Store } else { Scope::Cluster },
        }
    }

    /// Returns these calls without routing.
    pub(super) fn direct(&self) -> Calls<'a> {
        let scope = if self.scope == Scope::Store { Scope::Cluster } else { self.scope };
        Calls { scope, ..*self }
    }

    /// Returns the value of a key, or `None` if it is absent.
    ///
    /// # Errors
    /// No server answered in time; see [`Cause`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        match self.read(&Read::Get(key.as_ref()))? {
            Reply::Value { version, value } => Ok(Some(Versioned { version, value })),
            Reply::NotFound => Ok(None),
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Returns the values of several keys in request order, read atomically.
    ///
    /// # Errors
    /// As [`get`](Calls::get). There are no partial results.
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Versioned>>, Error> {
        let reply = with_scratch(|scratch| {
            let list = KeyList::encode(keys.iter().map(AsRef::as_ref), &Limits::MAX, scratch)?;
            self.read(&Read::GetMany(list))
        })?;
        match reply {
            Reply::Values(values) if values.len() == keys.len() => {
                let versioned = |(version, value)| Versioned { version, value };
                Ok(values.into_iter().map(|found| found.map(versioned)).collect())
            }
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Stores a value and returns its version.
    ///
    /// # Errors
    /// [`Error::kind`] indicates whether the value may have been stored.
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<LogIndex, Error> {
        written(self.write(Op::Set { key: key.as_ref(), value: value.as_ref() })?)
    }

    /// Stores several values atomically and returns their common version.
    ///
    /// # Errors
    /// As [`set`](Calls::set).
    pub fn set_many<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(K, V)],
    ) -> Result<LogIndex, Error> {
        with_scratch(|scratch| {
            let pairs = pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref()));
            let list = PairList::encode(pairs, &Limits::MAX, scratch)?;
            written(self.write(Op::SetMany(list))?)
        })
    }

    /// Deletes a key and reports whether it existed.
    ///
    /// # Errors
    /// As [`set`](Calls::set).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        deleted(&self.write(Op::Delete { key: key.as_ref() })?)
    }

    /// Deletes several keys atomically and reports how many existed.
    ///
    /// # Errors
    /// As [`set`](Calls::set).
    pub fn delete_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Deleted, Error> {
        with_scratch(|scratch| {
            let list = KeyList::encode(keys.iter().map(AsRef::as_ref), &Limits::MAX, scratch)?;
            deleted(&self.write(Op::DeleteMany(list))?)
        })
    }

    pub(super) fn read(&self, read: &Read<'_>) -> Result<Reply, Error> {
        self.route(|| Reach::of_read(read), |calls, now| calls.read_here(read, now))
    }

    pub(super) fn write(&self, op: Op<'_>) -> Result<Reply, Error> {
        self.route(|| Reach::of_write(op), |calls, now| calls.write_here(op, now))
    }

    /// Runs `act` at the group of a request. It gets the start time, and must not route.
    #[inline]
    pub(super) fn route<T>(
        &self,
        reach: impl FnOnce() -> Reach,
        act: impl Fn(&Calls<'_>, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.direct_or_routed(
            |now| act(self, now),
            |routed| routed.send(reach(), |calls| act(calls, Instant::now())),
        )
    }

    pub(super) fn read_here(&self, read: &Read<'_>, now: Instant) -> Result<Reply, Error> {
        let level = self.options.read_quorum.or(self.cluster.options.read_quorum);
        check_read_quorum(level)?;
        let from = self.options.read_from.unwrap_or(self.cluster.options.read_from);
        let head =
            RequestHead { level, min_version: self.options.min_version, ..RequestHead::default() };
        self.once(Kind::Read(from), head, &Request::Read(*read), now)
    }

    pub(super) fn write_here(&self, op: Op<'_>, now: Instant) -> Result<Reply, Error> {
        let level = self.options.write_quorum.or(self.cluster.options.write_quorum);
        check_write_quorum(level)?;
        let head = RequestHead { level, ..RequestHead::default() };
        if self.cluster.options.exactly_once {
            return self.write_in_session(op, head, now);
        }
        self.once(Kind::Write { may_repeat: false }, head, &Request::Write(Command::new(op)), now)
    }

    fn write_in_session(
        &self,
        op: Op<'_>,
        head: RequestHead,
        mut now: Instant,
    ) -> Result<Reply, Error> {
        check(&Request::Write(Command::new(op)))?;
        let deadline = now + self.timeout();
        let mut retry = RetryState::new(Kind::Write { may_repeat: true }, deadline);
        for _ in 0..SESSIONS_PER_CALL_MAX {
            let window = || self.cluster.session.window();
            let open = || self.open_session(window(), deadline).map_err(Error::before_sending);
            let number = self.cluster.session.number(deadline, open)?;
            let command = Command { session: Some(number.sequence()), op };
            match self.attempt(&mut retry, head, &Request::Write(command), now)? {
                CallResult::Reply(reply) => return Ok(reply),
                CallResult::NewSession => number.expired(),
            }
            now = Instant::now();
        }
        Err(Error::new(ErrorKind::NotApplied, Cause::SessionExpired))
    }

    /// Opens a session. Safe to retry: a duplicate only wastes a little server memory for a while.
    pub(super) fn open_session(&self, window: u32, deadline: Instant) -> Result<u64, Error> {
        let mut retry = RetryState::new(Kind::Write { may_repeat: true }, deadline);
        let request = Request::Write(Command::new(Op::OpenSession { window }));
        match self.attempt(&mut retry, RequestHead::default(), &request, Instant::now())? {
            CallResult::Reply(reply) => written(reply).map(|version| version.0),
            CallResult::NewSession => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Executes a request at this cluster, as [`Cluster::run`] does.
    #[inline]
    pub(super) fn attempt(
        &self,
        retry: &mut RetryState,
        head: RequestHead,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<CallResult, Error> {
        // A late renewal may still save a lease, and its unknown outcome does no harm.
        retry.reserves_time &= !is_renewal(request);
        if self.scope != Scope::Attempt {
            return self.cluster.run(retry, head, request, now);
        }
        retry.give_up_at(now + GROUP_TIMEOUT);
        let outcome = self
            .cluster
            .run(retry, head, request, now)
            .map_err(|error| error.reserving_time(retry.reserves_time))?;
        if let CallResult::Reply(reply) = &outcome {
            self.cluster.observe(reply);
        }
        Ok(outcome)
    }

    /// Sends a request that is not a key read or write, routed according to its type.
    pub(super) fn other(&self, request: &Request<'_>) -> Result<Reply, Error> {
        let kind = match request {
            // Without a target, a retry would make the new leader transfer leadership again.
            Request::Transfer { to } => Kind::Write { may_repeat: to.is_some() },
            // A retry would be a different change, or an invalid one.
            Request::ChangeMembers { .. } => Kind::Write { may_repeat: false },
            // The leader has the freshest information; other members are the fallback.
            _ => Kind::Read(ReadFrom::Leader),
        };
        self.once(kind, RequestHead::default(), request, Instant::now())
    }

    fn once(
        &self,
        kind: Kind,
        head: RequestHead,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<Reply, Error> {
        check(request)?;
        let mut retry = RetryState::new(kind, now + self.timeout());
        match self.attempt(&mut retry, head, request, now)? {
            CallResult::Reply(reply) => Ok(reply),
            // This request has no session that could expire.
            CallResult::NewSession => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.options.timeout_with(&self.cluster.options)
    }
}

fn is_renewal(request: &Request<'_>) -> bool {
    let Request::Write(Command { op: Op::Call(call), .. }) = request else { return false };
    call.iter().take(2).eq([&b"LEASE"[..], b"KEEPALIVE"])
}

fn written(reply: Reply) -> Result<LogIndex, Error> {
    match reply {
        Reply::Written { version } => Ok(version),
        _ => Err(wrong_answer(ErrorKind::OutcomeUnknown)),
    }
}

fn deleted(reply: &Reply) -> Result<Deleted, Error> {
    match *reply {
        Reply::Deleted { version, count } => Ok(Deleted { version, count }),
        _ => Err(wrong_answer(ErrorKind::OutcomeUnknown)),
    }
}

pub(super) fn wrong_answer(kind: ErrorKind) -> Error {
    Error::new(kind, Cause::WrongAnswer)
}

/// Runs `act` with this thread's scratch buffer.
pub(super) fn with_scratch<T>(act: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    thread_local!(static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) });
    let mut scratch = SCRATCH.take();
    let result = act(&mut scratch);
    if scratch.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(scratch);
    }
    result
}
