//! Executes a blocking command, which is alone on its connection while it waits.

use kvorum_protocol::Request;
use kvorum_protocol::resp::{Shape, encode};

use super::RespFrontend;
use crate::server::request::{ClientState, Outcome, Pause, RequestOptions, Turn};

impl RespFrontend {
    pub(super) fn block(
        &mut self,
        client: &mut ClientState,
        turn: &mut Turn<'_>,
        request: &Request<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        // The earlier commands decide whether this one waits.
        if !self.replies.is_empty() {
            return Err(Pause::Replies);
        }
        if client.awaits_own_writes(turn) {
            return Err(Pause::Backlog);
        }
        let (version, tag, command) =
            (self.reply_version(), self.replies.next_tag(), self.state.command());
        let options = RequestOptions { command, is_authorized: true, ..RequestOptions::default() };
        let outcome = client.execute(turn, tag, request, &options, |refusal, _| {
            version.inspect(|version| encode(out, *version, Shape::Written, refusal));
        });
        if outcome == Outcome::Waiting {
            self.is_blocked = true;
            client.pause_until_answered();
        }
        self.replies.settle(outcome, (version, Shape::Written))
    }
}
