//! The steps of a move at its target.

use kvorum_commands::keyspace::KeyspaceMut as _;
use kvorum_commands::{libraries_version, load_command, receive_library, run};
use kvorum_crash::inject_bug;
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{DATABASES, FUNCTIONS, LEASES};
use kvorum_protocol::resp::Args;
use kvorum_protocol::shards::{
    Arrival, Attempt, CLOCK_SKEW_MS_MAX, Claim, Handover, Map, Move, MoveState, Offer, Piece,
    Record, StepError, slot_of_lease,
};

use super::{MALFORMED, Stepped, Steps, refused, sent_version};
use crate::leases::outages;
use crate::shards::items::MovedItem;
use crate::store::extension::{BACKUP_SOURCE, HeldCopy};
use crate::store::leases::{Lock, Terms};
use crate::store::{EncodedItem, Fields, Form, Receiver, slot_of};

fn restart<T>(cause: &str) -> Result<T, StepError> {
    Err(StepError::Restart(cause.into()))
}

/// The longest time for which a handover waits until this group has reached its log time.
const CLOCK_WAIT_MS_MAX: u64 = 60_000;

const SUPERSEDED: &str = "the target has dropped the attempt, because of a flush or a later one";

impl Steps<'_, '_> {
    /// Checks that this entry's log time is close to the sender's.
    fn check_clock(&self, sender_ms: u64) -> Result<(), StepError> {
        match self.keys.store.time().0.abs_diff(sender_ms) {
            ..=CLOCK_SKEW_MS_MAX => Ok(()),
            skew => Err(StepError::Retry(format!(
                "the clocks of the groups differ by {skew} ms, or the step took that long; the \
                 limit is {CLOCK_SKEW_MS_MAX} ms"
            ))),
        }
    }

    pub(super) fn open(&mut self, mut record: Record, offer: Offer, time_ms: u64) -> Stepped {
        let Offer { attempt, source, slots, cluster_version, .. } = offer;
        if attempt <= record.last_attempt {
            let is_open = attempt == record.last_attempt && record.arrival.is_some();
            return if is_open { Ok(Vec::new()) } else { restart(SUPERSEDED) };
        }
        let map = &record.map;
        let is_foreign = slots.is_valid() && slots.iter().all(|slot| map.owner(slot) != map.own);
        let is_later = |other: u64| self.is_extended() && other < attempt.number;
        let is_busy = record.departure.as_ref().is_some_and(|it| !is_later(it.order.number))
            || self.is_extended()
                && (record.verdict.number > attempt.number || map.removed.contains(&source));
        if !is_foreign || attempt.number <= map.epoch_of(&slots) || is_busy {
            return refused("it owns some of the slots, or takes part in another move");
        }
        if !self.keys.metadata.rules().includes(sent_version(cluster_version)) {
            return refused("it runs an older release than the source; upgrade all its members");
        }
        if self.is_importing() {
            return refused("it is following an import; finish the import first");
        }
        if let Some(reason) = self.flush_refusal() {
            return refused(reason);
        }
        self.make_way(&mut record, attempt.number);
        // A later move of a slot shows that the earlier one has ended.
        let overlaps = |copy: &HeldCopy| copy.slots.iter().any(|slot| slots.contains(slot));
        self.amend_extension(|it| it.copies.retain(|copy| !overlaps(copy)));
        record.arrival = None;
        if self.keys.store.slots.record() != Some(&record) {
            self.save(record.clone())?;
        }
        if self.keys.store.slots.leftovers() > 0 {
            return Err(StepError::Retry("it is deleting the keys of an earlier attempt".into()));
        }
        if source != BACKUP_SOURCE || !self.is_extended() {
            self.check_clock(time_ms)?;
        }
        if self.takes_libraries(&record.map, source) && libraries_version(self.keys).0 > 0 {
            self.keys.flush(FUNCTIONS);
        }
        record.last_attempt = attempt;
        record.arrival = Some(Arrival { source, slots, pieces: 0, is_ready: false });
        self.save(record)
    }

    /// Whether the source's function libraries replace those of this group. Clients deploy nothing
    /// to a group without slots, so its own are outdated. Those of a backup are older than any.
    fn takes_libraries(&self, map: &Map, source: u32) -> bool {
        let has_later = |it: &Claim| match source {
            BACKUP_SOURCE => !map.removed.contains(&it.group),
            _ => it.group == map.own,
        };
        let awaits_slots = self.keys.store.slots.extension().awaits_outcome();
        self.is_extended() && !map.claims.iter().any(has_later) && !awaits_slots
    }

    pub(super) fn piece(
        &mut self,
        mut record: Record,
        piece: &Piece,
        time_ms: u64,
        items: &[u8],
    ) -> Stepped {
        let is_current = piece.attempt == record.last_attempt;
        inject_bug!(self.keys.store, PieceOfOldAttempt, is_current = true);
        let Some(arrival) = record.arrival.as_mut().filter(|_| is_current) else {
            return restart(SUPERSEDED);
        };
        if piece.sequence < arrival.pieces {
            return Ok(Vec::new());
        }
        if piece.totals.is_some() {
            self.check_clock(time_ms)?;
        }
        let received = match piece.sequence == arrival.pieces {
            true => self.receive_all(&record.map, arrival, items),
            false => restart("a piece is missing"),
        };
        let is_complete = |totals| totals == self.keys.store.slots.totals(arrival.slots.iter());
        let checked = received.and_then(|()| match piece.totals.is_none_or(is_complete) {
            true => Ok(()),
            false => restart("its counts of keys differ from those of the source"),
        });
        arrival.pieces += 1;
        arrival.is_ready = piece.totals.is_some();
        record.arrival.take_if(|_| checked.is_err());
        self.save(record)?;
        checked.map(|()| Vec::new())
    }

    fn receive_all(
        &mut self,
        map: &Map,
        arrival: &Arrival,
        mut items: &[u8],
    ) -> Result<(), StepError> {
        let (slots, replaces) = (&arrival.slots, self.takes_libraries(map, arrival.source));
        while !items.is_empty() {
            let item;
            (item, items) = MovedItem::decode(items).or_else(|_| restart(MALFORMED))?;
            let (database, key) = item.name();
            if let (FUNCTIONS, MovedItem::Whole(item), true) = (database, &item, self.is_extended())
            {
                // Two changes may arrive in the wrong order, which a new attempt avoids.
                let error = if replaces { StepError::Restart } else { StepError::Refused };
                match receive_library(self.keys, key, item.value, replaces) {
                    Err(conflict) if arrival.source != BACKUP_SOURCE => {
                        return Err(error(conflict));
                    }
                    _ => continue,
                }
            }
            if let (Some(command), MovedItem::Whole(item)) = (load_command(database, key), &item) {
                self.load(command, item.value);
                continue;
            }
            let slot = slot_of(database, key).filter(|slot| slots.contains(*slot));
            // A key that has expired here may not have at the source, which can still change it.
            self.keys.store.clock.suspend_expiry();
            let received = slot.and_then(|slot| self.receive(slot, &item));
            self.keys.store.clock.resume_expiry();
            received.map_or_else(|| restart(MALFORMED), Ok)?;
        }
        Ok(())
    }

    /// Loads a script. Below cluster version 9 it also loads a library whose name is free.
    fn load(&mut self, [command, subcommand]: [&[u8]; 2], source: &[u8]) {
        let mut call = Vec::new();
        Call::encode(0, [command, subcommand, source].into_iter(), &mut call);
        run(self.keys, Call::trusted(&call), &mut Args::new(), &mut Vec::new());
    }

    /// Stores one item of a slot. Returns `None` if no source can have sent it.
    fn receive(&mut self, slot: u16, moved: &MovedItem<'_>) -> Option<()> {
        let (database, key) = moved.name();
        let (database, version) = (self.keys.metadata.db_index(database), self.keys.version);
        let (MovedItem::Whole(item) | MovedItem::Part { item, .. } | MovedItem::Changes(_, item)) =
            moved
        else {
            self.keys.store.remove(database, key);
            return Some(());
        };
        inject_bug!(self.keys.store, KeepsSourceVersion, version = item.version);
        let fields = Fields { database, ..item.fields };
        let is_new = item.version < self.keys.version;
        inject_bug!(self.keys.store, VersionsNotRaised, is_new = true);
        inject_bug!(
            self.keys.store,
            VersionsNotRaised,
            fields = Fields { created: fields.created.min(version), ..fields }
        );
        if !is_new || fields.lease.is_some_and(|id| slot_of_lease(id) != Some(slot)) {
            return None;
        }
        let kind =
            if let MovedItem::Changes(kind, _) = moved { Some(*kind) } else { fields.form.kind() };
        if kind.is_some_and(|it| it.is_opaque()) && !self.keys.metadata.rules().has_modules {
            return None;
        }
        let (mut receiver, name) = (Receiver { store: self.keys.store, version }, (&fields, key));
        match (moved, fields.form) {
            (MovedItem::Whole(item), _) if database == LEASES => self.receive_lease(slot, item),
            _ if database >= DATABASES => None,
            (MovedItem::Whole(_), Form::String | Form::Packed(_)) => {
                receiver.put(&fields, key, item.value);
                Some(())
            }
            (MovedItem::Whole(_), Form::Large(kind) | Form::Continuation(kind)) => {
                let (piece, base) = (item.piece()?, (kind, !item.is_key()));
                receiver.put_large(name, base, |large| large.extend(piece)).ok()
            }
            (&MovedItem::Part { total, at, .. }, Form::String) => {
                if at == 0 {
                    receiver.put(&fields, key, &vec![0; total]);
                }
                receiver.put_part(database, key, at, item.value).then_some(())
            }
            (&MovedItem::Changes(kind, _), Form::String) if kind.is_opaque() => {
                let bytes = receiver.store.stored_items().get(database, key)?.value().to_vec();
                kvorum_collections::check_packed(kind, &bytes)
                    .ok()
                    .filter(|()| !fields.attributes.is_some())?;
                receiver.put(&Fields { form: Form::Packed(kind), ..fields }, key, &bytes);
                Some(())
            }
            (&MovedItem::Changes(kind, _), Form::String) => {
                let base = (kind, true);
                receiver.put_large(name, base, |it| it.apply_changes(item.value)).ok()
            }
            _ => None,
        }
    }

    /// Stores a lease, whose deadline includes the source's outages.
    fn receive_lease(&mut self, slot: u16, item: &EncodedItem<'_>) -> Option<()> {
        let terms = Terms::decode(item.value)?;
        let is_elsewhere = |lock: Lock<'_>| slot_of(0, lock.key) != Some(slot);
        if item.fields.lease.is_some() || terms.lock.is_some_and(is_elsewhere) {
            return None;
        }
        let lock =
            terms.lock.map(|it| Lock { db_index: self.keys.metadata.db_index(it.db_index), ..it });
        let paused_ms = outages(self.keys.store).paused_ms;
        let value = Terms { paused_ms, has_used_grace: false, lock, ..terms }.encode();
        let mut receiver = Receiver { store: self.keys.store, version: self.keys.version };
        receiver.put(&item.fields, item.key, &value);
        Some(())
    }

    pub(super) fn take_slots(&mut self, mut record: Record, handover: &Handover) -> Stepped {
        let number = handover.order.number;
        let mut copies = self.keys.store.slots.extension().all_copies(&record).into_iter();
        let Some(copy) = copies.find(|copy| copy.is_arrival && copy.number == number) else {
            return match number <= record.last_taken {
                true => Ok(Vec::new()),
                false => refused("it does not have the keys of the move"),
            };
        };
        if self.is_extended() && record.map.removed.contains(&copy.peer) {
            return refused(format!("group {} has been removed from the store", copy.peer));
        }
        // After a correction of log time, the wait could last for years.
        let lag_ms = handover.time_ms.saturating_sub(self.keys.store.time().0);
        if lag_ms > 0
            && !(self.keys.metadata.rules().rewinds_log_time && lag_ms > CLOCK_WAIT_MS_MAX)
        {
            return Err(StepError::Retry("its clock is behind that of the source".into()));
        }
        self.take_copy(&mut record, &copy);
        self.save(record)?;
        self.note_handover(handover);
        // The holders of the leases need time to find this group.
        if lag_ms > 0
            || self.is_extended() && outages(self.keys.store).resumed_at.0 > handover.time_ms
        {
            // An outage counts only from the end of the one before it, and only by one clock.
            self.renew_leases(&copy.slots);
        }
        self.keys.record_outage(LogTimeMs(handover.time_ms));
        self.keys.expire_fields();
        Ok(Vec::new())
    }

    /// Makes this group the owner of the slots of a copy.
    pub(super) fn take_copy(&mut self, record: &mut Record, copy: &HeldCopy) {
        let number = copy.number;
        record.map.assign(&copy.slots, record.map.own, number);
        if record.last_attempt.number == number {
            record.last_attempt = Attempt::last_of(number);
            record.arrival = None;
        }
        let is_it = |it: &&mut Move| (it.number, it.state()) == (number, MoveState::Cancelling);
        if let Some(order) =
            record.schedule.moves.iter_mut().find(is_it).filter(|_| self.is_extended())
        {
            order.set_state(MoveState::Done);
        }
        self.release(number);
        self.amend_extension(|it| it.gains += u64::from(number < record.last_taken));
        record.last_taken = record.last_taken.max(number);
    }

    pub(super) fn drop_move(&mut self, mut record: Record, number: u64) -> Stepped {
        // An earlier move may still wait for its outcome here.
        self.make_way(&mut record, number);
        if record.last_attempt.number <= number {
            record.last_attempt = Attempt::last_of(number);
            record.arrival = None;
        }
        self.release(number);
        self.save(record)
    }

    /// Drops the open attempt and the copies, because a flush is about to remove some keys.
    pub(crate) fn drop_arrival(&mut self) {
        self.amend_extension(|it| it.copies.clear());
        if let Some(record) =
            self.keys.store.slots.record().filter(|record| record.arrival.is_some())
        {
            _ = self.save(Record { arrival: None, ..record.clone() });
        }
    }
}
