//! Joins a cluster that already is a group: one that was restored, one whose
//! addresses have changed, or a running one whose root was lost.
//!
//! A restored group serves no slot until its map has the addresses of all groups. So the slots are
//! reconciled just before the last group learns the root's address.

use std::iter::successors;

use kvorum_core::rebuild::VERSION_MARGIN;
use kvorum_core::shards::{ExtraStep, Scope, absent_groups, is_complete};
use kvorum_protocol::shards::{Announcement, Group, Invitation, Map, ROOT, Record, Status, Step};
use kvorum_server::new_secret;

use super::join::wait_until_known;
use super::repair::{Survey, union};
use super::secret;
use super::store::{Remote, Report, addresses};
use crate::Error;
use crate::text::{describe, warn};

/// The most restores between two ids of one store.
const RESTORES_MAX: usize = 1000;

/// Returns the id that a store has after a restore.
fn restored_id(store: u64) -> u64 {
    Record { map: Map { store, ..Map::default() }, ..Record::default() }.restored().map.store
}

/// Returns the number of restores that lead from one id of a store to another, if any do.
pub fn restores_between(earlier: u64, later: u64) -> Option<usize> {
    successors(Some(earlier), |id| Some(restored_id(*id)))
        .take(RESTORES_MAX)
        .position(|id| id == later)
}

/// Whether a root takes groups over: it is restored and lacks some, or it has never had any.
fn takes_over(root: &Map) -> bool {
    !is_complete(root) || root.groups.len() == 1 && root.removed.is_empty()
}

/// Whether the group with the map `own` has joined another restore of a root.
fn has_other_root(own: &Map, root: &Map) -> bool {
    let cluster =
        |map: &Map| map.group(ROOT).filter(|it| !it.members.is_empty()).map(|it| it.cluster);
    takes_over(root)
        && restores_between(root.store, own.store).is_some()
        && cluster(own).is_some_and(|it| Some(it) != cluster(root))
}

/// Whether the root's map has a group at its present addresses.
pub fn is_in_place(group: &Status, map: &Map) -> bool {
    let own = group.map.as_ref().filter(|own| own.store == map.store);
    own.and_then(|own| map.group(own.own))
        .is_some_and(|it| addresses(it) == addresses(&group.group))
}

/// Returns the reason why the group with the map `own` cannot join the store of `root`.
pub fn obstacle(
    remote: &Remote,
    status: &Status,
    own: &Map,
    root: Option<&Map>,
    force: bool,
) -> Option<String> {
    let group = own.own;
    // Returns an address of a group at which it responds, other than those of the candidate.
    let running = |map: &Map, number: u32| {
        let mut old = map.group(number).map(addresses).unwrap_or_default().into_iter();
        let is_it = |Report { status, .. }| {
            map.group(number).is_some_and(|it| it.cluster == status.group.cluster)
                && status.map.is_some_and(|it| (it.store, it.own) == (map.store, number))
        };
        old.find(|it| {
            !addresses(&status.group).contains(it) && remote.report_of(it).is_ok_and(is_it)
        })
    };
    let take_over = |consequence: &str| match running(own, ROOT) {
        Some(address) => {
            Some(format!("it is group {group} of another store, whose root responds at {address}"))
        }
        None => (!force).then(|| {
            format!(
                "it is a running group of another store, and would leave that store for \
                 good{consequence}; if its root is lost, add --force"
            )
        }),
    };
    let is_related =
        |map: &&Map| restores_between(own.store, map.store).is_some() || has_other_root(own, map);
    let Some(map) = root.filter(is_related).filter(|_| group != ROOT) else {
        return match root {
            Some(map) if restored_id(map.store) == own.store => Some(format!(
                "it is a restored copy of group {group}, but the root is not restored; to refill \
                 the slots of a lost group, run `kvorum shard abandon {group} --refill BACKUP`"
            )),
            None if group != ROOT && is_complete(own) && !own.removed.contains(&group) => {
                take_over(
                    ". The cluster of --servers would become its root, and delete its own keys in \
                     the slots of the other groups",
                )
            }
            _ => Some(format!(
                "it is group {group} of another store; check that --servers names that store's \
                 root, and that the root runs on its data. A new group must be empty"
            )),
        };
    };
    let known = map.group(group).filter(|known| !known.members.is_empty());
    if map.removed.contains(&group) {
        Some(format!("it is the removed group {group}; start it with empty data directories"))
    } else if let Some(address) = running(map, group) {
        Some(format!("group {group} still responds at {address}; see `kvorum shard list`"))
    } else if has_other_root(own, map) {
        take_over("")
    } else if map.store == own.store && (is_complete(map) || known.is_some()) {
        let is_other =
            |it: &Group| it.cluster != status.group.cluster || it.term > status.group.term;
        known.is_some_and(is_other).then(|| {
            format!(
                "it is an earlier or another copy of group {group}; start the group on its \
                 latest data directories, or run `kvorum shard abandon {group}`"
            )
        })
    } else if map.store == own.store {
        None
    } else if !takes_over(map) || known.is_some() {
        Some(format!("it is group {group} of the original store, which this one has replaced"))
    } else {
        take_over("")
    }
}

/// Gives the root a later id than the store that a running group leaves, which stays shut out.
/// The root may be a cluster that is not sharded yet.
pub fn prepare_root(root: &Remote, own: &Map) -> Result<(), Error> {
    loop {
        let Status { map, group, .. } = root.status()?;
        match map {
            None => {
                let map = Map::new(restored_id(own.store), group);
                root.step(0, ROOT, Step::Reserve(Invitation { map, secret: new_secret() }))?
            }
            Some(map) if has_other_root(own, &map) => {
                root.extra_step((map.store, ROOT), 0, ExtraStep::Leave(()))?
            }
            Some(_) => return Ok(()),
        };
    }
}

/// Joins a restored group to its root, or a group whose addresses have changed.
pub(crate) fn reconnect(root: &Remote, remote: &Remote) -> Result<(), Error> {
    let status = remote.status()?;
    let Some(own) = &status.map else { return Ok(()) };
    match obstacle(remote, &status, own, root.status()?.map.as_ref(), false) {
        Some(cause) => Err(Error::Refused(format!("cannot add {}: {cause}", remote.name()))),
        None => run(root, remote, own, false).map(drop),
    }
}

/// Joins a group to the root, and returns its number.
pub fn run(root: &Remote, remote: &Remote, own: &Map, force: bool) -> Result<u32, Error> {
    let number = own.own;
    describe_anew(root)?;
    let map = wait_until_known(root, ROOT, || Ok(()))?;
    let store = map.store;
    let restores = restores_between(own.store, store).ok_or_else(|| {
        let name = remote.name();
        Error::Refused(format!(
            "cannot add {name}: it is of another store than the groups before it"
        ))
    })?;
    if restores > 0 || !is_complete(&map) {
        // The group may know of groups that were added or removed after the root's backup.
        let groups = own.groups.iter().map(placeholder).collect();
        announce(root, ROOT, Map { store, groups, claims: Vec::new(), ..own.clone() })?;
    }
    if restores > 0 {
        // The lost root has given out versions and fencing tokens beyond the index of any group.
        let index = remote.report()?.extension.index + VERSION_MARGIN;
        let index = index.max(root.report()?.extension.index);
        root.extra_step((store, ROOT), index, ExtraStep::Probe(()))?;
        for id in successors(Some(own.store), |id| Some(restored_id(*id))).take(restores) {
            remote.extra_step((id, number), index, ExtraStep::Leave(()))?;
        }
    }
    describe_anew(remote)?;
    let map = wait_until_known(root, ROOT, || Ok(()))?;
    if absent_groups(&map).eq([number]) {
        reconcile(root, &map, (number, remote), force)?;
    }
    secret::share((ROOT, root), store, (number, remote))?;
    announce(remote, number, map)?;
    Ok(number)
}

fn placeholder(group: &Group) -> Group {
    Group { number: group.number, cluster: group.cluster.max(1), ..Group::default() }
}

fn announce(remote: &Remote, to: u32, map: Map) -> Result<(), Error> {
    let (store, announcement) = (map.store, Announcement { map, ..Announcement::default() });
    remote.step(store, to, Step::Announce(announcement)).map(drop)
}

/// Corrects a group's own entry in its map. A single node on a wildcard address learns its host in
/// no other way.
fn describe_anew(remote: &Remote) -> Result<(), Error> {
    let Status { map: Some(map), group, .. } = remote.status()? else { return Ok(()) };
    let known = map.group(map.own).filter(|it| it.members.len() == 1 && it.term == group.term);
    let Some(known) = known.filter(|it| addresses(it) != addresses(&group)) else { return Ok(()) };
    let groups = vec![Group { revision: known.revision + 1, ..group }];
    announce(remote, map.own, Map { store: map.store, own: map.own, groups, ..Map::default() })
}

/// Makes the groups of a map agree on the slots. The map lacks only the addresses of `last`.
fn reconcile(root: &Remote, map: &Map, last: (u32, &Remote), force: bool) -> Result<(), Error> {
    let numbers = map.groups.iter().map(|group| group.number).filter(|it| *it != last.0);
    let remotes = numbers.map(|number| Ok((number, root.connect_to(map, number)?)));
    let remotes = remotes.collect::<Result<Vec<_>, Error>>()?;
    let survey = Survey::take(remotes.iter().map(|it| (it.0, &it.1)).chain([last]), map.store)?;
    let mut outcome = survey.reconcile(Scope::Restored);
    let lost = union(&outcome.lost);
    if !lost.is_empty() && !force {
        return Err(Error::Refused(format!(
            "no restored group has the keys of {}, which have moved between the times of their \
             backups; restore all groups from one backup, or add --force to leave them empty",
            describe(&lost)
        )));
    }
    if !lost.is_empty() {
        let slots = describe(&lost);
        warn(&format!("warning: no group has the keys of {slots}; they are empty"));
    }
    let orphans = union(&outcome.lost.extract_if(.., |it, _| map.group(*it).is_none()).collect());
    let of_root = outcome.lost.entry(ROOT).or_default();
    *of_root = of_root.iter().chain(orphans.iter()).collect();
    survey.settle(map.store, &outcome)
}
