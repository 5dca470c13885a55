//! Logging. `logger` filters events, `events` formats them, and `standard_error` writes them
//! without blocking. `audit` logs client commands to a separate file.

mod audit;
mod events;
mod lines;
mod logger;
mod standard_error;

pub use audit::{AuditFile, AuditLog, Entry};
pub use events::{Style, Tone, say_event, set_group};
pub use logger::{level, log_cluster_event, set_level, start};
pub use standard_error::{finish, say};
