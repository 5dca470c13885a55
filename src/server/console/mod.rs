//! The console (`--console-listen`): a web page that browses and edits the data.
//!
//! The console is an ordinary client of its own node. Each session has a thread with two
//! connections, on which it has authenticated as the browser's user: RESP for commands, and the
//! binary protocol for watches. The node therefore authorizes, limits and audits every request, and
//! attributes it to the browser's address. The console keeps no password.
//!
//! ```text
//! browser -> HTTP thread ------> session thread --> `node` (RESP) ----> reactor
//!            `guard`, `server`   `session`, `api`   `watch` (binary)
//! ```
//!
//! - `guard` checks TLS, the host name and the origin of each request.
//! - `server` serves the files in `page/`, and routes API requests to their session.
//! - `sessions` is the bounded table of sessions, and `session` is the life of one.
//! - `api` translates each request into commands. Every command does a bounded amount of work, and
//!   the page continues a long scan with further requests.
//!
//! In a sharded store, the console browses the group of its node, and the page states that.

mod api;
mod error;
mod guard;
mod node;
mod reply;
mod server;
mod session;
mod sessions;
mod watch;

pub use guard::{ConsoleTls, Guard};
pub use server::open;

/// The descriptors that the console needs: its HTTP connections, and its end of two connections per
/// session.
pub const DESCRIPTORS: usize = kvorum_http::CONNECTIONS_MAX + 2 * sessions::THREADS_MAX;
