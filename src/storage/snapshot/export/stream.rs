//! The elements of a stream in an export.

use std::collections::HashMap;
use std::io::{self, Write};

use kvorum_collections::stream::{ConsumerKey, GroupKey, Metadata, Part};

use super::{write_array, write_bytes};

/// The names of the current stream's groups and consumers. Later parts refer to them by key.
#[derive(Default)]
pub(super) struct Names {
    groups: HashMap<GroupKey, Vec<u8>>,
    consumers: HashMap<ConsumerKey, Vec<u8>>,
}

impl Names {
    /// Writes the next part of a stream as a JSON object.
    pub(super) fn write_part<W: Write>(&mut self, part: Part<'_>, out: &mut W) -> io::Result<()> {
        match part {
            Part::Metadata(Metadata { last_id, max_deleted_id, entries_added }) => {
                *self = Names::default();
                write!(out, r#"{{"last_id":"{last_id}","entries_added":{entries_added}"#)?;
                write!(out, r#","max_deleted_id":"{max_deleted_id}""#)?;
            }
            Part::Entry(entry) => {
                write!(out, r#"{{"id":"{}","fields":"#, entry.id)?;
                write_array(entry.fields(), out, |(name, value), out| {
                    write_array([name, &value], out, write_bytes)
                })?;
            }
            Part::Group(group) => {
                self.groups.insert(group.key, group.name.to_vec());
                self.write_group(group.key, out)?;
                write!(out, r#","last_delivered_id":"{}""#, group.progress.last_id)?;
                if let Some(count) = group.progress.entries_read {
                    write!(out, r#","entries_read":{count}"#)?;
                }
            }
            Part::Consumer(consumer) => {
                self.consumers.insert(consumer.key, consumer.name.to_vec());
                self.write_consumer(consumer.key, out)?;
                write!(out, r#","seen_at_ms":{}"#, consumer.activity.seen_at)?;
                if let Some(ms) = consumer.activity.active_at {
                    write!(out, r#","active_at_ms":{ms}"#)?;
                }
            }
            Part::Pending(pending) if pending.is_released() => {
                self.write_group(pending.consumer.group, out)?;
                write!(out, r#","pending":"{}","deliveries":{}"#, pending.id, pending.deliveries)?;
            }
            Part::Pending(pending) => {
                self.write_consumer(pending.consumer, out)?;
                write!(out, r#","pending":"{}""#, pending.id)?;
                write!(out, r#","delivered_at_ms":{}"#, pending.delivered_at)?;
                write!(out, r#","deliveries":{}"#, pending.deliveries)?;
            }
        }
        out.write_all(b"}")
    }

    /// Begins an object with the name of a group.
    fn write_group(&self, key: GroupKey, out: &mut impl Write) -> io::Result<()> {
        out.write_all(br#"{"group":"#)?;
        write_bytes(self.groups.get(&key).map_or(&[], Vec::as_slice), out)
    }

    /// Begins an object with the names of a consumer and its group.
    fn write_consumer(&self, key: ConsumerKey, out: &mut impl Write) -> io::Result<()> {
        self.write_group(key.group, out)?;
        out.write_all(br#","consumer":"#)?;
        write_bytes(self.consumers.get(&key).map_or(&[], Vec::as_slice), out)
    }
}
