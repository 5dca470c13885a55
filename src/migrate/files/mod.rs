//! Redis's files: RDB snapshots and append-only files (AOF).
//!
//! | module | job |
//! |---|---|
//! | `input` | a buffer with the offset and the checksum of its bytes |
//! | `rdb` | the records of an RDB file |
//! | `value` | the value of a key, which may be too large for memory |
//! | `aof` | commands |
//! | `replay` | the writes of an AOF |
//! | `source` | the files of an `appendonlydir`, gzip, and recognizing a format |
//! | `tail` | the end of a file after a crash |
//! | `writer` | writes an RDB file |
//! | `bolt` | the pages of an etcd snapshot, which `source` also recognizes |
//!
//! The readers never panic on their input. Those of Redis's files read forwards only, and hold one
//! string or one command at a time, and the consumer groups of one stream.

mod aof;
pub(crate) mod bolt;
mod error;
mod input;
mod rdb;
mod replay;
mod source;
mod tail;
mod value;
mod writer;

pub use aof::{AofReader, Command};
pub use error::{Bytes, FileError, Name};
pub use input::Input;
pub use rdb::{Key, RdbReader, Record};
pub use source::{Files, ImportError, Opened};
pub use value::{Large, Size, Small, Value};
pub use writer::RdbWriter;

pub(crate) use error::Problem;
pub(crate) use rdb::is_rdb_start;
pub(crate) use replay::{Replay, Write};
pub(crate) use source::{START_BYTES, shown};
pub(crate) use tail::{Cut, Seen, Watched};
pub(crate) use value::Measured;
