//! The server: sockets, the event loop, and its background threads.
//!
//! Internal crate, no stable API.
//!
//! Read `reactor` first: one iteration of its single-threaded event loop is a *turn*. Each module
//! uses only those that follow it here:
//!
//! - `startup`: turns a configuration into a running node, or into an error message;
//! - `reactor`: the event loop;
//! - `console`: the data browser's page, and its connections to this node;
//! - `admin`: metrics, health checks and a status page, on their own thread and port;
//! - `connection`: the table of client connections, with their sockets and backpressure;
//! - `frontends`: the binary, text, RESP, Memcached, etcd and Consul protocols;
//! - `service`: the interface for a protocol with a port of its own;
//! - `request`: the only path from a frontend to the core;
//! - `pubsub`: subscribers and client-side cache tracking;
//! - `presence`: the subscribers and blocked clients of the other members;
//! - `shards`: links to the other groups of a sharded store, and redirects to them;
//! - `discovery`: the leader and the members, for Sentinel clients and cluster clients;
//! - `auth`: users, passwords and tokens;
//! - `admission` and `output`: the limits and the output buffers of connections;
//! - `signals` and `service_manager`: the process's contact with its supervisor;
//! - `workers`: the threads that write and read the log and the snapshots, and the watchdog;
//! - `peer`: connections to the other cluster members;
//! - `stats`: counters, latencies, MONITOR and the feed of the audit log;
//! - `memory_pool`: the memory limit that the members of a machine share;
//! - `disks`: measures the file systems;
//! - `busy_poll`: keeps the reactor and the log thread awake between writes;
//! - `logging`, `listener`, `threads`, `clock` and `allocator`.
//!
//! A SET arrives on a `connection`, a frontend decodes it, and `request` submits it to the core.
//! The writes admitted in one turn go to the log thread and to `peer` as one batch. When these
//! report it durable, the core produces the reply, and the frontend encodes it.

mod admin;
mod admission;
pub mod allocator;
mod auth;
mod busy_poll;
mod clock;
mod connection;
mod console;
mod discovery;
mod disk_meter;
pub mod disks;
mod frontends;
mod listener;
mod logging;
mod memory_pool;
mod output;
mod peer;
mod presence;
mod pubsub;
mod reactor;
mod request;
mod restart;
mod service;
mod service_manager;
mod shards;
mod signals;
mod startup;
mod stats;
mod threads;
mod workers;

pub use admin::MachineMonitor;
pub use logging::{
    Style as LogStyle, Tone, finish as finish_log, say, say_event, set_group as set_log_group,
    start as start_log,
};
pub use memory_pool::MemoryTable;
pub use service_manager::{Reload, ServiceManager};
pub use shards::{machine_password, new_secret, tls_of};
pub use startup::{AskMembers, Repaired, ServeError, check_port, repair, serve};
pub use workers::wal::{Fetched, LogReader};
