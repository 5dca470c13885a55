//! The messages of the KV service.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::define::{enumerations, message, messages};
use crate::json::Enumeration as _;

messages! {
    /// The first field of every response.
    ResponseHeader {
        /// The cluster's ID.
        1 cluster_id: uint64,
        /// The ID of the member that responds.
        2 member_id: uint64,
        /// The store's revision when it served the request.
        3 revision: int64,
        /// The member's Raft term.
        4 raft_term: uint64,
    }

    /// A key at one revision.
    KeyValue {
        /// The key, which is never empty.
        1 key: bytes,
        /// The revision that created the key.
        2 create_revision: int64,
        /// The revision that last changed the key.
        3 mod_revision: int64,
        /// The number of writes since the key was created.
        4 version: int64,
        /// The value.
        5 value: bytes,
        /// The ID of the key's lease, or 0.
        6 lease: int64,
    }

    /// Reads a key or a range of keys.
    RangeRequest {
        /// The first key.
        1 key: bytes,
        /// The exclusive end. Empty selects only `key`; one zero byte selects all keys from `key`.
        2 range_end or "rangeEnd": bytes,
        /// The most keys to return, or 0 for all.
        3 limit: int64,
        /// The revision to read, or 0 for the current one.
        4 revision: int64,
        /// The direction of the sort.
        5 sort_order or "sortOrder": enumeration("SortOrder"),
        /// The field to sort by.
        6 sort_target or "sortTarget": enumeration("SortTarget"),
        /// Reads the member's local state, which may be stale.
        7 serializable: bool,
        /// Omits the values.
        8 keys_only or "keysOnly": bool,
        /// Returns only the count.
        9 count_only or "countOnly": bool,
        /// Omits keys with a lower `mod_revision`.
        10 min_mod_revision or "minModRevision": int64,
        /// Omits keys with a higher `mod_revision`, unless it is 0.
        11 max_mod_revision or "maxModRevision": int64,
        /// Omits keys with a lower `create_revision`.
        12 min_create_revision or "minCreateRevision": int64,
        /// Omits keys with a higher `create_revision`, unless it is 0.
        13 max_create_revision or "maxCreateRevision": int64,
    }

    /// The response to a [`RangeRequest`].
    RangeResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The selected keys.
        2 kvs: repeated KeyValue,
        /// Whether the limit has left keys out.
        3 more: bool,
        /// The number of keys in the whole range, regardless of the limit and the filters.
        4 count: int64,
    }

    /// Writes a key.
    PutRequest {
        /// The key.
        1 key: bytes,
        /// The value.
        2 value: bytes,
        /// The lease to attach the key to, or 0.
        3 lease: int64,
        /// Returns the previous value.
        4 prev_kv or "prevKv": bool,
        /// Keeps the value of the key, which must exist.
        5 ignore_value or "ignoreValue": bool,
        /// Keeps the lease of the key, which must exist.
        6 ignore_lease or "ignoreLease": bool,
    }

    /// The response to a [`PutRequest`].
    PutResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The key before the write, if it was requested and existed.
        2 prev_kv: KeyValue,
    }

    /// Deletes a key or a range of keys.
    DeleteRangeRequest {
        /// The first key.
        1 key: bytes,
        /// The exclusive end, as in [`RangeRequest`].
        2 range_end or "rangeEnd": bytes,
        /// Returns the deleted keys.
        3 prev_kv or "prevKv": bool,
    }

    /// The response to a [`DeleteRangeRequest`].
    DeleteRangeResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The number of deleted keys.
        2 deleted: int64,
        /// The deleted keys, if they were requested.
        3 prev_kvs: repeated KeyValue,
    }

    /// An operation of a transaction.
    RequestOp {
        /// The operation.
        "1, 2, 3, 4" request: oneof "Operation" Operation,
    }

    /// The result of a [`RequestOp`].
    ResponseOp {
        /// The result.
        "1, 2, 3, 4" response: oneof "OperationResponse" OperationResponse,
    }

    /// A condition on a key, or on every key of a range.
    Compare {
        /// The operator.
        1 result: enumeration("CompareResult"),
        /// The field to compare.
        2 target: enumeration("CompareTarget"),
        /// The first key.
        3 key: bytes,
        /// The right operand. It counts as zero or empty unless it matches `target`.
        "4, 5, 6, 7, 8" operand: oneof "Operand" Operand,
        /// The exclusive end, as in [`RangeRequest`].
        64 range_end or "rangeEnd": bytes,
    }

    /// Executes one of two lists of operations atomically.
    TxnRequest {
        /// The conditions.
        1 compare: repeated Compare,
        /// The operations to execute if all conditions hold.
        2 success: repeated RequestOp,
        /// The operations to execute otherwise.
        3 failure: repeated RequestOp,
    }

    /// The response to a [`TxnRequest`].
    TxnResponse {
        /// The header.
        1 header: ResponseHeader,
        /// Whether all conditions held.
        2 succeeded: bool,
        /// The results of the executed operations.
        3 responses: repeated ResponseOp,
    }

    /// Discards the history before a revision.
    CompactionRequest {
        /// The oldest revision that stays readable.
        1 revision: int64,
        /// Ignored: the memory is always freed in the background.
        2 physical: bool,
    }

    /// The response to a [`CompactionRequest`].
    CompactionResponse {
        /// The header.
        1 header: ResponseHeader,
    }
}

impl ResponseHeader {
    /// Returns a header with only a revision.
    #[must_use]
    pub fn at(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..ResponseHeader::default() })
    }
}

/// The contents of a [`RequestOp`].
#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum Operation {
    /// A read.
    #[prost(message, tag = 1)]
    #[serde(rename = "request_range", alias = "requestRange")]
    Range(RangeRequest),
    /// A write.
    #[prost(message, tag = 2)]
    #[serde(rename = "request_put", alias = "requestPut")]
    Put(PutRequest),
    /// A deletion.
    #[prost(message, tag = 3)]
    #[serde(rename = "request_delete_range", alias = "requestDeleteRange")]
    DeleteRange(DeleteRangeRequest),
    /// A nested transaction.
    #[prost(message, tag = 4)]
    #[serde(rename = "request_txn", alias = "requestTxn")]
    Txn(TxnRequest),
}

/// The contents of a [`ResponseOp`].
#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum OperationResponse {
    /// The result of a read.
    #[prost(message, tag = 1)]
    #[serde(rename = "response_range")]
    Range(RangeResponse),
    /// The result of a write.
    #[prost(message, tag = 2)]
    #[serde(rename = "response_put")]
    Put(PutResponse),
    /// The result of a deletion.
    #[prost(message, tag = 3)]
    #[serde(rename = "response_delete_range")]
    DeleteRange(DeleteRangeResponse),
    /// The result of a nested transaction.
    #[prost(message, tag = 4)]
    #[serde(rename = "response_txn")]
    Txn(TxnResponse),
}

/// The right operand of a [`Compare`].
#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operand {
    /// A number of writes.
    #[prost(int64, tag = 4)]
    #[serde(with = "crate::json::integer")]
    Version(i64),
    /// A revision of creation.
    #[prost(int64, tag = 5)]
    #[serde(with = "crate::json::integer", alias = "createRevision")]
    CreateRevision(i64),
    /// A revision of the last change.
    #[prost(int64, tag = 6)]
    #[serde(with = "crate::json::integer", alias = "modRevision")]
    ModRevision(i64),
    /// A value.
    #[prost(bytes = "bytes", tag = 7)]
    #[serde(with = "crate::json::bytes")]
    Value(Bytes),
    /// A lease ID.
    #[prost(int64, tag = 8)]
    #[serde(with = "crate::json::integer")]
    Lease(i64),
}

enumerations! {
    /// The direction in which a range is sorted.
    SortOrder {
        /// Ascending.
        0 None "NONE",
        /// Lowest first.
        1 Ascend "ASCEND",
        /// Highest first.
        2 Descend "DESCEND",
    }

    /// The field by which a range is sorted.
    SortTarget {
        /// [`KeyValue::key`].
        0 Key "KEY",
        /// [`KeyValue::version`].
        1 Version "VERSION",
        /// [`KeyValue::create_revision`].
        2 Create "CREATE",
        /// [`KeyValue::mod_revision`].
        3 Mod "MOD",
        /// [`KeyValue::value`].
        4 Value "VALUE",
    }

    /// The operator of a comparison.
    CompareResult {
        /// `=`.
        0 Equal "EQUAL",
        /// `>`.
        1 Greater "GREATER",
        /// `<`.
        2 Less "LESS",
        /// `!=`.
        3 NotEqual "NOT_EQUAL",
    }

    /// The field that a comparison tests.
    CompareTarget {
        /// [`KeyValue::version`].
        0 Version "VERSION",
        /// [`KeyValue::create_revision`].
        1 Create "CREATE",
        /// [`KeyValue::mod_revision`].
        2 Mod "MOD",
        /// [`KeyValue::value`].
        3 Value "VALUE",
        /// [`KeyValue::lease`].
        4 Lease "LEASE",
    }
}
