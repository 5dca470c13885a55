//! Lets the leader refuse a document that it could not index.
//!
//! The write runs on an empty state, so the cost follows the request. A document that is already
//! stored, or grows in steps, can still be too large. It then pauses its index.

use kvorum_commands::{document_writes, run};
use kvorum_protocol::{Command, LogIndex};
use kvorum_search::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN, Schema, is_oversized};

use super::Indexing;
use crate::State;
use crate::keyspace::KeyspaceWriter;
use crate::sessions::SessionBounds;

/// Indexing a field takes at most this multiple of its size.
const INDEXING_FACTOR_MAX: usize = 256;

/// No shorter write stores an oversized document.
pub const OVERSIZED_WRITE_BYTES_MIN: usize = INDEXING_BYTES_MIN / INDEXING_FACTOR_MAX;

/// Whether a write stores a document whose indexing needs more than `memory_max`.
#[must_use]
pub fn stores_oversized_document(state: &State, command: &Command<'_>, memory_max: u64) -> bool {
    let memory_max = usize::try_from(memory_max).unwrap_or(usize::MAX);
    let memory_max = memory_max.clamp(INDEXING_BYTES_MIN, INDEXING_BYTES_MAX);
    let schemas = || Indexing::of(&state.store).maintained().map(|it| &**it.index.schema());
    let mut writes = document_writes(&command.op).peekable();
    if command.encoded_len() < memory_max / INDEXING_FACTOR_MAX
        || schemas().next().is_none()
        || writes.peek().is_none()
    {
        return false;
    }
    let mut trial = State::new(state.store.secret(), SessionBounds::default());
    trial.metadata.version = state.metadata.version;
    let State { store, metadata, history, scripts, args, reply, .. } = &mut trial;
    let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, LogIndex(1));
    writes.for_each(|call| run(&mut writer, call, args, reply));
    let seed = state.store.table.hash(b"search").as_number();
    trial.store.table.buckets.iter().flat_map(|bucket| bucket.iter()).any(|item| {
        let covers = |it: &&Schema| item.form().kind() == Some(it.kind) && it.covers(item.key());
        let exceeds = |it| {
            item.collection()
                .is_some_and(|value| is_oversized(it, item.key(), value, seed, memory_max))
        };
        schemas().filter(covers).any(exceeds)
    })
}
