//! Operations on a [sharded store](kvorum_protocol::shards), for the controller and `kvorum shard`.
//!
//! Reading order: [`store`], [`join`], [`planner`] and [`moves`]. After a failure: [`repair`] and
//! [`rejoin`].

pub mod join;
pub mod moves;
pub mod planner;
pub mod rejoin;
pub mod repair;
pub mod secret;
pub mod store;
