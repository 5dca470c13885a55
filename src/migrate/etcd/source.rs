//! Reads a running etcd at one revision. No call changes the source or renews a lease.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_etcd::Error as EtcdError;
use kvorum_etcd::limits::RANGE_BYTES_MAX;
use kvorum_etcd::messages::{
    KeyValue, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use prost::Message;

use super::client::RESPONSE_BYTES_DEFAULT;
use super::import::{Origin, Source, Warn};
use super::{Endpoints, Error, ImportError};

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";

/// etcd limits a page only by its number of keys, so that number is adapted to reach this size.
const PAGE_BYTES: usize = 8 << 20;

/// This many keys of etcd's largest default size fit in one response.
const FIRST_PAGE_KEYS: u16 = 32;
const PAGE_KEYS_MAX: u16 = 4096;

/// The factor by which the number of keys grows at most, and shrinks after an oversized page.
const PAGE_STEP: u16 = 4;

/// Returns a request for the whole keyspace.
fn all_keys() -> RangeRequest {
    let zero = Bytes::from_static(b"\0");
    RangeRequest { key: zero.clone(), range_end: zero, ..RangeRequest::default() }
}

/// Returns a request for the number of keys and the current revision.
pub(super) fn count_keys() -> RangeRequest {
    RangeRequest { count_only: true, ..all_keys() }
}

/// A running etcd as the source of an import.
pub struct Running {
    endpoints: Endpoints,
    cluster_id: u64,
    revision: i64,
    /// The number of keys at that revision.
    keys: u64,
    /// The first key of the next page, or `None` after the last page.
    next_key: Option<Bytes>,
    page_keys: u16,
}

impl Running {
    /// Connects, and fixes the revision.
    ///
    /// # Errors
    /// etcd cannot be read.
    pub fn open(mut endpoints: Endpoints) -> Result<Running, ImportError> {
        let response: RangeResponse =
            endpoints.call(RANGE, &count_keys()).map_err(|error| failure(&endpoints, error))?;
        let ResponseHeader { cluster_id, revision, .. } = response.header.unwrap_or_default();
        let (keys, next_key) = (response.count.unsigned_abs(), Some(all_keys().key));
        Ok(Running { endpoints, cluster_id, revision, keys, next_key, page_keys: FIRST_PAGE_KEYS })
    }

    fn call<Response: Message + Default>(
        &mut self,
        path: &str,
        request: &impl Message,
    ) -> Result<Response, ImportError> {
        self.endpoints.call(path, request).map_err(|error| failure(&self.endpoints, error))
    }

    /// Fails if a retry has reached a member of another cluster.
    fn check_cluster(&self, header: Option<ResponseHeader>) -> Result<ResponseHeader, ImportError> {
        let header = header.filter(|header| header.cluster_id == self.cluster_id);
        header.ok_or_else(|| ImportError::OtherCluster(self.endpoints.address().to_owned()))
    }
}

impl Source for Running {
    fn origin(&self) -> Origin {
        Origin {
            cluster_id: Some(self.cluster_id),
            revision: self.revision,
            unknown_revisions: 0,
            keys: self.keys,
        }
    }

    fn next_page(&mut self, _: Warn<'_>) -> Result<Option<Vec<KeyValue>>, ImportError> {
        let Some(key) = self.next_key.take() else { return Ok(None) };
        let mut request = RangeRequest { key, revision: self.revision, ..all_keys() };
        let page: RangeResponse = loop {
            request.limit = self.page_keys.into();
            // A page of one key cannot shrink.
            self.endpoints.response_bytes_max =
                if self.page_keys == 1 { RANGE_BYTES_MAX } else { RESPONSE_BYTES_DEFAULT };
            match self.endpoints.call(RANGE, &request) {
                Ok(page) => break page,
                Err(Error::TooLarge) if self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(PAGE_STEP);
                }
                Err(error) if error.is(EtcdError::Compacted) => {
                    return Err(ImportError::Compacted(self.revision));
                }
                Err(error) => return Err(failure(&self.endpoints, error)),
            }
        };
        let fitting = usize::from(self.page_keys) * PAGE_BYTES / page.encoded_len().max(1);
        let keys_max = PAGE_KEYS_MAX.min(self.page_keys * PAGE_STEP);
        self.page_keys = u16::try_from(fitting).unwrap_or(keys_max).clamp(1, keys_max);
        self.check_cluster(page.header)?;
        // A page that does not advance ends the copy, which then has too few keys.
        let last = page.kvs.last().filter(|last| page.more && last.key >= request.key);
        self.next_key = last.map(|last| [&last.key[..], b"\0"].concat().into());
        Ok(Some(page.kvs))
    }

    fn lease_ids(&mut self) -> Result<BTreeSet<i64>, ImportError> {
        let response: LeaseLeasesResponse =
            self.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {})?;
        self.check_cluster(response.header)?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    fn ttls(&mut self, id: i64) -> Result<(i64, i64), ImportError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let LeaseTimeToLiveResponse { granted_ttl, ttl, .. } =
            self.call("/etcdserverpb.Lease/LeaseTimeToLive", &request)?;
        // etcd rounds down, and a lease must not expire earlier than its holder expects.
        let remaining = ttl.saturating_add(1).min(granted_ttl).max(0);
        Ok((granted_ttl, remaining))
    }

    fn current_revision(&mut self) -> Result<i64, ImportError> {
        let request = RangeRequest { range_end: Bytes::new(), ..count_keys() };
        let response: RangeResponse = self.call(RANGE, &request)?;
        self.check_cluster(response.header).map(|header| header.revision)
    }
}

fn failure(endpoints: &Endpoints, error: Error) -> ImportError {
    ImportError::Source { address: endpoints.address().to_owned(), error }
}
