//! Lets the leader refuse a document that it could not index.
//!
//! Each long command runs on a copy of its document, so the cost follows the request. A document
//! that is older than its index, or that short commands or scripts build, can still be too large.
//! It then pauses its index.

use kvorum_commands::keyspace::KeyspaceMut as _;
use kvorum_commands::{document_writes, run};
use kvorum_protocol::command::Call;
use kvorum_protocol::{LogIndex, Op};
use kvorum_search::{INDEXING_BYTES_MAX, INDEXING_BYTES_MIN, Schema, is_oversized};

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

/// Checks writes against the memory with which one document may be indexed.
#[derive(Clone, Copy)]
pub struct DocumentLimit<'a> {
    state: &'a State,
    memory_max: usize,
}

impl<'a> DocumentLimit<'a> {
    /// Creates the check for a node that has this much memory for it.
    #[must_use]
    pub fn new(state: &'a State, bytes: u64) -> DocumentLimit<'a> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        DocumentLimit { state, memory_max: bytes.clamp(INDEXING_BYTES_MIN, INDEXING_BYTES_MAX) }
    }

    /// Whether a write is long enough to be tried, and may store a document.
    #[must_use]
    pub fn concerns(self, op: &Op<'_>) -> bool {
        document_writes(op).any(|call| self.is_tried(call))
    }

    /// Whether a write makes a document too large.
    #[must_use]
    pub fn refuses(self, op: &Op<'_>) -> bool {
        document_writes(op).filter(|call| self.is_tried(*call)).any(|call| {
            // The earlier commands of a transaction may have deleted the stored document.
            let is_first =
                !matches!(op, Op::Transaction(all) if all.calls(true).next() != Some(call));
            let bytes_max = COPY_FACTOR_MAX * call.as_bytes().len() as u64;
            let stored = self.state.items(0, call.iter().skip(1).take(1)).next();
            let stored = stored.filter(|it| is_first && it.size() <= bytes_max && !it.is_cold());
            let trial = try_call(self.state, stored, call);
            let mut items = trial.store.table.items();
            items.any(|it| self.is_exceeded_by(it))
                && !stored.is_some_and(|it| self.is_exceeded_by(it))
        })
    }

    fn schemas(self) -> impl Iterator<Item = &'a Schema> {
        Indexing::of(&self.state.store).schemas()
    }

    fn is_tried(self, call: Call<'_>) -> bool {
        call.as_bytes().len() >= self.memory_max / INDEXING_FACTOR_MAX
            && self.schemas().any(|it| call.iter().any(|key| it.covers(key)))
    }

    fn is_exceeded_by(self, item: &Item) -> bool {
        let Some(value) = item.collection() else { return false };
        let seed = self.state.store.table.hash(b"search").as_number();
        self.schemas()
            .filter(|it| item.form().kind() == Some(it.kind) && it.covers(item.key()))
            .any(|it| is_oversized(it, item.key(), value, seed, self.memory_max))
    }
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
