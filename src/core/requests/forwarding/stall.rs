//! Detects that this node's writes do not reach the leader, as on a link that drops large packets.

use kvorum_protocol::peer::ForwardReport;
use kvorum_protocol::{LogIndex, Term};

use crate::raft::BYTES_PER_TIMEOUT;
use crate::replicated::ReplicatedState;
use crate::requests::forwarding::Forwarding;
use crate::time::Instant;

/// A probe after which the leader has not confirmed that it has all sent writes.
#[derive(Debug)]
pub(super) struct OpenProbe {
    term: Term,
    sent_at: Instant,
    committed: LogIndex,
    /// Whether the leader has reported that it lacks a write.
    is_missing: bool,
}

impl Forwarding {
    pub(super) fn note_probe(&mut self, replicated: &ReplicatedState) {
        let (term, committed) = (replicated.raft.term(), replicated.raft.log().committed());
        self.open_probe.take_if(|probe| probe.term != term);
        let sent_at = replicated.raft.now();
        self.open_probe.get_or_insert(OpenProbe { term, sent_at, committed, is_missing: false });
    }

    pub(super) fn note_report(&mut self, report: &ForwardReport) {
        self.open_probe.take_if(|_| report.resend_from.is_none());
        self.open_probe.iter_mut().for_each(|probe| probe.is_missing = true);
    }

    /// Whether the writes have not arrived in time. A leader that is only busy with a long command
    /// neither reports nor commits, and would serve no other node's clients either.
    pub(crate) fn is_stalled(&self, replicated: &ReplicatedState) -> bool {
        self.open_probe.as_ref().is_some_and(|probe| {
            let timeouts = 1.0 + self.writes.bytes() as f64 / BYTES_PER_TIMEOUT as f64;
            self.has_sent()
                && probe.term == replicated.raft.term()
                && (probe.is_missing || replicated.raft.log().committed() > probe.committed)
                && replicated.raft.now().since(probe.sent_at)
                    >= replicated.config.quorum_timeout.mul_f64(timeouts)
        })
    }
}
