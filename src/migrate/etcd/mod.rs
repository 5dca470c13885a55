//! A gRPC client for etcd's API.

mod client;
mod transport;

pub use client::{Call, Client, Error, Options};
