//! The operator builds the store and plans moves, with the steps that `kvorum shard` sends. At the
//! end, it waits until the store has settled by itself.

use std::rc::Rc;

use kvorum_core::Node;
use kvorum_core::shards::Extension;
use kvorum_protocol::Op;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{LEASES, USERS};
use kvorum_protocol::shards::{
    Envelope, Invitation, Map, Message as _, Move, MoveState, Plan, ROOT, Record, Step,
};

use super::contents::slot_of;
use super::options::{Moment, Scenario};
use super::requests::{Request, Response, Sender};
use super::store::World;
use super::workload::{LIBRARY, Operation, SCRIPT, TAGS, encode_call};
use crate::world::time::{MILLISECOND, Time};
use crate::world::{Checked, ensure};

pub const STORE: u64 = 0x5707e;

const MOVES_END: &str = "every move ends by itself";

/// Returns the contents of a bulk string.
pub fn bulk(reply: &[u8]) -> &[u8] {
    let string = reply.strip_prefix(b"$").and_then(|it| it.splitn(2, |byte| *byte == b'\n').nth(1));
    let string = string.and_then(|string| string.strip_suffix(b"\r\n"));
    string.unwrap_or_else(|| panic!("expected a string: {}", reply.escape_ascii()))
}

impl World {
    pub fn run_scenario(&mut self) -> Checked {
        self.call(ROOT, &encode_call(0, &["FUNCTION", "LOAD", LIBRARY]))?;
        let digest = self.call(ROOT, &encode_call(0, &["SCRIPT", "LOAD", SCRIPT]))?;
        self.test.workload.script = String::from_utf8_lossy(bulk(&digest)).into_owned();
        self.build_store()?;
        self.begin_faults();
        self.start_clients();
        match self.options.scenario {
            Scenario::Random { duration, cancels } => self.move_at_random(duration, cancels)?,
            Scenario::CrashPoints { moment, cancels } => {
                self.crash_at_each_step(moment, cancels)?
            }
            Scenario::Outage => self.outlast_a_group()?,
            Scenario::Disaster(disaster) => return self.suffer(disaster),
            Scenario::Rebuild(steps) => return self.lose_majorities(steps),
        }
        self.heal();
        self.settle()?;
        let observer = self.test.observer.as_ref().expect("a run is observed");
        self.tally.handovers = observer.handovers;
        observer.check_end()
    }

    /// Sends a command to a group until it gets a reply.
    pub fn call(&mut self, group: u32, call: &[u8]) -> Checked<Vec<u8>> {
        const RULE: &str = "the operator gets a reply";
        let operation = Rc::new(Operation::write(None, Op::Call(Call::written(call))));
        for _ in 0..1000 {
            self.run_until(RULE, |world| world.leader(group).is_some())?;
            let leader = self.leader(group).expect("it was awaited");
            self.send_request(leader, Request::new(Sender::Operator, Rc::clone(&operation)));
            self.run_until(RULE, |world| world.test.requests.for_operator.is_some())?;
            match self.test.requests.for_operator.take() {
                Some(Response::Done(_, reply)) => return Ok(reply),
                _ => self.run_for(20 * MILLISECOND)?,
            }
        }
        ensure(false, RULE, || format!("group {group} refuses {operation}")).map(|()| Vec::new())
    }

    pub fn step(&mut self, group: u32, step: Step) -> Checked<Vec<u8>> {
        self.call(group, &Envelope::new(STORE, group, step).encode_call(&[]))
    }

    /// Makes the groups a store, and waits until all have the same map.
    pub fn build_store(&mut self) -> Checked {
        let map = Map::new(STORE, self.description(ROOT));
        for group in self.groups().skip(1) {
            let root = Invitation { map: map.clone(), secret: "secret".repeat(8) };
            let reply = self.step(ROOT, Step::Reserve(root))?;
            let invitation = Invitation::decode(bulk(&reply)).expect("an invitation");
            assert_eq!(invitation.map.own, group);
            let reply = self.step(group, Step::Join(invitation))?;
            assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
        }
        self.run_until("all maps agree", World::do_maps_agree)
    }

    /// Returns the root's record, as its leader has it.
    pub fn root(&self) -> Option<&Record> {
        self.node(self.leader(ROOT)?).filter(|node| node.is_ready())?.store().slots.record()
    }

    fn has_open_moves(&self) -> bool {
        self.root().is_none_or(|root| root.schedule.moves.iter().any(Move::is_open))
    }

    /// Waits until the only open moves are cancelled ones.
    pub fn wait_for_active_moves(&mut self) -> Checked {
        let is_active = |it: &Move| matches!(it.state(), MoveState::Waiting | MoveState::Running);
        let is_idle = |root: &Record| !root.schedule.moves.iter().any(is_active);
        self.run_until(MOVES_END, |world| world.root().is_some_and(is_idle))
    }

    /// Plans a move of each tag, together with the slots around it. `target` maps the owner to the
    /// next owner. Returns the number of the last move.
    pub fn plan(&mut self, tags: &[usize], target: impl Fn(u32) -> u32) -> Checked<u64> {
        self.wait_for_active_moves()?;
        let (root, mut moves) = (self.root().expect("it was awaited"), Vec::<Move>::new());
        for slot in tags.iter().map(|tag| TAGS[*tag].slot) {
            let (source, slots) = (root.map.owner(slot), slot - 2..slot + 2);
            match moves.iter_mut().find(|other| other.source == source) {
                Some(other) => other.slots = other.slots.iter().chain(slots).collect(),
                None => {
                    let (target, slots) = (target(source), slots.collect());
                    moves.push(Move { source, target, slots, ..Move::default() });
                }
            }
        }
        let base = root.schedule.last_move;
        let last = base + moves.len() as u64;
        self.step(ROOT, Step::Plan(Plan { base, moves }))?;
        Ok(last)
    }

    fn move_at_random(&mut self, duration: Time, cancels: f64) -> Checked {
        let (end, mut cancelled) = (self.now + duration, 0);
        while self.now < end {
            let pause = self.chance.wait(100 * MILLISECOND);
            self.run_for(pause)?;
            if self.has_open_moves() {
                continue;
            }
            self.check_failures(cancelled)?;
            let tags: Vec<_> = (0..TAGS.len()).filter(|_| self.chance.happens(0.6)).collect();
            let distance = self.chance.one_of(&[0, 1]);
            let last = self.plan(&tags, |owner| (owner + distance) % 3 + 1)?;
            if self.chance.happens(cancels) {
                let pause = self.chance.magnitude(1, 300) * MILLISECOND;
                self.run_for(pause)?;
                self.step(ROOT, Step::Cancel(last))?;
                cancelled = last;
            }
        }
        Ok(())
    }

    /// Checks that only a cancellation or the memory limit has made a move of the last plan fail.
    pub fn check_failures(&self, cancelled: u64) -> Checked {
        let moves = &self.root().expect("the root has a leader").schedule.moves;
        let limited = self.options.memory_max.map(|(group, _)| group);
        let mut failed = moves.iter().filter(|it| it.state() == MoveState::Failed);
        let failed = failed.find(|it| it.number > cancelled && limited != Some(it.target));
        ensure(failed.is_none(), "no move fails without a cause", || format!("{failed:?}"))
    }

    /// Moves one slot around all groups, so that the root is the source, the target and neither.
    /// In the nth round, the leader that has the nth step entry of each move crashes.
    fn crash_at_each_step(&mut self, moment: Moment, cancels: bool) -> Checked {
        self.run_for(2000 * MILLISECOND)?;
        for round in 1.. {
            let crashes = self.tally.crashes;
            for _ in 0..3 {
                let steps =
                    self.test.observer.as_ref().expect("a run is observed").steps.at(moment);
                self.test.crash_point = Some((moment, steps + round));
                let last = self.plan(&[0], |owner| owner % 3 + 1)?;
                if cancels {
                    let pause = self.chance.between(0, 30) * MILLISECOND;
                    self.run_for(pause)?;
                    self.step(ROOT, Step::Cancel(last))?;
                }
                self.run_until(MOVES_END, |world| {
                    !world.has_open_moves() && world.do_maps_agree()
                })?;
                self.check_failures(if cancels { last } else { 0 })?;
            }
            if self.tally.crashes == crashes {
                break;
            }
        }
        self.test.crash_point = None;
        Ok(())
    }

    /// Whether all nodes are running, and have the same map with the present leaders.
    pub fn do_maps_agree(&self) -> bool {
        let Some(Record { map: root, .. }) = self.root() else { return false };
        let agrees = |place| {
            let record = self.node(place).and_then(|node| node.store().slots.record());
            record.is_some_and(|it| it.map.claims == root.claims && it.map.groups == root.groups)
        };
        let is_current = |group| {
            let status = self.node(self.leader(group)?)?.status();
            let leader = u32::from(status.leader?.0);
            root.group(group).filter(|it| (it.term, it.leader) == (status.term.0, leader))
        };
        self.groups().all(|group| is_current(group).is_some())
            && (0..self.machines.len()).filter(|place| !self.machines[*place].is_out).all(agrees)
    }

    pub fn settle(&mut self) -> Checked {
        self.run_until("every operation ends", |it| it.test.clients.iter().all(|it| it.is_idle()))?;
        self.run_until(MOVES_END, |world| !world.has_open_moves())?;
        self.run_until("all maps agree", World::do_maps_agree)?;
        self.run_until("an idle store sends no steps", |world| world.test.requests.is_idle())?;
        // Without clients, all leases expire.
        self.wait_for_nodes("no lease or key is left over", |node| {
            let map = &node.store().slots.record().expect("the maps agree").map;
            node.replicated().has_reported_expiry()
                && node.store().table.sample(0).all(|item| {
                    let is_own = |slot| map.owner(slot) == map.own && item.database() != LEASES;
                    slot_of(item).is_none_or(is_own)
                })
        })?;
        let has_rotated = |node: &Node| !node.store().slots.extension().is_rotation_due;
        self.wait_for_nodes("a rotation begins", has_rotated)?;
        let secret = self.root().expect("it has a leader").secret.clone();
        self.wait_for_nodes("no copy, outcome or secret is left over", |node| {
            let Extension { departures, copies, former_secrets, .. } =
                node.store().slots.extension();
            departures.len() + copies.len() + former_secrets.len() == 0
                && node.store().slots.record().is_some_and(|record| record.secret == secret)
                && node.suspension().is_none()
        })?;
        let expected = users(self.node(self.leader(ROOT).expect("it has one")).expect("it runs"));
        self.wait_for_nodes("all groups have the root's users", |node| users(node) == expected)
    }

    /// Waits for a condition that is too expensive to check every millisecond.
    pub fn wait_for_nodes(&mut self, rule: &'static str, holds: impl Fn(&Node) -> bool) -> Checked {
        for _ in 0..60 {
            if self.nodes().all(&holds) {
                break;
            }
            self.run_for(500 * MILLISECOND)?;
        }
        let failing = self.nodes().find(|node| !holds(node));
        ensure(failing.is_none(), rule, || {
            let store = failing.expect("a node fails").store();
            let names = store
                .table
                .sample(0)
                .map(|it| (it.database(), it.key().escape_ascii().to_string()));
            format!("{:?} has {:?}", store.slots.record(), names.collect::<Vec<_>>())
        })
    }
}

fn users(node: &Node) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut users = Vec::new();
    node.store()
        .database(USERS)
        .each(|item| users.push((item.key().to_vec(), item.value().to_vec())));
    users.sort_unstable();
    users
}
