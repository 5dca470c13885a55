//! Copies data between kvorum and Redis, etcd, memcached or Consul.
//!
//! Internal crate, no stable API.
//!
//! [`kvorum_formats`] reads and writes their formats, and [`target`] writes to the [`groups`] of a
//! store. [`redis`], [`file_import`], [`json`], [`etcd`], [`memcached`] and [`consul`] each connect
//! one kind of source.

pub mod consul;
pub mod etcd;
pub mod file_import;
pub mod memcached;
pub mod ports;
pub mod redis;

pub use kvorum_loader::{Notify, groups, json, target};
use kvorum_loader::{stop, unix_time_ms};
