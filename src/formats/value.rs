//! The value of a key in an RDB file.

use kvorum_collections::stream::{Stream, StreamId, entry_bytes};
use kvorum_collections::{Element, Field, Kind};
use kvorum_commands::rdb::{self, Item, Version};

use super::FileError;

/// The `XADD` of an entry may be this much larger than the largest value.
const ENTRY_SLACK_BYTES: usize = 1024;

/// A value in the form in which it is best sent to a server.
pub enum Value<'r> {
    /// A string.
    String(Vec<u8>),
    /// A JSON document or a Bloom filter.
    Opaque(kvorum_collections::Collection),
    /// A collection that fits in a request.
    Small(Small<'r>),
    /// Any other collection.
    Large(Large<'r>),
}

/// The totals of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// The type of the collection.
    pub kind: Kind,
    /// The number of elements, or of a stream's entries.
    pub items: u64,
    /// The bytes of the items.
    pub bytes: u64,
    /// The bytes of the longest name, value or stream entry.
    pub longest: usize,
    /// The number of hash fields with a TTL, or of a stream's pending entries.
    pub indexed: u64,
    /// The latest expiry time of a hash field.
    last_deadline: u64,
}

impl Size {
    /// Creates the size of an empty collection.
    pub fn new(kind: Kind) -> Size {
        Size { kind, items: 0, bytes: 0, longest: 0, indexed: 0, last_deadline: 0 }
    }

    pub(super) fn add(&mut self, item: Item<'_>) {
        let (bytes, longest) = match item {
            Item::Element(element) => {
                let (name, value) = (element.name().len(), element.value().len());
                if let Element::Field(Field { deadline: Some(at), .. }) = element {
                    self.indexed += 1;
                    self.last_deadline = self.last_deadline.max(at);
                }
                (name + value, name.max(value))
            }
            // Consecutive entries share their names.
            Item::Entry(_, fields) => {
                let longest = fields.iter().map(|(name, value)| name.len().max(value.len())).max();
                let whole = entry_bytes(fields.iter().copied()).saturating_sub(ENTRY_SLACK_BYTES);
                let bytes = fields.iter().map(|(_, value)| value.len() + 1).sum();
                (bytes, whole.max(longest.unwrap_or(0)))
            }
        };
        self.items += 1;
        self.bytes += bytes as u64;
        self.longest = self.longest.max(longest);
    }

    pub(super) fn add_groups(&mut self, stream: Option<&Stream>) {
        self.indexed += stream.map_or(0, |stream| pending(stream) as u64);
    }

    /// Returns whether it is a hash whose fields have all expired by this Unix time.
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        self.kind == Kind::Hash
            && self.indexed == self.items
            && (1..=now_ms).contains(&self.last_deadline)
    }

    /// Returns whether there is nothing to store. Redis ignores such a key when it loads a file.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items == 0 && self.kind != Kind::Stream
    }
}

fn pending(stream: &Stream) -> usize {
    stream.groups().map(|it| stream.pending(it.key, StreamId::MIN..=StreamId::MAX).len()).sum()
}

/// A collection that is checked, but still encoded.
#[derive(Clone, Copy)]
pub struct Small<'r> {
    /// Its totals.
    pub size: Size,
    pub(super) type_byte: u8,
    pub(super) version: Version,
    pub(super) encoded: &'r [u8],
}

impl Small<'_> {
    /// The bytes that a payload adds to the encoded value.
    pub(super) const FRAMING_BYTES: usize = 11;

    /// Returns the payload for `RESTORE`.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        let mut content = Vec::with_capacity(self.encoded.len() + Small::FRAMING_BYTES);
        content.push(self.type_byte);
        content.extend_from_slice(self.encoded);
        rdb::seal(content, self.version)
    }
}

/// Receives an item, and returns whether to continue.
pub type Visit<'v> = &'v mut dyn FnMut(Item<'_>) -> bool;

/// A reader that has stopped before a collection.
pub trait Unread {
    fn read(&mut self, visit: Visit<'_>) -> Result<(Size, Option<Stream>), FileError>;
}

/// Passes a collection on, and keeps its totals.
pub struct Measured<'r>(pub Large<'r>, pub Size);

impl Unread for Measured<'_> {
    fn read(&mut self, visit: Visit<'_>) -> Result<(Size, Option<Stream>), FileError> {
        self.0.reader.read(visit).inspect(|(size, _)| self.1 = *size)
    }
}

/// A collection that is not read yet. If it is dropped, its reader skips it.
pub struct Large<'r> {
    /// Its type.
    pub kind: Kind,
    /// The reader, which is positioned at the value.
    pub reader: &'r mut dyn Unread,
}

impl Large<'_> {
    /// Calls `visit` for each item. Returns the rest of a stream: its metadata and its groups.
    ///
    /// # Errors
    /// The input is invalid, or `visit` fails. The reader can continue with the next key only if
    /// the collection [is unsupported](FileError::is_unsupported).
    pub fn read<E: From<FileError>>(
        self,
        mut visit: impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<Option<Stream>, E> {
        let mut visited = Ok(());
        let read = self.reader.read(&mut |item| {
            visited = visit(item);
            visited.is_ok()
        });
        visited?;
        Ok(read?.1)
    }
}
