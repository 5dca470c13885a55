//! The messages and the multi-version keyspace of etcd's v3 API, without I/O.

mod error;
pub mod json;
pub mod messages;

pub use error::{Code, Error};
