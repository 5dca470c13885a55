//! The monitoring endpoint of a machine, which combines those of its members.
//!
//! Each member serves its own endpoint on an ephemeral loopback port. The machine's process reports
//! those ports and the placement to the [`MachineMonitor`]. `server` routes the requests, `fetch`
//! queries the members, and `health`, `metrics` and `page` build the responses.

mod fetch;
mod health;
mod metrics;
mod page;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_placement::{Goal, Group, Member, Placement, Stage, Wait};
use kvorum_protocol::shards::ROOT;

/// The state that a machine shares with its monitoring endpoint.
#[derive(Clone, Default)]
pub struct MachineMonitor(Arc<Mutex<MachineStatus>>);

#[derive(Clone, Default)]
struct MachineStatus {
    id: u32,
    /// Whether it has had several groups from its first start.
    began_sharded: bool,
    placement: Option<Arc<Placement>>,
    /// The problem for which it waits for the operator.
    waits_for: Option<String>,
    /// The changes that cannot go on, while this machine is the controller.
    waits: Vec<Wait>,
    is_stopping: bool,
    /// The members that it has started, by group.
    processes: BTreeMap<u32, Process>,
}

#[derive(Clone, Copy, Default)]
struct Process {
    /// The address of its endpoint, while it runs.
    address: Option<SocketAddr>,
    restarts: u64,
    /// Whether it was started to join its group.
    is_new: bool,
    /// Whether its group or the placement has removed it.
    is_removed: bool,
}

impl MachineMonitor {
    fn lock(&self) -> MutexGuard<'_, MachineStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the machine's saved state.
    pub fn set_state(&self, id: u32, began_sharded: bool, placement: Option<Placement>) {
        let mut machine = self.lock();
        machine.id = id;
        machine.began_sharded = began_sharded;
        machine.placement = placement.map(Arc::new);
    }

    /// Records the problem for which the machine waits for the operator, or its end.
    pub fn set_waiting(&self, problem: Option<String>) {
        self.lock().waits_for = problem;
    }

    /// Records the changes that the controller's last round could not advance.
    pub fn set_waits(&self, waits: Vec<Wait>) {
        self.lock().waits = waits;
    }

    /// Records the start of the shutdown.
    pub fn set_stopping(&self) {
        self.lock().is_stopping = true;
    }

    /// Records the start of a group's member.
    pub fn on_start(&self, group: u32) {
        let mut machine = self.lock();
        let is_new = machine.assignment(group).is_some_and(|it| it.1.stage() == Stage::Added);
        let former = machine.processes.get(&group).filter(|it| !it.is_removed);
        let restarts = former.map_or(0, |it| it.restarts + 1);
        machine.processes.insert(group, Process { restarts, is_new, ..Process::default() });
    }

    /// Records the address that a member has announced.
    pub fn on_listen(&self, group: u32, address: &str) {
        self.lock().processes.entry(group).or_default().address = address.parse().ok();
    }

    /// Records the exit or the removal of a member.
    pub fn on_exit(&self, group: u32, is_removed: bool) {
        let mut machine = self.lock();
        let process = machine.processes.entry(group).or_default();
        process.address = None;
        process.is_removed = process.is_removed || is_removed;
    }
}

impl MachineStatus {
    fn assignment(&self, group: u32) -> Option<(&Group, &Member)> {
        let group = self.placement.as_ref()?.group(group)?;
        Some((group, group.on(self.id)?))
    }

    fn process(&self, group: u32) -> Process {
        self.processes.get(&group).copied().unwrap_or_default()
    }

    /// Returns the groups of which a member should be running here.
    fn groups(&self) -> BTreeSet<u32> {
        let assigned = self.placement.iter().flat_map(|it| it.members_on(self.id));
        let started = assigned.filter(|it| it.1.stage() == Stage::Started).map(|it| it.0.number);
        let groups = started.chain(self.processes.keys().copied());
        groups.filter(|group| !self.process(*group).is_removed).chain([ROOT]).collect()
    }

    /// Whether the placement shows that a member is being added or removed. The root's member
    /// never counts as such, because it serves the machine's first port.
    fn is_in_transit(&self, group: u32) -> bool {
        self.assignment(group).filter(|_| group != ROOT).is_some_and(|(group, member)| {
            group.cluster.is_none()
                || member.replaces.is_some()
                || (member.goal(), member.stage()) != (Goal::Voter, Stage::Started)
        })
    }

    /// Whether a new store has yet to divide its slots. Groups that are added later do not count.
    fn is_forming(&self) -> bool {
        let is_new = |it: &Placement| !it.is_formed() && it.groups[1..].iter().all(|it| it.is_new);
        self.began_sharded && self.placement.as_deref().is_none_or(is_new)
    }

    /// Returns the reason why the placement makes no progress.
    fn blocked_by(&self) -> Option<String> {
        let placement = self.placement.as_ref();
        let problem = placement.and_then(|it| it.disagreement().or_else(|| it.problem.clone()));
        // No machine can register while the root's leader is a node without --groups.
        let is_early = self.waits_for.is_none() && placement.is_none_or(|it| it.policy.is_none());
        let cause = "waiting for all members of group 1 to run with --groups and the same secret";
        problem.or_else(|| is_early.then(|| cause.to_owned()))
    }
}
