//! Redis commands (`docs/commands.md`): [`Calls::command`] runs any of them, and the common ones
//! have typed methods.

use std::time::{Duration, Instant};

use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::{LogIndex, Op, Read};

use super::calls::{Calls, Reach, with_scratch, wrong_answer};
use super::client::Client;
use super::error::{Error, ErrorKind};
use super::options::{SetOptions, milliseconds};
use super::reply::Reply;
use super::scan::Scan;
use super::transaction::{Check, Command};
use super::value::Value;

/// The result of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SetOutcome {
    /// The value is stored, and this is its version.
    Stored(LogIndex),
    /// The condition failed and nothing changed. Holds the key's version, or 0 if it is absent.
    Conflict(LogIndex),
}

impl SetOutcome {
    /// Whether the value is stored.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        matches!(self, SetOutcome::Stored(_))
    }
}

/// The remaining time to live of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// There is no such key.
    Absent,
    /// The key does not expire.
    Unlimited,
    /// The key expires after this time.
    Left(Duration),
}

impl<'a> Calls<'a> {
    /// Executes any supported command, such as `["APPEND", "log", "more"]`, and returns its reply.
    /// Like every write, a write command is applied once.
    ///
    /// # Errors
    /// As [`set`](Calls::set). An error reply becomes
    /// [`Cause::CommandFailed`](super::Cause::CommandFailed), and the command has then changed
    /// nothing.
    pub fn command<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<Value, Error> {
        Ok(self.run(words)?.1)
    }

    /// Stores a value with a TTL or a condition.
    ///
    /// # Errors
    /// As [`command`](Calls::command).
    pub fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<SetOutcome, Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        match options.with_words(key, value, |words| self.run(words))? {
            (version, Value::Status(_)) => Ok(SetOutcome::Stored(version)),
            // `XX` fails only for an absent key.
            (_, Value::Null) => Ok(SetOutcome::Conflict(LogIndex(0))),
            (_, Value::Integer(found)) => u64::try_from(found)
                .map(|found| SetOutcome::Conflict(LogIndex(found)))
                .map_err(|_| wrong_answer(UNKNOWN)),
            _ => Err(wrong_answer(UNKNOWN)),
        }
    }

    /// Stores a value if the key still has this version. Version 0 requires an absent key.
    ///
    /// # Errors
    /// As [`command`](Calls::command).
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: LogIndex,
        value: impl AsRef<[u8]>,
    ) -> Result<SetOutcome, Error> {
        self.set_with(key, value, SetOptions::default().if_version(version))
    }

    /// Increments a key's integer value and returns the result. An absent key counts as 0, and the
    /// TTL is kept.
    ///
    /// # Errors
    /// As [`command`](Calls::command): the value is not an integer, or the result overflows.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.number(&[b"INCRBY", key.as_ref(), by.to_string().as_bytes()])
    }

    /// Sets a key's TTL. Returns false if the key does not exist.
    ///
    /// # Errors
    /// As [`command`](Calls::command).
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        let ms = milliseconds(ttl);
        Ok(self.number(&[b"PEXPIRE", key.as_ref(), ms.as_bytes()])? != 0)
    }

    /// Removes a key's TTL. Returns false if the key does not exist or has no TTL.
    ///
    /// # Errors
    /// As [`command`](Calls::command).
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.number(&[b"PERSIST", key.as_ref()])? != 0)
    }

    /// Returns a key's remaining time to live.
    ///
    /// # Errors
    /// As [`get`](Calls::get).
    pub fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        match self.run(&[b"PTTL", key.as_ref()])?.1 {
            Value::Integer(-2) => Ok(Ttl::Absent),
            Value::Integer(-1) => Ok(Ttl::Unlimited),
            Value::Integer(ms @ 0..) => Ok(Ttl::Left(Duration::from_millis(ms.unsigned_abs()))),
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Executes several commands atomically if all checks hold, and returns their replies in order.
    /// Returns `None` if a check failed, and nothing changed.
    ///
    /// A failing command changes nothing and yields [`Value::Error`]; the others still take effect.
    ///
    /// # Errors
    /// As [`set`](Calls::set).
    pub fn transaction(
        &self,
        checks: &[Check],
        commands: &[Command],
    ) -> Result<Option<Vec<Value>>, Error> {
        if !commands.iter().any(|command| command.attached().is_some()) {
            return self.transact(checks, commands);
        }
        self.direct_or_routed(
            |_| self.direct().transact(checks, commands),
            |routed| {
                let commands = commands.iter().map(|command| routed.with_slot_lease(command));
                let commands = commands.collect::<Result<Vec<_>, _>>()?;
                routed.calls().transact(checks, &commands)
            },
        )
    }

    fn transact(
        &self,
        checks: &[Check],
        commands: &[Command],
    ) -> Result<Option<Vec<Value>>, Error> {
        let mut builder = TransactionBuilder::default();
        checks.iter().try_for_each(|check| check.add_to(&mut builder))?;
        commands.iter().try_for_each(|command| command.add_to(&mut builder))?;
        match self.execute(&builder)?.1 {
            Value::Array(answers) if answers.len() == commands.len() => Ok(Some(answers)),
            Value::Null => Ok(None),
            _ => Err(wrong_answer(UNKNOWN)),
        }
    }

    /// Executes a transaction and returns its log index and reply.
    pub(super) fn execute(&self, builder: &TransactionBuilder) -> Result<(LogIndex, Value), Error> {
        with_scratch(|scratch| {
            scratch.clear();
            builder.encode(scratch);
            let transaction = Transaction::decode(scratch)?;
            match transaction.calls(true).all(is_read) {
                true => answer(self.read(&Read::Transaction(transaction))?, ErrorKind::NotApplied),
                false => answer(self.write(Op::Transaction(transaction))?, UNKNOWN),
            }
        })
    }

    /// Iterates over the keys that start with `prefix`, in no particular order. A key that exists
    /// throughout is returned at least once; a key created or deleted meanwhile may be missed. The
    /// iterator is lazy, and each page is a separate call.
    #[must_use]
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan<'a> {
        Scan::new(*self, prefix.as_ref())
    }

    fn number(&self, words: &[&[u8]]) -> Result<i64, Error> {
        self.run(words)?.1.as_integer().ok_or_else(|| wrong_answer(UNKNOWN))
    }

    /// Runs writes, which may be in different databases, as one entry of the log. Returns the
    /// error of the first write that failed; the others still take effect.
    #[doc(hidden)]
    pub fn write_all(&self, writes: &TransactionBuilder) -> Result<(), Error> {
        let answers = self.write_each(writes)?.ok_or_else(|| wrong_answer(UNKNOWN))?;
        answers.iter().try_for_each(|answer| match answer {
            Value::Error(words) => Err(Error::failed(words)),
            _ => Ok(()),
        })
    }

    /// Runs reads, which may be in different databases, on one state, and returns their replies.
    #[doc(hidden)]
    pub fn read_each(&self, reads: &TransactionBuilder) -> Result<Vec<Value>, Error> {
        let mut encoded = Vec::new();
        reads.encode(&mut encoded);
        let read = self.read(&Read::Transaction(Transaction::decode(&encoded)?))?;
        match answer(read, ErrorKind::NotApplied)?.1 {
            Value::Array(replies) if replies.len() == reads.calls() => Ok(replies),
            _ => Err(wrong_answer(ErrorKind::NotApplied)),
        }
    }

    /// Like `write_all`, but returns the reply of each command, or `None` if a check failed.
    #[doc(hidden)]
    pub fn write_each(&self, writes: &TransactionBuilder) -> Result<Option<Vec<Value>>, Error> {
        let mut encoded = Vec::new();
        writes.encode(&mut encoded);
        let written = self.write(Op::Transaction(Transaction::decode(&encoded)?))?;
        match answer(written, UNKNOWN)?.1 {
            Value::Array(answers) => Ok(Some(answers)),
            Value::Null => Ok(None),
            _ => Err(wrong_answer(UNKNOWN)),
        }
    }

    /// Executes a command and returns its log index and reply. The index is 0 if the reply combines
    /// those of several groups.
    pub(super) fn run<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<(LogIndex, Value), Error> {
        if words.is_empty() {
            return Err(Error::wrong_usage("the command is empty"));
        }
        with_scratch(|scratch| {
            scratch.clear();
            Call::encode(0, words.iter().map(AsRef::as_ref), scratch);
            self.run_call(Call::decode(scratch)?)
        })
    }

    /// Like `run`, for an encoded command in any database.
    #[doc(hidden)]
    pub fn run_call(&self, call: Call<'_>) -> Result<(LogIndex, Value), Error> {
        let send = |calls: &Calls<'_>, now| match is_read(call) {
            true => answer(calls.read_here(&Read::Call(call), now)?, ErrorKind::NotApplied),
            false => answer(calls.write_here(Op::Call(call), now)?, UNKNOWN),
        };
        self.direct_or_routed(
            |now| send(self, now),
            |routed| match routed.everywhere(call) {
                Some(reply) => Ok((LogIndex(0), reply?)),
                None => routed.send(Reach::of_call(call), |calls| send(calls, Instant::now())),
            },
        )
    }
}

/// The error kind for a write with an unexpected reply.
const UNKNOWN: ErrorKind = ErrorKind::OutcomeUnknown;

/// Decodes a command's log index and reply. `kind` is the error kind for a malformed reply.
pub(super) fn answer(reply: Reply, kind: ErrorKind) -> Result<(LogIndex, Value), Error> {
    let wrong = || wrong_answer(kind);
    let Reply::Value { version, value } = reply else { return Err(wrong()) };
    match Value::decode(&value).ok_or_else(wrong)? {
        Value::Error(words) => Err(Error::failed(&words)),
        value => Ok((version, value)),
    }
}

impl Client {
    /// [`Calls::command`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn command<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<Value, Error> {
        self.calls().command(words)
    }

    /// [`Calls::set_with`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<SetOutcome, Error> {
        self.calls().set_with(key, value, options)
    }

    /// [`Calls::compare_and_set`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: LogIndex,
        value: impl AsRef<[u8]>,
    ) -> Result<SetOutcome, Error> {
        self.calls().compare_and_set(key, version, value)
    }

    /// [`Calls::incr`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.calls().incr(key, by)
    }

    /// [`Calls::expire`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        self.calls().expire(key, ttl)
    }

    /// [`Calls::persist`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.calls().persist(key)
    }

    /// [`Calls::ttl`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        self.calls().ttl(key)
    }

    /// [`Calls::transaction`] under the client's options.
    ///
    /// # Errors
    /// As there.
    pub fn transaction(
        &self,
        checks: &[Check],
        commands: &[Command],
    ) -> Result<Option<Vec<Value>>, Error> {
        self.calls().transaction(checks, commands)
    }

    /// [`Calls::scan`] under the client's options.
    #[must_use]
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan<'_> {
        self.calls().scan(prefix)
    }
}
