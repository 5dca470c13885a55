//! Admits requests in a sharded store. This spares the log most requests for foreign slots, and
//! lets requests wait during a handover. The state machine checks each entry again.

use kvorum_commands::reach::{Target, uses_data};
use kvorum_crash::inject_bug;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::shards::{Envelope, Message, ROOT, Step};
use kvorum_protocol::{Command, Op, Read, Request, SessionSequence};
use kvorum_state::shards::{Route, route};
use kvorum_state::store::VERSION_END;
use kvorum_state::store::extension::{ExtraEnvelope, ExtraStep};

use super::throttle::Gate;
use crate::delays::Delay;
use crate::refusal::{Refusal, Verdict};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::Resource;
use crate::shards::Shards;
use crate::time::Now;

/// Returns the envelope of a step from another group. A call that names no command needs no
/// permission, so it must not count as a step.
pub(crate) fn envelope_of<E: Message + Default>(command: &Command<'_>) -> Option<E> {
    let Op::Call(call) = command.op else { return None };
    let mut words = call.iter();
    words.next().filter(|name| name.eq_ignore_ascii_case(b"SHARD"))?;
    let arity = match words.next()? {
        word if word.eq_ignore_ascii_case(b"STEP") => 3,
        word if word.eq_ignore_ascii_case(b"PIECE") => 4,
        _ => return None,
    };
    E::decode(words.next().filter(|_| call.len() == arity)?).ok()
}

impl Shards {
    /// Checks that the group may append a write now.
    #[inline(never)]
    pub(crate) fn admit_to_slots(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        command: &Command<'_>,
    ) -> Verdict {
        if let Some(envelope) = envelope_of(command) {
            return self.admit_step(
                replicated,
                now,
                &envelope,
                &envelope_of(command).unwrap_or_default(),
            );
        }
        self.client_requests += 1;
        let is_ready = replicated.is_ready();
        let gate = self.leader.as_mut().and_then(|leader| leader.mover.gate());
        let is_etcd = matches!(command.op, Op::Call(call) if call.is_etcd());
        let (mut is_gated, mut is_held, mut has_keys, mut has_users) = (false, false, false, false);
        let state = &mut replicated.state;
        let (version, args) = (state.metadata.version, state.read_args.get_mut());
        let route = route(&state.store, &Request::Write(*command), version, args, |target| {
            *(if target == Target::Users { &mut has_users } else { &mut has_keys }) = true;
            is_gated |= gate.as_ref().is_some_and(|gate| match target {
                Target::Slot(slot) => {
                    is_held |= gate.is_held(slot);
                    gate.slots.contains(slot)
                }
                other => other == Target::Flush,
            });
        });
        if !self.is_serving(replicated)
            && !self.admit_if_suspended(
                replicated,
                has_keys,
                has_users || is_etcd,
                &Request::Write(*command),
            )?
        {
            return Err(Delay::Forming.into());
        }
        let has_session = command.session.is_some();
        inject_bug!(replicated, MovedBeforeSession, has_session = false);
        let is_forwarded = command.session.is_some_and(SessionSequence::is_forwarded);
        let is_source =
            replicated.state.store.slots.record().is_some_and(|record| record.departure.is_some());
        match route {
            // A member's forwarded writes are one queue, which has the writes to other slots too.
            Route::Serve if is_held && is_forwarded => Err(Refusal::Busy.into()),
            Route::Serve if is_gated => {
                let gate = self.leader.as_mut().and_then(|leader| leader.mover.gate());
                Delay::SlotMove.wait_if(is_held || !gate.is_none_or(Gate::admit))
            }
            Route::Serve => Ok(()),
            // A member's forwarded writes are one queue, which a stalled source must not block.
            Route::Fenced | Route::Awaited(_) => {
                Delay::SlotMove.wait_if(!is_forwarded || is_source)
            }
            // The write may be a retry, whose first outcome only the log can give.
            _ if has_session => Ok(()),
            // The entries of an earlier leader may bring the slot here.
            Route::Moved(_) if !is_ready => Err(Delay::LeaderChange.into()),
            other => Refusal::of_route(other).map_or(Ok(()), |refusal| Err(refusal.into())),
        }
    }

    /// Returns whether a request may go on at a node that may be suspended. The requests that form
    /// and repair a store always do.
    #[cold]
    fn admit_if_suspended(
        &mut self,
        replicated: &ReplicatedState,
        has_keys: bool,
        has_root_data: bool,
        request: &Request<'_>,
    ) -> Result<bool, Refusal> {
        match has_keys {
            true => self.check_suspension(replicated),
            false if has_root_data || uses_data(request) => self.check_superseded(replicated),
            false => Ok(true),
        }
    }

    /// Checks that the group may take a step, and skips the log past the sender's.
    fn admit_step(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        envelope: &Envelope,
        extra: &ExtraEnvelope,
    ) -> Verdict {
        use Step::{Open, Piece, Plan, Remove, Reserve};
        // A superseded root would not pass an announcement on.
        let is_new_work =
            matches!(envelope.step, Some(Open(_) | Piece(_) | Plan(_) | Remove(_) | Reserve(_)))
                || matches!(extra.step, Some(ExtraStep::Abandon(_)))
                || matches!(envelope.step, Some(Step::Announce(_))) && envelope.to == ROOT;
        Delay::Forming.wait_if(is_new_work && !self.check_superseded(replicated)?)?;
        let record = replicated.state.store.slots.record();
        let Some(record) =
            record.filter(|it| (envelope.store, envelope.to) == (it.map.store, it.map.own))
        else {
            return Ok(());
        };
        match self.description.cluster {
            own if extra.cluster == 0 || extra.cluster == own => {}
            0 => return Err(Delay::Forming.into()),
            _ => {
                let cause = "it is another restore of the group; see kvorum shard list";
                return Err(Refusal::Sharded(cause).into());
            }
        }
        if let Some(unread) =
            extra.backlog.and_then(|it| self.unread(replicated, now.monotonic, it))
        {
            return Err(Refusal::Unread(unread).into());
        }
        check_capacity(replicated, envelope, record.arrival.is_some())?;
        inject_bug!(replicated, VersionsNotRaised, return Ok(()));
        skip_past(replicated, now, envelope.index)
    }

    /// Admits a read of one slot, if it is known to be served. Otherwise `admit_read_to_slots`
    /// decides.
    #[inline]
    pub(crate) fn admit_read_now(&mut self, replicated: &ReplicatedState, slot: u16) -> bool {
        self.client_requests += 1;
        self.is_serving(replicated) && replicated.state.store.slots.state(slot).is_owned()
    }

    /// Returns whether a read may go on now. If not, it must be retried.
    ///
    /// # Errors
    /// The reason for refusing it.
    #[inline(never)]
    pub(crate) fn admit_read_to_slots(
        &mut self,
        replicated: &ReplicatedState,
        read: &Read<'_>,
    ) -> Result<bool, Refusal> {
        self.client_requests += 1;
        let mut has_keys = false;
        let route = replicated.state.route_read(read, |target| has_keys |= target != Target::Users);
        if !self.is_serving(replicated)
            && !self.admit_if_suspended(replicated, has_keys, false, &Request::Read(*read))?
        {
            return Ok(false);
        }
        match route {
            Route::Awaited(_) => Ok(false),
            Route::Moved(_) if replicated.raft.is_leader() && !replicated.is_ready() => Ok(false),
            other => Refusal::of_route(other).map_or(Ok(true), Err),
        }
    }
}

/// Fails if the slots of an offer or a piece do not fit into the group.
fn check_capacity(
    replicated: &ReplicatedState,
    envelope: &Envelope,
    has_arrival: bool,
) -> Result<(), Refusal> {
    if let Some(Step::Open(offer)) = &envelope.step
        && let Some(max) = replicated.config.memory_for_move(offer.source)
    {
        // The keys of an earlier attempt are deleted first, and the offer is then repeated.
        let is_clean = !has_arrival && replicated.state.store.slots.leftovers() == 0;
        if is_clean && offer.memory_bytes.saturating_add(replicated.state.bytes() as u64) > max {
            return Err(Refusal::Sharded(
                "the slots do not fit into its --memory-max; raise it, or move fewer slots",
            ));
        }
    }
    // An offer does not show how much of its data can be cold. The move fails before the
    // group's own writes would.
    let is_nearly_full = |resource| {
        replicated.gauges().get(resource).is_some_and(|gauge| {
            gauge.percent() >= 90 && !replicated.config.evicts_any() || gauge.is_exhausted()
        })
    };
    match envelope.step {
        Some(Step::Piece(_)) if is_nearly_full(Resource::Floor) => {
            return Err(Refusal::Sharded(
                "the slots do not fit into its --resident-max; raise it, or move fewer slots",
            ));
        }
        Some(Step::Piece(_)) if is_nearly_full(Resource::Disk) => {
            return Err(Refusal::Sharded(
                "the slots do not fit on its disks; enlarge them, or move fewer slots",
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Skips the log past the sender's `index`, so that the versions of moved keys never go back.
fn skip_past(replicated: &mut ReplicatedState, now: &Now, index: u64) -> Verdict {
    if index >= VERSION_END.0 / 2 {
        return Err(Refusal::Sharded("the sender's log index is too high").into());
    }
    while let missing @ 1.. = (index + 1).saturating_sub(replicated.raft.log().next_index().0) {
        replicated.seal_open(now);
        if !replicated.raft.log_mut().request_capacity(BATCH_HEADER_BYTES) {
            Delay::LogDisk.wait_if(!replicated.raft.log().capacity().is_last())?;
            return Err(Refusal::DiskFull.into());
        }
        replicated.raft.skip(missing.try_into().unwrap_or(u32::MAX));
    }
    Ok(())
}
