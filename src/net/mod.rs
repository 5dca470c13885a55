//! The server: sockets, the event loop, and its background threads.
//!
//! Read `reactor` first: one iteration of its single-threaded event loop is a *turn*. The other
//! modules are:
//!
//! - `clients`: connections, the three protocols, and request execution;
//! - `peer`: connections to the other cluster members;
//! - `http`: metrics, health checks and a status page, on their own thread and port;
//! - `log_io`: the threads that write and read the log;
//! - `busy_poll`: keeps the reactor and the log thread awake between writes;
//! - `snapshots`: the threads that write and read snapshots;
//! - `watchdog`: keeps the node in its cluster during a long command;
//! - `logs`: the server log and the audit log;
//! - `start`: turns a configuration into a running node, or into an error message.
//!
//! A SET arrives on a connection in `clients`, which submits it to the core. The writes admitted in
//! one turn go to `log_io` and `peer` as one batch. When these report it durable, the core produces
//! the reply, and the connection encodes it.

mod busy_poll;
mod clients;
mod clock;
mod histogram;
mod http;
mod listener;
mod log_io;
mod logs;
mod peer;
mod process;
mod reactor;
mod signals;
mod snapshots;
mod start;
mod watchdog;

pub use log_io::{Fetched, LogReader};
pub use logs::{Style as LogStyle, Tone, finish as finish_log, say, say_event, start as start_log};
pub use start::{AskMembers, Repaired, ServeError, repair, serve};
