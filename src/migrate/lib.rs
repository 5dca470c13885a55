//! Internal crate, no stable API. Copies data between kvorum and Redis, etcd, memcached or Consul.
//!
//! [`files`] reads and writes their formats, and [`target`] writes to the [`groups`] of a store.
//! [`redis`], [`file_import`], [`etcd`], [`memcached`] and [`consul`] each connect one kind of
//! source.

pub mod config;
pub mod consul;
pub mod etcd;
pub mod file_import;
pub mod files;
pub mod groups;
pub mod memcached;
pub mod ports;
pub mod redis;
mod stop;
pub mod target;

/// Receives a line that the user should read. It may be called from any thread.
pub type Notify<'a> = &'a (dyn Fn(&str) + Sync);

/// Returns the time of this machine in milliseconds since 1970.
fn unix_time_ms() -> u64 {
    let time = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
