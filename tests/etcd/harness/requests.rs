//! The paths of the unary methods, and short forms of common requests.

use std::fmt::Debug;

use bytes::Bytes;
use kvorum_etcd::json::Json;
use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Call, Client, Error};
use prost::Message;

/// The request of a unary method.
pub trait Unary: Message + Json + Debug {
    type Response: Message + Json;
    const PATH: &str;
    const JSON_PATH: &str;

    fn try_send(&self, client: &Client) -> Result<Self::Response, Error> {
        client.call(Self::PATH, self)
    }

    #[track_caller]
    fn send(&self, client: &Client) -> Self::Response {
        self.try_send(client).unwrap()
    }
}

macro_rules! unary {
    ($($request:ident $response:ident $path:literal $json_path:literal,)*) => {$(
        impl Unary for $request {
            type Response = $response;
            const PATH: &str = $path;
            const JSON_PATH: &str = concat!("/v3/", $json_path);
        }
    )*};
}

unary! {
    RangeRequest RangeResponse "/etcdserverpb.KV/Range" "kv/range",
    PutRequest PutResponse "/etcdserverpb.KV/Put" "kv/put",
    DeleteRangeRequest DeleteRangeResponse "/etcdserverpb.KV/DeleteRange" "kv/deleterange",
    TxnRequest TxnResponse "/etcdserverpb.KV/Txn" "kv/txn",
    CompactionRequest CompactionResponse "/etcdserverpb.KV/Compact" "kv/compaction",
    LeaseGrantRequest LeaseGrantResponse "/etcdserverpb.Lease/LeaseGrant" "lease/grant",
    LeaseRevokeRequest LeaseRevokeResponse "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke",
    LeaseKeepAliveRequest LeaseKeepAliveResponse
        "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive",
    LeaseTimeToLiveRequest LeaseTimeToLiveResponse
        "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive",
    LeaseLeasesRequest LeaseLeasesResponse "/etcdserverpb.Lease/LeaseLeases" "lease/leases",
    AuthenticateRequest AuthenticateResponse "/etcdserverpb.Auth/Authenticate" "auth/authenticate",
    LockRequest LockResponse "/v3lockpb.Lock/Lock" "lock/lock",
    UnlockRequest UnlockResponse "/v3lockpb.Lock/Unlock" "lock/unlock",
    CampaignRequest CampaignResponse "/v3electionpb.Election/Campaign" "election/campaign",
    ProclaimRequest ProclaimResponse "/v3electionpb.Election/Proclaim" "election/proclaim",
    LeaderRequest LeaderResponse "/v3electionpb.Election/Leader" "election/leader",
    ResignRequest ResignResponse "/v3electionpb.Election/Resign" "election/resign",
}

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

pub fn get(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..RangeRequest::default() }
}

/// Reads all keys from `key` on.
pub fn get_from(key: &str) -> RangeRequest {
    RangeRequest { range_end: bytes("\0"), ..get(key) }
}

pub fn delete(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), ..DeleteRangeRequest::default() }
}

/// A transaction without comparisons.
pub fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Watches all keys from `key` on.
pub fn watch_from(key: &str, start_revision: i64) -> WatchCreateRequest {
    let (key, range_end) = (bytes(key), bytes("\0"));
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// Opens a watch stream, and sends these requests on it.
pub fn open_watch(
    client: &Client,
    actions: impl IntoIterator<Item = WatchAction>,
) -> Call<WatchRequest, WatchResponse> {
    let mut stream = client.open("/etcdserverpb.Watch/Watch").unwrap();
    for action in actions {
        stream.send(&WatchRequest { request: Some(action) }).unwrap();
    }
    stream
}
