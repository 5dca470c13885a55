//! Injected bugs in applying entries.

use kvorum_commands::keyspace::{KeyspaceMut as _, Leases as _};
use kvorum_commands::run;
use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::command::Removed;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{LogIndex, LogTimeMs, Op, SessionSequence};

use super::{Entry, Memory, Parts, change, remove};
use crate::State;
use crate::outcome::{Applied, ApplyResult};
use crate::sessions::Known;
use crate::store::Item;
use crate::store::leases::id_of;

/// Applies an entry with the injected bug. Returns `None`, leaving the state unchanged, if the bug
/// does not affect it.
pub fn apply(state: &mut State, time: LogTimeMs, entry: &Entry<'_>) -> Option<ApplyResult> {
    let bug = state.bug?;
    match entry.command.session.filter(|name| !name.is_forwarded()) {
        Some(name) => apply_again(bug, state, time, entry, name),
        None => {
            let applied = apply_oddly(bug, state, entry)?;
            Some(ApplyResult { version: entry.index, applied })
        }
    }
}

/// Handles a write without a session.
fn apply_oddly(bug: Bug, state: &mut State, entry: &Entry<'_>) -> Option<Applied> {
    match (bug, entry.command.op) {
        (Bug::ChecksIgnored, Op::Transaction(transaction)) => {
            let (_, mut parts) = Parts::of(state);
            Some(parts.run(entry, |writer, args, reply| {
                reply.extend_from_slice(
                    format!("*{}\r\n", transaction.calls(true).len()).as_bytes(),
                );
                for call in transaction.calls(true) {
                    writer.select(call.database());
                    run(writer, call, args, reply);
                }
            }))
        }
        (Bug::OutageEndsLeases, Op::Noop | Op::Raise { .. }) => {
            let applied = change(&mut Parts::of(state).1, entry);
            // Remove the outage that the start of the term has recorded.
            state.store.remove(LEASES, b"");
            Some(applied)
        }
        (Bug::RenewedLeaseEnds, Op::Remove(removal)) => {
            let (_, mut parts) = Parts::of(state);
            for removed in removal.iter() {
                match id_of(removed.key).filter(|_| removed.database == LEASES) {
                    Some(lease) => _ = parts.writer(entry.index).revoke(lease),
                    None => remove(&mut parts, entry.index, removal.reason(), &removed),
                }
            }
            parts.writer(entry.index).hand_over();
            Some(Applied::Nothing)
        }
        (Bug::RemovesByNameAlone, Op::Remove(removal)) => {
            for Removed { database, key, .. } in removal.iter() {
                state.store.remove(database, key);
            }
            Some(Applied::Nothing)
        }
        (Bug::DeleteSkipped, Op::Delete { key }) => {
            Some(Applied::Deleted(u32::from(state.store.get(key).is_some())))
        }
        (Bug::DeleteSkipped, Op::DeleteMany(keys)) => {
            let there = keys.iter().filter(|key| state.store.get(key).is_some()).count();
            Some(Applied::Deleted(u32::try_from(there).expect("bounded by KEYS_PER_REQUEST_MAX")))
        }
        (Bug::VersionOff, Op::Set { key, value }) => {
            state.store.set(LogIndex(entry.index.0 - 1), key, value);
            Some(Applied::Written)
        }
        _ => None,
    }
}

/// Handles a session write, which may be a retry.
fn apply_again(
    bug: Bug,
    state: &mut State,
    time: LogTimeMs,
    entry: &Entry<'_>,
    name: SessionSequence,
) -> Option<ApplyResult> {
    let version = entry.index;
    let (Memory { sessions, replies }, mut parts) = Parts::of(state);
    let known = sessions.outcome_of(name, version, time);
    let first = known.as_ref().ok().and_then(Known::outcome);
    match (bug, known, first) {
        (Bug::RetryRunsAgain, _, Some(first)) => {
            change(&mut parts, entry);
            Some(first)
        }
        (Bug::CommandRunsAgain, _, Some(first)) if matches!(entry.command.op, Op::Call(_)) => {
            change(&mut parts, entry);
            Some(first)
        }
        (Bug::RetryIsWatched, _, Some(first)) => {
            replies.recall(first.version, first.applied, parts.reply);
            Some(first)
        }
        (Bug::RetryTellsItself, _, Some(first)) => Some(ApplyResult { version, ..first }),
        (Bug::ExpiredSessionWrites, Err(Applied::SessionExpired), _)
        | (Bug::TooOldRunsAgain, Err(Applied::SequenceTooOld), _) => {
            let applied = change(&mut parts, entry);
            Some(ApplyResult { version, applied })
        }
        _ => None,
    }
}

impl State {
    /// Whether a key has expired.
    pub fn is_due(&self, key: &[u8]) -> bool {
        let deadline = self.store.item(0, key).and_then(Item::deadline);
        deadline.is_some_and(|deadline| deadline <= self.read_time)
    }
}
