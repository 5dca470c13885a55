//! Tracks the highest cluster version that each member supports. The cluster version can be raised
//! once all members support a higher one. A member that holds the version reports the held one, so
//! a leader of any release treats it like a member of an older release.

use std::collections::BTreeMap;

use kvorum_commands::VersionFacts;
use kvorum_protocol::NodeId;
use kvorum_protocol::cluster_version::{HARDENED, NEWEST};

use crate::node::Node;
use kvorum_state::settings;

/// The versions that members have reported since this process started, and the one that this
/// node has proposed.
#[derive(Debug)]
pub struct Versions {
    known: BTreeMap<NodeId, u16>,
    /// The cluster version that this leader has proposed in its term, or 0.
    proposed: u16,
    /// The highest cluster version among the entries that recovery did not apply, or 0.
    recovered: u16,
}

impl Versions {
    /// Starts with the highest cluster version among the entries that recovery did not apply.
    pub fn new(recovered: u16) -> Versions {
        Versions { known: BTreeMap::new(), proposed: 0, recovered }
    }

    /// Records the highest version that a member supports.
    pub fn learn(&mut self, member: NodeId, version: u16) {
        self.known.insert(member, version);
    }

    /// Returns the highest version that a member supports, or `None` before its first handshake.
    pub fn of(&self, member: NodeId) -> Option<u16> {
        self.known.get(&member).copied()
    }

    /// Records the version that this leader has appended to the log; 0 for none.
    pub fn set_proposed(&mut self, version: u16) {
        self.proposed = version;
    }
}

impl Node {
    /// Reports a completed peer handshake, inbound or outbound. `cluster_version` is the highest
    /// version that the peer supports.
    pub fn met(&mut self, id: NodeId, cluster_version: u16) {
        self.versions.learn(id, cluster_version);
    }

    /// Returns the cluster version that is in effect.
    #[must_use]
    pub fn cluster_version(&self) -> u16 {
        self.state.metadata.version
    }

    /// Returns the cluster version that a release must support to read this node's data.
    #[must_use]
    pub fn stored_version(&self) -> u16 {
        self.cluster_version().max(self.versions.recovered)
    }

    /// Returns the highest cluster version that this node accepts. A hold cannot undo a raise.
    #[must_use]
    pub fn accepted_version(&self) -> u16 {
        self.config.held_version.map_or(NEWEST, |held| held.max(self.stored_version()))
    }

    /// Returns the cluster version, and the versions that limit it.
    #[must_use]
    pub fn version_facts(&self) -> VersionFacts {
        let known = self.member_versions().filter_map(|(id, known)| Some((id, known?)));
        VersionFacts {
            in_effect: self.cluster_version(),
            held: self.config.held_version,
            members: known.collect(),
        }
    }

    /// Returns each member with the highest version that it accepts, or with `None` if there has
    /// been no handshake with it.
    fn member_versions(&self) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.members().members().iter().map(|member| match member.id == self.config.id {
            true => (member.id, Some(self.accepted_version())),
            false => (member.id, self.versions.of(member.id)),
        })
    }

    /// Returns the cluster version under which the next entry of this leader is applied, as far as
    /// the applied entries and its own proposal determine it.
    #[inline]
    pub(crate) fn proposed_version(&self) -> u16 {
        self.state.metadata.version.max(self.versions.proposed)
    }

    /// Whether a cluster version is in force, or all members are known to support it.
    #[must_use]
    pub fn supports(&self, version: u16) -> bool {
        self.state.metadata.version >= version || self.oldest_members(version).next().is_none()
    }

    /// Returns the step limit of the next script that writes, which raises the cluster version if
    /// it can.
    #[must_use]
    pub fn script_steps_max(&self) -> i64 {
        let version = if self.supports(HARDENED) { HARDENED } else { self.state.metadata.version };
        kvorum_scripting::steps_max(version, || settings::script_steps_max(&self.state.store))
    }

    /// Returns the voters and learners that are not known to accept `version`, in ID order.
    /// Each comes with its highest version, or `None` if there has been no handshake with it.
    pub fn oldest_members(&self, version: u16) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        self.member_versions().filter(move |(_, known)| known.is_none_or(|known| known < version))
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{Member, MemberList, Role};

    use super::*;
    use crate::{NodeConfig, Recovery};

    #[test]
    fn a_member_counts_as_old_until_it_reports_its_version() {
        let member = |id: u16| {
            let role = if id == 4 { Role::Learner } else { Role::Voter };
            Member::parse(&format!("{id}=a:{id}/b:{id}"), role).unwrap()
        };
        let members = MemberList::new((1..=4).map(member).collect()).unwrap();
        let config = NodeConfig::new(NodeId(1), members);
        let mut node = Node::new(config, Recovery::new(7), 1 << 30);
        let old = |node: &Node, version| -> Vec<(u16, Option<u16>)> {
            node.oldest_members(version).map(|(id, known)| (id.0, known)).collect()
        };
        assert_eq!(old(&node, 1), [(2, None), (3, None), (4, None)]);
        node.met(NodeId(2), 2);
        node.met(NodeId(4), 1);
        node.met(NodeId(9), 1);
        assert_eq!(old(&node, 1), [(3, None)]);
        assert_eq!(old(&node, 2), [(3, None), (4, Some(1))]);
        node.met(NodeId(3), 3);
        node.met(NodeId(4), 2);
        assert_eq!(old(&node, 2), []);
        // A member was downgraded.
        node.met(NodeId(2), 1);
        assert_eq!(old(&node, 2), [(2, Some(1))]);
    }
}
