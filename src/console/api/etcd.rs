//! Reads the etcd keyspace through the node's JSON gateway, which checks the user's permissions.

use std::io::{Read as _, Write as _};

use kvorum_commands::acl::{EtcdUse, Grant};
use kvorum_etcd::json::Json;
use kvorum_etcd::messages::{AuthenticateResponse, KeyValue, RangeResponse};
use kvorum_http::ResponseHead;
use serde::Deserialize;
use serde_json::{Value, json};

use super::bytes::{Bytes, encode};
use super::{Session, parse};
use crate::error::Error;
use crate::node::open_socket;
use crate::reply::STRING_BYTES_MAX;

/// The size of a page.
const PAGE_KEYS: usize = 100;

/// The longest response of the gateway. A value cannot be read in parts.
const RESPONSE_BYTES_MAX: u64 = 32 << 20;

#[derive(Deserialize)]
pub struct Listing {
    prefix: Bytes,
    after: Option<Bytes>,
}

#[derive(Deserialize)]
pub struct Lookup {
    key: Bytes,
}

/// The exclusive end of a range of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Vec<u8>),
    Unbounded,
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn range_of(grant: &Grant) -> (Vec<u8>, End) {
    let (start, end) = grant.range();
    let end = match end[..] {
        [] => End::Before(successor(start)),
        [0] => End::Unbounded,
        _ => End::Before(end),
    };
    (start.to_vec(), end)
}

fn row(kv: &KeyValue) -> Value {
    json!({
        "name": encode(&kv.key),
        "version": kv.version.to_string(),
        "create_revision": kv.create_revision.to_string(),
        "mod_revision": kv.mod_revision.to_string(),
        "lease": (kv.lease != 0).then(|| format!("{:016x}", kv.lease)),
    })
}

fn is(error: &Error, expected: kvorum_etcd::Error) -> bool {
    error.message() == expected.message()
}

impl Session {
    /// Returns the next keys with a prefix that the user may read.
    pub(super) fn etcd_keys(&mut self, listing: &Listing) -> Result<Value, Error> {
        let after = listing.after.as_deref().unwrap_or_default();
        let (mut next, mut rows) = (successor(after).max(listing.prefix.to_vec()), Vec::new());
        let prefix_end = Grant::end_of_prefix(&listing.prefix).map_or(End::Unbounded, End::Before);
        for (start, end) in self.readable_ranges()? {
            let (start, end) = (start.max(next.clone()), end.min(prefix_end.clone()));
            let range_end = match &end {
                End::Before(end) if *end <= start => continue,
                End::Before(end) => encode(end),
                End::Unbounded => encode(&[0]),
            };
            let request = json!({
                "key": encode(&start),
                "range_end": range_end,
                "limit": PAGE_KEYS + 1 - rows.len(),
                "keys_only": true,
            });
            rows.extend(self.range(&request)?.kvs.iter().map(row));
            match end {
                End::Before(end) if rows.len() <= PAGE_KEYS => next = end,
                _ => break,
            }
        }
        let after = (rows.len() > PAGE_KEYS).then(|| rows[PAGE_KEYS - 1]["name"].clone());
        rows.truncate(PAGE_KEYS);
        Ok(json!({ "rows": rows, "after": after }))
    }

    /// Returns a key with the start of its value, or null.
    pub(super) fn etcd_key(&mut self, lookup: &Lookup) -> Result<Value, Error> {
        let response = self.range(&json!({ "key": encode(&lookup.key) }))?;
        let Some(kv) = response.kvs.first() else { return Ok(Value::Null) };
        let (mut row, length) = (row(kv), kv.value.len());
        let start = &kv.value[..length.min(STRING_BYTES_MAX)];
        row["value"] = json!({ "bytes": encode(start), "length": length });
        Ok(row)
    }

    /// Returns the ranges of the user and its roles, sorted by their starts. They may overlap.
    fn readable_ranges(&self) -> Result<Vec<(Vec<u8>, End)>, Error> {
        let users = self.users.get().unwrap_or_default();
        let all = self.profile.user.etcd().with_roles(|role| Some(users.get(role)?.user.etcd()));
        let grants = all.grants().iter().filter(|grant| grant.allows(EtcdUse::Read));
        let mut ranges = Vec::from_iter(grants.map(range_of));
        if ranges.is_empty() {
            let message = "this user may read no etcd keys; give it a rule such as etcd%R~/app/*";
            return Err(Error::Forbidden(message.into()));
        }
        ranges.sort_unstable();
        Ok(ranges)
    }

    fn range(&mut self, request: &Value) -> Result<RangeResponse, Error> {
        if !self.etcd_token.is_empty() {
            match self.post("kv/range", request) {
                Err(error) if is(&error, kvorum_etcd::Error::InvalidAuthToken) => {}
                result => return result,
            }
            self.etcd_token.clear();
        }
        if let Some(login) = &self.store.login {
            let login = json!({ "name": login.user(), "password": login.password() });
            match self.post("auth/authenticate", &login) {
                Ok(AuthenticateResponse { token, .. }) => self.etcd_token = token,
                Err(error) if is(&error, kvorum_etcd::Error::AuthNotEnabled) => {}
                Err(error) => return Err(error),
            }
        }
        self.post("kv/range", request)
    }

    /// Makes one call. In HTTP/1.0, the response has no chunks and ends with the connection.
    fn post<T: Json>(&self, path: &str, body: &Value) -> Result<T, Error> {
        let off = || Error::Invalid("this node does not serve etcd; set --etcd-listen".into());
        let connector = self.store.network.etcd.as_deref().ok_or_else(off)?;
        let (mut socket, body) = (open_socket(connector, self.store.peer)?, body.to_string());
        let request = format!(
            "POST /v3/{path} HTTP/1.0\r\nAuthorization: {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.etcd_token,
            body.len(),
        );
        let mut response = Vec::new();
        let sent = socket.write_all(request.as_bytes());
        sent.and_then(|()| socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut response))
            .map_err(|_| Error::Unavailable("the etcd API does not respond; try again shortly"))?;
        let incomplete =
            || Error::Reply("the response is incomplete or exceeds 32 MiB; use etcdctl".into());
        let (head, body) = ResponseHead::parse(&response).ok().flatten().ok_or_else(incomplete)?;
        let message = || {
            let error: Value = parse(body).unwrap_or_default();
            error["message"].as_str().unwrap_or(String::from_utf8_lossy(body).trim()).to_owned()
        };
        match head.status {
            200 => serde_json::from_slice(body).map_err(|_| incomplete()),
            403 => Err(Error::Forbidden(message())),
            429 | 503 => Err(Error::Unreachable(message())),
            _ => Err(Error::Reply(message())),
        }
    }
}
