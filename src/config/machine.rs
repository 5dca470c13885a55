//! The settings of a machine, which runs members of several groups.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kvorum_placement::Policy;
use kvorum_protocol::limits::VOTERS_MAX;
use kvorum_protocol::shards::GROUPS_MAX;
use kvorum_protocol::{Member, NodeId, Role};

use super::error::Conflict;
use super::supervised::Supervised;
use super::{CgroupLimits, Config, ConfigError, RawConfig, count, given, value};

/// The settings of which any one makes `kvorum serve` run a machine.
const KEYS: [&str; 6] = ["groups", "voters", "zone", "leader_zone", "repair_after", "stateful_set"];

/// The settings of a machine.
#[derive(Clone, Debug)]
pub struct MachineSettings {
    /// The settings that its members share. They have no member list if that lacks this machine.
    pub base: Config,
    /// The machines in `--member` and `--learner`.
    pub listed: Vec<Member>,
    /// The settings that all machines must agree on.
    pub policy: Policy,
    /// The name or the URL of the StatefulSet whose pod it is.
    pub stateful_set: Option<String>,
    /// The file with the secret of the machines, if one is configured.
    pub secret_file: Option<PathBuf>,
    /// The unparsed values of all settings, by their names in the file.
    pub values: BTreeMap<&'static str, Vec<String>>,
}

impl MachineSettings {
    /// Parses the raw values. Returns `None` if they describe a single node.
    ///
    /// # Errors
    /// A value is invalid or conflicts with another.
    pub fn new(raw: &RawConfig, limits: CgroupLimits) -> Result<Option<Self>, ConfigError> {
        if Supervised::new(raw)?.is_some() {
            return Ok(None);
        }
        if raw.origin(&KEYS).is_none() {
            let unused =
                |origin| Err(Conflict::NoEffectWithout { required: "groups" }.at(Some(origin)));
            return raw.origin(&["machine_secret_file"]).map_or(Ok(None), unused);
        }
        let id = given(raw, "id", value::node_id)?.unwrap_or(NodeId(1));
        let mut listed = Vec::new();
        for (key, role) in [("member", Role::Voter), ("learner", Role::Learner)] {
            let members = raw.get(key).map(|it| it.parse_all(|it| value::member(it, role)));
            listed.extend(members.transpose()?.unwrap_or_default());
        }
        let mut raw = raw.clone();
        if listed.iter().all(|member| member.id != id) {
            // A machine that is added later shares the file of the first ones.
            raw.remove("member");
            raw.remove("learner");
        }
        let base = Config::new(&raw)?;
        let groups = count(&raw, "groups", GROUPS_MAX as u64)?.unwrap_or(1);
        for (key, protocol) in [("memcached_listen", "Memcached"), ("consul_listen", "Consul")] {
            given(&raw, key, |_| match groups {
                1 => Ok(()),
                _ => Err(format!(
                    "possible with --groups {groups}, because {protocol} clients cannot follow \
                     redirects; use --groups 1, after `kvorum export` and `kvorum import` if the \
                     keys are already divided"
                )),
            })?;
        }
        let repair_after = given(&raw, "repair_after", value::retention)?;
        let policy = Policy {
            groups,
            voters: count(&raw, "voters", VOTERS_MAX.into())?,
            leader_zone: given(&raw, "leader_zone", value::name)?,
            repair_after_ms: repair_after.and_then(|it| it.as_millis().try_into().ok()),
            spreads_leaders: base.spread_leaders,
        };
        let stateful_set = given(&raw, "stateful_set", value::name)?;
        for required in ["advertise", "peer_advertise"] {
            if stateful_set.is_some() && raw.get(required).is_none() {
                let origin = raw.origin(&["stateful_set"]);
                return Err(Conflict::NoEffectWithout { required }.at(origin));
            }
        }
        let secret_file = given(&raw, "machine_secret_file", value::file)?;
        let (voters, learners): (Vec<_>, Vec<_>) =
            listed.iter().partition(|it| it.role == Role::Voter);
        let is_learner = learners.iter().any(|learner| learner.id == id);
        let processes = if is_learner { groups } else { expected_members(&policy, voters.len()) };
        let base = Config { processes, ..base }.within(&raw, limits);
        Ok(Some(MachineSettings {
            secret_file: secret_file.or_else(|| base.cluster_secret_file.clone()),
            stateful_set,
            values: raw.into_values(),
            base,
            listed,
            policy,
        }))
    }
}

/// Every machine has a member of the root, and its part of the voters of the other groups.
/// Without `--voters`, an adopted cluster may have a voter on each machine.
fn expected_members(policy: &Policy, machines: usize) -> u32 {
    let machines = u32::try_from(machines.max(1)).unwrap_or(u32::MAX);
    let voters = policy.voters.unwrap_or(machines.min(VOTERS_MAX.into())).min(machines);
    1 + ((policy.groups - 1) * voters).div_ceil(machines)
}
