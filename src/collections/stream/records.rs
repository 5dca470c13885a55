//! A stream as a sequence of records, which pieces contain and the summary adds up.

use std::ops::{AddAssign, ControlFlow, SubAssign};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::groups::{check_member, check_pending};
use super::{
    Block, Consumer, Entry, Group, Idempotence, IdempotentId, Metadata, Pending, Stream, StreamId,
};
use crate::tree::Tree;
use crate::{Invalid, Page, Summary};

const METADATA_BYTES: usize = 48;

/// Exclusive upper bound of the last serial number in a file, so that counting on cannot overflow.
const SERIAL_END: u64 = 1 << 63;

/// A part of a stream. Groups come before their consumers, and those before their pending entries.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// The metadata, which comes first.
    Metadata(Metadata),
    /// An entry.
    Entry(Entry<'a>),
    /// A consumer group.
    Group(Group<'a>),
    /// A consumer.
    Consumer(Consumer<'a>),
    /// A pending entry.
    Pending(Pending),
    /// The stream indexes its pending entries by their last delivery.
    DeliveryOrder,
    /// The settings of the idempotent IDs, which come before these.
    Idempotence(Idempotence),
    /// An idempotent ID.
    IdempotentId(IdempotentId<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Tag {
    Metadata,
    Block,
    /// A group or a consumer.
    Member,
    Pending,
    DeliveryOrder,
    Idempotence,
    IdempotentId,
}

impl Tag {
    pub(super) const ALL: [Self; 7] = [
        Self::Metadata,
        Self::Block,
        Self::Member,
        Self::Pending,
        Self::DeliveryOrder,
        Self::Idempotence,
        Self::IdempotentId,
    ];

    /// Returns the share of a record in the summary.
    pub(crate) fn summary(self, contents: &[u8]) -> Summary {
        let bytes = contents.len() as u64 + Summary::ELEMENT_OVERHEAD;
        Summary { len: 1, bytes, digest: xxh3_64_with_seed(contents, self as u64) }
    }
}

/// A [`Summary`] without the number of records, which the trees of a stream have.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) bytes: u64,
    digest: u64,
}

impl AddAssign<Summary> for Totals {
    fn add_assign(&mut self, other: Summary) {
        self.bytes = self.bytes.wrapping_add(other.bytes);
        self.digest = self.digest.wrapping_add(other.digest);
    }
}

impl SubAssign<Summary> for Totals {
    fn sub_assign(&mut self, other: Summary) {
        self.bytes = self.bytes.wrapping_sub(other.bytes);
        self.digest = self.digest.wrapping_sub(other.digest);
    }
}

/// A well-formed record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(super) tag: Tag,
    pub(super) contents: &'a [u8],
}

impl<'a> Record<'a> {
    /// Splits off the tag. Only a record that has passed [`Self::check`] may be used further.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&tag, contents) = bytes.split_first()?;
        let tag = *Tag::ALL.get(usize::from(tag))?;
        Some(Self { tag, contents })
    }

    /// Validates untrusted bytes. Their relation to other records is left to [`Stream::load`].
    pub(crate) fn check(bytes: &'a [u8]) -> Result<Self, Invalid> {
        let Self { tag, contents } = Self::decode(bytes).ok_or(Invalid::RECORD)?;
        match tag {
            Tag::Metadata if contents.len() != METADATA_BYTES => Err(Invalid::LENGTH),
            Tag::Metadata if number_at(contents, 5) >= SERIAL_END => Err(Invalid::LIMIT),
            Tag::Metadata => Ok(()),
            Tag::Block => Block::check(contents).map(drop),
            Tag::Member => check_member(contents),
            Tag::Pending => check_pending(contents),
            Tag::DeliveryOrder => contents.is_empty().then_some(()).ok_or(Invalid::LENGTH),
            Tag::Idempotence => Idempotence::check(contents),
            Tag::IdempotentId => IdempotentId::decode(contents).map(drop).ok_or(Invalid::RECORD),
        }?;
        Ok(Self { tag, contents })
    }

    pub(crate) fn summary(self) -> Summary {
        self.tag.summary(self.contents)
    }

    pub(crate) fn parts(self) -> impl Iterator<Item = Part<'a>> {
        let Self { tag, contents } = self;
        let single = match tag {
            Tag::Metadata => Some(Part::Metadata(decode_metadata(contents))),
            Tag::Block => None,
            Tag::Member if Group::is_record(contents) => Some(Part::Group(Group::decode(contents))),
            Tag::Member => Some(Part::Consumer(Consumer::decode(contents))),
            Tag::Pending => Some(Part::Pending(Pending::decode(contents))),
            Tag::DeliveryOrder => Some(Part::DeliveryOrder),
            Tag::Idempotence => Some(Part::Idempotence(Idempotence::decode(contents))),
            Tag::IdempotentId => IdempotentId::decode(contents).map(Part::IdempotentId),
        };
        let entries = (tag == Tag::Block).then(|| Block(contents).entries());
        single.into_iter().chain(entries.into_iter().flatten().map(Part::Entry))
    }
}

impl Stream {
    /// Returns the totals over all records.
    pub(crate) fn summary(&self) -> Summary {
        let ids = self.ids().map_or(0, |ids| 1 + ids.by_age.len());
        let extras = ids + usize::from(self.orders_deliveries());
        let len = (self.block_count() + self.members.len() + self.pending.len() + extras) as u64;
        let Totals { bytes, digest } = self.summary;
        Summary { len, bytes, digest } + Tag::Metadata.summary(&self.metadata_record())
    }

    /// Returns the bytes of the summary.
    #[inline]
    pub(crate) fn size(&self) -> u64 {
        self.summary.bytes + METADATA_BYTES as u64 + Summary::ELEMENT_OVERHEAD
    }

    /// Calls `visit` with the tag and the contents of each record from `rank` on, until it breaks.
    pub(crate) fn visit_records(
        &self,
        rank: usize,
        mut visit: impl FnMut(u8, &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if rank == 0 {
            visit(Tag::Metadata as u8, &self.metadata_record())?;
        }
        let mut rank = rank.saturating_sub(1);
        for block in self.blocks_at(rank..=self.sealed.len()) {
            visit(Tag::Block as u8, block.0)?;
        }
        rank = rank.saturating_sub(self.block_count());
        let order =
            [Tag::Member, Tag::DeliveryOrder, Tag::Pending, Tag::Idempotence, Tag::IdempotentId];
        for tag in order {
            let tree = self.records(tag);
            tree.range(rank..tree.len()).try_for_each(|record| visit(tag as u8, record))?;
            rank = rank.saturating_sub(tree.len());
        }
        ControlFlow::Continue(())
    }

    /// Returns the records with a tag.
    pub(super) fn records(&self, tag: Tag) -> Tree {
        let with = |mut tree: Tree, record: &[u8]| {
            tree.insert(tree.len(), &[record]);
            tree
        };
        let only = |record: &[u8]| with(Tree::default(), record);
        let records = match tag {
            Tag::Metadata => Some(only(&self.metadata_record())),
            Tag::Block => self.last_block().map(|last| with(self.sealed.clone(), last.0)),
            Tag::Member => Some(self.members.clone()),
            Tag::Pending => Some(self.pending.clone()),
            Tag::DeliveryOrder => self.deliveries().map(|_| only(&[])),
            Tag::Idempotence => self.idempotence().map(|it| only(&it.encode())),
            Tag::IdempotentId => self.ids().map(|ids| ids.by_age.clone()),
        };
        records.unwrap_or_default()
    }

    /// Adds a record to a stream that is being loaded. The first record creates the stream.
    pub(crate) fn load(stream: &mut Option<Box<Self>>, record: Record<'_>) -> Result<(), Invalid> {
        let Record { tag, contents } = record;
        match (tag, stream.as_mut()) {
            (Tag::Metadata, None) => {
                *stream = Some(Box::new(Self::from_metadata_record(contents)));
                Ok(())
            }
            (Tag::Metadata, Some(_)) => Err(Invalid::DUPLICATE),
            (_, None) => Err(Invalid::ORDER),
            (Tag::Block, Some(stream)) => stream.load_block(Block(contents)),
            (Tag::Member, Some(stream)) => stream.load_member(contents),
            (Tag::Pending, Some(stream)) => stream.load_pending(Pending::decode(contents)),
            (Tag::DeliveryOrder, Some(stream)) if !stream.orders_deliveries() => {
                stream.order_deliveries();
                Ok(())
            }
            (Tag::Idempotence, Some(stream)) if stream.idempotence().is_none() => {
                stream.set_idempotence(Idempotence::decode(contents));
                Ok(())
            }
            (Tag::DeliveryOrder | Tag::Idempotence, Some(_)) => Err(Invalid::DUPLICATE),
            (Tag::IdempotentId, Some(stream)) => {
                stream.load_id(IdempotentId::decode(contents).ok_or(Invalid::RECORD)?)
            }
        }
    }

    /// Returns a stream that has no other record.
    pub(super) fn from_metadata_record(record: &[u8]) -> Self {
        let (metadata, last_serial) = (decode_metadata(record), number_at(record, 5));
        Self { metadata, last_serial, ..Self::default() }
    }

    pub(super) fn load_block(&mut self, block: Block<'_>) -> Result<(), Invalid> {
        let len = self.len + block.entry_count();
        if self.last_block().is_some_and(|last| last.last_id() >= block.base_id()) {
            return Err(Invalid::ORDER);
        }
        if block.last_id() > self.metadata.last_id || len as u64 > self.metadata.entries_added {
            return Err(Invalid::FLAG);
        }
        self.len = len;
        self.push_block(block.0.to_vec());
        Ok(())
    }

    /// Adds a page of blocks to a stream that is being loaded. The last block follows it.
    pub(crate) fn load_page(&mut self, page: Page) -> Result<(), Invalid> {
        let len = self.len + page.contents.entries as usize;
        if len as u64 > self.metadata.entries_added {
            return Err(Invalid::FLAG);
        }
        self.seal_tail();
        self.len = len;
        self.summary += page.contents.summary;
        self.sealed_bytes += page.contents.summary.bytes;
        self.sealed.push_page(page);
        Ok(())
    }

    fn metadata_record(&self) -> [u8; METADATA_BYTES] {
        let Metadata { last_id: last, max_deleted_id: deleted, entries_added } = self.metadata;
        numbers(&[last.ms, last.seq, deleted.ms, deleted.seq, entries_added, self.last_serial])
    }
}

fn decode_metadata(record: &[u8]) -> Metadata {
    let (last_id, max_deleted_id) = (id_at(record, 0), id_at(record, 2));
    Metadata { last_id, max_deleted_id, entries_added: number_at(record, 4) }
}

/// Encodes numbers that take `BYTES` bytes together.
#[inline]
pub(super) fn numbers<const BYTES: usize>(numbers: &[u64]) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    for (chunk, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
        *chunk = number.to_be_bytes();
    }
    bytes
}

/// Returns the number at `index`, counted in numbers.
#[inline]
pub(super) fn number_at(record: &[u8], index: usize) -> u64 {
    crate::tree::prefix(&record[8 * index..])
}

/// Returns the id that starts with the number at `index`.
#[inline]
pub(super) fn id_at(record: &[u8], index: usize) -> StreamId {
    StreamId { ms: number_at(record, index), seq: number_at(record, index + 1) }
}
