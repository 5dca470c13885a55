//! Pops and moves, whose reply must not be lost.
//!
//! Each call borrows a session of its own, with a window of 1. The cluster keeps the reply of a pop
//! in such a session until the session's next write, and a pop that waits at the server occupies no
//! sequence number of the session that all threads share.

use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::{Command, Op, Request, SessionSequence};

use super::{FromValue, Key};
use crate::calls::{Calls, Reach, wrong_answer};
use crate::check::{check, check_write_quorum};
use crate::cluster::CallResult;
use crate::commands::answer;
use crate::error::{Cause, Error, ErrorKind};
use crate::options::{CallOptions, TIMEOUT_MAX};
use crate::reply::Reply;
use crate::route::{Kind, RetryState};
use crate::session::after;

/// A longer reply counts against a limit of the cluster, so it is acknowledged at once.
const UNACKNOWLEDGED_BYTES_MAX: usize = 4096;

/// How long an acknowledgement may delay the element. If it fails, the next pop replaces it.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest timeout of a blocking command. Zero would wait indefinitely.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// The delay before a blocking pop that was refused is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl Key<'_> {
    /// Like [`run`](Key::run), for a command that removes elements and returns them.
    pub(super) fn pop<T: FromValue>(&self, command: &str, arguments: &[&[u8]]) -> Result<T, Error> {
        self.pop_within(command, arguments, None)
    }

    /// Sends a blocking command, with a timeout appended, until it returns an element or `timeout`
    /// has passed.
    pub(super) fn blocking_pop<T: FromValue>(
        &self,
        command: &str,
        arguments: &[&[u8]],
        timeout: Duration,
    ) -> Result<Option<T>, Error> {
        let end = Instant::now() + timeout.min(TIMEOUT_MAX);
        let left = || end.saturating_duration_since(Instant::now());
        loop {
            match self.pop_within(command, arguments, Some(left())) {
                // The server limits the wait in a session.
                Ok(None) if !left().is_zero() => {}
                Err(error) if is_transient(&error) && !left().is_zero() => {
                    thread::sleep(RETRY_DELAY.min(left()));
                }
                result => return result,
            }
        }
    }

    fn pop_within<T: FromValue>(
        &self,
        command: &str,
        arguments: &[&[u8]],
        wait: Option<Duration>,
    ) -> Result<T, Error> {
        let words = [&[command.as_bytes(), &self.name], arguments].concat();
        let (_, value) = answer(self.calls.pop(&words, wait)?, ErrorKind::OutcomeUnknown)?;
        T::from_value(value).ok_or_else(|| wrong_answer(ErrorKind::OutcomeUnknown))
    }
}

fn is_transient(error: &Error) -> bool {
    error.kind() == ErrorKind::NotApplied && !error.is_lasting()
}

impl Calls<'_> {
    /// Sends a pop. A blocking command has a `wait`, which becomes its last argument.
    fn pop(&self, words: &[&[u8]], wait: Option<Duration>) -> Result<Reply, Error> {
        let (timeout, waits_until) = (self.timeout(), wait.map(|wait| Instant::now() + wait));
        let total = Some(timeout + wait.unwrap_or_default());
        let calls = Calls { options: CallOptions { timeout: total, ..self.options }, ..*self };
        let reach = || {
            // The timeout gives a blocking command its arity.
            let words: Vec<_> = words.iter().copied().chain(wait.map(|_| &b"0"[..])).collect();
            let mut call = Vec::new();
            Call::encode(0, words.into_iter(), &mut call);
            Call::decode(&call).map_or(Reach::Any, Reach::of_call)
        };
        calls.route(reach, |calls, now| {
            let deadline = now + calls.timeout();
            let options = CallOptions { timeout: Some(timeout), ..calls.options };
            let wait = waits_until.map(|until| until.saturating_duration_since(now));
            Calls { options, ..*calls }.pop_here(words, wait, now, deadline)
        })
    }

    fn pop_here(
        &self,
        words: &[&[u8]],
        wait: Option<Duration>,
        start: Instant,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        if !self.cluster.options.exactly_once {
            return self.send_pop(None, words, wait, false, deadline);
        }
        let sessions = &self.cluster.pop_sessions;
        loop {
            let mut name = match sessions.take() {
                Some(name) => name,
                None => {
                    let session = self.open_session(1, deadline).map_err(Error::before_sending)?;
                    SessionSequence { session, sequence: 1 }
                }
            };
            let result = match self.send_pop(Some(name), words, wait, wait.is_none(), deadline) {
                // Resolve the attempt at once. A retry that waited would delay an element that the
                // attempt has already popped.
                Err(error) if wait.is_some() && error.kind() == ErrorKind::OutcomeUnknown => {
                    let deadline = deadline.max(Instant::now() + self.timeout());
                    let resolved = self.send_pop(Some(name), words, Some(WAIT_MIN), true, deadline);
                    resolved.map_err(|last| if last.moved_slot().is_some() { last } else { error })
                }
                result => result,
            };
            match &result {
                Ok(Reply::Value { value, .. }) if value.len() > UNACKNOWLEDGED_BYTES_MAX => {
                    name = after(name);
                    self.acknowledge(name);
                }
                Err(error) if *error.cause() == Cause::SessionExpired => {
                    if is_transient(error) && Instant::now() < deadline {
                        continue;
                    }
                    return result;
                }
                _ => {}
            }
            sessions.put_back(name, start);
            return result;
        }
    }

    fn send_pop(
        &self,
        session: Option<SessionSequence>,
        words: &[&[u8]],
        wait: Option<Duration>,
        may_repeat: bool,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let seconds = wait.map(|wait| wait.max(WAIT_MIN).as_secs_f64().to_string());
        let words: Vec<_> =
            words.iter().copied().chain(seconds.as_deref().map(str::as_bytes)).collect();
        let mut call = Vec::new();
        Call::encode(0, words.into_iter(), &mut call);
        self.send(Command { session, op: Op::Call(Call::decode(&call)?) }, may_repeat, deadline)
    }

    /// Releases the reply before `name` with an empty transaction, which needs no permission.
    fn acknowledge(&self, name: SessionSequence) {
        let mut bytes = Vec::new();
        TransactionBuilder::default().encode(&mut bytes);
        let op = Op::Transaction(Transaction::decode(&bytes).expect("just encoded"));
        let deadline = Instant::now() + self.timeout().min(ACKNOWLEDGE_TIMEOUT);
        let _ = self.send(Command { session: Some(name), op }, true, deadline);
    }

    fn send(
        &self,
        command: Command<'_>,
        may_repeat: bool,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let level = self.options.write_quorum.or(self.cluster.options.write_quorum);
        check_write_quorum(level)?;
        let (head, request) =
            (RequestHead { level, ..Default::default() }, Request::Write(command));
        check(&request)?;
        let mut retry = RetryState::new(Kind::Write { may_repeat }, deadline);
        match self.attempt(&mut retry, head, &request, Instant::now())? {
            CallResult::Reply(reply) => Ok(reply),
            CallResult::NewSession => Err(Error::new(ErrorKind::NotApplied, Cause::SessionExpired)),
        }
    }
}
