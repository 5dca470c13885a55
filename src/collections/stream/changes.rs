//! The [`Changes`](crate::Changes) of a stream.
//!
//! Records depend on each other, and the stream must be valid after each change. So records are
//! first removed, the dependent ones first. All that remain are part of the new stream, and fit its
//! metadata. The missing records are then added, the dependent ones last.
//!
//! Groups and consumers are updated in place, because they may have millions of dependent records.
//! That requires a serial number to identify the same member in both streams. If it does not, the
//! streams are unrelated, and the old one is removed entirely before the new one is added.

use super::groups::NAME_AT;
use super::records::{Tag, number_at};
use super::{Block, Consumer, Group, Idempotence, IdempotentId, Pending, Record, Stream, StreamId};
use crate::Invalid;
use crate::element::Queue;
use crate::tree::{Diff, KeyOf, Step};

/// A block starts with its last id, which identifies it.
const BLOCK_KEY_BYTES: usize = 16;

/// A pending entry starts with its group and its id, which identify it.
const PENDING_KEY_BYTES: usize = 24;

/// One comparison of one kind of record in two streams.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    CompareSerials,
    /// Removes the records with a tag that the new stream lacks.
    Remove(Tag),
    RemovePending,
    RemoveConsumers,
    RemoveGroups,
    RemoveBlocks,
    Metadata,
    PutBlocks,
    PutMembers,
    PutPending,
    /// Adds or replaces the records with a tag.
    Put(Tag),
}

impl Phase {
    pub(crate) const ALL: [Self; 15] = [
        Self::CompareSerials,
        Self::Remove(Tag::IdempotentId),
        Self::Remove(Tag::Idempotence),
        Self::Remove(Tag::DeliveryOrder),
        Self::RemovePending,
        Self::RemoveConsumers,
        Self::RemoveGroups,
        Self::RemoveBlocks,
        Self::Metadata,
        Self::PutBlocks,
        Self::PutMembers,
        Self::Put(Tag::DeliveryOrder),
        Self::PutPending,
        Self::Put(Tag::Idempotence),
        Self::Put(Tag::IdempotentId),
    ];

    /// Starts the comparison of this phase.
    pub(crate) fn diff(self, old: Option<&Stream>, new: Option<&Stream>) -> Diff {
        let (tag, key_of): (Option<Tag>, KeyOf) = match self {
            Self::CompareSerials => (None, |record| (&record[..8], &[])),
            Self::Metadata => (Some(Tag::Metadata), |_| (&[], &[])),
            Self::RemoveBlocks | Self::PutBlocks => {
                (Some(Tag::Block), |record| (&record[..BLOCK_KEY_BYTES], &[]))
            }
            Self::RemoveConsumers | Self::RemoveGroups | Self::PutMembers => {
                (Some(Tag::Member), |record| (&record[..8], &record[NAME_AT..]))
            }
            Self::RemovePending | Self::PutPending => {
                (Some(Tag::Pending), |record| (&record[..PENDING_KEY_BYTES], &[]))
            }
            Self::Remove(tag @ Tag::IdempotentId) | Self::Put(tag @ Tag::IdempotentId) => {
                (Some(tag), |record| (record, &[]))
            }
            Self::Remove(tag) | Self::Put(tag) => (Some(tag), |_| (&[], &[])),
        };
        let tree_of = |it: &Stream| tag.map_or_else(|| it.serials.clone(), |tag| it.records(tag));
        let [old, new] = [old, new].map(|stream| stream.map(tree_of).unwrap_or_default());
        Diff::sorted(old, new, key_of)
    }

    /// Returns whether a step found a serial number that identifies two different members.
    pub(crate) fn is_conflict(self, step: Step<'_>) -> bool {
        self == Self::CompareSerials && step.old.is_some() && step.new.is_some()
    }

    /// Queues the change for a step, if it belongs to this phase.
    pub(crate) fn encode(self, step: Step<'_>, queue: &mut Queue) {
        let [metadata, block, member, pending, ..] = Tag::ALL.map(|tag| [tag as u8]);
        match (self, step.old, step.new) {
            (Self::RemovePending, Some(old), _) => queue.remove(&[&pending, old]),
            (Self::RemoveConsumers | Self::RemoveGroups, Some(old), new)
                if Group::is_record(old) == (self == Self::RemoveGroups)
                    && new.is_none_or(|new| number_at(new, 1) != number_at(old, 1)) =>
            {
                queue.remove(&[&member, old]);
            }
            (Self::RemoveBlocks, Some(old), _) => queue.remove(&[&block, &old[..BLOCK_KEY_BYTES]]),
            (Self::Metadata, Some(old), None) => queue.remove(&[&metadata, old]),
            (Self::Metadata, _, Some(new)) => queue.put(&[&metadata, new]),
            (Self::PutBlocks, _, Some(new)) => queue.put(&[&block, new]),
            (Self::PutMembers, _, Some(new)) => queue.put(&[&member, new]),
            (Self::PutPending, _, Some(new)) => queue.put(&[&pending, new]),
            (Self::Remove(tag), Some(old), None) => queue.remove(&[&[tag as u8], old]),
            (Self::Put(tag), _, Some(new)) => queue.put(&[&[tag as u8], new]),
            _ => {}
        }
    }
}

/// One difference between two streams, other than in their metadata. Groups come before their
/// consumers, and those before pending entries.
#[derive(Clone, Copy, Debug)]
pub enum StreamEdit<'a> {
    /// A block of the old stream that the new one lacks, or has with other entries.
    RemoveBlock(Block<'a>),
    /// A block of the new stream that the old one lacks, or has with other entries.
    PutBlock(Block<'a>),
    /// The old and the new state of the group with one name.
    Group(Option<Group<'a>>, Option<Group<'a>>),
    /// The old and the new state of the consumer with one group and name.
    Consumer(Option<Consumer<'a>>, Option<Consumer<'a>>),
    /// The old and the new state of the pending entry with one group and id.
    Pending(Option<Pending>, Option<Pending>),
    /// The settings of the idempotent IDs have changed to these.
    Idempotence(Idempotence),
    /// An idempotent ID that the old stream lacks.
    IdempotentId(IdempotentId<'a>),
    /// A key of a group or consumer has different meanings in the two streams.
    Unrelated,
}

impl Stream {
    /// Calls `each` for the differences between `base` and this stream.
    pub(crate) fn edits_since(&self, base: Option<&Self>, each: &mut dyn FnMut(StreamEdit<'_>)) {
        use Phase::{CompareSerials, Put, PutBlocks, PutMembers, PutPending};
        let [old, new] =
            [base, Some(self)].map(|it| it.and_then(Self::idempotence).unwrap_or_default());
        if old.settings() != new.settings() {
            each(StreamEdit::Idempotence(new));
        }
        for phase in [CompareSerials, PutBlocks, PutMembers, PutPending, Put(Tag::IdempotentId)] {
            let mut diff = phase.diff(base, Some(self));
            while let Some(step @ Step { old, new, .. }) = diff.step() {
                let Some(record) = old.or(new) else { continue };
                match phase {
                    PutBlocks => {
                        old.into_iter().for_each(|old| each(StreamEdit::RemoveBlock(Block(old))));
                        new.into_iter().for_each(|new| each(StreamEdit::PutBlock(Block(new))));
                    }
                    PutMembers if Group::is_record(record) => {
                        each(StreamEdit::Group(old.map(Group::decode), new.map(Group::decode)));
                    }
                    PutMembers => {
                        let [old, new] = [old, new].map(|record| record.map(Consumer::decode));
                        each(StreamEdit::Consumer(old, new));
                    }
                    PutPending => {
                        let [old, new] = [old, new].map(|record| record.map(Pending::decode));
                        each(StreamEdit::Pending(old, new));
                    }
                    Put(_) => {
                        let added = new.and_then(IdempotentId::decode);
                        added.into_iter().for_each(|id| each(StreamEdit::IdempotentId(id)));
                    }
                    _ if phase.is_conflict(step) => return each(StreamEdit::Unrelated),
                    _ => {}
                }
            }
        }
    }
}

impl Stream {
    /// Adds an untrusted record, or replaces the metadata, the state of a group or consumer, or
    /// the settings of the idempotent IDs.
    pub(crate) fn put_record(stream: &mut Option<Box<Self>>, bytes: &[u8]) -> Result<(), Invalid> {
        let record = Record::check(bytes)?;
        match (record.tag, stream.as_mut()) {
            (Tag::Metadata, Some(stream)) => stream.replace_metadata(record.contents),
            (Tag::Block, Some(stream)) => stream.insert_block(Block(record.contents)),
            (Tag::Member, Some(stream)) => stream.update_member(record.contents),
            (Tag::Idempotence, Some(stream)) => {
                stream.set_idempotence(Idempotence::decode(record.contents));
                Ok(())
            }
            _ => Self::load(stream, record),
        }
    }

    /// Removes the record that untrusted bytes identify, unless another record depends on it.
    pub(crate) fn remove_record(slot: &mut Option<Box<Self>>, bytes: &[u8]) -> Result<(), Invalid> {
        let stream = slot.as_mut().ok_or(Invalid::MISSING)?;
        let Record { tag, contents } = Record::decode(bytes).ok_or(Invalid::RECORD)?;
        if tag != Tag::Block {
            Record::check(bytes)?;
        }
        match tag {
            Tag::Metadata if stream.summary().len > 1 => return Err(Invalid::IN_USE),
            Tag::Metadata => *slot = None,
            Tag::Block => {
                let id = StreamId::from_bytes(contents.try_into().or(Err(Invalid::LENGTH))?);
                let rank = stream.block_rank(id);
                let block = stream.block(rank).filter(|block| block.last_id() == id);
                stream.len -= block.ok_or(Invalid::MISSING)?.entry_count();
                stream.remove_block(rank);
            }
            Tag::Member => stream.remove_unused_member(contents)?,
            Tag::Pending => {
                let Pending { consumer, id, .. } = Pending::decode(contents);
                stream.remove_pending(consumer.group, id).then_some(()).ok_or(Invalid::MISSING)?;
            }
            Tag::DeliveryOrder => stream.unload_delivery_order()?,
            Tag::Idempotence => stream.unload_idempotence()?,
            Tag::IdempotentId => {
                stream.unload_id(IdempotentId::decode(contents).ok_or(Invalid::RECORD)?)?;
            }
        }
        Ok(())
    }

    fn replace_metadata(&mut self, record: &[u8]) -> Result<(), Invalid> {
        let Self { metadata, last_serial, .. } = Self::from_metadata_record(record);
        let greatest_serial = self.serials.range(0..self.serials.len()).next_back();
        if self.last_block().is_some_and(|block| block.last_id() > metadata.last_id)
            || self.len as u64 > metadata.entries_added
            || greatest_serial.is_some_and(|record| number_at(record, 0) > last_serial)
        {
            return Err(Invalid::FLAG);
        }
        self.metadata = metadata;
        self.last_serial = last_serial;
        Ok(())
    }

    fn insert_block(&mut self, block: Block<'_>) -> Result<(), Invalid> {
        let rank = self.block_rank(block.base_id());
        match self.block(rank).filter(|next| next.last_id() >= block.base_id()) {
            None => self.load_block(block),
            Some(next) if next.base_id() <= block.last_id() => Err(Invalid::ORDER),
            Some(_) if (self.len + block.entry_count()) as u64 > self.metadata.entries_added => {
                Err(Invalid::FLAG)
            }
            Some(_) => {
                self.len += block.entry_count();
                let added = Tag::Block.summary(block.0);
                self.summary += added;
                self.sealed_bytes += added.bytes;
                self.sealed.insert(rank, &[block.0]);
                Ok(())
            }
        }
    }
}
