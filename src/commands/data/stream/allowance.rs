//! `MAXCOUNT` and `MAXSIZE`, which limit a read across all of its streams.

use kvorum_collections::stream::{Entry, StreamId};

/// The entries and the bytes that a reply may still take. The entry that exceeds the bytes is the
/// last, so a reply has at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Allowance {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

impl Allowance {
    pub(super) const UNLIMITED: Allowance = Allowance { entries: usize::MAX, bytes: usize::MAX };

    pub(super) fn is_spent(self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    /// Returns whether the reply takes one more item, and counts it. In a consumer's history, the
    /// entry of an id may have been removed.
    #[inline]
    pub(super) fn take(&mut self, id: StreamId, entry: Option<Entry<'_>>) -> bool {
        if *self == Self::UNLIMITED {
            return true;
        } else if self.is_spent() {
            return false;
        }
        self.entries -= 1;
        self.bytes = self.bytes.saturating_sub(reply_bytes(id, entry));
        true
    }
}

/// Returns the size of an entry in RESP.
fn reply_bytes(id: StreamId, entry: Option<Entry<'_>>) -> usize {
    let header = |number: usize| itoa::Buffer::new().format(number).len() + 3;
    let bulk = |bytes: &[u8]| header(bytes.len()) + bytes.len() + 2;
    let fields = entry.into_iter().flat_map(Entry::fields);
    let fields: usize = fields.map(|(name, value)| bulk(name) + bulk(&value)).sum();
    header(2) + bulk(&id.text()) + header(entry.map_or(0, |it| 2 * it.field_count())) + fields
}
