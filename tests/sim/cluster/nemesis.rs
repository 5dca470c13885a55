//! The fault injection schedule.

use kvorum_core::{Node, Now};
use kvorum_protocol::{Change, MemberList, Role};

use super::{Event, GROUP, World};
use crate::memory_disk::{Failure, Loss};
use crate::world::chance::Chance;
use crate::world::requests::OPERATOR;
use crate::world::time::{MILLISECOND, SECOND};
use crate::world::{Death, Input, Place, id_of, member, place_of};

/// Logs here are short.
pub const PROMOTION_LAG_MAX: u64 = 20;

/// A class of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash,
    Pause,
    Partition,
    Clog,
    Reset,
    WallJump,
    DiskError,
    FullDisk,
    Transfer,
    Damage,
    Members,
}

use Fault::{
    Clog, Crash, Damage, DiskError, FullDisk, Members, Partition, Pause, Reset, Transfer, WallJump,
};

/// How far a wrong clock is off: by up to an hour, or by up to a day.
pub fn wrong_clock_ms(chance: &mut Chance) -> i64 {
    let hours = chance.one_of(&[1.0, 1.0, 24.0]) * chance.fraction(-1.0, 1.0);
    #[allow(clippy::cast_possible_truncation)]
    let ms = (hours * 3_600_000.0) as i64;
    ms
}

impl World {
    pub fn start_faults(&mut self) {
        for fault in [
            Crash, Pause, Partition, Clog, Reset, WallJump, DiskError, FullDisk, Transfer, Damage,
            Members,
        ] {
            self.schedule_fault(fault);
        }
    }

    fn schedule_fault(&mut self, fault: Fault) {
        let faults = &self.options.faults;
        let every = match fault {
            Crash => faults.crash.as_ref().map(|crash| crash.every),
            Pause => faults.pause,
            Partition => faults.partition,
            Clog => faults.clog,
            Reset => faults.reset,
            WallJump => faults.wall_jump,
            DiskError => faults.disk_error,
            FullDisk => faults.full_disk,
            Transfer => faults.transfer,
            Damage => faults.damage,
            Members => faults.members,
        };
        if let Some(every) = every {
            let delay = self.chance.wait(every);
            if self.now + delay < self.options.fault_duration {
                self.after(delay, Event::Fault(fault));
            }
        }
    }

    pub fn inject_fault(&mut self, fault: Fault) {
        self.schedule_fault(fault);
        self.tally.faults += 1;
        let place = self.victim();
        match fault {
            Crash => self.crash(place),
            Pause => self.pause(place),
            Partition => self.partition(),
            Clog => self.clog(),
            Reset => self.reset(),
            WallJump => {
                let ms = wrong_clock_ms(&mut self.chance);
                self.note_node(place, || format!("wall clock is off by {ms} ms"));
                self.machines[place].clock.wall_offset_ms = ms;
            }
            DiskError => self.fail_disk(place),
            FullDisk if self.chance.happens(0.5) => self.machines[place].fills_at_roll = true,
            FullDisk => self.fill_disk(place),
            Transfer => {
                let to = id_of(self.chance.below(self.machines.len()));
                let to = self.chance.happens(0.5).then_some(to);
                self.give(place, Input::Transfer(to));
            }
            Damage => self.damage(place),
            Members => self.ask_for_change(place),
        }
    }

    /// Draws a machine, with a bias towards the leader, because most invariants concern leaders.
    fn victim(&mut self) -> Place {
        let any = self.chance.below(self.machines.len());
        let hits_leader = self.chance.happens(0.4);
        let is_ready = |place: &Place| self.node(*place).is_some_and(Node::is_ready);
        self.places(GROUP).find(is_ready).filter(|_| hits_leader).unwrap_or(any)
    }

    fn other_machine(&mut self, than: Place) -> Option<Place> {
        let nodes = self.machines.len();
        (nodes > 1).then(|| (than + 1 + self.chance.below(nodes - 1)) % nodes)
    }

    // Processes

    fn crash(&mut self, place: Place) {
        let crashes = self.options.faults.crash.clone().expect("there are crashes");
        let victims: Vec<Place> = if self.chance.happens(crashes.all_share) {
            (0..self.machines.len()).collect()
        } else if self.chance.happens(0.2) {
            (0..self.machines.len()).filter(|_| self.chance.happens(0.5)).collect()
        } else {
            vec![place]
        };
        // All victims fail in the same way.
        let is_power = self.chance.happens(crashes.power_share);
        for place in victims {
            let down = self.chance.wait(crashes.down);
            if !self.machines[place].is_up() {
                continue;
            }
            if is_power && self.chance.happens(0.3) {
                // The power fails during a later disk operation.
                let at = self.chance.between(1, 6);
                self.note_node(place, || format!("loses power at disk operation {at}"));
                self.machines[place].disk.crash_at(at);
                self.machines[place].is_doomed = true;
                continue;
            }
            let death = match is_power {
                true => Death::Power(self.chance.one_of(&Loss::EACH)),
                false => Death::Process,
            };
            self.kill(place, death, down);
        }
    }

    fn pause(&mut self, place: Place) {
        let pause = self.chance.wait(SECOND).min(10 * SECOND);
        self.note_node(place, || format!("is stopped for {} ms", pause / MILLISECOND));
        let machine = &mut self.machines[place];
        machine.paused_until = machine.paused_until.max(self.now + pause);
    }

    // The network

    fn partition(&mut self) {
        let nodes = self.machines.len();
        let Some(other) = self.other_machine(0) else { return };
        self.network.mend();
        let shape = self.chance.weighted(&[(3, 0), (2, 1), (1, 2), (1, 3)]);
        let (name, alone): (_, Vec<Place>) = match shape {
            0 => ("isolates", vec![self.victim()]),
            1 => ("divides", (0..nodes).filter(|_| self.chance.happens(0.5)).collect()),
            2 => ("leaves a ring", Vec::new()),
            _ => ("cuts one pair", vec![0, other]),
        };
        let one_way = self.chance.one_of(&[None, None, Some(true), Some(false)]);
        for from in 0..nodes {
            for to in 0..nodes {
                let outward = match shape {
                    0 | 1 if alone.contains(&from) != alone.contains(&to) => alone.contains(&from),
                    2 if !(from + 1 == to || to + 1 == from || from.abs_diff(to) == nodes - 1) => {
                        from < to
                    }
                    3 if alone.contains(&from) && alone.contains(&to) => from < to,
                    _ => continue,
                };
                if from != to && one_way.is_none_or(|way| way == outward) {
                    self.network.cut(from, to);
                }
            }
        }
        self.note("net", || format!("{name} {alone:?} (from 0), one way: {one_way:?}"));
        self.test.partitions += 1;
        let delay = self.chance.wait(2 * SECOND);
        self.after(delay, Event::Mend(self.test.partitions));
    }

    fn clog(&mut self) {
        let from = self.victim();
        let Some(to) = self.other_machine(from) else { return };
        let clog = self.chance.between(0, 5 * SECOND);
        self.note("net", || format!("n{} -> n{} is stuck {clog} ns", from + 1, to + 1));
        self.network.clog(from, to, self.now + clog);
    }

    fn reset(&mut self) {
        let one = self.victim();
        let Some(other) = self.other_machine(one) else { return };
        self.note("net", || format!("n{} - n{} is reset", one + 1, other + 1));
        self.reconnect(one, other);
    }

    // Membership

    /// Sends one or two membership changes to a node in the leader role.
    fn ask_for_change(&mut self, any: Place) {
        let leads = |place: &Place| self.node(*place).is_some_and(Node::leads);
        let leaders: Vec<Place> = (0..self.machines.len()).filter(leads).collect();
        let place = match leaders[..] {
            [] => any,
            _ => leaders[self.chance.below(leaders.len())],
        };
        let count = self.chance.one_of(&[1, 1, 2]);
        for _ in 0..count {
            let Some(change) = self.some_change(place) else { return };
            self.test.frontends[place].changes.push(change);
            self.wake(place);
        }
    }

    /// Draws a plausible change of a node's member list.
    fn some_change(&mut self, place: Place) -> Option<Change> {
        let list = self.node(place)?.members().clone();
        let is_new =
            |place: &Place| list.get(id_of(*place)).is_none() && !list.is_retired(id_of(*place));
        let new: Vec<Place> = (0..self.machines.len()).filter(is_new).collect();
        let learners: Vec<_> = list.learners().map(|member| member.id).collect();
        let voters: Vec<_> = list.voters().map(|member| member.id).collect();
        let all: Vec<_> = list.members().iter().map(|member| member.id).collect();
        let kind = self.chance.weighted(&[(3, 0), (4, 1), (1, 2), (2, 3), (1, 4)]);
        Some(match kind {
            0 if !new.is_empty() => {
                Change::Add(member(GROUP, id_of(self.chance.one_of(&new)), Role::Learner))
            }
            1 if !learners.is_empty() => Change::Promote(self.chance.one_of(&learners)),
            2 => Change::Demote(self.chance.one_of(&voters)),
            3 => Change::Remove(self.chance.one_of(&all)),
            // The leader, most often.
            _ => Change::Remove(id_of(place)),
        })
    }

    /// Passes a membership change to the core.
    pub fn change_members(&mut self, place: Place, core: &mut Node, now: &Now, change: &Change) {
        // An operator does not choose voters whose damaged disks would prevent a quorum.
        if core.members().changed(change).is_ok_and(|list| !self.is_sound(&list, None)) {
            return self.note_node(place, || format!("is not asked to {change}"));
        }
        let (to, end) = (OPERATOR.reply_to(0), core.status().last);
        let begun = core.change_members(now, to, change, None, None);
        self.note_node(place, || format!("is asked to {change}: {begun:?}"));
        if begun.is_ok() {
            self.test.checks.accepts_change(place, end);
        }
        if let (Ok(_), Change::Add(member)) = (begun, change) {
            let place = place_of(member.id);
            self.machines[place].is_out = false;
            let delay = self.chance.between(0, 1000) * MILLISECOND;
            self.start_after(place, delay);
        }
    }

    // Disks

    fn fail_disk(&mut self, place: Place) {
        let machine = &mut self.machines[place];
        if machine.is_doomed || !machine.is_up() {
            return;
        }
        let at = self.chance.between(1, 6);
        let how = self.chance.one_of(&[Failure::Io, Failure::Io, Failure::Short]);
        machine.disk.fail_at(at, how);
        machine.is_doomed = true;
        self.note_node(place, || format!("disk operation {at} will fail: {how:?}"));
    }

    /// Whether a majority of the voters of a list has sound disks, even without the disk of this
    /// machine.
    pub fn is_sound(&self, list: &MemberList, without: Option<Place>) -> bool {
        let lacks = |place: Place| {
            self.machines[place].is_damaged || self.test.checks.lacks_former_end(place)
        };
        let is_bad = |place: Place| lacks(place) || without == Some(place);
        let bad = list.voters().filter(|voter| is_bad(place_of(voter.id))).count();
        2 * bad < list.voters().count()
    }

    /// A sector of a minority's disks goes bad while the node is down.
    fn damage(&mut self, place: Place) {
        if self.may_be_damaged(place) && !self.machines[place].is_damaged {
            self.damage_log(place, 0);
        }
    }

    /// Whether all lists that may be in force would have a majority without this machine.
    fn may_be_damaged(&self, place: Place) -> bool {
        let alive = (0..self.machines.len()).filter(|place| !self.machines[*place].is_out);
        let committed = self.test.checks.ledger().members().unwrap_or(self.first_members(GROUP));
        let mut lists = self.test.checks.lists_in(alive).chain([committed]);
        lists.all(|list| self.is_sound(list, Some(place)))
    }
}
