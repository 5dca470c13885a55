//! Client connections and request execution.
//!
//! A [`connection`] owns a socket and its buffers. Its first bytes determine the protocol
//! ([`detect_protocol`]); then `text`, `binary` or `resp` decodes requests. [`requests`] executes
//! them for all three: each is answered at once, waits under its tag, or must be retried. The
//! protocol encodes the replies: `binary` in completion order, the others in request order, which
//! `reply_queue` maintains. Replies leave through the `outbox`, except that `replies` sends large
//! values directly. `held` buffers the input of a client that does not read.
//!
//! [`users`] handles authentication and permissions. [`PubSub`] holds the watchers, subscribers
//! and tracking clients. `observers` inspect the requests themselves, and [`latencies`] times them.
//! A [`Report`] combines the latencies and the node's status for the monitoring endpoints.

mod ahead;
mod backups;
mod binary;
mod catch_up;
mod connection;
mod context;
mod control;
mod detect_protocol;
mod facts;
mod frames;
mod held;
mod latencies;
mod observers;
mod outbox;
mod pipe;
mod pubsub;
mod quotas;
mod rate;
mod replies;
mod reply_queue;
mod report;
mod requests;
mod resp;
mod security;
mod status;
mod text;
mod turn;
mod users;

pub use connection::{Connection, Next};
pub use context::ServerContext;
pub use detect_protocol::{TOO_MANY_CONNECTIONS, TOO_MANY_FROM_ADDRESS, refusal};
pub use frames::Fanout;
pub use latencies::{Group, reason, reason_of};
pub use outbox::OutboxPool;
pub use pubsub::PubSub;
pub use quotas::{Share, network};
pub use report::{CopyReport, MemberReport, Report};
pub use requests::ClientState;
pub use security::Security;
pub use turn::Turn;
pub use users::{HashThread, Users, sha256};
