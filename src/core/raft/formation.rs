//! The first election of a cluster.
//!
//! An empty log may be that of a new cluster, or of a voter whose volume is missing. A majority of
//! such voters would serve an empty store while the voter with the data is down. So a member with
//! an empty log campaigns only after all voters have granted its pre-vote, which proves that their
//! logs are empty too (Raft paper, section 5.4.1). The vote itself needs only a majority.
//!
//! The rule stores nothing. After a crash in the first election, either a log has an entry of that
//! term, and wins by the ordinary rules, or all logs are still empty.

use std::fmt;

use kvorum_crash::inject_bug;
use kvorum_protocol::{NodeId, Term};

use crate::raft::Raft;
use crate::raft::local::Local;
use crate::raft::role::RaftRole;

/// The wait of a member with an empty log for the other voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Formation {
    /// The voters that have not granted its last pre-vote.
    pub awaited: Vec<NodeId>,
}

impl Formation {
    /// The remedy, as an imperative clause.
    pub const REMEDY: &str = "if the cluster has had data, check --data and mount the volume; \
        otherwise start all voters, or restart one with --bootstrap-majority";

    /// Returns the problem, as a clause.
    #[must_use]
    pub fn problem(&self) -> String {
        let nodes = Vec::from_iter(self.awaited.iter().map(NodeId::to_string)).join(",");
        format!("the data directory is empty, and no new cluster forms without node {nodes}")
    }
}

impl fmt::Display for Formation {
    /// Prints the problem and the remedy.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem(), Formation::REMEDY)
    }
}

impl Local {
    fn needs_all_voters(&self) -> bool {
        // The first entry of a new cluster, which each voter writes itself, has term 0.
        let is_empty = self.log.claim().term == Term(0);
        inject_bug!(self, EmptyMajorityElects, is_empty = false);
        inject_bug!(self, TermCountsAsData, is_empty = self.election.term() == Term(0));
        is_empty && !self.config.bootstraps_with_majority
    }

    /// Whether a pre-candidate has the pre-votes that it needs to start an election.
    pub(super) fn has_won_pre_vote(&self) -> bool {
        self.election.is_granted()
            && (!self.needs_all_voters() || self.election.votes() == self.election.voters().len())
    }

    /// Records the voters that have granted the pre-vote that is about to be repeated.
    pub(super) fn end_pre_vote(&mut self) {
        if self.needs_all_voters() && self.election.role() == RaftRole::PreCandidate {
            let voters = self.election.voters().iter().copied();
            self.empty_voters = voters.filter(|id| self.election.has_vote_of(*id)).collect();
        }
    }
}

impl Raft {
    /// Returns the voters for which this member waits, if it is empty and has no leader.
    #[must_use]
    pub fn formation(&self) -> Option<Formation> {
        let Local { election, config, empty_voters, .. } = &self.local;
        if !self.local.needs_all_voters() || !election.is_voter() || election.leader().is_some() {
            return None;
        }
        let is_awaited = |id: &NodeId| *id != config.id && !empty_voters.contains(id);
        let awaited = Vec::from_iter(election.voters().iter().copied().filter(is_awaited));
        (!awaited.is_empty()).then_some(Formation { awaited })
    }
}
