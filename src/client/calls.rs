//! Basic reads and writes.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, KeyList, Limits, LogIndex, Op, PairList, Quorum, Read, Request};

use super::check::{check, check_read_quorum, check_write_quorum};
use super::cluster::{Cluster, Outcome};
use super::error::{Cause, Error, ErrorKind};
use super::options::CallOptions;
use super::reply::Reply;
use super::route::{Kind, ReadFrom, RetryState};

/// A scratch buffer that has grown beyond this size is freed.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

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
}

impl Calls<'_> {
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
        let level = self.options.read_quorum.or(self.cluster.options.read_quorum);
        check_read_quorum(level)?;
        let from = self.options.read_from.unwrap_or(self.cluster.options.read_from);
        let head =
            RequestHead { level, min_version: self.options.min_version, ..RequestHead::default() };
        self.once(Kind::Read(from), head, &Request::Read(*read))
    }

    pub(super) fn write(&self, op: Op<'_>) -> Result<Reply, Error> {
        let level = self.options.write_quorum.or(self.cluster.options.write_quorum);
        check_write_quorum(level)?;
        if self.cluster.options.exactly_once {
            return self.write_in_session(op, level);
        }
        let head = RequestHead { level, ..RequestHead::default() };
        let request = Request::Write(Command::new(op));
        self.once(Kind::Write { may_repeat: false }, head, &request)
    }

    fn write_in_session(&self, op: Op<'_>, level: Option<Quorum>) -> Result<Reply, Error> {
        let head = RequestHead { level, ..RequestHead::default() };
        check(&Request::Write(Command::new(op)))?;
        let mut now = Instant::now();
        let deadline = now + self.timeout();
        let mut course = RetryState::new(Kind::Write { may_repeat: true }, deadline);
        loop {
            let window = || self.cluster.session.window();
            let open = || self.open_session(window(), deadline).map_err(Error::before_sending);
            let number = self.cluster.session.number(deadline, open)?;
            let command = Command { session: Some(number.sequence()), op };
            match self.cluster.run(&mut course, head, &Request::Write(command), now)? {
                Outcome::Reply(reply) => return Ok(reply),
                Outcome::NewSession => number.expired(),
            }
            now = Instant::now();
        }
    }

    /// Opens a session. Safe to retry: a duplicate only wastes a little server memory for a while.
    pub(super) fn open_session(&self, window: u32, deadline: Instant) -> Result<u64, Error> {
        let mut course = RetryState::new(Kind::Write { may_repeat: true }, deadline);
        let request = Request::Write(Command::new(Op::OpenSession { window }));
        let run = self.cluster.run(&mut course, RequestHead::default(), &request, Instant::now());
        match run? {
            Outcome::Reply(reply) => written(reply).map(|version| version.0),
            Outcome::NewSession => Err(wrong_answer(ErrorKind::NotApplied)),
        }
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
        self.once(kind, RequestHead::default(), request)
    }

    fn once(&self, kind: Kind, head: RequestHead, request: &Request<'_>) -> Result<Reply, Error> {
        check(request)?;
        let now = Instant::now();
        let mut course = RetryState::new(kind, now + self.timeout());
        match self.cluster.run(&mut course, head, request, now)? {
            Outcome::Reply(reply) => Ok(reply),
            // This request has no session that could expire.
            Outcome::NewSession => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.options.timeout_with(&self.cluster.options)
    }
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
