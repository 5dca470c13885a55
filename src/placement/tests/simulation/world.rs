//! A model of the groups, the machines' agents and the controllers. It does not use `Forecast`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kvorum_placement::{
    Goal, Group, Machine, Member, Placement, Plan, Policy, Report, Request, Stage, Step, Survey,
    plan,
};
use kvorum_protocol::shards::ROOT;
use kvorum_protocol::{Change, LogIndex, MemberList, NodeId, Role};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::checks;

pub const GIB: u64 = 1 << 30;
const TICK_MS: u64 = 2000;

/// Corrupts the plan for a placement and a survey.
pub type Bug = fn(&mut Plan, &Placement, &Survey);

/// The number of a group, and the attempt to form it.
type Key = (u32, u64);

#[derive(Clone, Debug)]
pub struct Host {
    pub settings: Machine,
    pub is_up: bool,
    pub saved: Option<Rc<Placement>>,
    pub data: BTreeMap<u32, Replica>,
}

#[derive(Clone, Copy, Debug)]
pub struct Replica {
    node: NodeId,
    created: u64,
    /// The tick at which it has caught up.
    pub current_at: u64,
}

#[derive(Clone, Debug)]
pub struct Raft {
    pub members: MemberList,
    pub index: LogIndex,
    pub leader: NodeId,
}

/// The next action of a controller. Rounds overlap, as those of a deposed controller do.
#[derive(Clone)]
enum Action {
    Survey(Rc<Placement>),
    Store(Rc<Placement>, Plan),
    Take(Key, Step),
}

#[derive(Clone)]
pub struct Store {
    pub placement: Rc<Placement>,
    pub hosts: BTreeMap<u32, Host>,
    pub rafts: BTreeMap<Key, Raft>,
    /// The sizes of the groups that have joined the store.
    pub bytes: BTreeMap<u32, u64>,
}

pub struct World {
    pub store: Store,
    pub random: StdRng,
    pub now: u64,
    /// The probability with which each action fails or is late.
    pub trouble: f64,
    pub bug: Bug,
    /// The steps that have succeeded.
    pub taken: Vec<(u32, Step)>,
    down_since: BTreeMap<u32, u64>,
    pending: Vec<(u64, Action)>,
    busy_at: u64,
}

pub fn policy(groups: u32, voters: u32) -> Policy {
    Policy { groups, voters: Some(voters), spreads_leaders: true, ..Policy::default() }
}

pub fn machine(id: u32, zone: u32, policy: &Policy) -> Machine {
    let (client, peer) = (format!("{id}:2000"), format!("{id}:4000"));
    let (zone, policy) = (Some(zone.to_string()), policy.clone());
    Machine { id, client, peer, zone, policy, ..Machine::default() }
}

pub fn host_of(entry: &kvorum_protocol::Member) -> u32 {
    entry.client.split_once(':').unwrap().0.parse().unwrap()
}

impl Host {
    fn new(settings: Machine) -> Host {
        Host { settings, is_up: true, saved: None, data: BTreeMap::new() }
    }
}

impl Raft {
    fn new(members: Vec<kvorum_protocol::Member>) -> Raft {
        let leader = members[0].id;
        Raft { members: MemberList::new(members).unwrap(), index: LogIndex(0), leader }
    }
}

impl Store {
    /// Returns the data of a member, at the address that the member list has for it.
    pub fn replica(&self, key: Key, entry: &kvorum_protocol::Member) -> Option<&Replica> {
        let replica = self.hosts.get(&host_of(entry))?.data.get(&key.0);
        replica.filter(|it| (it.node, it.created) == (entry.id, key.1))
    }

    fn running(&self, key: Key) -> BTreeSet<NodeId> {
        let members = self.rafts[&key].members.members().iter();
        let members = members.filter(|it| self.replica(key, it).is_some());
        members.filter(|it| self.hosts[&host_of(it)].is_up).map(|it| it.id).collect()
    }

    fn has_root(&self) -> bool {
        checks::has_majority(&self.rafts[&(ROOT, 0)].members, &self.running((ROOT, 0)))
    }

    fn replace(&mut self, placement: Placement) {
        if placement != *self.placement {
            self.placement = Rc::new(Placement { version: placement.version + 1, ..placement });
        }
    }
}

impl World {
    /// Starts a root in which the first three machines vote.
    pub fn new(seed: u64, machines: impl IntoIterator<Item = Machine>) -> World {
        let mut placement = Placement::new(1, 0, 3);
        let (mut hosts, mut entries) = (BTreeMap::new(), Vec::new());
        for machine in machines {
            let (id, node) = (machine.id, NodeId(machine.id.try_into().unwrap()));
            let (goal, role) =
                if id <= 3 { (Goal::Voter, Role::Voter) } else { (Goal::Learner, Role::Learner) };
            entries.push(machine.entry(ROOT, node, role));
            placement.groups[0].members.push(Member::new(node, id, goal, Stage::Started));
            placement.put_machine(Machine { directory: Some(node.0.into()), ..machine.clone() });
            let data = [(ROOT, Replica { node, created: 0, current_at: 0 })].into();
            hosts.insert(id, Host { data, ..Host::new(machine) });
        }
        let placement = Rc::new(placement);
        hosts.values_mut().for_each(|host| host.saved = Some(placement.clone()));
        let (rafts, bytes) = ([((ROOT, 0), Raft::new(entries))].into(), [(ROOT, 1 << 20)].into());
        World {
            store: Store { placement, hosts, rafts, bytes },
            random: StdRng::seed_from_u64(seed),
            now: 0,
            trouble: 0.0,
            bug: |_, _, _| {},
            taken: Vec::new(),
            down_since: BTreeMap::new(),
            pending: Vec::new(),
            busy_at: 0,
        }
    }

    pub fn host(&mut self, id: u32) -> &mut Host {
        self.store.hosts.get_mut(&id).unwrap()
    }

    fn fails(&mut self) -> bool {
        self.random.random_bool(self.trouble)
    }

    fn later(&mut self) -> u64 {
        self.now + if self.fails() { self.random.random_range(1..12) } else { 0 }
    }

    fn schedule(&mut self, action: Action) {
        match self.later() {
            at if at == self.now => self.act(action),
            at => self.pending.push((at, action)),
        }
    }

    pub fn tick(&mut self) {
        self.now += 1;
        let has_root = self.store.has_root();
        for id in Vec::from_iter(self.store.hosts.keys().copied()) {
            if self.host(id).is_up && !self.fails() {
                if has_root {
                    self.follow(id);
                }
                self.start_members(id);
            }
        }
        let due = Vec::from_iter(self.pending.extract_if(.., |it| it.0 <= self.now));
        due.into_iter().for_each(|(_, action)| self.act(action));
        self.schedule(Action::Survey(self.store.placement.clone()));
    }

    /// Runs until the controller has been idle for longer than any timeout or delay.
    pub fn settle(&mut self) {
        let (start, trouble) = (self.now, self.trouble);
        self.busy_at = start;
        while self.now < self.busy_at + 13 || !self.pending.is_empty() {
            assert!(self.now < start + 1500, "the plan does not end");
            self.trouble = if self.now < self.busy_at + 3 { trouble } else { 0.0 };
            self.tick();
        }
        self.trouble = trouble;
    }

    /// Registers a machine, deletes its dropped members and saves the placement, as its agent does.
    fn follow(&mut self, id: u32) {
        let Store { placement, hosts, rafts, bytes } = &mut self.store;
        let (next, host) = (placement.clone(), hosts.get_mut(&id).unwrap());
        let Some(record) = next.machine(id) else {
            host.is_up = false;
            return;
        };
        if host.saved.is_none() && record.directory.is_some() {
            return;
        }
        let saved = host.saved.replace(next.clone()).filter(|it| it.version != next.version);
        for (group, member) in saved.iter().flat_map(|it| it.members_on(id)) {
            let successor = next.group(group.number).filter(|it| it.created == group.created);
            if successor.and_then(|it| it.on(id)).is_none_or(|it| it.node != member.node)
                && host.data.remove(&group.number).is_some()
            {
                let is_removed =
                    rafts[&(group.number, group.created)].members.is_retired(member.id());
                let is_empty = successor.is_none() || !bytes.contains_key(&group.number);
                assert!(is_removed || is_empty, "data is deleted before its removal");
            }
        }
        if let Some(root) = host.data.get(&ROOT)
            && next.root().member(root.node).is_some_and(|it| it.goal() != Goal::Leaving)
        {
            let (directory, Machine { state, successor, .. }) = (Some(root.node.0.into()), record);
            let machine = Machine {
                directory,
                state: *state,
                successor: *successor,
                is_learner: record.is_learner,
                ..host.settings.clone()
            };
            if machine != *record {
                let mut next = (*next).clone();
                next.put_machine(machine);
                self.store.replace(next);
            }
        }
    }

    fn start_members(&mut self, id: u32) {
        let Some(saved) = self.host(id).saved.clone() else { return };
        for (group, member) in saved.members_on(id).filter(|it| it.1.goal() != Goal::Leaving) {
            let (number, created, node) = (group.number, group.created, member.id());
            match member.stage() {
                Stage::Planned | Stage::Started => continue,
                _ if self.host(id).data.contains_key(&number) => continue,
                Stage::Founding => {
                    let founder = saved.host(member).entry(number, node, Role::Voter);
                    self.store.rafts.insert((number, created), Raft::new(vec![founder]));
                }
                Stage::Added => {
                    let mut voters = self.store.rafts[&(number, created)].members.voters();
                    assert!(voters.all(|it| it.id != node), "a voter starts without data");
                }
            }
            let current_at = self.later();
            self.host(id).data.insert(number, Replica { node, created, current_at });
        }
    }

    /// Returns the report of a group that has a majority, after an election if it needs one.
    fn report(&mut self, key: Key) -> Option<Report> {
        let responsive = self.store.running(key);
        let raft = self
            .store
            .rafts
            .get_mut(&key)
            .filter(|it| checks::has_majority(&it.members, &responsive))?;
        let voters = || raft.members.voters().map(|it| it.id).filter(|it| responsive.contains(it));
        if voters().all(|it| it != raft.leader) {
            raft.leader = voters().choose(&mut self.random)?;
        }
        let Raft { members, index, leader } = raft.clone();
        let replica = |id| self.store.replica(key, members.get(id).unwrap()).unwrap();
        let mut current = responsive.clone();
        current.retain(|id| *id == leader || replica(*id).current_at <= self.now);
        let (bytes, stalled) = (*self.store.bytes.get(&key.0).unwrap_or(&0), BTreeSet::new());
        let (cluster, conditions) = (key.1, Default::default());
        Some(Report {
            space: Default::default(),
            cluster,
            leader,
            members,
            index,
            responsive,
            current,
            stalled,
            conditions,
            bytes,
        })
    }

    /// Requests a report at a group's addresses, where an earlier attempt to form it may respond.
    fn request_report(&mut self, group: &Group) -> Option<(u32, Report)> {
        let members = group.members.iter();
        let members = members.filter(|it| matches!(it.stage(), Stage::Founding | Stage::Started));
        let mut hosts = members.map(|it| &self.store.hosts[&it.machine]).filter(|it| it.is_up);
        let created = hosts.find_map(|it| it.data.get(&group.number))?.created;
        let report = self.report((group.number, created))?;
        group.cluster.is_none_or(|it| it == created).then_some((group.number, report))
    }

    fn survey(&mut self, placement: &Placement) -> Survey {
        let reports = placement.groups.iter().filter_map(|it| self.request_report(it)).collect();
        Survey { reports, joined: self.store.bytes.keys().copied().collect(), ..Survey::default() }
    }

    /// Returns the store as a command finds it.
    pub fn observe(&mut self) -> (Rc<Placement>, Survey) {
        let placement = self.store.placement.clone();
        (placement.clone(), self.survey(&placement))
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Take(key, step) if !self.fails() => self.take(key, step),
            Action::Survey(before) if self.store.has_root() => self.plan(before),
            // The controller does not write an unchanged placement, so it misses a newer one.
            Action::Store(before, Plan { placement, steps })
                if placement == *before
                    || before == self.store.placement && self.store.has_root() =>
            {
                let key = |number| (number, placement.group(number).unwrap().created);
                let steps = Vec::from_iter(steps.into_iter().map(|it| (key(it.0), it.1)));
                if placement != *before {
                    self.store.replace(placement);
                    self.join_groups();
                }
                steps.into_iter().for_each(|(key, step)| self.schedule(Action::Take(key, step)));
            }
            _ => {}
        }
    }

    fn plan(&mut self, before: Rc<Placement>) {
        let mut survey = self.survey(&before);
        survey.reports.retain(|number, _| *number == ROOT || !(self.fails() && self.fails()));
        let reachable = survey.reachable(&before);
        self.down_since.retain(|id, _| !reachable.contains(id));
        for machine in before.machines.iter().filter(|it| !reachable.contains(&it.id)) {
            let since = *self.down_since.entry(machine.id).or_insert(self.now);
            survey.down_ms.insert(machine.id, (self.now - since) * TICK_MS);
        }
        let mut plan = plan(&before, &survey);
        (self.bug)(&mut plan, &before, &survey);
        checks::plan(&plan, &before, &survey);
        if !plan.steps.is_empty() || plan.placement != *before {
            self.busy_at = self.now;
            self.schedule(Action::Store(before, plan));
        }
    }

    fn join_groups(&mut self) {
        let mut placement = (*self.store.placement).clone();
        for group in placement.groups.iter_mut().filter(|it| it.is_new && it.cluster.is_some()) {
            group.is_new = false;
            self.store.bytes.insert(group.number, self.random.random_range(GIB / 2..GIB * 3 / 2));
        }
        self.store.replace(placement);
    }

    /// Takes a step unless Raft would refuse it.
    pub fn take(&mut self, key: Key, step: Step) {
        assert!(self.store.rafts.contains_key(&key), "a step is based on another group's report");
        let Some(report) = self.report(key) else { return };
        let raft = self.store.rafts.get_mut(&key).unwrap();
        match &step {
            Step::Transfer(to) if report.is_voter(*to) && report.current.contains(to) => {
                raft.leader = *to
            }
            Step::Change(Change::Promote(id), _) if !report.current.contains(id) => return,
            Step::Change(change, base) if *base == raft.index => {
                let members = raft.members.changed(change).ok();
                let members = members.filter(|it| checks::has_majority(it, &report.responsive));
                let Some(members) = members else { return };
                raft.members = members;
                raft.index = base.next();
            }
            _ => return,
        }
        self.busy_at = self.now;
        self.taken.push((key.0, step));
    }

    /// Records a request, and starts its new machine.
    pub fn request(&mut self, request: &Request) -> Result<(), String> {
        let (before, survey) = self.observe();
        survey.reports.get(&ROOT).ok_or("the root has no leader")?;
        let (after, _) = request.check(&before, &survey)?;
        let repeated = request.check(&after, &survey).map(|it| it.0);
        assert_eq!(repeated.as_ref(), Ok(&after), "the repetition of {request:?} has an effect");
        self.store.replace(after);
        if let Request::Add(new) | Request::Replace(_, Some(new)) = request {
            self.store.hosts.entry(new.id).or_insert_with(|| Host::new(new.clone()));
        }
        Ok(())
    }
}
