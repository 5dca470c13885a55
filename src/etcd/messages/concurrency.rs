//! The messages of the Lock (`v3lockpb`) and Election (`v3electionpb`) services.

use super::define::{message, messages};
use super::{KeyValue, ResponseHeader};

messages! {
    /// Waits for a lock.
    LockRequest {
        /// The name of the lock.
        1 name: bytes,
        /// The lease that holds the lock.
        2 lease: int64,
    }

    /// The response to a [`LockRequest`].
    LockResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The key that exists while the lock is held.
        2 key: bytes,
    }

    /// Releases a lock.
    UnlockRequest {
        /// The key from the [`LockResponse`].
        1 key: bytes,
    }

    /// The response to an [`UnlockRequest`].
    UnlockResponse {
        /// The header.
        1 header: ResponseHeader,
    }

    /// Waits for the leadership of an election.
    CampaignRequest {
        /// The name of the election.
        1 name: bytes,
        /// The lease that holds the leadership.
        2 lease: int64,
        /// The leader's initial value.
        3 value: bytes,
    }

    /// The response to a [`CampaignRequest`].
    CampaignResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The proof of leadership.
        2 leader: LeaderKey,
    }

    /// Identifies one leadership of an election.
    LeaderKey {
        /// The name of the election.
        1 name: bytes,
        /// The key that exists during the leadership.
        2 key: bytes,
        /// The revision that created the key.
        3 rev: int64,
        /// The lease of the key.
        4 lease: int64,
    }

    /// Reads or observes the leader of an election.
    LeaderRequest {
        /// The name of the election.
        1 name: bytes,
    }

    /// The response to a [`LeaderRequest`].
    LeaderResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The leader's key and value.
        2 kv: KeyValue,
    }

    /// Ends a leadership.
    ResignRequest {
        /// The leadership.
        1 leader: LeaderKey,
    }

    /// The response to a [`ResignRequest`].
    ResignResponse {
        /// The header.
        1 header: ResponseHeader,
    }

    /// Replaces the leader's value.
    ProclaimRequest {
        /// The leadership.
        1 leader: LeaderKey,
        /// The new value.
        2 value: bytes,
    }

    /// The response to a [`ProclaimRequest`].
    ProclaimResponse {
        /// The header.
        1 header: ResponseHeader,
    }
}
