//! The messages of the Watch service.

use serde::{Deserialize, Serialize};

use super::define::{enumerations, message, messages};
use super::{KeyValue, ResponseHeader};
use crate::json::Enumeration as _;

messages! {
    /// A request on a watch stream.
    WatchRequest {
        /// The request.
        "1, 2, 3" request: oneof "WatchAction" WatchAction,
    }

    /// Starts a watch.
    WatchCreateRequest {
        /// The first key.
        1 key: bytes,
        /// The exclusive end, as in [`RangeRequest`](super::RangeRequest).
        2 range_end or "rangeEnd": bytes,
        /// The first revision to report, or 0 for the next one.
        3 start_revision or "startRevision": int64,
        /// Requests periodic responses without events.
        4 progress_notify or "progressNotify": bool,
        /// The kinds of events to omit.
        5 filters: repeated enumeration("FilterType"),
        /// Adds the previous value to each event.
        6 prev_kv or "prevKv": bool,
        /// The ID of the watch, or 0 to let the server choose.
        7 watch_id or "watchId": int64,
        /// Allows the events of one revision to be split over several responses.
        8 fragment: bool,
    }

    /// Cancels a watch.
    WatchCancelRequest {
        /// The ID of the watch.
        1 watch_id or "watchId": int64,
    }

    /// Requests the revision that all watches of the stream have reached.
    WatchProgressRequest {}

    /// A response on a watch stream.
    WatchResponse {
        /// The header.
        1 header: ResponseHeader,
        /// The ID of the watch, or -1 for the whole stream.
        2 watch_id: int64,
        /// Whether this answers a [`WatchCreateRequest`].
        3 created: bool,
        /// Whether the watch has ended.
        4 canceled: bool,
        /// The oldest revision that can be watched, if compaction has ended the watch.
        5 compact_revision: int64,
        /// The reason why the watch has ended.
        6 cancel_reason: string,
        /// Whether the next response continues this one.
        7 fragment: bool,
        /// The events, in order.
        11 events: repeated Event,
    }

    /// A change of one key.
    Event {
        /// The kind of change.
        1 kind as "type": enumeration("EventType"),
        /// The key after the change. A deleted key has only `key` and `mod_revision`.
        2 kv: KeyValue,
        /// The key before the change, if it was requested and existed.
        3 prev_kv: KeyValue,
    }
}

/// The contents of a [`WatchRequest`].
#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum WatchAction {
    /// Starts a watch.
    #[prost(message, tag = 1)]
    #[serde(rename = "create_request", alias = "createRequest")]
    Create(WatchCreateRequest),
    /// Cancels a watch.
    #[prost(message, tag = 2)]
    #[serde(rename = "cancel_request", alias = "cancelRequest")]
    Cancel(WatchCancelRequest),
    /// Requests the stream's progress.
    #[prost(message, tag = 3)]
    #[serde(rename = "progress_request", alias = "progressRequest")]
    Progress(WatchProgressRequest),
}

enumerations! {
    /// A kind of event that a watch omits.
    FilterType {
        /// Omits writes.
        0 NoPut "NOPUT",
        /// Omits deletions.
        1 NoDelete "NODELETE",
    }

    /// The kind of an [`Event`].
    EventType {
        /// The key was written.
        0 Put "PUT",
        /// The key was deleted, or its lease has ended.
        1 Delete "DELETE",
    }
}

crate::json::list!(filters, i32, "FilterType");
