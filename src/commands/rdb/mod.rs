//! RDB, the serialization format of Redis and Valkey, as `DUMP` and `FUNCTION DUMP` use it. The
//! public items let `kvorum import` and `kvorum export` read and write the values of RDB files.
//!
//! | module | job |
//! |---|---|
//! | `payload` | the version and the checksum that end a payload |
//! | `cursor` | bounds-checked bytes |
//! | `reader`, `writer` | lengths and strings, of which everything else is made |
//! | `lzf` | compressed strings |
//! | `containers` | the formats that pack many elements into one string |
//! | `types` | the type byte that begins a value |
//! | `elements` | the elements of a collection, one at a time, whatever its encoding |
//! | `template` | the field names that hashes share |
//! | `array` | the values and the cursor of an array |
//! | `stream` | streams and their consumer groups |
//! | `module`, `cbor` | JSON documents and Bloom filters |
//! | `decode`, `encode` | whole values |
//! | `walk` | collections that need not fit in memory |
//! | `dialect` | the releases of Redis for which `encode` can write |
//! | `libraries` | function libraries |
//!
//! The input is untrusted, and is decoded while a log entry is applied. The decoders therefore
//! never panic, allocate nothing for a length or a count that the input merely claims, and stop at
//! the limits of a [`Budget`]. They read forwards only, and hold one string at a time.
//!
//! What a decoder accepts and what the encoder writes may change only with a cluster version,
//! because scripts and transactions run `DUMP` too.

mod array;
mod cbor;
mod containers;
mod cursor;
mod decode;
mod dialect;
mod elements;
mod encode;
pub(crate) mod libraries;
mod lzf;
mod module;
mod payload;
mod reader;
mod stream;
mod template;
mod types;
mod walk;
mod writer;

use kvorum_collections::Invalid;
use kvorum_protocol::DecodeError;
use kvorum_protocol::limits::VALUE_BYTES_MAX;

pub use decode::decode;
pub use dialect::{Dialect, Loss};
pub use encode::dump;
pub(crate) use encode::encode;
pub use libraries::is_library_key;
pub use module::{ModuleData, VALKEY_FILTER_TYPE};
pub use payload::{Checksum, Version, is_portable, seal, unseal};
pub use reader::{Budget, Reader, Source};
pub use stream::Fields;
pub use template::Templates;
pub use types::{HASH, MODULE, PATH_HASH, STRING};
pub use walk::{CollectionType, Item};
pub use writer::put_length;

use crate::command_error::CommandError;

/// The reason why a payload is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The checksum is wrong, or the version is unknown.
    Footer,
    /// The content violates the format.
    Malformed,
    /// The content is valid in Redis, but kvorum cannot store it. Holds the error reply.
    Unsupported(&'static str),
    /// The content exceeds a limit.
    TooLarge {
        /// The limited quantity.
        what: &'static str,
        /// Its maximum.
        limit: usize,
    },
}

/// The result of a decoder.
pub type Result<T = ()> = std::result::Result<T, Error>;

/// Fails as malformed unless the condition holds.
fn ensure(condition: bool) -> Result {
    if condition { Ok(()) } else { Err(Error::Malformed) }
}

/// Fails if `size` exceeds `limit`.
fn check_limit(what: &'static str, size: usize, limit: usize) -> Result {
    if size <= limit { Ok(()) } else { Err(Error::TooLarge { what, limit }) }
}

impl From<kvorum_json::Error> for Error {
    fn from(error: kvorum_json::Error) -> Self {
        match error {
            kvorum_json::Error::TooDeep => {
                Error::Unsupported("ERR the payload is over the limit of 127 levels")
            }
            kvorum_json::Error::TooLarge => {
                Error::TooLarge { what: "document", limit: VALUE_BYTES_MAX }
            }
            _ => Error::Malformed,
        }
    }
}

impl From<Invalid> for Error {
    fn from(_: Invalid) -> Self {
        Error::Malformed
    }
}

impl From<Error> for CommandError<'static> {
    fn from(error: Error) -> Self {
        match error {
            Error::Footer => Self::Words("ERR DUMP payload version or checksum are wrong"),
            Error::Malformed => Self::Words("ERR Bad data format"),
            Error::Unsupported(reply) => Self::Words(reply),
            Error::TooLarge { what, limit } => {
                Self::OverLimit(DecodeError::TooLarge { what, limit })
            }
        }
    }
}
