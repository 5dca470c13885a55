//! The etcd keyspace, on a state that applies entries directly and on one node in virtual time.

mod candidates;
pub mod draw;
mod import;
mod model;
mod node;
mod requests;
mod retained;

use bytes::Bytes;
use kvorum_etcd::messages::*;
use kvorum_etcd::{Error, Write, decode_reply};
use kvorum_protocol::cluster_version::ETCD;

use crate::support::replica::Replica;

fn replica() -> Replica {
    Replica::at_version(ETCD)
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), prev_kv: false }
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: bytes("\0"), range_end: bytes("\0"), ..RangeRequest::default() }
}

/// Something that applies writes.
trait Etcd {
    /// Returns the reply.
    fn send(&mut self, write: &Write) -> Vec<u8>;

    /// Returns the revision in the header of the response.
    fn revision_after(&mut self, write: &Write) -> Result<i64, Error> {
        let response: CompactionResponse = decode_reply(&self.send(write))?;
        Ok(response.header.expect("a header").revision)
    }

    fn put(&mut self, key: &str, value: &str) -> Result<i64, Error> {
        self.revision_after(&Write::Put(put(key, value)))
    }

    fn compact(&mut self, revision: i64) -> Result<i64, Error> {
        self.revision_after(&Write::Compact(CompactionRequest { revision, physical: false }))
    }

    fn purge(&mut self) {
        self.send(&Write::Purge(PurgeRequest { count: 4096, advances: false }));
    }

    fn grant_lease(&mut self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        decode_reply(&self.send(&Write::Grant(LeaseGrantRequest { id, ttl })))
    }
}

impl Etcd for Replica {
    fn send(&mut self, write: &Write) -> Vec<u8> {
        self.apply(write.command(&mut Vec::new()).op);
        self.state.reply.clone()
    }
}
