//! The steps that bring rebuilt groups back into their store. They need cluster version 10.
//!
//! A rebuilt group may lack any of its last steps, so its moves cannot go on. The operator's
//! command sends, in this order:
//!
//! 1. `EndMoves` to the root, and then to all other groups. Each end of a move keeps its keys.
//! 2. `Assign` to the group with the latest keys of each slot that has no owner.
//! 3. `Resume` to all groups, the rebuilt ones last, so that an interrupted command is repeated.

use kvorum_crash::inject_bug;
use kvorum_protocol::shards::{Move, MoveState, Phase, ROOT, Record};

use super::root::fail;
use super::{EPOCH_END, MALFORMED, Stepped, Steps, refused};
use crate::store::extension::Rebuild;

/// The reason why a rebuilt group takes no step of a move yet.
pub(super) const UNFINISHED: &str = "its rebuild is unfinished; run kvorum shard rebuild";

impl Rebuild {
    /// Whether the move with this number and these ends cannot go on. The bound on the number makes
    /// a late step harmless.
    fn ends(&self, number: u64, ends: [u32; 2]) -> bool {
        number < self.epoch && ends.iter().any(|group| self.groups.contains(group))
    }

    fn ends_move(&self, order: &Move) -> bool {
        self.ends(order.number, [order.source, order.target])
    }
}

impl Steps<'_, '_> {
    pub(super) fn end_moves(&mut self, mut record: Record, rebuild: &Rebuild) -> Stepped {
        if rebuild.epoch >= EPOCH_END {
            return refused(MALFORMED);
        }
        inject_bug!(self.keys.store, RebuildKeepsMoves, return Ok(Vec::new()));
        let (own, arriving) = (record.map.own, record.last_attempt.number);
        if record.departure.as_ref().is_some_and(|it| rebuild.ends_move(&it.order)) {
            self.set_departure_aside(&mut record);
        }
        if record.arrival.as_ref().is_some_and(|it| rebuild.ends(arriving, [it.source, own])) {
            self.set_arrival_aside(&mut record);
        }
        self.amend_extension(|it| {
            it.departures.retain(|it| it.phase() != Phase::Given || !rebuild.ends_move(&it.order));
        });
        if own == ROOT {
            let schedule = &mut record.schedule;
            // A waiting move may depend on one that ends. A rebuilt root may have missed a verdict.
            let is_stuck = |it: &Move| {
                it.state() == MoveState::Waiting && it.number < rebuild.epoch
                    || rebuild.ends_move(it)
                    || rebuild.ends(it.number, [ROOT; 2])
            };
            let stuck = schedule.moves.iter_mut().filter(|it| it.is_open() && is_stuck(it));
            stuck.for_each(|order| fail(order, "a group was rebuilt; make the plan again"));
            schedule.last_move = schedule.last_move.max(rebuild.epoch);
        }
        self.save(record)
    }

    pub(super) fn resume(&mut self, mut record: Record, rebuild: &Rebuild) -> Stepped {
        if !rebuild.map.is_valid() || rebuild.map.epoch() >= EPOCH_END {
            return refused(MALFORMED);
        }
        let own = record.map.own;
        let resumes = self.keys.store.slots.extension().is_rebuilt && rebuild.groups.contains(&own);
        let follows_others = resumes;
        inject_bug!(self.keys.store, RebuiltGroupKeepsSlots, follows_others = false);
        if follows_others {
            for claim in rebuild.map.claims.iter().filter(|claim| claim.group != own) {
                record.map.assign(&claim.slots().collect(), claim.group, claim.epoch);
            }
        }
        self.merge_map(&mut record, &rebuild.map);
        self.amend_extension(|it| {
            // An unfinished `kvorum shard abandon` still needs the copies of a removed group.
            it.copies.retain(|copy| {
                !rebuild.ends(copy.number, [copy.peer, own])
                    || record.map.removed.contains(&copy.peer)
            });
            it.is_rebuilt &= !resumes;
        });
        let slots = resumes.then(|| record.map.slots_of(own));
        self.save(record).inspect(|_| slots.iter().for_each(|slots| self.renew_leases(slots)))
    }
}
