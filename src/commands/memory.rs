//! Classifies writes by their need for free memory.

use kvorum_protocol::command::{Call, Op};
use kvorum_protocol::resp::{Args, Arguments, OUT_OF_MEMORY};

use crate::command_error::CommandError;
use crate::table::resolve_in;
use crate::table::traits::Role;

pub(crate) const OOM: CommandError<'static> = CommandError::Words(OUT_OF_MEMORY);

/// How a write depends on free memory, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryNeed {
    /// The write does not grow the data.
    None,
    /// The write loads or runs a script, which applies its own rules when the memory is full.
    Script,
    /// The write is rejected while the memory is full.
    Always,
}

impl MemoryNeed {
    /// Returns the need of a write. For a transaction it is the highest one in either branch. A
    /// command that the cluster version lacks fails, and so needs nothing.
    #[must_use]
    pub fn of(op: &Op<'_>, cluster_version: u16) -> MemoryNeed {
        let of_call =
            |call: Call<'_>| MemoryNeed::of_arguments(Args::new().load(call), cluster_version);
        match *op {
            Op::Call(call) => of_call(call),
            Op::Transaction(transaction) => {
                let calls = transaction.calls(true).chain(transaction.calls(false));
                calls.map(of_call).max().unwrap_or(MemoryNeed::None)
            }
            _ if op.grows_data() => MemoryNeed::Always,
            _ => MemoryNeed::None,
        }
    }

    fn of_arguments(mut args: Arguments<'_>, cluster_version: u16) -> MemoryNeed {
        // `ACL RUN user COMMAND ...` needs what COMMAND needs.
        if resolve_in(args, cluster_version).is_ok_and(|row| row.about.role == Role::RunsAsUser) {
            args = args.rest(3);
        }
        match resolve_in(args, cluster_version) {
            Ok(row) if row.about.role == Role::WritingScript => MemoryNeed::Script,
            Ok(row) if row.grows_data() => MemoryNeed::Always,
            _ => MemoryNeed::None,
        }
    }
}
