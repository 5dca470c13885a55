//! Collects a connection's error replies for `INFO errorstats` and `failed_calls`. Replies are
//! encoded where the statistics are out of reach, so errors wait here until the turn ends.

use kvorum_commands::{CommandNumber, CommandStats, ErrorReply};
use kvorum_protocol::Response;
use kvorum_protocol::resp::{Shape, Tokenizer, Version, elements, encode};
use memchr::memchr;

/// A connection's error replies.
#[derive(Debug, Default)]
pub struct Errors {
    uncounted: Vec<ErrorReply>,
    /// Whether a write got `READONLY` since this node last served the connection as the leader.
    pub has_refused_write: bool,
}

/// Whether a response is an error, or may have one in a transaction or among alternatives.
#[inline]
pub fn may_have_errors(response: &Response<'_>) -> bool {
    match response {
        Response::Reply { reply, .. } => matches!(reply, [b'-' | b'*' | b'~', ..]),
        other => matches!(other, Response::Error { .. } | Response::NotLeader { .. }),
    }
}

impl Errors {
    /// Records an encoded reply if it is an error.
    pub fn note_reply(&mut self, command: CommandNumber, reply: &[u8]) {
        self.uncounted.extend(ErrorReply::of(command, reply, false));
    }

    /// Records the errors in a response. A transaction with errors is one failed call.
    #[inline(never)]
    pub fn note_response(
        &mut self,
        version: Version,
        mut command: CommandNumber,
        shape: Shape,
        response: &Response<'_>,
    ) {
        let chosen =
            |reply| Tokenizer::new(reply).alternative(version == Version::Resp3).unwrap_or(reply);
        match *response {
            Response::Reply { reply, .. }
                if shape == Shape::Exec && memchr(b'-', reply).is_none() => {}
            Response::Reply { reply, .. } if shape == Shape::Exec => {
                let errors = elements(reply)
                    .into_iter()
                    .flatten()
                    .map(chosen)
                    .filter(|it| it.starts_with(b"-"));
                for error in errors {
                    self.uncounted.extend(ErrorReply::of(
                        std::mem::take(&mut command),
                        error,
                        true,
                    ));
                }
            }
            Response::Reply { reply, .. } => {
                self.uncounted.extend(ErrorReply::of(command, chosen(reply), true))
            }
            _ => {
                self.has_refused_write |= matches!(response, Response::NotLeader { .. });
                let mut reply = Vec::new();
                encode(&mut reply, Version::Resp2, shape, response);
                self.note_reply(command, &reply);
            }
        }
    }

    /// Moves the errors to the statistics.
    #[inline]
    pub fn report(&mut self, stats: &mut CommandStats) {
        if !self.uncounted.is_empty() {
            std::mem::take(&mut self.uncounted).iter().for_each(|error| stats.note_error(error, 1));
        }
    }
}
