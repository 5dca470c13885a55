//! Logs the start and the outcome of each move, at the leaders of its groups, and the
//! suspension of a group.

use kvorum_protocol::shards::{Move, Record, Verdict};

use kvorum_core::Node;
use kvorum_core::shards::without_code;

/// The numbers of the last moves whose start, end and arrival this node has recorded.
#[derive(Debug, Default)]
pub struct Journal {
    started: u64,
    ended: u64,
    taken: u64,
    /// The last suspension that was logged.
    suspension: Option<&'static str>,
}

impl Journal {
    /// Logs the start and the end of a suspension at the leader.
    pub(super) fn note_suspension(&mut self, node: &Node) {
        let cause = node.suspension();
        if !node.is_ready() || std::mem::replace(&mut self.suspension, cause) == cause {
            return;
        }
        match cause.map(without_code) {
            Some(cause) => log::error!("no slot is served: {cause}"),
            None => log::info!("this group serves its slots again"),
        }
    }

    /// Logs the changes of the record, unless this node only replays or follows them.
    pub(super) fn note(&mut self, record: &Record, is_leader: bool) {
        let is_new = |seen: &mut u64, number| std::mem::replace(seen, number) < number && is_leader;
        let Verdict { number, failure } = &record.verdict;
        if is_new(&mut self.ended, *number) {
            match failure {
                None => log::info!("move {number} is complete"),
                Some(cause) => {
                    log::warn!("move {number} has failed, and its slots stay: {cause:?}")
                }
            }
        }
        if let Some(departure) = &record.departure
            && is_new(&mut self.started, departure.order.number)
        {
            let Move { number, target, slots, .. } = &departure.order;
            log::info!("move {number} has started: slots {slots} go to group {target}");
        }
        if is_new(&mut self.taken, record.last_taken) {
            log::info!("move {}: this group now serves its slots", record.last_taken);
        }
    }
}
