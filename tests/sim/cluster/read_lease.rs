//! The read lease, with the faults that threaten it: while a leader holds it, no successor exists.
//! While a member has a grant, no successor exists either, and it has every committed entry.

use std::time::Duration;

use kvorum_core::{Node, Now};
use kvorum_protocol::{LogIndex, Term};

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

/// A link that drops longer frames passes those of a grant, and no entries.
const CONTROL_FRAME_BYTES_MAX: usize = 64;

/// A holder may delay an entry for 200 ms. Clocks drift, and turns take time.
const HOLD_MAX: Time = 300 * MILLISECOND;

/// A step of a fault.
pub enum LeaseEvent {
    /// The next fault begins.
    Fault,
    /// The machine of this process is cut off and suspended for so long.
    Suspend(Life, Time),
    /// The machine of this process was suspended for so long.
    Resume(Life, Time),
    /// This member has received no entries from this leader for a moment.
    Starved(Place, Place),
    /// The leader of this term has sent that member this entry [`HOLD_MAX`] ago.
    Overdue(Place, Place, Term, LogIndex),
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

    pub fn handle_lease_event(&mut self, event: &LeaseEvent) -> Checked {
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
                match self.leader(GROUP) {
                    Some(leader) if self.chance.happens(0.4) => self.threaten_grant(leader),
                    Some(leader) => self.threaten_lease(leader),
                    None => {}
                }
            }
            LeaseEvent::Starved(place, leader) => {
                let raft = self.node(leader).filter(|it| it.leads()).map(Node::raft);
                let (term, last) =
                    raft.map(|it| (it.term(), it.log().end().index)).unwrap_or_default();
                self.after(HOLD_MAX, Event::Lease(LeaseEvent::Overdue(place, leader, term, last)));
            }
            LeaseEvent::Overdue(place, leader, term, index) => {
                self.network.limit_frames(leader, place, None);
                let raft = self.node(place).map(Node::raft).filter(|it| it.term() == term);
                let coverage = raft.and_then(|it| it.coverage(&self.clocks_of(place)));
                let is_live = coverage.is_none_or(|it| it.received >= index);
                let what = format_args!("it lacks entry {index}");
                self.machines[place].ensure(is_live, "a holder delays a write briefly", what)?;
            }
        }
        Ok(())
    }

    /// Keeps entries from a holder, while the others can commit them.
    fn threaten_grant(&mut self, leader: Place) {
        let has_grant = |place: &Place| {
            self.node(*place)
                .is_some_and(|it| it.raft().coverage(&self.clocks_of(*place)).is_some())
        };
        let holders = Vec::from_iter(self.places(GROUP).filter(has_grant));
        if holders.is_empty() {
            return;
        }
        let holder = self.chance.one_of(&holders);
        let duration = self.chance.between(200 * MILLISECOND, 900 * MILLISECOND);
        match self.chance.below(4) {
            0 => self.after(0, Event::Lease(LeaseEvent::Suspend(self.life(holder), duration))),
            1 => {
                self.note_node(holder, || "misses a transfer".to_owned());
                self.network.clog(leader, holder, self.now + duration);
                self.give(leader, Input::Transfer(None));
            }
            _ => {
                self.note_node(holder, || "receives no entries".to_owned());
                self.network.limit_frames(leader, holder, Some(CONTROL_FRAME_BYTES_MAX));
                self.after(MARGIN, Event::Lease(LeaseEvent::Starved(holder, leader)));
            }
        }
        let writer = self.chance.below(self.machines.len());
        self.probe(if writer == holder { leader } else { writer }, false);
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

    /// Checks all grants during the turn of `node`, since a holder that is cut off has few turns.
    pub fn check_grants(&self, turn: Place, node: &Node, now: &Now) -> Checked {
        if self.options.read_lease.is_none() {
            return Ok(());
        }
        let others = self.places(GROUP).filter(|place| *place != turn);
        let others = others.filter_map(|it| Some((it, self.node(it)?, self.clocks_of(it))));
        let (last, committed) =
            (self.test.checks.last_elected_term(), self.test.checks.ledger().end());
        for (place, node, now) in others.chain([(turn, node, *now)]) {
            let Some(coverage) = node.raft().coverage(&now) else { continue };
            let (machine, what) = (&self.machines[place], format_args!("term {last} has a leader"));
            machine.ensure(last <= node.raft().term(), "a grant excludes a later leader", what)?;
            let what = format_args!("it has {}, and {committed} is committed", coverage.received);
            machine.ensure(coverage.received >= committed, "a holder has all commits", what)?;
        }
        Ok(())
    }

    fn clocks_of(&self, place: Place) -> Now {
        self.machines[place].clock.now(self.now)
    }

    pub fn check_read_lease(&self, place: Place, node: &Node, now: &Now) -> Checked {
        let last = self.test.checks.last_elected_term();
        let is_safe = last <= node.raft().term() || !node.raft().leadership().holds_lease(now);
        let what = format_args!("term {last} has a leader");
        self.machines[place].ensure(is_safe, "a leader with a read lease has no successor", what)
    }
}
