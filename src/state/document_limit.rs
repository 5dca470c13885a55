//! Lets the leader refuse a write that stores a document which is too large to index.
//!
//! A write with a long command runs on copies of its documents, so the cost follows the request.
//! A document that grows in other ways, or is older than its index, is indexed beyond this limit.

use std::collections::BTreeSet;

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

/// The stored documents that are copied for a command have at most this multiple of its size.
const COPY_FACTOR_MAX: u64 = 16;

/// No shorter write is tried.
pub const OVERSIZED_WRITE_BYTES_MIN: usize = INDEXING_BYTES_MIN / INDEXING_FACTOR_MAX;

/// The memory for indexing one document of a state.
#[derive(Clone, Copy)]
pub struct DocumentLimit<'a> {
    /// The applied state.
    pub state: &'a State,
    /// The limit.
    pub bytes: usize,
}

impl DocumentLimit<'_> {
    /// Whether a write is long enough to be tried, and may store a document.
    #[cold]
    #[must_use]
    pub fn may_refuse(self, op: &Op<'_>) -> bool {
        self.long_calls(op).next().is_some()
    }

    /// Whether a write leaves a document that is too large for an index, and was not before.
    #[cold]
    #[must_use]
    pub fn refuses(self, op: &Op<'_>) -> bool {
        let long_calls = Vec::from_iter(self.long_calls(op));
        if long_calls.is_empty() {
            return false;
        }
        let stored = |item: &Item| self.state.items(0, [item.key()].into_iter()).next();
        let was_exceeded = |item| stored(item).is_some_and(|it| self.is_exceeded_by(it));
        let trial = self.try_write(op, &long_calls);
        trial.store.table.items().any(|item| self.is_exceeded_by(item) && !was_exceeded(item))
    }

    fn long_calls<'o>(self, op: &Op<'o>) -> impl Iterator<Item = Call<'o>> {
        let storing = document_writes(op).filter_map(|(call, stores)| stores.then_some(call));
        storing.filter(move |call| self.is_long(*call))
    }

    fn is_long(self, call: Call<'_>) -> bool {
        call.as_bytes().len() >= self.bytes / INDEXING_FACTOR_MAX
            && Indexing::of(&self.state.store)
                .indexes()
                .any(|index| call.iter().any(|key| index.schema().covers(key)))
    }

    fn is_exceeded_by(self, item: &Item) -> bool {
        let Some(value) = (!item.is_cold()).then(|| item.collection()).flatten() else {
            return false;
        };
        Indexing::of(&self.state.store).indexes().any(|index| {
            item.form().kind() == Some(index.schema().kind)
                && index.schema().covers(item.key())
                && index.is_oversized(item.key(), value, self.bytes)
        })
    }

    /// Returns the result of a write on a state that has only the documents of its long commands.
    fn try_write(self, op: &Op<'_>, long_calls: &[Call<'_>]) -> State {
        let mut trial = State::new(self.state.store.secret(), SessionBounds::default());
        trial.metadata.version = self.state.metadata.version;
        let State { store, metadata, history, scripts, args, reply, .. } = &mut trial;
        let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, LogIndex(1));
        for call in long_calls {
            let mut budget = COPY_FACTOR_MAX * call.as_bytes().len() as u64;
            for item in self.state.items(0, call.iter().skip(1)) {
                if let Some(rest) = budget.checked_sub(item.size()).filter(|_| !item.is_cold())
                    && let Some(value) = item.collection()
                {
                    budget = rest;
                    writer.put(item.key(), value.to_owned(), None);
                }
            }
        }
        // Short commands on other keys could build any number of large documents.
        let keys = BTreeSet::from_iter(long_calls.iter().map(|call| call.likely_key()));
        for (call, stores) in document_writes(op) {
            if stores && !keys.contains(&call.likely_key()) {
                continue;
            }
            reply.clear();
            run(&mut writer, call, args, reply);
        }
        trial
    }
}
