//! Tracks the keys that a member's received entries may change, until those are applied.
//!
//! The entries are scanned only when a read needs them, and each at most once. An answer may be a
//! false positive, which costs a round trip.

use kvorum_commands::{PlainCommand, is_message, may_store_more};
use kvorum_protocol::batch::MemoryLimit;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::resp::Args;
use kvorum_protocol::{Batch, LogIndex, Op, Term};
use kvorum_state::apply::may_evict;

use crate::replicated::ReplicatedState;

/// With a thousand unapplied keys, one read in 17 shares a slot with one of them.
const SLOTS: usize = 1 << 14;

/// Unless a write [`may_store_more`], it grows the data by at most this multiple of its size, and
/// by the conversion of a compact collection.
const GROWTH_FACTOR: u64 = 16;
const CONVERSION_BYTES_MAX: u64 = 16 << 10;

/// The keys of the unapplied entries.
#[derive(Default)]
pub(super) struct UnappliedKeys {
    /// The term of the leader that has sent them. Only a later leader can replace them.
    term: Term,
    /// The last entry that has been scanned.
    scanned: LogIndex,
    /// The last entry that names a key of each slot, in any database.
    slots: Vec<LogIndex>,
    /// The last scanned entry that may change any key. The scan waits until it is applied.
    unrestricted: LogIndex,
    /// The last scanned entry whose growth of the data is unknown.
    unbounded: LogIndex,
    args: Args,
}

/// The hash of the table would not do, because an entry can change its secret.
fn slot_of(key: &[u8]) -> usize {
    crc32fast::hash(key) as usize % SLOTS
}

impl UnappliedKeys {
    /// Scans the entries up to `received`. Returns whether they change only the keys that they
    /// name, so that [`contains`](Self::contains) is complete.
    pub(super) fn scan(&mut self, replicated: &ReplicatedState, received: LogIndex) -> bool {
        let (log, applied) = (replicated.raft.log(), replicated.applied());
        if self.term != replicated.raft.term() {
            let (term, slots) = (replicated.raft.term(), vec![LogIndex(0); SLOTS]);
            *self = UnappliedKeys { term, slots, ..UnappliedKeys::default() };
        }
        self.scanned = self.scanned.max(applied);
        while self.scanned < received && self.unrestricted <= applied {
            let batch = log.batch_with(self.scanned.next()).expect("it is not applied");
            self.scanned = batch.header().last_index();
            let is_restricted = self.note_batch(batch);
            let growth = match self.unbounded > applied {
                true => u64::MAX,
                false => {
                    GROWTH_FACTOR * (log.unapplied_bytes() + log.uncommitted_bytes()) as u64
                        + CONVERSION_BYTES_MAX * (self.scanned.0 - applied.0)
                }
            };
            let limit = MemoryLimit::of(batch.bytes());
            if !is_restricted || may_evict(&replicated.state, limit, growth) {
                self.unrestricted = self.scanned;
            }
        }
        self.unrestricted <= applied
    }

    /// Whether a scanned entry after `applied` may change a key.
    pub(super) fn contains(&self, key: &[u8], applied: LogIndex) -> bool {
        self.slots[slot_of(key)] > applied
    }

    /// Notes the keys of a batch. Returns false if it may change others.
    fn note_batch(&mut self, batch: &Batch) -> bool {
        !batch.is_gap()
            && batch.entries().all(|(index, command)| {
                if may_store_more(&command.op) {
                    self.unbounded = index;
                }
                self.note_entry(index, command.op)
            })
    }

    fn note_entry(&mut self, index: LogIndex, op: Op<'_>) -> bool {
        let mut note = |key: &[u8]| self.slots[slot_of(key)] = index;
        match op {
            Op::Set { key, .. } | Op::Delete { key } => note(key),
            Op::SetMany(pairs) => pairs.iter().for_each(|(key, _)| note(key)),
            Op::DeleteMany(keys) => keys.iter().for_each(note),
            Op::Remove(removal) if removal.iter().all(|it| it.database != LEASES) => {
                removal.iter().for_each(|it| note(it.key));
            }
            Op::Call(call) => return self.note_call(index, call),
            Op::Transaction(all) => {
                return all.calls(true).chain(all.calls(false)).all(|it| self.note_call(index, it));
            }
            Op::OpenSession { .. } => {}
            Op::Remove(_) | Op::Noop | Op::Membership(_) | Op::Raise { .. } => return false,
        }
        true
    }

    fn note_call(&mut self, index: LogIndex, call: Call<'_>) -> bool {
        let args = self.args.load(call);
        let Some(command) = PlainCommand::of(args) else { return is_message(call) };
        if !command.reads() {
            command.keys(args).for_each(|key| self.slots[slot_of(key)] = index);
        }
        true
    }
}
