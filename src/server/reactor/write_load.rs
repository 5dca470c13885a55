//! Detects a load of many writers and no readers, under which the reactor sleeps through each sync.
//!
//! A write that arrives during a sync cannot be sealed before that sync ends. Without a pipeline,
//! waking for each one costs a whole turn per write, which is more than the write itself. So the
//! reactor leaves them in their sockets, and reads them all in one turn. A read would wait too, so
//! any other request ends this for a while.

use std::time::Duration;

use kvorum_core::{Instant, Node};
use kvorum_protocol::LogIndex;

/// The longest sleep, however slow the disk is.
pub const SLEEP_MAX: Duration = Duration::from_millis(1);

/// The time for which all requests must have been writes.
const WRITES_ONLY_MIN: Duration = Duration::from_millis(20);

/// With fewer writes in a group, few arrive during its sync.
const WRITES_MIN: usize = 4;

/// The mix of the recent requests.
#[derive(Default)]
pub struct WriteLoad {
    /// The count of requests and the next log index at the last call.
    last: (u64, LogIndex),
    /// The last turn that had more requests than entries.
    mixed_at: Instant,
}

impl WriteLoad {
    /// Whether only writers are served, who all wait for the disk of a single node. A cluster's
    /// leader must also receive the messages of its peers. Call it after each turn, which began at
    /// `now`, with the total of all `requests`.
    pub fn is_write_only(&mut self, now: Instant, requests: u64, node: &Node) -> bool {
        let next = node.raft().log().next_index();
        let (former_requests, former_next) = std::mem::replace(&mut self.last, (requests, next));
        if requests.wrapping_sub(former_requests) > next.0.saturating_sub(former_next.0) {
            self.mixed_at = now;
        }
        now.since(self.mixed_at) >= WRITES_ONLY_MIN
            && node.writers().waiting >= WRITES_MIN
            && node.raft().membership().is_alone()
    }
}
