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
use super::{Block, Consumer, Group, Pending, Record, Stream, StreamId};
use crate::Invalid;
use crate::element::Queue;
use crate::tree::{Diff, KeyOf, Step, Tree};

/// A block starts with its last id, which identifies it.
const BLOCK_KEY_BYTES: usize = 16;

/// A pending entry starts with its group and its id, which identify it.
const PENDING_KEY_BYTES: usize = 24;

/// One comparison of one kind of record in two streams.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    CompareSerials,
    RemovePending,
    RemoveConsumers,
    RemoveGroups,
    RemoveBlocks,
    Metadata,
    PutBlocks,
    PutMembers,
    PutPending,
}

impl Phase {
    pub(crate) const ALL: [Self; 9] = [
        Self::CompareSerials,
        Self::RemovePending,
        Self::RemoveConsumers,
        Self::RemoveGroups,
        Self::RemoveBlocks,
        Self::Metadata,
        Self::PutBlocks,
        Self::PutMembers,
        Self::PutPending,
    ];

    /// Starts the comparison of this phase.
    pub(crate) fn diff(self, old: Option<&Stream>, new: Option<&Stream>) -> Diff {
        let (tree_of, key_of): (fn(&Stream) -> Tree, KeyOf) = match self {
            Self::CompareSerials => (|it| it.serials.clone(), |record| (&record[..8], &[])),
            Self::Metadata => (|it| with(Tree::default(), &it.metadata_record()), |_| (&[], &[])),
            Self::RemoveBlocks | Self::PutBlocks => {
                (Stream::block_tree, |record| (&record[..BLOCK_KEY_BYTES], &[]))
            }
            Self::RemoveConsumers | Self::RemoveGroups | Self::PutMembers => {
                (|it| it.members.clone(), |record| (&record[..8], &record[NAME_AT..]))
            }
            Self::RemovePending | Self::PutPending => {
                (|it| it.pending.clone(), |record| (&record[..PENDING_KEY_BYTES], &[]))
            }
        };
        let [old, new] = [old, new].map(|stream| stream.map(tree_of).unwrap_or_default());
        Diff::sorted(old, new, key_of)
    }

    /// Returns whether a step found a serial number that identifies two different members.
    pub(crate) fn is_conflict(self, step: Step<'_>) -> bool {
        self == Self::CompareSerials && step.old.is_some() && step.new.is_some()
    }

    /// Queues the change for a step, if it belongs to this phase.
    pub(crate) fn encode(self, step: Step<'_>, queue: &mut Queue) {
        let [metadata, block, member, pending] = Tag::ALL.map(|tag| [tag as u8]);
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
    /// A key of a group or consumer has different meanings in the two streams.
    Unrelated,
}

impl Stream {
    /// Calls `each` for the differences between `base` and this stream.
    pub(crate) fn edits_since(&self, base: Option<&Self>, each: &mut dyn FnMut(StreamEdit<'_>)) {
        use Phase::{CompareSerials, PutBlocks, PutMembers, PutPending};
        for phase in [CompareSerials, PutBlocks, PutMembers, PutPending] {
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
                    _ if phase.is_conflict(step) => return each(StreamEdit::Unrelated),
                    _ => {}
                }
            }
        }
    }
}

/// Returns `tree` with one more record at its end.
fn with(mut tree: Tree, record: &[u8]) -> Tree {
    tree.insert(tree.len(), &[record]);
    tree
}

impl Stream {
    /// Adds an untrusted record, or replaces the metadata or the state of a group or consumer.
    pub(crate) fn put_record(stream: &mut Option<Box<Self>>, bytes: &[u8]) -> Result<(), Invalid> {
        let record = Record::check(bytes)?;
        match (record.tag, stream.as_mut()) {
            (Tag::Metadata, Some(stream)) => stream.replace_metadata(record.contents),
            (Tag::Block, Some(stream)) => stream.insert_block(Block(record.contents)),
            (Tag::Member, Some(stream)) => stream.update_member(record.contents),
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
            Tag::Metadata if stream.summary.len > 0 => return Err(Invalid::IN_USE),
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
        }
        Ok(())
    }

    /// Returns all blocks, including the last one.
    fn block_tree(&self) -> Tree {
        self.last_block().map(|last| with(self.sealed.clone(), last.0)).unwrap_or_default()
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
        (self.metadata, self.last_serial) = (metadata, last_serial);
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
