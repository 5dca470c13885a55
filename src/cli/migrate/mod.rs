//! The commands that work with a running Redis or etcd, or with its configuration.

pub(super) mod config;
pub(super) mod etcd;
pub(super) mod redis;
pub(super) mod verify;
