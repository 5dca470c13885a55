//! The settings of the restored node, from the flags and its configuration file.

use std::path::PathBuf;

use kvorum_config::{CgroupLimits, Config, LISTEN_DEFAULT, MachineSettings, RawConfig, ServeFlags};
use kvorum_protocol::{Member, MemberList, NodeId};

use super::{RestoreError, RestoreFlags, Spill};
use crate::Error;

/// The node that the data directory is created for.
pub(super) struct NewNode {
    pub id: NodeId,
    pub data: PathBuf,
    pub members: MemberList,
    /// Whether its configuration file has `join`.
    pub has_join: bool,
    pub resident_max: Option<usize>,
    /// A machine has this setting or the next one.
    pub groups: Option<u32>,
    pub voters: Option<u32>,
}

impl NewNode {
    /// Merges the flags and the configuration file. The environment is ignored, because it may
    /// describe a node of the old cluster.
    pub fn of(flags: &RestoreFlags) -> Result<NewNode, Error> {
        let RestoreFlags { mut groups, mut voters, resident_max, .. } = *flags;
        if flags.config.is_none() {
            let id = NodeId(flags.id.unwrap_or(1));
            let listed = flags.members.iter().chain(&flags.learners).cloned().collect();
            let data = flags.data.clone().expect("required without --config");
            let members = members(id, listed)?;
            return Ok(NewNode {
                id,
                data,
                members,
                has_join: false,
                groups,
                voters,
                resident_max,
            });
        }
        let serve = ServeFlags {
            config: flags.config.clone(),
            id: flags.id.map(|id| id.to_string()),
            member: flags.members.iter().map(Member::to_string).collect(),
            learner: flags.learners.iter().map(Member::to_string).collect(),
            ..ServeFlags::default()
        };
        let mut raw = RawConfig::gather(&serve, [])?;
        let has_join = raw.remove_join();
        if has_join && flags.members.is_empty() {
            let reason = "--config: the file has `join` instead of a member list; name each voter \
                          of the new cluster with --member ID=CLIENT/PEER";
            return Err(RestoreError::Members(reason.to_owned()).into());
        }
        let config = match MachineSettings::new(&raw, CgroupLimits::read())? {
            Some(MachineSettings { base, listed, policy, .. }) => {
                if !listed.is_empty() && listed.iter().all(|it| it.id != base.id) {
                    return Err(Error::Refused(format!(
                        "machine {} is not in the member list; name all machines with --member on \
                         each of them, or add this one later with `kvorum machine add`",
                        base.id
                    )));
                }
                groups = groups.or(Some(policy.groups));
                voters = voters.or(policy.voters);
                base
            }
            None => Config::new(&raw)?,
        };
        let resident_max = resident_max.or(config.resident_max);
        let Config { id, data, members: list, .. } = config;
        let members = list.map_or_else(|| members(id, Vec::new()), Ok)?;
        let data = flags.data.clone().unwrap_or(data);
        Ok(NewNode { id, data, members, has_join, groups, voters, resident_max })
    }

    pub fn spill(&self) -> Spill {
        Spill { resident_max: self.resident_max, directory: self.data.clone() }
    }
}

/// Returns the new cluster's initial member list.
fn members(id: NodeId, listed: Vec<Member>) -> Result<MemberList, RestoreError> {
    let wrong = |what: String| RestoreError::Members(what);
    let members = match listed.is_empty() {
        true => MemberList::lone(id, LISTEN_DEFAULT),
        false => MemberList::new(listed),
    };
    let members = members.map_err(|error| wrong(format!("--member: {error}")))?;
    match members.get(id) {
        Some(_) => Ok(members),
        None => Err(wrong(format!("--member: no member or learner has this node's id {id}"))),
    }
}
