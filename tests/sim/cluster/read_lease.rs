//! The read lease, with the faults that threaten it: while a leader holds it, no successor exists.

use std::time::Duration;

use kvorum_core::{Node, Now};

use super::options::Options;
use super::{Event, GROUP, World};
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, SECOND, Time};
use crate::world::{Checked, Death, Input, Life, Place};

/// The seeds from this one on have a read lease.
pub const LEASE_SEEDS: u64 = 1 << 38;

/// The drift of a clock that the lease tolerates, in thousandths.
const DRIFT_MAX: u64 = 50;

/// The messages to a suspended leader are delayed from this long before until this long after.
const MARGIN: Time = 30 * MILLISECOND;

/// A step of a fault.
pub enum LeaseEvent {
    /// The next fault begins.
    Fault,
    /// The machine of this process is cut off and suspended for so long.
    Suspend(Life, Time),
    /// The machine of this process was suspended for so long.
    Resume(Life, Time),
}

impl Options {
    /// Enables the lease. The other faults remain.
    pub fn prepare_read_lease(&mut self, chance: &mut Chance) {
        (self.voters, self.holds_version) = (chance.one_of(&[2, 3, 3, 3, 5]), false);
        self.read_lease = Some(self.election_timeout * chance.one_of(&[1, 2, 3, 6]) / 3);
        self.faults.drift = self.faults.drift.min(DRIFT_MAX);
    }
}

impl World {
    /// Returns the setting of a process that starts. Some members have a shorter lease, or none.
    pub fn read_lease_of(&self, place: Place) -> Option<Duration> {
        let lease = self.options.read_lease?;
        match (place, self.options.clients.count % 4) {
            (0, 0) => None,
            (0, 1) => Some(lease / 2),
            _ => Some(lease),
        }
    }

    pub fn handle_lease_event(&mut self, event: &LeaseEvent) {
        match *event {
            LeaseEvent::Suspend(life, _) | LeaseEvent::Resume(life, _) if !self.is_alive(life) => {}
            LeaseEvent::Suspend(life @ (place, _), time) => {
                self.note_node(place, || format!("is suspended for {time} ns"));
                self.network.isolated_until[place] = self.now + time + 100 * MILLISECOND;
                let machine = &mut self.machines[place];
                machine.paused_until = machine.paused_until.max(self.now + time + 1);
                self.after(time, Event::Lease(LeaseEvent::Resume(life, time)));
            }
            LeaseEvent::Resume((place, _), time) => {
                let machine = &mut self.machines[place];
                machine.clock.suspended += time;
                machine.requests.waiting.values_mut().for_each(|deadline| *deadline += time);
                self.probe(place, true);
            }
            LeaseEvent::Fault if self.now + 5 * SECOND > self.options.fault_duration => {}
            LeaseEvent::Fault => {
                let delay = self.chance.between(2 * SECOND, 4 * SECOND);
                self.after(delay, Event::Lease(LeaseEvent::Fault));
                self.leader(GROUP).into_iter().for_each(|leader| self.threaten_lease(leader));
            }
        }
    }

    /// Cuts the leader off in a way that lets the other members elect a successor early.
    fn threaten_lease(&mut self, leader: Place) {
        let duration = self.chance.between(500 * MILLISECOND, 1900 * MILLISECOND);
        if self.chance.happens(0.3) {
            // The acknowledgements of this write arrive after a read that must see the successor.
            self.probe(leader, false);
            for peer in self.places(GROUP) {
                self.network.clog(peer, leader, self.now + duration + 2 * MARGIN);
            }
            return self
                .after(MARGIN, Event::Lease(LeaseEvent::Suspend(self.life(leader), duration)));
        }
        self.network.isolated_until[leader] = self.now + duration + 100 * MILLISECOND;
        self.note_node(leader, || "is behind a firewall that refuses connections".to_owned());
        for peer in self.places(GROUP).filter(|peer| *peer != leader) {
            if self.machines[peer].is_up() && self.chance.happens(0.3) {
                self.kill(peer, Death::Process, MILLISECOND);
            } else {
                self.give(peer, Input::Lost(self.machines[leader].id));
            }
        }
    }

    pub fn check_read_lease(&self, place: Place, node: &Node, now: &Now) -> Checked {
        let last = self.test.checks.last_elected_term();
        let is_safe = last <= node.raft().term() || !node.raft().leadership().holds_lease(now);
        let what = format_args!("term {last} has a leader");
        self.machines[place].ensure(is_safe, "a leader with a read lease has no successor", what)
    }
}
