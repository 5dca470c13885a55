//! Checks a script's writes against the limit of the floor, before any of them is applied.

use kvorum_commands::keyspace::{KEY_OVERHEAD_BYTES, LazyValue};

use super::pending::Content;
use super::{Base, WriteOverlay};

impl WriteOverlay<'_> {
    /// Whether the writes would grow the floor by more than its headroom.
    #[inline]
    pub fn exceeds_floor(&self) -> bool {
        let Base::Write(state) = &self.state else { return false };
        state.floor_headroom().is_some_and(|headroom| self.floor_growth(headroom) > headroom)
    }

    /// Returns the growth of the floor, or an upper bound of it that is within `headroom`.
    fn floor_growth(&self, headroom: u64) -> u64 {
        let changes = || {
            let databases = (0..self.used.get()).zip(self.changed.iter());
            let all = databases.flat_map(|(number, it)| it.iter().map(move |it| (number, it)));
            all.filter_map(|(number, (key, change))| match change.as_ref().map(|it| &it.content) {
                // A draft is a long string, before and after.
                Some(Content::Draft(_)) => None,
                Some(Content::Owned(value)) => Some((number, key, Some(value.as_ref()))),
                None => Some((number, key, None)),
            })
        };
        let added =
            changes().filter_map(|(_, key, new)| Some(size(key, LazyValue::Resident(new?))));
        let added: u64 = added.sum();
        if added <= headroom {
            return added;
        }
        let replaced = changes()
            .filter_map(|(number, key, _)| Some(size(key, self.state.of(number).find(key)?.value)));
        added.saturating_sub(replaced.sum())
    }
}

/// Returns a key's part of the floor. It is the same whether or not the value is cold.
fn size(key: &[u8], value: LazyValue<'_>) -> u64 {
    (key.len() + KEY_OVERHEAD_BYTES + value.size()) as u64 - value.spillable_len()
}
