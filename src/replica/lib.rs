//! One member of a Raft group, without I/O.
//!
//! Internal crate, no stable API.
//!
//! The server and the simulator run the same [`Replica`]. Each of them is a [`Host`], which
//! supplies the disk, the network, the clients and the clock. `turn.rs` has the order of a turn.

pub mod blocking;
pub mod budget;
pub mod disk;
mod host;
pub mod index_pause;
mod origin;
mod replica;
pub mod slots;
pub mod snapshots;
mod turn;
pub mod watch;

pub use host::{Host, LogJob};
pub use origin::{Origin, barrier_read};
pub use replica::Replica;
pub use turn::RETRIED_BYTES_MIN;
