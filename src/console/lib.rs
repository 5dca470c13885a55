//! The API of the console (`--console-listen`), a web page that browses and edits the data.
//!
//! Internal crate, no stable API.
//!
//! The console is an ordinary client of its own node. Each session has a thread with two
//! connections, on which it has authenticated as the browser's user: RESP for commands, and the
//! binary protocol for watches. The node therefore authorizes, limits and audits every request, and
//! attributes it to the browser's address. A session keeps its password in memory, because it
//! opens further connections: for the command line, for etcd's API and to other groups.
//!
//! ```text
//! browser -> HTTP thread ------> session thread --> `node` (RESP) ----> reactor
//!            `guard`, `server`   `session`, `api`   `watch` (binary)
//! ```
//!
//! - `guard` checks TLS, the host name and the origin of each request.
//! - `server` serves the node's [`Pages`], and routes API requests to their session.
//! - `sessions` is the bounded table of sessions, and `session` is the life of one.
//! - `api` translates each request into commands. Every command does a bounded amount of work, and
//!   the page continues a long scan with further requests.
//! - `store` sends commands to the groups of a sharded store. The other groups attribute them to
//!   this node's address.

mod api;
mod error;
mod guard;
mod node;
mod published;
mod reply;
mod server;
mod session;
mod sessions;
mod store;
mod watch;

pub use guard::{ConsoleTls, Guard};
pub use node::{CLIENT_NAME, Connector};
pub use published::{Profile, Profiles, Published, PublishedMap, PublishedUsers};
pub use server::{Pages, serve};
pub use store::Network;

/// The descriptors that the console needs: its HTTP connections, two lasting connections and a
/// temporary one per session, and the idle connections to other groups.
pub const DESCRIPTORS: usize =
    kvorum_http::CONNECTIONS_MAX + 3 * sessions::THREADS_MAX + store::KEPT_MAX;
