//! Applies committed entries to the state and replies to their clients.
//!
//! Entries are applied in bounded slices, and peers are served in between, so that a backlog or a
//! pipeline of long scripts does not cause an election. Meanwhile, linearizable reads wait for all
//! committed entries. A slice may end inside a command on very many keys; all reads then wait until
//! that entry is complete.

use std::ops::ControlFlow;

use kvorum_crash as crash;
use kvorum_crash::{Suspect, inject_bug};
use kvorum_protocol::{LogTimeMs, Term};
use kvorum_state::apply::{Entry, apply, for_each_entry};
use kvorum_state::store::search::{Indexing, measure_entry};
use kvorum_state::store::tier::Tier;

use super::Node;
use crate::output::{Output, POLL_VALUES_BYTES_SOFT};
use crate::replicated::applying::KEY_STEPS;
use crate::requests::forwarding::Match;

impl Node {
    /// Applies one slice of committed entries. Returns true if `out` must be delivered before the
    /// slice continues.
    pub(super) fn apply_committed(&mut self, out: &mut Output) -> bool {
        if self.replicated.applying.is_paused() || self.replicated.raft.log().is_loading() {
            return false;
        }
        let steps_end = self.replicated.steps() + self.replicated.config.slice_steps;
        let keys_max = usize::try_from(self.replicated.config.slice_steps / KEY_STEPS);
        self.replicated.state.slice.set_keys_max(keys_max.unwrap_or(usize::MAX));
        let has_more = self.apply_until(steps_end, out);
        if self.replicated.steps() >= steps_end || self.replicated.is_midway() {
            self.replicated.applying.pause();
        }
        has_more && !self.replicated.applying.is_paused()
    }

    fn apply_until(&mut self, steps_end: u64, out: &mut Output) -> bool {
        self.replicated.applying.stopwatch.look(self.replicated.raft.now());
        loop {
            if self.requests.answer_reads(&mut self.replicated, steps_end, out)
                || self.requests.forwarding.answer_confirmed_reads(&mut self.replicated, out)
            {
                return true;
            }
            let Some((batch, offset)) = self.replicated.raft.log().next_to_apply() else {
                return false;
            };
            let (index, time) =
                (self.replicated.raft.log().applied().next(), batch.header().log_time);
            let term = batch.header().term;
            self.replicated.follow(&batch, index, offset);
            if batch.is_gap() {
                self.shards.note_gap(&(term, index..batch.header().last_index()));
                self.replicated.state.store.clock.advance(batch.header().last_index(), time);
                self.replicated.raft.log_mut().pass_gap(batch.header().last_index());
                continue;
            }
            let flow = for_each_entry(
                batch.bytes(),
                offset,
                index,
                self,
                |this| &this.replicated.state.store,
                |this, entry| this.apply_entry(entry, term, time, steps_end, out),
            );
            if flow.is_break()
                && self.replicated.raft.log().applied() < self.replicated.raft.log().committed()
            {
                return true;
            }
        }
    }

    /// Applies an entry and answers the requests that wait for it. Breaks if the slice ends before
    /// the entry, within it or after it.
    #[inline(always)]
    fn apply_entry(
        &mut self,
        entry: &Entry<'_>,
        term: Term,
        time: LogTimeMs,
        steps_end: u64,
        out: &mut Output,
    ) -> ControlFlow<()> {
        if Tier::is_enabled(self.store()) && self.awaits_values(entry, time) {
            return ControlFlow::Break(());
        }
        let role = match self.requests.forwarding.has_sent() {
            true => self.requests.forwarding.match_entry(&mut self.replicated, term, entry, out),
            false => Match::Other,
        };
        if role == Match::OutputFull {
            return ControlFlow::Break(());
        }
        // A forwarded write has no index to mark in advance, so each one is timed.
        let number = if role == Match::Own { u64::MAX } else { entry.index.0 };
        let began = self.replicated.applying.stopwatch.begin(number);
        let suspect = || Suspect {
            index: entry.index,
            command: entry.command,
            connection: self.requests.writes.sender_of(entry.index).map(|to| to.connection),
        };
        let outcome = crash::applying(&suspect, || apply(&mut self.replicated.state, time, entry));
        if self.replicated.is_midway() {
            return ControlFlow::Break(());
        }
        if let Some(began) = began {
            let sender = self.requests.sender_of(entry.index, role);
            out.timed.push(self.replicated.applying.end_entry(entry, sender, began));
        }
        if Indexing::of(self.store()).has_marked_keys()
            && measure_entry(&mut self.replicated.state.store)
        {
            out.document_writes.extend(self.requests.sender_of(entry.index, role));
        }
        if self.replicated.state.scripts.trace.get_mut().has_open_calls() {
            let connection = self.requests.sender_of(entry.index, role).map(|to| to.connection);
            self.replicated.state.scripts.trace.get_mut().end_request(connection);
        }
        inject_bug!(
            self.replicated,
            SessionsOnlyAtLeader,
            self.replicated.forget_outcome(&entry.command)
        );
        self.replicated.raft.log_mut().mark_applied(entry.index, entry.end);
        self.hashes.on_applied(entry.index, || self.replicated.state.hash());
        match role {
            Match::Own => {
                self.requests.forwarding.answer_own_entry(&mut self.replicated, outcome, out)
            }
            _ => self.requests.answer_write(&mut self.replicated, entry.index, outcome, out),
        }
        let read_waits = self.requests.reads.first_index() == Some(entry.index);
        if (read_waits && self.requests.answer_reads(&mut self.replicated, steps_end, out))
            || self.replicated.steps() >= steps_end
            || out.values.total_bytes() >= POLL_VALUES_BYTES_SOFT
            || entry.index == self.replicated.raft.log().committed()
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
