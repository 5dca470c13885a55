//! The supported messages of the Cluster, Maintenance and health services.

use super::ResponseHeader;
use super::define::{enumerations, message, messages};
use crate::json::Enumeration as _;

messages! {
    /// A member of the cluster.
    Member {
        /// The member's ID.
        1 id as "ID": uint64,
        /// The member's name.
        2 name: string,
        /// The URLs for other members.
        3 peer_urls as "peerURLs": repeated string,
        /// The URLs for clients.
        4 client_urls as "clientURLs": repeated string,
        /// Whether the member has no vote.
        5 is_learner as "isLearner": bool,
    }

    /// Lists the members.
    MemberListRequest {
        /// Requires the current list instead of the member's local one.
        1 linearizable: bool,
    }

    /// The response to a [`MemberListRequest`].
    MemberListResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The members.
        2 members: repeated Member,
    }

    /// Reads the status of the member.
    StatusRequest {}

    /// The response to a [`StatusRequest`].
    StatusResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The version of the API.
        2 version: string,
        /// The size of the keyspace in bytes.
        3 db_size as "dbSize": int64,
        /// The leader's ID, or 0.
        4 leader: uint64,
        /// The commit index.
        5 raft_index as "raftIndex": uint64,
        /// The Raft term.
        6 raft_term as "raftTerm": uint64,
        /// The applied index.
        7 raft_applied_index as "raftAppliedIndex": uint64,
        /// The member's alarms and health problems.
        8 errors: repeated string,
        /// The part of `db_size` that is in use.
        9 db_size_in_use as "dbSizeInUse": int64,
        /// Whether the member has no vote.
        10 is_learner as "isLearner": bool,
        /// The version of the storage format.
        11 storage_version as "storageVersion": string,
        /// The limit of `db_size`.
        12 db_size_quota as "dbSizeQuota": int64,
    }

    /// Lists, raises or clears alarms.
    AlarmRequest {
        /// The action.
        1 action: enumeration("AlarmAction"),
        /// The member, or 0 for all.
        2 member_id as "memberID": uint64,
        /// The alarm.
        3 alarm: enumeration("AlarmType"),
    }

    /// An alarm of one member.
    AlarmMember {
        /// The member's ID.
        1 member_id as "memberID": uint64,
        /// The alarm.
        2 alarm: enumeration("AlarmType"),
    }

    /// The response to an [`AlarmRequest`].
    AlarmResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The alarms.
        2 alarms: repeated AlarmMember,
    }

    /// Defragments the member's storage.
    DefragmentRequest {}

    /// The response to a [`DefragmentRequest`].
    DefragmentResponse {
        /// The header.
        1 header: ResponseHeader,
    }

    /// Removes or promotes a member. The response is a [`MemberListResponse`].
    MemberRequest {
        /// The member's ID.
        1 id as "ID": uint64,
    }

    /// Transfers leadership. The response is an [`EmptyResponse`].
    MoveLeaderRequest {
        /// The new leader's ID.
        1 target_id as "targetID": uint64,
    }

    /// A response that only reports success.
    EmptyResponse {
        /// The header.
        1 header: ResponseHeader,
    }

    /// Computes a hash of all keys.
    HashKvRequest {
        /// The revision, or 0 for the current one.
        1 revision: int64,
    }

    /// The response to a [`HashKvRequest`].
    HashKvResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The hash.
        2 hash: uint32,
        /// The revision of the last compaction, or -1.
        3 compact_revision: int64,
        /// The revision whose keys are hashed.
        4 hash_revision: int64,
    }

    /// One part of a snapshot.
    SnapshotResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The length of the later parts, without the final checksum.
        2 remaining_bytes: uint64,
        /// The part.
        3 blob: bytes,
        /// The version of the API.
        4 version: string,
    }

    /// A request of gRPC's health service.
    HealthCheckRequest {
        /// The service, or nothing for the whole server.
        1 service: string,
    }

    /// The response to a [`HealthCheckRequest`].
    HealthCheckResponse {
        /// The number of a `ServingStatus`.
        1 status: uint32,
    }
}

enumerations! {
    /// The action of an [`AlarmRequest`].
    AlarmAction {
        /// Lists the alarms.
        0 Get "GET",
        /// Raises an alarm.
        1 Activate "ACTIVATE",
        /// Clears an alarm.
        2 Deactivate "DEACTIVATE",
    }

    /// The kind of an alarm.
    AlarmType {
        /// In a request: all kinds.
        0 None "NONE",
        /// The space quota is exhausted.
        1 NoSpace "NOSPACE",
        /// The members' states differ.
        2 Corrupt "CORRUPT",
    }
}
