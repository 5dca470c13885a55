//! Lasting faults of disks: a fit majority must keep writing, and leadership must not circle
//! without one.

use kvorum_core::Node;

use super::options::{Faults, Options};
use super::{GROUP, World};
use crate::world::chance::Chance;
use crate::world::network::NetworkOptions;
use crate::world::snapshots::NEVER_BYTES;
use crate::world::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use crate::world::{Checked, Place};

/// The seeds from this one on have these faults, and no others.
pub const SICK_SEEDS: u64 = 1 << 36;

/// The time in which the logs fill up, and an unfit leader steps down.
const HANDOVER_MAX: Time = 8 * SECOND;

/// The longest time without a commit after that.
const WINDOW: Time = 2 * SECOND;

const WRITES: &str = "a fit majority commits writes";

impl Options {
    /// Removes all other faults, and makes the clients fill a segment within a second.
    pub fn prepare_sickness(&mut self, chance: &mut Chance) {
        self.has_sick_disks = true;
        (self.voters, self.spares) = (chance.one_of(&[3, 5]), 0);
        (self.faults, self.fault_duration) = (Faults::default(), 5 * SECOND);
        self.network = NetworkOptions { delay: 100 * MICROSECOND, ..NetworkOptions::default() };
        (self.disk.slow_share, self.disk.sync) = (0.0, MILLISECOND);
        self.disk.segment_bytes = 32 << 10;
        // A snapshot would free segments.
        (self.snapshots.trigger.log_bytes_min, self.snapshots.every) = (NEVER_BYTES, None);
        self.clients.think = u64::from(self.clients.count) * 30 * MILLISECOND;
        (self.clients.reads_percent, self.clients.locks) = (20, 0.0);
        // A client that waits for all voters would write too rarely.
        (self.clients.relaxed, self.clients.patience) = (false, 200 * MILLISECOND);
    }
}

impl World {
    /// Fills or stalls the disks of a minority with the leader, or fills all disks.
    pub fn check_sickness(&mut self) -> Checked {
        let voters = usize::from(self.options.voters);
        let leader = self.leader(GROUP);
        self.require(leader.is_some(), "a cluster without faults has a leader")?;
        let minority = (0..voters / 2).map(|offset| (leader.unwrap_or(0) + offset) % voters);
        let minority = Vec::from_iter(minority);
        match self.chance.below(3) {
            0 => self.check_all_full(voters),
            1 => {
                minority.iter().for_each(|place| self.exhaust_disk(*place));
                self.check_writes(&minority)
            }
            _ => {
                let until = self.now + HANDOVER_MAX + 3 * WINDOW;
                minority.iter().for_each(|place| self.machines[*place].stalled_until = until);
                self.check_writes(&minority)
            }
        }
    }

    fn check_writes(&mut self, sick: &[Place]) -> Checked {
        self.run_for(HANDOVER_MAX)?;
        for _ in 0..2 {
            let before = self.test.checks.ledger().end();
            self.run_for(WINDOW)?;
            self.require(self.test.checks.ledger().end() > before, WRITES)?;
        }
        self.require(self.leader(GROUP).is_some_and(|leader| !sick.contains(&leader)), WRITES)
    }

    /// The logs fill up one after another, so each voter may still lead once.
    fn check_all_full(&mut self, voters: usize) -> Checked {
        let before = self.test.checks.elections();
        self.places(GROUP).for_each(|place| self.exhaust_disk(place));
        self.run_for(2 * HANDOVER_MAX)?;
        let elections = self.test.checks.elections() - before;
        self.require(elections < voters, "leadership does not circle")?;
        self.require(self.nodes().any(Node::is_ready), "full disks leave a leader for the reads")
    }
}
