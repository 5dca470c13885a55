//! Executes [plain commands](PlainCommand) on a connection without special modes.
//!
//! Such a command needs no dispatch. A read that need not wait needs no request either: its handler
//! takes the decoded arguments, and writes to the connection's output. The commands after a write
//! continue its [run](kvorum_core::Run).

use kvorum_commands::{Action, CommandNumber, Mode, PlainCommand};
use kvorum_protocol::resp::{Arguments, Reply, Shape, encode};
use kvorum_protocol::{Command, LogIndex, Op, Read, Request, Response};
use kvorum_state::store::KeyHash;

use super::{RespFrontend, send_bulk};
use crate::output::{DIRECT_LAST_BYTES_MIN, Replies};
use crate::request::{
    ClientState, DecodedCommand, Execution, Lifecycle, Lookahead, Pause, RequestOptions,
    TurnContext,
};

const GET: CommandNumber = CommandNumber::of("get");
const SET: CommandNumber = CommandNumber::of("set");

impl RespFrontend {
    /// Whether the connection and the node are in no mode that concerns a plain command. No plain
    /// command changes that.
    #[inline]
    pub(super) fn takes_plain_commands(&self, turn: &TurnContext<'_>) -> bool {
        self.decoder.is_at_start()
            && self.exec.is_none()
            && self.state.is_plain()
            && turn.node.replicated().client_pause().is_none()
    }

    /// Executes the plain commands from `consumed` on. The next command is then the first of
    /// `ahead`, if it could be decoded.
    ///
    /// # Errors
    /// The reason why the next command must wait.
    #[inline(never)]
    pub(super) fn serve_plain(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        ahead: &mut Lookahead,
        (input, consumed): (&[u8], &mut usize),
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        let (database, mut rest) = (self.state.database(), &input[*consumed..]);
        // Other commands leave their replies here, for the observers.
        turn.server.scratch.reply.clear();
        let mut lists = std::mem::take(&mut turn.server.scratch.lists);
        let mut is_current = false;
        let result = loop {
            let (owed, ready_bytes) = (self.replies.len(), self.replies.ready_bytes());
            if let Some(pause) = client.must_pause(turn, out, owed, ready_bytes) {
                break Err(pause);
            }
            ahead.decode_and_prefetch(turn, database, rest);
            let Some(DecodedCommand { args, length, hash, plain: Some(command), .. }) =
                ahead.peek()
            else {
                break Ok(());
            };
            let (args, (sent, later)) = (args.of(rest), rest.split_at(*length));
            out.is_last = later.is_empty();
            let start = out.position() + ready_bytes;
            let context = (&mut is_current, &mut lists);
            let Some(done) = self.plain(client, turn, (command, args, *hash), context, out) else {
                break Ok(());
            };
            if done.is_ok() {
                let reply_bytes = self.position(out) - start;
                self.measure(turn, (args, sent), reply_bytes, self.replies.len() > owed);
                rest = later;
            }
            ahead.take();
            if done == Err(Pause::Backlog) {
                ahead.fetch_values(client, turn, database, later);
            }
            if done.is_err() {
                break done;
            }
        };
        turn.server.scratch.lists = lists;
        *consumed = input.len() - rest.len();
        result
    }

    /// Executes a command, or returns why it must wait. Returns `None` if it has to be dispatched,
    /// which also reports all refusals. `hash` belongs to the first argument of a read.
    /// `is_current` remembers that reads need not wait, and `lists` is a buffer for the request.
    #[inline(always)]
    fn plain(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        (command, args, hash): (&PlainCommand, Arguments<'_>, Option<KeyHash>),
        (is_current, lists): (&mut bool, &mut Vec<u8>),
        out: &mut Replies<'_>,
    ) -> Option<Result<(), Pause>> {
        if client.refusal_of(args, self.state.database()).is_some() {
            return None;
        }
        let slot = match self.state.mode() {
            Mode::Cluster => Some(self.served_slot(turn, command, args)?),
            _ => None,
        };
        if turn.has_tiering() && command.reads() && !self.fetch(client, turn, command, args, hash) {
            return Some(Err(Pause::Backlog));
        }
        let level = match if command.reads() { self.read_level(turn) } else { Ok(None) } {
            Ok(level) => level,
            Err(pause) => return Some(Err(pause)),
        };
        let (number, start) = (command.begin(&mut self.state), out.len());
        let lifecycle = Lifecycle::begin(turn, client, number, args.len(), command.reads());
        let is_answered = match hash {
            Some(hash) if self.replies.is_empty() => {
                *is_current =
                    *is_current && slot.is_none() || client.may_read_now(turn, level, slot);
                *is_current
                    && client.read_now(
                        turn,
                        #[inline(always)]
                        |turn| self.answer(turn, command, args, hash, out),
                    )
            }
            _ => false,
        };
        if !is_answered {
            *is_current = false;
            let (is_timed, is_plain) = (lifecycle.is_timed, !number.is_costly());
            let may_return_value = number.may_return_value();
            let options = RequestOptions {
                level,
                hash,
                is_timed,
                is_plain,
                may_return_value,
                ..RequestOptions::default()
            };
            // The same code, compiled for the two most common requests.
            let done = match (number, args.len(), self.state.database()) {
                (GET, _, 0) => {
                    let request = Request::Read(Read::Get(args.get(1)));
                    self.submit(client, turn, (&request, Shape::Value), &options, out)
                }
                (SET, 3, 0) => {
                    let (key, value) = (args.get(1), args.get(2));
                    let request = Request::Write(Command::new(Op::Set { key, value }));
                    self.submit(client, turn, (&request, Shape::Done), &options, out)
                }
                _ => match command.action(&self.state, args, &turn.server.limits(), lists)? {
                    Action::Request { request, shape } => {
                        self.submit(client, turn, (&request, shape), &options, out)
                    }
                    _ => return None,
                },
            };
            if done.is_err() {
                return Some(done);
            }
        }
        self.end_command(client, turn, lifecycle, args, &out[start..]);
        Some(Ok(()))
    }

    /// Adds a request to the run, or else executes it.
    #[inline(always)]
    fn submit(
        &mut self,
        client: &mut ClientState,
        turn: &mut TurnContext<'_>,
        (request, shape): (&Request<'_>, Shape),
        options: &RequestOptions,
        out: &mut Replies<'_>,
    ) -> Result<(), Pause> {
        if !client.continue_run(turn, self.replies.next_tag(), request, options) {
            // A copy lets the request of a run stay in registers.
            let (request, facts) = (*request, (options.hash, options.is_timed));
            return self.request(client, turn, &request, facts, shape, out);
        }
        let shape = (Some(self.state.version()), shape);
        self.replies.settle_command(Execution::Waiting, shape, self.state.command())
    }

    /// Encodes the response to a plain command, if it is the next output, is short and is not an
    /// error. Returns whether it has.
    #[inline(always)]
    pub(super) fn complete_plain(
        &mut self,
        tag: u32,
        response: &Response<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        if !self.replies.is_oldest(tag) {
            return false;
        }
        let ((Some(version), shape), command) = self.replies.waiting(tag) else { return false };
        let is_short_success = match *response {
            Response::Written { .. } | Response::Deleted { .. } | Response::NotFound => true,
            Response::Value { value, .. } => value.len() < DIRECT_LAST_BYTES_MIN,
            Response::Reply { reply, .. } => {
                reply.len() < DIRECT_LAST_BYTES_MIN && !matches!(reply, [b'-' | b'~', ..])
            }
            _ => false,
        };
        if !is_short_success || !command.is_plain() || matches!(shape, Shape::Watch | Shape::Exec) {
            return false;
        }
        encode(out, version, shape, response);
        self.replies.complete_oldest(out);
        true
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
