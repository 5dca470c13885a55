//! The messages of the Lease service.

use super::ResponseHeader;
use super::define::{message, messages};

messages! {
    /// Creates a lease.
    LeaseGrantRequest {
        /// The TTL in seconds.
        1 ttl as "TTL": int64,
        /// The ID of the lease, or 0 to let the server choose.
        2 id as "ID": int64,
    }

    /// The response to a [`LeaseGrantRequest`].
    LeaseGrantResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The ID of the lease.
        2 id as "ID": int64,
        /// The granted TTL in seconds.
        3 ttl as "TTL": int64,
    }

    /// Ends a lease and deletes its keys.
    LeaseRevokeRequest {
        /// The ID of the lease.
        1 id as "ID": int64,
    }

    /// The response to a [`LeaseRevokeRequest`].
    LeaseRevokeResponse {
        /// The header.
        1 header: ResponseHeader,
    }

    /// Renews a lease.
    LeaseKeepAliveRequest {
        /// The ID of the lease.
        1 id as "ID": int64,
    }

    /// The response to a [`LeaseKeepAliveRequest`].
    LeaseKeepAliveResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The ID of the lease.
        2 id as "ID": int64,
        /// The new TTL in seconds, or 0 if the lease does not exist.
        3 ttl as "TTL": int64,
    }

    /// Reads a lease.
    LeaseTimeToLiveRequest {
        /// The ID of the lease.
        1 id as "ID": int64,
        /// Returns the attached keys.
        2 keys: bool,
    }

    /// The response to a [`LeaseTimeToLiveRequest`].
    LeaseTimeToLiveResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The ID of the lease.
        2 id as "ID": int64,
        /// The remaining TTL in seconds, or -1 if the lease does not exist.
        3 ttl as "TTL": int64,
        /// The TTL in seconds that a renewal restores.
        4 granted_ttl as "grantedTTL": int64,
        /// The attached keys, if they were requested.
        5 keys: repeated bytes,
    }

    /// Lists all leases.
    LeaseLeasesRequest {}

    /// A lease in a [`LeaseLeasesResponse`].
    LeaseStatus {
        /// The ID of the lease.
        1 id as "ID": int64,
    }

    /// The response to a [`LeaseLeasesRequest`].
    LeaseLeasesResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The leases.
        2 leases: repeated LeaseStatus,
    }
}
