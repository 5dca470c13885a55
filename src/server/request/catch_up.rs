//! Delays a subscription until the node has applied every message published before it.
//!
//! A subscriber receives the messages that its node applies after `SUBSCRIBE`. A follower that
//! lags, or replays its log after a restart, would deliver messages that were acknowledged earlier.
//! So `SUBSCRIBE` first makes a linearizable read, whose reply the client does not see.

use kvorum_core::Instant;
use kvorum_protocol::{Quorum, Request, Response};
use kvorum_replica::barrier_read;

use super::client::ClientState;
use super::execute::{Execution, RequestOptions};
use super::turn::TurnContext;

/// The state of that read, for one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CatchUp {
    /// No subscription is waiting.
    #[default]
    Idle,
    /// The read is in flight. It is not retried after this deadline.
    Reading(Instant),
    /// The read was refused, and is retried until this deadline.
    Refused(Instant),
    /// The read has succeeded.
    Done,
}

/// The next step for a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Execute it now.
    Subscribe,
    /// Wait for the response to the read.
    AwaitRead,
    /// Try again later: there is no leader yet.
    Retry,
    /// Refuse it: the quorum timeout has passed.
    Refuse,
}

impl CatchUp {
    /// Starts or continues the read, which waits under `tag`. A client that `accepts_stale` data
    /// subscribes even if the read is refused.
    pub fn advance(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        tag: u32,
        accepts_stale: bool,
    ) -> Step {
        let now = turn.now.monotonic;
        let deadline = match std::mem::take(self) {
            CatchUp::Done => return Step::Subscribe,
            CatchUp::Idle if turn.node.raft().membership().is_alone() => return Step::Subscribe,
            CatchUp::Idle => now.after(turn.node.config().quorum_timeout),
            CatchUp::Refused(_) if accepts_stale => return Step::Subscribe,
            CatchUp::Refused(deadline) if now >= deadline => return Step::Refuse,
            CatchUp::Refused(deadline) | CatchUp::Reading(deadline) => deadline,
        };
        let options = RequestOptions {
            level: Some(Quorum::Majority),
            is_authorized: true,
            ..RequestOptions::default()
        };
        let read = Request::Read(barrier_read());
        let mut has_succeeded = false;
        let on_response = |response: &Response<'_>, _: Option<&_>| {
            has_succeeded = is_success(response);
        };
        if turn.node.leader().is_some()
            && client.execute(turn, tag, &read, &options, on_response) == Execution::Waiting
        {
            *self = CatchUp::Reading(deadline);
            return Step::AwaitRead;
        }
        if has_succeeded {
            return Step::Subscribe;
        }
        *self = CatchUp::Refused(deadline);
        Step::Retry
    }

    /// Takes the response to the read, if one is in flight.
    #[inline]
    pub fn on_response(&mut self, response: &Response<'_>) {
        if let CatchUp::Reading(deadline) = *self {
            *self = if is_success(response) { CatchUp::Done } else { CatchUp::Refused(deadline) };
        }
    }
}

fn is_success(response: &Response<'_>) -> bool {
    matches!(response, Response::Number(_))
}
