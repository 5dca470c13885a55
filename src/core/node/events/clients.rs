//! Access to the state for searches, listings, histories and the timing of requests.

use crate::search::{Caller, Progress, Search};
use kvorum_commands::ScriptTrace;
use kvorum_protocol::{LogIndex, Read};
use kvorum_state::history::Position;

use crate::delays::Delay;
use crate::node::Node;
use crate::options::WriteOutcome;

/// See [`Node::clients`].
pub struct ClientEvents<'a>(pub(super) &'a mut Node);

impl<'a> ClientEvents<'a> {
    /// Counts a write that the shell makes wait, and returns its outcome.
    #[inline]
    pub fn delay(self, delay: Delay) -> WriteOutcome {
        self.0.replicated.delay(delay)
    }

    /// Reports the end of a turn's searches.
    #[inline]
    pub fn settle_index_backlog(self) {
        self.0.replicated.settle_index_backlog();
    }

    /// Whether the ordered key index that a read needs is ready. If not, starts building it.
    #[inline]
    pub fn has_order_for(self, read: &Read<'_>) -> bool {
        self.0.replicated.has_order_for(read)
    }

    /// Requests the ordered index of a database. Returns false while it is being built.
    #[inline]
    pub fn orders_keys(self, database: u8) -> bool {
        self.0.replicated.orders_keys(database)
    }

    /// Takes a step of a search whose read barrier has passed.
    pub fn search(self, search: &mut Search, caller: Caller<'_>) -> Progress {
        let replicated = &mut self.0.replicated;
        if replicated.is_readable() {
            // The step may be the first to build a new index.
            replicated.limit_documents();
            search.step(&mut replicated.state, caller)
        } else {
            search.wait(caller)
        }
    }

    /// Pins the history after `position` until the next call, regardless of size limits. For a
    /// consumer that reads after every apply and must not miss events.
    pub fn hold_history(self, position: Option<&Position>) {
        self.0.replicated.state.history.hold(position);
    }

    /// Keeps the etcd history from `revision` on for the readers on this node, even if it is
    /// compacted. Returns whether another call would release more of the older history.
    #[inline]
    pub fn retain_etcd_history(self, revision: i64) -> bool {
        self.0.replicated.retain_etcd_history(revision)
    }

    /// Times the entry at `index` even if it is not sampled.
    #[inline]
    pub fn time_entry(self, index: LogIndex) {
        self.0.replicated.time_entry(index);
    }

    /// Returns the record of the commands that scripts have called.
    #[inline]
    pub fn script_trace(self) -> &'a mut ScriptTrace {
        self.0.replicated.state.scripts.trace.get_mut()
    }
}
