//! Writes a stream in the layout of Redis 7.0.
//!
//! That layout lacks the active time of a consumer, for which a reader takes the seen time. The two
//! differ for every consumer that polls, so keeping it would lock Redis 7.0 out of most streams.

use kvorum_collections::stream::{Group, Stream, StreamId};

use super::node;
use crate::rdb::payload::Version;
use crate::rdb::writer::Writer;
use crate::rdb::{Result, types};

pub(in crate::rdb) fn write(writer: &mut Writer, stream: &Stream) -> Result {
    writer.require(Version::REDIS_7_0);
    writer.raw(&[types::STREAM])?;
    writer.count(stream.block_count());
    stream.blocks().try_for_each(|block| node::write(writer, block))?;
    writer.count(stream.len());
    let (metadata, first_id) = (stream.metadata(), stream.first().map(|entry| entry.id));
    for id in [metadata.last_id, first_id.unwrap_or_default(), metadata.max_deleted_id] {
        write_id(writer, id);
    }
    writer.length(metadata.entries_added);
    writer.count(stream.groups().len());
    stream.groups().try_for_each(|group| write_group(writer, stream, group))
}

fn write_id(writer: &mut Writer, id: StreamId) {
    writer.length(id.ms);
    writer.length(id.seq);
}

fn write_group(writer: &mut Writer, stream: &Stream, group: Group<'_>) -> Result {
    let all = || StreamId::MIN..=StreamId::MAX;
    writer.string(group.name)?;
    write_id(writer, group.progress.last_id);
    writer.length(group.progress.entries_read.unwrap_or(u64::MAX));
    let pending = stream.pending(group.key, all());
    writer.count(pending.len());
    for entry in pending {
        writer.raw(&entry.id.to_bytes())?;
        writer.raw(&entry.delivered_at.to_le_bytes())?;
        writer.length(entry.deliveries);
    }
    let consumers = stream.consumers(group.key);
    writer.count(consumers.len());
    for consumer in consumers {
        writer.string(consumer.name)?;
        writer.raw(&consumer.activity.seen_at.to_le_bytes())?;
        let mut owned = stream.pending_of(consumer.key, all());
        writer.count(owned.len());
        owned.try_for_each(|entry| writer.raw(&entry.id.to_bytes()))?;
    }
    Ok(())
}
