//! Executing log entries on the state: the same code for recovery and for commits, total over
//! every command that a checked batch can hold.

#[cfg(feature = "seeded-bugs")]
mod seeded;

use std::ops::ControlFlow;

use kvorum_protocol::command::{Reason, Removed};
use kvorum_protocol::keyspace::{KeyspaceMut, LEASES};
use kvorum_protocol::resp::{Args, delete_one, run, run_transaction};
use kvorum_protocol::{Class, Command, LogIndex, LogTimeMs, Op, SessionSequence, What, batch};

use crate::core::seeded::seeded;
use crate::core::state::State;
use crate::core::state::charter::Charter;
use crate::core::state::door::Door;
use crate::core::state::history::History;
use crate::core::state::outcome::{Applied, Outcome};
use crate::core::state::replies::Replies;
use crate::core::state::scripts::Scripts;
use crate::core::state::sessions::Sessions;
use crate::core::state::store::{HashSecret, KeyHash, Store};

/// How many entries are looked at ahead, so that their cache misses overlap. Twice as many gained
/// nothing more, half as many cost a tenth of the throughput.
const LOOKAHEAD: usize = 16;

/// An entry on its way to the state.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// Its index.
    pub index: LogIndex,
    /// What it does.
    pub command: Command<'a>,
    /// Where the next entry of the batch starts.
    pub end: usize,
    /// The hash of the key of database 0 that it touches first, if any.
    hash: Option<KeyHash>,
}

/// Calls `each` for the entries of a batch from the one with `index` at `offset` on, until it
/// breaks or the batch ends. The items that the next entries touch are brought near before.
pub fn for_each_entry<'a, S>(
    bytes: &'a [u8],
    mut offset: usize,
    mut index: LogIndex,
    state: &mut S,
    store_of: impl Fn(&S) -> &Store,
    mut each: impl FnMut(&mut S, &Entry<'a>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let nothing = Entry { index, command: Command::new(Op::Noop), end: offset, hash: None };
    let mut ahead = [nothing; LOOKAHEAD];
    while offset < bytes.len() {
        let store = store_of(state);
        let mut count = 0;
        for slot in &mut ahead {
            if offset == bytes.len() {
                break;
            }
            let (command, end) = batch::entry_at(bytes, offset);
            let hash = command.op.first_key().map(|key| store.announce(0, key));
            *slot = Entry { index, command, end, hash };
            (offset, index) = (end, index.next());
            count += 1;
            if let Op::Raise { .. } = command.op {
                // It keys the hashes anew.
                break;
            }
        }
        store.prefetch(ahead[..count].iter().filter_map(|entry| entry.hash));
        for entry in &ahead[..count] {
            each(state, entry)?;
        }
    }
    ControlFlow::Continue(())
}

/// Changes the state as `entry` says, whose log time is `time`. What a command answers is in
/// [`State::reply`] then.
#[inline]
pub fn apply(state: &mut State, time: LogTimeMs, entry: &Entry<'_>) -> Outcome {
    let version = entry.index;
    state.store.advance(version, time);
    seeded!(return seeded::apply(state, time, entry));
    if let Some(name) = entry.command.session {
        return apply_once(state, time, entry, name);
    }
    if let Op::OpenSession { window } = entry.command.op {
        state.sessions.open(version, time, window);
        return Outcome { version, applied: Applied::Written };
    }
    Outcome { version, applied: change(&mut Parts::of(state).1, entry) }
}

/// The same for a write of a session, which may have been applied before.
fn apply_once(
    state: &mut State,
    time: LogTimeMs,
    entry: &Entry<'_>,
    name: SessionSequence,
) -> Outcome {
    let version = entry.index;
    let (Memory { sessions, replies }, mut parts) = Parts::of(state);
    let known = sessions.outcome_of(name, version, time);
    let known = match known {
        Ok(known) => known,
        Err(applied) => {
            parts.history.note_nothing(version);
            return Outcome { version, applied };
        }
    };
    if let Some(outcome) = known.outcome() {
        parts.history.note_nothing(version);
        replies.recall(outcome.version, outcome.applied, parts.reply);
        return outcome;
    }
    let applied = change(&mut parts, entry);
    if applied == Applied::Replied {
        replies.keep(version, parts.reply);
    }
    let outcome = Outcome { version, applied };
    known.note(outcome);
    outcome
}

/// What a write of a session is compared with.
struct Memory<'a> {
    sessions: &'a mut Sessions,
    replies: &'a mut Replies,
}

/// What an entry changes, and what it needs for that.
struct Parts<'a> {
    store: &'a mut Store,
    charter: &'a mut Charter,
    history: &'a mut History,
    scripts: &'a Scripts,
    args: &'a mut Args,
    reply: &'a mut Vec<u8>,
    ended: &'a mut u64,
    evicted: &'a mut u64,
}

impl<'a> Parts<'a> {
    fn of(state: &'a mut State) -> (Memory<'a>, Parts<'a>) {
        let State { store, charter, sessions, replies, history, scripts, args, reply, .. } = state;
        let State { ended, evicted, .. } = state;
        let parts = Parts { store, charter, history, scripts, args, reply, ended, evicted };
        (Memory { sessions, replies }, parts)
    }

    /// Lets commands change the state, and answers what has come of them.
    fn run(
        &mut self,
        entry: &Entry<'_>,
        run: impl FnOnce(&mut Door<'_>, &mut Args, &mut Vec<u8>),
    ) -> Applied {
        self.reply.clear();
        self.scripts.begin(self.charter.version);
        let Parts { store, charter, history, scripts, .. } = self;
        let mut door = Door::new(store, charter, history, scripts, entry.index);
        door.announced = entry.command.op.first_key().zip(entry.hash);
        run(&mut door, self.args, self.reply);
        Replies::outcome(self.reply)
    }

    /// The door to database 0, for what an entry does that is no command of the table.
    #[inline]
    fn door(&mut self, index: LogIndex) -> Door<'_> {
        Door::new(self.store, self.charter, self.history, self.scripts, index)
    }
}

/// Changes keys, or what holds for all of them.
#[inline]
fn change(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Applied {
    let applied = change_alone(parts, entry);
    if parts.store.has_vacated() {
        parts.door(entry.index).hand_over();
    }
    applied
}

/// The same without what others get by it, who wait for a key.
#[inline]
fn change_alone(parts: &mut Parts<'_>, entry: &Entry<'_>) -> Applied {
    let index = entry.index;
    match entry.command.op {
        Op::Set { key, value } => {
            // The rest says the entry itself, to those who watch.
            parts.door(index).write(key, |store, version, place| {
                match entry.hash.filter(|_| place == 0) {
                    Some(hash) => store.set_hashed(hash, version, key, value),
                    None => store.put(version, place, key, None, value),
                }
            });
            Applied::Written
        }
        Op::SetMany(pairs) => {
            announce(parts.store, pairs.iter().map(|(key, _)| (0, key)));
            let mut door = parts.door(index);
            if door.names(Class::New) {
                // In the order of Redis, key by key: so the history is told all of it.
                for (key, value) in pairs.iter() {
                    door.set(key, value, None);
                    door.notify(Class::String, "set", key);
                }
                parts.history.note_nothing(index);
                return Applied::Written;
            }
            for (key, value) in pairs.iter() {
                door.write(key, |store, version, place| {
                    store.put(version, place, key, None, value);
                });
            }
            Applied::Written
        }
        Op::Delete { key } => Applied::Deleted(u32::from(delete_one(&mut parts.door(index), key))),
        Op::DeleteMany(keys) => {
            let mut door = parts.door(index);
            let deleted = keys.iter().filter(|key| delete_one(&mut door, key)).count();
            Applied::Deleted(u32::try_from(deleted).expect("bounded by KEYS_PER_REQUEST_MAX"))
        }
        Op::Call(call) => parts.run(entry, |door, args, reply| {
            door.select(call.database());
            run(door, call, args, reply);
        }),
        Op::Transaction(transaction) => parts.run(entry, |door, args, reply| {
            let calls = transaction.calls(true);
            announce(
                door.store,
                calls.filter_map(|call| Some((call.database(), call.likely_key()?))),
            );
            run_transaction(door, transaction, args, reply);
        }),
        Op::Remove(removal) => {
            let mut ahead = removal.iter().map(|removed| (removed.database, removed.key));
            for (position, removed) in removal.iter().enumerate() {
                if position % LOOKAHEAD == 0 {
                    announce(parts.store, &mut ahead);
                }
                remove(parts, index, removal.reason(), &removed);
            }
            Applied::Nothing
        }
        Op::Raise { version, secret } => {
            parts.charter.version = parts.charter.version.max(version);
            parts.store.keep_creation();
            parts.store.rekey(HashSecret(u128::from_le_bytes(*secret)));
            // A term begins so in every cluster that has leases.
            parts.door(index).restart_leases();
            Applied::Nothing
        }
        Op::Noop => {
            parts.door(index).restart_leases();
            Applied::Nothing
        }
        Op::OpenSession { .. } | Op::Membership(_) => Applied::Nothing,
    }
}

/// Brings the items of the next keys of one entry near, as [`for_each_entry`] does for the first
/// keys of several.
fn announce<'a>(store: &Store, mut keys: impl Iterator<Item = (u8, &'a [u8])>) {
    let next = |_| keys.next().map(|(database, key)| store.announce(database, key));
    store.prefetch(std::array::from_fn::<_, LOOKAHEAD, _>(next).into_iter().flatten());
}

/// Removes a key that the leader has named, unless it is another one by now.
fn remove(parts: &mut Parts<'_>, index: LogIndex, reason: Reason, removed: &Removed<'_>) {
    let &Removed { database: place, version, key } = removed;
    if place == LEASES {
        *parts.ended += parts.door(index).end_due_lease(key) as u64;
        return;
    }
    let has_gone = parts.store.remove_if(place, key, |store, item| {
        item.version() == version && (reason == Reason::Evicted || store.is_due(item))
    });
    if !has_gone {
        return;
    }
    let (counter, what) = match reason {
        Reason::Ended => (&mut parts.ended, What::Expired(key)),
        Reason::Evicted => (&mut parts.evicted, What::Evicted(key)),
    };
    **counter += 1;
    parts.door(index).note_at(place, what);
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::BatchBuilder;

    use super::*;
    use crate::core::state::sessions::SessionBounds;

    /// Entries are looked at ahead, and the hashes of their keys are those of the secret before.
    #[test]
    fn keys_are_found_behind_a_new_secret_in_the_middle_of_a_batch() {
        let mut builder = BatchBuilder::new(LogIndex(1));
        let set = |key| Command::new(Op::Set { key, value: b"v" });
        builder.push(&set(b"before"));
        builder.push(&Command::new(Op::Raise { version: 2, secret: &[9; 16] }));
        builder.push(&set(b"behind"));
        builder.push(&set(b"before"));
        let batch = builder.seal(kvorum_protocol::Term(1), LogTimeMs(5), 0).unwrap();
        let mut state = State::new(7, SessionBounds::default());
        let mut applied = Vec::new();
        let _ = for_each_entry(
            batch.bytes(),
            batch::BATCH_HEADER_BYTES,
            LogIndex(1),
            &mut state,
            |state| &state.store,
            |state, entry| {
                apply(state, LogTimeMs(5), entry);
                applied.push(entry.index.0);
                ControlFlow::Continue(())
            },
        );
        assert_eq!(applied, [1, 2, 3, 4]);
        assert_eq!(state.store.len(), 2);
        assert_eq!(state.store.get(b"behind"), Some((LogIndex(3), &b"v"[..])));
        assert_eq!(state.store.get(b"before"), Some((LogIndex(4), &b"v"[..])));
        assert_eq!(state.hash(), state.hash_from_scratch());
    }
}
