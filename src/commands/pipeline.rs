//! Executes pipelined commands that may block as one log entry, so that they share one wait.
//!
//! The commands after a blocking one must not run if it blocks, and only the log can decide that.
//! So a node sends them as a transaction whose first command is `PIPELINE`. It ends at the first
//! command that finds nothing, and the node executes the rest one by one.
//!
//! The reply is an array: the number of the commands that have run, their replies, and a null for
//! each other command.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Args, Arguments, Reply, elements, parse_integer};

use crate::classify::blocking::blocking_of;
use crate::keyspace::KeyspaceMut;
use crate::run::run_within;
use crate::spec::Handler;
use crate::table::plain::PlainCommand;
use crate::table::resolve;
use crate::words::is;

const MARKER: &str = "PIPELINE";

/// A pipeline ends after the command whose reply exceeds this total. That command must have its
/// usual limit, or it could fail after its write. The outcome of log entries depends on both.
const REPLY_BYTES_SOFT: usize = 1 << 20;

/// A transaction that starts with `PIPELINE`.
#[derive(Clone, Copy, Debug)]
pub struct Pipeline<'a>(Transaction<'a>);

impl<'a> Pipeline<'a> {
    /// Returns a pipeline without commands.
    #[must_use]
    pub fn builder() -> TransactionBuilder {
        let mut builder = TransactionBuilder::default();
        builder.call(0, [MARKER.as_bytes()].into_iter());
        builder
    }

    /// Whether a command has the same effect and reply in a pipeline as on its own, on all nodes.
    #[must_use]
    pub fn takes(args: Arguments<'_>) -> bool {
        PlainCommand::of(args).is_some() || matches!(blocking_of(args), Some(Ok(_)))
    }

    /// Returns the slot of a command's keys, unless they have none or several.
    #[must_use]
    pub fn slot(args: Arguments<'_>) -> Option<u16> {
        resolve(args).ok()?.slot(args)
    }

    /// Returns the pipeline that a transaction is, if it is one.
    #[inline]
    #[must_use]
    pub fn of(transaction: Transaction<'a>, cluster_version: u16) -> Option<Pipeline<'a>> {
        let first = transaction.calls(true).next().filter(|call| call.len() == 1)?;
        let is_pipeline = first.iter().all(|name| is(name, MARKER))
            && transaction.checks().next().is_none()
            && Rules::of(cluster_version).has_pipelines;
        is_pipeline.then_some(Pipeline(transaction))
    }

    /// Returns its commands.
    pub fn calls(self) -> impl ExactSizeIterator<Item = Call<'a>> {
        self.0.calls(true).skip(1)
    }

    /// Executes it, appends its neutral reply, and returns the number of commands that have run.
    pub fn run(self, keys: &mut dyn KeyspaceMut, args: &mut Args, out: &mut Vec<u8>) -> usize {
        self.run_each(out, |call, end, out| {
            keys.select(call.database());
            keys.floor_headroom() != Some(0)
                && run_within(end, usize::MAX, Handler::state, keys, args.load(call), out)
        })
    }

    /// Like [`run`](Pipeline::run). `run` gets a command and the limit of the output, and returns
    /// whether it has executed the command.
    pub(crate) fn run_each(
        self,
        out: &mut Vec<u8>,
        mut run: impl FnMut(Call<'a>, usize, &mut Vec<u8>) -> bool,
    ) -> usize {
        Reply::neutral(out, usize::MAX).array(1 + self.calls().len());
        let (first, mut count) = (out.len(), 0);
        for call in self.calls() {
            let start = out.len();
            let has_run = start < first + REPLY_BYTES_SOFT
                && Pipeline::takes(Args::new().load(call))
                && run(call, first + REPLY_BYTES_MAX - REPLY_BYTES_SOFT, out);
            let is_null = matches!(&out[start..], b"*-1\r\n" | b"_\r\n");
            if !has_run || is_null && blocking_of(Args::new().load(call)).is_some() {
                out.truncate(start);
                break;
            }
            count += 1;
        }
        out.splice(first..first, format!(":{count}\r\n").bytes());
        (count..self.calls().len()).for_each(|_| Reply::neutral(out, usize::MAX).null());
        count
    }

    /// Returns the replies of the commands that have run, from the reply of a pipeline.
    #[must_use]
    pub fn replies(reply: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
        let mut replies = elements(reply)?;
        let count = parse_integer(replies.next()?.strip_prefix(b":")?.trim_ascii_end())?;
        Some(replies.take(count.try_into().ok()?))
    }
}
