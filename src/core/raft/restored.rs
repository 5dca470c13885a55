//! The gap with which the first leader of a restored cluster skips the versions that may have been
//! issued since the backup.

use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_state::restored::first_version;

use crate::raft::Raft;
use crate::raft::local::Local;
use crate::raft::log::LogEnd;

impl Local {
    /// Returns the end of the restored snapshot, if only gaps follow it. They keep its log time.
    fn restored_end(&self) -> Option<LogEnd> {
        self.restored.filter(|it| it.time == self.log.end().time)
    }

    /// On a candidate that has won, appends the gaps that an earlier leader has not.
    pub(super) fn skip_issued_versions(&mut self) {
        let Some(end) = self.restored_end() else { return };
        let first = first_version(end.index.0, end.time, self.log_time(&self.last_now(), NEWEST));
        while let missing @ 1.. = first.saturating_sub(self.log.end().index.0)
            && self.log.request_capacity(BATCH_HEADER_BYTES)
        {
            let gap = self.log.skip(self.election.term(), missing.try_into().unwrap_or(u32::MAX));
            self.keep_record(gap);
        }
    }
}

impl Raft {
    /// Whether the log has no entry after a restored snapshot.
    pub(crate) fn is_restored(&self) -> bool {
        self.local.restored_end().is_some()
    }
}
