//! Reads and copies the secret with which the groups authenticate to each other.

use kvorum_core::shards::{ExtraStep, Secret};

use super::store::{Remote, decode};
use crate::Error;

/// Returns a group's secret; `None` below cluster version 9, where it never changes.
pub fn of(group: u32, remote: &Remote, store: u64) -> Result<Option<Secret>, Error> {
    let reply = remote.try_extra_step((store, group), 0, ExtraStep::GetSecret(()))?;
    Ok(reply.map(|reply| decode(&reply)).transpose()?)
}

/// Copies the secret to a group, whose data may be from before or after a rotation.
pub fn share(from: (u32, &Remote), store: u64, group: (u32, &Remote)) -> Result<(), Error> {
    let Some(secret) = of(from.0, from.1, store)? else { return Ok(()) };
    group.1.try_extra_step((store, group.0), 0, ExtraStep::SetSecret(secret)).map(drop)
}
