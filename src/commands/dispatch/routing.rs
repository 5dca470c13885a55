//! The modes of RESP ports, and the commands that each mode rejects or redirects.
//!
//! Client libraries choose their behaviour from the server's replies, so a port never changes its
//! mode. A cluster port presents each Raft group as one shard.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::resp::{Args, Arguments, Reply};
use kvorum_protocol::shards::{CROSS_SLOT, hash_slot};

use crate::command_error::CommandError;
use crate::connection::queue::Exec;
use crate::connection::{CommandNumber, ConnectionState, Mode};
use crate::spec::key_spec::KeyUse;
use crate::spec::{CommandSpec, StateHandler};
use crate::table::{resolve, resolve_numbered};
use crate::words::is;

/// The commands that a Sentinel port serves.
const SENTINEL_COMMANDS: &str = "auth client command hello info ping psubscribe punsubscribe quit \
                                 reset role sentinel subscribe unsubscribe";

/// The error for a slot whose owner has no known address.
pub const SLOT_NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";

const EXEC: CommandNumber = CommandNumber::of("exec");

/// The node that serves a request of a cluster client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination<'a> {
    /// This one.
    Here,
    /// The one with this cluster port.
    At(&'a str),
    /// None, with this error.
    Nowhere(&'static str),
}

/// Rejects a command that the connection's mode does not serve here: appends its error to `out`,
/// and returns true. Otherwise the caller [dispatches](crate::dispatch()) the command.
///
/// `destination` is called with the slot of the keys, and with whether only the master serves them.
pub fn reject_by_mode<'m>(
    session: &mut ConnectionState,
    args: Arguments<'_>,
    destination: impl FnOnce(u16, bool) -> Destination<'m>,
    out: &mut Vec<u8>,
) -> bool {
    let is_named = |name| is(args.get(0), name);
    let is_unknown = match session.mode() {
        Mode::Standalone => return false,
        Mode::Cluster => is_named("sentinel"),
        Mode::Sentinel => !SENTINEL_COMMANDS.split(' ').any(is_named),
    };
    let (number, error) = match resolve_numbered(args, NEWEST) {
        _ if is_unknown => (CommandNumber::default(), CommandError::UnknownCommand(args)),
        Ok((number, row)) if !super::is_forbidden(session, row) => {
            let keys = if number == EXEC { Keys::of_exec(session) } else { Keys::of(row, args) };
            if let Some((queue, slot)) =
                session.queue.as_mut().zip(keys.slot.filter(|_| number == EXEC))
            {
                queue.note_slot(slot);
            }
            let Some(error) = keys.error(session.is_read_only(), destination) else { return false };
            (number, error)
        }
        _ => return false,
    };
    session.begin_command(number);
    session.note_refusal(args, &error);
    error.write(&mut Reply::new(out, session.version()));
    true
}

/// A summary of the keys and shard channels that a request names.
#[derive(Default)]
struct Keys {
    /// The slot of the first one.
    slot: Option<u16>,
    span_slots: bool,
    /// Whether one is a key. Any node of the shard serves its channels.
    are_data: bool,
    are_written: bool,
}

impl Keys {
    fn of(row: &CommandSpec, args: Arguments<'_>) -> Keys {
        let are_written = matches!(row.run.state_alone(), Some(StateHandler::Write(_)));
        let mut keys = Keys { are_written, ..Keys::default() };
        keys.add_command(row, args);
        keys
    }

    /// Returns the queued and the watched keys, or none if `EXEC` fails or must wait.
    fn of_exec(session: &ConnectionState) -> Keys {
        let (mut keys, mut encoded, mut args) = (Keys::default(), Vec::new(), Args::new());
        let transaction;
        (transaction, keys.are_written) = match session.transaction(&mut encoded) {
            Ok(Exec::Write(transaction)) => (transaction, true),
            Ok(Exec::Read(transaction)) => (transaction, false),
            Ok(Exec::Later) | Err(_) => return keys,
        };
        transaction.checks().for_each(|check| keys.add(check.key, KeyUse::Inspect));
        for call in transaction.calls(true) {
            let args = args.load(call);
            resolve(args).into_iter().for_each(|row| keys.add_command(row, args));
        }
        keys
    }

    /// Returns the error if this node does not serve the keys.
    fn error<'m>(
        &self,
        is_read_only: bool,
        destination: impl FnOnce(u16, bool) -> Destination<'m>,
    ) -> Option<CommandError<'m>> {
        if self.span_slots {
            return Some(CommandError::Words(CROSS_SLOT));
        }
        let needs_master = self.are_data && (self.are_written || !is_read_only);
        let slot = self.slot?;
        match destination(slot, needs_master) {
            Destination::Here => None,
            Destination::At(address) => Some(CommandError::Moved { slot, address }),
            Destination::Nowhere(error) => Some(CommandError::Words(error)),
        }
    }

    fn add_command(&mut self, row: &CommandSpec, args: Arguments<'_>) {
        row.keys(args).for_each(|(at, usage)| self.add(args.get(at), usage));
    }

    fn add(&mut self, key: &[u8], usage: KeyUse) {
        let slot = hash_slot(key);
        self.span_slots |= *self.slot.get_or_insert(slot) != slot;
        self.are_data |= usage != KeyUse::NotKey;
    }
}
