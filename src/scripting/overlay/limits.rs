//! Checks a script's writes against the limits of the floor and of the databases, before any of
//! them is applied.

use kvorum_commands::keyspace::{DataLimit, FLOOR_EXCEEDED, KEY_OVERHEAD_BYTES, LazyValue};

use super::pending::Content;
use super::{Base, WriteOverlay};

impl WriteOverlay<'_> {
    /// Returns the error for a limit whose headroom the writes exceed.
    #[inline]
    pub fn exceeded_limit(&self) -> Option<&'static str> {
        let Base::Write(state) = &self.state else { return None };
        if state.floor_headroom().is_some_and(|headroom| self.floor_growth(headroom) > headroom) {
            return Some(FLOOR_EXCEEDED);
        }
        let exceeds =
            |number| state.database_headroom(number).is_some_and(|it| self.growth(number) > it);
        (0..self.used.get()).any(exceeds).then(|| DataLimit::Database.error())
    }

    /// Returns the growth of a database's memory.
    #[inline(never)]
    fn growth(&self, database: u8) -> u64 {
        let size = |key: &[u8], value: LazyValue<'_>| {
            key.len() + KEY_OVERHEAD_BYTES + value.memory_bytes()
        };
        let (state, mut added, mut replaced) = (self.state.of(database), 0, 0);
        for (key, change) in
            self.changed.get(usize::from(database)).into_iter().flat_map(|it| it.iter())
        {
            match change.as_ref().map(|it| &it.content) {
                Some(Content::Draft(draft)) => {
                    added += draft.len;
                    replaced += draft.committed_len;
                    continue;
                }
                Some(Content::Owned(value)) => {
                    added += size(key, LazyValue::Resident(value.as_ref()))
                }
                None => {}
            }
            replaced += state.find(key).map_or(0, |found| size(key, found.value));
        }
        added.saturating_sub(replaced) as u64
    }

    /// Returns the growth of the floor, or an upper bound of it that is within `headroom`.
    fn floor_growth(&self, headroom: u64) -> u64 {
        let changes = || {
            let databases = (0..self.used.get()).zip(self.changed.iter());
            let all = databases.flat_map(|(number, it)| it.iter().map(move |it| (number, it)));
            all.filter_map(|(number, (key, change))| match change.as_ref().map(|it| &it.content) {
                // A draft can be cold, before and after.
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
