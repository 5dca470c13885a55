//! The type byte, which tells a value's type and its encoding.

use kvorum_collections::Kind;

use super::payload::Version;
use super::stream::Layout;
use super::template::Form;
use super::{Error, Result};

/// The type byte of a string.
pub const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
/// The type byte of a hash in its plain encoding.
pub const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
/// The type byte of a module's value.
pub const MODULE: u8 = 7;
pub(super) const STREAM: u8 = 19;
pub(super) const STREAM_WITH_RELEASED: u8 = 27;
pub(super) const VALKEY_HASH_WITH_TTLS: u8 = 22;
/// The type byte of a path hash of Valkey, which kvorum lacks.
pub const PATH_HASH: u8 = 23;
pub(super) const HASH_WITH_TTLS: u8 = 24;
pub(super) const ARRAY: u8 = 28;

/// The error under the cluster versions that have no such type.
const NO_MODULES: &str = "ERR the payload holds a module type, such as a vector set or a JSON \
    document, which kvorum does not support";
const KEY_METADATA: &str =
    "ERR the payload holds key metadata of a module, which kvorum does not support";
const NO_PATH_HASHES: &str = "ERR the payload holds a path hash, which kvorum does not support";
const FUTURE_TYPE: &str = "ERR the payload holds a type that is newer than Redis 8.10 and Valkey \
    9.2, which kvorum does not support";

/// What follows a type byte.
#[derive(Clone, Copy)]
pub(super) enum Type {
    String,
    Collection(Kind, Encoding),
    Stream(Layout),
}

/// How the elements of a collection are stored. All but the containers begin with a count.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// Strings. A member of a sorted set is followed by its score as a little-endian `f64`.
    Plain,
    /// Members, each followed by its score as text.
    TextScores,
    /// One string, which is a container.
    Zipmap,
    Ziplist,
    Intset,
    Listpack,
    /// Ziplists.
    Quicklist,
    /// Nodes, each a listpack or a single large element.
    Quicklist2,
    /// Redis: the earliest expiry time precedes the count. Each field begins with a length, which
    /// is 0 without a TTL, and otherwise one more than the distance from that time.
    RelativeTtls,
    /// Redis: the earliest expiry time, then a listpack of names, values and expiry times or 0.
    ListpackTtls,
    /// Valkey: each field ends with its expiry time or -1.
    AbsoluteTtls,
    /// See [`array`](super::array).
    Indexed,
    /// See [`template`](super::template).
    Template(Form),
}

impl Type {
    pub(super) fn of(byte: u8, version: Version) -> Result<Type> {
        let is_valkey = version >= Version::VALKEY_9;
        let unknown =
            if version.is_future() { Error::Unsupported(FUTURE_TYPE) } else { Error::Malformed };
        let (kind, encoding) = match byte {
            STRING => return Ok(Type::String),
            LIST => (Kind::List, Encoding::Plain),
            SET => (Kind::Set, Encoding::Plain),
            3 => (Kind::SortedSet, Encoding::TextScores),
            HASH => (Kind::Hash, Encoding::Plain),
            SORTED_SET => (Kind::SortedSet, Encoding::Plain),
            6 | MODULE => return Err(Error::Unsupported(NO_MODULES)),
            9 => (Kind::Hash, Encoding::Zipmap),
            10 => (Kind::List, Encoding::Ziplist),
            11 => (Kind::Set, Encoding::Intset),
            12 => (Kind::SortedSet, Encoding::Ziplist),
            13 => (Kind::Hash, Encoding::Ziplist),
            14 => (Kind::List, Encoding::Quicklist),
            15 => return Ok(Type::Stream(Layout::Redis5)),
            16 => (Kind::Hash, Encoding::Listpack),
            17 => (Kind::SortedSet, Encoding::Listpack),
            18 => (Kind::List, Encoding::Quicklist2),
            STREAM => return Ok(Type::Stream(Layout::Redis7_0)),
            20 => (Kind::Set, Encoding::Listpack),
            21 => return Ok(Type::Stream(Layout::Redis7_2)),
            VALKEY_HASH_WITH_TTLS if is_valkey => (Kind::Hash, Encoding::AbsoluteTtls),
            PATH_HASH if version.has_path_hashes() => {
                return Err(Error::Unsupported(NO_PATH_HASHES));
            }
            _ if is_valkey => return Err(unknown),
            HASH_WITH_TTLS => (Kind::Hash, Encoding::RelativeTtls),
            25 => (Kind::Hash, Encoding::ListpackTtls),
            26 => return Ok(Type::Stream(Layout::Redis8_6)),
            STREAM_WITH_RELEASED => return Ok(Type::Stream(Layout::Redis8_8)),
            ARRAY => (Kind::Array, Encoding::Indexed),
            29..=32 if version.has_templates() => {
                let form = Form { is_shared: matches!(byte, 30 | 32), is_packed: byte <= 30 };
                (Kind::Hash, Encoding::Template(form))
            }
            243 => return Err(Error::Unsupported(KEY_METADATA)),
            _ => return Err(unknown),
        };
        Ok(Type::Collection(kind, encoding))
    }
}
