//! A history of client requests and replies, in real-time order.

use std::fmt;

/// A logical time: the number of earlier events.
pub type Moment = u64;

/// Names an operation in its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OperationId(usize);

/// A call and its outcome.
#[derive(Clone, Debug)]
pub struct Operation<C, R> {
    /// The caller, for traces.
    pub client: u32,
    pub call: C,
    pub called_at: Moment,
    pub outcome: Outcome<R>,
}

/// The outcome of a call.
#[derive(Clone, Debug)]
pub enum Outcome<R> {
    /// Indeterminate: the call may take effect at any later time, or never.
    Open,
    /// It took effect between the call and this moment, with this answer.
    Returned(Moment, R),
    /// The call got no reply, but an operation that returned at this moment observed its effect.
    Seen(Moment),
    /// It was refused, with the promise that it never takes effect.
    NotApplied,
}

impl<C, R> Operation<C, R> {
    /// The answer, if there was one.
    pub fn answer(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Returned(_, answer) => Some(answer),
            Outcome::Seen(_) | Outcome::Open | Outcome::NotApplied => None,
        }
    }

    /// When it had taken effect at the latest; `None` if it may never have.
    pub fn settled_at(&self) -> Option<Moment> {
        match self.outcome {
            Outcome::Returned(at, _) | Outcome::Seen(at) => Some(at),
            Outcome::Open | Outcome::NotApplied => None,
        }
    }
}

/// Operations in the order of their calls.
#[derive(Debug)]
pub struct History<C, R> {
    operations: Vec<Operation<C, R>>,
    now: Moment,
    returned: usize,
}

impl<C, R> Default for History<C, R> {
    fn default() -> History<C, R> {
        History { operations: Vec::new(), now: 0, returned: 0 }
    }
}

impl<C: fmt::Debug, R: fmt::Debug> History<C, R> {
    /// Records a call. Must precede sending the request.
    pub fn call(&mut self, client: u32, call: C) -> OperationId {
        let called_at = self.tick();
        self.operations.push(Operation { client, call, called_at, outcome: Outcome::Open });
        OperationId(self.operations.len() - 1)
    }

    /// Records a reply after it was received. A call without a recorded outcome is indeterminate.
    pub fn returned(&mut self, id: OperationId, answer: R) {
        let at = self.tick();
        self.settle(id, Outcome::Returned(at, answer));
        self.returned += 1;
    }

    /// A call was refused and will never take effect.
    pub fn not_applied(&mut self, id: OperationId) {
        self.settle(id, Outcome::NotApplied);
    }

    /// All operations, in the order of their calls.
    pub fn operations(&self) -> &[Operation<C, R>] {
        &self.operations
    }

    /// How many calls have returned.
    pub fn returned_count(&self) -> usize {
        self.returned
    }

    fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    fn settle(&mut self, id: OperationId, outcome: Outcome<R>) {
        let operation = &mut self.operations[id.0];
        assert!(matches!(operation.outcome, Outcome::Open), "it is settled: {operation:?}");
        operation.outcome = outcome;
    }
}
