//! The commands that concern a connection or a node, and not the keys.

pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod consul_database;
pub(crate) mod diagnosis;
pub(crate) mod latency;
pub(crate) mod lifecycle;
pub(crate) mod limits;
pub(crate) mod observation;
pub(crate) mod parameters;
pub(crate) mod pause;
pub(crate) mod publish;
pub(crate) mod records;
pub(crate) mod replication;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod unsupported;
