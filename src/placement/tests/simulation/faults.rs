//! A random history: faults and requests, a recovery, and then requests that must complete.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kvorum_placement::{Goal, Machine, Policy, Request, Stage, State, Step};
use kvorum_protocol::Change;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::checks;
use crate::world::{Bug, GIB, World, host_of, machine, policy};

pub struct History {
    pub world: World,
    random: StdRng,
    policy: Policy,
    zones: u32,
}

/// Returns the violated property, if any, with the last placement.
pub fn run(seed: u64, bug: Bug) -> Result<(), String> {
    let mut history = History::new(seed);
    history.world.bug = bug;
    let result = catch_unwind(AssertUnwindSafe(|| {
        history.disturb(100);
        history.recover();
        history.complete_requests();
        history.recover();
    }));
    result.map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref().copied()).unwrap();
        format!("seed {seed}: {text}\n{:?}", history.world.store.placement)
    })
}

fn random_policy(random: &mut StdRng, groups: u32) -> Policy {
    Policy {
        leader_zone: random.random_bool(0.3).then(|| "0".to_owned()),
        repair_after_ms: random.random_bool(0.5).then(|| random.random_range(4000..16_000)),
        spreads_leaders: random.random_bool(0.9),
        ..policy(groups, [1, 2, 3, 3, 3, 4, 5][random.random_range(0..7)])
    }
}

impl History {
    pub fn new(seed: u64) -> History {
        let mut random = StdRng::seed_from_u64(!seed);
        let (groups, zones) = (random.random_range(1..12), random.random_range(1..5));
        let (policy, ids) = (random_policy(&mut random, groups), 1..random.random_range(2..9));
        let machines = ids.map(|id| machine(id, random.random_range(0..zones), &policy));
        let mut world = World::new(seed, machines);
        world.trouble = random.random_range(0.0..0.4);
        History { world, random, policy, zones }
    }

    fn any_machine(&mut self) -> u32 {
        self.world.store.placement.machines.iter().choose(&mut self.random).unwrap().id
    }

    pub fn any_request(&mut self) -> Request {
        let (id, unused) = (self.any_machine(), self.world.store.hosts.keys().max().unwrap() + 1);
        let new = machine(unused, self.random.random_range(0..self.zones), &self.policy);
        match self.random.random_range(0..8) {
            0 => Request::Add(new),
            1 => Request::Remove(vec![id]),
            2 => Request::Remove(vec![id, self.any_machine()]),
            3 => Request::Replace(id, Some(new)),
            4 => Request::Replace(id, None),
            5 => Request::Drain(id),
            _ => Request::Resume(id),
        }
    }

    pub fn disturb(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.world.tick();
            let (id, request) = (self.any_machine(), self.any_request());
            let History { world, random, policy, .. } = self;
            match random.random_range(0..40) {
                0..3 => world.host(id).is_up = false,
                3..13 => {
                    let (current_at, host) =
                        (world.now + random.random_range(0..4), world.host(id));
                    host.is_up = true;
                    host.settings.policy = policy.clone();
                    host.data.values_mut().for_each(|it| it.current_at = current_at);
                }
                13..20 => _ = world.request(&request),
                20 => self.lose_disk(id),
                21..24 => {
                    let (key, raft) = world.store.rafts.iter().choose(random).unwrap();
                    let node = raft.members.members().iter().choose(random).unwrap().id;
                    world.take(*key, Step::Change(Change::Remove(node), raft.index));
                }
                24 => world.host(id).settings.capacity = Some(random.random_range(0..12 * GIB)),
                25 | 26 => {
                    let bytes = world.store.bytes.values_mut().choose(random).unwrap();
                    *bytes = (4 * GIB) >> random.random_range(0..8);
                }
                27 => {
                    let groups = policy.groups + random.random_range(0..3);
                    *policy = random_policy(random, groups);
                    let hosts = world.store.hosts.values_mut().filter(|_| random.random_bool(0.9));
                    hosts.for_each(|it| it.settings.policy = policy.clone());
                }
                _ => {}
            }
        }
    }

    /// Empties a machine, unless a group would need a backup afterwards.
    fn lose_disk(&mut self, id: u32) {
        let store = &self.world.store;
        let mut rafts = store.rafts.iter().filter(|((number, created), _)| {
            store.placement.group(*number).is_some_and(|it| it.created == *created)
        });
        let survives = rafts.all(|(key, raft)| {
            let others = raft.members.voters().filter(|it| host_of(it) != id);
            let intact = others.filter(|it| store.replica(*key, it).is_some());
            checks::has_majority(&raft.members, &intact.map(|it| it.id).collect())
        });
        if survives && store.placement.policy.is_some() {
            let host = self.world.host(id);
            host.saved = Default::default();
            host.data = Default::default();
        }
    }

    /// Starts all machines, follows the advice in their logs, and resumes them.
    fn recover(&mut self) {
        let world = &mut self.world;
        for host in world.store.hosts.values_mut() {
            host.is_up = true;
            host.settings.policy = self.policy.clone();
        }
        world.settle();
        let placement = world.store.placement.clone();
        // A machine that is still leaving is resumed first, because it can block other requests.
        for machine in placement.machines.iter().filter(|it| it.state() == State::Leaving) {
            world.request(&Request::Resume(machine.id)).unwrap();
        }
        for machine in &placement.machines {
            let host = world.host(machine.id);
            let has_lost_data = placement.members_on(machine.id).any(|(group, it)| {
                it.stage() == Stage::Started
                    && it.goal() != Goal::Leaving
                    && !host.data.contains_key(&group.number)
            });
            if has_lost_data || host.saved.is_none() {
                world.request(&Request::Replace(machine.id, None)).unwrap();
            } else if machine.state() == State::Drained {
                world.request(&Request::Resume(machine.id)).unwrap();
            }
        }
        world.settle();
        checks::settled(world);
    }

    /// Makes overlapping requests, sometimes with a dead machine. Steps still fail and are late.
    fn complete_requests(&mut self) {
        let id = self.any_machine();
        self.world.settle();
        self.world.host(id).is_up = self.random.random();
        let mut last = None;
        for _ in 0..3 {
            let request = self.any_request();
            if self.world.request(&request).is_ok() {
                if let Request::Replace(id, None) = request {
                    self.world.host(id).is_up = true;
                }
                last = Some(request);
            }
            self.world.tick();
        }
        self.world.settle();
        let (placement, survey) = self.world.observe();
        let is_pending = |it: &Machine| it.state() == State::Leaving || it.directory.is_none();
        assert!(!placement.machines.iter().any(is_pending), "a request does not complete");
        if let Some(Request::Drain(id)) = last {
            assert!(placement.groups.iter().all(|it| survey.leader(it) != Some(id)), "not drained");
            self.world.host(id).is_up = false;
            assert_eq!(self.world.observe().1.reports.len(), survey.reports.len(), "not drained");
        }
        // A command that is run again after its completion changes nothing either.
        if let Some(
            request @ (Request::Add(_) | Request::Remove(_) | Request::Replace(_, Some(_))),
        ) = last
        {
            self.world.request(&request).unwrap();
            assert_eq!(self.world.store.placement, placement);
        }
    }
}
