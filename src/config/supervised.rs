//! The settings of a member that a machine runs.

use std::path::PathBuf;

use kvorum_protocol::shards::GROUPS_MAX;

use super::{ConfigError, RawConfig, count, given, value};

/// The settings that a machine adds for a member that it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supervised {
    /// The number of the member's group.
    pub group: u32,
    /// The number of members among which the machine divides its buffers.
    pub members: u32,
    /// Whether the machine has adopted a node, whose cluster has therefore already formed.
    pub is_adopted: bool,
    /// The peer addresses to which an adoption may have moved the other members.
    pub peers: Vec<String>,
    /// The file with the secret of the machines.
    pub secret_file: PathBuf,
}

impl Supervised {
    pub(super) fn new(raw: &RawConfig) -> Result<Option<Supervised>, ConfigError> {
        let group = count(raw, "machine_group", GROUPS_MAX as u64)?;
        let secret_file = given(raw, "machine_secret_file", value::file)?;
        let members = count(raw, "machine_members", GROUPS_MAX as u64)?.unwrap_or(1);
        let is_adopted = given(raw, "machine_adopted", value::boolean)?.unwrap_or(false);
        let split = |list: &str| Ok(list.split(',').map(str::to_owned).collect());
        let peers = given(raw, "machine_peers", split)?.unwrap_or_default();
        Ok(group.zip(secret_file).map(|(group, secret_file)| Supervised {
            group,
            members,
            is_adopted,
            peers,
            secret_file,
        }))
    }
}
