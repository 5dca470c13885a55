//! The progress of applying committed entries in slices, and its timing.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::time::Duration;

use kvorum_commands::{SlowCommand, SlowLog, Work, command_of};
use kvorum_crash::inject_bug;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::{Batch, LogIndex, Request};
use kvorum_state::apply::{Entry, for_each_entry};

use crate::output::{ReplyTo, TimedRequest};
use crate::replicated::ReplicatedState;
use crate::sampling::Stopwatch;
use crate::time::Instant;

/// Cost of an entry in script steps, excluding its scripts.
const ENTRY_STEPS: u64 = 25;

/// Cost of each additional key of an entry.
pub(crate) const KEY_STEPS: u64 = 10;

/// Cost of each key in a pass over the table that a missing key index causes.
const PASSED_KEY_STEPS: u64 = 2;

/// The state of applying, mostly the reasons why the applied index may lag the commit index.
#[derive(Default)]
pub(crate) struct Applying {
    /// The current slice is used up. Nothing is applied until the next tick.
    is_paused: bool,
    /// The slice has ended at an entry that waits for the value files, which cause the next tick.
    awaits_values: bool,
    /// For [`time_writes`](ReplicatedState::time_writes).
    pub(crate) stopwatch: Stopwatch,
    /// A timed request that takes this long is reported with its arguments.
    slow_from: Option<Duration>,
    /// The reads that were timed since the last poll.
    timed_reads: RefCell<Vec<TimedRequest>>,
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

    /// Ends the current slice, without making the next one due.
    pub(crate) fn await_values(&mut self) {
        self.is_paused = true;
        self.awaits_values = true;
    }

    /// Whether the next slice can start at once.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_paused && !self.awaits_values
    }

    /// Describes a request that has been timed.
    fn describe(
        &self,
        request: &Request<'_>,
        sender: Option<ReplyTo>,
        took: Duration,
    ) -> TimedRequest {
        let is_slow = sender.is_some() && self.slow_from.is_some_and(|threshold| took >= threshold);
        let slow = is_slow.then(|| SlowCommand::of_request(request)).flatten();
        let work = if let Request::Read(_) = request { Work::Serve } else { Work::Apply };
        TimedRequest { command: command_of(request), work, took, sender, slow }
    }

    /// Returns the duration of an entry.
    #[inline(never)]
    pub(crate) fn end_entry(
        &mut self,
        entry: &Entry<'_>,
        sender: Option<ReplyTo>,
        began: Instant,
    ) -> TimedRequest {
        let took = self.stopwatch.end(entry.index.0, began);
        self.describe(&Request::Write(entry.command), sender, took)
    }

    /// Records the duration of a read or a dry run.
    #[inline(never)]
    pub(crate) fn end_request(&self, request: &Request<'_>, to: ReplyTo, began: Instant) {
        let took = self.stopwatch.now().expect("it has begun").since(began);
        self.timed_reads.borrow_mut().push(self.describe(request, Some(to), took));
    }

    /// Moves the timed reads to `timed`.
    #[inline]
    pub(crate) fn report_reads(&mut self, timed: &mut Vec<TimedRequest>) {
        if !self.timed_reads.get_mut().is_empty() {
            timed.append(self.timed_reads.get_mut());
        }
    }

    /// Allows the next slice.
    pub(crate) fn resume(&mut self) {
        self.is_paused = false;
        self.awaits_values = false;
    }
}

impl ReplicatedState {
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
    #[must_use]
    pub fn steps(&self) -> u64 {
        let keys = self.raft.log().applied().0 * ENTRY_STEPS + self.state.further_keys * KEY_STEPS;
        keys + self.state.script_steps() + self.state.store.passed_keys() * PASSED_KEY_STEPS
    }

    /// Enables sampling of the apply time of writes with `clock`.
    /// [`Output::timed`](crate::Output::timed) receives the results.
    pub(crate) fn time_writes(&mut self, clock: fn() -> Instant) {
        self.applying.stopwatch = Stopwatch::new(clock);
        self.set_slow_threshold(SlowLog::default().threshold());
    }

    /// Times the entry at `index` even if it is not sampled.
    pub(crate) fn time_entry(&mut self, index: LogIndex) {
        self.applying.stopwatch.mark(index.0);
    }

    /// Sets the duration from which a timed request is reported with its arguments.
    pub(crate) fn set_slow_threshold(&mut self, slow_from: Option<Duration>) {
        self.applying.slow_from = slow_from;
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
}
