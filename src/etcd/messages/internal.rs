//! kvorum's own messages: those of `kvorum.Migration/Import`, which loads a copy of another etcd,
//! and those that only occur in the log.

use super::define::{message, messages};
use super::{
    KeyValue, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader,
};

messages! {
    /// One batch of an import. Any batch but the last may be repeated before the next is sent.
    ImportRequest {
        /// The revision at which the source was read; equal in all batches.
        1 revision: int64,
        /// Leases to grant before the keys are loaded.
        2 leases: repeated LeaseGrantRequest,
        /// Keys to load, with their revisions and versions. A key without its lease is skipped.
        3 kvs: repeated KeyValue,
        /// Whether this batch ends the import.
        4 last: bool,
        /// Whether this batch begins the import, and discards the keys of an unfinished one.
        5 first: bool,
        /// Leases that expire before their whole TTL has passed. Applied after `leases`.
        6 expiries: repeated LeaseExpiry,
    }

    /// The time that remains of a lease.
    LeaseExpiry {
        /// The lease. An unknown one is ignored.
        1 id: int64,
        /// The seconds until it expires, at most its TTL.
        2 remaining_ttl: uint64,
    }

    /// The response to an [`ImportRequest`].
    ImportResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The number of keys in the keyspace.
        2 keys: int64,
    }

    /// Renews many leases in one entry.
    RenewRequest {
        /// The leases.
        1 leases: repeated LeaseKeepAliveRequest,
    }

    /// The response to a [`RenewRequest`].
    RenewResponse {
        /// One response for each lease of the request, in order.
        1 leases: repeated LeaseKeepAliveResponse,
    }

    /// Frees a part of the compacted history. Its response is empty.
    PurgeRequest {
        /// The most replaced values to free.
        1 count: uint64,
        /// If the history is compacted at the current revision, moves both up by one first. This
        /// frees the values that the revision has replaced when no write can, for lack of memory.
        2 advances: bool,
    }

    /// The key of one call of Lock or Campaign.
    Candidacy {
        /// The key.
        1 key: bytes,
        /// The revision that has created it.
        2 create_revision: int64,
        /// Whether the key stays even without a call, because the client will repeat its call.
        3 keeps_key: bool,
    }

    /// Asks a member for its limits.
    LimitsRequest {}

    /// The response to a [`LimitsRequest`].
    LimitsResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The most bytes of an encoded write.
        2 request_bytes_max: uint64,
        /// The most bytes of an encoded [`ImportRequest`].
        3 import_bytes_max: uint64,
    }
}
