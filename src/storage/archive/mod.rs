//! The archive for point-in-time recovery: copies of snapshots (*bases*) and of the committed log.
//! `FORMAT.md` in this directory specifies the files and their write order.
//!
//! # Usage
//! A node runs an [`Archiver`] on its own thread, which copies from the node's data directory to
//! its directory in the archive, or to a bucket. A [`Catalog`] lists the [`Range`]s of history in
//! archives and data directories, reads their entries, and rebuilds the state at a
//! [`Point`].
//!
//! # Guarantees
//! - The archive holds only committed entries.
//! - After any crash, the archive holds every entry that [`Progress`] has reported, unless the
//!   retention period has passed.
//! - No single wrong clock makes a file expire early.
//! - A rebuilt state results from one base and an unbroken checksum chain of batches. A gap or a
//!   damaged file in between is an error, unless another member has a copy.

mod archiver;
mod bucket;
mod catalog;
mod destination;
mod directory;
mod error;
mod feed;
mod inventory;
mod local;
mod part;
mod passages;
mod point;
mod range;
mod rebuild;
mod retention;
mod segment;

pub use archiver::{ArchiveConfig, ArchiveSizes, Archiver};
pub use bucket::{BucketConfig, Buckets};
pub use catalog::{Catalog, is_archive};
pub use directory::Opener;
pub use error::{ArchiveError, Ranges};
pub use feed::{Feed, Located, Order, Progress, Role};
pub use inventory::{directory_name, owner_of_directory};
pub use point::{Coverage, Point, Rfc3339, Timeline};
pub use range::Range;
pub use rebuild::Rebuilt;
pub use retention::Mark;
