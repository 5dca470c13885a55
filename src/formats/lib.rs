//! The files of imports and exports: Redis's RDB and AOF, etcd's snapshots, and JSON.
//!
//! Internal crate, no stable API.
//!
//! | module | job |
//! |---|---|
//! | `input` | a buffer with the offset and the checksum of its bytes |
//! | `rdb` | the records of an RDB file |
//! | `value` | the value of a key, which may be too large for memory |
//! | `aof` | commands |
//! | `replay` | the writes of an AOF |
//! | `source` | the files of an `appendonlydir`, gzip, and recognizing a format |
//! | `compressed` | the RDB files that Valkey compresses with LZ4 or Zstandard |
//! | `tail` | the end of a file after a crash |
//! | `writer` | writes an RDB file |
//! | `bolt` | the pages of an etcd snapshot, which `source` also recognizes |
//! | `json` | the pairs of a JSON import |
//! | `text` | byte order marks and UTF-16, also for settings and passwords |
//!
//! The readers never panic on their input. Those of Redis's files read forwards only, and hold one
//! string or one command at a time, and the consumer groups of one stream.

mod aof;
pub mod bolt;
mod compressed;
mod error;
mod input;
pub mod json;
mod rdb;
mod replay;
mod source;
mod tail;
mod text;
mod value;
mod writer;

pub use aof::{AofReader, Command};
pub use bytesize::ByteSize as Bytes;
pub use error::{FileError, Name, Problem};
pub use input::Input;
pub use rdb::{Key, RdbReader, Record, SEARCH_INDEXES, is_rdb_start};
pub use replay::{Replay, Write};
pub use source::{Files, ImportError, Opened, START_BYTES, shown};
pub use tail::{Cut, Seen, Watched};
pub use text::utf8;
pub use value::{Large, Measured, Size, Small, Value};
pub use writer::RdbWriter;
