//! A blocking client for S3 and compatible servers, with the requests that backups need.
//!
//! Internal crate, no stable API.
//!
//! [`Bucket::open`] takes the endpoint and the credentials from AWS's variables and files.
//!
//! # Guarantees
//! - An [`Upload`] never replaces an object: it fails if it cannot rule that out. Where only
//!   [markers](Upload::with_marker) show the names in use, this covers the objects that have one.
//! - Each uploaded body carries its checksum, which the server verifies.
//! - Temporary failures are retried, and a broken download continues where it stopped.
//! - No [`Error`] contains a secret.

mod address;
mod client;
mod credentials;
mod download;
mod environment;
mod error;
mod http;
mod marker;
mod objects;
mod signature;
mod transport;
mod upload;
mod xml;

pub use address::Address;
pub use client::{Bucket, Retries};
pub use download::Download;
pub use error::{Error, ErrorKind};
pub use objects::{Object, PAGE_KEYS};
pub use upload::Upload;
