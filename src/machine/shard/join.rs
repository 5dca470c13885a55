//! Makes an empty cluster a group of a store.

use std::time::{Duration, Instant};

use kvorum_protocol::shards::{Group, Invitation, Map, ROOT, Status, Step};
use kvorum_server::new_secret;

use super::secret;
use super::store::{Remote, decode};
use crate::Error;
use crate::polling::pause;

/// A group that is not known after this long may have missed a rotation of the secret.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);

/// Takes the next group number. `description` is that of the root.
pub fn reserve(root: &Remote, description: &Group) -> Result<Invitation, Error> {
    // The root ignores these unless it founds the store.
    let map = Map::new(rand::random_range(1..=u64::MAX), description.clone());
    let reply = root.step(0, ROOT, Step::Reserve(Invitation { map, secret: new_secret() }))?;
    Ok(decode(&reply)?)
}

/// Makes an empty cluster the group with a given number, without waiting for the root to learn of
/// it. A repetition brings the group's secret up to date.
pub(crate) fn invite(root: &Remote, number: u32, remote: &Remote) -> Result<(), Error> {
    let map = loop {
        let Status { map, group, schedule, .. } = root.status()?;
        match map.filter(|_| schedule.last_group >= number) {
            Some(map) => break Map { own: number, ..map },
            None => reserve(root, &group)?,
        };
    };
    let store = map.store;
    let secret = secret::of(ROOT, root, store)?.text;
    remote.step(0, number, Step::Join(Invitation { map, secret }))?;
    secret::share((ROOT, root), store, (number, remote))
}

/// Waits until the root has the addresses of a group, and the group has the root's users. Returns
/// the root's map. `repair` is called now and then while that takes long.
pub fn wait_until_known(
    root: &Remote,
    number: u32,
    mut repair: impl FnMut() -> Result<(), Error>,
) -> Result<Map, Error> {
    let (deadline, mut repaired_at) = (root.deadline(), Instant::now());
    loop {
        if repaired_at.elapsed() > REPAIR_INTERVAL {
            repair()?;
            repaired_at = Instant::now();
        }
        let Status { map, uninformed, .. } = root.status()?;
        let is_known = |map: &Map| map.group(number).is_some_and(|it| !it.members.is_empty());
        match map.filter(is_known) {
            Some(map) if !uninformed.contains(&number) => return Ok(map),
            _ if Instant::now() < deadline => pause(),
            _ => {
                return Err(Error::Failed(format!(
                    "group {number} has joined, but it and the root cannot reach each other yet; \
                     check their --advertise addresses and TLS settings, and the leaders' logs"
                )));
            }
        }
    }
}
