//! The only path from a frontend to the core.
//!
//! [`ClientState::execute`] executes the requests of every protocol: each is answered at once,
//! waits under its tag, or must be retried. It reaches the node and the server through a [`Turn`].

mod backups;
pub mod blocking;
mod catch_up;
mod checks;
mod cluster;
pub mod context;
mod control;
mod execute;
pub mod facts;
mod lookahead;
mod observation;
mod permissions;
mod status;
mod turn;
mod unaware;
mod users;
mod values;
mod watch;

pub use catch_up::{CatchUp, Step};
pub use cluster::{is_node_command, shard_status};
pub use context::{GroupContext, ServerContext};
pub use control::{Baseline, apply_effect, collect_script_calls};
pub use execute::{ClientState, Outcome, RequestOptions};
pub use lookahead::DecodedCommand;
pub use observation::{Observation, note_duration, observe_request};
pub use permissions::{Login, PasswordCheck, Unhashed, is_group_login, refusal_response};
pub use turn::{ClientList, ClientView, Pause, Served, Turn, WAITING_MAX};
