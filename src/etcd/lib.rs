//! The messages and the multi-version keyspace of etcd's v3 API, without I/O.
//!
//! Internal crate, no stable API.
//!
//! A [`Write`] travels in a log entry, and every node applies it to its [`Keyspace`]. Reads and
//! watches use a [`View`]. The core provides the [`Storage`] of both. `FORMAT.md` specifies the
//! entries and the stored records.

mod check;
mod error;
pub mod json;
mod key_range;
mod keyspace;
pub mod limits;
pub mod messages;
mod write;

pub use error::{Code, Error};
pub use key_range::KeyRange;
pub use keyspace::{
    Change, KeyCounter, Keyspace, LeaseTime, Restore, Scan, Stats, Storage, StorageMut, Totals,
    View, Writer,
};
pub use write::{Write, decode_reply};
