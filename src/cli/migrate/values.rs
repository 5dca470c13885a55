//! Reads whole values from a snapshot, for the exports to Redis and for `kvorum recover`.

use std::collections::HashMap;

use kvorum_collections::{Collection, CollectionRef, Element, Large};
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb;
use kvorum_core::SnapshotHead;
use kvorum_formats::Name;
use kvorum_migrate::redis::Indexes;
use kvorum_protocol::limits::{FUNCTIONS, SETTINGS};
use kvorum_protocol::shards::{Map, SlotSet, hash_slot};
use kvorum_protocol::{LogIndex, LogTimeMs};
use kvorum_state::metadata::StateMetadata;
use kvorum_state::store::search::Catalog;
use kvorum_state::store::{EncodedItem, Form};
use kvorum_storage::snapshot::{Chunk, Extras, Reader, Survey};

use super::export::{ExportFlags, Snapshot};
use super::omissions;
use crate::Error;
use crate::output::warn;

/// Something that Redis can store.
pub(crate) enum Exported<'a> {
    /// The code of a library of functions.
    Function(&'a [u8]),
    /// A key that has not expired. A hash has no fields that have.
    Key { database: u8, name: &'a [u8], expires_at: Option<u64>, value: Value<'a>, flags: u64 },
}

pub(super) type Visit<'a> = &'a mut dyn FnMut(Exported<'_>) -> Result<(), Error>;

/// Visits the data of the backup in `--from`, or of a new snapshot of the cluster, and reports
/// the data that it omits. It holds one large collection in memory at a time. Returns the indexes.
pub(crate) fn each_value(flags: &ExportFlags, visit: Visit<'_>) -> Result<Indexes, Error> {
    let snapshot = Snapshot::open(flags, None)?;
    let (now, mut all) = (snapshot.now, Shared::default());
    snapshot.each_group(|reader, map, release| {
        let mut survey = Survey::default();
        each_item(reader.reopen()?, |item| {
            survey.add(&item);
            Ok(())
        })?;
        release();
        all.check_export(
            flags,
            &survey.extras(reader.head().end.time.max(now.unwrap_or_default())),
        )?;
        let leases = if flags.include_leased { survey.leases } else { HashMap::new() };
        let flushes = survey.flushes;
        let values = Values::new(reader.head(), map, now, &|_, _| true, &mut all, &mut *visit);
        let mut values =
            Values { omits_expiry: flags.no_expiry, omits_stale: false, leases, flushes, ..values };
        each_item(reader, |item| values.item(item))?;
        values.finish_large()
    })?;
    all.check_libraries(flags.allow_partial)?;
    Ok(all.indexes)
}

pub(super) fn each_item(
    mut reader: Reader<'_>,
    mut take: impl FnMut(EncodedItem<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    while let Some(chunk) = reader.next_chunk()? {
        if let Chunk::Items { body, .. } = chunk {
            each_item_in(body, &mut take)?;
        }
    }
    Ok(())
}

/// Visits encoded items that are known to be valid, so that only their end fails to decode.
pub(super) fn each_item_in(
    mut body: &[u8],
    mut take: impl FnMut(EncodedItem<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    while let Ok((item, rest)) = EncodedItem::decode(body) {
        take(item)?;
        body = rest;
    }
    Ok(())
}

/// The database of a key and its expiry time.
type Place = (u8, Option<u64>);

/// The state of an export that spans its groups.
#[derive(Default)]
pub(super) struct Shared {
    /// The code of the exported libraries, by key. Each group has its own copies.
    libraries: HashMap<Vec<u8>, Vec<u8>>,
    pub(super) indexes: Indexes,
    /// The first line of a library for which two groups have different code.
    disputed_library: Option<Vec<u8>>,
    has_named_users: bool,
    /// The number of keys that are omitted, because they have expired.
    pub(super) expired: u64,
}

impl Shared {
    /// Reports the extras of a group that no export has.
    pub(super) fn check_export(
        &mut self,
        flags: &ExportFlags,
        extras: &Extras,
    ) -> Result<(), Error> {
        if extras.users > 0 && !std::mem::replace(&mut self.has_named_users, true) {
            warn("note: an export omits users; `kvorum backup` includes them");
        }
        let leased = if flags.include_leased { 0 } else { extras.leased };
        let hint = if flags.following.follow { "" } else { " (see --include-leased)" };
        omissions::extras(flags.skip_unsupported, &Extras { leased, ..extras.clone() }, hint)
    }

    /// Returns whether no earlier group has a library with this key.
    pub(super) fn add_library(&mut self, key: &[u8], code: &[u8]) -> bool {
        let Some(exported) = self.libraries.get(key) else {
            self.libraries.insert(key.to_vec(), code.to_vec());
            return true;
        };
        if exported != code {
            self.disputed_library = code.split(|byte| *byte == b'\n').next().map(Vec::from);
        }
        false
    }

    /// Reports a library whose code differs between the groups.
    pub(super) fn check_libraries(&mut self, is_accepted: bool) -> Result<(), Error> {
        let Some(header) = self.disputed_library.take() else { return Ok(()) };
        let what = format_args!(
            "the groups have different code for the library {}; only that of the first is copied",
            Name(&header)
        );
        omissions::partial(is_accepted, what)
    }
}

/// The export of one group.
pub(super) struct Values<'a> {
    omits_expiry: bool,
    /// Counts stale Memcached items as expired, because their copies would appear valid.
    omits_stale: bool,
    /// Returns whether to export the key with this database and name.
    selects: &'a dyn Fn(u8, &[u8]) -> bool,
    metadata: StateMetadata,
    /// Keys and fields that have expired by this time are omitted.
    time: LogTimeMs,
    /// The slots of a group in a sharded store. Its other keys belong to a move.
    slots: Option<SlotSet>,
    /// When each lease expires. Empty unless leased keys are exported.
    leases: HashMap<LogIndex, LogTimeMs>,
    /// The times of scheduled flushes, by store index. They count as TTLs.
    flushes: HashMap<u8, LogTimeMs>,
    /// The collection whose pieces are being read. Other items can come between them.
    large: Option<(Place, Vec<u8>, Large)>,
    all: &'a mut Shared,
    visit: Visit<'a>,
}

impl<'a> Values<'a> {
    /// Begins an export that keeps expiry times and omits leased and stale keys.
    pub(super) fn new(
        head: &SnapshotHead,
        map: Option<&Map>,
        now: Option<LogTimeMs>,
        selects: &'a dyn Fn(u8, &[u8]) -> bool,
        all: &'a mut Shared,
        visit: Visit<'a>,
    ) -> Values<'a> {
        let (metadata, time) = (head.metadata, head.end.time.max(now.unwrap_or_default()));
        let (slots, leases) = (map.map(|map| map.slots_of(map.own)), HashMap::new());
        Values {
            omits_expiry: false,
            omits_stale: true,
            selects,
            metadata,
            time,
            slots,
            leases,
            flushes: HashMap::new(),
            large: None,
            all,
            visit,
        }
    }

    pub(super) fn item(&mut self, item: EncodedItem<'_>) -> Result<(), Error> {
        let EncodedItem { fields, key, value, .. } = item;
        if let Form::Large(_) = fields.form {
            self.finish_large()?;
        }
        let place = if item.is_key() { self.place(&item) } else { None };
        match (fields.form, place) {
            _ if fields.database == FUNCTIONS && rdb::is_library_key(key) => {
                let is_new = self.all.add_library(key, value);
                return if is_new { (self.visit)(Exported::Function(value)) } else { Ok(()) };
            }
            _ if (fields.database, key) == (SETTINGS, Catalog::KEY) => {
                self.all.indexes = Indexes::decode(value);
            }
            (Form::String, Some((database, expires_at))) => {
                let (value, flags) = (Value::String(value), fields.attributes.unpack().flags);
                return (self.visit)(Exported::Key {
                    database,
                    name: key,
                    expires_at,
                    value,
                    flags,
                });
            }
            (Form::Packed(kind), Some(place)) => {
                return self.collection(place, key, CollectionRef::Packed(kind, value));
            }
            (Form::Large(kind), Some(place)) => {
                self.large = Some((place, key.to_vec(), Large::new(kind)));
            }
            _ => {}
        }
        if let Some(((_, name, large), piece)) = self.large.as_mut().zip(item.piece()) {
            if name != key {
                let text =
                    format!("the pieces of {} are out of order; use kvorum restore", Name(key));
                return Err(Error::Command(text.into()));
            }
            large.extend(piece).map_err(|invalid| Error::Command(invalid.into()))?;
        }
        Ok(())
    }

    /// Returns whether an item is a selected key of this group.
    pub(super) fn is_selected(&self, item: &EncodedItem<'_>) -> bool {
        let database = self.metadata.database_at(item.fields.database);
        database.is_some_and(|database| (self.selects)(database, item.key))
            && self.slots.as_ref().is_none_or(|slots| slots.contains(hash_slot(item.key)))
    }

    /// Returns `None` for an item that is not exported as a key.
    fn place(&mut self, item: &EncodedItem<'_>) -> Option<Place> {
        let fields = &item.fields;
        let database =
            self.metadata.database_at(fields.database).filter(|_| self.is_selected(item))?;
        let lease_expiry = fields.lease.map(|id| self.leases.get(&id).copied());
        if lease_expiry == Some(None) {
            return None;
        }
        let flush = self.flushes.get(&fields.database).copied();
        let expires_at =
            fields.deadline.into_iter().chain(flush).chain(lease_expiry.flatten()).min();
        let is_live =
            expires_at.is_none_or(|at| at > self.time) && !(self.omits_stale && item.is_stale());
        self.all.expired += u64::from(!is_live);
        is_live.then(|| (database, expires_at.filter(|_| !self.omits_expiry).map(|at| at.0)))
    }

    pub(super) fn finish_large(&mut self) -> Result<(), Error> {
        let Some((place, name, large)) = self.large.take() else { return Ok(()) };
        self.collection(place, &name, CollectionRef::Large(&large))
    }

    fn collection(
        &mut self,
        place: Place,
        name: &[u8],
        collection: CollectionRef<'_>,
    ) -> Result<(), Error> {
        if collection.first_deadline().is_none() {
            return self.key(place, name, Value::Collection(collection));
        }
        let mut hash: Collection = collection.to_owned();
        hash.hash_mut().remove_expired(self.time.0);
        if self.omits_expiry {
            let live = collection.elements().filter_map(|element| match element {
                Element::Field(field) if field.deadline > Some(self.time.0) => Some(field),
                _ => None,
            });
            live.for_each(|field| _ = hash.hash_mut().insert(field.name, field.value, None));
        }
        if hash.as_ref().is_empty() {
            return Ok(());
        }
        self.key(place, name, Value::Collection(hash.as_ref()))
    }

    fn key(&mut self, place: Place, name: &[u8], value: Value<'_>) -> Result<(), Error> {
        (self.visit)(Exported::Key {
            database: place.0,
            name,
            expires_at: place.1,
            value,
            flags: 0,
        })
    }
}
