//! Restores a machine: its member of the root, and its share of the other groups.
//!
//! All machines derive the same member lists from their settings. When they start, they register
//! these members in a new placement, and the controller joins the groups.

use std::path::PathBuf;

use kvorum_core::SalvagedState;
use kvorum_machine::directory::{self, OWN_DIRECTORY, is_subdirectory};
use kvorum_machine::serve::VOTERS_DEFAULT;
use kvorum_placement::{address_in_range, overlap};
use kvorum_protocol::shards::{Group, Map, ROOT};
use kvorum_protocol::{Member, MemberList};
use kvorum_storage::archive::{Rfc3339, is_archive};
use kvorum_storage::snapshot::{Reader, Verified, verify_backup};

use super::stopped::Stopped;
use super::target::{Target, refuse_used};
use super::{
    Archived, Goal, History, NewNode, Origin, RestoreError, RestoreFlags, map_of,
    print_need_for_same_end, print_start, restore_snapshot, restore_state,
};
use crate::Error;
use crate::output::{Stdout, warn};
use crate::snapshot_file::FileOfDisk;

/// The copies of the groups in backups and stopped machines, or else their history.
#[derive(Default)]
struct Sources {
    snapshots: Vec<(u32, FileOfDisk, Verified)>,
    stopped: Vec<(u32, PathBuf)>,
    history: Option<History>,
}

/// The data from which a group is restored.
struct Contents<'a> {
    origin: Origin,
    map: Option<Map>,
    body: Body<'a>,
}

enum Body<'a> {
    Snapshot(Box<Reader<'a>>),
    State(Box<SalvagedState>),
}

pub(super) fn run(
    flags: &RestoreFlags,
    machine: &NewNode,
    goal: Option<Goal>,
) -> Result<(), Error> {
    let (data, count) = (&machine.data, machine.groups.unwrap_or(1));
    check(flags, machine, count)?;
    // After a failure, this target is dropped last, and so guards the removal of the members.
    let own = Target::lock(&data.join(OWN_DIRECTORY))?;
    directory::begin_restore(&*own.disk())?;
    let (mut targets, mut lines) = (Vec::new(), Vec::new());
    let mut restore = |group, members, Contents { origin, body, .. }: Contents<'_>| {
        let node = NewNode { data: directory::of_group(data, group), members, ..*machine };
        let target = Target::lock_beside(&node.data, is_subdirectory)?;
        let (cluster, _) = match body {
            Body::Snapshot(reader) => restore_snapshot(&node, &target, &origin, *reader)?,
            Body::State(mut remains) => restore_state(&node, &target, &origin, &mut remains)?,
        };
        targets.push(target);
        let (path, index, cluster) = (node.data.display(), origin.index, cluster.0);
        let time = goal.map(|_| format!(" time={}", Rfc3339(origin.end.time))).unwrap_or_default();
        lines.push(format!(
            "restored {path}: index={index} cluster={cluster:016x} group={group}{time}"
        ));
        Ok::<(), Error>(())
    };

    kvorum_crash::install(false);
    let sources;
    let root = if let Some(goal) = goal {
        let (history, first) = History::open(&flags.sources, goal, &flags.at, machine.spill())?;
        sources = Sources { history: Some(history), ..Sources::default() };
        match map_of(&first.remains).filter(|map| map.own != ROOT) {
            Some(map) => {
                let root = map.group(ROOT).ok_or(mismatch(map.own))?.clone();
                drop(first);
                sources.read(flags, machine, &root)?
            }
            None => Contents::of_archived(first, flags.version_margin)?,
        }
    } else {
        sources = Sources::of_copies(flags, machine)?;
        sources.read(flags, machine, &Group { number: ROOT, ..Group::default() })?
    };
    let map = root.map.clone().unwrap_or_default();
    let others = Vec::from_iter(map.groups.iter().filter(|group| group.number != ROOT));
    if let Some(needed) = others.iter().map(|it| it.number).max().filter(|it| *it > count) {
        return Err(Error::Refused(format!(
            "--groups is {count}, but the source has group {needed}; set --groups {needed}, or \
             copy the keys into a new store with `kvorum recover`"
        )));
    }
    // Each machine checks for all groups, because none can serve without the others.
    others.iter().try_for_each(|group| sources.check(flags, group))?;
    let is_known = |it: u32| it == ROOT || map.group(it).is_some() || map.removed.contains(&it);
    for (group, path) in sources.stopped.iter().filter(|it| !is_known(it.0)) {
        warn(format_args!(
            "warning: skipped {}, because the copy of group 1 does not list group {group}; if that \
             group has keys, restore again with a more recent source",
            path.display()
        ));
    }
    restore(ROOT, machine.members.clone(), root)?;
    for (position, group) in others.iter().enumerate() {
        let members = voters(machine, position, group.number)?;
        if members.get(machine.id).is_some() {
            let contents = sources.read(flags, machine, group)?;
            let fits = |own: &Map| {
                own.store == map.store && own.groups.iter().all(|it| is_known(it.number))
            };
            if !contents.map.as_ref().is_some_and(fits) {
                return Err(mismatch(group.number));
            }
            restore(group.number, members, contents)?;
        }
    }
    directory::end_restore(&*own.disk(), machine.id.0.into(), count)?;
    targets.into_iter().chain([own]).for_each(Target::keep);

    writeln!(Stdout, "{}", lines.join("\n"))?;
    print_next_steps(flags, machine, goal, !others.is_empty())
}

fn print_next_steps(
    flags: &RestoreFlags,
    machine: &NewNode,
    goal: Option<Goal>,
    is_sharded: bool,
) -> Result<(), Error> {
    if is_sharded {
        writeln!(Stdout, "the groups join after the start, and need no `kvorum shard add`")?;
    } else if let Some(count @ 2..) = machine.groups {
        writeln!(
            Stdout,
            "the keys will be divided among {count} groups, for Redis Cluster clients"
        )?;
    }
    if machine.members.members().len() > 1 {
        writeln!(
            Stdout,
            "first restore all machines from the same sources, each with its own --id"
        )?;
        print_need_for_same_end(goal)?;
    }
    print_start(flags, machine)
}

/// Checks the settings and the target of a machine with `count` groups.
fn check(flags: &RestoreFlags, machine: &NewNode, count: u32) -> Result<(), Error> {
    let NewNode { data, members, .. } = machine;
    let firsts = members.members().iter().flat_map(|it| [&it.client, &it.peer]);
    let cause = if flags.group.is_some() && flags.skipped.is_empty() {
        Some("--group: a machine is restored with all its groups; omit the flag".to_owned())
    } else if flags.group.is_none() && !flags.skipped.is_empty() && count > 1 {
        Some("--skip-entry: each group has its own indexes; name it with --group".to_owned())
    } else {
        overlap(&Vec::from_iter(firsts.map(|first| (first.as_str(), count))))
    };
    cause.map_or(Ok(()), |cause| Err(Error::Refused(cause)))?;
    directory::check_no_restore(data)?;
    if !directory::groups(data).is_empty() {
        return Err(RestoreError::NotEmpty(data.clone()).into());
    }
    Ok(refuse_used(data, is_subdirectory)?)
}

/// Assigns the voters of the groups after the root to the machines in turn. The controller later
/// corrects this for zones and sizes.
fn voters(machine: &NewNode, position: usize, group: u32) -> Result<MemberList, RestoreError> {
    let all = Vec::from_iter(machine.members.voters().cloned());
    let count = machine.voters.map_or(VOTERS_DEFAULT, |it| it as usize).min(all.len());
    let chosen = all.iter().cycle().skip(position * count).take(count).map(|it| {
        let [client, peer] = [&it.client, &it.peer].map(|first| address_in_range(first, group));
        Member { client, peer, ..*it }
    });
    MemberList::new(chosen.collect()).map_err(|it| RestoreError::Members(format!("--member: {it}")))
}

fn mismatch(group: u32) -> Error {
    Error::Refused(format!(
        "the copy of group {group} does not fit the other sources; give the whole, most recent \
         directories and backups of one store"
    ))
}

impl Sources {
    /// Finds the copies of the groups, and verifies the backups.
    fn of_copies(flags: &RestoreFlags, machine: &NewNode) -> Result<Sources, Error> {
        let mut sources = Sources::default();
        for path in &flags.sources {
            if is_archive(path) {
                return Err(RestoreError::Sources.into());
            } else if path.is_dir() {
                sources.stopped.extend(directory::members(path));
                continue;
            }
            let file = FileOfDisk::open(path, &machine.spill().downloads())?;
            for verified in verify_backup(&*file.disk, &file.name)? {
                let group = verified.map.as_ref().map_or(ROOT, |map| map.own);
                sources.snapshots.push((group, file.clone(), verified));
            }
        }
        let group = flags.group.unwrap_or(ROOT);
        if !flags.skipped.is_empty() && sources.stopped.iter().all(|it| it.0 != group) {
            return Err(Error::Refused(format!(
                "--skip-entry: no source has a log of group {group}; give the directory of the \
                 machine that reported the entry"
            )));
        }
        Ok(sources)
    }

    /// Fails if no source has the group.
    fn check(&self, flags: &RestoreFlags, group: &Group) -> Result<(), Error> {
        let number = group.number;
        match &self.history {
            Some(history) => history.locate(group, flags.allow_idle).map(drop),
            None if self.stopped.iter().any(|it| it.0 == number) => Ok(()),
            None if self.snapshots.iter().any(|it| it.0 == number) => Ok(()),
            None => Err(Error::Refused(format!(
                "no source has group {number}; also give the directory of a machine that has it, \
                 or a backup of the store"
            ))),
        }
    }

    /// Returns a group at the point in its history, or its copy with the highest term and index.
    fn read(
        &self,
        flags: &RestoreFlags,
        machine: &NewNode,
        group: &Group,
    ) -> Result<Contents<'_>, Error> {
        self.check(flags, group)?;
        let (number, margin) = (group.number, flags.version_margin);
        if let Some(history) = &self.history {
            return Contents::of_archived(history.read_group(group, flags.allow_idle)?, margin);
        }
        let snapshots = self.snapshots.iter().filter(|it| it.0 == number).map(|(_, file, it)| {
            let reader = Box::new(Reader::open_section(&*file.disk, &file.name, &it.section)?);
            let origin = Origin::new(reader.cluster(), reader.head(), margin)?;
            Ok::<_, Error>(Contents { origin, map: it.map.clone(), body: Body::Snapshot(reader) })
        });
        let skipped = if flags.group.unwrap_or(ROOT) == number { &flags.skipped[..] } else { &[] };
        let stopped = self.stopped.iter().filter(|it| it.0 == number).map(|(_, path)| {
            let stopped =
                Stopped::read(path, &machine.spill(), skipped, flags.skip_damaged_values)?;
            stopped.print()?;
            let origin = Origin::new(stopped.cluster, &stopped.remains.head, margin)?;
            Ok(Contents::of_state(origin, stopped.remains))
        });
        // The hash makes the choice independent of the order of the sources.
        let rank = |it: &Contents<'_>| (it.origin.end.term, it.origin.index, it.origin.state_hash);
        let mut newest: Option<Contents<'_>> = None;
        for copy in snapshots.chain(stopped) {
            let copy = copy?;
            if copy.map.as_ref().is_some_and(|map| map.own != number)
                || newest.as_ref().is_some_and(|it| !it.origin.matches(&copy.origin))
            {
                return Err(mismatch(number));
            }
            newest = newest.into_iter().chain([copy]).max_by_key(rank);
        }
        Ok(newest.expect("a source has the group"))
    }
}

impl Contents<'_> {
    fn of_state(origin: Origin, remains: SalvagedState) -> Self {
        Contents { origin, map: map_of(&remains).cloned(), body: Body::State(Box::new(remains)) }
    }

    fn of_archived(archived: Archived, margin: u64) -> Result<Self, Error> {
        Ok(Contents::of_state(Origin::of_archived(&archived, margin)?, archived.remains))
    }
}
