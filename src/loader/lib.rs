//! Checks the keys of an import, and writes them to the groups of a store.
//!
//! Internal crate, no stable API.
//!
//! A [`target`] batches the writes to the [`groups`]. This crate is separate from `kvorum-migrate`
//! because it runs for every key, and so is optimized in every build.

pub mod groups;
pub mod json;
pub mod stop;
pub mod target;

/// Receives a line that the user should read. It may be called from any thread.
pub type Notify<'a> = &'a (dyn Fn(&str) + Sync);

/// Returns the time of this machine in milliseconds since 1970.
#[must_use]
pub fn unix_time_ms() -> u64 {
    let time = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
