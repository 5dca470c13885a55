//! Uncommitted changes to a large string, Bloom filter or JSON document.
//!
//! Commands read a string as one slice, and a copy would cost far more than a `SETBIT`. So the
//! script changes the state's bytes in place, without the state's bookkeeping, and keeps the bytes
//! that it has overwritten. Every draft is reverted before the state is written or the script ends.
//! A commit then repeats the changes as one ordinary write.

use std::ops::Range;

use kvorum_commands::keyspace::{KeyspaceMut, Splice};
use kvorum_protocol::LogTimeMs;

/// Shorter strings are copied.
pub(super) const DRAFT_BYTES_MIN: usize = 4096;

/// The cost of a patch, in bytes that could be copied in the same time.
const PATCH_EFFORT: usize = 256;

pub(super) struct Draft {
    pub(super) committed_len: usize,
    pub(super) len: usize,
    /// The offset of each patch, and its range in `saved`.
    patches: Vec<(usize, Range<usize>)>,
    /// The bytes that the patches have overwritten; after a revert, those that they have written.
    saved: Vec<u8>,
    /// For a document, each splice and its inverse.
    splices: Option<Vec<[Splice; 2]>>,
}

impl Draft {
    /// Returns an unchanged draft of a value of `len` bytes.
    pub(super) fn new(len: usize, is_document: bool) -> Box<Draft> {
        let (patches, saved, splices) = (Vec::new(), Vec::new(), is_document.then(Vec::new));
        Box::new(Draft { committed_len: len, len, patches, saved, splices })
    }

    pub(super) fn is_document(&self) -> bool {
        self.splices.is_some()
    }

    /// Changes the state's document. Returns the bytes that the draft holds for that.
    pub(super) fn splice(
        &mut self,
        state: &mut dyn KeyspaceMut,
        key: &[u8],
        splice: &Splice,
    ) -> usize {
        let document = state.find(key).and_then(|found| found.value.large_document());
        let inverse = splice.inverse(document.expect("the command has found it").document());
        state.draft_splice(key, splice);
        self.len = state.find(key).map_or(0, |found| found.value.size());
        let bytes = PATCH_EFFORT + splice.text_len() + inverse.text_len();
        self.splices.get_or_insert_default().push([splice.clone(), inverse]);
        bytes
    }

    /// Patches the state's string. Returns false, changing nothing, if it should be copied instead.
    pub(super) fn patch(
        &mut self,
        state: &mut dyn KeyspaceMut,
        key: &[u8],
        at: usize,
        bytes: &[u8],
    ) -> bool {
        let (start, len) = (self.saved.len(), self.len.max(at + bytes.len()));
        let effort = start + bytes.len() + self.patches.len() * PATCH_EFFORT;
        if effort + (len - self.committed_len) > self.committed_len / 2 {
            return false;
        }
        let Some(value) = state.draft(key, len) else { return false };
        self.saved.extend_from_slice(bytes);
        value[at..][..bytes.len()].swap_with_slice(&mut self.saved[start..]);
        self.patches.push((at, start..self.saved.len()));
        self.len = len;
        true
    }

    /// Restores the state's value. Only [`commit`](Draft::commit) may follow.
    pub(super) fn revert(&mut self, state: &mut dyn KeyspaceMut, key: &[u8]) {
        for [_, inverse] in self.splices.iter().flatten().rev() {
            state.draft_splice(key, inverse);
        }
        if self.patches.is_empty() {
            return;
        }
        let value = state.draft(key, self.len).expect("it was patched");
        for (at, saved) in self.patches.iter().rev() {
            value[*at..][..saved.len()].swap_with_slice(&mut self.saved[saved.clone()]);
        }
        if self.len != self.committed_len {
            state.draft(key, self.committed_len);
        }
    }

    /// Writes the changes of a reverted draft. Without `is_update`, it also sets the expiry time.
    pub(super) fn commit(
        &self,
        state: &mut dyn KeyspaceMut,
        key: &[u8],
        deadline: Option<LogTimeMs>,
        is_update: bool,
    ) {
        if let Some(splices) = &self.splices {
            splices.iter().for_each(|[splice, _]| state.splice(key, splice));
            if !is_update {
                state.set_deadline(key, deadline);
            }
            return;
        }
        let patches = self.patches.iter().map(|(at, saved)| (*at, &self.saved[saved.clone()]));
        state.patch_all(key, &patches.collect::<Vec<_>>(), deadline);
    }
}
