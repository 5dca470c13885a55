//! Applies log entries to the state. Recovery and normal operation share this code, which handles
//! every command that a validated batch can contain.

mod ahead;
mod limits;
mod rewind;
#[cfg(feature = "seeded-bugs")]
mod seeded;

use kvorum_commands::keyspace::KeyspaceMut;
use kvorum_commands::{
    Pipeline, Pop, conflicts_with_import, delete_one, run, run_slice, run_transaction,
};
use kvorum_crash::inject_bug;
use kvorum_etcd::{Error, Write};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::{Call, Reason, Removed};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::resp::{Args, Slice};
use kvorum_protocol::{Class, LogIndex, LogTimeMs, Op, Request, SessionSequence, What};
use kvorum_scripting::Scripts;

use crate::State;
use crate::history::History;
use crate::import::{is_holding, is_read_only};
use crate::keyspace::{KeyspaceWriter, Steps};
use crate::metadata::StateMetadata;
use crate::outcome::{Applied, ApplyResult};
use crate::replies::Replies;
use crate::sessions::{Known, Sessions};
use crate::settings;
use crate::shards::{Route, route};
use crate::store::{HashSecret, Store, Tombstones, tier};

pub use ahead::{Entry, for_each_entry};
use ahead::{LOOKAHEAD, Prefetcher};
pub use limits::{floor_reserve, may_evict};
use limits::{refuses_for_memory, refuses_growth, refuses_set};
use rewind::rewind;

/// Applies `entry`, whose log time is `time`. A command leaves its reply in [`State::reply`]. The
/// outcome is meaningless while [`State::slice`] is midway.
#[inline(always)]
pub fn apply(state: &mut State, time: LogTimeMs, entry: &Entry<'_>) -> ApplyResult {
    state.store.clock.advance(entry.index, time);
    if state.store.field_expiry.has_expired(state.store.time()) && !state.slice.is_midway() {
        return execute_after_field_expiry(state, time, entry);
    }
    execute(state, time, entry)
}

#[cold]
fn execute_after_field_expiry(
    state: &mut State,
    time: LogTimeMs,
    entry: &Entry<'_>,
) -> ApplyResult {
    Parts::of(state).1.writer(entry.index).expire_fields();
    let outcome = execute(state, time, entry);
    // A hash that has lost its last field frees its name as a lock, even if the entry is a retry.
    Parts::of(state).1.hand_over_locks(entry.index);
    outcome
}

#[inline(always)]
fn execute(state: &mut State, time: LogTimeMs, entry: &Entry<'_>) -> ApplyResult {
    let version = entry.index;
    inject_bug!(return seeded::apply(state, time, entry));
    if let Some(name) = entry.command.session
        && !(name.is_forwarded() && state.metadata.rules().forwards_writes)
    {
        return apply_once(state, time, entry, name);
    }
    if let Op::OpenSession { window } = entry.command.op {
        state.sessions.open(version, time, window);
        return ApplyResult { version, applied: Applied::Written };
    }
    let (_, mut parts) = Parts::of(state);
    let applied = refusal(&mut parts, entry).unwrap_or_else(|| change(&mut parts, entry));
    ApplyResult { version, applied }
}

/// Returns the outcome of an entry that must not be executed.
#[inline(always)]
fn refusal(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    let refusal = slot_refusal(parts, entry);
    if refusal.is_none() && is_read_only(parts.store, parts.metadata.version) {
        return refusal_during_import(parts, entry);
    }
    refusal
}

#[cold]
fn refusal_during_import(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    let is_refused = !parts.slice.is_midway()
        && conflicts_with_import(&entry.command.op, parts.metadata.version, parts.args);
    is_refused.then(|| {
        parts.history.note_nothing(entry.index);
        Applied::ReadOnly
    })
}

/// Applies a session write, unless it is a retry of one already applied.
fn apply_once(
    state: &mut State,
    time: LogTimeMs,
    entry: &Entry<'_>,
    name: SessionSequence,
) -> ApplyResult {
    let version = entry.index;
    let (Memory { sessions, replies }, mut parts) = Parts::of(state);
    sessions.release_replies(time, parts.metadata.version);
    let known = sessions.outcome_of(name, version, time);
    let known = match known {
        Ok(known) => known,
        Err(applied) => {
            parts.history.note_nothing(version);
            return ApplyResult { version, applied };
        }
    };
    if let Some(outcome) = known.outcome() {
        parts.history.note_nothing(version);
        match known.kept_reply() {
            Some(reply) => reply.clone_into(parts.reply),
            None => replies.recall(outcome.version, outcome.applied, parts.reply),
        }
        return outcome;
    }
    // A retry has got its first outcome above, even if the slot has moved since. The outcome
    // `Moved` is recorded too: a late copy of the write must not be applied if the slot returns.
    let refusal = refusal(&mut parts, entry);
    if refusal.is_none()
        && known.keeps_pops(parts.metadata.version)
        && let Op::Call(call) = entry.command.op
        && let Some(pop) = Pop::of(call, parts.metadata.version, parts.args)
    {
        return apply_pop(&mut parts, entry, known, pop);
    }
    let applied = refusal.unwrap_or_else(|| change(&mut parts, entry));
    let outcome = ApplyResult { version, applied };
    // A refused write may be sent again with the same sequence number.
    let is_refused = matches!(applied, Applied::MemoryFull | Applied::Fenced | Applied::ReadOnly);
    if parts.slice.is_midway() || is_refused {
        return outcome;
    }
    if applied == Applied::Replied {
        replies.keep(version, parts.reply);
    }
    known.note(outcome);
    outcome
}

/// Applies a pop whose reply its session keeps.
fn apply_pop(
    parts: &mut Parts<'_>,
    entry: &Entry<'_>,
    known: Known<'_>,
    pop: Pop<'_>,
) -> ApplyResult {
    let mut outcome = ApplyResult { version: entry.index, applied: Applied::MemoryFull };
    if !refuses_for_memory(parts, entry) {
        let (capacity, refusal) = known.reply_limit(parts.metadata.version);
        outcome.applied = parts.run(entry, |writer, args, reply| {
            if !pop.run(writer, capacity, args, reply) {
                refusal.clone_into(reply);
            }
        });
        known.note_pop(outcome, parts.reply);
    }
    parts.hand_over_locks(entry.index);
    outcome
}

/// The parts of the state that deduplicate session writes.
struct Memory<'a> {
    sessions: &'a mut Sessions,
    replies: &'a mut Replies,
}

/// The parts of the state that applying an entry needs.
struct Parts<'a> {
    store: &'a mut Store,
    metadata: &'a mut StateMetadata,
    history: &'a mut History,
    scripts: &'a Scripts,
    args: &'a mut Args,
    reply: &'a mut Vec<u8>,
    ended: &'a mut u64,
    evicted: &'a mut u64,
    slice: &'a mut Slice,
    further_keys: &'a mut u64,
}

impl<'a> Parts<'a> {
    #[inline]
    fn of(state: &'a mut State) -> (Memory<'a>, Parts<'a>) {
        let State { store, metadata, sessions, replies, history, scripts, args, reply, .. } = state;
        let State { ended, evicted, slice, further_keys, .. } = state;
        let parts = Parts {
            store,
            metadata,
            history,
            scripts,
            args,
            reply,
            ended,
            evicted,
            slice,
            further_keys,
        };
        (Memory { sessions, replies }, parts)
    }

    /// Accounts for an entry that accesses `keys` keys.
    #[inline]
    fn count_keys(&mut self, keys: usize) {
        *self.further_keys += keys.saturating_sub(1) as u64;
    }

    /// Executes commands on the state and returns their outcome.
    fn run(
        &mut self,
        entry: &Entry<'_>,
        run: impl FnOnce(&mut KeyspaceWriter<'_>, &mut Args, &mut Vec<u8>),
    ) -> Applied {
        self.reply.clear();
        self.scripts.begin(self.metadata.version);
        let Parts { store, metadata, history, scripts, .. } = self;
        let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, entry.index);
        writer.announced = entry.announced;
        run(&mut writer, self.args, self.reply);
        if writer.has_changed_data {
            self.store.keep_key_indexes();
        }
        // Only sessions store outcomes, so only they need the compact form.
        entry.command.session.map_or(Applied::Replied, |_| Replies::outcome(self.reply))
    }

    /// Passes the locks that the entry has freed to their waiters, once the entry is complete.
    #[inline]
    fn hand_over_locks(&mut self, index: LogIndex) {
        if self.store.leases.has_vacated() && !self.slice.is_midway() {
            self.writer(index).hand_over();
        }
    }

    /// Returns a writer for database 0, for operations that are not in the command table.
    #[inline]
    fn writer(&mut self, index: LogIndex) -> KeyspaceWriter<'_> {
        KeyspaceWriter::new(self.store, self.metadata, self.history, self.scripts, index)
    }
}

/// Applies an entry's changes, then passes freed locks to their waiters.
#[inline]
fn change(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Applied {
    let applied = change_without_handoff(parts, entry);
    parts.hand_over_locks(entry.index);
    applied
}

/// Like `change`, but does not pass freed locks to their waiters.
#[inline]
fn change_without_handoff(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Applied {
    let index = entry.index;
    match entry.command.op {
        Op::Set { .. } | Op::SetMany(_) if refuses_set(parts, entry) => {
            parts.history.note_nothing(index);
            Applied::MemoryFull
        }
        Op::Set { key, value } => {
            // Watchers get the set event from the entry itself.
            parts.writer(index).write(key, |store, version, db_index| {
                match entry.announced.filter(|_| db_index == 0) {
                    Some((_, hash)) => store.set_hashed(hash, version, key, value),
                    None => store.put(version, db_index, key, None, value),
                }
            });
            Applied::Written
        }
        Op::SetMany(pairs) => {
            parts.count_keys(pairs.len());
            let mut writer = parts.writer(index);
            if writer.names(Class::New) {
                // Redis emits these events key by key, so record all of them explicitly in that
                // order.
                for (key, value) in pairs.iter() {
                    writer.set(key, value, None);
                    writer.notify(Class::String, "set", key);
                }
                parts.history.note_nothing(index);
                return Applied::Written;
            }
            for (key, value) in pairs.iter() {
                writer.write(key, |store, version, db_index| {
                    store.put(version, db_index, key, None, value);
                });
            }
            Applied::Written
        }
        Op::Delete { key } => {
            Applied::Deleted(u32::from(delete_one(&mut parts.writer(index), key)))
        }
        Op::DeleteMany(keys) => {
            parts.count_keys(keys.len());
            let mut writer = parts.writer(index);
            let deleted = keys.iter().filter(|key| delete_one(&mut writer, key)).count();
            Applied::Deleted(u32::try_from(deleted).expect("bounded by KEYS_PER_REQUEST_MAX"))
        }
        Op::Call(call) if call.is_etcd() => apply_etcd(parts, entry, call),
        Op::Call(_) | Op::Transaction(_) if refuses_for_memory(parts, entry) => Applied::MemoryFull,
        Op::Call(call) if call.len() > parts.slice.keys_max() => change_slice(parts, entry, call),
        Op::Call(call) => {
            parts.count_keys(call.len() / 2);
            parts.run(entry, |writer, args, reply| {
                writer.select(call.database());
                run(writer, call, args, reply);
            })
        }
        Op::Transaction(transaction) => {
            parts.count_keys(transaction.calls(true).len());
            if let Some(pipeline) = Pipeline::of(transaction, parts.metadata.version) {
                return parts.run(entry, |writer, args, reply| pipeline.run(writer, args, reply));
            }
            parts
                .run(entry, |writer, args, reply| run_transaction(writer, transaction, args, reply))
        }
        Op::Remove(removal) => {
            let mut prefetcher = Prefetcher::default();
            let mut ahead = removal.iter().skip(LOOKAHEAD);
            for removed in removal.iter() {
                prefetcher.announce(parts.store, ahead.next().map(|it| (it.database, it.key)));
                remove(parts, index, removal.reason(), &removed);
            }
            Applied::Nothing
        }
        Op::Raise { version, secret, .. } => {
            let upgrades_locks =
                !parts.metadata.rules().protects_locks && Rules::of(version).protects_locks;
            if !parts.metadata.rules().reserves_consul_database
                && Rules::of(version).reserves_consul_database
                && index > settings::FOUNDING_ENTRY
            {
                settings::share_consul_database(parts.store, index);
            }
            parts.metadata.version = parts.metadata.version.max(version);
            parts.store.keeps_creation = true;
            if parts.metadata.rules().watch_detects_passing_keys {
                parts.store.tombstones.get_or_insert_with(|| Tombstones::after(index));
            }
            tier::set_format(parts.store, parts.metadata.rules());
            parts.store.rekey(HashSecret(u128::from_le_bytes(*secret)));
            if upgrades_locks {
                parts.writer(index).upgrade_locks();
            }
            begin_term(parts, index)
        }
        Op::Noop => begin_term(parts, index),
        Op::OpenSession { .. } | Op::Membership(_) => Applied::Nothing,
    }
}

/// Applies the first entry of a term. The cluster may have had no leader since the entry before.
fn begin_term(parts: &mut Parts<'_>, index: LogIndex) -> Applied {
    if parts.metadata.is_restored() && parts.metadata.rules().replicates_pauses_and_limits {
        settings::remove_limits(parts.store);
    }
    parts.metadata.begin_history(parts.store.time());
    settings::end_pause(parts.store);
    let since = parts.store.clock.previous_time();
    parts.writer(index).record_outage(since);
    Steps::of(&mut parts.writer(index)).lift_fence();
    Applied::Nothing
}

/// Applies the next slice of a command that may have too many keys for one slice.
#[cold]
fn change_slice(parts: &mut Parts<'_>, entry: &Entry<'_>, call: Call<'_>) -> Applied {
    let mut slice = *parts.slice;
    parts.count_keys(slice.keys_max());
    let applied = parts.run(entry, |writer, args, reply| {
        writer.select(call.database());
        run_slice(writer, call, &mut slice, args, reply);
    });
    *parts.slice = slice;
    applied
}

/// Removes a key that the leader has selected, unless it has been rewritten since.
fn remove(parts: &mut Parts<'_>, index: LogIndex, reason: Reason, removed: &Removed<'_>) {
    let &Removed { database: db_index, version, key } = removed;
    if db_index == LEASES {
        let rules = parts.metadata.rules();
        if let Some(time) = removed.rewinds_to().filter(|_| rules.rewinds_log_time) {
            return rewind(parts, index, time);
        }
        if let Some(count) =
            removed.skipped_revisions().filter(|_| rules.advances_restored_revision)
        {
            return parts.writer(index).write_etcd(false, |writer| writer.skip_revisions(count));
        }
        *parts.ended += parts.writer(index).expire_lease(removed) as u64;
        return;
    }
    let evicts_any = !parts.metadata.rules().rechecks_evictions;
    let has_gone = parts.store.remove_if(db_index, key, |store, item| {
        item.version() == version
            && !store.slots.is_frozen(db_index, key)
            && match reason {
                // An import may have started after the leader selected the key.
                Reason::Ended => store.clock.is_due(item) && !is_holding(store, store.time()),
                Reason::Evicted => evicts_any || store.eviction().is_evictable(item),
            }
    });
    if !has_gone {
        return;
    }
    let (counter, what) = match reason {
        Reason::Ended => (&mut parts.ended, What::Expired(key)),
        Reason::Evicted => (&mut parts.evicted, What::Evicted(key)),
    };
    **counter += 1;
    parts.store.usage.evicted[usize::from(db_index)] += u64::from(reason == Reason::Evicted);
    parts.writer(index).note_at(db_index, what);
}

/// The cost of decoding and storing an etcd request, in keys.
const ETCD_REQUEST_KEYS: u64 = 8;

/// Applies the etcd request in `call`, and leaves its response or its error in the reply.
#[inline(never)]
fn apply_etcd(parts: &mut Parts<'_>, entry: &Entry<'_>, call: Call<'_>) -> Applied {
    let version = parts.metadata.version;
    let has_etcd = Rules::of(version).has_etcd;
    match if has_etcd { Write::decode(call, version) } else { Err(Error::NotCapable) } {
        Ok(write) => {
            let is_full = write.may_grow() && refuses_growth(parts, entry);
            let Parts { store, metadata, history, scripts, reply, .. } = parts;
            let items = store.len();
            let mut writer = KeyspaceWriter::new(store, metadata, history, scripts, entry.index);
            writer.write_etcd(is_full, |writer| writer.apply(&write, reply));
            *parts.further_keys +=
                ETCD_REQUEST_KEYS * (1 + items.abs_diff(parts.store.len()) as u64);
        }
        Err(error) => error.encode(parts.reply),
    }
    Applied::Replied
}

/// Returns the outcome of an entry that this group must not execute.
#[inline(always)]
fn slot_refusal(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    if parts.store.slots.is_sharded() { check_slots(parts, entry) } else { None }
}

/// Checks that the group of a sharded store owns the keys of an entry. The leader has checked that
/// too, but a move may have been committed between then and the entry.
#[inline(never)]
fn check_slots(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Option<Applied> {
    inject_bug!(parts.store, OwnershipOnlyAtAdmission, return None);
    if parts.slice.is_midway() {
        return None;
    }
    let request = Request::Write(entry.command);
    let applied = match route(parts.store, &request, parts.metadata.version, parts.args, |_| {}) {
        Route::Serve => return None,
        Route::Fenced => Applied::Fenced,
        Route::Awaited(slot) | Route::Moved(slot) => Applied::Moved(slot),
        Route::Refuse(cause) => {
            *parts.reply = format!("-ERR {cause}\r\n").into();
            Applied::Replied
        }
    };
    parts.history.note_nothing(entry.index);
    Some(applied)
}
