//! The protobuf messages of etcd's v3 API, with the field numbers of etcd 3.6.
//!
//! Each message implements [`prost::Message`] for gRPC, and serde's traits for the JSON gateway.

mod auth;
mod cluster;
mod concurrency;
mod define;
mod internal;
mod kv;
mod lease;
mod watch;

pub use auth::*;
pub use cluster::*;
pub use concurrency::*;
pub use internal::*;
pub use kv::*;
pub use lease::*;
pub use watch::*;
