//! Log I/O on background threads, so that the reactor never waits for the disk.
//!
//! The [`thread`] writes and syncs the record groups that `storage` forms. The [`reader`] reads old
//! entries for lagging members. [`SyncTimes`] records disk latency.

mod reader;
mod thread;

pub use reader::{Fetched, LogReader};
pub use thread::{LogThread, SyncTimes};
