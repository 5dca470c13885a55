//! Executes [plain commands](PlainCommand) on a connection without special modes.
//!
//! Such a command needs no dispatch. If it is a read that need not wait, it needs no request
//! either: its handler takes the decoded arguments, and writes to the connection's output.

use kvorum_commands::{Action, CommandNumber, Mode, PlainCommand};
use kvorum_protocol::resp::{Arguments, Reply, Shape};
use kvorum_protocol::{LogIndex, Quorum, Response};
use kvorum_state::store::KeyHash;

use super::{RespFrontend, send_bulk};
use crate::output::Replies;
use crate::request::{ClientState, Lifecycle, Pause, TurnContext};

const GET: CommandNumber = CommandNumber::of("get");

impl RespFrontend {
    /// Executes a command, or returns why it must wait. Returns `None` if it has to be dispatched,
    /// which also reports all refusals. `hash` belongs to the first argument of a read.
    #[inline]
    pub(super) fn plain(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        command: &PlainCommand,
        args: Arguments<'_>,
        hash: Option<KeyHash>,
        out: &mut Replies<'_>,
    ) -> Option<Result<(), Pause>> {
        if self.exec.is_some()
            || turn.node.replicated().client_pause().is_some()
            || !self.state.is_plain()
            || client.refusal_of(args, self.state.database()).is_some()
        {
            return None;
        }
        let slot = match self.state.mode() {
            Mode::Cluster => Some(self.served_slot(turn, command, args)?),
            _ => None,
        };
        if turn.has_tiering() && command.reads() && !self.fetch(client, turn, command, args, hash) {
            return Some(Err(Pause::Backlog));
        }
        let (number, start) = (command.begin(&mut self.state), out.len());
        let lifecycle = Lifecycle::begin(turn, client, number, args.len(), command.reads());
        let is_answered = match hash {
            Some(hash) if self.replies.is_empty() => {
                let level = self.state.is_read_only().then_some(Quorum::Count(1));
                client.may_read_now(turn, level, slot)
                    && client.read_now(
                        turn,
                        #[inline(always)]
                        |turn| self.answer(turn, command, args, hash, out),
                    )
            }
            _ => false,
        };
        if !is_answered {
            let mut lists = std::mem::take(&mut turn.server.scratch.lists);
            let action = command.action(&self.state, args, &turn.server.limits(), &mut lists);
            let Some(Action::Request { request, shape }) = &action else { return None };
            let done = self.request(client, turn, request, (hash, lifecycle.is_timed), *shape, out);
            turn.server.scratch.lists = lists;
            if done.is_err() {
                return Some(done);
            }
            self.note_own_write(client, turn, &lifecycle);
        }
        turn.server.scratch.reply.clear();
        self.end_command(client, turn, lifecycle, args, &out[start..]);
        Some(Ok(()))
    }

    /// Returns whether the values of a read are in memory, and fetches them otherwise.
    #[inline(never)]
    fn fetch(
        &self,
        client: &ClientState,
        turn: &TurnContext<'_>,
        command: &PlainCommand,
        args: Arguments<'_>,
        hash: Option<KeyHash>,
    ) -> bool {
        let (state, database) = (turn.node.state(), self.state.database());
        let db_index = state.metadata.db_index(database);
        let is_absent = |hash: KeyHash| {
            let item = state.store.item_hashed(hash.in_database(db_index), db_index, args.get(1));
            item.is_some_and(|item| item.is_absent() || item.has_pages())
        };
        let may_be_absent = !command.has_one_key() || hash.is_none_or(is_absent);
        client.fetch(turn, &|each| {
            if may_be_absent {
                command.needed_values(args).for_each(|it| state.wanted(database, it, each));
            }
        })
    }

    /// Appends the reply to a read. Returns false, and appends nothing, if it needs a request.
    #[inline(always)]
    fn answer(
        &mut self,
        turn: &mut TurnContext<'_>,
        command: &PlainCommand,
        args: Arguments<'_>,
        hash: KeyHash,
        out: &mut Replies<'_>,
    ) -> bool {
        let (version, database) = (self.state.version(), self.state.database());
        // GET is counted as a hit or a miss, and sends a large value without copying it.
        if self.state.command() == GET && database == 0 {
            match turn.node.get_now(hash, args.get(1)) {
                Ok(Some(item)) if out.sends(item.value().len()) => send_bulk(out, item),
                Ok(Some(item)) => Reply::new(out, version).bulk(item.value()),
                Ok(None) => Reply::new(out, version).null(),
                Err(_) => return false,
            }
            return true;
        }
        let (mut view, start) = (turn.node.state().view(database), out.len());
        view.announced = Some((args.get(1), hash));
        let is_answered = command.read(&view, args, version, turn.scratch, out);
        if let reply @ [b'-', ..] = &out[start..] {
            let response = Response::Reply { version: LogIndex(0), reply };
            self.errors.note_response(
                self.state.version(),
                self.state.command(),
                Shape::Read,
                &response,
            );
        }
        is_answered
    }
}
