//! Executes a read that uses indexes, in short steps between which entries may be applied.
//!
//! The reply shows one state: the one at which the jobs of all its commands are ready. A
//! transaction's other commands run at that state too. The caller makes the read linearizable by
//! waiting for a read barrier before the first step.

use kvorum_commands::acl::User;
use kvorum_commands::{reads_index, run_around_searches};
use kvorum_protocol::Read;
use kvorum_protocol::command::{Call, Transaction};
use kvorum_protocol::detail::SEARCH_TIMEOUT;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Reply, Version};
pub use kvorum_search::{Cursor, Dialect, Progress};
use kvorum_search::{CursorCommand, Error, Job, NodeFacts, Output, Result, put_info, shown};
use kvorum_state::State;
use kvorum_state::store::search::{ExceededLimit, IndexReader};

/// How long a search waits for eviction to resume its index. The leader evicts nothing for a
/// follower whose limit is lower.
const EVICTION_WAIT_MS: u64 = 2000;

/// The work that each step spends on the backlog of its index.
const STEP_WORK: usize = 256;

const CURSOR_IN_TRANSACTION: &str =
    "ERR a transaction cannot use a cursor; send the command after EXEC";

/// The client of a search, at the time of a step.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// Its connection.
    pub connection: u64,
    /// Its permissions, if they are restricted.
    pub user: Option<&'a User>,
    /// How long it has waited.
    pub elapsed_ms: u64,
}

/// A command that reads an index, or a read-only transaction with such commands.
pub struct Search {
    transaction: Option<Box<[u8]>>,
    /// The client's version of RESP. Without it, the reply is encoded for both.
    pub version: Option<Version>,
    /// The server that the client was written for.
    pub dialect: Dialect,
    parts: Vec<Part>,
    /// The parts before this one have completed the current phase.
    next: usize,
    /// The replies of a transaction's other commands; empty for a single command. It is `None`
    /// while the jobs use the indexes, and `Some` while their output is encoded.
    frame: Option<Vec<u8>>,
    reply: Vec<u8>,
}

/// One command that reads an index.
#[derive(Default)]
struct Part {
    call: Box<[u8]>,
    /// The offset of its reply in the frame, if the command has run.
    place: Option<usize>,
    /// Whether the job has begun, which it does at a moment without a backlog.
    is_started: bool,
    /// The [`Caller::elapsed_ms`] at which it has found the index paused.
    paused_at_ms: Option<u64>,
    /// The id for a new cursor. A transaction has none.
    cursor_id: Option<u64>,
    /// The cursor, before and after the output.
    cursor: Option<Cursor>,
    job: Option<Job>,
    /// The jobs for former indexes of that name, which may take long to free.
    replaced: Vec<Job>,
    output: Option<Output>,
    timeout_ms: Option<u64>,
    has_failed: bool,
    reply: Vec<u8>,
}

fn calls_of(transaction: Transaction<'_>) -> impl Iterator<Item = Call<'_>> {
    transaction.calls(true).chain(transaction.calls(false))
}

impl Search {
    /// Whether a read must be executed as a search.
    #[inline]
    #[must_use]
    pub fn is_needed_for(read: &Read<'_>) -> bool {
        match *read {
            Read::Call(call) => reads_index(call),
            Read::Transaction(all) => calls_of(all).any(reads_index),
            _ => false,
        }
    }

    /// Copies a read for which a search [is needed](Search::is_needed_for).
    #[must_use]
    pub fn new(read: &Read<'_>) -> Search {
        let part = |call: Call<'_>| Part { call: call.as_bytes().into(), ..Part::default() };
        let (transaction, parts) = match *read {
            Read::Call(call) => (None, vec![Part { place: Some(0), ..part(call) }]),
            Read::Transaction(all) => {
                let calls = calls_of(all).filter(|call| reads_index(*call));
                (Some(all.as_bytes().into()), calls.map(part).collect())
            }
            _ => unreachable!("the read uses no index"),
        };
        let dialect = Dialect::default();
        Search { transaction, version: None, dialect, parts, next: 0, frame: None, reply: vec![] }
    }

    /// Before the first step, gives it the id for a new cursor, and `take`s one that it names.
    pub fn open_cursor(&mut self, new_id: u64, take: impl FnOnce(u64) -> Option<Cursor>) {
        let (None, [part]) = (&self.transaction, &mut self.parts[..]) else { return };
        let command =
            CursorCommand::parse(&Vec::from_iter(Call::trusted(&part.call).iter().take(7)));
        part.cursor = command.and_then(|it| take(it.ok()?.id));
        part.cursor_id = Some(new_id);
    }

    /// After the last step, returns the cursor that the node must keep.
    pub fn take_cursor(&mut self) -> Option<Cursor> {
        self.parts[0].cursor.take()
    }

    /// Returns the read.
    #[must_use]
    pub fn read(&self) -> Read<'_> {
        match &self.transaction {
            Some(bytes) => Read::Transaction(Transaction::trusted(bytes)),
            None => Read::Call(Call::trusted(&self.parts[0].call)),
        }
    }

    /// Estimates the memory of its results.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let of = |Part { job, replaced, output, reply, .. }: &Part| {
            job.iter().chain(replaced).map(Job::bytes).sum::<usize>()
                + output.as_ref().map_or(0, Output::bytes)
                + reply.len()
        };
        self.parts.iter().map(of).sum::<usize>() + self.frame.as_ref().map_or(0, Vec::len)
    }

    /// Returns the neutral reply of a search that is ready, or `None` if it is too large.
    #[must_use]
    pub fn reply(&self) -> Option<&[u8]> {
        let reply = if self.transaction.is_some() { &self.reply } else { &self.parts[0].reply };
        Some(&reply[..]).filter(|it| !it.is_empty())
    }

    /// Whether the `TIMEOUT` of a part has passed.
    #[must_use]
    pub fn has_timed_out(&self, elapsed_ms: u64) -> bool {
        let mut limits = self.parts.iter().filter_map(|it| it.timeout_ms);
        limits.any(|limit| elapsed_ms > limit)
    }

    /// Whether it still needs a moment at which the indexes have no backlog.
    #[must_use]
    pub fn needs_indexes(&self) -> bool {
        self.frame.is_none()
    }

    /// Takes a step on a state that corresponds to a log index.
    pub fn step(&mut self, state: &mut State, caller: Caller<'_>) -> Progress {
        if self.frame.is_none() {
            let database = state.metadata.db_index(0);
            match IndexReader::with(&mut state.store, database, |it| self.find(it, caller)) {
                Progress::Ready => self.read_state(state, caller),
                progress => return progress,
            }
        }
        self.next += usize::from(self.parts[self.next].encode(caller));
        if self.next < self.parts.len() {
            return Progress::Running;
        }
        if self.transaction.is_some() && self.bytes() <= REPLY_BYTES_MAX {
            let (frame, mut copied) = (self.frame.as_deref().unwrap_or_default(), 0);
            for (place, part) in self.parts.iter().filter_map(|it| Some((it.place?, it))) {
                self.reply.extend_from_slice(&frame[std::mem::replace(&mut copied, place)..place]);
                self.reply.extend_from_slice(&part.reply);
            }
            self.reply.extend_from_slice(&frame[copied..]);
        }
        Progress::Ready
    }

    /// Checks only the `TIMEOUT` of a single command, while the state is not readable.
    pub fn wait(&mut self, caller: Caller<'_>) -> Progress {
        let (None, Err(error)) = (&self.transaction, self.parts[0].check_timeout(caller)) else {
            return Progress::Waiting;
        };
        self.parts[0].fail(&error);
        Progress::Ready
    }

    /// Advances the jobs in order. Returns `Ready` only if all are ready at the same state.
    fn find(&mut self, indexes: &mut IndexReader<'_>, caller: Caller<'_>) -> Progress {
        let is_last = self.next + 1 == self.parts.len();
        let parts = self.parts[if is_last { 0 } else { self.next }..=self.next].iter_mut();
        for part in parts.rev().filter(|part| !part.has_failed) {
            match part.find(indexes, caller, self.dialect) {
                Ok(Progress::Ready) => {}
                Ok(progress) => return progress,
                Err(error) => part.fail(&error),
            }
        }
        self.next = (self.next + 1) % self.parts.len();
        if is_last { Progress::Ready } else { Progress::Running }
    }

    /// Takes everything that the reply needs from the state.
    fn read_state(&mut self, state: &State, caller: Caller<'_>) {
        let frame = self.frame.insert(Vec::new());
        if let Some(transaction) = self.transaction.as_deref().map(Transaction::trusted) {
            let mut parts = self.parts.iter_mut();
            run_around_searches(&state.view(0), transaction, frame, &mut |call, place| {
                let part = parts.find(|part| *part.call == *call.as_bytes());
                part.expect("each search has a part").place = Some(place);
            });
            state.scripts.trace.borrow_mut().end_request(Some(caller.connection));
        }
        let version =
            if self.dialect == Dialect::Valkey { Some(Version::Resp2) } else { self.version };
        for part in self.parts.iter_mut().filter(|it| it.place.is_some() && !it.has_failed) {
            part.output = part.job.take().map(|job| job.finish(version, part.cursor.take()));
        }
    }
}

impl Part {
    /// Keeps the results so far, because freeing them may take long.
    fn fail(&mut self, Error(text): &Error) {
        self.has_failed = true;
        self.reply = Vec::new();
        // The client has never seen a new cursor.
        self.cursor.take_if(|it| Some(it.id) == self.cursor_id);
        Reply::new(&mut self.reply, Version::Resp3).error(text.as_bytes());
    }

    fn check_timeout(&self, caller: Caller<'_>) -> Result {
        match self.timeout_ms {
            Some(limit) if caller.elapsed_ms > limit => Err(SEARCH_TIMEOUT.into()),
            _ => Ok(()),
        }
    }

    fn find(
        &mut self,
        indexes: &mut IndexReader<'_>,
        caller: Caller<'_>,
        dialect: Dialect,
    ) -> Result<Progress> {
        self.check_timeout(caller)?;
        let Some(at) = self.prepare(indexes, caller, dialect)? else { return Ok(Progress::Ready) };
        let is_info = self.job.is_none();
        let needs_fields = self.job.as_ref().is_some_and(Job::needs_new_fields);
        let progress = indexes.advance(at, STEP_WORK, needs_fields);
        if let Some(key) = indexes.oversized_key(at).filter(|_| !is_info) {
            return Err(Error(format!(
                "OOM the document '{}' needs more memory than this node has for indexing it, so \
                 the index has paused; split or delete the document, or add memory",
                shown(key)
            )));
        }
        match indexes.pausing_limit(at).filter(|_| !is_info) {
            Some(limit) => return self.await_memory(limit, caller),
            None => self.paused_at_ms = None,
        }
        self.is_started |= progress == Progress::Ready;
        match &mut self.job {
            // The job continues beside a backlog, but only ends without one.
            Some(job) if self.is_started => {
                let documents = indexes.documents(at, caller.connection);
                Ok(match (job.step(indexes.get(at), &documents)?, progress) {
                    (own @ Progress::Running, _) | (own, Progress::Ready) => own,
                    (_, of_index) => of_index,
                })
            }
            // `FT.INFO` counts all earlier writes, but reports a build without waiting for it.
            None if progress == Progress::Ready || !indexes.is_built(at) => {
                self.reply.clear();
                let reply = &mut Reply::neutral(&mut self.reply, REPLY_BYTES_MAX);
                let status = indexes.status(at);
                let facts = NodeFacts { built: status.built, cursors: indexes.cursor_count() };
                put_info(status.name, indexes.get(at), facts, dialect, reply);
                Ok(Progress::Ready)
            }
            _ => Ok(progress),
        }
    }

    /// Finds the index, and creates the job for it. Returns `None` if the command is complete.
    fn prepare(
        &mut self,
        indexes: &IndexReader<'_>,
        caller: Caller<'_>,
        dialect: Dialect,
    ) -> Result<Option<usize>> {
        let call = Call::trusted(&self.call);
        let command = CursorCommand::parse(&Vec::from_iter(call.iter().take(7))).transpose()?;
        let name = match (command, &self.cursor) {
            (Some(_), _) if self.cursor_id.is_none() => return Err(CURSOR_IN_TRANSACTION.into()),
            (Some(command), None) => return Err(command.not_found()),
            (Some(_), Some(cursor)) => cursor.index_name(),
            (None, _) => call.iter().nth(1).unwrap_or_default(),
        };
        let is_own = |at: &usize| self.cursor.iter().all(|it| it.is_for(indexes.get(*at)));
        let at = match (indexes.position(name), command) {
            (Some(at), _) if command.is_none() || is_own(&at) => at,
            (_, Some(command)) => {
                return self.cursor.take().map_or(Ok(None), |_| Err(command.not_found()));
            }
            // Libraries for Redis look for the first words, and those for Valkey for the last.
            _ if call.len() == 2 => return Err("Unknown index name: not found".into()),
            _ => return Err(Error(format!("{}: no such index", shown(name)))),
        };
        let index = indexes.get(at);
        if caller.user.is_some_and(|user| !user.permits_search(call, index.schema())) {
            return Err(Error::denied());
        }
        // The name may now belong to another index, or the index may have been replaced.
        if call.len() == 2 || self.job.as_ref().is_some_and(|job| job.is_for(index)) {
            return Ok(Some(at));
        }
        self.replaced.extend(self.job.take().filter(|job| job.bytes() > 0));
        let job = match command.zip(self.cursor.as_mut()) {
            Some((CursorCommand { deletes: true, .. }, _)) => {
                self.cursor = None;
                self.reply = b"+OK\r\n".to_vec();
                return Ok(None);
            }
            Some((command, cursor)) => {
                if let Some(count) = command.count {
                    cursor.set_count(count);
                }
                Job::resume(cursor, index)?
            }
            None => {
                let mut words = Vec::from_iter(call.iter());
                let job = Job::new(&words, index, dialect)?;
                words[1] = indexes.status(at).name;
                self.cursor = job.new_cursor(self.cursor_id.unwrap_or(0), &words, index, dialect);
                if self.cursor.take_if(|_| self.cursor_id.is_none()).is_some() {
                    return Err(CURSOR_IN_TRANSACTION.into());
                }
                job
            }
        };
        self.timeout_ms = job.timeout_ms();
        self.job = Some(job);
        self.is_started = false;
        Ok(Some(at))
    }

    fn await_memory(&mut self, limit: ExceededLimit, caller: Caller<'_>) -> Result<Progress> {
        let paused_at_ms = *self.paused_at_ms.get_or_insert(caller.elapsed_ms);
        if limit.can_evict && caller.elapsed_ms.saturating_sub(paused_at_ms) < EVICTION_WAIT_MS {
            return Ok(Progress::Waiting);
        }
        Err(Error(format!(
            "OOM the data and the indexes exceed this node's {}, so the index has paused; drop an \
             index that INFO search shows as large, delete keys, or raise the limit",
            limit.flag
        )))
    }

    /// Takes a step of the output, and returns whether the reply is complete.
    fn encode(&mut self, caller: Caller<'_>) -> bool {
        let Some(output) = &mut self.output else { return true };
        match (output.step(caller.elapsed_ms), self.check_timeout(caller)) {
            (Ok(Some(reply)), _) => {
                self.reply = reply;
                self.cursor = self.output.take().and_then(Output::into_cursor);
            }
            (Ok(None), Ok(())) => return false,
            (Err(error), _) | (_, Err(error)) => self.fail(&error),
        }
        true
    }
}
