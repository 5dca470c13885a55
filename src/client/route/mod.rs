//! Server selection, retries and outcome tracking.
//!
//! There are no sockets, threads or clocks. `now` is an argument and randomness is seeded, so the
//! simulator runs the same code as applications.
//!
//! - [`Router`] tracks the servers: the leader, health, latency and backoff.
//! - [`RetryState`] is the retry state of one call. The I/O layer calls [`next`](RetryState::next),
//!   performs the step and reports the result, until the call finishes.
//! - [`Search`] picks the next server, and [`Advice`] classifies error codes. A pipeline uses both
//!   to apply the same rules to thousands of requests.
//! - [`Sequences`] numbers the writes of a session, so that the cluster can deduplicate retries.

mod retry;
mod router;
mod sequences;
mod tried;

pub use retry::{
    Advice, End, EndReason, Found, Heard, Kind, RetryState, Search, Step, Target, Verdict,
};
pub(crate) use retry::{is_too_late, timeout_reason};
pub use router::{NODES_MAX, NodeIndex, Router};
pub use sequences::{Numbered, Sequences};
pub use tried::Tried;
