//! The strings of a database as Consul's clients see them, and their transactions.
//!
//! A transaction first computes its changes without touching the store, so a failure needs no
//! rollback, and a transaction that only reads needs no entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use kvorum_commands::consul::{Operation, Verb};
use kvorum_commands::keyspace::{Attributes, KeyspaceMut};
use kvorum_protocol::limits::{
    CONSUL_NAME_BYTES_MAX, CONSUL_TREE_OPERATIONS_MAX, DATABASES, KEY_BYTES_MAX, REPLY_BYTES_MAX,
    VALUE_BYTES_MAX,
};
use kvorum_protocol::notices::Class;
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{LogIndex, LogTimeMs};

use super::{Checked, Entry, Facts, Failure, TxnResult, Writer, check_limit};
use crate::settings::last_swap;
use crate::store::registry::Lock;
use crate::store::{Item, Store, may_equal};

/// An upper bound of the bytes that a reply needs for a key, beyond its name and its value.
const ENTRY_BYTES: usize = 256;

/// The strings of one database whose names are UTF-8.
#[derive(Clone, Copy)]
pub struct Keys<'s> {
    store: &'s Store,
    db_index: u8,
    last_swap: LogIndex,
}

impl<'s> Keys<'s> {
    /// Returns the keys at a store index.
    ///
    /// # Errors
    /// The text of an error reply, if another group has or receives some of the keys.
    pub fn new(store: &'s Store, db_index: u8) -> Checked<Keys<'s>> {
        match store.slots.record() {
            Some(it) if it.map.own != ROOT || it.map.is_split() || it.departure.is_some() => {
                Err("ERR Consul's keys cannot be divided among several groups; move all slots to \
                     group 1, or give Consul's clients a cluster of their own"
                    .into())
            }
            _ => Ok(Keys { store, db_index, last_swap: last_swap(store, db_index) }),
        }
    }

    /// Returns the item of a key, and counts its use.
    #[must_use]
    pub fn get(self, key: &str) -> Option<&'s Item> {
        self.any(key).filter(|item| item.is_string())
    }

    fn any(self, key: &str) -> Option<&'s Item> {
        let hash = self.store.table.hash_in(self.db_index, key.as_bytes());
        self.store.read(hash, self.db_index, key.as_bytes())
    }

    /// Returns the key and the item that [`range`](Keys::range) has for a name.
    #[must_use]
    pub fn listed(self, name: &str) -> Option<(&'s str, &'s Item)> {
        let item = self.store.database(self.db_index).listed(name.as_bytes())?;
        Some((name_of(item)?, item))
    }

    /// See [`DatabaseView::is_ordered`](crate::store::DatabaseView::is_ordered).
    #[must_use]
    pub fn is_ordered(self, prefix: &str, after: Option<&[u8]>, count: usize) -> bool {
        self.store.database(self.db_index).is_ordered(prefix.as_bytes(), after, count)
    }

    /// Calls `each`, in order and until it breaks, for the items with a prefix that sort after
    /// `after`. It gets the key of those that Consul's clients can see.
    pub fn range(
        self,
        prefix: &str,
        after: Option<&[u8]>,
        mut each: impl FnMut(Option<&'s str>, &'s Item) -> ControlFlow<()>,
    ) {
        self.store
            .database(self.db_index)
            .range(prefix.as_bytes(), after, |item| each(name_of(item), item));
    }

    /// Returns `ModifyIndex`. `SWAPDB` counts as a write of each key, because the versions that it
    /// brings in may equal an index that a client has seen with another value.
    #[must_use]
    pub fn modify_index(self, item: &Item) -> u64 {
        item.version().max(self.last_swap).0
    }

    /// Returns the metadata of a key.
    #[must_use]
    pub fn facts(self, item: &Item) -> Facts {
        let lock = self.store.registry.lock_of(item);
        Facts {
            flags: item.attributes().unpack().flags,
            created: item.created().0,
            modified: self.modify_index(item),
            lock_count: lock.map_or(0, |lock| lock.count),
            session: lock.map(|lock| lock.session.clone()).unwrap_or_default(),
        }
    }

    /// Executes operations that only read.
    ///
    /// # Errors
    /// The text of an error reply, if they exceed a limit.
    pub fn read(self, operations: &[Operation<'_>]) -> Checked<TxnResult> {
        self.draft(operations, self.store.applied()).map(|draft| draft.outcome)
    }

    /// Returns the outcome of operations that would change nothing in an entry at `time`.
    pub(crate) fn dry_run(
        self,
        operations: &[Operation<'_>],
        time: LogTimeMs,
    ) -> Option<TxnResult> {
        let Keys { store, db_index, .. } = self;
        let has_passed = |end: LogTimeMs| store.time() < end && end <= time;
        let needs_entry = |it: &Operation<'_>| {
            let (item, lock) =
                (store.item(db_index, it.key.as_bytes()), store.registry.lock(db_index, &it.key));
            it.verb.is_tree()
                || item.is_some_and(Item::is_absent)
                || item.and_then(Item::deadline).is_some_and(has_passed)
                || lock.is_some_and(|lock| has_passed(LogTimeMs(lock.delayed_until_ms)))
        };
        if operations.iter().any(needs_entry) {
            return None;
        }
        let draft = self.draft(operations, store.applied().next()).ok()?;
        draft.changes.is_empty().then_some(draft.outcome)
    }

    fn draft<'o: 's>(
        self,
        operations: &'o [Operation<'o>],
        version: LogIndex,
    ) -> Checked<Draft<'s, 'o>> {
        let trees: Vec<_> =
            operations.iter().filter(|it| it.verb.is_tree()).map(|it| it.key.as_bytes()).collect();
        check_limit("the number of operations on trees", trees.len(), CONSUL_TREE_OPERATIONS_MAX)?;
        let (has_trees, mut names) = (!trees.is_empty(), Vec::new());
        self.store
            .database(self.db_index)
            .each_with_prefixes(trees, |it| names.extend(name_of(it)));
        let mut draft = Draft {
            keys: self,
            version,
            changes: BTreeMap::new(),
            names: has_trees.then(|| names.into_iter().collect()),
            outcome: TxnResult::default(),
            result_bytes: 0,
        };
        for (position, operation) in (0..).zip(operations) {
            let key_bytes_max =
                if operation.verb == Verb::Lock { CONSUL_NAME_BYTES_MAX } else { KEY_BYTES_MAX };
            check_limit("the length of a key", operation.key.len(), key_bytes_max)?;
            check_limit("the length of a value", operation.value.len(), VALUE_BYTES_MAX)?;
            if let Err(failure) = draft.execute(operation) {
                draft.result_bytes += failure.cause.len();
                draft.outcome.failures.push(Failure { position, ..failure });
            }
            check_limit("the size of the results", draft.result_bytes, REPLY_BYTES_MAX)?;
        }
        if !draft.outcome.failures.is_empty() {
            draft.outcome.results.clear();
            draft.changes.clear();
        }
        Ok(draft)
    }
}

/// Returns the key of an item, unless Consul's clients cannot see it.
fn name_of(item: &Item) -> Option<&str> {
    str::from_utf8(item.key()).ok().filter(|_| item.is_string())
}

/// The value and the metadata of a key.
type Contents<'v> = (&'v [u8], Facts);

/// A transaction whose changes are not stored yet.
struct Draft<'s, 'o> {
    keys: Keys<'s>,
    /// The index of its entry.
    version: LogIndex,
    /// `None` for a deleted key.
    changes: BTreeMap<&'s str, Option<Contents<'o>>>,
    /// Includes the keys that its operations on trees would find now, if it has such operations.
    names: Option<BTreeSet<&'s str>>,
    outcome: TxnResult,
    result_bytes: usize,
}

fn conflict(cause: String) -> Result<(), Failure> {
    Err(Failure { position: 0, cause, is_conflict: true })
}

fn error(cause: String) -> Result<(), Failure> {
    Err(Failure { position: 0, cause, is_conflict: false })
}

impl<'s, 'o: 's> Draft<'s, 'o> {
    /// Returns the contents of a key whose stored string is `item`. An unneeded value may be left
    /// empty.
    fn get(&self, key: &str, item: Option<&'s Item>, needs_value: bool) -> Option<Contents<'s>> {
        let value = |item: &'s Item| if needs_value { item.value() } else { &[] };
        let stored = || item.map(|item| (value(item), self.keys.facts(item)));
        self.changes.get(key).cloned().unwrap_or_else(stored)
    }

    /// Returns those of `names` that have a prefix.
    fn tree(&self, prefix: &'s str) -> Vec<&'s str> {
        let later = self.names.iter().flat_map(|names| names.range(prefix..));
        later.copied().take_while(|key| key.starts_with(prefix)).collect()
    }

    fn change(&mut self, key: &'s str, contents: Option<Contents<'o>>) {
        match &mut self.names {
            Some(names) if contents.is_some() => _ = names.insert(key),
            Some(names) => _ = names.remove(key),
            None => {}
        }
        self.changes.insert(key, contents);
    }

    fn add_result(&mut self, key: &str, (value, facts): Contents<'_>) {
        self.result_bytes += ENTRY_BYTES + key.len() + value.len();
        if self.result_bytes <= REPLY_BYTES_MAX {
            self.outcome.results.push(Entry { key: key.into(), value: value.into(), facts });
        }
    }

    fn execute(&mut self, operation: &'o Operation<'o>) -> Result<(), Failure> {
        let (key, item) = (&*operation.key, self.keys.any(&operation.key));
        let (string, Operation { verb, value, .. }) = (item.filter(|it| it.is_string()), operation);
        let is_compared = verb.stores_value() && string.is_some_and(|it| may_equal(it, value));
        let found = self.get(key, string, verb.returns_value() || is_compared);
        self.check(operation, found.as_ref().map(|(_, facts)| facts))?;
        match operation.verb {
            Verb::Set | Verb::Cas | Verb::Lock | Verb::Unlock => {
                return self.write(operation, item, found);
            }
            Verb::Delete | Verb::DeleteCas => {
                found.into_iter().for_each(|_| self.change(key, None))
            }
            Verb::DeleteTree => self.tree(key).into_iter().for_each(|key| self.change(key, None)),
            Verb::Get | Verb::GetOrEmpty => self.add_result(key, found.unwrap_or_default()),
            Verb::GetTree => {
                for key in self.tree(key) {
                    // As in a listing, this does not count as an access for eviction.
                    let item = self.keys.store.item(self.keys.db_index, key.as_bytes());
                    self.get(key, item, true)
                        .into_iter()
                        .for_each(|found| self.add_result(key, found));
                }
            }
            Verb::CheckIndex | Verb::CheckSession => {
                self.add_result(key, (&[], found.unwrap_or_default().1))
            }
            Verb::CheckNotExists => {}
        }
        Ok(())
    }

    /// Checks the precondition of an operation.
    fn check(&self, operation: &Operation<'_>, found: Option<&Facts>) -> Result<(), Failure> {
        let Operation { verb, key, index, session, .. } = operation;
        let (version, holder) = found.map_or((0, ""), |it| (it.modified, &it.session));
        let Keys { store, db_index, .. } = self.keys;
        let is_delayed = |lock: &Lock| lock.is_delayed(store);
        let is_leased = || store.leases.holder(db_index, key.as_bytes()).is_some();
        match (verb, found) {
            (Verb::Cas, _) if version != *index => {
                conflict(format!(r#"failed to set key "{key}", index is stale"#))
            }
            (Verb::DeleteCas, Some(_)) if version != *index => {
                conflict(format!(r#"failed to delete key "{key}", index is stale"#))
            }
            (Verb::Lock, _) if store.registry.lock(db_index, key).is_some_and(is_delayed) => {
                conflict(format!(r#"failed to lock key "{key}" due to lock delay"#))
            }
            (Verb::Lock | Verb::Unlock, _) if session.is_empty() => error("missing session".into()),
            (Verb::Lock, _) if store.registry.session(session).is_none() => {
                error(format!(r#"invalid session "{session}""#))
            }
            (Verb::Lock, _) if !holder.is_empty() && holder != session || is_leased() => {
                conflict(format!(r#"failed to lock key "{key}", lock is already held"#))
            }
            (Verb::Unlock, _) if holder != session => conflict(format!(
                r#"failed to unlock key "{key}", lock isn't held, or is held by another session"#
            )),
            (Verb::Get, None) => error(format!(r#"key "{key}" doesn't exist"#)),
            (Verb::CheckIndex, None) => {
                error(format!(r#"failed to check index, key "{key}" doesn't exist"#))
            }
            (Verb::CheckIndex, _) if version != *index => error(format!(
                r#"failed index check for key "{key}", current modify index {version} != {index}"#
            )),
            (Verb::CheckSession, None) => {
                error(format!(r#"failed to check session, key "{key}" doesn't exist"#))
            }
            (Verb::CheckSession, _) if holder != session => error(format!(
                r#"failed session check for key "{key}", current session "{holder}" != "{session}""#
            )),
            (Verb::CheckNotExists, Some(_)) => error(format!(r#"key "{key}" exists"#)),
            _ => Ok(()),
        }
    }

    fn write(
        &mut self,
        operation: &'o Operation<'o>,
        item: Option<&Item>,
        found: Option<Contents<'s>>,
    ) -> Result<(), Failure> {
        let Operation { verb, key, value, flags, session, .. } = operation;
        let version = self.version.0;
        if item.is_some_and(|item| !item.is_string()) {
            return error(format!(r#"key "{key}" holds a Redis collection; use another key"#));
        }
        let new = Facts { created: version, ..Facts::default() };
        let mut facts =
            Facts { flags: *flags, ..found.as_ref().map_or(new, |(_, old)| old.clone()) };
        match verb {
            Verb::Lock if facts.session.is_empty() => {
                facts.session = session.to_string();
                facts.lock_count = facts.lock_count.saturating_add(1);
            }
            Verb::Unlock => facts.session.clear(),
            _ => {}
        }
        // A write removes the TTL or the lease that another protocol has set.
        let is_temporary = item.is_some_and(|it| it.deadline().is_some() || it.lease().is_some());
        // `found` lacks a stored value that is known to differ.
        let is_other =
            !self.changes.contains_key(&**key) && item.is_some_and(|it| !may_equal(it, value));
        if is_temporary || is_other || found.is_none_or(|old| (old.0, &old.1) != (value, &facts)) {
            facts.modified = version;
            self.change(key, Some((value, facts.clone())));
        }
        self.add_result(key, (&[], facts));
        Ok(())
    }
}

impl Writer<'_, '_> {
    pub(super) fn transact(&mut self, operations: &[Operation<'_>]) -> Checked<TxnResult> {
        let db_index = Some(self.keys.db_index())
            .filter(|it| *it < DATABASES)
            .ok_or("ERR invalid database")?;
        let Draft { changes, outcome, .. } =
            Keys::new(self.keys.store, db_index)?.draft(operations, self.keys.store.applied())?;
        let changes: Vec<_> = changes.into_iter().map(|(key, it)| (key.to_owned(), it)).collect();
        for (key, contents) in changes {
            let name = key.as_bytes();
            // A key that is deleted and written again is a new key.
            if contents.as_ref().is_none_or(|(_, facts)| facts.created == facts.modified)
                && self.keys.remove(name)
            {
                self.keys.notify(Class::Generic, "del", name);
            }
            if let Some((value, Facts { flags, .. })) = contents {
                self.keys.set_with_attributes(
                    name,
                    value,
                    None,
                    Attributes { flags, ..Attributes::default() },
                );
                self.keys.notify(Class::String, "set", name);
            }
            let Facts { created, lock_count: count, session, .. } = contents.unwrap_or_default().1;
            let delay = self.registry().lock(db_index, &key).map(|lock| lock.delayed_until_ms);
            if count > 0 || delay.is_some() {
                let (db_index, delayed_until_ms) = (db_index.into(), delay.unwrap_or(0));
                self.put_lock(Lock { db_index, key, created, count, session, delayed_until_ms });
            }
        }
        Ok(outcome)
    }
}
