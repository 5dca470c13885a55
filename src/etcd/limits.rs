//! The limits of the etcd keyspace. Those of writes decide the outcome of log entries, so they can
//! only change with a cluster version.

use kvorum_protocol::cluster_version::Rules;

/// The default limit on an encoded request, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 1536 << 10;

/// The default limit on one batch of an import. The largest key fits with its metadata.
pub const IMPORT_BYTES_MAX: usize = 2 << 20;

/// The limits that a node's settings can change. The node that receives a request checks them. An
/// entry is checked only against the highest ones of its cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most bytes of an encoded write.
    pub request_bytes: usize,
    /// The most comparisons of a transaction, or operations of a branch. A nested transaction gets
    /// the remainder of its parent.
    pub txn_ops: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::DEFAULT
    }
}

impl Limits {
    /// The defaults of etcd, and the highest limits before cluster version 9.
    pub const DEFAULT: Limits = Limits { request_bytes: REQUEST_BYTES_MAX, txn_ops: 128 };

    /// The highest limits.
    pub const MAX: Limits = Limits { request_bytes: 32 << 20, txn_ops: 32_768 };

    /// Returns the part of these limits that a cluster version supports.
    #[must_use]
    pub fn in_version(self, cluster_version: u16) -> Limits {
        let max = if Rules::of(cluster_version).raises_etcd_limits {
            Limits::MAX
        } else {
            Limits::DEFAULT
        };
        Limits {
            request_bytes: self.request_bytes.min(max.request_bytes),
            txn_ops: self.txn_ops.min(max.txn_ops),
        }
    }

    /// Returns the most bytes of any message, such as a batch of an import.
    #[must_use]
    pub fn message_bytes(self) -> usize {
        IMPORT_BYTES_MAX + self.request_bytes.saturating_sub(REQUEST_BYTES_MAX)
    }

    /// Returns the most comparisons and operations of a transaction, including all nested ones.
    #[must_use]
    pub fn txn_total_ops(self) -> usize {
        (4 * self.txn_ops).max(4096)
    }
}

/// The most levels of transactions.
pub const TXN_DEPTH_MAX: usize = 16;

/// The most bytes of stored keys and values that a transaction or a deletion may return or copy.
pub const TXN_BYTES_MAX: usize = 128 << 20;

/// The most keys that the comparisons and reads of a transaction may examine.
pub const TXN_KEYS_MAX: usize = 1 << 22;

/// The most bytes of the response to a Range.
pub const RANGE_BYTES_MAX: usize = 1 << 30;

/// A slice of a Range ends after this many keys.
pub const SLICE_KEYS_MAX: usize = 4096;

/// A slice of a Range ends once it has copied this many bytes.
pub const SLICE_BYTES_SOFT: usize = 1 << 20;

/// The most leases.
pub const LEASES_MAX: usize = 1 << 20;

/// The most leases that one entry renews.
pub const RENEWALS_MAX: usize = 1024;

/// A shorter TTL is raised to this many seconds, as in etcd with its default timeouts.
pub const LEASE_TTL_MIN: i64 = 2;

/// The longest TTL in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// The most replaced values that one entry frees.
pub const PURGED_MAX: u64 = 4096;

/// The highest revision or version that is accepted from a snapshot, so that counting cannot
/// overflow. An import may use half of it.
pub const REVISION_MAX: i64 = 1 << 62;
