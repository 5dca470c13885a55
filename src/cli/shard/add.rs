//! `kvorum shard add`.
//!
//! All groups are checked before the first one is added. An interruption after `Reserve` only
//! skips a group number. After `Join`, the group announces itself to the root.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use kvorum_protocol::binary::PrefaceError;
use kvorum_protocol::shards::{Announcement, Group, Invitation, Map, ROOT, Status, Step};
use serde_json::json;

use super::Flags;
use super::store::{self, Remote, addresses, decode};
use crate::cli::Error;
use crate::cli::address::{UrlSettings, parse_servers};
use crate::cli::servers::{ClientError, ClientFlags, invalid, pause};
use crate::client::{Cause, Failure, Options};

/// The time that the members of a new cluster get to publish their cluster ports.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster to be added.
struct Candidate {
    remote: Remote,
    status: Status,
}

pub(super) fn run(flags: &Flags, groups: &[String]) -> Result<(), Error> {
    let (root, status) = store::root(&flags.client)?;
    let mut candidates: Vec<Candidate> = Vec::new();
    for addresses in groups {
        let candidate = Candidate::open(&flags.client, addresses, &status)?;
        candidate.check(&status, &candidates)?;
        candidates.push(candidate);
    }
    if status.map.is_none() {
        warn_of_missing_ports(root.name(), &status.group)?;
    }
    for candidate in &candidates {
        warn_of_missing_ports(candidate.remote.name(), &candidate.status.group)?;
        let number = match &candidate.status.map {
            None => candidate.join(&root, &status.group)?,
            Some(own) => candidate.rejoin(&flags.client, &root, own.own)?,
        };
        let map = wait_until_known(&flags.client, &root, number)?;
        let (members, slots) = (addresses(&candidate.status.group), map.slots_of(number).len());
        let hint = if slots == 0 { "; `kvorum shard balance` moves slots to it" } else { "" };
        let text = format!("added group {number} ({}) with {slots} slots{hint}", members.join(","));
        flags.json.print(text, &json!({ "group": number, "members": members, "slots": slots }))?;
    }
    Ok(())
}

/// Returns the ids of the members without a cluster port, separated by commas.
fn without_cluster_port(group: &Group) -> Option<String> {
    let members = group.members.iter().filter(|member| member.cluster.is_none());
    let ids: Vec<String> = members.map(|member| member.id.to_string()).collect();
    (!ids.is_empty()).then(|| ids.join(", "))
}

fn has_cluster_port(group: &Group) -> bool {
    group.members.iter().any(|member| member.cluster.is_some())
}

fn warn_of_missing_ports(name: &str, group: &Group) -> io::Result<()> {
    let Some(ids) = without_cluster_port(group) else { return Ok(()) };
    writeln!(
        io::stderr(),
        "kvorum: warning: {name}: node {ids} has no cluster port, so Redis Cluster clients cannot \
         use it; set --cluster-listen"
    )
}

/// Waits until the root has the addresses of a group, and the group has the root's users. Returns
/// the root's map.
fn wait_until_known(flags: &ClientFlags, root: &Remote, number: u32) -> Result<Map, Error> {
    let deadline = flags.deadline();
    loop {
        let Status { map, uninformed, .. } = root.status()?;
        let is_known = |map: &Map| map.group(number).is_some_and(|it| !it.members.is_empty());
        match map.filter(is_known) {
            Some(map) if !uninformed.contains(&number) => return Ok(map),
            _ if Instant::now() < deadline => pause(),
            _ => {
                return Err(Error::Shard(format!(
                    "group {number} has joined, but it and the root cannot reach each other yet; \
                     check their --advertise addresses and TLS settings, and the leaders' logs"
                )));
            }
        }
    }
}

/// Connects to a cluster to be added, and returns its report. A new cluster has none of the root's
/// users yet, so a denied login is followed by an attempt without credentials.
fn connect(flags: &ClientFlags, servers: &[String]) -> Result<(Remote, Status), Error> {
    let name = servers.join(",");
    let remote = Remote::at(flags, servers, name.clone())?;
    let error = match remote.try_status() {
        Ok(status) => return Ok((remote, status)),
        Err(error) => error,
    };
    match error.cause() {
        Cause::Denied => {}
        Cause::NoServer(Failure::Preface(PrefaceError::NotKvorum)) => {
            return Err(Error::Shard(format!(
                "cannot add {name}: {}; give its client port (--listen)",
                PrefaceError::NotKvorum
            )));
        }
        _ => return Err(remote.error(error)),
    }
    let anonymous = Options { login: None, ..flags.options()? };
    let remote = Remote::with_options(anonymous, servers, name.clone())?;
    match remote.try_status() {
        Ok(status) => Ok((remote, status)),
        Err(second) if matches!(second.cause(), Cause::Denied | Cause::LoginRequired) => {
            Err(Error::Refused(format!(
                "cannot add {name}: {}; a new group has only the user `default`, so start it with \
                 the root's --password-file, and run this command with that file and no --user",
                ClientError::Call(error)
            )))
        }
        Err(second) => Err(remote.error(second)),
    }
}

impl Candidate {
    fn open(flags: &ClientFlags, addresses: &str, root: &Status) -> Result<Candidate, Error> {
        let invalid = |reason| Error::Usage(invalid("ADDRESS", reason));
        let (servers, url) = parse_servers(addresses, None).map_err(invalid)?;
        if url != UrlSettings::default() {
            return Err(invalid("all groups use the TLS settings and credentials of --servers"));
        }
        let (remote, mut status) = connect(flags, &servers)?;
        let deadline = flags.deadline().min(Instant::now() + PUBLICATION_TIMEOUT);
        loop {
            if !has_cluster_port(&root.group) {
                return Ok(Candidate { remote, status });
            }
            match without_cluster_port(&status.group) {
                None => return Ok(Candidate { remote, status }),
                Some(_) if Instant::now() < deadline => pause(),
                Some(ids) => {
                    return Err(Error::Refused(format!(
                        "cannot add {}: node {ids} has no cluster port, but the root has one; \
                         start it with --cluster-listen",
                        remote.name()
                    )));
                }
            }
            status = remote.status()?;
        }
    }

    fn check(&self, root: &Status, earlier: &[Candidate]) -> Result<(), Error> {
        let earlier = earlier.iter().map(|candidate| &candidate.status);
        let cause = obstacle(&self.status, root, earlier)
            .or_else(|| taken_address(&self.status.group, root))
            .or_else(|| root.has_password.then(|| self.unprotected_member()).flatten());
        match cause {
            Some(cause) => {
                Err(Error::Refused(format!("cannot add {}: {cause}", self.remote.name())))
            }
            None => Ok(()),
        }
    }

    /// Describes a member that may lack the root's password. `--password-file` is not replicated,
    /// so such a member would let any client use its slots and change the users of the store.
    fn unprotected_member(&self) -> Option<String> {
        self.status.group.members.iter().find_map(|member| {
            let id = member.id;
            match self.remote.status_of(&member.client) {
                Ok(status) if status.has_password => None,
                Ok(_) => Some(format!(
                    "node {id} has no password, but the root has one; start all nodes with the \
                     same --password-file"
                )),
                Err(error) => Some(format!(
                    "cannot check that node {id} has a password ({error}); start all nodes with \
                     the same --password-file"
                )),
            }
        })
    }

    /// Makes an empty cluster a group, and returns its number.
    fn join(&self, root: &Remote, description: &Group) -> Result<u32, Error> {
        // The root ignores these unless it founds the store.
        let map = Map::new(rand::random_range(1..=u64::MAX), description.clone());
        let secret = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        let reply = root.step(0, ROOT, Step::Reserve(Invitation { map, secret }))?;
        let invitation: Invitation = decode(&reply).map_err(ClientError::Call)?;
        let number = invitation.map.own;
        self.remote.step(0, number, Step::Join(invitation))?;
        Ok(number)
    }

    /// Sends the root's addresses to a restored group, and returns its number.
    fn rejoin(&self, flags: &ClientFlags, root: &Remote, number: u32) -> Result<u32, Error> {
        let map = wait_until_known(flags, root, ROOT)?;
        let store = map.store;
        let announcement = Announcement { map, ..Announcement::default() };
        self.remote.step(store, number, Step::Announce(announcement))?;
        Ok(number)
    }
}

/// Returns the reason why a cluster cannot be added after the `earlier` ones.
fn obstacle<'a>(
    new: &Status,
    root: &Status,
    mut earlier: impl Iterator<Item = &'a Status>,
) -> Option<String> {
    let number = |status: &Status| status.map.as_ref().map(|map| (map.store, map.own));
    let is_same = |other: &Status| {
        let has_same_number = number(new).is_some() && number(other) == number(new);
        has_same_number || other.group.cluster == new.group.cluster
    };
    if is_same(root) {
        return Some("it is the root itself; name a new cluster".to_owned());
    }
    if earlier.any(is_same) {
        return Some("the same group is named twice; give one ADDRESS for each group".to_owned());
    }
    let Some(own) = &new.map else {
        return new.holds_data.then(|| {
            "it already holds data (keys, leases or etcd data); start it with empty data \
             directories"
                .to_owned()
        });
    };
    let Some(map) = root.map.as_ref().filter(|map| map.store == own.store) else {
        return Some(format!(
            "it is group {} of another store; start a new group with empty data directories",
            own.own
        ));
    };
    let group = own.own;
    if map.removed.contains(&group) {
        Some(format!("it is the removed group {group}; start it with empty data directories"))
    } else if map.group(group).is_some_and(|known| !known.members.is_empty()) {
        Some(format!("group {group} is already in this store; see `kvorum shard list`"))
    } else if map.slots_of(group) != own.slots_of(group) {
        Some(format!(
            "the root expects other slots in group {group}; restore all groups from one backup"
        ))
    } else {
        None
    }
}

/// Describes an address of a new cluster that the root has for a member of another group.
fn taken_address(new: &Group, root: &Status) -> Option<String> {
    let own = addresses(new);
    root.map.iter().flat_map(|map| &map.groups).chain([&root.group]).find_map(|group| {
        let member = group.members.iter().find(|member| own.contains(&member.client))?;
        Some(format!(
            "{} is the address of node {} of group {}; start the new cluster at another address",
            member.client, member.id, group.number
        ))
    })
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::Record;

    use super::*;

    #[test]
    fn a_restored_group_needs_the_slots_that_the_root_has_for_it() {
        let restored = |own: u32, slots: &str| {
            let mut map = Map { own, ..Map::new(7, Group::default()) };
            map.groups.push(Group { number: 2, ..Group::default() });
            map.assign(&slots.parse().unwrap(), 2, 1);
            let map = Some(Record { map, ..Record::default() }.restored().map);
            let group = Group { cluster: own.into(), ..Group::default() };
            Status { map, group, ..Status::default() }
        };
        let root = restored(ROOT, "0-99");
        assert_eq!(obstacle(&restored(2, "0-99"), &root, [].into_iter()), None);
        let cause = obstacle(&restored(2, "0-50"), &root, [].into_iter()).unwrap();
        assert!(cause.contains("restore all groups from one backup"), "{cause}");
    }
}
