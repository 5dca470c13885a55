//! The only path from a frontend to the core.
//!
//! A frontend decodes a request, takes these steps, and encodes the reply:
//!
//! 1. [`Lifecycle::begin`] starts to time it.
//! 2. [`ClientState::execute`] answers it, lets it wait under its tag, or asks for a retry. A read
//!    that need not wait may take the shorter [`ClientState::read_now`] instead.
//! 3. [`Lifecycle::finish`] counts it, and reports it to `SLOWLOG` and the observers.
//!
//! All steps reach the node and the server through a [`TurnContext`].

mod backups;
pub mod blocking;
mod catch_up;
mod checks;
mod client;
mod cluster;
pub mod context;
mod control;
mod cursors;
mod execute;
pub mod facts;
mod freshness;
mod group_limits;
mod lifecycle;
mod lookahead;
mod observation;
mod permissions;
mod run;
mod search;
mod status;
mod turn;
mod unaware;
mod users;
mod values;
mod watch;
mod window;

pub use catch_up::{CatchUp, Step};
pub use client::ClientState;
pub use cluster::{is_node_command, shard_status};
pub use context::{GroupContext, ServerContext};
pub use control::{Baseline, apply_effect, collect_script_calls};
pub use execute::{Execution, RequestOptions};
pub use freshness::Freshness;
pub use lifecycle::{Description, Lifecycle, Submitted};
pub use lookahead::{DecodedCommand, Lookahead};
pub use observation::{observe, observe_request};
pub use permissions::{Login, PasswordCheck, Unhashed, is_group_login, refusal_response};
pub use search::SEARCH_SLICE;
pub use turn::{ClientList, ClientView, Pause, Served, TurnContext, WAITING_MAX};
