//! Times and counts binary, text and Memcached requests, and reports them as their RESP commands.

use kvorum_commands::{AuditClass, CommandNumber, Observed, SlowCommand, Spelled, Work};
use kvorum_core::Instant;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{Command, ErrorCode, LogIndex, Op, Read, Request};

use crate::clock;
use crate::request::{ClientState, Turn};
use crate::stats::observers::{ACCEPTED, DONE, Executed};

/// Records the duration of a command that has been executed at once, in the statistics and in
/// `SLOWLOG`.
pub fn note_duration(
    turn: &mut Turn<'_>,
    command: CommandNumber,
    began: Instant,
    described: impl FnOnce() -> Option<SlowCommand>,
    client: impl FnOnce() -> [String; 2],
) {
    let took = clock::monotonic().since(began);
    turn.server.observers.commands.time(command, Work::Serve, took);
    turn.server.control.slow_log.note(took, turn.now.wall_ms / 1000, described, client);
}

/// A request of the binary, the text or a Memcached protocol, from its start until it has been
/// answered or waits for its reply.
pub struct Observation {
    command: CommandNumber,
    /// The value of [`RequestOptions::is_timed`](super::RequestOptions::is_timed).
    pub is_timed: bool,
    /// The start of a timed read.
    began: Option<Instant>,
    last_write: LogIndex,
}

impl Observation {
    #[inline]
    pub fn begin(
        turn: &Turn<'_>,
        client: &ClientState,
        command: CommandNumber,
        request: &Request<'_>,
    ) -> Observation {
        let is_timed = turn.server.control.slow_log.times(command, argument_count(request));
        let began = (is_timed && matches!(request, Request::Read(_))).then(clock::monotonic);
        Observation { command, is_timed, began, last_write: client.last_write }
    }

    /// Counts and reports the request. The core times it if it `waits`.
    #[inline]
    pub fn finish(
        self,
        turn: &mut Turn<'_>,
        client: &mut ClientState,
        protocol: &'static str,
        request: &Request<'_>,
        waits: bool,
    ) {
        if turn.server.count_request(self.command) {
            observe_request(turn, client, protocol, request, waits);
        }
        if let Some(began) = self.began.filter(|_| !waits) {
            let described = || SlowCommand::of_request(request);
            note_duration(turn, self.command, began, described, || client.slow_log_names());
        } else if self.is_timed && client.last_write != self.last_write {
            turn.node.machine_mut().time_entry(client.last_write);
        }
    }
}

impl ClientState {
    /// Returns the address and the name of a client that cannot set a name.
    pub fn slow_log_names(&self) -> [String; 2] {
        [self.peer.to_string(), String::new()]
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

/// Reports an executed request to the observers.
#[cold]
pub fn observe_request(
    turn: &mut Turn<'_>,
    client: &mut ClientState,
    protocol: &'static str,
    request: &Request<'_>,
    waits: bool,
) {
    let refusal = client.refusal.take().map(ErrorCode::word);
    let outcome = refusal.unwrap_or(if waits { ACCEPTED } else { DONE });
    each_command(request, &mut |command, database| {
        let executed = Executed { command, database, protocol, is_refused: false, outcome };
        let server = &mut *turn.server;
        server.observers.observe(
            turn.now,
            server.counters.requests,
            (client.user(), client.peer),
            &executed,
        );
    });
}

/// Visits the commands that a request stands for, each with the number of its database.
fn each_command(request: &Request<'_>, visit: &mut dyn FnMut(Observed<'_>, u8)) {
    let mut args = Args::new();
    match Spelled::of(request, &mut args) {
        Spelled::Command(args, database) => visit(Observed::new(args), database),
        // Report the branch that runs if the transaction's conditions hold.
        Spelled::Transaction(transaction) => transaction.calls(true).for_each(|call| {
            visit(Observed::new(Args::new().load(call)), call.database());
        }),
        Spelled::Nothing => {
            let Some((verb, words, deed)) = verb(request) else { return };
            let mut args = Args::new();
            args.add(verb.as_bytes());
            words.iter().for_each(|word| args.add(word));
            visit(Observed::verb(verb, deed, args.of(&[])), 0);
        }
    }
}

/// Names a request that has no RESP command by its text protocol verb.
fn verb<'a>(request: &Request<'a>) -> Option<(&'static str, Vec<&'a [u8]>, AuditClass)> {
    let administration = |verb, words| Some((verb, words, AuditClass::Administration));
    match request {
        Request::Transfer { .. } => administration("transfer", Vec::new()),
        Request::ChangeMembers { change, .. } => {
            administration("member", change.split(' ').map(str::as_bytes).collect())
        }
        Request::Snapshot => administration("snapshot", Vec::new()),
        // A backup reads all data in parts; report only the first.
        Request::SnapshotRead(read) if read.offset == 0 => administration("backup", Vec::new()),
        Request::Watch(watch) => Some(("watch", vec![watch.prefix], AuditClass::Read)),
        Request::WhoIsLeader => Some(("who_is_leader", Vec::new(), AuditClass::Other)),
        Request::Status => Some(("status", Vec::new(), AuditClass::Other)),
        Request::Members => Some(("members", Vec::new(), AuditClass::Other)),
        _ => None,
    }
}
