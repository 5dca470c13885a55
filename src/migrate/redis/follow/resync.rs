//! A full copy of one shard.
//!
//! If possible, the snapshot overwrites the earlier copy, and the keys that it lacks are removed at
//! the end. The target thus keeps serving the earlier copy meanwhile, and after an interruption.

use kvorum_client::{CallOptions, Client, Quorum, Value};
use kvorum_protocol::command::{Call, TransactionBuilder};
use kvorum_protocol::limits::DATABASES;

use super::Context;
use super::ledger::{Ledger, State};
use crate::groups::Groups;
use crate::redis::connection::{Library, libraries};
use crate::redis::copy::skipper;
use crate::redis::psync::{Loaded, Offset, Snapshot};
use crate::redis::topology::Shard;
use crate::redis::verify::scan_target;
use crate::redis::{Error, Indexes, Words, default_if_refused, words};
use crate::target::{Capacity, Target};
use kvorum_formats::Input;

/// A full copy that the source has announced.
pub(super) struct Resync {
    /// The replication id of the snapshot.
    id: String,
    /// The number of keys in each database of the target, in all slots.
    sizes: Vec<u64>,
    /// A version of the target between the earlier copy and this one. `None` if the earlier copy is
    /// deleted first.
    version: Option<i64>,
}

impl Resync {
    /// Decides how to copy. Fails if the source seems to have lost its data.
    pub(super) fn plan(
        context: &Context<'_>,
        shard: &Shard,
        ledger: &Ledger<'_>,
        offset: &Offset,
    ) -> Result<Resync, Error> {
        let (client, state) = (context.client, ledger.state());
        let sizes = ledger.retry(|| sizes(client))?;
        let mut resync = Resync { id: offset.id.clone(), sizes, version: None };
        let total: u64 = resync.sizes.iter().sum();
        if total == 0 || context.options.replaces && state == Some(State::Waiting) {
            return Ok(resync);
        }
        let mut node = context.source.connect(&shard.address, &context.halt)?;
        let theirs = node.info("keyspace")?.map(|info| info.keys());
        let ours_max = theirs.unwrap_or(0).saturating_mul(2);
        if total > ours_max && !state.is_some_and(|state| state.is_of(&offset.id)) {
            let ours =
                if shard.slots.is_all() { total } else { ledger.retry(|| count(client, shard))? };
            if ours > ours_max {
                return Err(lost_data(shard, theirs, ours));
            }
        }
        let needed = node.info_number("memory", "used_memory_dataset")?.unwrap_or(u64::MAX);
        let capacity = ledger.retry(|| Ok(Capacity::of(&Groups::one(client))?))?;
        if capacity.limited().iter().all(|it| it.used.saturating_add(needed) <= it.max) {
            resync.version = ledger.retry(|| version(client))?;
        }
        Ok(resync)
    }

    pub(super) fn overwrites(&self) -> bool {
        self.version.is_some()
    }

    /// Stores the snapshot. Returns the database that the stream after it has selected.
    pub(super) fn run(
        self,
        context: &Context<'_>,
        shard: &Shard,
        ledger: &mut Ledger<'_>,
        input: &mut Input<'_>,
        target: &mut Target,
        copied: &mut dyn FnMut(),
    ) -> Result<u32, Error> {
        let snapshot = Snapshot::begin(input, shard)?;
        let earlier = match shard.has_functions {
            true => ledger.retry(|| functions(context.client))?,
            false => Vec::new(),
        };
        // A database that looks empty can still hold expired keys. FLUSHSLOTS removes them without
        // the permission for FLUSHDB.
        let slots = &shard.slots;
        let clear = |size: &u64| match (size, self.overwrites()) {
            (0, _) => Some(slots.import_command(&["FLUSHSLOTS"])),
            (_, true) => None,
            (_, false) => slots.flush_command(),
        };
        let reserved = target.reserved().number();
        let sizes = (0..).zip(&self.sizes).filter(|(database, _)| Some(*database) != reserved);
        let clears = sizes.filter_map(|(database, size)| Some((database, clear(size)?)));
        let flushes = !self.overwrites() && !earlier.is_empty();
        self.commit(ledger, clears.chain(flushes.then(|| (0, words(&[b"FUNCTION", b"FLUSH"])))))?;
        ledger.guard(target)?;
        let skips = skipper(context.options, context.notify);
        let Some(version) = self.version else {
            let loaded = snapshot.load(input, shard, target, copied, &skips)?;
            return self.copy_indexes(context, shard, ledger, &loaded).map(|()| loaded.database);
        };

        // A function may have moved to another library, so the outdated ones must be deleted first.
        let mut codes = Vec::new();
        let loaded = snapshot.load_with(input, shard, target, copied, &skips, &mut |code| {
            codes.push(code.to_vec());
            false
        })?;
        let prune = slots.import_command(&["PRUNE", &version.to_string()]);
        let prunes = (0..).zip(&self.sizes).filter(|it| *it.1 > 0).map(|it| (it.0, prune.clone()));
        let outdated = earlier.iter().filter(|(_, code)| !codes.contains(code));
        let deletions = outdated.map(|(name, _)| (0, words(&[b"FUNCTION", b"DELETE", name])));
        self.commit(ledger, prunes.chain(deletions))?;
        ledger.guard(target)?;
        codes.iter().try_for_each(|code| target.function(0, code))?;
        target.flush()?;
        self.copy_indexes(context, shard, ledger, &loaded).map(|()| loaded.database)
    }

    fn copy_indexes(
        &self,
        context: &Context<'_>,
        shard: &Shard,
        ledger: &mut Ledger<'_>,
        loaded: &Loaded,
    ) -> Result<(), Error> {
        if !shard.has_functions {
            return Ok(());
        }
        let &Context { client, notify, options, .. } = context;
        let connect = || context.source.connect(&shard.address, &context.halt);
        let theirs =
            loaded.indexes(connect, &Groups::one(client), notify, &skipper(options, notify))?;
        let changes = ledger.retry(|| Indexes::of_kvorum(client))?.changes_to(&theirs);
        self.commit(ledger, changes.into_iter().map(|words| (0, words)))
    }

    /// Applies commands in their databases, and records that the copy is incomplete.
    fn commit(
        &self,
        ledger: &mut Ledger<'_>,
        commands: impl Iterator<Item = (u8, Words)>,
    ) -> Result<(), Error> {
        let encode = |(database, words): (u8, Words)| {
            let mut call = Vec::new();
            Call::encode(database, words.iter().map(Vec::as_slice), &mut call);
            call
        };
        let encoded: Vec<_> = commands.map(encode).collect();
        let calls: Vec<_> = encoded.iter().map(|call| Call::written(call)).collect();
        ledger.commit(&calls, State::Incomplete(Some(self.id.clone())))
    }
}

fn lost_data(shard: &Shard, theirs: Option<u64>, ours: u64) -> Error {
    let theirs = theirs.map_or("refuses INFO".into(), |keys| format!("has only {keys} keys"));
    Error::fatal(format!(
        "{shard} has a new replication ID and {theirs}, so it may have lost its data; kvorum keeps \
         the {ours} keys that it has copied; run kvorum import --finish to use them, or import \
         again with --replace to delete them"
    ))
}

fn sizes(client: &Client) -> Result<Vec<u64>, Error> {
    let mut reads = TransactionBuilder::default();
    (0..DATABASES).for_each(|database| reads.call(database, [&b"DBSIZE"[..]].into_iter()));
    let replies = client.with(CallOptions::default()).read_each(&reads)?;
    let size = |reply: &Value| reply.as_integer().map(i64::unsigned_abs);
    replies.iter().map(size).collect::<Option<_>>().ok_or(Error::fatal("kvorum refused DBSIZE"))
}

/// Counts the target's keys in the slots of a shard.
fn count(client: &Client, shard: &Shard) -> Result<u64, Error> {
    let mut count = 0;
    for database in 0..DATABASES {
        let mut cursor = Some("0".to_owned());
        while let Some(at) = cursor {
            let keys;
            (cursor, keys) = scan_target(client, database, &at)?;
            count += keys.iter().filter(|key| shard.slots.has_key(key)).count() as u64;
        }
    }
    Ok(count)
}

/// Returns the target's current version, or `None` below cluster version 9.
fn version(client: &Client) -> Result<Option<i64>, Error> {
    let calls =
        client.with(CallOptions { read_quorum: Some(Quorum::Majority), ..CallOptions::default() });
    let reply = calls.command(&["IMPORT", "VERSION"]).map_err(Error::from);
    default_if_refused(reply.map(|it| it.as_integer()))
}

fn functions(client: &Client) -> Result<Vec<Library>, Error> {
    let list = client.with(CallOptions::default()).command(&["FUNCTION", "LIST", "WITHCODE"])?;
    Ok(libraries(&list).unwrap_or_default())
}
