//! `kvorum recover`: copies chosen keys from a backup, an archive or a data directory into a
//! running cluster.
//!
//! A first pass checks the keys and finds the missing ones, and a second one writes.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvorum_client::{self as client, CallOptions};
use kvorum_collections::CollectionRef;
use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{self, Dialect};
use kvorum_commands::{ConsulDatabase, matches};
use kvorum_config::parse_resident_max;
use kvorum_core::SalvagedState;
use kvorum_formats::{Bytes, Name, Problem, Record};
use kvorum_machine::{directory, set_aside};
use kvorum_migrate::groups::Groups;
use kvorum_migrate::redis::Indexes;
use kvorum_migrate::target::{self, Capacity, Counts, Mode, Target, TargetError, serve_consul};
use kvorum_protocol::LogTimeMs;
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::shards::Map;
use kvorum_state::store::{ColdItems, EncodedItem};
use kvorum_storage::archive::ArchiveError;
use kvorum_storage::disk::{DiskError, FileDisk};
use kvorum_storage::snapshot::{Extras, Reader, Survey, Verified, verify_backup};
use kvorum_storage::wal;

use super::import_redis::kept;
use super::omissions;
use super::values::{Exported, Shared, Values, Visit, each_item, each_item_in};
use crate::Error;
use crate::downloads::{Downloads, names_archive};
use crate::output::{Listing, Progress, Stdout, counted, warn};
use crate::restore::{Goal, History, PointFlags, RestoreError, Spill, Stopped, map_of};
use crate::servers::ClientFlags;
use crate::snapshot_file::FileOfDisk;
use crate::wal::open_catalog;

/// The size at which a request of lookups is sent, with the values that it is to compare.
const LOOKUP_BYTES: usize = 64 << 10;

/// The bytes of a state in memory that are encoded at a time.
const SLICE_BYTES: usize = 1 << 20;

/// The most existing keys that a warning names.
const KEPT_NAMES_MAX: usize = 20;

/// The approximate memory of a key beside its name and its value.
const KEY_OVERHEAD_BYTES: usize = 56;

/// Copy keys from a backup, an archive or a data directory into a running cluster
///
/// Adds the keys that are missing, with their expiry times, and keeps those that exist. Expired
/// keys are skipped. Without --key, --database and --functions, it selects all keys and all
/// function libraries. `kvorum wal find` prints the point before a command. --to-time covers all
/// groups of a sharded store that are in the sources.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// A backup file, the data directory of a stopped node or machine, or those of several groups.
    /// With a point: one or more archives or data directories. A backup or an archive may be
    /// s3://BUCKET/KEY, and a backup - for standard input
    #[arg(value_name = "FILE|DIR|URL", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    at: PointFlags,
    /// Select the keys that match this glob-style pattern; repeatable
    #[arg(long = "key", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Select the keys of this database; repeatable
    #[arg(long = "database", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    databases: Vec<u8>,
    /// Select the function libraries
    #[arg(long)]
    functions: bool,
    /// Also replace the selected keys and libraries that exist
    #[arg(long)]
    overwrite: bool,
    /// List what would change, without writing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also list the existing keys whose value differs from the source's
    #[arg(long, requires = "dry_run", conflicts_with = "overwrite")]
    compare: bool,
    /// Accept sources that lack some groups of a sharded store
    #[arg(long)]
    allow_partial: bool,
    /// List and skip what the cluster would reject, and what only a restore brings back: locks and
    /// other leased keys, the etcd keyspace, and Consul's catalog
    #[arg(long)]
    skip_unsupported: bool,
    /// Recover even if the keys do not seem to fit in the server's --memory-max
    #[arg(long)]
    ignore_memory_max: bool,

    /// Memory for the keys and values of an archive or a data directory; other values move to
    /// temporary files in $TMPDIR, or else /var/tmp. A backup file needs no limit [default: none]
    #[arg(long, value_name = "SIZE", value_parser = parse_resident_max)]
    resident_max: Option<usize>,
}

impl RecoverFlags {
    fn has_filter(&self) -> bool {
        !self.patterns.is_empty() || !self.databases.is_empty()
    }

    /// Returns whether some groups may be missing. A rebuild sets aside only those that it affects.
    fn allows_partial(&self) -> bool {
        self.allow_partial
            || self.at.cluster.is_some()
            || self.sources.iter().all(|it| set_aside::is_one(it))
    }

    fn selects_libraries(&self) -> bool {
        self.functions || !self.has_filter()
    }

    fn selects(&self, database: u8, name: &[u8]) -> bool {
        let RecoverFlags { patterns, databases, .. } = self;
        (self.has_filter() || !self.functions)
            && (databases.is_empty() || databases.contains(&database))
            && (patterns.is_empty() || patterns.iter().any(|it| matches(it.as_bytes(), name)))
    }
}

pub(crate) fn recover(flags: &RecoverFlags) -> Result<(), Error> {
    let client = flags.client.client()?;
    let note_set_aside = || {
        for advice in flags.sources.iter().filter_map(|it| set_aside::advice(it)) {
            warn(format_args!("warning: skipped some subdirectories; {advice}"));
        }
    };
    let mut source = Source::open(flags).inspect_err(|_| note_set_aside())?;
    let groups = match flags.dry_run {
        true => Groups::of(&client),
        false => Groups::hold(&client, &|line| warn(line)),
    };
    let groups = groups.map_err(|error| failed(TargetError::Call(error)))?;
    let connect =
        |mode| Target::connect(groups.clone()).map(|it| it.with_mode(mode).with_consul_keys());
    let mut rehearsal =
        connect(Mode::DryRun { keeps_existing: !flags.overwrite }).map_err(failed)?;
    rehearsal.rehearse(false).map_err(failed)?;
    rehearsal.check_writable().map_err(failed)?;
    let (mut counts, libraries, indexes, consul) =
        plan(flags, &mut source, rehearsal).inspect_err(|_| note_set_aside())?;
    note_set_aside();
    let skips = |what: &dyn std::fmt::Display| {
        flags.skip_unsupported.then(|| warn(format_args!("skipped: {what}"))).is_some()
    };
    let indexes = indexes.supported(&groups, &skips).map_err(failed)?;
    if let Some(consul) = consul {
        serve_consul(&groups, consul, flags.dry_run).map_err(refused_database)?;
    }
    if !flags.dry_run {
        let mode = if flags.overwrite { Mode::Overwrite } else { Mode::KeepExisting };
        let mut target = connect(mode).map_err(failed)?;
        if flags.skip_unsupported {
            target.rehearse(false).map_err(failed)?;
        }
        counts = store(flags, &mut source, target)?;
        indexes.store(&client, mode, &|line| warn(line)).map_err(failed)?;
    }
    let verb = if flags.dry_run { "would recover" } else { "recovered" };
    let mut line = format!("{verb} {}", counted(counts.keys - counts.kept_keys, "key", "keys"));
    if let count @ 1.. = libraries - counts.kept_libraries {
        line = format!("{line}, {}", counted(count, "function library", "function libraries"));
    }
    if !indexes.is_empty() {
        line += " and the search indexes";
    }
    writeln!(Stdout, "{line}{}", kept(counts))?;
    omissions::pending_entries(flags.skip_unsupported, counts.lost_pending)
}

pub(super) fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Command(error.into())
}

enum Source {
    Backup(FileOfDisk, Vec<Verified>),
    Point(Box<SalvagedState>),
    /// Each pass rebuilds the groups again, so that only one is in memory at a time.
    Groups(History),
    /// The members of a stopped machine, which are read in the same way.
    Members {
        paths: Vec<PathBuf>,
        spill: Spill,
        /// Whether the next pass is the first.
        is_first: bool,
    },
}

impl Source {
    fn open(flags: &RecoverFlags) -> Result<Source, Error> {
        let check_single =
            |map: Option<&Map>| omissions::groups(flags.allows_partial(), map.as_slice());
        kvorum_crash::install(false);
        let spill = Spill { resident_max: flags.resident_max, directory: Downloads::temporary().0 };
        flags.at.check(flags.at.goal())?;
        match (flags.at.goal(), &flags.sources[..]) {
            (Some(goal), sources) => {
                let (history, first) = History::open(sources, goal, &flags.at, spill)?;
                let map = map_of(&first.remains);
                if history.clusters.len() == 1 {
                    check_single(map)?;
                    return Ok(Source::Point(Box::new(first.remains)));
                }
                for group in map.iter().flat_map(|map| &map.groups) {
                    if history.clusters.iter().all(|it| it.0 != group.cluster) {
                        let at = if let Goal::At(point) = goal {
                            format!(" at {point}")
                        } else {
                            String::new()
                        };
                        let what = format_args!(
                            "the log of group {}{at} is not in the sources, so its keys are \
                             skipped; if it has had a write since, add the archive of one of its \
                             members",
                            group.number
                        );
                        omissions::partial(flags.allows_partial(), what)?;
                    }
                }
                Ok(Source::Groups(history))
            }
            (None, sources) if sources.iter().all(|it| cluster_of_stopped(it).is_some()) => {
                let paths = sources.iter().flat_map(|it| directory::members(it).into_values());
                let (paths, mut clusters) = (Vec::from_iter(paths), BTreeSet::new());
                // Two copies of a group would disagree.
                if !paths
                    .iter()
                    .filter_map(|it| cluster_of_stopped(it))
                    .all(|it| clusters.insert(it))
                {
                    return Err(RestoreError::Sources.into());
                }
                let [only] = &paths[..] else {
                    return Ok(Source::Members { paths, spill, is_first: true });
                };
                let stopped = Stopped::read(only, &spill, &[], false)?;
                stopped.print()?;
                check_single(map_of(&stopped.remains))?;
                Ok(Source::Point(Box::new(stopped.remains)))
            }
            (None, [path]) if path.is_dir() || names_archive(path)? => {
                if let Err(DiskError::Locked { directory }) = FileDisk::open_stopped(path)
                    && wal::owner(&FileDisk::open_read_only(path)).is_some()
                {
                    return Err(RestoreError::Running(directory).into());
                }
                let available = open_catalog(&flags.sources, spill.downloads())?.coverage();
                Err(ArchiveError::NotCovered { point: None, available }.into())
            }
            (None, [path]) => {
                let file = FileOfDisk::open(path, &spill.downloads())?;
                let groups = verify_backup(&*file.disk, &file.name)?;
                if let [only] = &groups[..] {
                    check_single(only.map.as_ref())?;
                }
                Ok(Source::Backup(file, groups))
            }
            (None, _) => Err(RestoreError::Sources.into()),
        }
    }

    /// Visits the selected keys and all libraries, and returns what it has found beside them.
    fn each_value(
        &mut self,
        flags: &RecoverFlags,
        visit: Visit<'_>,
    ) -> Result<(Shared, Extras), Error> {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let now = u64::try_from(since_epoch.as_millis()).ok().map(LogTimeMs);
        let selects = |database, name: &[u8]| flags.selects(database, name);
        let (mut all, mut survey) = (Shared::default(), Survey::default());
        let mut add = |values: &mut Values<'_>, item: EncodedItem<'_>| {
            if item.fields.lease.is_none() || values.is_selected(&item) {
                survey.add(&item);
            }
            values.item(item)
        };
        let mut walk = |remains: &mut SalvagedState| {
            let (head, store) = (&remains.head, &mut remains.state.store);
            let map = store.slots.record().map(|record| &record.map);
            let mut values = Values::new(head, map, now, &selects, &mut all, &mut *visit);
            store.settle();
            store.begin_walk(head.end.index);
            let (mut body, mut is_last) = (Vec::new(), false);
            while !is_last {
                body.clear();
                is_last = store.walk(usize::MAX, SLICE_BYTES, &mut body).is_last;
                each_item_in(&body, |item| add(&mut values, item))?;
                while let Some(items) = ColdItems::take(store) {
                    each_item_in(&items.encode().map_err(failed)?, |item| add(&mut values, item))?;
                }
            }
            drop(store.end_walk());
            values.finish_large()
        };
        match self {
            Source::Backup(file, groups) => {
                for Verified { section, map, .. } in groups.iter() {
                    let reader = Reader::open_section(&*file.disk, &file.name, section)?;
                    let (head, map) = (reader.head(), map.as_ref());
                    let mut values = Values::new(head, map, now, &selects, &mut all, &mut *visit);
                    each_item(reader, |item| add(&mut values, item))?;
                    values.finish_large()?;
                }
            }
            Source::Point(remains) => walk(remains)?,
            Source::Groups(history) => {
                for cluster in &history.clusters {
                    walk(&mut history.read(*cluster)?.remains)?;
                }
            }
            Source::Members { paths, spill, is_first } => {
                let mut maps = Vec::new();
                for path in paths {
                    let mut stopped = Stopped::read(path, spill, &[], false)?;
                    is_first.then(|| stopped.print()).transpose()?;
                    maps.extend(map_of(&stopped.remains).cloned());
                    walk(&mut stopped.remains)?;
                }
                if std::mem::take(is_first) {
                    omissions::groups(flags.allows_partial(), &Vec::from_iter(&maps))?;
                }
            }
        }
        Ok((all, survey.extras(now.unwrap_or_default())))
    }
}

/// Returns the cluster ID of a stopped node's data directory.
fn cluster_of_stopped(path: &Path) -> Option<u64> {
    let disk = path.is_dir().then(|| FileDisk::open_stopped(path).ok())??;
    wal::owner(&disk).map(|owner| owner.cluster.0)
}

/// Passes a key or a library to the target. Returns the reason if it is unsupported.
fn put(
    flags: &RecoverFlags,
    target: &mut Target,
    exported: &Exported<'_>,
) -> Result<Option<target::Error>, Error> {
    let stored = match *exported {
        Exported::Function(code) => {
            target.record(Record::Function { offset: 0, code: code.to_vec() })
        }
        // A payload has no flags. An item over the limits takes the next arm, which reports it.
        Exported::Key {
            database,
            name,
            expires_at,
            value: Value::String(value),
            flags: bits @ 1..,
        } if name.len() <= target.limits().key_bytes_max
            && value.len() <= target.limits().value_bytes_max =>
        {
            let [bits, at] =
                [bits, expires_at.unwrap_or(0).div_ceil(1000)].map(|it| it.to_string());
            let mut words = vec![&b"MCSET"[..], name, value, b"FLAGS", bits.as_bytes()];
            words.extend([&b"EXPIRY"[..], at.as_bytes()]);
            words.extend((!flags.overwrite).then_some(&b"ADD"[..]));
            target.key_command(database, &words).map_err(Into::into)
        }
        Exported::Key { database, name, expires_at, value, .. } => {
            target.restore(database, name, expires_at, &payload_of(value))
        }
    };
    match stored {
        Err(error) if !error.is_unsupported() => Err(failed(error)),
        stored => Ok(stored.err()),
    }
}

/// Returns the payload of `DUMP` and `RESTORE`.
fn payload_of(value: Value<'_>) -> Vec<u8> {
    rdb::dump(value, Dialect::Redis8_8, usize::MAX).expect("it has no limit").0
}

/// A key of the source.
struct Lookup {
    database: u8,
    name: Vec<u8>,
    memory_bytes: u64,
    /// With `--compare`, the reply to `DUMP` if the cluster has the same value.
    payload: Option<Vec<u8>>,
}

/// The keys of one group that are to be looked up.
#[derive(Default)]
struct Lookups {
    reads: TransactionBuilder,
    keys: Vec<Lookup>,
    /// The total size of their payloads.
    payload_bytes: usize,
    /// The memory of the keys that have been found missing.
    missing_bytes: u64,
}

/// Finds the keys and libraries that exist, lists the changes of a dry run, and collects the first
/// names that are kept.
struct Changes<'a> {
    flags: &'a RecoverFlags,
    groups: Groups,
    /// The lookups of each group.
    lookups: Vec<Lookups>,
    counts: Counts,
    listing: Listing,
    kept_names: Vec<String>,
}

impl Changes<'_> {
    fn new(flags: &RecoverFlags, groups: Groups) -> Changes<'_> {
        let lookups = groups.clients().iter().map(|_| Lookups::default()).collect();
        let (counts, listing) = (Counts::default(), Listing::new());
        Changes { flags, groups, lookups, counts, listing, kept_names: Vec::new() }
    }

    fn add_key(&mut self, database: u8, name: &[u8], value: Value<'_>) -> Result<(), Error> {
        let group = self.groups.position(name);
        let lookups = &mut self.lookups[group];
        let payload = self.flags.compare.then(|| payload_of(value));
        lookups.reads.call(database, [b"EXISTS", name].into_iter());
        if payload.is_some() {
            lookups.reads.call(database, [b"DUMP", name].into_iter());
        }
        lookups.payload_bytes += payload.as_ref().map_or(0, Vec::len);
        let memory_bytes = memory_bytes(name, value);
        lookups.keys.push(Lookup { database, name: name.to_vec(), memory_bytes, payload });
        let is_full = lookups.reads.bytes() + lookups.payload_bytes >= LOOKUP_BYTES;
        if is_full { self.look_up(group) } else { Ok(()) }
    }

    /// Sends the pending lookups of a group.
    fn look_up(&mut self, group: usize) -> Result<(), Error> {
        let lookups = &mut self.lookups[group];
        if lookups.keys.is_empty() {
            return Ok(());
        }
        let calls = self.groups.clients()[group].with(CallOptions::default());
        let replies = calls.read_each(&std::mem::take(&mut lookups.reads));
        let replies = replies.map_err(|error| {
            let is_denied = matches!(error.cause(), client::Cause::Denied);
            let remedy = if is_denied { ", or select the permitted keys with --key" } else { "" };
            Error::Command(format!("{}{remedy}", TargetError::Call(error)).into())
        })?;
        let keys = std::mem::take(&mut lookups.keys);
        lookups.payload_bytes = 0;
        let mut replies = replies.into_iter();
        for key in keys {
            let what = format_args!("db{} {}", key.database, Name(&key.name));
            let exists = match replies.next() {
                Some(client::Value::Error(error)) => {
                    return Err(Error::Command(format!("cannot look up {what}: {error}").into()));
                }
                reply => reply == Some(client::Value::Integer(1)),
            };
            self.lookups[group].missing_bytes += if exists { 0 } else { key.memory_bytes };
            let mut is_equal = false;
            match key.payload.and_then(|payload| Some((payload, replies.next()?))) {
                Some((_, client::Value::Error(error))) => {
                    writeln!(self.listing, "{what}: not compared: {error}")?
                }
                Some((payload, client::Value::Bytes(found))) if found != payload => {
                    writeln!(self.listing, "{what}: differs")?
                }
                compared => is_equal = compared.is_some(),
            }
            let is_kept = self.list(what, exists, is_equal)?;
            self.counts.keys += 1;
            self.counts.kept_keys += u64::from(is_kept);
        }
        Ok(())
    }

    fn add_library(&mut self, name: &str) -> Result<(), Error> {
        let found = self.groups.clients()[0].command(&["FUNCTION", "LIST", "LIBRARYNAME", name]);
        let found = found.map_err(|error| failed(TargetError::Call(error)))?;
        let exists = found != client::Value::Array(Vec::new());
        let is_kept = self.list(format_args!("library {name:?}"), exists, false)?;
        self.counts.kept_libraries += u64::from(is_kept);
        Ok(())
    }

    /// Returns whether the key or the library is kept. The warning omits one that is equal.
    fn list(
        &mut self,
        what: std::fmt::Arguments<'_>,
        exists: bool,
        is_equal: bool,
    ) -> Result<bool, Error> {
        let is_kept = exists && !self.flags.overwrite;
        if self.flags.dry_run && !is_kept {
            writeln!(self.listing, "{what}: {}", if exists { "overwrite" } else { "add" })?;
        }
        if is_kept && !is_equal && self.kept_names.len() <= KEPT_NAMES_MAX {
            self.kept_names.push(what.to_string());
        }
        Ok(is_kept)
    }

    /// Ends the listing, and warns of the kept names.
    fn finish(mut self) -> Result<(Counts, Vec<Lookups>), Error> {
        self.listing.flush()?;
        if !self.kept_names.is_empty() {
            let more = if self.kept_names.len() > KEPT_NAMES_MAX { " and more" } else { "" };
            self.kept_names.truncate(KEPT_NAMES_MAX);
            warn(format_args!(
                "these exist, so their old contents are not recovered: {}{more}; rename one \
                 first to keep both, or discard its new contents with --overwrite --key PATTERN",
                self.kept_names.join(", ")
            ));
        }
        Ok((self.counts, self.lookups))
    }
}

/// Checks the keys, and lists the changes in a dry run. Returns the expected counts, and the number
/// of selected libraries, and the selected search indexes.
fn plan(
    flags: &RecoverFlags,
    source: &mut Source,
    mut target: Target,
) -> Result<(Counts, u64, Indexes, Option<ConsulDatabase>), Error> {
    let (mut changes, mut libraries) = (Changes::new(flags, target.groups().clone()), Vec::new());
    let (mut has_match, mut has_other_libraries) = (false, false);
    let mut databases = BTreeSet::new();
    let mut unmatched: Vec<_> = flags.patterns.iter().map(|it| it.as_bytes()).collect();
    let (mut omitted, extras) = source.each_value(flags, &mut |exported| {
        if matches!(exported, Exported::Function(_)) && !flags.selects_libraries() {
            has_other_libraries = true;
            return Ok(());
        }
        has_match = true;
        if let Exported::Key { database, name, .. } = exported {
            databases.insert(database);
            unmatched.retain(|pattern| !matches(pattern, name));
        }
        if let Some(error) = put(flags, &mut target, &exported)? {
            if !flags.skip_unsupported {
                let what = format!("{error}; use --skip-unsupported to recover the rest");
                return Err(Error::Command(what.into()));
            }
            warn(format_args!("skipped: {error}"));
            return Ok(());
        }
        match exported {
            Exported::Key { database, name, value, .. } => {
                changes.add_key(database, name, value)?
            }
            Exported::Function(code) => libraries.push(library_name(code)),
        }
        Ok(())
    })?;
    target.flush().map_err(failed)?;
    (0..changes.lookups.len()).try_for_each(|group| changes.look_up(group))?;
    if has_other_libraries {
        warn("the source also has function libraries; select them with --functions");
    }
    if flags.dry_run {
        libraries.iter().try_for_each(|name| changes.add_library(name))?;
    }
    let (counts, lookups) = changes.finish()?;
    check_omissions(flags, &mut omitted, &extras)?;
    if (flags.has_filter() || flags.functions) && !std::mem::take(&mut omitted.indexes).is_empty() {
        warn("skipped the search indexes; recover without a selection includes them");
    }
    let skipped = omitted.expired + extras.leased;
    check_selection(flags, has_match || !omitted.indexes.is_empty(), &unmatched, skipped)?;
    if !flags.ignore_memory_max {
        check_memory(&target, &lookups)?;
    }
    let consul = extras.consul_database.filter(|it| databases.contains(&it.number));
    let reserved =
        Capacity::of(target.groups()).map_err(|it| failed(TargetError::Call(it)))?.reserved;
    if let Some(warning) =
        reserved.warning(|it| databases.contains(&it)).filter(|_| !flags.has_filter())
    {
        warn(warning);
    }
    databases.retain(|number| consul.and_then(ConsulDatabase::reserved) != Some(*number));
    databases.into_iter().try_for_each(|it| reserved.check(it)).map_err(refused_database)?;
    Ok((counts, libraries.len() as u64, omitted.indexes, consul))
}

fn refused_database(problem: Problem) -> Error {
    Error::Command(match problem {
        Problem::Unsupported(what) => format!("{what}; --database selects the others").into(),
        other => other.to_string().into(),
    })
}

/// Warns of the `unmatched` patterns, and fails if the source has nothing to recover.
fn check_selection(
    flags: &RecoverFlags,
    has_match: bool,
    unmatched: &[&[u8]],
    skipped: u64,
) -> Result<(), Error> {
    if (flags.has_filter() || flags.functions) && !has_match && skipped == 0 {
        let what = "nothing in the source matches the selection; check --key, --database and \
                    --functions, or list the source with --dry-run --overwrite alone";
        return Err(Error::Command(what.into()));
    }
    unmatched.iter().for_each(|it| warn(format_args!("--key {} selects no key", Name(it))));
    if !has_match && unmatched.is_empty() {
        let what =
            "the source has no keys to recover; if it is an archive, choose an earlier point";
        return Err(Error::Command(what.into()));
    }
    Ok(())
}

/// Fails if the missing keys of a group exceed its free memory.
fn check_memory(target: &Target, lookups: &[Lookups]) -> Result<(), Error> {
    for memory in target.capacity().limited() {
        let free = memory.max.saturating_sub(memory.used);
        let needed = lookups[memory.position].missing_bytes;
        if needed > free {
            let (needed, free, place) = (Bytes(needed), Bytes(free), &memory.place);
            let what = format!(
                "the missing keys need about {needed}{place}, but only {free} of --memory-max are \
                 free; nothing was changed; raise it, or use --ignore-memory-max"
            );
            return Err(Error::Command(what.into()));
        }
    }
    Ok(())
}

/// Reports the selected data that is not recovered.
fn check_omissions(flags: &RecoverFlags, all: &mut Shared, extras: &Extras) -> Result<(), Error> {
    if all.expired > 0 {
        warn(format_args!("skipped {}", counted(all.expired, "expired key", "expired keys")));
    }
    if flags.selects_libraries() {
        all.check_libraries(flags.allow_partial)?;
    }
    let of_keys = Extras { leased: extras.leased, ..Extras::default() };
    let is_selection = flags.has_filter() || flags.functions;
    omissions::extras(flags.skip_unsupported, if is_selection { &of_keys } else { extras }, "")
}

pub(super) fn memory_bytes(name: &[u8], value: Value<'_>) -> u64 {
    let bytes = match value {
        Value::String(bytes) | Value::Collection(CollectionRef::Packed(_, bytes)) => bytes.len(),
        Value::Collection(CollectionRef::Large(large)) => large.heap_bytes(),
    };
    (KEY_OVERHEAD_BYTES + name.len() + bytes) as u64
}

/// Returns the name in the first line of a library, such as `#!lua name=NAME`.
fn library_name(code: &[u8]) -> String {
    let code = String::from_utf8_lossy(code);
    let mut options = code.lines().next().unwrap_or_default().split_whitespace();
    let name = options.find_map(|option| option.split_once('='));
    name.unwrap_or_default().1.trim_matches(['"', '\'']).to_owned()
}

fn store(flags: &RecoverFlags, source: &mut Source, mut target: Target) -> Result<Counts, Error> {
    let (mut progress, mut keys) = (Progress::new("recover", "keys"), 0);
    let stored = source.each_value(flags, &mut |exported| {
        match exported {
            Exported::Function(_) if !flags.selects_libraries() => return Ok(()),
            Exported::Function(_) => {}
            Exported::Key { .. } => keys += 1,
        }
        progress.at(keys, None);
        // The first pass has reported what is unsupported.
        put(flags, &mut target, &exported).map(drop)
    });
    let stored = stored.and_then(|_| {
        target
            .flush()
            .and_then(|()| target.check_evictions(flags.ignore_memory_max))
            .map_err(failed)
    });
    target.take_warnings().iter().for_each(warn);
    stored.map_err(|error| {
        let what = format!("{error}; some keys may be stored, and it is safe to recover again");
        Error::Command(what.into())
    })?;
    progress.end();
    Ok(target.counts())
}
