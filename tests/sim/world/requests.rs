//! The requests of clients at a process.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use kvorum_core::delays::Delay;
use kvorum_core::{Answer, Node, Output, ReadOutcome, Refusal, WriteOutcome};
use kvorum_protocol::Response;
use kvorum_replica::Origin;

use super::time::Time;
use super::{Checked, Place, Test, World};

/// The number of a request, which is also its tag.
pub type OpNumber = u32;

/// The operator, which inspects the nodes instead of reading replies.
pub const OPERATOR: Origin = Origin::Service(0);

#[derive(Default)]
pub struct RequestQueue {
    pub arrived: Vec<OpNumber>,
    /// The requests that the core has deferred, and their deadlines.
    deferred: Vec<(OpNumber, Time)>,
    /// The requests that the core has accepted, and their deadlines.
    pub waiting: BTreeMap<OpNumber, Time>,
}

impl RequestQueue {
    pub(super) fn take_all(&mut self) -> Vec<OpNumber> {
        let RequestQueue { arrived, deferred, waiting } = std::mem::take(self);
        waiting.into_iter().chain(deferred).map(|(number, _)| number).chain(arrived).collect()
    }
}

/// The form in which a test keeps replies.
pub trait ClientReply: Sized {
    fn of_response(response: Response<'_>) -> Self;

    fn of_refusal(refusal: Refusal) -> Self;

    fn of_answer(answer: &Answer, out: &Output, node: &Node) -> Self {
        match answer {
            Answer::Refused(refusal) => Self::of_refusal(*refusal),
            answer => Self::of_response(out.response(answer, node.members())),
        }
    }
}

/// The outcome of passing a request to the core.
pub enum Served<R> {
    Now(R),
    Waiting,
    Later,
}

impl<R: ClientReply> Served<R> {
    pub fn of_read(outcome: Result<ReadOutcome<'_>, Refusal>) -> Served<R> {
        match outcome {
            Ok(ReadOutcome::Ready(response, _)) => Served::Now(R::of_response(response)),
            Ok(ReadOutcome::Waiting { .. }) => Served::Waiting,
            Ok(ReadOutcome::Later) => Served::Later,
            Err(refusal) => Served::Now(R::of_refusal(refusal)),
        }
    }

    pub fn of_write(outcome: WriteOutcome) -> Served<R> {
        match outcome {
            WriteOutcome::Waiting(_) | WriteOutcome::Forwarded => Served::Waiting,
            WriteOutcome::Later(_) => Served::Later,
            WriteOutcome::Refused(refusal) => Served::Now(R::of_refusal(refusal)),
        }
    }
}

/// One bit for each delay of a write in this process.
static DELAYS: AtomicU32 = AtomicU32::new(0);

/// Records the reasons for which the writes of a node have waited.
pub fn note_delays(node: &Node) {
    for delay in Delay::ALL.into_iter().filter(|it| node.replicated().delays().count(*it) > 0) {
        DELAYS.fetch_or(1 << delay as u32, Relaxed);
    }
}

/// Whether a write of any run so far has waited for this reason.
pub fn has_waited_for(delay: Delay) -> bool {
    DELAYS.load(Relaxed) >> delay as u32 & 1 == 1
}

/// Whether a refusal guarantees that the write is never applied.
pub fn is_not_applied(refusal: Refusal) -> bool {
    !matches!(
        refusal,
        Refusal::QuorumTimeout | Refusal::DelayedAtLeader(_) | Refusal::LeaderChanged
    )
}

impl<T: Test> World<T> {
    /// Passes the deferred and the new requests to `serve`, and returns the immediate replies.
    pub fn serve_requests<R: ClientReply>(
        &mut self,
        place: Place,
        node: &mut Node,
        mut serve: impl FnMut(&mut Self, &mut Node, OpNumber) -> Served<R>,
    ) -> Vec<(OpNumber, R)> {
        let timeout = self.clock(place).monotonic.after(node.config().quorum_timeout);
        let machine = &mut self.machines[place];
        let timeout = machine.clock.time_of(timeout).expect("the timeout is finite");
        let mut requests = std::mem::take(&mut machine.requests.deferred);
        requests.extend(machine.requests.arrived.drain(..).map(|number| (number, timeout)));
        let mut replies = Vec::new();
        for (number, deadline) in requests {
            let served = match deadline > self.now {
                true => serve(self, node, number),
                false => Served::Now(R::of_refusal(Refusal::Busy)),
            };
            let queue = &mut self.machines[place].requests;
            match served {
                Served::Now(reply) => replies.push((number, reply)),
                Served::Waiting => _ = queue.waiting.insert(number, timeout),
                Served::Later => {
                    note_delays(node);
                    queue.deferred.push((number, deadline));
                    self.turn_by(place, self.now + self.setup.retry_interval);
                }
            }
        }
        replies
    }

    /// Ends the wait of a request to which the core has replied.
    pub fn complete_request(&mut self, place: Place, number: OpNumber) -> Checked {
        let machine = &mut self.machines[place];
        let was_waiting = machine.requests.waiting.remove(&number).is_some();
        machine.ensure(
            was_waiting,
            "every request gets one reply",
            format_args!("request {number}"),
        )
    }
}
