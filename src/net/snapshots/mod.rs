//! Snapshots of this node, beside the reactor: the [`thread`] does on the disk what `storage` has
//! decided, and [`reads`] hands parts of them to clients. [`streams`] converts them for clients.

mod reads;
mod streams;
mod thread;

pub use reads::{SnapshotReads, Wish};
pub use streams::{Format, Streams};
pub use thread::SnapshotThread;
