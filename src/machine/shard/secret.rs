//! Reads and copies the secret with which the groups authenticate to each other.

use kvorum_core::shards::{ExtraStep, Secret};

use super::store::{Remote, decode};
use crate::Error;

/// Returns a group's secret.
pub fn of(group: u32, remote: &Remote, store: u64) -> Result<Secret, Error> {
    let reply = remote.extra_step((store, group), 0, ExtraStep::GetSecret(()))?;
    Ok(decode(&reply)?)
}

/// Copies the secret to a group, whose data may be from before or after a rotation.
pub fn share(from: (u32, &Remote), store: u64, group: (u32, &Remote)) -> Result<(), Error> {
    let secret = of(from.0, from.1, store)?;
    group.1.extra_step((store, group.0), 0, ExtraStep::SetSecret(secret)).map(drop)
}
