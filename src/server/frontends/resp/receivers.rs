//! Counts the receivers of `PUBLISH`. The log entry replies with 0, because subscribers are not
//! replicated, and the client's node fills in the count.

use std::collections::VecDeque;

use kvorum_commands::{Mode, Role, is_message, role_of};
use kvorum_protocol::resp::{Reply, Version, elements};
use kvorum_protocol::{Command, Op, Request, Response};

use super::RespFrontend;
use crate::request::TurnContext;

/// The position of each `PUBLISH` in a transaction that has receivers, and their number.
type Counts = Vec<(usize, u32)>;

/// The counts of the pending transactions, by their tags.
#[derive(Debug, Default)]
pub struct Receivers(VecDeque<(u32, Counts)>);

impl Receivers {
    /// Returns the reply under `tag` with its counts, or `None` if the response stays as it is.
    #[inline]
    pub fn fill_in(&mut self, tag: u32, response: &Response<'_>) -> Option<Vec<u8>> {
        let (_, counts) = self.0.remove(self.0.iter().position(|(own, _)| *own == tag)?)?;
        let Response::Reply { reply, .. } = response else { return None };
        let (elements, mut filled) = (elements(reply)?, Vec::with_capacity(reply.len()));
        Reply::new(&mut filled, Version::Resp3).array(elements.len());
        let mut counts = counts.into_iter().peekable();
        for (position, element) in elements.enumerate() {
            match counts.next_if(|(at, _)| *at == position) {
                Some((_, count)) if element.starts_with(b":") => {
                    Reply::new(&mut filled, Version::Resp3).unsigned(count.into());
                }
                _ => filled.extend_from_slice(element),
            }
        }
        Some(filled)
    }
}

impl RespFrontend {
    /// Returns the number of receivers in the cluster, or on this node for a cluster port.
    pub(super) fn count_receivers(
        &self,
        turn: &TurnContext<'_>,
        channel: &[u8],
        is_sharded: bool,
    ) -> u32 {
        let everywhere = self.state.mode() == Mode::Standalone;
        turn.pubsub.subscribers.presence.receivers(channel, is_sharded, everywhere)
    }

    /// Counts the receivers of the messages in a transaction that waits under `tag`.
    pub(super) fn note_messages(
        &mut self,
        turn: &TurnContext<'_>,
        tag: u32,
        request: &Request<'_>,
    ) {
        let Request::Write(Command { op: Op::Transaction(transaction), .. }) = request else {
            return;
        };
        if !turn.pubsub.subscribers.presence.has_subscribers() {
            return;
        }
        let messages = transaction.calls(true).enumerate().filter(|(_, call)| is_message(*call));
        let counts = messages.filter_map(|(position, call)| {
            let mut words = call.iter();
            let is_sharded = role_of(words.next()?) == Role::PublishesToShard;
            let count = self.count_receivers(turn, words.next()?, is_sharded);
            (count > 0).then_some((position, count))
        });
        let counts: Counts = counts.collect();
        self.receivers.0.extend((!counts.is_empty()).then_some((tag, counts)));
    }
}
