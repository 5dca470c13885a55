//! Lets the leader refuse a document that it could not index.
//!
//! Each long command runs on a copy of its document, so the cost follows the request. A document
//! that is older than its index, or that short commands or scripts build, can still be too large.
//! It then pauses its index.

use kvorum_commands::keyspace::KeyspaceMut as _;
use kvorum_commands::{document_writes, run};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, LogIndex, Op};
use kvorum_search::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN, Schema, is_oversized};

use super::Indexing;
use crate::State;
use crate::keyspace::KeyspaceWriter;
use crate::sessions::SessionBounds;
use crate::store::Item;

/// Indexing a field takes at most this multiple of its size.
const INDEXING_FACTOR_MAX: usize = 256;

/// A stored document is copied only if it has at most this multiple of the command's size.
const COPY_FACTOR_MAX: u64 = 16;

/// No shorter write is tried.
pub const OVERSIZED_WRITE_BYTES_MIN: usize = INDEXING_BYTES_MIN / INDEXING_FACTOR_MAX;

/// Whether a write makes the indexing of a document need more than `memory_max`.
#[must_use]
pub fn stores_oversized_document(state: &State, command: &Command<'_>, memory_max: u64) -> bool {
    let memory_max = usize::try_from(memory_max).unwrap_or(usize::MAX);
    let memory_max = memory_max.clamp(INDEXING_BYTES_MIN, INDEXING_BYTES_MAX);
    let schemas = || Indexing::of(&state.store).maintained().map(|it| &**it.index.schema());
    let seed = state.store.table.hash(b"search").as_number();
    let exceeds = |item: &Item| {
        let covers = |it: &&Schema| item.form().kind() == Some(it.kind) && it.covers(item.key());
        item.collection().is_some_and(|value| {
            schemas().filter(covers).any(|it| is_oversized(it, item.key(), value, seed, memory_max))
        })
    };
    let is_long = |call: &Call<'_>| call.as_bytes().len() >= memory_max / INDEXING_FACTOR_MAX;
    let is_covered = |call: &Call<'_>| schemas().any(|it| call.iter().any(|key| it.covers(key)));
    document_writes(&command.op).filter(is_long).filter(is_covered).any(|call| {
        // The earlier commands of a transaction may have deleted the stored document.
        let is_alone = matches!(command.op, Op::Call(_));
        let bytes_max = COPY_FACTOR_MAX * call.as_bytes().len() as u64;
        let stored = state.items(0, call.iter().skip(1).take(1)).next();
        let stored = stored.filter(|it| is_alone && it.size() <= bytes_max && !it.is_cold());
        let trial = try_call(state, stored, call);
        trial.store.table.buckets.iter().flat_map(|bucket| bucket.iter()).any(exceeds)
            && !stored.is_some_and(exceeds)
    })
}

/// Returns the result of a command on a state that has only the `stored` item.
fn try_call(state: &State, stored: Option<&Item>, call: Call<'_>) -> State {
    let mut trial = State::new(state.store.secret(), SessionBounds::default());
    trial.metadata.version = state.metadata.version;
    let State { store, metadata, history, scripts, args, reply, .. } = &mut trial;
    let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, LogIndex(1));
    if let Some((item, value)) = stored.zip(stored.and_then(Item::collection)) {
        writer.put(item.key(), value.to_owned(), None);
    }
    run(&mut writer, call, args, reply);
    trial
}
