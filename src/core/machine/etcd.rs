//! Access to the etcd keyspace. Its writes are [ordinary writes](crate::Node::write).

use kvorum_etcd::View;

use crate::machine::Machine;

/// The most memory for compacted history that this node's readers need.
const RETAINED_BYTES_MAX: u64 = 128 << 20;

/// That memory is also limited to this fraction of `--memory-max`.
const RETAINED_PART: u64 = 8;

impl Machine {
    /// Returns the etcd keyspace as far as it is applied, or `None` while a snapshot is loaded.
    #[inline]
    pub(crate) fn etcd(&self) -> Option<View<'_>> {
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
}
