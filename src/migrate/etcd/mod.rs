//! A gRPC client for etcd's API, and the import of a running etcd or of its snapshot file.

mod client;
mod endpoints;
mod file;
mod import;
mod snapshot;
mod source;
mod transport;

use kvorum_formats::bolt;

pub use client::{Call, Client, Error, Options};
pub use endpoints::Endpoints;
pub use file::SnapshotFile;
pub use import::{ImportError, Origin, Source, Summary, Warn, import};
pub use source::Running;
