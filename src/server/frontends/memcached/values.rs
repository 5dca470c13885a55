//! Fetches the cold values of reads, which may be answered without a call.

use kvorum_memcached::{Action, Context, Decoded, Decoder, Operation, Verb};
use kvorum_protocol::resp::Args;
use kvorum_state::State;
use kvorum_state::store::Item;
use kvorum_state::store::tier::{self, Waiter};

use super::{Exchange, MemcachedFrontend};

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
        let (state, waiter) = (exchange.turn.node.state(), Waiter::Connection(exchange.client.id));
        !is_read(operation)
            || tier::fetch(&state.store, waiter, &|each| {
                self.items(state, operation).for_each(each)
            })
    }

    /// Starts to fetch the values of the pipelined reads with which `input` begins.
    #[cold]
    pub(super) fn fetch_ahead(
        &self,
        client: &crate::request::ClientState,
        state: &State,
        input: &[u8],
        context: Context,
    ) {
        let Some(tier) = &state.store.tier else { return };
        let (mut input, mut key) = (&input[..input.len().min(AHEAD_BYTES_MAX)], Vec::new());
        let (mut args, mut call) = (Args::new(), Vec::new());
        for _ in 0..AHEAD_REQUESTS_MAX {
            let Decoded::Request(request) = Decoder::default().decode(input, context, &mut key)
            else {
                return;
            };
            if let Action::Operate(operation) = &request.action
                && is_read(operation)
                && client
                    .refusal_of(
                        args.load(operation.call(self.port.database, &mut call)),
                        self.port.database,
                    )
                    .is_none()
                && !self.items(state, operation).all(|item| tier.fetch_ahead(&state.store, item))
            {
                return;
            }
            input = input.get(request.length..).unwrap_or_default();
        }
    }

    fn items<'s>(
        &self,
        state: &'s State,
        operation: &Operation<'_>,
    ) -> impl Iterator<Item = &'s Item> {
        let db_index = state.metadata.db_index(self.port.database);
        operation.keys.filter_map(move |key| state.store.item(db_index, key))
    }
}

fn is_read(operation: &Operation<'_>) -> bool {
    matches!(operation.verb, Verb::Get | Verb::Fetch)
}
