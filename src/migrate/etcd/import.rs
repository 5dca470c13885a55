//! Copies the keys and leases of an etcd into kvorum's etcd keyspace.
//!
//! 1. The first batch marks the target as importing. From then on the target refuses its clients,
//!    so an import that stops at any point leaves nothing that looks complete. The next import
//!    discards the partial copy.
//! 2. The leases are granted with a TTL that outlasts the copy.
//! 3. The keys follow, all from one revision of the source.
//! 4. The leases get the TTLs that remain in the source at that time.
//! 5. The last batch opens the target to its clients.
//!
//! Memory holds one page of keys, and the ids of the leases.

use std::collections::BTreeSet;
use std::mem;

use kvorum_etcd::Error as EtcdError;
use kvorum_etcd::messages::{
    ImportRequest, ImportResponse, KeyValue, LeaseExpiry, LeaseGrantRequest, LimitsRequest,
    LimitsResponse, PutRequest, RangeResponse,
};
use prost::Message as _;

use super::source::{RANGE, count_keys};
use super::{Endpoints, Error};
use kvorum_formats::Name;

/// A batch is sent before it exceeds this size. A larger key has a batch of its own.
const BATCH_BYTES: usize = 512 << 10;

/// An upper bound for the encoded size of a grant or an expiry, and for the framing of a key.
pub(super) const OVERHEAD_BYTES: usize = 40;

/// The TTL of every lease while the keys are copied: a year.
const HELD_TTL: i64 = 365 * 86_400;

/// Receives each warning as one line.
pub type Warn<'a> = &'a mut dyn FnMut(&str);

/// The state that a [`Source`] reads.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The id of a running cluster.
    pub cluster_id: Option<u64>,
    /// The revision of all keys.
    pub revision: i64,
    /// The number of later revisions that clients may have seen, which the target must skip.
    pub unknown_revisions: i64,
    /// The number of keys at that revision.
    pub keys: u64,
}

/// A cursor over the keys of one revision. Its methods fail if the source cannot be read.
pub trait Source {
    /// Returns the revision and its number of keys.
    fn origin(&self) -> Origin;

    /// Returns the ids of the current leases. Leases have no history.
    fn lease_ids(&mut self) -> Result<BTreeSet<i64>, ImportError>;

    /// Returns the next keys, or `None` after the last.
    fn next_page(&mut self, warn: Warn<'_>) -> Result<Option<Vec<KeyValue>>, ImportError>;

    /// Returns the granted and the remaining TTL of one of those leases, or zeros if it has ended.
    fn ttls(&mut self, id: i64) -> Result<(i64, i64), ImportError>;

    /// Returns the newest revision.
    fn current_revision(&mut self) -> Result<i64, ImportError>;
}

/// The outcome of an import.
#[derive(Debug, Default)]
pub struct Summary {
    /// The revision at which the source was read.
    pub revision: i64,
    /// The source's revision at the end. Changes after `revision` were not copied.
    pub final_revision: i64,
    /// The number of keys copied.
    pub keys: u64,
    /// The total length of those keys and their values.
    pub bytes: u64,
    /// The number of leases copied.
    pub leases: u64,
}

/// The reason that an import failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ImportError {
    #[error("cannot read etcd at {address}: {error}; {}", source_remedy(.error))]
    Source { address: String, error: Error },
    #[error("cannot import through the etcd port {address}: {error}{}", target_remedy(.error))]
    Target { address: String, error: Error },
    #[error("{0}")]
    File(kvorum_formats::ImportError),
    #[error(
        "etcd compacted revision {0} during the copy; stop its clients and its \
         automatic compaction, then run the import again"
    )]
    Compacted(i64),
    #[error("{0} belongs to another etcd cluster; remove it from --from")]
    OtherCluster(String),
    #[error("the source and the target are one cluster; check --from and --servers")]
    SameCluster,
    #[error(
        "the target's etcd keyspace is not empty; delete its keys with `etcdctl del '' \
         --from-key`, or import into a new cluster"
    )]
    NotEmpty,
    #[error("{} too large to import; {remedy}", keys_are(*.count))]
    KeysTooLarge { count: u64, remedy: String },
    #[error(
        "the copy has {found} keys instead of {expected}; check that no other import is \
         running, then run the import again"
    )]
    Incomplete { expected: u64, found: u64 },
}

fn source_remedy(error: &Error) -> &'static str {
    match error {
        _ if is_denial(error) => "put a user who can read all keys in the URL",
        Error::Status { .. } | Error::TooLarge => "check the health of etcd",
        _ => "check the address, and use etcds:// if and only if etcd uses TLS",
    }
}

fn target_remedy(error: &Error) -> &'static str {
    match error {
        _ if is_denial(error) => "; use --user with the rule etcd~*",
        _ if error.is(EtcdError::NoSpace) => "; raise --memory-max",
        _ if error.is(EtcdError::RequestTooLarge) => {
            "; give all nodes the same --etcd-request-bytes-max"
        }
        Error::Status { .. } => "",
        _ => "; check that port, or name it with --etcd-servers",
    }
}

fn is_denial(error: &Error) -> bool {
    let denials = [EtcdError::UserEmpty, EtcdError::AuthFailed, EtcdError::PermissionDenied];
    denials.into_iter().any(|denial| error.is(denial))
}

/// Copies `source` to `target`. A dry run reads everything and checks the target, but does not
/// write. `progress` receives the number of keys read so far, and their total.
///
/// # Errors
/// The target is then unchanged, or refuses its clients until an import succeeds.
pub fn import(
    source: &mut dyn Source,
    target: Endpoints,
    is_dry_run: bool,
    mut progress: impl FnMut(u64, u64),
    warn: Warn<'_>,
) -> Result<Summary, ImportError> {
    let origin = source.origin();
    let mut summary = Summary { revision: origin.revision, ..Summary::default() };
    let mut target = Target::begin(target, origin, is_dry_run)?;

    let leases = source.lease_ids()?;
    for &id in &leases {
        target.add_lease(id, HELD_TTL, HELD_TTL)?;
    }

    let mut keys_read = 0;
    while let Some(page) = source.next_page(warn)? {
        keys_read += page.len() as u64;
        // A lease that has ended since the revision has taken its keys with it.
        for kv in page.into_iter().filter(|kv| kv.lease == 0 || leases.contains(&kv.lease)) {
            summary.keys += 1;
            summary.bytes += (kv.key.len() + kv.value.len()) as u64;
            target.add_key(kv, warn)?;
        }
        progress(keys_read, origin.keys);
    }
    check_count(origin.keys, keys_read)?;
    target.sizes.conclude(warn)?;
    if let Some(stored) = target.send()? {
        check_count(summary.keys, stored)?;
    }

    summary.leases = leases.len() as u64;
    for id in leases {
        let (ttl, remaining_ttl) = source.ttls(id)?;
        target.add_lease(id, ttl, remaining_ttl)?;
    }
    summary.final_revision = source.current_revision()?;
    target.finish()?;
    Ok(summary)
}

fn check_count(expected: u64, found: u64) -> Result<(), ImportError> {
    if found == expected { Ok(()) } else { Err(ImportError::Incomplete { expected, found }) }
}

/// Collects leases and keys into batches, and sends them one at a time.
struct Target {
    endpoints: Endpoints,
    is_dry_run: bool,
    sizes: Sizes,
    batch: ImportRequest,
    batch_bytes: usize,
}

impl Target {
    fn begin(endpoints: Endpoints, origin: Origin, is_dry_run: bool) -> Result<Self, ImportError> {
        let revision = origin.revision.saturating_add(origin.unknown_revisions);
        let batch = ImportRequest { revision, first: true, ..Default::default() };
        let sizes = Sizes::default();
        let mut target = Target { endpoints, is_dry_run, sizes, batch, batch_bytes: 0 };
        if let Some(RangeResponse { header, count, .. }) = target.count()? {
            if header.is_some_and(|header| Some(header.cluster_id) == origin.cluster_id) {
                return Err(ImportError::SameCluster);
            }
            if count > 0 {
                return Err(ImportError::NotEmpty);
            }
        }
        target.sizes = Sizes::of(&mut target.endpoints).map_err(|error| target.failure(error))?;
        target.send().map(|_| target)
    }

    /// Counts the keys. Returns `None` while an import is unfinished.
    fn count(&mut self) -> Result<Option<RangeResponse>, ImportError> {
        match self.endpoints.call(RANGE, &count_keys()) {
            Err(error) if error.is(EtcdError::Importing) => Ok(None),
            response => response.map(Some).map_err(|error| self.failure(error)),
        }
    }

    fn add_lease(&mut self, id: i64, ttl: i64, remaining_ttl: i64) -> Result<(), ImportError> {
        self.reserve(2 * OVERHEAD_BYTES)?;
        self.batch.leases.push(LeaseGrantRequest { id, ttl });
        self.batch.expiries.push(LeaseExpiry { id, remaining_ttl: remaining_ttl.unsigned_abs() });
        Ok(())
    }

    fn add_key(&mut self, kv: KeyValue, warn: Warn<'_>) -> Result<(), ImportError> {
        // The import will fail. It reads the other keys to find the limit that all of them need.
        self.is_dry_run |= !self.sizes.check(&kv, warn);
        self.reserve(kv.encoded_len() + OVERHEAD_BYTES)?;
        self.batch.kvs.push(kv);
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ImportError> {
        if self.batch_bytes + bytes > BATCH_BYTES.min(self.sizes.import_bytes_max) {
            self.send()?;
        }
        self.batch_bytes += bytes;
        Ok(())
    }

    /// Sends the batch, and returns the number of keys in the target, except in a dry run.
    fn send(&mut self) -> Result<Option<u64>, ImportError> {
        let empty = ImportRequest { revision: self.batch.revision, ..ImportRequest::default() };
        let batch = mem::replace(&mut self.batch, empty);
        self.batch_bytes = 0;
        if self.is_dry_run {
            return Ok(None);
        }
        match self.endpoints.call("/kvorum.Migration/Import", &batch) {
            Ok(ImportResponse { keys, .. }) => Ok(Some(keys.unsigned_abs())),
            Err(error) => Err(self.failure(error)),
        }
    }

    fn finish(mut self) -> Result<(), ImportError> {
        self.send()?;
        self.batch.last = true;
        match self.send() {
            // An earlier attempt has finished the import, and its response was lost.
            Err(ImportError::Target { error, .. })
                if error.is(EtcdError::InvalidImport) && self.count()?.is_some() =>
            {
                Ok(())
            }
            sent => sent.map(drop),
        }
    }

    fn failure(&self, error: Error) -> ImportError {
        ImportError::Target { address: self.endpoints.address().to_owned(), error }
    }
}

/// The highest value of `--etcd-request-bytes-max`.
const SETTING_BYTES_MAX: usize = kvorum_etcd::limits::Limits::MAX.request_bytes;

/// The target's limits, and the keys so far that exceed them.
#[derive(Default)]
pub(super) struct Sizes {
    request_bytes_max: usize,
    pub import_bytes_max: usize,
    /// The number of keys that can be imported, but not written again.
    unwritable: u64,
    /// The number of keys that cannot be imported.
    refused: u64,
    /// The size of the largest key of either kind in a batch, which exceeds that of its Put.
    largest_bytes: usize,
}

impl Sizes {
    /// Requests the limits.
    pub fn of(target: &mut Endpoints) -> Result<Sizes, Error> {
        let LimitsResponse { request_bytes_max, import_bytes_max, .. } =
            target.call("/kvorum.Migration/Limits", &LimitsRequest {})?;
        let [request_bytes_max, import_bytes_max] =
            [request_bytes_max, import_bytes_max].map(|it| it.try_into().unwrap_or(usize::MAX));
        Ok(Sizes { request_bytes_max, import_bytes_max, ..Sizes::default() })
    }

    /// Reports a key that exceeds a limit. Returns whether the key can be imported.
    pub fn check(&mut self, kv: &KeyValue, warn: Warn<'_>) -> bool {
        let (key, value) = (kv.key.clone(), kv.value.clone());
        let put_bytes =
            PutRequest { key, value, lease: kv.lease, ..Default::default() }.encoded_len();
        let batch_bytes = kv.encoded_len() + OVERHEAD_BYTES;
        let is_refused = batch_bytes > self.import_bytes_max;
        let (count, verb, bytes) = if is_refused {
            (&mut self.refused, "imported", batch_bytes)
        } else if put_bytes > self.request_bytes_max {
            (&mut self.unwritable, "written again", put_bytes)
        } else {
            return true;
        };
        *count += 1;
        self.largest_bytes = self.largest_bytes.max(batch_bytes);
        let key = Name(&kv.key);
        warn(&format!("the key {key} cannot be {verb}: it needs a request of {bytes} bytes"));
        !is_refused
    }

    /// Names the setting that all keys need, in an error if any of them cannot be imported.
    pub fn conclude(&self, warn: Warn<'_>) -> Result<(), ImportError> {
        let (needed, highest) = (self.largest_bytes.div_ceil(1 << 20), SETTING_BYTES_MAX >> 20);
        let remedy = if needed <= highest {
            format!("start all nodes with --etcd-request-bytes-max {needed}MiB or more")
        } else {
            format!(
                "shorten or delete the keys above {highest}MiB, the highest \
                 --etcd-request-bytes-max"
            )
        };
        if self.refused > 0 {
            return Err(ImportError::KeysTooLarge { count: self.refused, remedy });
        }
        if self.unwritable > 0 {
            let (keys, limit) = (keys_are(self.unwritable), self.request_bytes_max);
            warn(&format!("{keys} above the target's request limit of {limit} bytes; {remedy}"));
        }
        Ok(())
    }
}

/// Returns the subject and the verb of a sentence, such as `2 keys are`.
pub(super) fn keys_are(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key is" } else { "keys are" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_the_target_decide() {
        let (request_bytes_max, import_bytes_max) = (3 << 20, 4 << 20);
        let mut sizes = Sizes { request_bytes_max, import_bytes_max, ..Sizes::default() };
        let mut check = |len| {
            let kv = KeyValue { key: "k".into(), value: vec![0; len].into(), ..Default::default() };
            let mut is_reported = false;
            (sizes.check(&kv, &mut |_| is_reported = true), is_reported)
        };
        // The key and the framing of a Put take eight bytes.
        assert_eq!(check(request_bytes_max - 8), (true, false));
        assert_eq!(check(request_bytes_max - 7), (true, true));
        assert_eq!(check(import_bytes_max - 8 - OVERHEAD_BYTES), (true, true));
        assert_eq!(check(import_bytes_max), (false, true));
        assert!(sizes.conclude(&mut |_| ()).unwrap_err().to_string().ends_with(" 5MiB or more"));
    }
}
