//! `kvorum shard add` for a cluster that already is a group: one that was restored, one whose
//! addresses have changed, or a running one whose root was restored.
//!
//! A restored group serves no slot until its map has the addresses of all groups. So the slots are
//! reconciled just before the last group learns the root's address.

use std::io::{self, Write as _};

use kvorum_protocol::shards::{Announcement, Group, Map, ROOT, Record, Status, Step};

use super::add::wait_until_known;
use super::repair::{Survey, describe, union};
use super::secret;
use super::store::{Remote, Report, addresses};
use crate::cli::Error;
use crate::cli::servers::ClientFlags;
use crate::core::shards::{ExtraStep, absent_groups, is_complete};

/// Returns the id that a store has after a restore.
pub(super) fn restored_id(store: u64) -> u64 {
    Record { map: Map { store, ..Map::default() }, ..Record::default() }.restored().map.store
}

/// Whether the root's map has a group at its present addresses.
pub(super) fn is_in_place(group: &Status, map: &Map) -> bool {
    let own = group.map.as_ref().filter(|own| own.store == map.store);
    own.and_then(|own| map.group(own.own))
        .is_some_and(|it| addresses(it) == addresses(&group.group))
}

/// Returns the reason why the group with the map `own` cannot join the store of `root`.
pub(super) fn obstacle(
    (remote, status, own): (&Remote, &Status, &Map),
    root: Option<&Map>,
    force: bool,
) -> Option<String> {
    let group = own.own;
    // Returns an address of a group at which it responds, other than those of the candidate.
    let running = |map: &Map, number: u32| {
        let mut old = map.group(number).map(addresses).unwrap_or_default().into_iter();
        let is_it =
            |it: Report| it.status.map.is_some_and(|it| (it.store, it.own) == (map.store, number));
        old.find(|it| {
            !addresses(&status.group).contains(it) && remote.report_of(it).is_ok_and(is_it)
        })
    };
    let is_related = |map: &&Map| [own.store, restored_id(own.store)].contains(&map.store);
    let Some(map) = root.filter(is_related).filter(|_| group != ROOT) else {
        return Some(match root.is_some_and(|map| restored_id(map.store) == own.store) {
            true => format!(
                "it is a restored copy of group {group}, but the root is not restored; to refill \
                 the slots of a lost group, run `kvorum shard abandon {group} --refill BACKUP`"
            ),
            false => format!(
                "it is group {group} of another store; check that --servers names that store's \
                 root, and that the root runs on its data. A new group must be empty"
            ),
        });
    };
    let known = map.group(group).filter(|known| !known.members.is_empty());
    if map.removed.contains(&group) {
        Some(format!("it is the removed group {group}; start it with empty data directories"))
    } else if let Some(address) = running(map, group) {
        Some(format!("group {group} still responds at {address}; see `kvorum shard list`"))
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
    } else if is_complete(map) || known.is_some() {
        Some(format!("it is group {group} of the original store, which this one has replaced"))
    } else if let Some(address) = running(own, ROOT) {
        Some(format!("it is group {group} of the original store, whose root responds at {address}"))
    } else {
        let cause = "it is a running group of the original store, and would leave that store for \
                     good; if its root is lost, add --force";
        (!force).then(|| cause.to_owned())
    }
}

/// Joins a group to the root, and returns its number.
pub(super) fn run(
    flags: &ClientFlags,
    root: &Remote,
    (remote, own): (&Remote, &Map),
    force: bool,
) -> Result<u32, Error> {
    let number = own.own;
    describe_anew(root)?;
    let mut map = wait_until_known(flags, root, ROOT, || Ok(()))?;
    let store = map.store;
    if own.store != store {
        remote.extra_step((own.store, number), 0, ExtraStep::Leave(()))?;
    }
    describe_anew(remote)?;
    if !is_complete(&map) {
        // The group may know of groups that were added or removed after the root's backup.
        let mut news = remote.status()?.map.unwrap_or_default();
        news.claims.clear();
        news.groups = news.groups.iter().map(placeholder).collect();
        announce(root, ROOT, news)?;
        map = wait_until_known(flags, root, ROOT, || Ok(()))?;
        if absent_groups(&map).eq([number]) {
            reconcile(flags, &map, (number, remote), force)?;
        }
    }
    secret::share(root, store, (number, remote))?;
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
fn reconcile(
    flags: &ClientFlags,
    map: &Map,
    last: (u32, &Remote),
    force: bool,
) -> Result<(), Error> {
    let numbers = map.groups.iter().map(|group| group.number).filter(|it| *it != last.0);
    let remotes = numbers.map(|number| Ok((number, Remote::of_group(flags, map, number)?)));
    let remotes = remotes.collect::<Result<Vec<_>, Error>>()?;
    let survey = Survey::take(remotes.iter().map(|it| (it.0, &it.1)).chain([last]), map.store)?;
    let mut outcome = survey.reconcile(false);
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
        writeln!(
            io::stderr(),
            "kvorum: warning: no group has the keys of {slots}; they are empty"
        )?;
    }
    let orphans = union(&outcome.lost.extract_if(.., |it, _| map.group(*it).is_none()).collect());
    let of_root = outcome.lost.entry(ROOT).or_default();
    *of_root = of_root.iter().chain(orphans.iter()).collect();
    survey.settle(map.store, &outcome)
}
