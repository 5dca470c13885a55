//! `kvorum restore`: creates a data directory for a new cluster from a backup, from a stopped
//! node's directory, or from a point in an archive.

mod dry_run;
mod error;
mod history;
mod latest;
mod machine;
mod node;
mod spill;
mod stopped;
mod target;
mod twins;
mod write;

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::thread;

use kvorum_bucket::Address;
use kvorum_config::{LISTEN_DEFAULT, parse_resident_max};
use kvorum_core::rebuild::VERSION_MARGIN;
use kvorum_machine::directory;
use kvorum_protocol::limits::VOTERS_MAX;
use kvorum_protocol::shards::{GROUPS_MAX, Map, ROOT};
use kvorum_protocol::{ClusterId, LogIndex, LogTimeMs, Member, MemberList, NodeId, Role};
use kvorum_storage::archive::{ArchiveError, Catalog, Point, Rfc3339, is_archive};
use kvorum_storage::snapshot::{self, Reader, Section};

use crate::Error;
use crate::downloads::{STANDARD, names_archive};
use crate::output::Stdout;
use crate::snapshot_file::FileOfDisk;
use crate::wal::{TIME_HELP, open_catalog, parse_time};
use node::NewNode;
use target::Target;
use write::{Origin, Restored, restore_snapshot, restore_state};

pub(super) use error::RestoreError;
pub(super) use history::{Archived, Goal, History, map_of};
pub(super) use spill::Spill;
pub(super) use stopped::Stopped;

/// Create a data directory for a new cluster from a backup or an archive
///
/// Nodes of the old cluster cannot join the new one. Prints the command that starts the node. For
/// several nodes, restore each from the same file or to the same point, with its own --id and the
/// same --member list.
///
/// With --to-time, --to-version or --latest, restores the state at that point of an archive
/// (`kvorum serve --archive-dir`). `kvorum wal find` prints the point before a command. For an
/// archive in a bucket, --latest is the default.
///
/// With the settings of a machine, restores its members of all groups, and the machines form the
/// store when they start. Otherwise the groups of a sharded store are restored one by one, and
/// rejoined with `kvorum shard add`.
#[derive(Debug, clap::Args)]
pub(super) struct RestoreFlags {
    /// A backup file, - for one on standard input, or a stopped node's data directory, which is not
    /// modified and is restored up to the first damage. With a point: one or more archives or data
    /// directories, whose nodes may be running. A backup or an archive may be s3://BUCKET/KEY. A
    /// machine also takes the directories of several stopped machines and a backup, and restores
    /// the newest copy of each group
    #[arg(value_name = "FILE|DIR|URL", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    at: PointFlags,
    /// Restore into memory, compare the state hash with the one in the archive, and print the point
    /// that was reached; for an archive, the latest by default
    ///
    /// The exit code is 1 if a needed file is damaged, or the hash differs. Temporary files go to
    /// $TMPDIR, or else /var/tmp.
    #[arg(long)]
    dry_run: bool,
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
    #[arg(long, value_name = "DIR", required_unless_present_any = ["config", "dry_run"])]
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
    /// Leave out the keys whose cold values are damaged in a data directory, and list them
    #[arg(long, conflicts_with = "point")]
    skip_damaged_values: bool,
    /// Advance the version counter by this much, so that new versions and fencing tokens are higher
    /// than those issued after the backup; use the same value for every node. Unless it is below
    /// the default, the first leader adds the time since the backup
    #[arg(long, value_name = "N", default_value_t = VERSION_MARGIN)]
    version_margin: u64,

    /// Memory for the keys and values of a data directory or an archive; other values move to
    /// temporary files in --data. A backup file needs no limit [default: none]
    #[arg(long, value_name = "SIZE", value_parser = parse_resident_max)]
    resident_max: Option<usize>,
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
    /// Restore the last state that the archive has
    #[arg(long, group = "point")]
    latest: bool,
    /// The cluster whose history to restore, if several in the archive contain the point
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    pub cluster: Option<ClusterId>,
    /// The store that has started at this time, if several have the same cluster IDs, as two
    /// restores of one backup do; `kvorum restore --dry-run` then lists the times
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    started: Option<LogTimeMs>,
}

impl PointFlags {
    /// Returns the goal that the flags name.
    pub(crate) fn goal(&self) -> Option<Goal> {
        let version = self.to_version.map(|version| Point::Version(LogIndex(version)));
        self.to_time
            .map(Point::Time)
            .or(version)
            .map(Goal::At)
            .or(self.latest.then_some(Goal::Latest))
    }

    /// Reads the archives, without the stores that `--started` excludes.
    fn open_catalog(&self, sources: &[PathBuf], spill: &Spill) -> Result<Catalog, Error> {
        let mut catalog = open_catalog(sources, spill.downloads())?;
        if let Some(started) = self.started {
            twins::keep_one(&mut catalog, started, spill)?;
        }
        Ok(catalog)
    }

    /// Fails if a flag chooses a history, although the sources are not read as archives.
    pub(crate) fn check(&self, goal: Option<Goal>) -> Result<(), Error> {
        let choice = self.cluster.map(|_| "--cluster").or(self.started.map(|_| "--started"));
        choice.filter(|_| goal.is_none()).map_or(Ok(()), |flag| {
            Err(Error::Refused(format!("{flag} needs --to-time, --to-version or --latest")))
        })
    }

    /// Each group has its own versions.
    fn is_in_one_group(&self) -> bool {
        self.to_version.is_some()
    }
}

impl RestoreFlags {
    /// Returns the goal, if the sources are read as archives. A node's archive in a directory may
    /// be one of several, and outdated, so its end is no default for a real restore.
    fn goal(&self) -> Result<Option<Goal>, Error> {
        let mut goal = self.at.goal();
        for source in self.sources.iter().filter(|it| self.dry_run || Address::is_one(it)) {
            if goal.is_none() && names_archive(source)? {
                goal = Some(Goal::Latest);
            }
        }
        if goal.is_some() && (self.skip_damaged_values || !self.skipped.is_empty()) {
            let message = "--skip-entry and --skip-damaged-values need a data directory";
            return Err(Error::Refused(message.to_owned()));
        }
        self.at.check(goal).map(|()| goal)
    }
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u64::from_str_radix(text, 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID as `kvorum wal ranges` prints it")
}

fn voter(text: &str) -> Result<Member, String> {
    Member::parse(text, Role::Voter).map_err(|error| error.to_string())
}

fn learner(text: &str) -> Result<Member, String> {
    Member::parse(text, Role::Learner).map_err(|error| error.to_string())
}

pub(super) fn run(flags: &RestoreFlags) -> Result<(), Error> {
    if flags.dry_run {
        return dry_run::run(flags);
    }
    let (node, goal) = (NewNode::of(flags)?, flags.goal()?);
    match (goal, &flags.sources[..]) {
        (None, [source]) if is_archive(source) => {
            let available = open_catalog(&flags.sources, node.spill().downloads())?.coverage();
            Err(ArchiveError::NotCovered { point: None, available }.into())
        }
        _ if node.groups.or(node.voters).is_some() => machine::run(flags, &node, goal),
        (Some(goal), _) => from_archive(flags, &node, goal),
        (None, [source]) if source.is_dir() => from_stopped(flags, &node, source),
        (None, [source]) => from_backup(flags, &node, source),
        (None, _) => Err(RestoreError::Sources.into()),
    }
}

fn from_archive(flags: &RestoreFlags, node: &NewNode, goal: Goal) -> Result<(), Error> {
    let target = Target::lock(&node.data)?;
    kvorum_crash::install(false);
    let mut archived = match goal {
        Goal::At(point) => {
            let catalog = flags.at.open_catalog(&flags.sources, &node.spill())?;
            Archived::read(
                &catalog,
                catalog.select(point, flags.at.cluster)?,
                point,
                &node.spill(),
            )?
        }
        Goal::Latest => latest_of_group(flags, node)?,
    };
    let (end, keys) = (archived.remains.head.end, archived.remains.state.store.keys());
    let (version, time) = (end.index, Rfc3339(end.time));
    writeln!(Stdout, "recovered: version={version} time={time} keys={keys}")?;
    let origin = Origin::of_archived(&archived, flags.version_margin)?;
    let restored = restore_state(node, &target, &origin, &mut archived.remains)?;
    finish(flags, node, target, Source::Archive(goal), &origin, restored)
}

/// Returns the latest state of a cluster, or of the chosen group of a store.
fn latest_of_group(flags: &RestoreFlags, node: &NewNode) -> Result<Archived, Error> {
    let (history, first) = History::open(&flags.sources, Goal::Latest, &flags.at, node.spill())?;
    let map = map_of(&first.remains).cloned().unwrap_or_default();
    match flags.group.and_then(|number| map.group(number)) {
        Some(group) if group.number != map.own => {
            drop(first);
            history.read_group(group, false)
        }
        None if history.clusters.len() > 1 => Err(Error::Refused(format!(
            "the archive is that of a store with the groups {}; restore all with the new machine's \
             --config or --groups, or one of them with --group N",
            list(map.groups.iter().map(|group| group.number))
        ))),
        _ => Ok(first),
    }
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
    let mut stopped =
        Stopped::read(source, &node.spill(), &flags.skipped, flags.skip_damaged_values)?;
    let origin = Origin::new(stopped.cluster, &stopped.remains.head, flags.version_margin)?;
    stopped.print()?;
    let restored = restore_state(node, &target, &origin, &mut stopped.remains)?;
    finish(flags, node, target, Source::Directory, &origin, restored)
}

fn from_backup(flags: &RestoreFlags, node: &NewNode, source: &Path) -> Result<(), Error> {
    // A download goes to the file system of the target.
    let is_file = source != Path::new(STANDARD) && !Address::is_one(source);
    let early_target = (!is_file).then(|| Target::lock(&node.data)).transpose()?;
    let file = FileOfDisk::open(source, &node.spill().downloads())?;
    let section = select(snapshot::sections(&*file.disk, &file.name)?, flags.group, source)?;
    let reader = Reader::open_section(&*file.disk, &file.name, &section)?;
    if !flags.skipped.is_empty() {
        return Err(RestoreError::NoLog(source.to_owned()).into());
    }
    let target = early_target.map_or_else(|| Target::lock(&node.data), Ok)?;
    let origin = Origin::new(reader.cluster(), reader.head(), flags.version_margin)?;
    let restored = restore_snapshot(node, &target, &origin, reader)?;
    finish(flags, node, target, Source::Backup, &origin, restored)
}

/// Returns the member list of a state that belongs to no cluster yet.
fn placeholder_members() -> MemberList {
    MemberList::lone(NodeId(1), LISTEN_DEFAULT).expect("it is valid")
}

/// Returns the number of threads that load a snapshot.
fn load_threads() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// The kind of source from which a node was restored.
#[derive(Clone, Copy)]
enum Source {
    Archive(Goal),
    Directory,
    Backup,
}

/// Keeps the directory of a single node, and prints the next steps.
fn finish(
    flags: &RestoreFlags,
    node: &NewNode,
    target: Target,
    source: Source,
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
        let likewise = match source {
            Source::Archive(_) => "to the same point",
            Source::Directory => "from the same directory",
            Source::Backup => "from the same file",
        };
        writeln!(Stdout, "restore the other members {likewise}, each with its own --id")?;
        if let Source::Archive(goal) = source {
            writeln!(Stdout, "restore all members before you start any of them")?;
            print_need_for_same_end(Some(goal))?;
        }
    }
    map.map_or(Ok(()), |map| print_steps(&map))
}

/// An archive that still grows gives each member another state.
fn print_need_for_same_end(goal: Option<Goal>) -> Result<(), Error> {
    if goal == Some(Goal::Latest) {
        writeln!(
            Stdout,
            "all must print the same cluster IDs; if the old store runs, use --to-time"
        )?;
    }
    Ok(())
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
