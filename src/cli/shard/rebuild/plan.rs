//! Chooses the member from which each group is rebuilt, and describes the writes that may be lost.

use kvorum_core::rebuild::Order;
use kvorum_core::shards::{Holdings, REBUILT, Scope, reconcile};
use kvorum_machine::polling::ask_all;
use kvorum_machine::shard::repair::union;
use kvorum_machine::shard::store::{Report, is_listening};
use kvorum_machine::text::{describe, printable};
use kvorum_placement::listed;
use kvorum_protocol::cluster_version::{RELEASE_0_1_4, Rules};
use kvorum_protocol::shards::{Group, ROOT, SlotSet};
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, NodeId};
use kvorum_storage::archive::Rfc3339;
use serde_json::json;

use super::census::Census;
use crate::Error;
use crate::output::JsonFlag;

const CAUTION: &str = "Later writes may also appear although they were never acknowledged.\n\
    The removed nodes must be off. If they can be started, do that instead: afterwards they are \
    rejected, and a machine that is still in the store sets their data aside.";

/// The work of one run.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub sources: Vec<Source>,
    /// The groups that must rejoin the store, including those of an interrupted run.
    pub rebuilt: Vec<u32>,
    /// The groups that stay without a majority.
    pub absent: Vec<u32>,
    /// Those of them that have no member to rebuild them from.
    pub extinct: Vec<u32>,
    /// The groups that have a majority but no leader.
    pub leaderless: Vec<u32>,
    /// Whether a member still takes a lost one, or itself, for the leader.
    is_premature: bool,
    /// The refusal because of a member that may only seem to be lost.
    pub doubt: Option<String>,
    /// The slots whose keys have reached only lost members.
    pub emptied: SlotSet,
}

/// The member from which a group is rebuilt.
#[derive(PartialEq, Eq)]
pub(super) struct Source {
    pub group: u32,
    node: u32,
    pub address: String,
    pub order: Order,
    /// The last entry that is certainly the group's. Another leader may have replaced later ones.
    commit: LogIndex,
    time: LogTimeMs,
    lost_addresses: String,
    slots: Option<SlotSet>,
}

impl Plan {
    /// Plans the rebuild of the `named` groups, or of all that need it.
    pub fn new(census: &Census, named: &[u32]) -> Result<Plan, Error> {
        if let Some(number) = named.iter().find(|number| census.map.group(**number).is_none()) {
            let message = format!("the store has no group {number}; see `kvorum shard list`");
            return Err(Error::Refused(message));
        }
        let (mut plan, mut holdings, mut old) = (Plan::default(), Vec::new(), Vec::new());
        for group in &census.map.groups {
            let (number, has_majority) = (group.number, census.has_majority(group));
            let is_named = named.is_empty() || named.contains(&number);
            let Some((address, report)) = census.latest(group).filter(|_| has_majority || is_named)
            else {
                plan.absent.push(number);
                plan.extinct.extend(is_named.then_some(number));
                continue;
            };
            if has_majority && is_named && !census.has_leader(group) {
                plan.leaderless.push(number);
            }
            if !has_majority {
                plan.is_premature |= report.status.group.leader != 0;
                plan.sources.push(Source::new(census, group, address, report));
            }
            let Report { status, extension, .. } = report;
            if !has_majority || extension.suspension.as_deref() == Some(REBUILT) {
                plan.rebuilt.push(number);
            }
            let version = extension.cluster_version.try_into().unwrap_or(u16::MAX);
            // A group without a leader cannot raise the version that it has stored.
            let is_old = census.is_sharded && !Rules::of(version).rebuilds_groups;
            old.extend(is_old.then_some(number));
            let copies = extension.copies.clone();
            holdings.extend(status.map.clone().map(|map| Holdings { map, copies }));
        }
        plan.doubt = plan.find_silent(census);
        if plan.doubt.is_none() && !plan.rebuilt.is_empty() {
            // An election in another group does not change this plan.
            plan.leaderless.clear();
            plan.check(&old)?;
            plan.emptied = union(&reconcile(&holdings, Scope::Rebuilt(&plan.rebuilt)).lost);
        }
        Ok(plan)
    }

    /// Whether an election, or the reply of a busy member, may still change the plan.
    pub fn may_change(&self) -> bool {
        self.is_premature || !self.leaderless.is_empty() || self.doubt.is_some()
    }

    /// Fails if the rebuild could not be completed.
    fn check(&self, old: &[u32]) -> Result<(), Error> {
        if !old.is_empty() {
            return Err(Error::Refused(format!(
                "a rebuild needs cluster version {RELEASE_0_1_4}, which is not in effect in {}; \
                 use `kvorum restore` on the remaining data directories",
                listed("group", old)
            )));
        }
        if self.absent.contains(&ROOT) {
            let remedy = match self.extinct.contains(&ROOT) {
                true => "start one of its members, or use `kvorum restore`",
                false => "name it too, or start its members",
            };
            return Err(Error::Refused(format!("group 1 has no majority; {remedy}")));
        }
        Ok(())
    }

    fn find_silent(&self, census: &Census) -> Option<String> {
        let numbers = self.sources.iter().map(|it| it.group).chain(self.extinct.iter().copied());
        let lost = numbers.filter_map(|it| census.map.group(it)).map(|it| census.lost(it, it));
        let silent =
            lost.flatten().filter_map(|it| Some((&it.client, census.error_of(&it.client)?)));
        let probed = ask_all(silent.collect(), |(address, _)| is_listening(address));
        let ((address, error), _) = probed.iter().find(|(_, is_listening)| *is_listening)?;
        Some(printable(&format!(
            "{address} accepts connections, but sends no status ({error}); wait if that member is \
             starting; otherwise stop it, or cut its host off from all nodes and clients"
        )))
    }

    pub fn print(&self, json: &JsonFlag) -> Result<(), Error> {
        let mut lines = Vec::from_iter(self.sources.iter().map(Source::describe));
        if !self.emptied.is_empty() {
            lines.push(format!(
                "ALL KEYS OF {} ARE LOST, because they have moved only to lost members",
                describe(&self.emptied)
            ));
        }
        lines.extend(self.sources.first().map(|_| CAUTION.to_owned()));
        let groups = self.sources.iter().map(|source| {
            json!({
                "group": source.group,
                "node": source.node,
                "address": source.address,
                "version": source.commit.0,
                "time": Rfc3339(source.time).to_string(),
                "removed": source.lost(),
            })
        });
        let plan = json!({ "groups": Vec::from_iter(groups), "empty": self.emptied.to_string() });
        json.print(lines.join("\n"), &plan)
    }
}

impl Source {
    fn new(census: &Census, group: &Group, address: &str, report: &Report) -> Source {
        let Report { status, extension, .. } = report;
        let lost = census.lost(group, &status.group).into_iter();
        let lost_addresses = Vec::from_iter(lost.clone().map(|it| &*it.client)).join(", ");
        let lost = lost.filter_map(|it| it.id.try_into().ok().map(NodeId)).collect();
        let (cluster, last) = (ClusterId(group.cluster), LogIndex(extension.last_index));
        Source {
            group: group.number,
            node: extension.node,
            address: address.to_owned(),
            order: Order { cluster, last, lost },
            commit: LogIndex(extension.commit_index),
            time: LogTimeMs(extension.commit_time_ms),
            lost_addresses,
            slots: census.is_sharded.then(|| census.map.slots_of(group.number)),
        }
    }

    fn lost(&self) -> Vec<u32> {
        self.order.lost.iter().map(|id| id.0.into()).collect()
    }

    fn describe(&self) -> String {
        let Source { group, node, address, commit, time, lost_addresses, slots, .. } = self;
        let data = match slots.as_ref().map(describe) {
            None => "all data and users".to_owned(),
            Some(slots) if *group == ROOT => {
                format!("{slots}, the etcd keyspace, the users and the list of machines")
            }
            Some(slots) => slots,
        };
        format!(
            "group {group} is rebuilt from node {node} at {}, and removes {} at {}\n  \
             WRITES AFTER {} (version {commit}) MAY BE LOST, for {data}",
            printable(address),
            listed("node", &self.lost()),
            printable(lost_addresses),
            Rfc3339(*time)
        )
    }
}
