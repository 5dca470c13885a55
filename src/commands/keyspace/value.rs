//! The value of a key, in its borrowed, cold and owned forms, and its metadata.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

use kvorum_collections::{Collection, CollectionRef, Kind, Large};
use kvorum_json::{Node, OUTLINED_BYTES_MIN};
use kvorum_protocol::types::{LogIndex, LogTimeMs};

use super::{COLD_COLLECTION_BYTES_MAX, COLD_VALUE_BYTES_MIN, KeyspaceMut};
use crate::command_error::CommandError;

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string.
    String(&'a [u8]),
    /// Any other type. Only a stream can have no elements.
    Collection(CollectionRef<'a>),
}

impl<'a> Value<'a> {
    /// Returns the bytes of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn as_string(self) -> Option<&'a [u8]> {
        match self {
            Value::String(bytes) => Some(bytes),
            Value::Collection(_) => None,
        }
    }

    /// Returns the bytes of a string or a packed value. A large collection has none.
    #[inline]
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Value::String(bytes) | Value::Collection(CollectionRef::Packed(_, bytes)) => bytes,
            Value::Collection(CollectionRef::Large(_)) => &[],
        }
    }

    /// Returns the size in bytes. It is the same on all nodes, however they allocate the value.
    #[must_use]
    pub fn size(self) -> usize {
        match self {
            Value::String(bytes) | Value::Collection(CollectionRef::Packed(_, bytes)) => {
                bytes.len()
            }
            Value::Collection(CollectionRef::Large(large)) => {
                usize::try_from(large.size()).unwrap_or(usize::MAX)
            }
        }
    }

    /// Returns a copy. A large collection is shared until one of the two is changed.
    #[must_use]
    pub fn to_owned(self) -> OwnedValue {
        match self {
            Value::String(bytes) => OwnedValue::String(bytes.to_vec()),
            Value::Collection(collection) => OwnedValue::Collection(collection.to_owned()),
        }
    }
}

/// Returns the part of a large collection's size that can be cold; see
/// [`LazyValue::spillable_len`].
#[inline(always)]
#[must_use]
pub fn spillable_len_of(large: &Large) -> u64 {
    match large.size() {
        size if size < COLD_VALUE_BYTES_MIN as u64 => 0,
        size @ ..=COLD_COLLECTION_BYTES_MAX => size,
        _ => large.backlog().map_or(0, |it| it.total().bytes / 128 * 127),
    }
}

/// A value that the store has moved to the disk as a whole.
pub trait ColdValue: std::fmt::Debug {
    /// Returns the type of a collection, and the size.
    fn describe(&self) -> (Option<Kind>, usize);

    /// Returns [`Large::heap_bytes`], or 0 if the value is not a large collection.
    fn large_bytes(&self) -> usize;

    /// Returns the value, and waits for the disk if it was not fetched ahead.
    fn load(&self) -> Value<'_>;

    /// Returns the root of a JSON document, through its outline if it can have one.
    fn document(&self) -> Node<'_>;

    /// Reads a large collection without keeping it, if this turn has loaded too many values.
    fn copy_if_excessive(&self) -> Option<Large> {
        None
    }
}

/// A [`Value`] that is read only if a command needs more than its type and its size.
#[derive(Clone, Copy, Debug)]
pub enum LazyValue<'a> {
    /// It is in memory.
    Resident(Value<'a>),
    /// It may be on the disk, or is a large JSON document whose text may have to be assembled.
    Cold(&'a dyn ColdValue),
}

impl<'a> LazyValue<'a> {
    /// Returns the value.
    #[inline]
    #[must_use]
    pub fn get(self) -> Value<'a> {
        match self {
            LazyValue::Resident(value) => value,
            LazyValue::Cold(value) => value.load(),
        }
    }

    /// Returns the value if it is a stored JSON document that is large enough for an outline. The
    /// result is the same on all nodes.
    #[inline]
    #[must_use]
    pub fn large_document(self) -> Option<&'a dyn ColdValue> {
        let LazyValue::Cold(value) = self else { return None };
        matches!(value.describe(), (Some(Kind::Json), OUTLINED_BYTES_MIN..)).then_some(value)
    }

    /// Returns the bytes of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn as_string(self) -> Option<&'a [u8]> {
        match self {
            LazyValue::Cold(_) if self.string_len().is_none() => None,
            _ => self.get().as_string(),
        }
    }

    /// Returns the length of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn string_len(self) -> Option<usize> {
        self.kind().is_none().then(|| self.size())
    }

    /// Returns the name that `TYPE` reports.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        self.kind().map_or("string", Kind::name)
    }

    /// See [`Value::size`].
    #[inline]
    #[must_use]
    pub fn size(self) -> usize {
        match self {
            LazyValue::Resident(value) => value.size(),
            LazyValue::Cold(value) => value.describe().1,
        }
    }

    /// Estimates the memory of the value while it is resident. It is the same on all nodes.
    #[must_use]
    pub fn memory_bytes(self) -> usize {
        let large_bytes = match self {
            LazyValue::Resident(Value::Collection(CollectionRef::Large(it))) => it.heap_bytes(),
            LazyValue::Resident(_) => 0,
            LazyValue::Cold(value) => value.large_bytes(),
        };
        if large_bytes > 0 { large_bytes } else { self.size() }
    }

    /// Returns the part of the size that can be cold, whether or not it is. The outcome of log
    /// entries depends on it, so it can only change with a cluster version.
    #[must_use]
    pub fn spillable_len(self) -> u64 {
        match self {
            LazyValue::Resident(Value::Collection(CollectionRef::Large(it))) => {
                spillable_len_of(it)
            }
            _ if self.size() < COLD_VALUE_BYTES_MIN => 0,
            _ => self.size() as u64,
        }
    }

    /// Returns the type, unless it is a string.
    #[inline]
    #[must_use]
    pub fn kind(self) -> Option<Kind> {
        match self {
            LazyValue::Resident(Value::String(_)) => None,
            LazyValue::Resident(Value::Collection(collection)) => Some(collection.kind()),
            LazyValue::Cold(value) => value.describe().0,
        }
    }
}

/// The representation of a [`SharedString`], which the store chooses.
pub trait SharedBytes: AsRef<[u8]> + Any + Send + Sync + std::fmt::Debug {}

/// A long string that shares its memory with the store. Later writes leave it unchanged.
#[derive(Clone, Debug)]
pub struct SharedString(pub Arc<dyn SharedBytes>);

impl Deref for SharedString {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}

/// A [`Value`] that is independent of the keyspace.
#[derive(Clone, Debug)]
pub enum OwnedValue {
    /// A string.
    String(Vec<u8>),
    /// A long string that was not copied.
    Shared(SharedString),
    /// Any other type.
    Collection(Collection),
}

impl OwnedValue {
    /// Borrows the value.
    #[must_use]
    pub fn as_ref(&self) -> Value<'_> {
        match self {
            OwnedValue::String(bytes) => Value::String(bytes),
            OwnedValue::Shared(bytes) => Value::String(bytes),
            OwnedValue::Collection(collection) => Value::Collection(collection.as_ref()),
        }
    }

    /// Stores the value under a key, in place of any other. Only a string has attributes.
    pub fn store(
        self,
        keys: &mut dyn KeyspaceMut,
        key: &[u8],
        deadline: Option<LogTimeMs>,
        attributes: Attributes,
    ) {
        match self {
            OwnedValue::String(bytes) => {
                keys.set_with_attributes(key, &bytes, deadline, attributes)
            }
            OwnedValue::Shared(bytes) => keys.set_shared(key, &bytes, deadline, attributes),
            OwnedValue::Collection(collection) => keys.put(key, collection, deadline),
        }
    }
}

/// A key that exists.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// Its value.
    pub value: LazyValue<'a>,
    /// The entry that last changed it.
    pub version: LogIndex,
    /// The entry that created it.
    pub created: LogIndex,
    /// Its expiry time, if any.
    pub deadline: Option<LogTimeMs>,
}

impl<'a> Found<'a> {
    /// Returns the value for a string command.
    #[inline]
    pub(crate) fn string(&self) -> Result<&'a [u8], CommandError<'static>> {
        self.value.as_string().ok_or(CommandError::WrongType)
    }
}

/// The metadata that Memcached's and Consul's clients keep with a string. The default takes no
/// memory.
///
/// A write of the value replaces or clears them. A new expiry time or lease keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The client's flags, which describe the value.
    pub flags: u64,
    /// The cas token, if it is older than the key's version.
    pub token: Option<LogIndex>,
    /// The value was invalidated.
    pub is_stale: bool,
    /// A client was selected to compute the next value.
    pub has_winner: bool,
}
