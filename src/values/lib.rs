//! The value files, which hold cold values (`--resident-max`).
//!
//! Internal crate, no stable API.
//!
//! They are a cache: the log and the snapshots hold all data. So a node deletes them at its start,
//! and syncs only those to which a snapshot has `links`. They have no keys and no headers either,
//! because only the store's items and these snapshots refer to them.
//!
//! A file is a *segment*: a sequence of records, each of which is a value and its checksum.
//! The checksum also covers the record's [`Owner`], so no file can return another key's value.
//! [`ValueFiles::append`] adds a record to a block in memory, from which it can be read until the
//! block is written. A failed write is repeated, so it loses nothing. A segment is deleted with the
//! last [`Extent`] that refers to it. The store moves the values out of a *sparse* segment.
//!
//! All I/O goes through a [`Volume`]. The server has a [`Directory`], threads and a `ring`; the
//! simulator has its own volume, and runs the jobs when it chooses.

mod directory;
mod files;
mod links;
mod queue;
mod ring;
mod segment;
mod space_lock;
mod volume;

pub use directory::Directory;
pub use files::{Completed, Sizes, Statistics, ValueFiles};
pub use links::{LinkError, LinkedSegments, Linker, OpenLink, link_name, linked_segment};
pub use segment::{
    Extent, LoadedPage, LoadedPages, Location, Owner, PageRecord, Place, Record, Salt, WeakExtent,
    read_all,
};
pub use space_lock::{FREE_SPACE, PendingAllocation, SpaceLock};
pub use volume::{ALIGNMENT, Damage, Host, SegmentFile, Volume};
