//! A state that applies entries directly, without a node.

use std::ops::ControlFlow;

use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::apply::{Entry, apply, for_each_entry};
use kvorum_core::state::outcome::Applied;
use kvorum_core::state::store::Item;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Batch, BatchBuilder, Command, LogIndex, LogTimeMs, Op, Term};

/// Returns the value of an item in a form that can be compared between nodes.
pub fn contents(item: &Item) -> Vec<u8> {
    let Some(large) = item.large() else { return item.value().to_vec() };
    let mut bytes = Vec::new();
    let mut pieces = large.pieces();
    while pieces.next(usize::MAX, &mut bytes) {}
    bytes
}

/// Returns a batch with one entry.
pub fn batch_of(index: LogIndex, time: LogTimeMs, command: &Command<'_>) -> Batch {
    let mut builder = BatchBuilder::new(index);
    builder.push(command);
    builder.seal(Term(1), time, 0).expect("it has an entry")
}

/// Takes one step of each entry of a batch, and returns the result of the last.
pub fn apply_batch(state: &mut State, batch: &Batch) -> Applied {
    let (first, time) = (batch.header().first_index, batch.header().log_time);
    let mut applied = Applied::Nothing;
    let step = |state: &mut State, entry: &Entry<'_>| {
        applied = apply(state, time, entry).applied;
        ControlFlow::Continue(())
    };
    let flow =
        for_each_entry(batch.bytes(), BATCH_HEADER_BYTES, first, state, |it| &it.store, step);
    assert!(flow.is_continue());
    applied
}

pub struct Replica {
    pub state: State,
    /// The log time of the next entry.
    pub time_ms: u64,
}

impl Replica {
    pub fn at_version(version: u16) -> Replica {
        let state = State::new(1, SessionBounds::default());
        let mut replica = Replica { state, time_ms: 1_000_000 };
        replica.raise(version);
        replica
    }

    /// Applies one entry, and records it in the history.
    pub fn apply(&mut self, op: Op<'_>) {
        let (index, time) = (self.state.store.applied().next(), LogTimeMs(self.time_ms));
        let batch = batch_of(index, time, &Command::new(op));
        self.state.history.follow(&batch, index, BATCH_HEADER_BYTES);
        apply_batch(&mut self.state, &batch);
    }

    /// Begins a term under a cluster version.
    pub fn raise(&mut self, version: u16) {
        self.apply(Op::Raise { version, secret: &[7; 16], nonce: None });
    }

    /// Applies a command, and returns its reply with spaces for line ends.
    pub fn call(&mut self, line: &str) -> String {
        let (words, mut bytes): (Vec<_>, _) = (line.split(' ').collect(), Vec::new());
        Call::encode(0, words.into_iter().map(str::as_bytes), &mut bytes);
        self.apply(Op::Call(Call::written(&bytes)));
        String::from_utf8_lossy(&self.state.reply).replace("\r\n", " ").trim().to_owned()
    }

    /// Applies a command that grants a lease, and returns the lease's id.
    pub fn grant(&mut self, line: &str) -> u64 {
        assert!(!self.call(line).starts_with('-'), "{line}");
        self.state.store.applied().0
    }
}
