//! Writes a stream in the layout of Redis 7.0.
//!
//! That layout lacks the active time of a consumer, for which a reader takes the seen time. The two
//! differ for every consumer that polls, so keeping it would lock Redis 7.0 out of most streams.
//!
//! Only a stream that uses idempotent IDs, or has entries that `XNACK` released, gets the layout of
//! Redis 8.8. An older dialect drops the IDs. There, a consumer with an empty name owns the
//! released entries, which any claim still finds idle.

use kvorum_collections::stream::{Activity, Consumer, Group, Idempotence, Stream, StreamId};

use super::node;
use crate::rdb::dialect::{Dialect, Loss};
use crate::rdb::payload::Version;
use crate::rdb::writer::Writer;
use crate::rdb::{Result, types};

const ALL: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

pub(in crate::rdb) fn write(writer: &mut Writer, stream: &Stream) -> Result {
    let has_released = |group: Group<'_>| stream.pending_of(group.key.no_consumer(), ALL).len() > 0;
    let is_idempotent = stream.idempotence().is_some_and(|it| it != Idempotence::default());
    let is_8_8 =
        writer.dialect >= Dialect::Redis8_8 && (is_idempotent || stream.groups().any(has_released));
    if is_idempotent && !is_8_8 {
        writer.loss = Some(Loss::IdempotentIds);
    }
    writer.require(if is_8_8 { Version::REDIS_8_8 } else { Version::REDIS_7_0 });
    writer.raw(&[if is_8_8 { types::STREAM_WITH_RELEASED } else { types::STREAM }])?;
    writer.count(stream.block_count());
    stream.blocks().try_for_each(|block| node::write(writer, block))?;
    writer.count(stream.len());
    let (metadata, first_id) = (stream.metadata(), stream.first().map(|entry| entry.id));
    for id in [metadata.last_id, first_id.unwrap_or_default(), metadata.max_deleted_id] {
        write_id(writer, id);
    }
    writer.length(metadata.entries_added);
    writer.count(stream.groups().len());
    stream.groups().try_for_each(|group| write_group(writer, stream, group, is_8_8))?;
    if is_8_8 {
        write_producers(writer, stream)?;
    }
    Ok(())
}

/// The IDs include those that have expired, which a reader ignores by their times.
fn write_producers(writer: &mut Writer, stream: &Stream) -> Result {
    let idempotence = stream.idempotence().unwrap_or_default();
    idempotence.settings().into_iter().for_each(|number| writer.length(number));
    writer.count(stream.producers(StreamId::MIN).count());
    for (producer, ids) in stream.producers(StreamId::MIN) {
        writer.string(producer)?;
        writer.count(ids.len());
        for id in ids {
            writer.string(id.name)?;
            write_id(writer, id.entry);
        }
    }
    writer.length(idempotence.added);
    writer.length(idempotence.duplicates);
    Ok(())
}

fn write_id(writer: &mut Writer, id: StreamId) {
    writer.length(id.ms);
    writer.length(id.seq);
}

fn write_group(writer: &mut Writer, stream: &Stream, group: Group<'_>, is_8_8: bool) -> Result {
    writer.string(group.name)?;
    write_id(writer, group.progress.last_id);
    writer.length(group.progress.entries_read.unwrap_or(u64::MAX));
    let pending = stream.pending(group.key, ALL);
    writer.count(pending.len());
    for entry in pending {
        writer.raw(&entry.id.to_bytes())?;
        writer.raw(&entry.delivered_at.to_le_bytes())?;
        writer.length(entry.deliveries);
    }
    let ids_of = |consumer| stream.pending_of(consumer, ALL).map(|entry| entry.id);
    let mut released: Vec<_> = ids_of(group.key.no_consumer()).collect();
    let needs_owner = !is_8_8 && !released.is_empty() && stream.consumer(group.key, b"").is_none();
    let owner = Consumer { key: group.key.no_consumer(), name: b"", activity: Activity::default() };
    let consumers = stream.consumers(group.key);
    writer.count(usize::from(needs_owner) + consumers.len());
    for Consumer { key, name, activity } in
        needs_owner.then_some(owner).into_iter().chain(consumers)
    {
        writer.string(name)?;
        writer.raw(&activity.seen_at.to_le_bytes())?;
        let mut owned: Vec<_> = ids_of(key).collect();
        if is_8_8 {
            writer.raw(&activity.active_at.unwrap_or(u64::MAX).to_le_bytes())?;
        } else if name.is_empty() && !needs_owner {
            owned.append(&mut released);
        }
        write_raw_ids(writer, &owned)?;
    }
    if is_8_8 {
        write_raw_ids(writer, &released)?;
    }
    Ok(())
}

fn write_raw_ids(writer: &mut Writer, ids: &[StreamId]) -> Result {
    writer.count(ids.len());
    ids.iter().try_for_each(|id| writer.raw(&id.to_bytes()))
}
