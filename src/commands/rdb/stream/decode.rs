//! Reads a stream in any layout.

use std::borrow::Cow;

use kvorum_collections::stream::{
    Activity, GroupKey, Idempotence, IdempotentId, Metadata, NAME_BYTES_MAX, Pending, Progress,
    Stream, StreamBuilder, StreamId,
};
use kvorum_protocol::cluster_version::Rules;

use super::{Fields, Layout, node};
use crate::rdb::reader::Reader;
use crate::rdb::{Error, Result, check_limit, ensure};

/// The error before cluster version 9.
const RELEASED: &str = "ERR the payload holds stream entries that XNACK released, which kvorum \
    does not support; claim or acknowledge them first";

type VisitEntry<'v> = &'v mut dyn FnMut(StreamId, &Fields<'_>) -> Result;

/// Reads a stream. If there is a `visit`, it receives the entries, and the result has none.
pub(in crate::rdb) fn read(
    reader: &mut Reader<'_>,
    layout: Layout,
    visit: Option<VisitEntry<'_>>,
) -> Result<Stream> {
    let mut decoder = Decoder { reader, layout, builder: StreamBuilder::default() };
    let (len, first_id) = decoder.entries(visit)?;
    let metadata = decoder.metadata(len)?;
    for _ in 0..decoder.reader.length()? {
        let (name, last_id) = (decoder.name()?, decoder.id()?);
        let entries_read = match layout {
            Layout::Redis5 => infer_entries_read(last_id, first_id, metadata),
            _ => Some(decoder.reader.length()?).filter(|count| *count != u64::MAX).map(counter),
        };
        let group = decoder.builder.group(&name, Progress { last_id, entries_read })?;
        decoder.group_members(group)?;
    }
    if layout >= Layout::Redis8_6 {
        decoder.producers()?;
    }
    Ok(decoder.builder.finish(metadata)?)
}

/// Caps a counter at the greatest integer that a reply can hold.
fn counter(count: u64) -> u64 {
    count.min(i64::MAX.cast_unsigned())
}

/// Returns how many entries a group has read if its position reveals that, in a stream that has
/// never lost an entry.
fn infer_entries_read(at: StreamId, first_id: Option<StreamId>, stream: Metadata) -> Option<u64> {
    match first_id {
        Some(_) if at == stream.last_id => Some(stream.entries_added),
        Some(first_id) => (at <= first_id).then_some((at == first_id).into()),
        None => Some(0),
    }
}

struct Decoder<'r, 'a> {
    reader: &'r mut Reader<'a>,
    layout: Layout,
    builder: StreamBuilder,
}

impl<'a> Decoder<'_, 'a> {
    /// Reads the nodes. Returns the number of entries and the id of the first.
    fn entries(&mut self, mut visit: Option<VisitEntry<'_>>) -> Result<(u64, Option<StreamId>)> {
        let (mut len, mut first_id) = (0, None);
        for _ in 0..self.reader.length()? {
            let master = self.reader.string()?.as_ref().try_into().map(StreamId::from_bytes);
            let (master, listpack) =
                (master.map_err(|_| Error::Malformed)?, self.reader.container()?);
            if self.reader.deferred().is_some() {
                continue;
            }
            let node = node::read(master, &listpack, self.reader, |id, fields| {
                len += 1;
                first_id.get_or_insert(id);
                match &mut visit {
                    Some(visit) => visit(id, fields),
                    None => Ok(self.builder.entry(id, fields.iter().copied())?),
                }
            });
            match node {
                Err(error @ Error::TooLarge { .. }) => self.reader.defer(error),
                node => node,
            }?;
        }
        Ok((len, first_id))
    }

    fn metadata(&mut self, len: u64) -> Result<Metadata> {
        ensure(self.reader.length()? == len || self.reader.deferred().is_some())?;
        let last_id = self.id()?;
        if self.layout == Layout::Redis5 {
            return Ok(Metadata { last_id, max_deleted_id: StreamId::MIN, entries_added: len });
        }
        // The first id follows from the entries.
        let (_, max_deleted_id) = (self.id()?, self.id()?);
        Ok(Metadata { last_id, max_deleted_id, entries_added: counter(self.reader.length()?) })
    }

    /// Reads the pending entries and the consumers of a group. Each pending entry must belong to
    /// exactly one consumer, or be released.
    fn group_members(&mut self, group: GroupKey) -> Result {
        let mut pending: Vec<(StreamId, u64, u64)> = Vec::new();
        for _ in 0..self.reader.length()? {
            self.reader.budget.count_element()?;
            let id = self.raw_id()?;
            ensure(pending.last().is_none_or(|previous| previous.0 < id))?;
            pending.push((id, self.time()?, counter(self.reader.length()?)));
        }
        let mut owned = 0;
        let mut own = |decoder: &mut Self, consumer| -> Result {
            let id = decoder.raw_id()?;
            let at = pending.binary_search_by_key(&id, |entry| entry.0);
            let (_, delivered_at, deliveries) = pending[at.map_err(|_| Error::Malformed)?];
            owned += 1;
            Ok(decoder.builder.pending(Pending { id, consumer, delivered_at, deliveries })?)
        };
        for _ in 0..self.reader.length()? {
            let (name, seen_at) = (self.name()?, self.time()?);
            let has_active_time = self.layout >= Layout::Redis7_2;
            let active_at = if has_active_time { self.reader.time()? } else { Some(seen_at) };
            let consumer = self.builder.consumer(group, &name, Activity { seen_at, active_at })?;
            for _ in 0..self.reader.length()? {
                own(self, consumer)?;
            }
        }
        let released = if self.layout >= Layout::Redis8_8 { self.reader.length()? } else { 0 };
        for _ in 0..released {
            if !Rules::of(self.reader.cluster_version).has_xnack {
                return Err(Error::Unsupported(RELEASED));
            }
            own(self, group.no_consumer())?;
        }
        ensure(owned == pending.len())
    }

    /// Reads the idempotent IDs, which the cluster versions before 11 drop.
    fn producers(&mut self) -> Result {
        let is_kept = Rules::of(self.reader.cluster_version).has_redis_8_10_options;
        let (duration_s, ids_max) = (self.reader.length()?, self.reader.length()?);
        let settings = Idempotence { duration_s, ids_max, ..Idempotence::default() };
        let producers = self.reader.length()?;
        if is_kept && producers > 0 {
            self.builder.idempotence(settings)?;
        }
        for _ in 0..producers {
            let producer = self.reader.string()?;
            for _ in 0..self.reader.length()? {
                let (name, entry) = (self.reader.string()?, self.id()?);
                if is_kept {
                    self.reader.budget.count_element()?;
                    self.idempotent_id(IdempotentId { producer: &producer, name: &name, entry })?;
                }
            }
        }
        let (added, duplicates) = (counter(self.reader.length()?), counter(self.reader.length()?));
        let idempotence = Idempotence { added, duplicates, ..settings };
        if is_kept && idempotence != Idempotence::default() {
            self.builder.idempotence(idempotence)?;
        }
        Ok(())
    }

    fn idempotent_id(&mut self, id: IdempotentId<'_>) -> Result {
        ensure(!id.producer.is_empty() && !id.name.is_empty())?;
        let len = id.producer.len().max(id.name.len());
        match check_limit("producer or idempotent ID", len, NAME_BYTES_MAX) {
            Ok(()) => Ok(self.builder.idempotent_id(id)?),
            Err(error) => self.reader.defer(error),
        }
    }

    fn name(&mut self) -> Result<Cow<'a, [u8]>> {
        self.reader.budget.count_element()?;
        let name = self.reader.string()?;
        check_limit("name of a group or consumer", name.len(), NAME_BYTES_MAX).map(|()| name)
    }

    fn id(&mut self) -> Result<StreamId> {
        Ok(StreamId { ms: self.reader.length()?, seq: self.reader.length()? })
    }

    fn raw_id(&mut self) -> Result<StreamId> {
        self.reader.array().map(StreamId::from_bytes)
    }

    fn time(&mut self) -> Result<u64> {
        self.reader.time()?.ok_or(Error::Malformed)
    }
}
