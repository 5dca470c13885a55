//! `XREAD` with `BLOCK`, which waits on any node and writes nothing to the log.
//!
//! The command first waits for its read quorum, as every read does. From then on the applied state
//! is at least as new as every write that was acknowledged before the command began, and it only
//! moves forward. So the ids `$` and `+` are resolved at that point, and the reply comes from the
//! applied state without another quorum, whichever node is the leader by then.

use kvorum_commands::Blocking;
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::WRONG_TYPE;
use kvorum_protocol::{LogIndex, Quorum, Read, Response};

use super::queues::{End, State};
use super::source::{Source, Target, item, stream};
use super::{Waiters, reply_to};
use kvorum_core::{Node, Now, Options, ReadContext, ReadOutcome};

impl Waiters {
    /// Replaces the ids of a waiter's `call` with explicit ones, and enqueues the waiter. Returns
    /// false if its wait has ended instead.
    pub(super) fn enqueue_read(
        &mut self,
        slot: usize,
        call: Call<'_>,
        blocking: &Blocking<'_>,
        node: &Node,
    ) -> bool {
        let (database, mut resolved) = (call.database(), Vec::new());
        let ids = blocking.positions(|key| stream(node, database, key));
        let texts: Vec<_> = ids.iter().map(|id| id.text()).collect();
        let mut words: Vec<&[u8]> = call.iter().take(call.len() - ids.len()).collect();
        words.extend(texts.iter().map(|text| &**text));
        Call::encode(database, words.into_iter(), &mut resolved);
        self.queues.request_mut(slot).call = resolved.into();

        let is_wrong =
            |key| item(node, database, key).is_some() && stream(node, database, key).is_none();
        if blocking.keys().any(is_wrong) {
            self.queues.finish(slot, End::Reply(format!("-{WRONG_TYPE}\r\n").into_bytes().into()));
            false
        } else {
            let source = |(key, id): (&[u8], _)| Source {
                database,
                key: key.into(),
                target: Target::After(id),
            };
            self.queues.enqueue(slot, blocking.keys().zip(ids).map(source))
        }
    }

    /// Runs a waiter's command on the applied state. Returns false if that is not possible now.
    pub(super) fn read(&mut self, slot: usize, now: &Now, node: &mut Node, stamp: u32) -> bool {
        let options = Options { quorum: Some(Quorum::Count(1)), timeout: None };
        let asker = ReadContext {
            to: reply_to(slot, stamp, false),
            after: LogIndex(0),
            hash: None,
            options,
        };
        let (read, mut scratch) = (Read::Call(self.queues.request(slot).call()), Vec::new());
        match node.read(now, &asker, &read, &mut scratch) {
            Ok(ReadOutcome::Ready(Response::Reply { reply, .. }, _)) => {
                self.queues.finish(slot, End::Reply(reply.to_vec().into()));
            }
            Ok(ReadOutcome::Ready(..)) => unreachable!("a call returns a reply"),
            Ok(ReadOutcome::Waiting { .. }) => {
                self.queues.begin(slot, State::Running { is_speculative: false });
            }
            Ok(ReadOutcome::Later) => return false,
            Err(refusal) => self.queues.finish(slot, End::Refused(refusal)),
        }
        true
    }
}
