//! The kvorum client library. It is synchronous and thread-safe. Its only background thread renews
//! leases, and runs only while there are any.
//!
//! ```no_run
//! use std::time::Duration;
//! use kvorum_client::{
//!     CallOptions, Client, ErrorKind, Options, Quorum, ReadFrom, SetOptions,
//! };
//!
//! # fn main() -> Result<(), kvorum_client::Error> {
//! // Some servers of the cluster; the client learns the others, and the leader.
//! let client = Client::connect(["10.0.0.1:6379", "10.0.0.2:6379"], Options::default())?;
//!
//! let version = client.set("user:17", "Ada")?;
//! if let Some(user) = client.get("user:17")? {
//!     println!("{} since {}", String::from_utf8_lossy(&user.value), user.version);
//! }
//! client.set_many(&[("a", "1"), ("b", "2")])?;
//! assert_eq!(client.delete_many(&["a", "b", "c"])?.count, 2);
//!
//! // Values that end, counters, and whatever else `docs/commands.md` lists.
//! let for_an_hour = SetOptions::default().ttl(Duration::from_secs(3600));
//! client.set_with("session:17", "Ada", for_an_hour)?;
//! println!("visit number {}", client.incr("visits", 1)?);
//! client.command(&["APPEND", "log", "one more line"])?;
//!
//! // A read that any replica may answer from what it has, but not from before our own write.
//! let nearby = CallOptions {
//!     read_from: Some(ReadFrom::Nearest),
//!     read_quorum: Some(Quorum::Count(1)),
//!     min_version: version,
//!     timeout: Some(Duration::from_millis(300)),
//!     ..CallOptions::default()
//! };
//! let user = client.with(nearby).get("user:17")?;
//!
//! // What a program can do about an error depends on its kind alone.
//! if let Err(error) = client.set("user:17", "Grace") {
//!     match error.kind() {
//!         ErrorKind::NotApplied => println!("later, perhaps: {error}"),
//!         ErrorKind::OutcomeUnknown => println!("read it to know: {error}"),
//!         ErrorKind::WrongUsage => println!("never like this: {error}"),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - **Calls are bounded.** [`Options::timeout`] covers the whole call, including retries. Only
//!   name resolution, which uses the system resolver, ignores it.
//! - **A server failure adds latency, not errors**, if the cluster recovers in time. Reads fail
//!   over to another server, and writes go to the new leader. A write that was certainly not
//!   applied is not retried in the last quarter of its timeout (at most 250 ms), because a late
//!   reply would make its outcome unknown.
//! - **A write is applied once.** Writes carry sequence numbers in a client session
//!   ([`Options::exactly_once`]). After a lost reply, the write is retried with the same number and
//!   the cluster returns the original result, even after a leader change or a restart. A session
//!   expires after an hour without a write, or earlier if it is the least recently used and there
//!   are too many. An expired session is replaced silently. A write whose outcome was unknown at
//!   that point fails with [`Cause::SessionExpired`] and is not executed again. CAVEAT: a write in
//!   a session waits for a majority, even if its W is lower.
//! - **Errors are accurate.** [`ErrorKind::NotApplied`] is a guarantee. When in doubt, the kind is
//!   [`ErrorKind::OutcomeUnknown`].
//! - **R determines the freshness of reads**, on any server. They are linearizable by default; see
//!   `docs/design.md#read-and-write-quorums`. With R = 1 they may be stale, but not older than
//!   [`CallOptions::min_version`].
//! - **Requests never reach another cluster.** Before it receives a request, a server must show
//!   that it belongs to the cluster that the client first connected to, whatever its address. Other
//!   servers are treated as down ([`Failure::OtherCluster`]), and a call fails immediately if only
//!   such servers remain. A cluster restored from a backup counts as another cluster, so programs
//!   must restart.
//! - **Calls are routed by slot** in a sharded store, and keep these guarantees while slots move.
//!   The keys of one call must then be in one slot. A single cluster gets no extra request.
//! - **Connections are pooled.** Threads share them, at most
//!   [`Options::connections_max`] per server.
//!
//! # Pops
//!
//! The pops and moves of a handle such as [`ListKey`] are applied exactly once. The cluster keeps
//! each reply in its replicated state until the client acknowledges it. The next pop acknowledges a
//! reply of up to 4 KiB; a longer one is acknowledged at once, which costs a second commit. If
//! unacknowledged replies have reached 256 MiB, a pop of more than 4 KiB removes nothing and fails
//! with [`Cause::Busy`], and a blocking pop keeps trying.
//!
//! A blocking pop writes one log entry when it times out, and one every ten minutes. A failover can
//! extend its wait by up to the call's timeout.
//!
//! A pop fails with [`ErrorKind::OutcomeUnknown`], and its element may be lost, in these cases:
//!
//! - The cluster becomes unavailable during the call, and stays so until the call times out.
//! - The pop's session expires or is evicted before the retry.
//! - [`Options::exactly_once`] is off, and the connection breaks or the leader changes.
//! - The reply is no longer cached ([`Cause::ReplyGone`]), and the pop was part of a `command`, a
//!   transaction, a script or a pipeline. For those, each node caches the latest 64 MiB of replies,
//!   outside snapshots.
//!
//! # Sharded stores
//!
//! - `list`, `list_keys` and `scan` merge all groups, also while slots move.
//! - `DBSIZE`, `KEYS`, `FLUSHDB` and `FLUSHALL` cover all slots, group by group, not atomically.
//! - `SCRIPT LOAD|FLUSH|EXISTS` and `FUNCTION LOAD|DELETE|FLUSH|RESTORE` run at every group.
//! - `SCAN`, `LIST`, `LOCKS`, `LEASE LIST`, `RANDOMKEY`, `EXPORT` and `SWAPDB` fail with `SHARDED`,
//!   as does a transaction with any command on the whole keyspace.
//! - Other calls without a key concern the group of the client's addresses. [`Client::group`]
//!   returns a client of one group that does not route.
//! - [`Client::lease`] needs group 1, whichever groups have its keys.
//!
//! The versions of one key increase across a move, but those of different slots are unrelated. If
//! [`CallOptions::min_version`] is higher than any version that the key's group has returned to
//! this client, the read is linearizable instead.
//!
//! After [`Client::new`], the first call goes to the client's own group first. Use
//! [`Client::connect`] if that call loads a script or has a `min_version`.
//!
//! # Internals, bottom up
//!
//! - `socket` is a TCP connection with optional TLS, and `greeting` its handshake.
//! - `liveness` decides when a silent server counts as dead.
//! - `route` selects servers and decides on retries, without I/O.
//! - `pool` holds the connections to one server.
//! - `cluster` executes a call using `route` and `pool`, and `session` numbers the writes.
//! - `cluster::store` has one `cluster` for each group of a sharded store, and `calls` routes among
//!   them.
//! - [`Calls`], `commands` and `collections` are the public API.
//! - `keeper` schedules the renewals of `lease` and `lock`, and `watch` uses its own connection.

mod access;
mod calls;
mod check;
mod client;
mod cluster;
mod collections;
mod commands;
mod connection;
#[doc(hidden)]
pub mod database;
mod endpoint;
mod error;
mod failure;
#[doc(hidden)]
pub mod greeting;
mod input;
mod keeper;
mod lease;
mod link;
mod list;
mod liveness;
mod lock;
mod options;
pub mod pipeline;
mod pool;
mod probe;
mod read_from;
mod reply;
#[doc(hidden)]
pub mod route;
mod scan;
mod script;
mod session;
mod socket;
mod transaction;
mod value;
mod watch;

pub use access::{Login, Tls};
pub use calls::{Calls, Deleted, Versioned};
pub use client::Client;
pub use collections::{HashKey, ListEnd, ListKey, SetKey, SortedSetKey};
pub use commands::{SetOutcome, Ttl};
pub use connection::{Connection, ConnectionError, Reason, RequestId};
pub use error::{Cause, Error, ErrorKind};
pub use failure::Failure;
pub use kvorum_protocol::{
    Change, LogIndex, Member, MemberList, MembersLine, NodeId, Quorum, Role,
};
pub use kvorum_tls::Identity;
pub use lease::Lease;
#[doc(hidden)]
pub use link::Link;
pub use list::{List, ListKeys};
pub use lock::{Lock, LockOptions};
pub use options::{CallOptions, Options, SetOptions};
pub use pipeline::{Outcome, Pipeline, PipelineOptions, Ticket};
#[doc(hidden)]
pub use probe::Probe;
pub use read_from::ReadFrom;
pub use reply::Reply;
pub use scan::Scan;
pub use script::Script;
#[doc(hidden)]
pub use socket::part;
pub use transaction::{Check, Command};
pub use value::Value;
pub use watch::{Watch, WatchEvent, WatchFrom, WatchStopper};
