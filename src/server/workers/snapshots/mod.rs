//! Snapshot I/O on background threads. The [`thread`] executes the jobs that `storage` issues,
//! [`reads`] serves snapshot parts to clients, and [`streams`] converts snapshots for clients.

mod reads;
mod streams;
mod thread;

pub(super) use reads::lower_priority;
pub use reads::{SnapshotReads, SnapshotRequest};
pub use streams::{Format, Streams};
pub use thread::SnapshotThread;
