//! Reports requests to `MONITOR`, the hot keys and the audit log, as their RESP commands.

use kvorum_commands::{AuditClass, Observed, Spelled};
use kvorum_protocol::resp::Args;
use kvorum_protocol::{ErrorCode, Request};

use crate::request::{ClientState, TurnContext};
use crate::stats::observers::{ACCEPTED, DONE, Executed};

/// Reports an executed command to the observers.
pub fn observe(turn: &mut TurnContext<'_>, client: &ClientState, executed: &Executed<'_>) {
    let (server, origin) = (&mut *turn.server, (client.user(), client.peer));
    let is_user = |name: &[u8]| server.users.has(name);
    server.observers.observe(turn.now, server.counters.requests, origin, &is_user, executed);
}

/// Reports an executed request to the observers.
#[cold]
pub fn observe_request(
    turn: &mut TurnContext<'_>,
    client: &mut ClientState,
    protocol: &'static str,
    request: &Request<'_>,
    waits: bool,
) {
    let refusal = client.refusal.take().map(ErrorCode::word);
    let outcome = refusal.unwrap_or(if waits { ACCEPTED } else { DONE });
    each_command(request, &mut |command, database| {
        let executed = Executed { command, database, protocol, is_refused: false, outcome };
        observe(turn, client, &executed);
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
