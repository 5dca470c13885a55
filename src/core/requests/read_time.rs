//! Keeps reads from seeing expired keys.
//!
//! Log time determines which keys exist, and every batch carries one. The leader only has to
//! advance log time when a client could notice: a read that finds a key expired by the leader's
//! clock waits for an entry with a later log time, as it would for its own write. An idle cluster
//! without TTLs writes nothing.

use std::collections::BTreeMap;

use kvorum_commands::PlainCommand;
use kvorum_crash::inject_bug;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{LogIndex, LogTimeMs, Read};
use kvorum_state::State;
use kvorum_state::settings::FOUNDING_ENTRY;
use kvorum_state::store::{Item, KeyHash};

use crate::output::ReplyTo;
use crate::raft::RaftRole;
use crate::replicated::ReplicatedState;

/// The entries for which the `WATCH` commands of connections wait.
///
/// A later read of such a connection must wait as long. Otherwise it could return an older value
/// than the one that `WATCH` guards, and `EXEC` would overwrite a change that the client has
/// missed.
#[derive(Default)]
pub(super) struct WatchTimes {
    by_connection: BTreeMap<u64, LogIndex>,
    pruned_at: LogIndex,
}

impl WatchTimes {
    /// Like [`time_for`], for a read of `to`.
    #[inline]
    pub(super) fn of(
        &mut self,
        replicated: &mut ReplicatedState,
        to: ReplyTo,
        read: &Read<'_>,
        hash: Option<KeyHash>,
    ) -> Option<LogIndex> {
        let (time, applied) = (time_for(replicated, read, hash)?, replicated.applied());
        if time == LogIndex(0) && self.by_connection.is_empty() {
            return Some(time);
        }
        if std::mem::replace(&mut self.pruned_at, applied) != applied {
            self.by_connection.retain(|_, index| *index > applied);
        }
        let time = self.by_connection.get(&to.connection).map_or(time, |it| time.max(*it));
        if time > applied && watched_keys(read).is_some() {
            self.by_connection.insert(to.connection, time);
        }
        Some(time)
    }
}

/// Returns the database and the keys of a read that is a `WATCH`.
pub(super) fn watched_keys<'a>(
    read: &Read<'a>,
) -> Option<(u8, impl Iterator<Item = &'a [u8]> + use<'a>)> {
    let Read::Call(call) = *read else { return None };
    let mut words = call.iter();
    words.next()?.eq_ignore_ascii_case(b"WATCH").then(|| (call.database(), words))
}

/// Returns the index that a read on the leader must wait for so that it sees no expired key: 0
/// if it need not wait, and `None` if the log currently has no capacity for the entry. `hash`
/// is the hash of its key, if known.
#[inline]
fn time_for(
    replicated: &mut ReplicatedState,
    read: &Read<'_>,
    hash: Option<KeyHash>,
) -> Option<LogIndex> {
    let sees_expired = may_see_expired(&replicated.state, read, hash, replicated.state.read_time);
    entry_for_time(replicated, sees_expired)
}

/// Whether a read may depend on a key or field that exists at log time, and expires by `time`.
#[inline]
pub(super) fn may_see_expired(
    state: &State,
    read: &Read<'_>,
    hash: Option<KeyHash>,
    time: LogTimeMs,
) -> bool {
    let store = &state.store;
    match read {
        _ if !store.expiry().has_deadlines() => false,
        _ if store.field_expiry.has_expired(time) => true,
        Read::Get(key) | Read::Length(key) => {
            let hash = hash.unwrap_or_else(|| store.table.hash(key));
            let deadline = state.item_hashed(hash, key).and_then(Item::deadline);
            deadline.is_some_and(|deadline| deadline <= time)
        }
        _ if !store.expiry().ends_by(time) => false,
        _ => any_key(read, |database, key| {
            let item = store.item(state.metadata.db_index(database), key);
            item.and_then(Item::deadline).is_some_and(|deadline| deadline <= time)
        }),
    }
}

/// Whether a read has a key that passes `test` with its database, or may have any key.
pub(super) fn any_key(read: &Read<'_>, test: impl Fn(u8, &[u8]) -> bool) -> bool {
    match read {
        Read::Get(key) | Read::Length(key) => test(0, key),
        Read::GetMany(keys) | Read::Exists(keys) => keys.iter().any(|key| test(0, key)),
        Read::Call(call) => {
            let mut args = Args::new();
            let args = args.load(*call);
            PlainCommand::of(args)
                .is_none_or(|it| it.keys(args).any(|key| test(call.database(), key)))
        }
        Read::Transaction(_) => true,
    }
}

/// Like `time_for`, for reads on followers, which may access any key.
pub(super) fn time_for_any(replicated: &mut ReplicatedState) -> Option<LogIndex> {
    entry_for_time(replicated, replicated.state.store.expiry().ends_by(replicated.state.read_time))
}

#[inline]
fn entry_for_time(replicated: &mut ReplicatedState, sees_expired: bool) -> Option<LogIndex> {
    let may_see_expired = sees_expired || has_unapplied_entries(replicated);
    inject_bug!(replicated, EndsWithoutEntry, may_see_expired = false);
    inject_bug!(replicated, ShowsDueKeys, may_see_expired = false);
    if may_see_expired { bring_time_forward(replicated) } else { Some(LogIndex(0)) }
}

/// Whether the leader has yet to apply committed entries or those of earlier leaders. Reads
/// wait for these, and their TTLs are not known in advance. A new cluster has no earlier leaders.
#[inline]
fn has_unapplied_entries(replicated: &ReplicatedState) -> bool {
    let RaftRole::Leader { first_index } = replicated.raft.election().role() else { return false };
    replicated.is_between_slices()
        || first_index > FOUNDING_ENTRY && replicated.raft.log().applied().next() < first_index
}

/// Returns an entry whose log time will be at least the current time: the last one of the open
/// batch, or a new empty one. Returns `None` while the log has no capacity. On a full disk,
/// which may last, returns 0, so that the read is served at the existing log time.
fn bring_time_forward(replicated: &mut ReplicatedState) -> Option<LogIndex> {
    replicated.raft.clocks_mut().promise(replicated.state.read_time);
    if replicated.raft.log().open_bytes() > 0 {
        return Some(LogIndex(replicated.raft.log().next_index().0 - 1));
    }
    replicated
        .push_expiry(None)
        .or_else(|| replicated.raft.log().capacity().is_last().then_some(LogIndex(0)))
}
