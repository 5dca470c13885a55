//! A gRPC client for etcd's API, and the import of a running etcd.

mod client;
mod endpoints;
mod import;
mod source;
mod transport;

pub use client::{Call, Client, Error, Options};
pub use endpoints::Endpoints;
pub use import::{ImportError, Summary, import};
