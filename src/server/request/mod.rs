//! The only path from a frontend to the core.
//!
//! [`execute`] executes the requests of every protocol: each is answered at once, waits under its
//! tag, or must be retried.

pub mod backups;
pub mod catch_up;
pub mod context;
pub mod control;
pub mod execute;
pub mod turn;
