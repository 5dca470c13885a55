//! The kvorum server and its tools: durable before acknowledged, linearizable by default.

pub mod allocator;
pub mod bench;
pub mod cli;
pub mod client;
pub mod config;
pub mod core;
pub mod crash;
pub mod disk;
pub mod server;
pub mod snapshot;
pub mod storage;
pub mod tls;
pub mod wal;
pub mod watch;
pub mod zero_copy;
