//! Executes the commands that can block, such as `BLPOP`.

use kvorum_commands::Workaround;
use kvorum_protocol::resp::{Shape, encode};
use kvorum_protocol::{Command, Op, Read, Request};
use kvorum_replica::blocking::may_wait;

use super::RespFrontend;
use crate::output::Replies;
use crate::request::blocking::is_outage;
use crate::request::{ClientState, Execution, Pause, RequestOptions, TurnContext};

impl RespFrontend {
    /// Executes a command that can block, depending on its arguments. The commands after it
    /// wait for its result.
    pub(super) fn block(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        request: &Request<'_>,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        let (call, shape) = match *request {
            Request::Read(Read::Call(call)) => (call, Shape::Read),
            Request::Write(Command { op: Op::Call(call), .. }) => (call, Shape::Written),
            _ => unreachable!("a blocking command is a call"),
        };
        if !may_wait(call) {
            return self.request(client, turn, request, (None, true), shape, out);
        }
        turn.server.has_python_workers |= self.state.uses_library_of(Workaround::CloseDuringOutage);
        if !self.replies.is_empty() {
            return Err(Pause::Replies);
        }
        if client.awaits_own_writes(turn) {
            return Err(Pause::Backlog);
        }
        let (version, tag, command) =
            (self.reply_version(), self.replies.next_tag(), self.state.command());
        let level = if shape == Shape::Read { self.read_level(turn)? } else { None };
        let options =
            RequestOptions { level, command, is_authorized: true, ..RequestOptions::default() };
        let mut closes = false;
        let outcome = client.execute(turn, tag, request, &options, |refusal, _| {
            closes = is_outage(refusal);
            if let Some(version) = version.filter(|_| !closes) {
                self.errors.note_response(version, command, shape, refusal);
                self.replies.reply(out, |out| encode(out, version, shape, refusal));
            }
        });
        if closes {
            return Err(Pause::Close);
        }
        if outcome == Execution::Waiting {
            self.is_blocked = true;
            client.pause_until_answered();
            if self.state.remembers_keys() {
                turn.waiters.track(client.id);
            }
        }
        self.replies.settle_command(outcome, (version, shape), command)
    }
}
