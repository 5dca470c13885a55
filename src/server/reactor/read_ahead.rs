//! Reads, serves and flushes queued connections in small groups.
//!
//! Most clients have one request in flight. Served one by one, each would stall on its own cache
//! misses, and each system call would evict the server's code from the CPU caches.

use std::collections::VecDeque;
use std::ops::Range;

use super::connections::connection_mut;
use super::{READ_BUFFER_BYTES, Reactor};
use crate::core::Now;
use crate::core::state::store::{KeyHash, Store};

/// Connections per group. The first waits for the reads of all.
const CONNECTIONS_MAX: usize = 16;

/// A group ends at this much input: more would leave the CPU cache before it is served.
const BYTES_SOFT: usize = 16 << 10;

/// Input that is read and not served yet.
pub(super) struct ReadAhead {
    /// Holds one full read after `BYTES_SOFT`.
    buffer: Box<[u8]>,
    /// Invariant: these match the first connections of the queue, in order.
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

    /// Returns the input of the connection that was just dequeued.
    pub(super) fn take(&mut self, connection: u64, store: &Store) -> &[u8] {
        let Some(input) = self.inputs.pop_front() else { return &[] };
        assert_eq!(input.connection, connection, "connections are served as they were read");
        if let Some(hash) = self.inputs.front().and_then(|next| next.hash) {
            store.prefetch_value(hash);
        }
        &self.buffer[input.range]
    }
}

impl Reactor {
    /// Flushes the previous group, and reads a new one from the next `count` connections. Does
    /// nothing until the previous group is fully served.
    pub(super) fn read_ahead(&mut self, now: &Now, count: usize) {
        if !self.read_ahead.inputs.is_empty() {
            return;
        }
        self.send_dirty();
        if count < 2 {
            return;
        }
        let ReadAhead { buffer, inputs } = &mut self.read_ahead;
        let mut end = 0;
        for &id in self.queue.iter().take(count.min(CONNECTIONS_MAX)) {
            let start = end;
            if let Some(connection) = connection_mut(&mut self.connections, id)
                && !connection.client().is_rate_limited(now.monotonic)
            {
                end += connection.read_ahead(&mut buffer[start..][..READ_BUFFER_BYTES]);
            }
            inputs.push_back(Input { connection: id, range: start..end, hash: None });
            if end > BYTES_SOFT {
                break;
            }
        }
        let store = self.node.store();
        for Input { connection, range, hash } in inputs.iter_mut() {
            let connection = connection_mut(&mut self.connections, *connection);
            let key =
                connection.and_then(|it| it.key_of_get(&buffer[range.clone()], &mut self.server));
            *hash = key.map(|key| store.hash(key));
        }
        store.prefetch_all(inputs.iter().filter_map(|input| input.hash));
    }
}
