//! Times, counts and reports the requests of RESP, Memcached, and the binary and text protocols.
//!
//! A request is timed where its work is done. One that is answered at once is timed here. A write
//! and a deferred read are only marked, and the core times them when it executes them. A request
//! that must be retried is not finished, so it counts only once.

use kvorum_commands::{CommandNumber, SlowCommand, Work};
use kvorum_core::Instant;
use kvorum_protocol::{Command, ErrorCode, LogIndex, Op, Read, Request};

use crate::clock;
use crate::request::{ClientState, TurnContext, observe_request};
use crate::stats::latencies::Group;

/// Describes a finished request on demand. Most requests are neither slow nor observed.
pub trait Description {
    /// Whether the reply comes later.
    fn waits(&self) -> bool;

    /// Reports the request to the observers.
    fn observe(&self, turn: &mut TurnContext<'_>, client: &mut ClientState);

    /// Returns its command for `SLOWLOG`, if it has one.
    fn slow_command(&self) -> Option<SlowCommand>;

    /// Returns the client's address and name for `SLOWLOG`.
    fn slow_log_names(&self, client: &ClientState) -> [String; 2] {
        client.slow_log_names()
    }
}

/// The description of a request that has passed through [`ClientState::execute`].
pub struct Submitted<'a> {
    /// The name of the protocol in the audit log.
    pub protocol: &'static str,
    pub request: &'a Request<'a>,
    pub waits: bool,
}

impl Description for Submitted<'_> {
    fn waits(&self) -> bool {
        self.waits
    }

    fn observe(&self, turn: &mut TurnContext<'_>, client: &mut ClientState) {
        observe_request(turn, client, self.protocol, self.request, self.waits);
    }

    fn slow_command(&self) -> Option<SlowCommand> {
        SlowCommand::of_request(self.request)
    }
}

/// A request, from its start until it has been answered or waits for its reply.
pub struct Lifecycle {
    command: CommandNumber,
    /// The value of [`RequestOptions::is_timed`](super::RequestOptions::is_timed).
    pub is_timed: bool,
    /// The start of the work, if it is timed here.
    began: Option<Instant>,
    /// The client's last write before this request.
    last_write: LogIndex,
}

impl Lifecycle {
    /// Begins a command of this many words. `executes_at_once` is false if its work is certainly
    /// done later, which saves reading the clock.
    #[inline(always)]
    pub fn begin(
        turn: &TurnContext<'_>,
        client: &ClientState,
        command: CommandNumber,
        words: usize,
        executes_at_once: bool,
    ) -> Lifecycle {
        let is_timed = turn.server.control.slow_log.times(command, words);
        let began = (is_timed && executes_at_once).then(clock::monotonic);
        Lifecycle { command, is_timed, began, last_write: client.last_write }
    }

    /// Begins a request that did not arrive as a RESP command.
    #[inline(always)]
    pub fn begin_request(
        turn: &TurnContext<'_>,
        client: &ClientState,
        command: CommandNumber,
        request: &Request<'_>,
    ) -> Lifecycle {
        let is_read = matches!(request, Request::Read(_));
        Lifecycle::begin(turn, client, command, argument_count(request), is_read)
    }

    /// Returns the index of the entry that the request has appended, if any.
    #[inline(always)]
    pub fn entry(&self, client: &ClientState) -> Option<LogIndex> {
        (client.last_write != self.last_write).then_some(client.last_write)
    }

    /// Lets the core time the request's entry. Only a request that pauses after its write needs to
    /// call this itself.
    #[inline(always)]
    pub fn time_entry(&self, turn: &mut TurnContext<'_>, client: &ClientState) {
        if self.is_timed
            && let Some(index) = self.entry(client)
        {
            turn.node.clients().time_entry(index);
        }
    }

    /// Counts, reports and times the request.
    #[inline(always)]
    pub fn finish(
        self,
        turn: &mut TurnContext<'_>,
        client: &mut ClientState,
        request: impl Description,
    ) {
        self.time_entry(turn, client);
        if turn.server.count_request(self.command) {
            request.observe(turn, client);
        }
        if let Some(began) = self.began
            && !request.waits()
        {
            record_duration(turn, client, self.command, began, request);
        }
    }
}

#[inline(never)]
fn record_duration(
    turn: &mut TurnContext<'_>,
    client: &ClientState,
    command: CommandNumber,
    began: Instant,
    request: impl Description,
) {
    let took = clock::monotonic().since(began);
    turn.server.observers.commands.time(command, Work::Serve, took);
    let (described, names) = (|| request.slow_command(), || request.slow_log_names(client));
    turn.server.control.slow_log.note(took, turn.now.wall_ms / 1000, described, names);
}

impl ClientState {
    /// Answers a read from the state, without a request. The caller has checked that the state is
    /// [recent enough](ClientState::may_read_now). `answer` encodes the reply, or returns false if
    /// the read needs a request after all.
    #[inline(always)]
    pub fn read_now(
        &mut self,
        turn: &mut TurnContext<'_>,
        answer: impl FnOnce(&mut TurnContext<'_>) -> bool,
    ) -> bool {
        let is_answered = answer(turn);
        if is_answered {
            self.admission_deadline = None;
            turn.server.latencies.answer(Group::Read);
        }
        is_answered
    }

    /// Returns the address and the name of a client that cannot set a name.
    pub fn slow_log_names(&self) -> [String; 2] {
        [self.peer.to_string(), String::new()]
    }
}

impl TurnContext<'_> {
    /// Counts a request that stands for no command, such as an invalid one.
    pub fn count_without_command(&mut self) {
        self.server.counters.requests += 1;
    }

    /// Counts the refusal of a request that has not reached the core.
    #[cold]
    pub fn count_refusal(&mut self, code: ErrorCode) {
        self.server.latencies.refuse_with(code);
    }

    /// Reports queued commands that an `EXEC` has run. They have no [`Lifecycle`] of their own.
    #[inline]
    pub fn report_queued(&mut self, client: &mut ClientState, commands: &impl Description) {
        if self.server.observers.sees_all() {
            commands.observe(self, client);
        }
    }
}

/// Returns the number of words in the request's command, or 1 if that number is small and fixed.
#[inline]
fn argument_count(request: &Request<'_>) -> usize {
    match request {
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            call.len()
        }
        Request::Read(Read::GetMany(keys) | Read::Exists(keys))
        | Request::Write(Command { op: Op::DeleteMany(keys), .. }) => 1 + keys.len(),
        Request::Write(Command { op: Op::SetMany(pairs), .. }) => 1 + 2 * pairs.len(),
        _ => 1,
    }
}
