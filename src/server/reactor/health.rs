//! The server's part of the [conditions](kvorum_core::conditions). After each check of the core,
//! it finds the causes that only the server sees, exchanges the conditions with the peers, logs
//! their changes, and makes clients leave a node that cannot serve them.

use std::time::Duration;

use kvorum_commands::PLACEMENT_RECORD;
use kvorum_core::conditions::{Condition, Conditions, Serves};
use kvorum_core::{Formation, Instant, Node, Now};
use kvorum_placement::Placement;
use kvorum_protocol::limits::SETTINGS;
use kvorum_protocol::shards::Message as _;

use super::clients::Clients;
use super::evidence_file::EvidenceFiles;
use super::group::RaftGroup;
use crate::admin::describe;
use crate::discovery;

/// The interval at which a node that cannot serve closes the clients that have arrived since.
const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

/// The conditions to which the server has reacted.
pub struct HealthMonitor {
    pub evidence: EvidenceFiles,
    checked_at: Instant,
    logged: Conditions,
    logged_formation: Option<Formation>,
    /// When to notify the clients again, while the node cannot serve them.
    notice_at: Instant,
}

impl HealthMonitor {
    pub fn new(evidence: EvidenceFiles) -> HealthMonitor {
        let (checked_at, logged, logged_formation, notice_at) = Default::default();
        HealthMonitor { evidence, checked_at, logged, logged_formation, notice_at }
    }

    /// Reacts to the core's last check, unless it has already.
    #[inline]
    pub fn follow(&mut self, now: &Now, clients: &mut Clients, group: &mut RaftGroup) {
        let health = group.replica.node.raft().health();
        let checked_at = std::mem::replace(&mut self.checked_at, health.checked_at());
        // An election ends a condition between two checks.
        if checked_at != self.checked_at || health.conditions() != self.logged {
            set_causes(now, clients, group);
            clients.exchange_conditions(&mut group.replica.node);
            self.log_changes(&group.replica.node);
            self.evidence.follow(now.monotonic, &group.replica.node);
            self.notify_clients(now.monotonic, clients, group);
        }
    }

    fn log_changes(&mut self, node: &Node) {
        let conditions = node.raft().health().conditions();
        let before = std::mem::replace(&mut self.logged, conditions);
        let mut changed = Conditions(before.0 ^ conditions.0);
        let formation = node.raft().formation().filter(|_| conditions.has(Condition::NoLeader));
        if formation != self.logged_formation {
            self.logged_formation.clone_from(&formation);
            changed.set(Condition::NoLeader, true);
        }
        for condition in changed.iter() {
            let name = condition.row().name;
            if conditions.has(condition) {
                let (problem, remedy) = describe(condition, node.suspension(), formation.as_ref());
                let awaited = node.raft().sync_state().awaited_voters();
                let awaited = awaited.iter().filter(|_| condition == Condition::AwaitingVoters);
                let nodes = String::from_iter(awaited.map(|id| format!("; node {id} is missing")));
                log::warn!("condition {name}: {problem}; {remedy}{nodes}");
            } else {
                log::info!("condition {name} has ended");
            }
        }
    }

    fn notify_clients(&mut self, now: Instant, clients: &mut Clients, group: &mut RaftGroup) {
        clients.update_memcached_port(&group.replica.node);
        if self.logged.serves() >= Serves::Reads {
            self.notice_at = Instant::default();
        } else if now >= self.notice_at {
            self.notice_at = now.after(NOTICE_INTERVAL);
            clients.evacuate(&mut group.replica);
        }
    }
}

#[cold]
fn set_causes(now: &Now, clients: &mut Clients, group: &mut RaftGroup) {
    let conflicts = discovery::find_conflicts(clients.turn(now, group).directory());
    clients.server.discovery.conflicts = conflicts;
    let archive = group.archive_status();
    let is_failing = archive.is_some_and(|it| it.progress.failure.is_some());
    let is_stalled = !is_failing && archive.is_some_and(|it| it.is_lagging);
    let is_growing = archive.is_some_and(|it| it.progress.retention_failure.is_some());
    let node = &mut group.replica.node;
    let voters = node.raft().voters();
    let strangers = group.peers.iter().flat_map(|peers| peers.with_other_secret());
    let remaining = voters.len() - strangers.filter(|id| voters.contains(id)).count();
    let causes = [
        (Condition::ArchiveFailing, is_failing),
        (Condition::ArchiveStalled, is_stalled),
        (Condition::ArchiveGrowing, is_growing),
        (Condition::SecretDiffers, remaining < voters.len() && remaining <= voters.len() / 2),
        (Condition::SettingsDiffer, conflicts.memcached || conflicts.consul),
    ];
    for (condition, is_present) in causes {
        node.host().set_cause(condition, is_present);
    }
    if node.awaits_machines() && has_formed(node) {
        node.set_awaits_machines(false);
    }
}

/// Whether a root has data, or all its first machines have registered.
///
/// Blank machines that form a majority could otherwise acknowledge writes while the machine with
/// the store's data is down. It rejects them when it returns, and their writes would be lost.
pub fn has_formed(node: &Node) -> bool {
    let item = node.store().item(SETTINGS, PLACEMENT_RECORD);
    let placement = item.and_then(|item| Placement::decode(item.value()).ok());
    !node.replicated().is_blank() || placement.is_some_and(|it| it.policy.is_some())
}
