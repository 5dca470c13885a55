//! Reads, serves and flushes queued connections in small groups.
//!
//! Most clients have one request in flight. Served one by one, each would stall on its own cache
//! misses, and each system call would evict the server's code from the CPU caches.

use std::collections::VecDeque;
use std::ops::Range;

use kvorum_core::Now;
use kvorum_state::store::{KeyHash, Store};

use crate::connection::{Connections, SHORT_READ_BYTES, SocketBatch, TRANSFERS_MAX};
use crate::request::ServerContext;

/// Input that is read and not served yet.
pub(super) struct ReadAhead {
    /// Has [`SHORT_READ_BYTES`] for each connection of a group.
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
        let buffer = vec![0; TRANSFERS_MAX * SHORT_READ_BYTES].into();
        ReadAhead { buffer, inputs: VecDeque::with_capacity(TRANSFERS_MAX) }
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
        batch: &mut SocketBatch,
        server: &mut ServerContext,
        store: &Store,
    ) {
        if count < 2 {
            return;
        }
        let ReadAhead { buffer, inputs } = self;
        let (now, count) = (now.monotonic, count.min(TRANSFERS_MAX));
        let group = connections.ready().iter().take(count).zip(buffer.chunks_mut(SHORT_READ_BYTES));
        let results =
            batch.run(group.map(|(id, into)| connections.get(*id)?.batched_receive(now, into)));
        for (position, received) in results.into_iter().enumerate().take(count) {
            let Some(&id) = connections.ready().get(position) else { break };
            let start = position * SHORT_READ_BYTES;
            let into = &mut buffer[start..][..SHORT_READ_BYTES];
            let length = connections.get_mut(id).map_or(0, |it| it.read_ahead(now, into, received));
            inputs.push_back(Input { connection: id, range: start..start + length, hash: None });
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
