//! The messages that a member of the previous release does not accept.

use kvorum_protocol::NodeId;
use kvorum_protocol::cluster_version::Rules;

use crate::raft::Raft;
use crate::raft::local::Local;

impl Raft {
    /// Whether a member accepts the use of keys.
    pub(crate) fn accepts_usage(&self, member: NodeId) -> bool {
        self.local.rules_of(member).is_some_and(|it| it.shares_usage)
    }
}

impl Local {
    /// Whether a member accepts the leader's log time.
    pub(super) fn accepts_log_time(&self, member: NodeId) -> bool {
        self.rules_of(member).is_some_and(|it| it.shares_log_time)
    }

    /// Whether a member accepts a probe with a checksum.
    pub(super) fn accepts_checksums(&self, member: NodeId) -> bool {
        self.rules_of(member).is_some_and(|it| it.probes_with_checksums)
    }

    /// Whether a leader accepts requests for grants.
    pub(super) fn gives_grants(&self, leader: NodeId) -> bool {
        self.rules_of(leader).is_some_and(|it| it.gives_grants)
    }

    fn rules_of(&self, member: NodeId) -> Option<Rules> {
        self.versions.get(&member).copied().map(Rules::of)
    }
}
