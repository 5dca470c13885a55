//! Submits a blocking command and the commands after it as one [`Pipeline`], so that they wait
//! once.
//!
//! The commands stay in the input meanwhile. The connection then executes them as usual, except
//! that those which have run take their replies from the pipeline.

use std::collections::VecDeque;

use kvorum_commands::{CommandNumber, Mode, Pipeline, blocking_of};
use kvorum_core::conditions::OUTAGE_TIMEOUTS;
use kvorum_protocol::catalog::{check_call, is_read};
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::resp::{Args, Decoded, Decoder, Shape, encode};
use kvorum_protocol::{Command, LogIndex, Op, Request, Response};
use kvorum_replica::slots::{Place, place};

use super::RespFrontend;
use crate::request::{ClientState, Pause, RequestOptions, TurnContext};

/// The limits of one pipeline. If its first command blocks, the rest was logged in vain.
const COMMANDS_MAX: usize = 1024;
const BYTES_MAX: usize = 128 << 10;

/// The last pipeline of a connection.
#[derive(Debug)]
pub enum OpenPipeline {
    /// It waits under `tag`.
    Submitted { tag: u32, commands: usize },
    /// The neutral replies of the next commands, and the number of the commands after those that
    /// must run one by one: the one that has blocked, or all if the pipeline was refused.
    Answered { replies: VecDeque<Box<[u8]>>, singles: usize },
    /// It may have popped elements, which no client gets.
    Unknown,
}

impl OpenPipeline {
    /// Whether it has replies that the connection has yet to take.
    pub fn has_replies(&self) -> bool {
        matches!(self, OpenPipeline::Answered { replies, .. } if !replies.is_empty())
    }

    /// Takes the response to a request, and returns whether that is the pipeline.
    pub fn complete(&mut self, to: u32, response: &Response<'_>) -> bool {
        let OpenPipeline::Submitted { tag, commands } = *self else { return false };
        let replies = match response {
            _ if tag != to => return false,
            Response::Error { code, .. } if code.outcome_is_open() => {
                *self = OpenPipeline::Unknown;
                return true;
            }
            Response::Reply { reply, .. } => Pipeline::replies(reply),
            _ => None,
        };
        let replies = replies.map(|all| VecDeque::from_iter(all.map(Box::from)));
        let singles = replies.as_ref().map_or(commands, |it| usize::from(it.len() < commands));
        *self = OpenPipeline::Answered { replies: replies.unwrap_or_default(), singles };
        true
    }
}

impl RespFrontend {
    /// Submits the commands at the front of `input`, of which the first may block, unless that one
    /// is better off alone. Returns whether it has done so.
    ///
    /// # Errors
    /// The pause after which to try again.
    pub(super) fn begin_pipeline(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        input: &[u8],
    ) -> Result<bool, Pause> {
        let node = &turn.node;
        // A `WAIT` could hold back a popped element without limit.
        let is_possible = self.pipeline.is_none()
            && self.state.is_plain()
            && !self.state.is_read_only()
            && !turn.server.control.is_paused(turn.now.monotonic)
            && node.state().metadata.rules().has_pipelines
            && match self.state.mode() {
                Mode::Standalone => node.leads() || client.forwards && node.leader().is_some(),
                Mode::Cluster => node.leads(),
                Mode::Sentinel => false,
            }
            && !self.replies.has_waiting(|(_, shape)| shape.is_wait());
        let builder = is_possible.then(|| self.gather(client, turn, input));
        let commands = builder.as_ref().map_or(0, |it| it.calls() - 1);
        let Some(builder) = builder.filter(|_| commands > usize::from(self.replies.is_empty()))
        else {
            return Ok(false);
        };
        let (tag, mut bytes) = (self.replies.next_tag(), Vec::new());
        builder.encode(&mut bytes);
        let request = Request::Write(Command::new(Op::Transaction(Transaction::trusted(&bytes))));
        // A pop that times out may have taken an element, which no client would get.
        let timeout = Some(turn.node.config().quorum_timeout * OUTAGE_TIMEOUTS);
        let options = RequestOptions { timeout, is_authorized: true, ..RequestOptions::default() };
        let mut pipeline = Box::new(OpenPipeline::Submitted { tag, commands });
        let outcome = client.execute(turn, tag, &request, &options, |response, _| {
            pipeline.complete(tag, response);
        });
        // Its commands are reported with their own outcomes.
        client.refusal = None;
        self.replies.settle(outcome, (None, Shape::Written))?;
        self.pipeline = Some(pipeline);
        Ok(true)
    }

    /// Returns a pipeline of the commands at the front of `input` that may be in one.
    fn gather(
        &self,
        client: &ClientState,
        turn: &TurnContext<'_>,
        input: &[u8],
    ) -> TransactionBuilder {
        let (limits, database) = (turn.server.limits(), self.state.database());
        let (mut builder, mut args, mut encoded) = (Pipeline::builder(), Args::new(), Vec::new());
        let mut rest = &input[..input.len().min(BYTES_MAX)];
        // Where slots matter, a pipeline has the keys of one slot, as a transaction does.
        let has_slots = self.state.mode() == Mode::Cluster || turn.node.store().slots.is_sharded();
        let mut first_slot = None;
        let mut is_in_slot =
            |slot| slot == *first_slot.get_or_insert(slot) && place(turn.node, slot) == Place::Here;
        while builder.calls() <= COMMANDS_MAX
            && let Ok(Decoded::Command { consumed }) =
                Decoder::default().decode(rest, &limits, &mut args)
        {
            let args = args.of(rest);
            encoded.clear();
            Call::encode(database, args.from(0), &mut encoded);
            let call = Call::trusted(&encoded);
            // The clients that are already blocked get the next elements.
            let has_ticket = |name: &[u8]| turn.pubsub.subscribers.presence.has_ticket(name);
            let pop = blocking_of(args).and_then(Result::ok).filter(|_| !is_read(call));
            if !Pipeline::takes(args)
                || has_slots && !Pipeline::slot(args).is_some_and(&mut is_in_slot)
                || client.refusal_of(args, database).is_some()
                || check_call(call, &limits).is_err()
                || pop.is_some_and(|it| turn.waiters.has_rival(database, &it, has_ticket))
            {
                break;
            }
            builder.call(database, args.from(0));
            rest = &rest[consumed..];
            // A blocked client gets a pushed element before the next command runs.
            if args.from(1).any(|word| turn.waiters.awaits_key(word)) {
                break;
            }
        }
        builder
    }

    /// Returns the neutral reply to the current command, if it has run in the open pipeline.
    ///
    /// # Errors
    /// The pause that the pipeline needs.
    #[cold]
    pub(super) fn take_pipelined_reply(
        &mut self,
        client: &ClientState,
    ) -> Result<Option<Box<[u8]>>, Pause> {
        match self.pipeline.as_deref_mut() {
            None => Ok(None),
            Some(OpenPipeline::Submitted { .. }) => Err(Pause::Replies),
            Some(OpenPipeline::Answered { replies, .. }) => Ok(replies.pop_front()),
            Some(OpenPipeline::Unknown) => {
                let peer = client.peer;
                log::warn!(
                    "{peer}: closed: its pipeline was not confirmed, and may have taken elements"
                );
                Err(Pause::Close)
            }
        }
    }

    /// Sends the replies of the commands that have run, although these stay in the input.
    pub(super) fn abandon_pipeline(&mut self, out: &mut Vec<u8>) {
        let pipeline = self.pipeline.take_if(|it| it.has_replies());
        let Some(OpenPipeline::Answered { replies, .. }) = pipeline.as_deref() else { return };
        for reply in replies {
            self.send_pipelined_reply(reply, CommandNumber::default(), out);
        }
    }

    /// Sends the neutral reply to a command that has run in a pipeline.
    pub(super) fn send_pipelined_reply(
        &mut self,
        reply: &[u8],
        command: CommandNumber,
        out: &mut Vec<u8>,
    ) {
        let (version, response) =
            (self.state.version(), Response::Reply { version: LogIndex(0), reply });
        self.errors.note_response(version, command, Shape::Written, &response);
        self.replies.reply(out, |out| encode(out, version, Shape::Written, &response));
    }

    /// Notes that a command has ended while a pipeline is open.
    #[cold]
    pub(super) fn end_pipelined_command(&mut self, was_pipelined: bool) {
        if let Some(OpenPipeline::Answered { replies, singles }) = self.pipeline.as_deref_mut() {
            *singles -= usize::from(!was_pipelined);
            if replies.is_empty() && *singles == 0 {
                self.pipeline = None;
            }
        }
    }
}
