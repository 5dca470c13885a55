//! Copies the data of a Redis once, shard by shard.

mod activity;
mod scan;

use std::cell::Cell;
use std::fmt::Display;
use std::sync::Arc;

use kvorum_client::{CallOptions, Client};
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::limits::DATABASES;

use super::connection::Connection;
use super::export::follow::check_unfollowed;
use super::follow::ledger;
use super::indexes::{Indexes, UNREADABLE};
use super::psync::{self, Snapshot, Sync};
use super::switch::check_unswitched;
use super::topology::{Nodes, Shard, Topology};
use super::{Endpoint, Error, Options, default_if_refused};
use crate::Notify;
use crate::groups::{Groups, if_permitted};
use crate::target::{self, Capacity, Counts, Mode, Target};
use activity::Activity;
use kvorum_formats::{Bytes, Input, Record};

/// Copies all keys and functions. Returns their counts, and whether a scan may have missed writes.
/// `progress` receives the number of keys so far.
///
/// # Errors
/// Either side failed, or a key cannot be stored. The target then has a part of the data.
pub fn copy(
    source: &Endpoint,
    client: &Client,
    options: Options,
    notify: Notify<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<(Counts, bool), Error> {
    let is_dry_run = matches!(options.mode, Mode::DryRun { .. });
    let groups = if is_dry_run { Groups::of(client) } else { Groups::hold(client, notify) }?;
    let topology = survey(source, &groups, options)?;
    let mut target = prepare_target(source, &topology, &groups, options)?;
    let mut keys = 0;
    let mut copied = || {
        keys += 1;
        progress(keys);
    };
    let (skip, unsupported) = (skipper(options, notify), Cell::new(0_u64));
    let skips = |what: &dyn Display| {
        unsupported.update(|count| count + 1);
        // A dry run lists all unsupported data before it fails.
        skip(what) || is_dry_run.then(|| notify(&format!("cannot import: {what}"))).is_some()
    };
    // The target is kept until the source has proved to be readable.
    let mut must_flush = options.replaces && !is_dry_run;
    let mut begin = || match std::mem::take(&mut must_flush) {
        true => groups.clients().iter().try_for_each(flush),
        false => Ok(()),
    };
    let mut copier = Copier {
        source,
        client,
        groups: &groups,
        options,
        notify,
        target: &mut target,
        begin: &mut begin,
        copied: &mut copied,
        skips: &skips,
        shards: &topology.shards,
        before_scans: None,
        evicted: 0,
    };
    topology.shards.iter().try_for_each(|shard| copier.copy(shard))?;
    let has_changed = copier.has_changed()?;
    let evicted = copier.evicted;
    target.flush()?;
    let checked = target.check_evictions(options.ignores_memory_max);
    target.take_warnings().iter().for_each(|warning| notify(warning));
    checked?;
    // A key that has moved between two shards meanwhile may have been missed.
    Nodes::of(topology, source)?;
    check_source_evictions(evicted, options, notify)?;
    if unsupported.get() > 0 && !options.skips_unsupported {
        return Err(Error::unsupported(&"the source has data that cannot be imported"));
    }
    Ok((target.counts(), has_changed))
}

/// Copies the shards of a source, one at a time.
struct Copier<'a> {
    source: &'a Endpoint,
    client: &'a Client,
    groups: &'a Groups,
    options: Options,
    notify: Notify<'a>,
    target: &'a mut Target,
    /// Called before a shard's first write.
    begin: &'a mut dyn FnMut() -> Result<(), Error>,
    /// Called after each key.
    copied: &'a mut dyn FnMut(),
    /// Decides whether unsupported data is skipped.
    skips: &'a dyn Fn(&dyn Display) -> bool,
    shards: &'a [Shard],
    /// The activity of all shards before the first scan.
    before_scans: Option<Vec<Activity>>,
    /// The keys that the source has evicted during the scans.
    evicted: u64,
}

impl Copier<'_> {
    /// Copies a shard from a snapshot if that is permitted, and otherwise by a scan.
    fn copy(&mut self, shard: &Shard) -> Result<(), Error> {
        let mut connection = self.connect(shard)?;
        if !self.options.scans {
            // The source need not buffer the stream for this replica.
            connection.try_call(&["REPLCONF", "rdb-only", "1"])?;
            match psync::attach(&mut connection, None)? {
                Sync::Full(_) | Sync::Partial(_) => return self.load_snapshot(shard, connection),
                Sync::Forbidden(error) => (self.notify)(&error.to_string()),
            }
        }
        self.scan(shard, &mut connection)
    }

    fn connect(&self, shard: &Shard) -> Result<Connection, Error> {
        self.source.connect(&shard.address, &Arc::default())
    }

    fn activity(&self) -> Result<Vec<Activity>, Error> {
        self.shards.iter().map(|shard| Activity::of(&mut self.connect(shard)?)).collect()
    }

    /// Returns whether any shard has taken writes since the first scan began.
    fn has_changed(&self) -> Result<bool, Error> {
        let Some(before) = &self.before_scans else { return Ok(false) };
        Ok(self.activity()?.iter().zip(before).any(|(now, before)| now.has_writes_since(before)))
    }

    fn load_snapshot(&mut self, shard: &Shard, connection: Connection) -> Result<(), Error> {
        let Copier { client, groups, options, notify, skips, .. } = *self;
        let mut input = Input::new(connection);
        let snapshot = Snapshot::begin(&mut input, shard)?;
        (self.begin)()?;
        let loaded = snapshot.load(&mut input, shard, self.target, self.copied, skips)?;
        let indexes = loaded.indexes(|| self.connect(shard), groups, notify, skips)?;
        indexes.store(client, options.mode, notify)?;
        Ok(())
    }

    fn scan(&mut self, shard: &Shard, connection: &mut Connection) -> Result<(), Error> {
        let Copier { client, groups, options, notify, skips, .. } = *self;
        if self.before_scans.is_none() {
            self.before_scans = Some(self.activity()?);
            notify(
                "copying with SCAN and DUMP: this is not a point-in-time snapshot, and misses \
                 writes made meanwhile; stop the source's writers first, and run kvorum verify",
            );
        }
        let before = connection.info_number("stats", "evicted_keys")?;
        let ignores = options.ignores_memory_max;
        scan::scan_and_dump(connection, self.target, ignores, self.begin, self.copied, skips)?;
        (self.begin)()?;
        copy_functions(connection, shard, self.target, notify, skips)?;
        let indexes = scan_indexes(connection, shard, notify, skips)?.supported(groups, skips)?;
        indexes.store(client, options.mode, notify)?;
        match before.zip(connection.info_number("stats", "evicted_keys")?) {
            Some((before, after)) => {
                self.evicted = after.saturating_sub(before).saturating_add(self.evicted);
            }
            None => notify(&format!("cannot check whether {shard} has evicted keys; grant +info")),
        }
        Ok(())
    }
}

/// Connects to the target, and checks that the copy may write to it.
fn prepare_target(
    source: &Endpoint,
    topology: &Topology,
    groups: &Groups,
    options: Options,
) -> Result<Target, Error> {
    let mut target = Target::connect(groups.clone())?.with_mode(options.mode);
    if options.replaces {
        check_unfollowed(groups)?;
    } else {
        target.check_writable()?;
    }
    let overwrites =
        matches!(options.mode, Mode::Overwrite | Mode::DryRun { keeps_existing: false });
    // The user may lack the permission to count the keys.
    if overwrites && !matches!(target.keys(), Ok(0)) {
        topology.shards.iter().try_for_each(|shard| check_unswitched(source, shard, false))?;
    }
    if matches!(options.mode, Mode::DryRun { .. }) || options.skips_unsupported {
        target.rehearse(options.replaces)?;
    }
    Ok(target)
}

/// Fails if the source has evicted keys during a scan, or only warns with `--ignore-memory-max`.
fn check_source_evictions(evicted: u64, options: Options, notify: Notify<'_>) -> Result<(), Error> {
    if evicted > 0 {
        let what = format!(
            "the source evicted {evicted} keys during the copy, so they may be missing on both \
             sides; raise its maxmemory and import again"
        );
        if !options.ignores_memory_max {
            return Err(Error::fatal(format!("{what}, or pass --ignore-memory-max")));
        }
        notify(&what);
    }
    Ok(())
}

/// Returns the shards of the source. Checks that it is not the target, and that its data fits
/// there.
pub(super) fn survey(
    source: &Endpoint,
    groups: &Groups,
    options: Options,
) -> Result<Topology, Error> {
    let (mut nodes, mut needed) = (Nodes::connect(source)?, 0_u64);
    let identities = identities(groups)?;
    for connection in &mut nodes.connections {
        check_identity(connection, &identities, options)?;
        let used = connection.info_number("memory", "used_memory_dataset")?;
        needed = needed.saturating_add(used.unwrap_or(0));
    }
    if !options.skips_unsupported && !matches!(options.mode, Mode::DryRun { .. }) {
        let indexes = Indexes::of_redis(&mut nodes.connections[0], &[])?.unwrap_or_default();
        indexes.supported(groups, &|_| false)?;
    }
    for memory in Capacity::of(groups)?.limited() {
        if memory.share(needed) > memory.max && !options.ignores_memory_max {
            let (needed, max, place) =
                (Bytes(memory.share(needed)), Bytes(memory.max), &memory.place);
            return Err(Error::fatal(format!(
                "the source's data takes {needed}{place}, which may not fit in --memory-max of \
                 {max}; nothing was changed; raise the limit, or pass --ignore-memory-max"
            )));
        }
    }
    Ok(nodes.topology)
}

/// Returns the target's cluster ids, as in `INFO`, and the client addresses of its members.
pub(super) fn identities(groups: &Groups) -> Result<Vec<String>, kvorum_client::Error> {
    let hex = |id: u64| format!("{id:016x}");
    let Some(map) = groups.map() else {
        let line = groups.clients()[0].members()?;
        let addresses = line.members.members().iter().map(|member| member.client.clone());
        return Ok(addresses.chain(line.cluster.map(|id| hex(id.0))).collect());
    };
    let addresses = map.groups.iter().flat_map(|it| &it.members).map(|it| it.client.clone());
    Ok(addresses.chain(map.groups.iter().map(|group| hex(group.cluster))).collect())
}

/// Fails if a node of the source has one of the `target`'s identities, or if that cannot be
/// excluded and the target is to be flushed.
fn check_identity(node: &mut Connection, target: &[String], options: Options) -> Result<(), Error> {
    let id = node.info_text("kvorum", "cluster_id")?;
    let cause = if target.contains(id.as_ref().unwrap_or(&node.address)) {
        "is the target itself; check --from and --servers"
    } else if id.is_none() && options.replaces && node.has_command("LEASE")? {
        // Only kvorum has this command, and the probe needs no permission.
        "is a kvorum that refuses INFO, so it may be the target that --replace would flush; grant \
         +info"
    } else {
        return Ok(());
    };
    Err(Error::fatal(format!("{} {cause}", node.address)))
}

/// Returns a function that decides whether unsupported data is skipped, and then reports it.
pub(super) fn skipper(options: Options, notify: Notify<'_>) -> impl Fn(&dyn Display) -> bool {
    move |what| options.skips_unsupported.then(|| notify(&format!("skipped: {what}"))).is_some()
}

/// Deletes a group's keys, functions and indexes. A followed import cannot resume after it.
fn flush(client: &Client) -> Result<(), Error> {
    let indexes = Indexes::of_kvorum_if_permitted(client)?;
    if !default_if_refused(ledger::recorded(client))?.is_empty() {
        client.with(CallOptions::default()).command(&["IMPORT", "END"])?;
    }
    let mut writes = TransactionBuilder::default();
    for words in indexes.iter().flat_map(|it| it.changes_to(&Indexes::default())) {
        writes.call(0, words.iter().map(Vec::as_slice));
    }
    for words in target::flush_commands(client)? {
        writes.call(0, words.iter().copied());
    }
    if writes.calls() > 0 {
        client.with(CallOptions::default()).write_all(&writes)?;
    }
    if indexes.is_none() {
        // A store without keys can still have indexes.
        if_permitted(client.with(CallOptions::default()).command(&["FLUSHALL"]))?;
    }
    Ok(())
}

fn copy_functions(
    connection: &mut Connection,
    shard: &Shard,
    target: &mut Target,
    notify: Notify<'_>,
    skips: &dyn Fn(&dyn Display) -> bool,
) -> Result<(), Error> {
    if !shard.has_functions {
        return Ok(());
    }
    let Some(libraries) = connection.libraries()? else {
        let what = format!(
            "{shard} refused FUNCTION LIST, so its functions are not copied; grant +function|list"
        );
        let count = connection.info_number("memory", "number_of_libraries")?;
        return report_unreadable(&what, count, notify, skips);
    };
    libraries.into_iter().try_for_each(|(_, code)| {
        match target.record(Record::Function { offset: 0, code }) {
            Err(error) if !error.is_unsupported() => Err(error.into()),
            Err(error) if !skips(&error) => Err(Error::unsupported(&error)),
            _ => Ok(()),
        }
    })
}

/// Returns the search indexes of a source that sends no snapshot.
fn scan_indexes(
    node: &mut Connection,
    shard: &Shard,
    notify: Notify<'_>,
    skips: &dyn Fn(&dyn Display) -> bool,
) -> Result<Indexes, Error> {
    if shard.has_functions {
        if let Some(indexes) = Indexes::of_redis(node, &[])? {
            indexes.check_hidden(node, false, notify, skips)?;
            return Ok(indexes);
        }
        let count = node.info_number("modules", "search_number_of_indexes")?;
        report_unreadable(&format!("{UNREADABLE}, so none is copied"), count, notify, skips)?;
    }
    Ok(Indexes::default())
}

/// Reports definitions that the user may not read. They are unsupported data if `INFO` counts any.
fn report_unreadable(
    what: &str,
    count: Option<u64>,
    notify: Notify<'_>,
    skips: &dyn Fn(&dyn Display) -> bool,
) -> Result<(), Error> {
    match count {
        None => notify(what),
        Some(1..) if !skips(&what) => return Err(Error::unsupported(&what)),
        Some(_) => {}
    }
    Ok(())
}

/// Returns the number of a database if kvorum has it.
pub(super) fn check_database(number: u32) -> Result<u8, Error> {
    u8::try_from(number).ok().filter(|database| *database < DATABASES).ok_or_else(|| {
        Error::fatal(format!(
            "the source uses database {number}, but kvorum has only {DATABASES}; move its keys to \
             a lower database"
        ))
    })
}
