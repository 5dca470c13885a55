//! Decides which requests `CLIENT PAUSE WRITE` delays.

use kvorum_protocol::request::Request;
use kvorum_protocol::resp::{Args, Arguments};

use crate::data::scripts::changes_no_keys;
use crate::keyspace::Keyspace;
use crate::stats::spelled::Spelled;
use crate::table::key_spec::KeyUse;
use crate::table::resolve;
use crate::table::spec::StateHandler;

/// Whether a request may write in Redis. That excludes a script with the flag `no-writes`, and
/// includes a read whose result Redis caches in the value.
#[must_use]
pub fn counts_as_write(request: &Request<'_>, keys: &dyn Keyspace) -> bool {
    match Spelled::of(request, &mut Args::new()) {
        Spelled::Command(args, _) => may_write(args, keys),
        Spelled::Transaction(transaction) => {
            transaction.calls(true).any(|call| may_write(Args::new().load(call), keys))
        }
        Spelled::Nothing => matches!(request, Request::Write(_)),
    }
}

fn may_write(args: Arguments<'_>, keys: &dyn Keyspace) -> bool {
    let Ok(row) = resolve(args) else { return false };
    match row.run.state_alone() {
        Some(StateHandler::Write(_)) => !changes_no_keys(row, args, keys),
        _ => row.about.keys.iter().any(|spec| spec.usage == KeyUse::ReadCached),
    }
}
