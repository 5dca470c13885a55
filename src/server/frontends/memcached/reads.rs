//! Reads items from the state, without a call.
//!
//! For `get`, this only saves work. `mg` depends on it, because only the item shows whether the
//! request is a write: it is one if its client may become the winner. So `mg` first waits for a
//! *barrier*, which is an ordinary read of its key. Any later state is recent enough for all
//! requests that had arrived before the barrier began, so a pipeline needs only one.

use kvorum_commands::keyspace::Keyspace;
use kvorum_commands::memcached::Stored;
use kvorum_commands::{CommandNumber, SlowCommand};
use kvorum_memcached::{Encoder, Failure, Keys, Kind, Operation, RequestResult, Verb};
use kvorum_protocol::command::CallBuilder;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::request::Read;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{ErrorCode, Request, Response};
use kvorum_replica::slots::is_fenced;
use kvorum_state::State;

use super::{Exchange, MemcachedFrontend, PROTOCOL};
use crate::request::{
    ClientState, Description, Lifecycle, Pause, RequestOptions, TurnContext, observe_request,
};

const MCGET: CommandNumber = CommandNumber::of("mcget");

/// The items of more keys could leave the CPU cache before they are read.
const PREFETCHED_KEYS_MAX: usize = 1024;

/// The last barrier of a connection. It is complete unless a reply is pending.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    /// The input that it covers, from the current request on.
    covered_bytes: usize,
    /// Whether the current request has started it.
    is_own: bool,
    refusal: Option<(ErrorCode, String)>,
}

impl Barrier {
    /// Moves on to the next request.
    #[inline]
    pub fn advance(&mut self, bytes: usize) {
        self.covered_bytes = self.covered_bytes.saturating_sub(bytes);
        self.is_own = false;
    }

    pub fn complete(&mut self, response: &Response<'_>) {
        if let RequestResult::Failed(Failure::Refused(code, message)) =
            RequestResult::of(response, |_| {})
        {
            self.refusal = Some((code, message.into()));
        }
    }
}

/// A read that was answered without a call.
struct DirectRead<'a> {
    read: &'a Operation<'a>,
    database: u8,
}

impl Description for DirectRead<'_> {
    fn waits(&self) -> bool {
        false
    }

    fn observe(&self, turn: &mut TurnContext<'_>, client: &mut ClientState) {
        let mut call = Vec::new();
        let request = Request::Read(Read::Call(self.read.call(self.database, &mut call)));
        observe_request(turn, client, PROTOCOL, &request, false);
    }

    fn slow_command(&self) -> Option<SlowCommand> {
        Some(SlowCommand::of(Args::new().load(self.read.call(self.database, &mut Vec::new()))))
    }
}

impl MemcachedFrontend {
    /// Answers an operation that changes nothing. Returns false if it needs its call.
    #[inline]
    pub(super) fn read(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        operation: &Operation<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, Pause> {
        match (operation.verb, operation.keys) {
            (Verb::Get, _) => Ok(self.replies.is_empty()
                && exchange.client.may_read_now(exchange.turn, None, None)
                && self.permits(exchange, operation, scratch)
                && self.answer(exchange, operation)),
            (Verb::Fetch, Keys::One(key)) if operation.options.expiry().is_none() => {
                self.fetch(exchange, key, operation, scratch)
            }
            _ => Ok(false),
        }
    }

    #[inline]
    fn permits(
        &self,
        exchange: &mut Exchange<'_, '_>,
        operation: &Operation<'_>,
        scratch: &mut Vec<u8>,
    ) -> bool {
        let (client, args) = (&*exchange.client, &mut exchange.turn.server.scratch.args);
        !client.access.is_restricted
            || client
                .refusal_of(
                    args.load(operation.call(self.port.database, scratch)),
                    self.port.database,
                )
                .is_none()
    }

    /// Like `read`, for `mg`.
    fn fetch(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        key: &[u8],
        operation: &Operation<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, Pause> {
        let read = operation.as_read();
        // The call is refused, or retried until the snapshot is loaded or the request times out.
        if !self.permits(exchange, &read, scratch) || exchange.turn.node.replicated().is_loading() {
            return self.call(exchange, &read, scratch).map(|()| true);
        }
        if exchange.turn.node.replicated().is_midway() {
            return Err(Pause::Backlog);
        }
        let view = exchange.turn.node.state().view(self.port.database);
        let (found, now, options) = (Stored::find(&view, key), view.time(), &operation.options);
        // Only a barrier for this key makes the log time pass its expiry time.
        let is_expiring = found.and_then(|it| it.deadline).is_some_and(|it| it <= now);
        let may_win = found.map_or(options.creates(), |mut it| it.advance(options, now, false));
        // The call decides, so an outdated state only costs a write. A reader never wins. After
        // other requests, the call also shares their wait.
        if (may_win || !self.replies.is_empty()) && self.permits(exchange, operation, scratch) {
            return Ok(false);
        }
        if !self.replies.is_empty() {
            return Err(Pause::Replies);
        }
        let is_covered = self.barrier.is_own
            || self.barrier.covered_bytes >= exchange.length
                && exchange.turn.node.applied() >= exchange.client.last_write
                && !is_expiring
                && !is_fenced(exchange.turn.node);
        if !is_covered {
            self.start_barrier(exchange, key, scratch)?;
        }
        match self.barrier.refusal.clone() {
            Some((code, message)) => self.refuse(exchange, code, &message).map(|()| true),
            None => Ok(self.answer(exchange, &read)),
        }
    }

    /// Starts a barrier, and returns a pause unless it is complete at once.
    fn start_barrier(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        key: &[u8],
        scratch: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let Exchange { client, turn, input_bytes, .. } = exchange;
        self.barrier = Barrier::default();
        let mut covered_bytes = *input_bytes;
        if !client.may_read_now(turn, None, None) {
            let mut call = CallBuilder::new(self.port.database, b"EXISTS", scratch);
            call.push(key);
            let (tag, request) =
                (self.replies.next_tag(), Request::Read(Read::Call(call.finish())));
            let options =
                RequestOptions { is_authorized: true, is_first: true, ..RequestOptions::default() };
            let outcome =
                client.execute(turn, tag, &request, &options, |it, _| self.barrier.complete(it));
            self.replies.settle(outcome, None)?;
            if self.replies.is_empty() && !turn.node.leads() {
                // A grant has made only this key current.
                covered_bytes = 0;
            }
        }
        self.barrier.covered_bytes = covered_bytes;
        self.barrier.is_own = true;
        if self.replies.is_empty() { Ok(()) } else { Err(Pause::Replies) }
    }

    /// Appends the reply to a read. Returns false, and appends nothing, if it is too large.
    #[inline]
    fn answer(&self, exchange: &mut Exchange<'_, '_>, read: &Operation<'_>) -> bool {
        let Exchange { client, turn, out, style, echo, .. } = exchange;
        let (database, statistics) = (self.port.database, &*self.port.statistics);
        let keys = read.keys.count();
        let lifecycle = Lifecycle::begin(turn, client, MCGET, 1 + keys, true);
        let is_answered = client.read_now(turn, |turn| {
            let state = turn.node.state();
            if keys > 1 {
                prefetch(state, database, read.keys);
            }
            let (view, start, mut hits) = (state.view(database), out.len(), 0);
            let mut encoder = Encoder { style: *style, echo, out };
            for found in read.keys.filter_map(|key| Stored::find(&view, key)) {
                if encoder.out.len() - start + found.item.value.len() > REPLY_BYTES_MAX {
                    encoder.out.truncate(start);
                    return false;
                }
                encoder.item(&found.item, statistics);
                hits += 1;
            }
            encoder.finish(RequestResult::Found(hits));
            statistics.count(Kind::Get, keys, RequestResult::Found(hits));
            true
        });
        if is_answered {
            lifecycle.finish(turn, client, DirectRead { read, database });
        }
        is_answered
    }

    /// Estimates the value bytes in the reply to a write. The core does so only for reads.
    #[inline]
    pub(super) fn fetched_bytes(
        &self,
        Exchange { client, turn, .. }: &mut Exchange<'_, '_>,
        Operation { verb, keys, options, .. }: &Operation<'_>,
    ) -> usize {
        if !matches!(verb, Verb::GetAndTouch | Verb::Fetch) || options.omits_value {
            return 0;
        }
        let (state, unapplied_bytes) = (turn.node.state(), client.largest_unapplied_value(turn));
        let items = state.items(self.port.database, *keys);
        let sizes = items.filter(|item| item.is_string()).map(|item| item.value_len());
        sizes.sum::<usize>() + unapplied_bytes
    }
}

/// Loads the items of a `get` into the CPU cache, so that their cache misses overlap.
#[inline(never)]
fn prefetch(state: &State, database: u8, keys: Keys<'_>) {
    let (table, db_index) = (&state.store.table, state.metadata.db_index(database));
    let hashes = keys.take(PREFETCHED_KEYS_MAX).map(|key| ((), table.hash_in(db_index, key)));
    table.prefetched(hashes).for_each(drop);
}
