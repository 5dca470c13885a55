//! The process of a machine, and the operations on a store that it shares with the command line.
//!
//! Internal crate, no stable API.
//!
//! | module | responsibility |
//! |---|---|
//! | [`serve`] | the process, which runs the members that the placement assigns to its machine |
//! | [`directory`] | the data directory of a machine |
//! | `set_aside` | keeps the members that a rebuild has removed |
//! | [`connection`] | reads and changes the [placement](kvorum_placement), and surveys the groups |
//! | [`shard`] | sends requests to groups, joins them to a store, and plans moves of slots |
//! | [`replies`] | classifies and describes the replies of servers |
//! | [`polling`] | sends requests in parallel, and waits between attempts |
//! | [`text`] | formats sizes, slots and servers' text for messages |

pub mod connection;
pub mod directory;
mod error;
pub mod polling;
pub mod replies;
mod seeds;
pub mod serve;
pub mod set_aside;
pub mod shard;
pub mod text;

pub use error::Error;
pub use seeds::Seeds;
