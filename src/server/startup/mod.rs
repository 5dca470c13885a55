//! Startup: from a configuration to a running node.
//!
//! Read [`serve`](mod@serve) first: it runs the stages. It reads the credentials, binds the
//! configured [`ports`], and opens the [`data`], which determines the members. [`addresses`] finds
//! this node's addresses, [`endpoints`] gives each port its protocol, and [`assembly`] builds the
//! reactor. [`error`] lists every way in which a start can fail.

mod addresses;
mod assembly;
pub mod certificates;
mod consul;
mod data;
mod endpoints;
mod error;
mod ports;
mod secrets;
mod serve;
mod stored_limits;

pub use data::join::AskMembers;
pub use data::repair::{Repaired, repair};
pub use error::ServeError;
pub use ports::check_port;
pub use serve::serve;
