//! Redis's files: RDB snapshots and append-only files (AOF).
//!
//! | module | job |
//! |---|---|
//! | `input` | a buffer with the offset and the checksum of its bytes |
//! | `rdb` | the records of an RDB file |
//! | `value` | the value of a key, which may be too large for memory |
//! | `modules` | skips the data that kvorum cannot store |
//! | `aof` | commands |
//! | `replay`, `commands` | the writes of an AOF, and the commands that execute them |
//! | `manifest`, `source` | the files of an `appendonlydir`, gzip, and recognizing a format |
//! | `import`, `pass`, `loader` | checks the files, and then stores them |
//! | `rehearsal`, `probe` | find the commands that the target would reject or deny |
//! | `checker` | the same checks for a running Redis or a backup |
//! | `tail` | the end of a file after a crash |
//! | `estimate` | the memory that a key will take |
//! | `writer` | writes an RDB file |
//!
//! The readers never panic on their input, and read it forwards only. They hold one string or one
//! command at a time, and the consumer groups of one stream.

mod aof;
mod checker;
mod commands;
mod error;
mod estimate;
mod import;
mod input;
mod loader;
mod manifest;
mod modules;
mod pass;
mod probe;
mod rdb;
mod rehearsal;
mod replay;
mod routing;
mod source;
mod tail;
mod value;
mod writer;

pub use aof::{AofReader, Command};
pub(crate) use checker::Checker;
pub use error::FileError;
pub use error::Name;
pub use import::{Bytes, Event, ImportError, Options, import};
pub use input::Input;
pub use pass::Summary;
pub use rdb::{Key, RdbReader, Record};
use replay::{Replay, Write};
pub use source::{Files, Opened};
pub use value::{Large, Size, Small, Value};
pub use writer::RdbWriter;
