//! The server: sockets, the turn, and the threads that work beside it.
//!
//! Read `reactor` first: the server is its `turn`, on one thread. Around it stand
//!
//! - `clients`: connections, the three protocols, and the one place that carries out requests;
//! - `peer`: the other members of the cluster;
//! - `http`: metrics, health and a page, on a thread and a port of their own;
//! - `log_io`: the threads that write the log and read it back;
//! - `busy_poll`: how the loop and the log thread stay awake between two writes;
//! - `snapshots`: those that write snapshots and read them;
//! - `watchdog`: keeps the node in its cluster during a long command;
//! - `logs`: what the process says of itself;
//! - `start`: from a configuration to a running node, or to the line that says why not.
//!
//! A SET comes in through a connection in `clients`, which asks the core. What the core has
//! admitted in a turn goes to `log_io` and to `peer` as one batch; what they report makes the core
//! answer, and the connection prints that.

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
