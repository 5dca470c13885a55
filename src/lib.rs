//! The kvorum server and its tools: durable before acknowledged, linearizable by default.
//!
//! Programs that only need the Rust client can depend on `kvorum-client`, which is [`client`].

pub mod allocator;
pub mod cli;
pub mod config;
pub mod server;
pub mod watch;

pub use kvorum_bench as bench;
pub use kvorum_client as client;
pub use kvorum_core as core;
pub use kvorum_crash as crash;
pub use kvorum_storage::{self as storage, disk, snapshot, wal};
pub use kvorum_tls as tls;
