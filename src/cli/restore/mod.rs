//! `kvorum restore`: creates a data directory for a new cluster from a backup, from a stopped
//! node's directory, or from a point in an archive.

mod history;
mod machine;
mod spill;
mod stopped;
mod target;

use std::fmt;
use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use kvorum_config::{
    CgroupLimits, Config, LISTEN_DEFAULT, MachineSettings, RawConfig, ServeFlags,
    parse_resident_max, resident_max_of,
};
use kvorum_core::rebuild::VERSION_MARGIN;
use kvorum_core::{LogEnd, Record, SalvagedState, SnapshotHead};
use kvorum_machine::directory;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::VOTERS_MAX;
use kvorum_protocol::shards::{GROUPS_MAX, Map, ROOT};
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, Lsn, Member, MemberList, NodeId, Role};
use kvorum_state::store::VERSION_END;
use kvorum_storage::archive::{ArchiveError, Point, Rfc3339, is_archive};
use kvorum_storage::disk::{Disk, DiskError, advice};
use kvorum_storage::snapshot::{self, Reader, Section, SnapshotError};
use kvorum_storage::wal::{self, Identity, WalConfig, WalError};

use crate::Error;
use crate::output::{Progress, Stdout};
use crate::snapshot_file::FileOfDisk;
use crate::wal::{TIME_HELP, open_catalog, parse_time};
use stopped::Stopped;
use target::Target;

pub(super) use history::{Archived, History, map_of};
pub(super) use spill::Spill;

/// Any odd number without a pattern will do.
const NEW_CLUSTER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A margin may advance the counter up to here, which leaves half of all versions for writes.
const RESTORED_INDEX_MAX: u64 = VERSION_END.0 / 2;

/// Create a data directory for a new cluster from a backup or an archive
///
/// Nodes of the old cluster cannot join the new one. Prints the command that starts the node. For
/// several nodes, restore each from the same file or to the same point, with its own --id and the
/// same --member list.
///
/// With --to-time or --to-version, restores the state at that point of an archive (`kvorum serve
/// --archive-dir`). `kvorum wal find` prints the point before a command.
///
/// With the settings of a machine, restores its members of all groups, and the machines form the
/// store when they start. Otherwise the groups of a sharded store are restored one by one, and
/// rejoined with `kvorum shard add`.
#[derive(Debug, clap::Args)]
pub(super) struct RestoreFlags {
    /// A backup file, or a stopped node's data directory, which is not modified and is restored up
    /// to the first damage. With --to-time or --to-version: one or more archives or data
    /// directories, whose nodes may be running. A machine also takes the directories of several
    /// stopped machines and a backup, and restores the newest copy of each group
    #[arg(value_name = "FILE|DIR", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    at: PointFlags,
    /// With --to-time on a machine: accept groups whose archives end earlier, because they had no
    /// later write
    #[arg(long, requires = "to_time")]
    allow_idle: bool,
    /// The group to restore from the backup of a sharded store, or from a machine's directory. On a
    /// machine: the group of --skip-entry
    #[arg(long, value_name = "N")]
    group: Option<u32>,
    /// Restore a machine that has this --groups
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=GROUPS_MAX as i64))]
    groups: Option<u32>,
    /// Restore a machine that has this --voters
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(VOTERS_MAX)))]
    voters: Option<u32>,
    /// The node's TOML file, as for `kvorum serve`; provides data, id, member, learner, groups,
    /// voters and resident_max
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    data: Option<PathBuf>,
    /// The node's id [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    id: Option<u16>,
    /// A voter of the new cluster; repeat it, with the same list for every node [default: a
    /// single-node cluster]
    #[arg(long = "member", value_name = "ID=CLIENT/PEER", value_parser = voter)]
    members: Vec<Member>,
    /// A learner of the new cluster; repeatable
    #[arg(long = "learner", value_name = "ID=CLIENT/PEER", value_parser = learner)]
    learners: Vec<Member>,
    /// Treat the log entry at this index as a no-op, because applying it crashes the node; may be
    /// repeated. The node's last log line names the index. Needs a data directory as the source
    #[arg(
        long = "skip-entry",
        value_name = "INDEX",
        value_delimiter = ',',
        conflicts_with = "point"
    )]
    skipped: Vec<u64>,
    /// Advance the version counter by this much, so that new versions and fencing tokens are higher
    /// than those issued after the backup; use the same value for every node
    #[arg(long, value_name = "N", default_value_t = VERSION_MARGIN)]
    version_margin: u64,

    /// Memory for the keys and values of a data directory or an archive; other values move to
    /// temporary files in --data. A backup file needs no limit [default: none]
    #[arg(long, value_name = "SIZE", value_parser = parse_resident_max)]
    resident_max: Option<usize>,
}

fn voter(text: &str) -> Result<Member, String> {
    Member::parse(text, Role::Voter).map_err(|error| error.to_string())
}

fn learner(text: &str) -> Result<Member, String> {
    Member::parse(text, Role::Learner).map_err(|error| error.to_string())
}

/// The reason that a restore failed.
#[derive(Debug)]
pub(super) enum RestoreError {
    /// The member list is invalid, or does not include this node.
    Members(String),
    /// The target directory is not empty.
    NotEmpty(PathBuf),
    /// The target directory holds only the leftovers of an interrupted restore.
    Interrupted(PathBuf),
    /// The target directory cannot be created or read.
    Directory {
        /// The directory.
        path: PathBuf,
        /// The operating system error.
        source: io::Error,
    },
    /// The directory cannot be used.
    Disk(DiskError),
    /// The source directory is in use by a running node.
    Running(PathBuf),
    /// The source directory has no log entries.
    Nothing {
        /// The directory.
        path: PathBuf,
        /// What was found.
        notes: Vec<String>,
    },
    /// An entry that is to be skipped is not in the log after the snapshot.
    NoSuchEntry {
        /// The entry.
        index: LogIndex,
        /// The last entry that the snapshot covers.
        snapshot: LogIndex,
        /// The last entry of the log.
        last: LogIndex,
    },
    /// Entries are to be skipped, but the source is a backup.
    NoLog(PathBuf),
    /// Several sources are given without a point.
    Sources,
    /// A backup has several groups, and `--group` names none of them.
    Groups {
        /// The backup.
        path: PathBuf,
        /// Its groups.
        groups: Vec<u32>,
        /// The value of `--group`.
        missing: Option<u32>,
    },
    /// `--group` does not name the only group of the source.
    OtherGroup {
        /// The source's group; `None` if it is not sharded.
        found: Option<u32>,
    },
    /// The margin would leave too few versions.
    Margin {
        /// The largest possible margin.
        max: u64,
    },
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Error {
        match error {
            RestoreError::Members(what) => Error::Refused(what),
            error => Error::Command(error.to_string().into()),
        }
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::Members(what) => f.write_str(what),
            RestoreError::NotEmpty(path) => {
                write!(f, "{}: the directory is not empty; choose another --data", path.display())
            }
            RestoreError::Interrupted(path) => write!(
                f,
                "{}: the directory contains the files of an interrupted restore; empty it, or \
                 choose another --data",
                path.display()
            ),
            RestoreError::Directory { path, source } => {
                write!(f, "{}: {source}; {}", path.display(), advice(source))
            }
            RestoreError::Disk(error) => error.fmt(f),
            RestoreError::Running(path) => write!(
                f,
                "{}: a node is running there; stop it, or use `kvorum backup`",
                path.display()
            ),
            RestoreError::Nothing { path, notes } => {
                write!(f, "{}: no data to restore", path.display())?;
                notes.iter().try_for_each(|note| write!(f, "; {note}"))?;
                f.write_str("; give a backup, or the data directory of a stopped node")
            }
            RestoreError::NoSuchEntry { index, snapshot, last } => write!(
                f,
                "--skip-entry {index}: only entries after index {snapshot} and up to index {last} \
                 can be skipped in this directory; check the index, or use the directory of the \
                 node that reported it"
            ),
            RestoreError::NoLog(path) => write!(
                f,
                "--skip-entry: {} is a backup and has no log entries; give the data directory of a \
                 stopped node",
                path.display()
            ),
            RestoreError::Sources => {
                f.write_str("several sources need --to-time or --to-version; or give only one")
            }
            RestoreError::Groups { path, groups, missing: Some(missing) } => write!(
                f,
                "--group: {} has no group {missing}; choose one of the groups {}",
                path.display(),
                list(groups.iter().copied())
            ),
            RestoreError::Groups { path, groups, missing: None } => write!(
                f,
                "{} is a backup of the groups {}; restore each as its own cluster with --group N, \
                 start them, and add each other group to group 1 with `kvorum shard add`; for a \
                 machine, give its --config or --groups instead",
                path.display(),
                list(groups.iter().copied())
            ),
            RestoreError::OtherGroup { found: Some(group) } => {
                write!(f, "--group: the source holds only group {group}; check the source")
            }
            RestoreError::OtherGroup { found: None } => {
                f.write_str("--group: the source is not from a sharded store; omit the flag")
            }
            RestoreError::Margin { max } => write!(
                f,
                "--version-margin: the version counter would run out; give a margin of at most \
                 {max}"
            ),
        }
    }
}

/// The source's identity and log position.
struct Origin {
    cluster: ClusterId,
    /// The last entry of the source.
    index: LogIndex,
    /// Where the new log starts: the end of the source, advanced by the margin.
    end: LogEnd,
    state_hash: u64,
}

impl Origin {
    /// Versions and fencing tokens are log indexes, so the margin is a gap in the log. Only the
    /// snapshot covers that gap, and no node ever needs its entries.
    fn new(cluster: ClusterId, head: &SnapshotHead, margin: u64) -> Result<Origin, RestoreError> {
        let index = head.end.index;
        let max = RESTORED_INDEX_MAX.saturating_sub(index.0);
        if margin > max {
            return Err(RestoreError::Margin { max });
        }
        let end = LogEnd { index: LogIndex(index.0 + margin), ..head.end };
        Ok(Origin { cluster, index, end, state_hash: head.state_hash })
    }

    /// Like `new`, but the new log also starts above all versions in the archive.
    fn of_archived(archived: &Archived, margin: u64) -> Result<Origin, RestoreError> {
        let Archived { cluster, remains, highest } = archived;
        let distance = version_distance(remains.head.end.index, *highest, margin);
        // Any margin up to half of the remaining versions gives a distance that fits.
        let max = RESTORED_INDEX_MAX.saturating_sub(highest.0) / 2;
        Origin::new(*cluster, &remains.head, distance).map_err(|_| RestoreError::Margin { max })
    }
}

pub(super) fn run(flags: &RestoreFlags) -> Result<(), Error> {
    let node = NewNode::of(flags)?;
    match (flags.at.point(), &flags.sources[..]) {
        (None, [source]) if is_archive(source) => {
            let available = open_catalog(&flags.sources)?.coverage();
            Err(ArchiveError::NotCovered { point: None, available }.into())
        }
        _ if node.groups.or(node.voters).is_some() => machine::run(flags, &node),
        (Some(point), _) => from_point(flags, &node, point),
        (None, [source]) if source.is_dir() => from_stopped(flags, &node, source),
        (None, [source]) => from_backup(flags, &node, source),
        (None, _) => Err(RestoreError::Sources.into()),
    }
}

fn from_point(flags: &RestoreFlags, node: &NewNode, point: Point) -> Result<(), Error> {
    let target = Target::lock(&node.data)?;
    kvorum_crash::install(false);
    let mut archived =
        Archived::read(&open_catalog(&flags.sources)?, point, flags.at.cluster, &node.spill())?;
    let (end, keys) = (archived.remains.head.end, archived.remains.state.store.keys());
    let (version, time) = (end.index, Rfc3339(end.time));
    writeln!(Stdout, "recovered: version={version} time={time} keys={keys}")?;
    let origin = Origin::of_archived(&archived, flags.version_margin)?;
    let restored = restore_state(node, &target, &origin, &mut archived.remains)?;
    finish(flags, node, target, &origin, restored)
}

fn from_stopped(flags: &RestoreFlags, node: &NewNode, source: &Path) -> Result<(), Error> {
    let members = directory::members(source);
    let group = if members.len() == 1 { Some(ROOT) } else { flags.group };
    let source = group.and_then(|group| members.get(&group)).ok_or_else(|| {
        Error::Refused(format!(
            "{} is the directory of a machine with the groups {}; restore all with the new \
             machine's --config or --groups, or one of them with --group N",
            source.display(),
            list(members.keys().copied())
        ))
    })?;
    let target = Target::lock(&node.data)?;
    kvorum_crash::install(false);
    let mut stopped = Stopped::read(source, node, &flags.skipped)?;
    let origin = Origin::new(stopped.cluster, &stopped.remains.head, flags.version_margin)?;
    stopped.print()?;
    let restored = restore_state(node, &target, &origin, &mut stopped.remains)?;
    finish(flags, node, target, &origin, restored)
}

fn from_backup(flags: &RestoreFlags, node: &NewNode, source: &Path) -> Result<(), Error> {
    let file = FileOfDisk::find(source)?;
    let section = select(snapshot::sections(&file.disk, &file.name)?, flags.group, source)?;
    let reader = Reader::open_section(&file.disk, &file.name, &section)?;
    if !flags.skipped.is_empty() {
        return Err(RestoreError::NoLog(source.to_owned()).into());
    }
    let target = Target::lock(&node.data)?;
    let origin = Origin::new(reader.cluster(), reader.head(), flags.version_margin)?;
    let restored = restore_snapshot(node, &target, &origin, reader)?;
    finish(flags, node, target, &origin, restored)
}

/// The id of a new cluster, and its map if it is a group.
type Restored = (ClusterId, Option<Map>);

/// Restores a snapshot without loading it into memory.
fn restore_snapshot(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    reader: Reader<'_>,
) -> Result<Restored, Error> {
    let total_bytes = reader.total_bytes();
    restore(node, target, origin, |disk, cluster| {
        let change = |head: &mut SnapshotHead| {
            head.end = origin.end;
            head.members = node.members.clone();
            head.members_index = LogIndex(0);
        };
        let mut progress = Progress::new("restore", "MiB");
        let report = |bytes: u64| progress.at(bytes >> 20, Some(total_bytes >> 20));
        let map = snapshot::copy(reader, disk, cluster, change, report)?;
        progress.end();
        Ok(map)
    })
}

/// Restores a state that is in memory.
fn restore_state(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    remains: &mut SalvagedState,
) -> Result<Restored, Error> {
    // An entry takes at most one revision, so the revision must advance as far as the index.
    remains.advance_etcd_revision(origin.end.index.0 - origin.index.0);
    remains.leave_store();
    let SalvagedState { head, state, .. } = remains;
    head.end = origin.end;
    head.members = node.members.clone();
    restore(node, target, origin, |disk, cluster| {
        let mut progress = Progress::new("restore", "keys");
        let report = |keys| progress.at(keys, Some(head.keys));
        snapshot::write(disk, cluster, head, state, report)?;
        progress.end();
        Ok(state.store.slots.record().map(|record| record.map.clone()))
    })
}

/// Returns the number of threads that load a snapshot.
fn load_threads() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// Writes the snapshot with `write`, then a log that continues after it. `write` must detach a
/// group from its store, and return its map.
fn restore(
    node: &NewNode,
    target: &Target,
    origin: &Origin,
    write: impl FnOnce(Arc<dyn Disk>, ClusterId) -> Result<Option<Map>, SnapshotError>,
) -> Result<Restored, Error> {
    let cluster = cluster(origin, &node.members);
    // Snapshot first: a node with a log but no snapshot would start empty.
    let map = write(target.disk(), cluster)?;
    begin_log(node.id, target.disk(), cluster, origin.end)?;
    let (disk, name) = (target.disk(), snapshot::snapshot_name(origin.end.index));
    wal::guard(&*disk, snapshot::Reader::open(&*disk, &name, None)?.head().metadata.version)?;
    Ok((cluster, map))
}

/// Keeps the directory of a single node, and prints the next steps.
fn finish(
    flags: &RestoreFlags,
    node: &NewNode,
    target: Target,
    origin: &Origin,
    (cluster, map): Restored,
) -> Result<(), Error> {
    let found = map.as_ref().map(|map| map.own);
    if flags.group.is_some() && flags.group != found {
        return Err(RestoreError::OtherGroup { found }.into());
    }
    target.keep();
    let (data, index) = (node.data.display(), origin.index);
    writeln!(Stdout, "restored {data}: index={index} cluster={:016x}", cluster.0)?;
    writeln!(Stdout, "new versions and fencing tokens are higher than {}", origin.end.index)?;
    print_start(flags, node)?;
    if node.members.members().len() > 1 {
        let source = match flags.at.point() {
            Some(_) => "to the same point",
            None if flags.sources[0].is_dir() => "from the same directory",
            None => "from the same file",
        };
        writeln!(Stdout, "restore the other members {source}, each with its own --id")?;
        if flags.at.point().is_some() {
            writeln!(Stdout, "restore all members before you start any of them")?;
        }
    }
    map.map_or(Ok(()), |map| print_steps(&map))
}

fn print_start(flags: &RestoreFlags, node: &NewNode) -> Result<(), Error> {
    let listed = flags.members.iter().map(|member| format!(" --member {member}"));
    let learners = flags.learners.iter().map(|member| format!(" --learner {member}"));
    // `serve` refuses a member list beside `join`, and reads the members from the snapshot.
    let mut more: String = listed.chain(learners).filter(|_| !node.has_join).collect();
    more.extend(flags.groups.map(|groups| format!(" --groups {groups}")));
    more.extend(flags.voters.map(|voters| format!(" --voters {voters}")));
    let config = flags.config.as_ref().map(|file| format!(" --config {}", file.display()));
    let (config, id, data) = (config.unwrap_or_default(), node.id, node.data.display());
    writeln!(Stdout, "start it: kvorum serve{config} --id {id} --data {data}{more}")?;
    if flags.config.is_none() {
        writeln!(Stdout, "  (add the node's other settings, such as TLS and further ports)")?;
    }
    Ok(())
}

fn begin_log(
    id: NodeId,
    disk: Arc<dyn Disk>,
    cluster: ClusterId,
    end: LogEnd,
) -> Result<(), WalError> {
    let identity = Identity::random(id, Some(cluster));
    let config = WalConfig { snapshot_index: end.index, ..WalConfig::new(identity) };
    let (mut log, _) = wal::open(disk, config, &mut ())?;
    // The log records that it continues after the snapshot, so that it is not mistaken for the
    // whole history if the snapshot is damaged. It also stores the term, so that no term is reused.
    log.stage(Lsn(1), &Record::TermVote { term: end.term, voted_for: None });
    log.stage(Lsn(2), &Record::Install { end });
    log.write()?;
    log.sync()?;
    log.close()?;
    Ok(())
}

/// The node that the data directory is created for.
struct NewNode {
    id: NodeId,
    data: PathBuf,
    members: MemberList,
    /// Whether its configuration file has `join`.
    has_join: bool,
    resident_max: Option<usize>,
    /// A machine has this setting or the next one.
    groups: Option<u32>,
    voters: Option<u32>,
}

impl NewNode {
    /// Merges the flags and the configuration file. The environment is ignored, because it may
    /// describe a node of the old cluster.
    fn of(flags: &RestoreFlags) -> Result<NewNode, Error> {
        let RestoreFlags { mut groups, mut voters, resident_max, .. } = *flags;
        if flags.config.is_none() {
            let id = NodeId(flags.id.unwrap_or(1));
            let listed = flags.members.iter().chain(&flags.learners).cloned().collect();
            let data = flags.data.clone().expect("required without --config");
            let members = members(id, listed)?;
            return Ok(NewNode {
                id,
                data,
                members,
                has_join: false,
                groups,
                voters,
                resident_max,
            });
        }
        let serve = ServeFlags {
            config: flags.config.clone(),
            id: flags.id.map(|id| id.to_string()),
            member: flags.members.iter().map(Member::to_string).collect(),
            learner: flags.learners.iter().map(Member::to_string).collect(),
            ..ServeFlags::default()
        };
        let mut raw = RawConfig::gather(&serve, [])?;
        let has_join = raw.remove_join();
        if has_join && flags.members.is_empty() {
            let reason = "--config: the file has `join` instead of a member list; name each voter \
                          of the new cluster with --member ID=CLIENT/PEER";
            return Err(RestoreError::Members(reason.to_owned()).into());
        }
        let config = match MachineSettings::new(&raw, CgroupLimits::read())? {
            Some(MachineSettings { base, listed, policy, .. }) => {
                if !listed.is_empty() && listed.iter().all(|it| it.id != base.id) {
                    return Err(Error::Refused(format!(
                        "machine {} is not in the member list; name all machines with --member on \
                         each of them, or add this one later with `kvorum machine add`",
                        base.id
                    )));
                }
                (groups, voters) = (groups.or(Some(policy.groups)), voters.or(policy.voters));
                base
            }
            None => Config::new(&raw)?,
        };
        let Config { id, data, members: list, .. } = config;
        let members = list.map_or_else(|| members(id, Vec::new()), Ok)?;
        let data = flags.data.clone().unwrap_or(data);
        let resident_max = resident_max.or(resident_max_of(&raw)?);
        Ok(NewNode { id, data, members, has_join, groups, voters, resident_max })
    }

    fn spill(&self) -> Spill {
        Spill { resident_max: self.resident_max, directory: self.data.clone() }
    }
}

/// Returns the new cluster's initial member list.
fn members(id: NodeId, listed: Vec<Member>) -> Result<MemberList, RestoreError> {
    let wrong = |what: String| RestoreError::Members(what);
    let members = match listed.is_empty() {
        true => MemberList::lone(id, LISTEN_DEFAULT),
        false => MemberList::new(listed),
    };
    let members = members.map_err(|error| wrong(format!("--member: {error}")))?;
    match members.get(id) {
        Some(_) => Ok(members),
        None => Err(wrong(format!("--member: no member or learner has this node's id {id}"))),
    }
}

/// Returns a new cluster id. It is the same on all nodes restored from the same source with the
/// same member list, and random for a single node.
fn cluster(origin: &Origin, members: &MemberList) -> ClusterId {
    if members.members().len() == 1 {
        return ClusterId(rand::random());
    }
    let Origin { cluster, end, state_hash, .. } = origin;
    let parts = [cluster.0, end.index.0, *state_hash, members.cluster_id().0];
    ClusterId(parts.into_iter().fold(NEW_CLUSTER, |id, part| mix(id ^ part, NEW_CLUSTER)))
}

/// Returns the snapshot of `group`, or the only one.
fn select(
    sections: Vec<Section>,
    group: Option<u32>,
    backup: &Path,
) -> Result<Section, RestoreError> {
    let groups: Vec<_> = sections.iter().filter_map(|section| section.group).collect();
    let found = sections.into_iter().find(|section| groups.len() <= 1 || section.group == group);
    found.ok_or_else(|| RestoreError::Groups { path: backup.to_owned(), groups, missing: group })
}

/// Prints the slots of a restored group, and how to complete the store.
fn print_steps(map: &Map) -> Result<(), Error> {
    let others = list(map.groups.iter().map(|group| group.number).filter(|it| *it != map.own));
    if others.is_empty() {
        return Ok(());
    }
    writeln!(Stdout, "group={} slots={}", map.own, map.slots_of(map.own))?;
    writeln!(Stdout, "restore and start the other groups: {others}")?;
    if map.own == ROOT {
        writeln!(Stdout, "a group that still runs needs no restore: add it with --force")?;
    }
    let which = if map.own == ROOT { "each of them" } else { "this group" };
    writeln!(Stdout, "then add {which}: kvorum shard add ADDRESS --servers ADDRESS_OF_GROUP_1")
}

fn list(groups: impl Iterator<Item = u32>) -> String {
    groups.map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}

// The flags that choose a point in an archive.
#[derive(Debug, clap::Args)]
pub(super) struct PointFlags {
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "point",
        help = format!("Restore the state at this time: {TIME_HELP}"))]
    to_time: Option<LogTimeMs>,
    /// Restore the state after the write with this version; `kvorum wal find` prints it
    #[arg(long, value_name = "N", group = "point")]
    to_version: Option<u64>,
    /// The cluster whose history to restore, if several in the archive contain the point
    #[arg(long, value_name = "ID", value_parser = cluster_id, requires = "point")]
    pub cluster: Option<ClusterId>,
}

impl PointFlags {
    pub(crate) fn point(&self) -> Option<Point> {
        let version = self.to_version.map(|version| Point::Version(LogIndex(version)));
        self.to_time.map(Point::Time).or(version)
    }
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u64::from_str_radix(text, 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID as `kvorum wal ranges` prints it")
}

/// Returns the distance from the restored version `index` to the start of the new log, which is
/// above `highest` by at least half of `margin`.
///
/// The distance is a multiple of the margin, so that it is the same on all nodes even if the old
/// cluster keeps writing, or if their archives end at different versions.
fn version_distance(index: LogIndex, highest: LogIndex, margin: u64) -> u64 {
    let later = highest.0 - index.0;
    match margin {
        0 => later,
        _ => later.saturating_add(margin / 2).div_ceil(margin).max(1).saturating_mul(margin),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_log_starts_above_the_archive_however_much_it_has_grown() {
        let from_ten = |highest, margin| version_distance(LogIndex(10), LogIndex(highest), margin);
        assert_eq!([10, 11, 510].map(|highest| from_ten(highest, 1000)), [1000; 3]);
        assert_eq!([511, 1015, 1510].map(|highest| from_ten(highest, 1000)), [2000; 3]);
        assert_eq!([0, 1, u64::MAX].map(|margin| from_ten(25, margin)), [15, 15, u64::MAX]);
    }
}
