//! Faults of machines and clocks. [`super::requests`] injects the faults of requests.

use super::world::{Event, World};
use crate::world::machine::Input;
use crate::world::network::Place;
use crate::world::queue::{MILLISECOND, Time};

impl World {
    pub fn begin_faults(&mut self) {
        self.is_healed = false;
        (0..self.machines.len()).for_each(|place| self.skew_clock(place));
        self.schedule_fault();
    }

    /// Ends all faults. Machines that are down, paused or isolated soon return by themselves.
    pub fn heal(&mut self) {
        self.is_healed = true;
        self.machines.iter_mut().for_each(|machine| machine.clock.wall_offset_ms = 0);
    }

    fn schedule_fault(&mut self) {
        if let Some(mean) = self.options.faults.every {
            let delay = self.chance.wait(mean);
            self.after(delay, Event::Fault);
        }
    }

    pub fn inject_fault(&mut self) {
        if self.is_healed {
            return;
        }
        self.schedule_fault();
        self.tally.faults += 1;
        let any = self.chance.below(self.machines.len());
        let group = self.groups[any];
        let place = self.leader(group).filter(|_| self.chance.happens(0.6)).unwrap_or(any);
        let duration = self.chance.magnitude(5, 2000) * MILLISECOND;
        match self.chance.below(8) {
            0..3 => self.crash(place, duration),
            3 => self.places(group).for_each(|place| self.crash(place, duration)),
            4 => {
                self.note(place, || format!("pauses for {duration} ns"));
                self.machines[place].paused_until = self.now + duration;
            }
            5 => {
                self.note(place, || format!("is isolated for {duration} ns"));
                self.isolated_until[place] = self.now + duration;
            }
            6 => self.give(self.life(place), Input::Transfer(None)),
            _ => self.skew_clock(place),
        }
    }

    fn skew_clock(&mut self, place: Place) {
        let skew_ms = self.options.faults.skew_ms;
        let offset = self.chance.between(0, 2 * skew_ms).cast_signed() - skew_ms.cast_signed();
        self.machines[place].clock.wall_offset_ms = offset;
        self.note(place, || format!("has a clock error of {offset} ms"));
    }

    pub fn is_isolated(&self, place: Place) -> bool {
        self.isolated_until[place] > self.now
    }

    /// Returns the duration of a message between two members. It is constant for each pair, so
    /// that their messages stay in order.
    pub fn peer_latency(&self, from: Place, to: Place) -> Time {
        self.options.delay / 2 * (1 + (from + to) as Time % 3)
    }
}
