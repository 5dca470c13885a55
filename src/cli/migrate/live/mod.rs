//! The commands that work with a running Redis, etcd, memcached or Consul, or with the files of
//! etcd and Consul.

pub(super) mod consul;
pub(super) mod etcd;
pub(super) mod export;
pub(super) mod memcached;
pub(super) mod redis;
pub(super) mod remote;
pub(crate) mod verify;

use crate::Error;
use crate::migrate::ImportFlags;

/// Runs `kvorum import --from URL` for Redis, etcd or memcached.
pub(super) fn import_from(flags: &ImportFlags, url: &str) -> Result<(), Error> {
    if memcached::is_url(url) {
        return memcached::import(flags, url);
    }
    let is_etcd = url.to_ascii_lowercase().starts_with(etcd::SCHEME);
    if is_etcd { etcd::import_running(flags, url) } else { redis::import(flags, url) }
}

pub(super) fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Command(Box::new(error))
}
