//! `kvorum shard add`.
//!
//! All groups are checked before the first one is added. An interruption after `Reserve` only
//! skips a group number. After `Join`, the group announces itself to the root.

use std::time::{Duration, Instant};

use kvorum_client::{Cause, Failure, Login, Options};
use kvorum_machine::polling::pause;
use kvorum_machine::shard::join::{reserve, wait_until_known};
use kvorum_machine::shard::rejoin::{self, is_in_place};
use kvorum_machine::shard::secret;
use kvorum_machine::shard::store::{self, Remote, addresses};
use kvorum_protocol::binary::PrefaceError;
use kvorum_protocol::shards::{GROUP_USER, Group, Map, ROOT, Status, Step};
use serde_json::json;

use super::Flags;
use crate::Error;
use crate::address::{UrlSettings, parse_servers};
use crate::output::warn;
use crate::servers::{ClientError, ClientFlags, invalid};

/// The time that the members of a new cluster get to publish their cluster ports.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster to be added.
struct Candidate {
    remote: Remote,
    status: Status,
}

pub(super) fn run(flags: &Flags, groups: &[String], force: bool) -> Result<(), Error> {
    let (root, status) = store::root(&flags.client.seeds()?)?;
    let token = root.report()?.extension.join_token;
    let mut candidates: Vec<Candidate> = Vec::new();
    for addresses in groups {
        let candidate = Candidate::open(&flags.client, token.as_deref(), addresses, &status)?;
        candidate.check(&status, &candidates, force)?;
        candidates.push(candidate);
    }
    let is_in_place = |it: &Candidate| status.map.iter().any(|map| is_in_place(&it.status, map));
    if let [first, ..] = &candidates[..]
        && candidates.iter().all(is_in_place)
    {
        let (name, group) = (first.remote.name(), first.status.group.number);
        return Err(Error::Refused(format!(
            "cannot add {name}: group {group} is already in this store; see `kvorum shard list`"
        )));
    }
    if status.map.is_none() {
        warn_of_missing_ports(root.name(), &status.group);
    }
    for own in candidates.iter().filter_map(|candidate| candidate.status.map.as_ref()) {
        rejoin::prepare_root(&root, own)?;
    }
    for candidate in &candidates {
        warn_of_missing_ports(candidate.remote.name(), &candidate.status.group);
        let (number, map) = match &candidate.status.map {
            None => candidate.join(&flags.client.options()?, &root, &status.group)?,
            Some(own) => {
                let number = rejoin::run(&root, &candidate.remote, own, force)?;
                (number, wait_until_known(&root, number, || Ok(()))?)
            }
        };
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

fn warn_of_missing_ports(name: &str, group: &Group) {
    let Some(ids) = without_cluster_port(group) else { return };
    warn(format_args!(
        "warning: {name}: node {ids} has no cluster port, so Redis Cluster clients cannot \
         use it; set --cluster-listen"
    ));
}

/// Creates a connection that logs in as a group.
fn as_group(
    options: &Options,
    servers: &[String],
    password: &str,
) -> Result<Remote, kvorum_machine::Error> {
    let options = Options { login: Some(Login::new(GROUP_USER, password)), ..options.clone() };
    Remote::new(options, servers, servers.join(","))
}

/// Connects to a cluster to be added, and returns its report. A new cluster has none of the root's
/// users yet, so a denied login is followed by one with the root's join token, and one without
/// credentials.
fn connect(
    options: &Options,
    token: Option<&str>,
    servers: &[String],
) -> Result<(Remote, Status), Error> {
    let name = servers.join(",");
    let remote = Remote::new(options.clone(), servers, name.clone())?;
    let error = match remote.try_report().map(|report| report.status) {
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
        _ => return Err(remote.error(error).into()),
    }
    if let Some(remote) = token.map(|token| as_group(options, servers, token)).transpose()?
        && let Ok(status) = remote.try_report().map(|report| report.status)
    {
        return Ok((remote, status));
    }
    let anonymous = Options { login: None, ..options.clone() };
    let remote = Remote::new(anonymous, servers, name.clone())?;
    match remote.try_report().map(|report| report.status) {
        Ok(status) => Ok((remote, status)),
        Err(second) if matches!(second.cause(), Cause::Denied | Cause::LoginRequired) => {
            let remedy = match token {
                Some(_) => "a new group needs the root's --password-file",
                None => {
                    "start the root and a new group with the same --password-file, or the new \
                     group with --protected-mode=false until it is added"
                }
            };
            Err(Error::Refused(format!(
                "cannot add {name}: {}; {remedy}. For a group with data, first give your user at \
                 the root the password that it has there",
                ClientError::Call(error)
            )))
        }
        Err(second) => Err(remote.error(second).into()),
    }
}

impl Candidate {
    fn open(
        flags: &ClientFlags,
        token: Option<&str>,
        addresses: &str,
        root: &Status,
    ) -> Result<Candidate, Error> {
        let invalid = |reason| Error::Usage(invalid("ADDRESS", reason));
        let (servers, url) = parse_servers(addresses, None).map_err(invalid)?;
        if url != UrlSettings::default() {
            return Err(invalid("all groups use the TLS settings and credentials of --servers"));
        }
        let (remote, mut status) = connect(&flags.options()?, token, &servers)?;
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

    fn check(&self, root: &Status, earlier: &[Candidate], force: bool) -> Result<(), Error> {
        let earlier = earlier.iter().map(|candidate| &candidate.status);
        let cause = obstacle(&self.status, root, earlier)
            .or_else(|| match &self.status.map {
                Some(own) => {
                    rejoin::obstacle(&self.remote, &self.status, own, root.map.as_ref(), force)
                }
                None => taken_address(&self.status.group, root),
            })
            .or_else(|| root.has_password.then(|| self.unprotected_member()).flatten());
        match cause {
            Some(cause) => {
                Err(Error::Refused(format!("cannot add {}: {cause}", self.remote.name())))
            }
            None => Ok(()),
        }
    }

    /// Describes a member that may lack the root's password. Until it has the root's users, such a
    /// member would let any client use its slots and change the users of the store.
    fn unprotected_member(&self) -> Option<String> {
        self.status.group.members.iter().find_map(|member| {
            let id = member.id;
            match self.remote.report_of(&member.client) {
                Ok(report) if report.status.has_password => None,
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

    /// Makes an empty cluster a group. Returns its number, and the root's map.
    fn join(
        &self,
        options: &Options,
        root: &Remote,
        description: &Group,
    ) -> Result<(u32, Map), Error> {
        let invitation = reserve(root, description)?;
        let (store, number) = (invitation.map.store, invitation.map.own);
        let mut known = invitation.secret.clone();
        self.remote.step(0, number, Step::Join(invitation))?;
        // The invitation lacks the version of the secret.
        secret::share((ROOT, root), store, (number, &self.remote))?;
        // A rotation does not reach a group of which the root has yet to learn.
        let follow_rotation = || {
            let current = secret::of(ROOT, root, store)?.text;
            if current == known {
                return Ok(());
            }
            let former = std::mem::replace(&mut known, current);
            let remote = as_group(options, &addresses(&self.status.group), &former)?;
            secret::share((ROOT, root), store, (number, &remote))
        };
        Ok((number, wait_until_known(root, number, follow_rotation)?))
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
    (new.map.is_none() && new.holds_data).then(|| {
        "it already holds data (keys, leases, search indexes, etcd data or Consul's catalog); \
         start it with empty data directories"
            .to_owned()
    })
}

/// Describes an address of a new cluster that the root has for a member of another group.
fn taken_address(new: &Group, root: &Status) -> Option<String> {
    let own = addresses(new);
    root.map.iter().flat_map(|map| &map.groups).chain([&root.group]).find_map(|group| {
        let member = group.members.iter().find(|member| own.contains(&member.client))?;
        Some(format!(
            "{} is the address of node {} of group {}; start the new cluster at another address, \
             or first run `kvorum shard abandon` if that group is lost",
            member.client, member.id, group.number
        ))
    })
}
