//! `kvorum shard rotate-secret`, and the wait for the rotation after a removal.

use std::time::{Duration, Instant};

use kvorum_core::shards::{ExtraStep, StatusExtension};
use kvorum_machine::polling::pause;
use kvorum_machine::shard::store::{Remote, Store};
use serde_json::json;

use super::Flags;
use crate::Error;
use crate::output::warn;

/// The time for which a removal waits for its rotation, which a group that is down cannot finish.
const ROTATION_WAIT: Duration = Duration::from_millis(1500);

pub(super) fn rotate(flags: &Flags) -> Result<(), Error> {
    let store = Store::open(&flags.client.seeds()?)?;
    let before = store.root.report()?.extension.secret_version;
    store.extra_step(0, ExtraStep::RequestRotation(()))?;
    let StatusExtension { secret_version, lacking_secret, .. } =
        wait(&store.root, flags.client.deadline())?;
    let groups: Vec<String> = lacking_secret.iter().map(u32::to_string).collect();
    let groups = groups.join(", ");
    if secret_version == before {
        return Err(Error::Shard(format!(
            "the secret is replaced once the store is complete; it waits for group {groups}"
        )));
    }
    if !lacking_secret.is_empty() {
        return Err(Error::Shard(format!(
            "the secret is replaced, but group {groups} does not respond, and accepts the old one \
             until it returns"
        )));
    }
    let json = json!({ "secret_version": secret_version });
    flags.json.print("all groups have a new secret", &json)
}

/// Gives the rotation after the removal of a group some time to end that group's access.
pub(super) fn await_rotation(root: &Remote) -> Result<(), Error> {
    let lacking = wait(root, Instant::now() + ROTATION_WAIT)?.lacking_secret;
    if let Some(group) = lacking.first() {
        warn(format_args!(
            "warning: group {group} is down, so the secret of the removed nodes is not yet \
             replaced everywhere; `kvorum shard rotate-secret` shows when it is"
        ));
    }
    Ok(())
}

fn wait(root: &Remote, deadline: Instant) -> Result<StatusExtension, Error> {
    loop {
        let extension = root.report()?.extension;
        if !extension.is_rotating || Instant::now() >= deadline {
            return Ok(extension);
        }
        pause();
    }
}
