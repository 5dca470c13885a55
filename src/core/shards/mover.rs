//! Drives the move of which this group is the source. One step is in flight at a time.
//!
//! An *attempt* opens the move at the target, and sends rounds of pieces. Once a round is short,
//! the leader raises the fence, sends the rest with the totals, and commits the move. If the rounds
//! do not get shorter, it holds the writers of the large keys that keep changing, and otherwise
//! throttles all writers.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::shards;
use kvorum_protocol::shards::{
    Departure, Envelope, Move, Offer, Phase, Piece, Progress, Step, StepError, Verdict, hash_slot,
};
use kvorum_state::State;
use kvorum_state::store::extension::ExtraStep;

use super::copier::{Copier, Pinned};
use super::throttle::Gate;
use super::{Backoff, Leader, Outgoing, RETRY_MAX, outcome_of};
use crate::output::Lane;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// Writers wait at most this long for a fence, or for a piece while they are throttled.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The fence is raised after a round with at most this many pieces.
const LAST_ROUND_PIECES: u64 = 2;

/// The piece with the totals has at most this fraction of the usual size, because the target cannot
/// distinguish its time in transit from clock skew.
const LAST_PIECE_PART: usize = 4;

/// A leader aborts a move after this many attempts.
const ATTEMPTS_MAX: u64 = 16;

/// The leader's progress in the present move.
#[derive(Default)]
pub(super) struct Mover {
    /// The number of the move that the other fields belong to.
    number: u64,
    attempts: u64,
    attempt: Option<Attempt>,
    /// The step that the target has yet to acknowledge.
    pending: Option<Pending>,
    backoff: Backoff,
    /// The last error of the pending step.
    waits_for: Option<String>,
    /// The reason to abort the move.
    failure: Option<String>,
    /// The index of the fence that is in place, and when it is lifted.
    fence: Option<(u64, Instant)>,
    /// The target has acknowledged `Take` or `Drop`.
    is_confirmed: bool,
}

struct Attempt {
    id: shards::Attempt,
    copier: Copier,
    gate: Gate,
    /// The items of the next piece.
    items: Vec<u8>,
    pieces: u64,
    sent_bytes: u64,
    /// The pieces and the keys before this round.
    round_start: (u64, u64),
    /// The number of pieces in the round before this one.
    last_round_pieces: u64,
    /// The index of the fence whose totals the target has confirmed.
    ready_for: Option<u64>,
}

struct Pending {
    step: Step,
    items: Vec<u8>,
    /// The index of the fence, if the step has the totals.
    fence: Option<u64>,
    /// Set while it is in flight: see `begin_work`.
    began: Option<(Instant, u64)>,
}

impl Pending {
    fn new(step: Step) -> Pending {
        Pending { step, items: Vec::new(), fence: None, began: None }
    }
}

impl Mover {
    /// Returns the limit on the writes to the moving slots, while an attempt runs.
    #[inline]
    pub(super) fn gate(&mut self) -> Option<&mut Gate> {
        self.attempt.as_mut().map(|attempt| &mut attempt.gate)
    }

    pub(super) fn end_attempt(&mut self, state: &mut State) {
        if let Some(attempt) = self.attempt.take() {
            attempt.copier.release(state);
            self.pending = None;
            state.store.advance_slots_generation();
        }
    }

    pub(super) fn progress(&self, state: &State) -> Progress {
        let attempt = self.attempt.as_ref();
        Progress {
            percent: state.store.tracking.tracker().map_or(0, |tracker| tracker.percent()),
            sent_bytes: attempt.map_or(0, |it| it.sent_bytes),
            backlog: attempt.map_or(0, |it| it.copier.backlog(state) as u64),
            is_throttling: attempt.is_some_and(|it| it.gate.is_throttling()),
            waits_for: self.waits_for.clone(),
        }
    }

    /// Ends the attempt, and aborts the move if it has had too many.
    fn restart(&mut self, state: &mut State, cause: &str) {
        self.end_attempt(state);
        if self.attempts >= ATTEMPTS_MAX {
            self.failure = Some(format!("{ATTEMPTS_MAX} attempts have failed; the last: {cause}"));
        }
    }

    fn refuse(&mut self, Pinned(slot): Pinned) {
        self.failure = Some(format!(
            "a lease without a slot uses a key in slot {slot}; revoke the lease, or let it expire"
        ));
    }

    /// Reports the outcome to the target. Returns `Finish` once it is confirmed, and the leftovers
    /// are deleted.
    fn conclude(&mut self, replicated: &mut ReplicatedState, outcome: Step) -> Option<Outgoing> {
        self.end_attempt(&mut replicated.state);
        if !self.is_confirmed && self.pending.is_none() {
            self.pending = Some(Pending::new(outcome));
            self.backoff = Backoff::default();
        }
        let (store, number) = (&replicated.state.store, self.number);
        if !self.is_confirmed {
            None
        } else if store.slots.extension().copies.iter().any(|copy| copy.number == number) {
            Some(ExtraStep::Confirm(number).into())
        } else {
            (store.slots.leftovers() == 0).then(|| Step::Finish(number).into())
        }
    }

    /// Starts an attempt if the table allows it. Otherwise returns when to try again.
    fn open_attempt(&mut self, replicated: &mut ReplicatedState, order: &Move) -> Instant {
        let store = &mut replicated.state.store;
        if !store.table.is_settled() || store.slots.is_counting() {
            return replicated.raft.now().after(RETRY_MAX);
        }
        store.tracking.begin(&store.table, order.slots.clone());
        self.attempts += 1;
        let (number, term) = (order.number, replicated.raft.term().0);
        let id = shards::Attempt { number, term, count: self.attempts };
        self.attempt = Some(Attempt {
            id,
            copier: Copier::default(),
            gate: Gate::new(order.slots.clone()),
            items: Vec::new(),
            pieces: 0,
            sent_bytes: 0,
            round_start: (0, 0),
            last_round_pieces: u64::MAX,
            ready_for: None,
        });
        self.pending = Some(Pending::new(Step::Open(Offer {
            attempt: id,
            source: order.source,
            slots: order.slots.clone(),
            memory_bytes: store.slots.totals(order.slots.iter()).bytes,
            cluster_version: replicated.state.metadata.version.into(),
        })));
        replicated.raft.now()
    }

    /// Starts the next round if one has ended. Returns true if the fence is due instead.
    fn end_round(&mut self, replicated: &mut ReplicatedState) -> bool {
        let attempt = self.attempt.as_mut().expect("an attempt runs");
        if !attempt.copier.has_ended_round(&replicated.state) || !attempt.items.is_empty() {
            return false;
        }
        let start = (attempt.pieces, attempt.copier.keys);
        let (pieces, keys) = (start.0 - attempt.round_start.0, start.1 - attempt.round_start.1);
        if pieces <= LAST_ROUND_PIECES {
            return true;
        }
        let is_stuck = pieces > attempt.last_round_pieces / 4 * 3;
        if is_stuck && !attempt.gate.hold(&attempt.copier.heavy_slots) {
            attempt.gate.tighten(keys, pieces);
        }
        attempt.round_start = start;
        attempt.last_round_pieces = pieces;
        attempt.copier.begin_round(&mut replicated.state);
        false
    }

    /// Adds items to the next piece, and makes it the pending step once it is complete.
    fn encode_piece(
        &mut self,
        replicated: &mut ReplicatedState,
        order: &Move,
        fence: Option<u64>,
    ) -> Result<(), Pinned> {
        let Attempt { id, copier, items, pieces, .. } = self.attempt.as_mut().expect("it runs");
        let (state, piece_bytes) = (&mut replicated.state, replicated.config.piece_bytes);
        if fence.is_some() && copier.has_ended_round(state) {
            copier.begin_round(state);
        }
        copier.fill(state, piece_bytes, items)?;
        let has_ended = copier.has_ended_round(state);
        let is_last = has_ended && items.len() <= piece_bytes / LAST_PIECE_PART;
        let fence = fence.filter(|_| is_last && copier.backlog(state) == 0);
        if fence.is_some() {
            let mut awaited = state.store.leases.keys_awaited_by_root_leases().map(hash_slot);
            awaited
                .find(|slot| order.slots.contains(*slot))
                .map_or(Ok(()), |it| Err(Pinned(it)))?;
        }
        if fence.is_some() || items.len() >= piece_bytes || has_ended && !items.is_empty() {
            let totals = fence.map(|_| state.store.slots.totals(order.slots.iter()));
            let step = Step::Piece(Piece { attempt: *id, sequence: *pieces, totals });
            self.pending = Some(Pending { step, items: std::mem::take(items), fence, began: None });
        }
        Ok(())
    }
}

impl Shards {
    /// Takes the next step of the move, if one is due.
    pub(super) fn drive_move(&mut self, replicated: &mut ReplicatedState, leader: &mut Leader) {
        let departure =
            replicated.state.store.slots.record().and_then(|record| record.departure.clone());
        let number = departure.as_ref().map_or(0, |it| it.order.number);
        if number != leader.mover.number {
            leader.mover.end_attempt(&mut replicated.state);
            leader.mover = Mover { number, ..Mover::default() };
        }
        let Some(departure) = departure else { return };
        let map = replicated.state.store.slots.record().map(|record| &record.map);
        if map.is_some_and(|map| map.removed.contains(&departure.order.target)) {
            // Below cluster version 9 the departure stays. Only `Drop` can be pending, so skip it.
            leader.mover.pending = None;
            leader.mover.is_confirmed = true;
        }
        let step = match departure.phase() {
            // The entry may be a step of this move, which the state does not show yet.
            _ if leader.own_entry.is_some() => None,
            Phase::Copying | Phase::Fenced => {
                copy(replicated, leader, &departure).map(Outgoing::from)
            }
            Phase::Given | Phase::Aborted => {
                leader.mover.conclude(replicated, outcome_of(&departure))
            }
        };
        if let Some(step) = step {
            let is_fence = matches!(step.envelope.step, Some(Step::Fence(_)));
            let is_closed = leader.append_step(replicated, step) && is_fence;
            leader.mover.gate().into_iter().for_each(|gate| gate.is_closed = is_closed);
        }
        self.send_pending(replicated, leader, departure.order.target);
    }

    /// Sends the pending step, unless it is in flight or has to wait.
    fn send_pending(&mut self, replicated: &ReplicatedState, leader: &mut Leader, target: u32) {
        let mover = &mut leader.mover;
        let Some(pending) = &mut mover.pending else { return };
        if let Some((sent_at, _)) = pending.began {
            let stalled_at = sent_at.after(PAUSE_MAX);
            match mover.gate().filter(|gate| gate.is_throttling()) {
                Some(gate) if stalled_at <= replicated.raft.now() => gate.open(),
                Some(_) => leader.wake(stalled_at),
                None => {}
            }
        } else if !mover.backoff.delay.is_zero() && mover.backoff.until > replicated.raft.now() {
            let retry_at = mover.backoff.until;
            leader.wake(retry_at);
        } else if self.is_lane_free(target, Lane::Move) {
            pending.began = Some(self.begin_work(replicated));
            let (index, time_ms) = (replicated.applied().0, replicated.state.read_time.0);
            let step = Some(pending.step.clone());
            let envelope = Envelope { index, time_ms, step, ..Envelope::default() };
            let outgoing = Outgoing { envelope, ..Outgoing::default() };
            self.send_step(replicated, target, Lane::Move, outgoing, &pending.items);
            if mover.gate().is_some_and(|gate| gate.is_throttling()) {
                leader.wake(replicated.raft.now().after(PAUSE_MAX));
            }
        }
    }

    /// Takes the target's reply to the last step sent.
    pub(super) fn on_move_reply(
        &self,
        replicated: &mut ReplicatedState,
        mover: &mut Mover,
        outcome: Result<(), StepError>,
    ) {
        // The step may have been replaced by one that waits for the lane.
        let Some(began) = mover.pending.as_mut().and_then(|it| it.began.take()) else { return };
        let Err(error) = outcome else { return self.on_acknowledged(replicated, mover, began) };
        mover.backoff.fail(replicated.raft.now());
        mover.gate().into_iter().for_each(Gate::open);
        let departure =
            replicated.state.store.slots.record().and_then(|record| record.departure.as_ref());
        let target = departure.map_or(0, |departure| departure.order.target);
        let cause = format!("group {target}: {}", error.cause());
        match error {
            // The outcome of a move is final, so the target gets it until it acknowledges it.
            _ if mover.attempt.is_none() => {}
            StepError::Retry(_) => {}
            StepError::Restart(_) => mover.restart(&mut replicated.state, &cause),
            StepError::Refused(_) => {
                mover.end_attempt(&mut replicated.state);
                mover.failure = Some(cause.clone());
            }
        }
        mover.waits_for = Some(cause);
    }

    fn on_acknowledged(
        &self,
        replicated: &mut ReplicatedState,
        mover: &mut Mover,
        began: (Instant, u64),
    ) {
        let pending = mover.pending.take().expect("a step was in flight");
        mover.backoff = Backoff::default();
        mover.waits_for = None;
        let Some(attempt) = &mut mover.attempt else {
            mover.is_confirmed = true;
            return;
        };
        attempt.pieces += u64::from(matches!(pending.step, Step::Piece(_)));
        attempt.sent_bytes += pending.items.len() as u64;
        attempt.ready_for = pending.fence;
        if attempt.gate.is_throttling() {
            attempt.gate.refill();
            replicated.state.store.advance_slots_generation();
        } else if attempt.last_round_pieces == u64::MAX {
            // Later rounds do not yield, because they race with the writers.
            mover.backoff.until = self.yield_until(replicated, began);
        }
    }
}

/// Advances an uncommitted move. Returns the step for the own log, if one is due.
fn copy(
    replicated: &mut ReplicatedState,
    leader: &mut Leader,
    departure: &Departure,
) -> Option<Step> {
    let (number, mover) = (departure.order.number, &mut leader.mover);
    let fence = (departure.phase() == Phase::Fenced).then_some(departure.index);
    if fence != mover.fence.map(|(index, _)| index) {
        mover.fence = fence.map(|index| (index, replicated.raft.now().after(PAUSE_MAX)));
    }
    mover.gate().into_iter().for_each(|gate| gate.is_closed = false);
    if mover.attempt.is_some() && replicated.state.store.tracking.tracker().is_none() {
        mover.restart(
            &mut replicated.state,
            "the source was flushed, or too many keys have changed",
        );
    }
    if mover.failure.is_some() {
        return Some(Step::Abort(Verdict { number, failure: mover.failure.clone() }));
    }
    if let Some((index, lifted_at)) = mover.fence {
        let ready_for = mover.attempt.as_ref().map(|attempt| attempt.ready_for);
        if ready_for == Some(fence) {
            inject_bug!(replicated, TakeWithoutGive, {
                let take = Pending::new(Step::Take(departure.handover()));
                mover.pending.get_or_insert(take);
            });
            return Some(Step::Give(index));
        }
        // The other slots must not wait while a large key is sent again.
        let attempt = mover.attempt.as_mut();
        let is_heavy = attempt.is_some_and(|it| it.gate.hold(&it.copier.heavy_slots));
        if ready_for.is_none() || is_heavy || lifted_at <= replicated.raft.now() {
            return Some(Step::Lift(number));
        }
        leader.wake(lifted_at);
    }
    let mover = &mut leader.mover;
    if mover.pending.is_some() {
        return None;
    }
    let next_at = match mover.attempt {
        _ if mover.backoff.until > replicated.raft.now() && fence.is_none() => mover.backoff.until,
        None => mover.open_attempt(replicated, &departure.order),
        Some(_) => {
            if fence.is_none() && mover.end_round(replicated) {
                return Some(Step::Fence(number));
            }
            let encoded = mover.encode_piece(replicated, &departure.order, fence);
            encoded.unwrap_or_else(|pinned| mover.refuse(pinned));
            match &mover.attempt {
                // The values wake the leader earlier, unless it cannot work when they arrive.
                Some(attempt) if attempt.copier.awaits_values => {
                    replicated.raft.now().after(RETRY_MAX)
                }
                _ => replicated.raft.now(),
            }
        }
    };
    if leader.mover.pending.is_none() {
        leader.wake(next_at);
    }
    None
}
