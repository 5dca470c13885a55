//! The archive in a bucket. `FORMAT.md` describes the objects, and how a group shares them.

mod maintenance;
mod names;
mod reader;
mod search;
mod writer;

pub use reader::Buckets;
pub(super) use reader::{Remote, find};
pub use writer::BucketConfig;
pub(super) use writer::SharedBucket;
