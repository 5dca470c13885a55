//! Internal crate, no stable API. Copies data between kvorum and Redis or etcd.

pub mod config;
pub mod etcd;
pub mod files;
pub mod groups;
pub mod redis;
pub mod target;
