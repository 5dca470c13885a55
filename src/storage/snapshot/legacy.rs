//! Converts a snapshot to an older cluster version, for the command line of a release that
//! supports no later one. Its `export` and `backup` parse the snapshot that they download.
//!
//! Sessions are left out, and so is an unfinished `FT.DROPINDEX DD`. Version 3 also loses the
//! replicated settings, and leases and leased keys as if they had expired. Before version 9, there
//! is no position of a followed export, no class of events for arrays, and no count of repeated
//! Lock calls. A snapshot cannot be converted if it has a type that the version lacks, a pending
//! entry without a consumer, attributes, a scheduled flush, a search index, a Consul session or a
//! catalog, or if the etcd keyspace has been used.
//!
//! An older release would restore the record of a sharded store unchanged, with that store's
//! addresses and secret. The record is therefore left out, which is right only if the group owns
//! all slots and no lease belongs to a slot.

use kvorum_collections::ElementLimits;
use kvorum_collections::Piece;
use kvorum_collections::stream::Part;
use kvorum_commands::changes::EXPORT_RECORD;
use kvorum_commands::{ClientPause, GroupLimit, NOTIFY_KEYSPACE_EVENTS, Record};
use kvorum_core::state::consul::is_registered;
use kvorum_core::state::digest::{self, Sum};
use kvorum_core::state::settings::SWAP_PREFIX;
use kvorum_core::state::store::EncodedItem;
use kvorum_core::state::store::leases::{CONSUL_TIMER, id_of};
use kvorum_core::state::store::search::{Catalog, Deletions};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::{
    CONSUL, DATABASES, ETCD, FUNCTIONS, LEASES, LIBRARY, SETTINGS, USERS,
};
use kvorum_protocol::shards::slot_of_lease;

use super::backup::record_in;
use super::export::items;
use super::layout::{HeadBody, Kind, Totals};
use super::sequence::padded_bytes;
use super::{Chunk, Reader, SnapshotError, writer};
use crate::disk::Disk;

/// A conversion in progress. It holds one chunk of the snapshot in memory and writes no file.
pub struct Downgrade<'a> {
    reader: Reader<'a>,
    /// The cluster version of the result.
    version: u16,
    /// The body of the first chunk, until it is appended.
    head: Option<Vec<u8>>,
    totals: Totals,
    /// The checksum of the last chunk header; `None` after the last chunk.
    prev: Option<u32>,
}

impl<'a> Downgrade<'a> {
    /// Opens a snapshot and reads it once, because the first chunk holds the hash of the others.
    /// Returns `None` if the snapshot holds an item that `version` lacks.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn open(
        disk: &'a dyn Disk,
        name: &'a str,
        version: u16,
    ) -> Result<Option<Downgrade<'a>>, SnapshotError> {
        let reader = Reader::open(disk, name, None)?;
        let mut first_pass = Reader::open(disk, name, None)?;
        let (mut totals, mut sum, mut body) = (Totals::default(), Sum::default(), Vec::new());
        let mut count_chunk = |body_bytes, keys: u32| {
            totals.chunks += 1;
            totals.keys += u64::from(keys);
            totals.bytes += padded_bytes(body_bytes) as u64;
        };
        while let Some(chunk) = first_pass.next_chunk()? {
            if items(&chunk).any(|item| !can_store(version, &item)) {
                return Ok(None);
            }
            kept_items(&chunk, version).for_each(|item| sum.add(item.term()));
            let keys = encode_kept_items(&chunk, version, &mut body);
            count_chunk(body.len(), keys);
        }
        count_chunk(size_of::<Totals>(), 0);
        let mut head = reader.head().clone();
        head.metadata.version = head.metadata.version.min(version);
        head.metadata.history_id = 0;
        head.keys = totals.keys;
        head.state_hash = head.metadata.hash(digest::state(sum, Sum::default()));
        body.clear();
        HeadBody::encode(reader.cluster(), &head, &mut body);
        totals.chunks += 1;
        totals.bytes += padded_bytes(body.len()) as u64;
        Ok(Some(Downgrade { reader, version, head: Some(body), totals, prev: Some(0) }))
    }

    /// Returns the length of the result.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Appends the next chunk. Returns false after the last one.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn append_next(&mut self, out: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let Some(prev) = self.prev else { return Ok(false) };
        let mut body = Vec::new();
        let (kind, count) = if let Some(head) = self.head.take() {
            body = head;
            (Kind::Head, 0)
        } else if let Some(chunk) = self.reader.next_chunk()? {
            (Kind::Strays, encode_kept_items(&chunk, self.version, &mut body))
        } else {
            body.extend(self.totals.encode());
            (Kind::End, 0)
        };
        let crc = writer::append_chunk(kind, count, &body, prev, out);
        self.prev = (kind != Kind::End).then_some(crc);
        Ok(true)
    }
}

/// Whether a cluster version can store an item.
fn can_store(version: u16, item: &EncodedItem<'_>) -> bool {
    let rules = Rules::of(version);
    let needs_slots = match item.fields.database {
        LEASES => rules.leases_have_owners && id_of(item.key).and_then(slot_of_lease).is_some(),
        _ => record_in(item).is_some_and(|record| record.map.is_split()),
    };
    let is_released = |part| matches!(part, Part::Pending(pending) if pending.is_released());
    let is_newer =
        |part| matches!(part, Part::DeliveryOrder | Part::Idempotence(_) | Part::IdempotentId(_));
    let parts = || item.piece().into_iter().flat_map(Piece::stream_parts);
    match item.fields.form.kind() {
        _ if needs_slots => rules.has_shards,
        Some(kind)
            if item.piece().is_some_and(|it| !ElementLimits::of(version).allow(kind, it)) =>
        {
            false
        }
        Some(kvorum_collections::Kind::Stream) if parts().any(is_newer) => {
            rules.has_redis_8_10_options
        }
        Some(kvorum_collections::Kind::Stream) if parts().any(is_released) => rules.has_xnack,
        Some(kvorum_collections::Kind::Stream) => rules.has_streams,
        Some(kvorum_collections::Kind::Array) => rules.has_arrays,
        Some(kind) if kind.is_opaque() => rules.has_modules,
        Some(_) => rules.has_collections,
        None if item.fields.attributes.is_some() || item.scheduled_flush().is_some() => {
            rules.has_attributes
        }
        None if (item.fields.database, item.key) == (SETTINGS, Catalog::KEY) => rules.has_modules,
        None if item.fields.database == CONSUL => rules.has_consul || !is_registered(item.key),
        None => rules.has_etcd || item.fields.database != ETCD,
    }
}

fn kept_items<'a>(
    chunk: &Chunk<'a>,
    version: u16,
) -> impl Iterator<Item = EncodedItem<'a>> + use<'a> {
    let rules = Rules::of(version);
    let items = items(chunk).filter(move |item| rules.has_shards || record_in(item).is_none());
    let items = items.filter_map(move |item| match item.fields.database {
        SETTINGS if !rules.replicates_pauses_and_limits && is_of_version_12(item.key) => None,
        SETTINGS if !rules.drops_indexed_documents && is_new_setting(item.key) => None,
        SETTINGS if !rules.follows_exports => former_setting(item),
        ETCD if !rules.counts_etcd_locks && kvorum_core::state::counts_repetitions(item.key) => {
            None
        }
        LEASES if !rules.has_consul && item.key.starts_with(CONSUL_TIMER) => None,
        CONSUL if !rules.has_consul => None,
        _ => Some(item),
    });
    items.filter(move |item| {
        rules.leases_have_owners
            || matches!(item.fields.database, ..DATABASES | LIBRARY | FUNCTIONS | USERS)
                && item.fields.lease.is_none()
    })
}

/// Whether cluster version 12 adds this item of [`SETTINGS`].
fn is_of_version_12(key: &[u8]) -> bool {
    key == ClientPause::KEY
        || key.starts_with(GroupLimit::PREFIX.as_bytes())
        || key.starts_with(Record::OUTDATED_LIMITS.as_bytes())
        || key == Record::ConsulDatabase.to_string().as_bytes()
}

/// Whether cluster version 11 adds this item of [`SETTINGS`].
fn is_new_setting(key: &[u8]) -> bool {
    let records = [Record::Subscribers, Record::IndexBytes];
    key == Deletions::KEY || records.iter().any(|it| key == it.to_string().as_bytes())
}

/// Removes what cluster version 9 adds to an item of [`SETTINGS`].
fn former_setting(mut item: EncodedItem<'_>) -> Option<EncodedItem<'_>> {
    if item.key == NOTIFY_KEYSPACE_EVENTS.as_bytes() {
        // The class of arrays is printed last.
        item.value = item.value.strip_suffix(b"a").unwrap_or(item.value);
    }
    (item.key != EXPORT_RECORD && !item.key.starts_with(SWAP_PREFIX)).then_some(item)
}

/// Replaces `body` with the kept items of a chunk, and returns the number of keys.
fn encode_kept_items(chunk: &Chunk<'_>, version: u16, body: &mut Vec<u8>) -> u32 {
    body.clear();
    kept_items(chunk, version).fold(0, |count, item| {
        item.encode(body);
        count + u32::from(item.is_key())
    })
}
