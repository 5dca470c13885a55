//! Derives the steps that bring [rebuilt](crate::rebuild) groups back into their store, without
//! I/O. Each of the three phases needs holdings that were read after the phase before it.

use std::collections::BTreeMap;

use kvorum_protocol::shards::{Map, SlotSet};
use kvorum_state::store::extension::{ExtraStep, Rebuild};

use super::reconcile::{Holdings, Reconciliation, Scope, reconcile};

/// Steps with their groups, which must be committed in this order.
type Steps = Vec<(u32, ExtraStep)>;

/// One attempt. A later one can follow it at any point.
pub struct Rejoin(Rebuild);

impl Rejoin {
    /// Starts an attempt. `groups` begin with the root, and `last_move` is the root's.
    #[must_use]
    pub fn new(groups: &[Holdings], rebuilt: &[u32], last_move: u64) -> Rejoin {
        let epoch = reconcile(groups, Scope::Rebuilt(rebuilt)).epoch.max(last_move) + 1;
        Rejoin(Rebuild { groups: rebuilt.to_vec(), epoch, map: Map::default() })
    }

    /// Phase 1: ends the moves of the rebuilt groups.
    #[must_use]
    pub fn end_moves(&self, groups: &[Holdings]) -> Steps {
        groups.iter().map(|it| (it.map.own, ExtraStep::EndMoves(self.0.clone()))).collect()
    }

    /// Phase 2: gives each of their slots an owner. Also returns the slots that are now empty.
    #[must_use]
    pub fn assign(&self, groups: &[Holdings]) -> (Steps, BTreeMap<u32, SlotSet>) {
        let Reconciliation { kept, lost, .. } = reconcile(groups, Scope::Rebuilt(&self.0.groups));
        let steps = kept.iter().chain(&lost).map(|(group, slots)| {
            (*group, ExtraStep::Assign(Reconciliation::claims([(group, slots)], self.0.epoch)))
        });
        (steps.collect(), lost)
    }

    /// Phase 3: spreads the result, and lets the rebuilt groups serve.
    #[must_use]
    pub fn resume(&self, groups: &[Holdings]) -> Steps {
        // No group has the number 0, so a merge takes all claims.
        let mut rebuild = self.0.clone();
        groups.iter().for_each(|group| rebuild.map.merge(&group.map));
        let mut numbers = Vec::from_iter(groups.iter().map(|group| group.map.own));
        numbers.sort_by_key(|number| rebuild.groups.contains(number));
        numbers.into_iter().map(|number| (number, ExtraStep::Resume(rebuild.clone()))).collect()
    }
}
