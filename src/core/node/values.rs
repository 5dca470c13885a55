//! Fetches the cold values of entries, from the time at which they are appended.

use kvorum_commands::each_needed_value;
use kvorum_protocol::batch::{self, BATCH_HEADER_BYTES, Batch};
use kvorum_protocol::resp::Args;
use kvorum_protocol::{LogIndex, LogTimeMs, Request};
use kvorum_state::State;
use kvorum_state::apply::Entry;
use kvorum_state::store::tier::{self, Tier, Waiter};
use kvorum_state::store::{Wanted, needed_items};

use super::Node;
use crate::replicated::limits::admission::needs_no_memory;

/// The values that are fetched ahead of the applied index. More could be spilled before their use.
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// The entries that one turn looks at.
const ENTRIES_MAX: usize = 4096;

/// The position up to which the values of entries have been requested.
#[derive(Default)]
pub(super) struct Lookahead {
    /// A batch and the offset of the entry `next`. It does no harm if the batch is truncated.
    batch: Option<(Batch, usize)>,
    next: LogIndex,
    window_bytes: usize,
}

impl Node {
    /// Does the tiering work of a tick.
    #[inline(never)]
    pub(super) fn maintain_values(&mut self) {
        let State { store, metadata, .. } = &mut self.replicated.state;
        tier::maintain(store, |store| {
            let (mut keys, mut args) = (Vec::new(), Args::new());
            let mut keep = |wanted: Wanted<'_>| {
                if let Wanted::Value(item) = wanted {
                    keys.push(store.table.hash_in(item.database(), item.key()));
                }
            };
            self.requests.retain_reads(|_, read| {
                each_needed_value(&Request::Read(read.borrow()), &mut args, &mut |database, it| {
                    needed_items(store, metadata.db_index(database), it, &mut keep);
                });
                true
            });
            keys
        });
        self.fetch_ahead();
    }

    fn fetch_ahead(&mut self) {
        let (state, log, ahead) =
            (&self.replicated.state, self.replicated.raft.log(), &mut self.lookahead);
        let Some(tier) = Tier::of(&state.store) else { return };
        if ahead.next <= log.applied().next() {
            let (batch, next) = (log.next_to_apply(), log.applied().next());
            *ahead = Lookahead { batch, next, window_bytes: 0 };
        }
        for _ in 0..ENTRIES_MAX {
            if ahead.batch.as_ref().is_none_or(|(batch, offset)| *offset >= batch.bytes().len()) {
                let batch = log.batches_from(ahead.next).find(|it| !it.is_gap());
                ahead.next = batch.map_or(ahead.next, |it| it.header().first_index);
                ahead.batch = batch.map(|it| (it.clone(), BATCH_HEADER_BYTES));
            }
            let Some((batch, offset)) = &mut ahead.batch else { return };
            let (command, end) = batch::entry_at(batch.bytes(), *offset);
            let (mut has_begun, mut bytes) = (ahead.window_bytes < WINDOW_BYTES_MAX, 0);
            state.needed_items(&Request::Write(command), &mut |wanted| {
                bytes += wanted.absent_bytes();
                has_begun = has_begun && tier.fetch_ahead(wanted);
            });
            if !has_begun {
                return;
            }
            *offset = end;
            ahead.next = ahead.next.next();
            ahead.window_bytes += bytes;
        }
    }

    /// Pauses applying if an entry must wait for values or for memory, and returns whether it must.
    #[inline(never)]
    pub(super) fn awaits_values(&mut self, entry: &Entry<'_>, time: LogTimeMs) -> bool {
        let (replicated, state) = (&self.replicated, &self.replicated.state);
        // On a full disk, deletions are the way out, and a leader admits no other writes.
        let must_apply =
            || replicated.raft.is_leader() || needs_no_memory(replicated, &entry.command);
        let lacks_memory = Tier::of(&state.store).is_some_and(|tier| {
            tier.holds_entries()
                && !(tier.files().has_failed() && (tier.can_overflow() || must_apply()))
        });
        let has_values = || {
            tier::fetch(&state.store, Waiter::Entry, &|each| {
                tier::expired_hashes(&state.store, time, each);
                state.needed_items(&Request::Write(entry.command), each);
            })
        };
        let waits = !replicated.is_midway() && (lacks_memory || !has_values());
        if waits {
            self.replicated.applying.await_values();
        }
        waits
    }
}
