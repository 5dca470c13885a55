//! Applies committed entries to the state and replies to their clients.
//!
//! Entries are applied in bounded slices, and peers are served in between, so that a backlog or a
//! pipeline of long scripts does not cause an election. Meanwhile, linearizable reads wait for all
//! committed entries. A slice may end inside a command on very many keys; all reads then wait until
//! that entry is complete.

use std::ops::ControlFlow;
use std::time::Duration;

use kvorum_commands::{ScriptTrace, SlowCommand, SlowLog, command_of};
use kvorum_crash as crash;
use kvorum_crash::{Suspect, inject_bug};
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::{Batch, LogIndex, Op, Request};
use kvorum_state::apply::{Entry, apply, for_each_entry};
use kvorum_state::outcome::Outcome;

use super::Node;
use crate::output::{Answer, Output, Reply, TimedWrite};
use crate::requests::forwarding::Match;
use crate::sampling::Stopwatch;
use crate::time::Instant;

/// Cost of an entry in script steps, excluding its scripts.
const ENTRY_STEPS: u64 = 25;

/// Cost of each additional key of an entry.
const KEY_STEPS: u64 = 10;

/// The state of applying, mostly the reasons why the applied index may lag the commit index.
#[derive(Default)]
pub(crate) struct Applying {
    /// The current slice is used up. Nothing is applied until the next tick.
    is_paused: bool,
    /// For [`time_writes`](Node::time_writes).
    stopwatch: Stopwatch,
    /// A timed write that takes this long is reported with its arguments.
    slow_from: Option<Duration>,
}

impl Applying {
    /// Whether the current slice is used up.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Ends the current slice.
    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Allows the next slice.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
    }
}

impl Node {
    /// Whether committed entries are waiting for the next slice.
    #[inline]
    pub(crate) fn is_between_slices(&self) -> bool {
        inject_bug!(self, ReadsBetweenSlices, return false);
        self.is_midway() || self.applying.is_paused && self.raft.log().unapplied_bytes() > 0
    }

    /// Whether an entry is partly applied, so that the keys correspond to no log index.
    #[inline]
    #[must_use]
    pub fn is_midway(&self) -> bool {
        self.state.slice.is_midway()
    }

    /// Returns the lowest index at which a read can still be served.
    #[inline]
    pub(crate) fn first_readable(&self) -> LogIndex {
        inject_bug!(self, ReadsWithinEntry, return self.raft.log().applied());
        if self.is_midway() { self.raft.log().applied().next() } else { self.raft.log().applied() }
    }

    /// A count that grows with the time spent on entries and scripts.
    #[inline]
    pub(crate) fn steps(&self) -> u64 {
        let keys = self.raft.log().applied().0 * ENTRY_STEPS + self.state.further_keys * KEY_STEPS;
        keys + self.state.script_steps()
    }

    /// Enables sampling of the apply time of writes with `clock`. [`Output::timed`] receives the
    /// results.
    pub fn time_writes(&mut self, clock: fn() -> Instant) {
        self.applying.stopwatch = Stopwatch::new(clock);
        self.set_slow_threshold(SlowLog::default().threshold());
    }

    /// Times the entry at `index` even if it is not sampled.
    pub fn time_entry(&mut self, index: LogIndex) {
        self.applying.stopwatch.mark(index.0);
    }

    /// Sets the duration from which a timed write is reported with its arguments.
    pub fn set_slow_threshold(&mut self, slow_from: Option<Duration>) {
        self.applying.slow_from = slow_from;
    }

    #[inline(never)]
    fn end_timing(&mut self, entry: &Entry<'_>, role: Match, began: Instant) -> TimedWrite {
        let took = self.applying.stopwatch.end(entry.index.0, began);
        let request = Request::Write(entry.command);
        let sender = self.sender_of(entry.index, role);
        let is_slow = self.applying.slow_from.is_some_and(|threshold| took >= threshold);
        // SLOWLOG needs no permission for the etcd keyspace, so it must not show its data.
        let is_slow = is_slow && !matches!(entry.command.op, Op::Call(call) if call.is_etcd());
        let slow = sender.filter(|_| is_slow).and_then(|_| SlowCommand::of_request(&request));
        TimedWrite { command: command_of(&request), took, sender, slow }
    }

    /// Returns the record of the commands that scripts have called.
    #[inline]
    pub fn script_trace(&mut self) -> &mut ScriptTrace {
        self.state.scripts.trace.get_mut()
    }

    /// Prefetches the items that a batch will access into the CPU cache.
    pub fn prefetch(&self, batch: &Batch) {
        let (first, mut store) = (batch.header().first_index, &self.state.store);
        let _ = for_each_entry(
            batch.bytes(),
            BATCH_HEADER_BYTES,
            first,
            &mut store,
            |it| it,
            |_, _| ControlFlow::Continue(()),
        );
    }

    /// Applies one slice of committed entries. Returns true if `out` must be delivered before the
    /// slice continues.
    pub(super) fn apply_committed(&mut self, out: &mut Output) -> bool {
        if self.applying.is_paused || self.raft.log().is_loading() {
            return false;
        }
        let steps_end = self.steps() + self.config.slice_steps;
        let keys_max = usize::try_from(self.config.slice_steps / KEY_STEPS);
        self.state.slice.set_keys_max(keys_max.unwrap_or(usize::MAX));
        let has_more = self.apply_until(steps_end, out);
        self.applying.is_paused = self.steps() >= steps_end || self.is_midway();
        has_more && !self.applying.is_paused
    }

    fn apply_until(&mut self, steps_end: u64, out: &mut Output) -> bool {
        self.applying.stopwatch.look(self.raft.now());
        loop {
            if self.answer_reads(steps_end, out) || self.answer_confirmed_reads(out) {
                return true;
            }
            let Some((batch, offset)) = self.raft.log().next_to_apply() else { return false };
            let (index, time) = (self.raft.log().applied().next(), batch.header().log_time);
            let term = batch.header().term;
            self.state.history.follow(&batch, index, offset);
            if batch.is_gap() {
                self.state.store.advance(batch.header().last_index(), time);
                self.raft.log_mut().pass_gap(batch.header().last_index());
                continue;
            }
            let flow = for_each_entry(
                batch.bytes(),
                offset,
                index,
                self,
                |this| &this.state.store,
                |this, entry| {
                    let role = match this.pending.forwarding.has_sent() {
                        true => this.match_entry(term, entry, out),
                        false => Match::Other,
                    };
                    if role == Match::OutputFull {
                        return ControlFlow::Break(());
                    }
                    // A forwarded write has no index to mark in advance, so each one is timed.
                    let number = if role == Match::Own { u64::MAX } else { entry.index.0 };
                    let began = this.applying.stopwatch.begin(number);
                    let suspect = || Suspect {
                        index: entry.index,
                        command: entry.command,
                        connection: this
                            .pending
                            .writes
                            .sender_of(entry.index)
                            .map(|to| to.connection),
                    };
                    let outcome = crash::applying(&suspect, || apply(&mut this.state, time, entry));
                    if this.is_midway() {
                        return ControlFlow::Break(());
                    }
                    if let Some(began) = began {
                        out.timed.push(this.end_timing(entry, role, began));
                    }
                    if this.script_trace().has_open_calls() {
                        let connection = this.sender_of(entry.index, role).map(|to| to.connection);
                        this.script_trace().end_request(connection);
                    }
                    inject_bug!(this, SessionsOnlyAtLeader, this.forget_outcome(&entry.command));
                    this.raft.log_mut().mark_applied(entry.index, entry.end);
                    this.hashes.on_applied(entry.index, || this.state.hash());
                    match role {
                        Match::Own => this.answer_own_entry(outcome, out),
                        _ => this.answer_write(entry.index, outcome, out),
                    }
                    let read_waits = this.pending.reads.first_index() == Some(entry.index);
                    if (read_waits && this.answer_reads(steps_end, out))
                        || this.steps() >= steps_end
                        || entry.index == this.raft.log().committed()
                    {
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                },
            );
            if flow.is_break() && self.raft.log().applied() < self.raft.log().committed() {
                return true;
            }
        }
    }

    #[inline]
    pub(super) fn answer_write(&mut self, index: LogIndex, outcome: Outcome, out: &mut Output) {
        let (reply, values, kept) =
            (&self.state.reply, &mut out.values.bytes, &mut self.pending.kept_replies);
        let answer = |is_due: bool| match Answer::of(outcome, reply, values) {
            Answer::Reply { version, start, .. } if !is_due => {
                kept.keep(index, version, values.split_off(start))
            }
            answer => answer,
        };
        if let Some((to, answer)) = self.pending.writes.applied(index, answer) {
            out.replies.push(Reply { to, answer });
        }
    }
}
