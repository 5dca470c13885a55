//! Reads of one database through its uncommitted writes.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::ControlFlow;

use kvorum_commands::key_order::{self, Visit, position};
use kvorum_commands::keyspace::{
    Attributes, Found, KeyCount, Keyspace, LazyValue, OwnedValue, SharedString,
};
use kvorum_commands::table_work;
use kvorum_protocol::LogIndex;
use kvorum_protocol::cluster_version::Rules;

use super::pending::{Content, PendingWrites, ScanIndex, Scans, Value};

/// The work of visiting one key, in bytes that could be copied in the same time.
const KEY_EFFORT: usize = 256;

/// A script can always visit this many keys in the state's index.
const WALKED_KEYS_MIN: usize = 256;

/// One database, with its changes.
#[derive(Clone, Copy)]
pub(super) struct Layer<'a> {
    pub(super) pending: &'a PendingWrites,
    pub(super) state: &'a dyn Keyspace,
    pub(super) version: LogIndex,
    pub(super) effort: &'a Cell<usize>,
}

impl<'a> Layer<'a> {
    pub(super) fn find(self, key: &[u8]) -> Option<Found<'a>> {
        let Some(change) = self.pending.get(key) else { return self.find_unchanged(key) };
        let Value { ref content, deadline, created, .. } = *change.as_ref()?;
        let value = match content {
            Content::Owned(value) => LazyValue::Resident(value.as_ref()),
            Content::Draft(_) => self.state.find(key)?.value,
        };
        Some(Found { value, version: self.version, created, deadline })
    }

    pub(super) fn find_with_attributes(self, key: &[u8]) -> Option<(Found<'a>, Attributes)> {
        match self.pending.get(key) {
            Some(change) => Some((self.find(key)?, change.as_ref()?.attributes)),
            None if self.pending.is_flushed => None,
            None => self.state.find_with_attributes(key),
        }
    }

    /// Looks up a key that the script has not changed.
    pub(super) fn find_unchanged(self, key: &[u8]) -> Option<Found<'a>> {
        if self.pending.is_flushed { None } else { self.state.find(key) }
    }

    pub(super) fn share(self, key: &[u8]) -> Option<SharedString> {
        match self.pending.get(key) {
            Some(change) => match &change.as_ref()?.content {
                Content::Owned(OwnedValue::Shared(shared)) => Some(shared.clone()),
                Content::Owned(_) => None,
                // Reverting a patch leaves the shared bytes as they are.
                Content::Draft(_) => self.state.share(key),
            },
            None if self.pending.is_flushed => None,
            None => self.state.share(key),
        }
    }

    pub(super) fn count(self, database: u8) -> KeyCount {
        let before = match self.pending.is_flushed {
            true => KeyCount::default(),
            false => self.state.count(database),
        };
        let sum = |before: usize, change: isize| {
            before.checked_add_signed(change).expect("every change was counted")
        };
        let keys = sum(before.keys, self.pending.keys);
        KeyCount { keys, with_deadline: sum(before.with_deadline, self.pending.with_deadline) }
    }

    /// Visits all keys in byte order.
    pub(super) fn each(self, each: &mut dyn FnMut(&[u8])) {
        self.each_matching(&mut |_| true, each);
    }

    /// Visits the matching keys in byte order, without sorting the others.
    pub(super) fn each_matching(
        self,
        is_match: &mut dyn FnMut(&[u8]) -> bool,
        each: &mut dyn FnMut(&[u8]),
    ) {
        let mut keys = Vec::new();
        self.each_unordered(true, |key| {
            self.charge_keys(1);
            keys.extend(is_match(key).then(|| key.to_vec()));
        });
        keys.sort_unstable();
        keys.iter().for_each(|key| each(key));
    }

    /// Visits the written keys, and optionally the state's other keys, in this node's order.
    fn each_unordered(self, with_state: bool, mut each: impl FnMut(&[u8])) {
        if with_state && !self.pending.is_flushed {
            self.charge_table();
            // A read-only view, which does not sort the keys first.
            let state = self.state.of(self.state.database());
            state.each(&mut |key| _ = self.pending.slot(key).is_none().then(|| each(key)));
        }
        self.pending.iter().filter(|(_, change)| change.is_some()).for_each(|(key, _)| each(key));
    }

    fn is_hardened(self) -> bool {
        Rules::of(self.state.cluster_version()).hardens_scripts
    }

    /// Counts a pass over the state's hash table, which holds the keys of all databases.
    fn charge_table(self) {
        if self.is_hardened() {
            self.effort.update(|effort| effort + table_work(self.state, self.state.database()));
        }
    }

    fn scans(self) -> &'a Scans {
        self.pending.scans.get_or_init(Box::default)
    }

    /// Builds an index of the written keys, and optionally of the state's other keys.
    fn index(self, with_state: bool) -> ScanIndex {
        let mut entries = Vec::new();
        self.each_unordered(with_state, |key| {
            self.effort.update(|effort| effort + 2 * KEY_EFFORT + key.len());
            entries.push((position(key), key.into()));
        });
        entries.into_iter().collect()
    }

    /// Returns the script's own index of all keys, unless it uses the state's. A script that has
    /// passed twice over the state's index gets its own, so that it stops skipping removed keys.
    fn own_index(self) -> Option<&'a ScanIndex> {
        let Scans { all, walked, .. } = self.scans();
        let keys = || self.state.count(self.state.database()).keys;
        let has_own = all.get().is_some()
            || self.pending.is_flushed
            || !Rules::of(self.state.cluster_version()).indexes_key_positions
            || (walked.get() > WALKED_KEYS_MIN && walked.get() > 2 * keys());
        has_own.then(|| all.get_or_init(|| self.index(true)))
    }

    /// Visits the keys from a position on.
    fn walk(self, from: u64, visit: Visit<'_>) -> ControlFlow<()> {
        let (Scans { written, walked, .. }, all) = (self.scans(), self.own_index());
        let index = all.unwrap_or_else(|| written.get_or_init(|| self.index(false)));
        let own = index.range((from, Box::default())..).map(|(at, key)| (*at, &**key));
        let mut own = own.peekable();
        if all.is_none() {
            walked.update(|walked| walked + 1);
            self.state.walk(from, &mut |at, key| {
                walked.update(|walked| walked + 1);
                self.effort.update(|effort| effort + KEY_EFFORT + key.len());
                while let Some((at, key)) = own.next_if(|entry| *entry <= (at, key)) {
                    visit(at, key)?;
                }
                match self.pending.slot(key) {
                    Some(_) => ControlFlow::Continue(()),
                    None => visit(at, key),
                }
            })?;
        }
        own.try_for_each(|(at, key)| visit(at, key))
    }

    /// Visits one page, and returns the next cursor. Before cluster version 4 the first page holds
    /// all keys.
    pub(super) fn scan(
        self,
        cursor: u64,
        count: usize,
        each: &mut dyn FnMut(&[u8], &Found<'_>),
    ) -> u64 {
        let mut visit = |key: &[u8]| each(key, &self.find(key).expect("it was just there"));
        if !self.is_hardened() {
            self.each(&mut visit);
            return 0;
        }
        let visit = |key: &[u8]| {
            self.effort.update(|effort| effort + KEY_EFFORT + key.len());
            visit(key);
        };
        key_order::scan(|from, visit| self.walk(from, visit), cursor, count, visit)
    }

    /// Visits a range of keys. It counts all keys even if this node has an ordered index, because
    /// step counts must be equal on all nodes.
    pub(super) fn range(
        self,
        prefix: &[u8],
        after: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &Found<'_>) -> ControlFlow<()>,
    ) {
        let is_asked = |key: &[u8]| key.starts_with(prefix) && after.is_none_or(|it| key > it);
        let find = |key: &[u8]| self.find(key).expect("it was just there");
        // Older logs were charged for the keys that a pass finds.
        match Rules::of(self.state.cluster_version()).indexes_key_positions {
            true => self.charge_pass(),
            false => self.each_unordered(true, |_| self.charge_keys(1)),
        }
        let written = self.pending.iter().filter(|(key, change)| change.is_some() && is_asked(key));
        let mut written: Vec<_> = written.map(|(key, _)| key).collect();
        written.sort();
        let (mut written, mut flow) = (written.into_iter().peekable(), ControlFlow::Continue(()));
        if !self.pending.is_flushed {
            self.state.range(prefix, after, &mut |key, found| {
                let mut earlier = std::iter::from_fn(|| written.next_if(|new| *new <= key));
                flow = earlier.try_for_each(|new| each(new, &find(new)));
                if flow.is_continue() && self.pending.slot(key).is_none() {
                    flow = each(key, found);
                }
                flow
            });
        }
        if flow.is_continue() {
            let _ = written.try_for_each(|new| each(new, &find(new)));
        }
    }

    /// Counts a pass over all keys without making it.
    fn charge_pass(self) {
        if !self.pending.is_flushed {
            self.charge_table();
        }
        self.charge_keys(self.count(self.state.database()).keys);
    }

    /// Returns the key that `random` selects; before cluster version 4, the first key.
    pub(super) fn any(self, random: u64) -> Option<Cow<'a, [u8]>> {
        if self.is_hardened() {
            let count = || self.count(self.state.database()).keys;
            let keys = self.own_index().map_or_else(count, ScanIndex::len);
            return key_order::pick(|from, visit| self.walk(from, visit), keys, random)
                .map(Cow::Owned);
        }
        let mut first = None;
        if self.pending.iter().next().is_none() && !self.pending.is_flushed {
            self.charge_keys(self.state.count(self.state.database()).keys);
            return self.state.any();
        }
        self.each(&mut |key| {
            first.get_or_insert_with(|| key.to_vec());
        });
        first.map(Cow::Owned)
    }

    /// Counts the work of visiting `keys` keys.
    fn charge_keys(self, keys: usize) {
        self.effort.set(self.effort.get() + keys * KEY_EFFORT);
    }
}
