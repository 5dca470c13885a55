//! Reads, serves and flushes queued connections in small groups.
//!
//! Most clients have one request in flight. Served one by one, each would stall on its own cache
//! misses, and each system call would evict the server's code from the CPU caches.

use std::collections::VecDeque;
use std::ops::Range;

use kvorum_core::Now;
use kvorum_state::store::{KeyHash, Store};

use crate::admission::READ_BUFFER_BYTES;
use crate::connection::Connections;
use crate::request::ServerContext;

/// Connections per group. The first waits for the reads of all.
const CONNECTIONS_MAX: usize = 16;

/// A group ends at this much input: more would leave the CPU cache before it is served.
const BYTES_SOFT: usize = 16 << 10;

/// Input that is read and not served yet.
pub(super) struct ReadAhead {
    /// Holds one full read after `BYTES_SOFT`.
    buffer: Box<[u8]>,
    /// Invariant: these match the first connections of the ready queue, in order.
    inputs: VecDeque<Input>,
}

struct Input {
    connection: u64,
    /// Empty when nothing was read.
    range: Range<usize>,
    /// The key's hash, if the input begins with a GET.
    hash: Option<KeyHash>,
}

impl ReadAhead {
    pub(super) fn new() -> ReadAhead {
        let buffer = vec![0; BYTES_SOFT + READ_BUFFER_BYTES].into();
        ReadAhead { buffer, inputs: VecDeque::with_capacity(CONNECTIONS_MAX) }
    }

    /// Whether the current group is fully served.
    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    /// Returns the input of the connection that was just dequeued, and prefetches the next one's
    /// value.
    pub(super) fn take(&mut self, connection: u64, store: &Store) -> &[u8] {
        let Some(input) = self.inputs.pop_front() else { return &[] };
        assert_eq!(input.connection, connection, "connections are served as they were read");
        if let Some(hash) = self.inputs.front().and_then(|next| next.hash) {
            store.table.prefetch_value(hash);
        }
        &self.buffer[input.range]
    }

    /// Reads a new group from the next `count` ready connections, and prefetches the keys of their
    /// GETs.
    pub(super) fn fill(
        &mut self,
        now: &Now,
        count: usize,
        connections: &mut Connections,
        server: &mut ServerContext,
        store: &Store,
    ) {
        if count < 2 {
            return;
        }
        let ReadAhead { buffer, inputs } = self;
        let mut end = 0;
        for position in 0..count.min(CONNECTIONS_MAX) {
            let Some(&id) = connections.ready().get(position) else { break };
            let start = end;
            if let Some(connection) = connections.get_mut(id)
                && !connection.client().is_rate_limited(now.monotonic)
            {
                end += connection.read_ahead(&mut buffer[start..][..READ_BUFFER_BYTES]);
            }
            inputs.push_back(Input { connection: id, range: start..end, hash: None });
            if end > BYTES_SOFT {
                break;
            }
        }
        for Input { connection, range, hash } in inputs.iter_mut() {
            let connection = connections.get_mut(*connection);
            let key = connection.and_then(|it| it.key_of_get(&buffer[range.clone()], server));
            // The hash is only a hint, so it may ignore `SWAPDB`.
            *hash = key.map(|(database, key)| store.table.hash_in(database, key));
        }
        store.table.prefetch_all(inputs.iter().filter_map(|input| input.hash));
    }
}
