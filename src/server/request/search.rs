//! Gives searches a share of each turn.
//!
//! A search first submits a read barrier under its own reply address. The barrier waits for the
//! client's quorum and its earlier writes, and any refusal of it is the search's reply. Every later
//! state is then recent enough. A RESP or text connection pauses meanwhile, so that the search sees
//! none of its later writes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_commands::{SlowCommand, Work, command_of};
use kvorum_core::search::{Caller, Progress, Search};
use kvorum_core::{Answer, Instant, Node, ReadOutcome, Refusal, Reply, ReplyTo, TimedRequest};
use kvorum_protocol::command::{Transaction, TransactionBuilder};
use kvorum_protocol::limits::SEARCH_BYTES_MAX;
use kvorum_protocol::{Read, Request, Response};

use super::cursors::{Cursors, free};
use super::execute::count_pending;
use super::{ClientState, Execution, RequestOptions, TurnContext};
use crate::clock;
use crate::output::OUTBOX_BYTES_SOFT;
use crate::stats::latencies::Group;

/// The time of a turn for new searches, and again for those that continue.
pub const SEARCH_SLICE: Duration = Duration::from_millis(1);

/// A search that waits for the disk or for an entry is retried after this long at the latest.
const RETRY: Duration = Duration::from_millis(5);

const NO_MEMORY: &[u8] =
    b"-OOM the results of the running searches exceed 512 MiB; use a lower LIMIT, or try again\r\n";
const _: () = assert!(SEARCH_BYTES_MAX == 512 << 20);

/// Once the searches together hold the first size, only the oldest of those above the second one
/// continues. The others wait, so that their memory does not add up.
const CONCURRENT_BYTES_MAX: usize = 16 << 20;
const SMALL_BYTES_MAX: usize = 256 << 10;

/// One search may hold this much, a quarter of the memory limit, and the memory that the data does
/// not use.
const OWN_BYTES: u64 = 32 << 20;

const OVER_LIMIT: &[u8] = b"-OOM the results of the search do not fit beside the data \
    (--memory-max); use a lower LIMIT, a narrower query or fewer fields\r\n";

/// A search on a closing connection ends at this age, or retries would accumulate. A client that
/// has only shut down its sending side still gets the reply to a shorter one.
const CLOSING_MAX: Duration = Duration::from_millis(500);
const CLOSING: &[u8] = b"-TRYAGAIN the search was canceled, because its connection is closing\r\n";

/// A connection pauses after this many concurrent searches.
const CONCURRENT_MAX: usize = 64;

const REVOKED: &[u8] = b"-NOPERM the user has lost a permission that this search needs\r\n";

/// A search whose reply is pending.
pub struct Running {
    pub to: ReplyTo,
    search: Search,
    since: Instant,
    /// The time spent on its steps.
    took: Duration,
    bytes: usize,
    progress: Progress,
    error: Option<&'static [u8]>,
    has_begun: bool,
}

impl Running {
    /// Takes steps, at least one, until `end`. Returns whether the search has ended.
    fn run(
        &mut self,
        node: &mut Node,
        client: &ClientState,
        cursors: &mut Cursors,
        end: Instant,
    ) -> bool {
        let began = clock::monotonic();
        let caller = Caller {
            connection: client.id,
            user: client.access.rules().filter(|_| client.access.is_restricted),
            elapsed_ms: began.since(self.since).as_millis().try_into().unwrap_or(u64::MAX),
        };
        let (name, request) = (client.user().as_bytes(), Request::Read(self.search.read()));
        if client.access.is_restricted
            && !caller.user.is_some_and(|it| it.still_permits(name, &request))
        {
            self.error = Some(REVOKED);
            return true;
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            cursors.open(&mut self.search, began);
        }
        loop {
            self.progress = node.clients().search(&mut self.search, caller);
            let now = clock::monotonic();
            if self.progress != Progress::Running || now >= end {
                self.took += now.since(began);
                if self.progress == Progress::Ready {
                    self.error = cursors.keep(&mut self.search, node, now);
                }
                return self.progress == Progress::Ready;
            }
        }
    }

    /// Returns the response of a search that has ended.
    pub fn response<'a>(&'a self, node: &'a Node) -> Response<'a> {
        match self.error.or_else(|| self.search.reply()) {
            Some(reply) => Response::Reply { version: node.applied(), reply },
            None => Refusal::ReplyTooLarge.response(node.members()),
        }
    }

    /// Returns its duration for the statistics and the slow log.
    pub fn timed(&self, slow: Option<Duration>) -> TimedRequest {
        let (request, took) = (Request::Read(self.search.read()), self.took);
        let slow = slow.filter(|it| took >= *it).and_then(|_| SlowCommand::of_request(&request));
        let (command, sender) = (command_of(&request), Some(self.to));
        TimedRequest { command, work: Work::Serve, took, sender, slow }
    }

    /// Frees its results.
    pub fn free(self) {
        free(self.search.bytes(), self.search);
    }
}

/// The pending searches of a node.
#[derive(Default)]
pub struct Searches {
    /// The searches that wait for their barriers, by connection and tag.
    waiting: BTreeMap<(u64, u32), Running>,
    /// The started searches, in the order of their next steps.
    queue: VecDeque<Running>,
    /// The memory of their results.
    bytes: usize,
    cursors: Cursors,
}

impl std::fmt::Debug for Searches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} searches", self.waiting.len() + self.queue.len())
    }
}

impl Searches {
    /// Returns the number of searches that can take steps.
    #[inline]
    pub fn started(&self) -> usize {
        self.queue.len()
    }

    /// Returns the memory of their results, and of the cursors.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes + self.cursors.bytes
    }

    /// Deletes the cursors that have been idle for too long.
    #[inline]
    pub fn expire_cursors(&mut self, now: Instant) {
        self.cursors.expire(now);
    }

    /// Whether one of them needs a moment at which the indexes have no backlog.
    pub fn need_indexes(&self) -> bool {
        self.queue.iter().any(|it| it.search.needs_indexes())
    }

    /// Returns the time of the next step.
    #[inline]
    pub fn deadline(&self) -> Instant {
        match self.queue.iter().find(|it| it.progress == Progress::Running) {
            Some(running) => running.since,
            None if self.queue.is_empty() => self.cursors.deadline(),
            None => clock::monotonic().after(RETRY),
        }
    }

    /// Whether any search waits for its barrier.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts the search whose barrier a reply confirms. Returns false for any other reply, which
    /// belongs to the client.
    #[inline]
    pub fn start_after_barrier(&mut self, reply: &Reply) -> bool {
        self.has_waiting() && self.start(reply)
    }

    #[inline(never)]
    fn start(&mut self, Reply { to, answer }: &Reply) -> bool {
        let search = self.waiting.remove(&(to.connection, to.tag));
        let search = search.filter(|_| !matches!(answer, Answer::Refused(_)));
        search.map(|it| self.queue.push_back(it)).is_some()
    }

    /// Returns the connection of the next search to [run](Searches::run_next).
    pub fn next_connection(&self) -> Option<u64> {
        Some(self.queue.front()?.to.connection)
    }

    /// Runs the next search until `end`, and returns it if it has ended.
    pub fn run_next(
        &mut self,
        node: &mut Node,
        client: &ClientState,
        is_closing: bool,
        end: Instant,
    ) -> Option<Running> {
        let mut running = self.queue.pop_front()?;
        self.bytes -= running.bytes;
        if self.must_wait(&running) {
            running.progress = Progress::Waiting;
        } else if running.run(node, client, &mut self.cursors, end) {
            return Some(running);
        }
        if is_closing && end.since(running.since) > CLOSING_MAX {
            return Some(Running { error: Some(CLOSING), ..running });
        }
        running.bytes = running.search.bytes();
        let unused = |max: u64| max.saturating_sub(node.state().bytes() as u64);
        let allowed = node.config().memory_total().map(|max| OWN_BYTES + max / 4 + unused(max));
        if allowed.is_some_and(|allowed| running.bytes as u64 > allowed) {
            return Some(Running { error: Some(OVER_LIMIT), ..running });
        }
        let share = SEARCH_BYTES_MAX / (1 + self.queue.len());
        if self.bytes + running.bytes > SEARCH_BYTES_MAX && running.bytes > share {
            return Some(Running { error: Some(NO_MEMORY), ..running });
        }
        self.bytes += running.bytes;
        self.queue.push_back(running);
        None
    }

    /// Whether a search that is not in the queue must leave the memory to an older one.
    fn must_wait(&self, search: &Running) -> bool {
        let is_large = |it: &Running| it.bytes > SMALL_BYTES_MAX;
        let age = |it: &Running| (it.since, it.to.connection, it.to.tag);
        let elapsed_ms = || clock::monotonic().since(search.since).as_millis().try_into();
        is_large(search)
            && !search.search.has_timed_out(elapsed_ms().unwrap_or(u64::MAX))
            && self.bytes + search.bytes > CONCURRENT_BYTES_MAX
            && self.queue.iter().any(|other| is_large(other) && age(other) < age(search))
    }

    /// Abandons the searches of a connection that has closed.
    pub fn forget(&mut self, connection: u64) {
        self.waiting.retain(|(other, _), _| *other != connection);
        while let Some(at) = self.queue.iter().position(|it| it.to.connection == connection)
            && let Some(running) = self.queue.remove(at)
        {
            self.bytes -= running.bytes;
            running.free();
        }
    }
}

impl ClientState {
    /// Executes a read that uses an index, like [`execute`](ClientState::execute).
    #[inline(never)]
    pub(super) fn search(
        &mut self,
        turn: &mut TurnContext<'_>,
        tag: u32,
        read: &Read<'_>,
        options: &RequestOptions,
        emit: Box<dyn FnOnce(&Response<'_>) + '_>,
    ) -> Execution {
        self.has_used_data = true;
        // The read barrier is an empty transaction: unlike a read of no keys, it also waits until
        // expired keys are invisible.
        let mut empty = Vec::new();
        TransactionBuilder::default().encode(&mut empty);
        let barrier = Read::Transaction(Transaction::trusted(&empty));
        let options = RequestOptions { is_timed: false, hash: None, ..*options };
        let is_recent = match self.read(turn, tag, &barrier, &options) {
            Ok(ReadOutcome::Later) => match self.await_admission(turn, options.timeout) {
                Ok(()) => return Execution::Later,
                Err(refusal) => Err(refusal),
            },
            outcome => outcome.map(|it| matches!(it, ReadOutcome::Ready(..))),
        };
        let mut running = Running {
            to: self.reply_to(turn, tag, Group::Read),
            search: Search::new(read),
            since: clock::monotonic(),
            took: Duration::ZERO,
            bytes: 0,
            progress: Progress::Running,
            error: None,
            has_begun: false,
        };
        running.search.version = options.version;
        running.search.dialect = options.dialect;
        let end = turn.now.monotonic.after(SEARCH_SLICE);
        match is_recent {
            Err(refusal) => {
                let response = self.refused(turn, refusal);
                let reason = self.note_refusal(&response);
                emit(&response);
                turn.server.latencies.refuse(reason);
                return Execution::Answered;
            }
            // The barrier needed no wait, so the search runs now if this turn has time left.
            Ok(true)
                if running.since < end
                    && running.run(turn.node, self, &mut turn.server.searches.cursors, end) =>
            {
                emit(&running.response(turn.node));
                turn.server.latencies.answer(Group::Read);
                return Execution::Answered;
            }
            Ok(true) => turn.server.searches.queue.push_back(running),
            Ok(false) => _ = turn.server.searches.waiting.insert((self.id, tag), running),
        }
        self.waiting_bytes += OUTBOX_BYTES_SOFT / CONCURRENT_MAX;
        if !options.is_concurrent {
            self.pause_until_answered();
        }
        count_pending(turn)
    }
}
