//! Tracks the highest cluster version that each member supports. The cluster version can be raised
//! once all members support a higher one.

use std::collections::BTreeMap;

use kvorum_protocol::NodeId;
use kvorum_protocol::cluster_version::HARDENED;

use crate::node::Node;
use crate::state::settings;

/// The versions that members have reported since this process started, and the one that this
/// node has proposed.
#[derive(Debug, Default)]
pub struct Versions {
    known: BTreeMap<NodeId, u16>,
    /// The cluster version that this leader has proposed in its term, or 0.
    proposed: u16,
}

impl Versions {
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

    /// Returns the other voters and learners that are not known to support `version`, in ID order.
    /// Each comes with its highest version, or `None` if there has been no handshake with it.
    pub fn oldest_members(&self, version: u16) -> impl Iterator<Item = (NodeId, Option<u16>)> {
        let others = self.members().members().iter().filter(|member| member.id != self.config.id);
        let known = others.map(|member| (member.id, self.versions.of(member.id)));
        known.filter(move |(_, known)| known.is_none_or(|known| known < version))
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
