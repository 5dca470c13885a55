//! The next connections of the queue are read together, served together, and answered together.
//!
//! Most clients have one request in flight. Served one by one, each would wait for its own cache
//! misses, and find the server's code driven out of the processor by the last system call.

use std::collections::VecDeque;
use std::ops::Range;

use super::connections::connection_mut;
use super::{READ_BUFFER_BYTES, Reactor};
use crate::core::Now;
use crate::core::state::store::{KeyHash, Store};

/// So many connections are read together. The first waits for the reads of all.
const CONNECTIONS_MAX: usize = 16;

/// With so much input no further connection is read: it would leave the cache before its turn.
const BYTES_SOFT: usize = 16 << 10;

/// Input that is read and not served yet.
pub(super) struct ReadAhead {
    /// Has room for a whole read behind `BYTES_SOFT`.
    buffer: Box<[u8]>,
    /// Invariant: these are of the first connections of the queue, in its order.
    inputs: VecDeque<Input>,
}

struct Input {
    connection: u64,
    /// Empty when nothing was read.
    range: Range<usize>,
    /// That of the key, if it begins with a GET.
    hash: Option<KeyHash>,
}

impl ReadAhead {
    pub(super) fn new() -> ReadAhead {
        let buffer = vec![0; BYTES_SOFT + READ_BUFFER_BYTES].into();
        ReadAhead { buffer, inputs: VecDeque::with_capacity(CONNECTIONS_MAX) }
    }

    /// What was read of the connection that has just left the queue.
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
    /// Answers the connections that were read together, and reads some of the next `count`; but
    /// nothing while one of them is still to be served.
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
                && !connection.client().is_too_fast(now.monotonic)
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
