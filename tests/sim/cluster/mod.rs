//! The test of an unsharded cluster.

pub mod clients;
pub mod commands;
pub mod ending;
pub mod etcd;
pub mod forwarding;
pub mod invariants;
pub mod locks;
pub mod members;
pub mod nemesis;
pub mod options;
pub mod sessions;
pub mod told;
pub mod users;
pub mod watchers;
