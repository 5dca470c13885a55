//! Redis's files: RDB snapshots and append-only files (AOF).
//!
//! | module | job |
//! |---|---|
//! | `input` | a buffer with the offset and the checksum of its bytes |
//! | `rdb` | the records of an RDB file |
//! | `value` | the value of a key, which may be too large for memory |
//! | `modules` | skips the data that kvorum cannot store |
//! | `aof` | commands |
//!
//! The readers never panic on their input, and read it forwards only. They hold one string or one
//! command at a time, and the consumer groups of one stream.

mod aof;
mod error;
mod input;
mod modules;
mod rdb;
mod value;

pub use aof::{AofReader, Command};
pub use error::FileError;
pub(crate) use error::Name;
pub use input::Input;
pub use rdb::{Key, RdbReader, Record};
pub use value::{Large, Size, Small, Value};
