//! Replays the `PIPELINE` entries of cluster version 11, which stored logs contain.
//!
//! Such an entry has a blocking command and the commands that followed it in a client's pipeline.
//! It is a transaction whose first command is `PIPELINE`, and ends at the first command that finds
//! nothing.
//!
//! The reply is an array: the number of the commands that have run, their replies, and a null for
//! each other command.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Transaction;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Args, Arguments, Reply};

use crate::classify::blocking::blocking_of;
use crate::keyspace::KeyspaceMut;
use crate::run::run_within;
use crate::spec::Handler;
use crate::table::plain::PlainCommand;
use crate::words::is;

const MARKER: &str = "PIPELINE";

/// A pipeline ends after the command whose reply exceeds this total. That command must have its
/// usual limit, or it could fail after its write. The outcome of log entries depends on both.
const REPLY_BYTES_SOFT: usize = 1 << 20;

/// A transaction that starts with `PIPELINE`.
#[derive(Clone, Copy, Debug)]
pub struct Pipeline<'a>(Transaction<'a>);

impl<'a> Pipeline<'a> {
    /// Returns the pipeline that a transaction is, if it is one.
    #[inline]
    #[must_use]
    pub fn of(transaction: Transaction<'a>, cluster_version: u16) -> Option<Pipeline<'a>> {
        let first = transaction.calls(true).next().filter(|call| call.len() == 1)?;
        let rules = Rules::of(cluster_version);
        let is_pipeline = first.iter().all(|name| is(name, MARKER))
            && transaction.checks().next().is_none()
            && rules.has_pipelines
            && !rules.retires_pipelines;
        is_pipeline.then_some(Pipeline(transaction))
    }

    /// Executes it, and appends its neutral reply.
    #[inline(never)]
    pub fn run(self, keys: &mut dyn KeyspaceMut, args: &mut Args, out: &mut Vec<u8>) {
        let calls = self.0.calls(true).skip(1);
        let total = calls.len();
        Reply::neutral(out, usize::MAX).array(1 + total);
        let first = out.len();
        let end = first + REPLY_BYTES_MAX - REPLY_BYTES_SOFT;
        let mut count = 0;
        for call in calls {
            let start = out.len();
            let has_run = start < first + REPLY_BYTES_SOFT && may_contain(args.load(call)) && {
                keys.select(call.database());
                keys.floor_headroom() != Some(0)
                    && run_within(end, usize::MAX, Handler::state, keys, args.load(call), out)
            };
            let is_null = matches!(&out[start..], b"*-1\r\n" | b"_\r\n");
            if !has_run || is_null && blocking_of(args.load(call)).is_some() {
                out.truncate(start);
                break;
            }
            count += 1;
        }
        out.splice(first..first, format!(":{count}\r\n").bytes());
        (count..total).for_each(|_| Reply::neutral(out, usize::MAX).null());
    }
}

/// Whether a pipeline executes a command. It ends at any other.
fn may_contain(args: Arguments<'_>) -> bool {
    PlainCommand::of(args).is_some() || matches!(blocking_of(args), Some(Ok(_)))
}
