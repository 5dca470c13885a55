//! Fetches the cold values of reads, which may be answered without a call.

use kvorum_memcached::{Action, Context, Decoded, Decoder, Operation, Verb};
use kvorum_protocol::resp::Args;
use kvorum_state::store::Wanted;

use super::{Exchange, MemcachedFrontend};
use crate::request::{ClientState, TurnContext};

/// The requests, and their bytes, whose values are fetched ahead.
const AHEAD_REQUESTS_MAX: usize = 16;
const AHEAD_BYTES_MAX: usize = 16 << 10;

impl MemcachedFrontend {
    /// Returns whether the values of an operation are in memory, and fetches them otherwise.
    #[inline]
    pub(super) fn fetch_values(
        &self,
        exchange: &Exchange<'_, '_>,
        operation: &Operation<'_>,
    ) -> bool {
        let Exchange { client, turn, .. } = exchange;
        let items =
            || turn.node.state().items(self.port.database, operation.keys).map(Wanted::Value);
        !is_read(operation) || client.fetch(turn, &|each| items().for_each(each))
    }

    /// Starts to fetch the values of the pipelined reads with which `input` begins.
    #[cold]
    pub(super) fn fetch_ahead(
        &self,
        client: &ClientState,
        turn: &TurnContext<'_>,
        input: &[u8],
        context: Context,
    ) {
        if !turn.has_tiering() {
            return;
        }
        let (state, database) = (turn.node.state(), self.port.database);
        let (mut input, mut key) = (&input[..input.len().min(AHEAD_BYTES_MAX)], Vec::new());
        let (mut args, mut call) = (Args::new(), Vec::new());
        for _ in 0..AHEAD_REQUESTS_MAX {
            let Decoded::Request(request) = Decoder::default().decode(input, context, &mut key)
            else {
                return;
            };
            if let Action::Operate(operation) = &request.action
                && is_read(operation)
            {
                let args = args.load(operation.call(database, &mut call));
                let items = || state.items(database, operation.keys).map(Wanted::Value);
                if !client.fetch_ahead(turn, args, database, &|each| items().for_each(each)) {
                    return;
                }
            }
            input = input.get(request.length..).unwrap_or_default();
        }
    }
}

fn is_read(operation: &Operation<'_>) -> bool {
    matches!(operation.verb, Verb::Get | Verb::Fetch) && operation.options.expiry().is_none()
}
