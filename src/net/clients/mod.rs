//! The clients of this node.
//!
//! A [`connection`] owns a socket and its buffers. Its first bytes tell the protocol ([`opening`]);
//! then `text`, `binary` or `resp` turns bytes into requests. [`requests`] carries them out,
//! the same for all three, and says what becomes of each: answered at once, waits under its tag, or
//! has to come again. The protocol prints the answers: `binary` as they come, the others in the
//! order of their requests, which `slots` keeps. They leave through the `outbox`, large values by
//! the shorter way that `replies` knows; what a client sends while it does not read is `held`.
//!
//! Who a client is, and what it may do, the [`users`] say. Who wants to hear what happens to keys
//! is the [`Audience`]; `observers` look at the requests themselves. How long those take is
//! measured in [`latencies`]; that and the facts about the node are a [`Report`] for whoever looks
//! in from outside.

mod ahead;
mod audience;
mod backups;
mod binary;
mod catch_up;
mod connection;
mod control;
mod facts;
mod frames;
mod held;
mod latencies;
mod observers;
mod opening;
mod outbox;
mod pipe;
mod rate;
mod replies;
mod report;
mod requests;
mod resp;
mod security;
mod settings;
mod shares;
mod slots;
mod status;
mod text;
mod turn;
mod users;

pub use audience::Audience;
pub use connection::{Connection, Next};
pub use frames::Fanout;
pub use latencies::{Group, reason, reason_of};
pub use opening::{TOO_MANY_CONNECTIONS, TOO_MANY_FROM_ADDRESS, refusal};
pub use outbox::OutboxPool;
pub use report::{CopyReport, MemberReport, Report};
pub use requests::ClientState;
pub use security::Security;
pub use settings::Server;
pub use shares::{Share, network};
pub use turn::Turn;
pub use users::{HashThread, Users, sha256};
