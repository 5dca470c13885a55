//! Access to the etcd keyspace. Its writes are [ordinary writes](Node::write).

use kvorum_crash::inject_bug;
use kvorum_etcd::View;
use kvorum_protocol::{LogIndex, Response};

use super::Node;
use crate::node::requests::{Options, ReadContext, ReadOutcome};
use crate::output::ReplyTo;
use crate::refusal::Refusal;
use crate::requests::forwarding::empty_read;
use crate::time::Now;

/// The most memory for compacted history that this node's readers need.
const RETAINED_BYTES_MAX: u64 = 128 << 20;

/// That memory is also limited to this fraction of `--memory-max`.
const RETAINED_PART: u64 = 8;

impl Node {
    /// Returns the etcd keyspace as far as it is applied, or `None` while a snapshot is loaded.
    #[inline]
    #[must_use]
    pub fn etcd(&self) -> Option<View<'_>> {
        (!self.is_loading()).then(|| self.state.etcd())
    }

    /// Keeps the history from `revision` on for the readers on this node, even if it is compacted.
    /// Returns whether another call would release more of the older history.
    pub fn retain_etcd_history(&mut self, revision: i64) -> bool {
        let part = self.config.memory_max.map_or(u64::MAX, |max| max / RETAINED_PART);
        let bytes_max = usize::try_from(part.min(RETAINED_BYTES_MAX)).expect("it is small");
        self.state.store.etcd.retain(revision, bytes_max)
    }

    /// Whether the etcd keyspace has ever been written to.
    #[inline]
    #[must_use]
    pub fn has_etcd_data(&self) -> bool {
        self.state.store.etcd.is_used()
    }

    /// Whether the state has reached the memory limit, and eviction cannot help.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        let is_full = self.config.memory_max.is_some_and(|max| self.state.bytes() as u64 >= max);
        is_full && !self.can_evict()
    }

    /// Starts a linearizable read of nothing. Once it is answered, [`etcd`](Node::etcd) includes
    /// every write that was acknowledged before this call.
    ///
    /// # Errors
    /// The reason for rejecting the read.
    pub fn etcd_barrier(
        &mut self,
        now: &Now,
        to: ReplyTo,
    ) -> Result<ReadOutcome<'static>, Refusal> {
        if self.checks_slots() && !self.check_superseded()? {
            return Ok(ReadOutcome::Later);
        }
        let quorum = self.barrier_quorum();
        inject_bug!(self, EtcdReadIsLocal, quorum = kvorum_protocol::Quorum::Count(1));
        let options = Options { quorum: Some(quorum), timeout: None };
        let asker = ReadContext { to, after: LogIndex(0), hash: None, options };
        let deferred = self.defer(now, &asker, &empty_read());
        deferred.unwrap_or(Ok(ReadOutcome::Ready(Response::Ok, None)))
    }
}
