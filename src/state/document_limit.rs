//! Lets the leader refuse a document that it could not index.
//!
//! Each long command runs on a copy of its document, so the cost follows the request. A document
//! that is older than its index, or that short commands or scripts build, can still be too large.
//! It then pauses its index.

use kvorum_commands::keyspace::KeyspaceMut as _;
use kvorum_commands::{document_writes, run};
use kvorum_protocol::command::Call;
use kvorum_protocol::{LogIndex, Op};
use kvorum_search::INDEXING_BYTES_MIN;

use crate::State;
use crate::keyspace::KeyspaceWriter;
use crate::sessions::SessionBounds;
use crate::store::Item;
use crate::store::search::Indexing;

/// Indexing a field takes at most this multiple of its size.
const INDEXING_FACTOR_MAX: usize = 256;

/// A stored document is copied only if it has at most this multiple of the command's size.
const COPY_FACTOR_MAX: u64 = 16;

/// No shorter write is tried.
pub const OVERSIZED_WRITE_BYTES_MIN: usize = INDEXING_BYTES_MIN / INDEXING_FACTOR_MAX;

/// Whether a write is long enough to be tried, and may store a document.
#[cold]
#[must_use]
pub fn may_be_oversized(state: &State, op: &Op<'_>) -> bool {
    document_writes(op).any(|call| is_tried(state, call))
}

/// Whether a write makes a document too large for an index of this node.
#[cold]
#[must_use]
pub fn is_oversized(state: &State, op: &Op<'_>) -> bool {
    document_writes(op).filter(|call| is_tried(state, *call)).any(|call| {
        // The earlier commands of a transaction may have deleted the stored document.
        let is_first = !matches!(op, Op::Transaction(all) if all.calls(true).next() != Some(call));
        let bytes_max = COPY_FACTOR_MAX * call.as_bytes().len() as u64;
        let stored = state.items(0, call.iter().skip(1).take(1)).next();
        let stored = stored.filter(|it| is_first && it.size() <= bytes_max && !it.is_cold());
        let exceeds = |item: &Item| exceeds_limit(state, item);
        try_call(state, stored, call).store.table.items().any(exceeds)
            && !stored.is_some_and(exceeds)
    })
}

fn is_tried(state: &State, call: Call<'_>) -> bool {
    Indexing::of(&state.store).document_limits().any(|(index, memory_max)| {
        call.as_bytes().len() >= memory_max / INDEXING_FACTOR_MAX
            && call.iter().any(|key| index.schema().covers(key))
    })
}

fn exceeds_limit(state: &State, item: &Item) -> bool {
    let Some(value) = item.collection() else { return false };
    Indexing::of(&state.store).document_limits().any(|(index, memory_max)| {
        item.form().kind() == Some(index.schema().kind)
            && index.schema().covers(item.key())
            && index.is_oversized(item.key(), value, memory_max)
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
