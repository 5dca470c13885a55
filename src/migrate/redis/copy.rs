//! Copies the data of a Redis once, shard by shard.

use std::fmt::Display;
use std::sync::Arc;

use kvorum_client::{CallOptions, Client, Value};
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::limits::DATABASES;

use super::connection::{Connection, unix_time_ms};
use super::psync::{self, Snapshot, Sync};
use super::topology::{Nodes, Shard, Topology};
use super::{Endpoint, Error, Notify, Options, quoted};
use crate::files::{Bytes, Input};
use crate::groups::Groups;
use crate::target::{self, Capacity, Target};

/// Copies all keys and functions, and returns the number of keys. `progress` receives that number
/// so far.
///
/// # Errors
/// Either side failed, or a key cannot be stored. The target then has a part of the data.
pub fn copy(
    source: &Endpoint,
    client: &Client,
    options: Options,
    notify: Notify<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<u64, Error> {
    let groups = Groups::hold(client, notify)?;
    let topology = survey(source, &groups, options)?;
    let (mut target, mut keys, mut has_scanned) = (Target::connect(groups.clone())?, 0, false);
    let mut copied = || {
        keys += 1;
        progress(keys);
    };
    let skips = skipper(options, notify);
    // The target is kept until the source has proved to be readable.
    let mut must_flush = options.replaces;
    let mut begin = || match std::mem::take(&mut must_flush) {
        true => groups.clients().iter().try_for_each(flush),
        false => Ok(()),
    };
    for shard in &topology.shards {
        let mut connection = source.connect(&shard.address, &Arc::default())?;
        if !options.scans {
            // The source need not buffer the stream for this replica.
            connection.try_call(&["REPLCONF", "rdb-only", "1"])?;
            match psync::attach(&mut connection, None)? {
                Sync::Full(_) | Sync::Partial(_) => {
                    let mut input = Input::new(connection);
                    let snapshot = Snapshot::begin(&mut input, shard)?;
                    begin()?;
                    snapshot.load(&mut input, shard, &mut target, &mut copied, &skips)?;
                    continue;
                }
                Sync::Forbidden(error) => notify(&error.to_string()),
            }
        }
        if !std::mem::replace(&mut has_scanned, true) {
            notify(
                "copying with SCAN and DUMP: this is not a point-in-time snapshot, and misses \
                 writes made meanwhile; stop the source's writers first, and run kvorum verify",
            );
        }
        // Fail before the target is flushed if a command is forbidden.
        if let Some(key) = connection.scan(&mut Some("0".into()))?.first()
            && let Value::Error(text) = connection.call(&[&b"DUMP"[..], key])?
        {
            return Err(connection.refusal("DUMP", &text));
        }
        begin()?;
        copy_functions(&mut connection, shard, &mut target, notify)?;
        scan_and_dump(&mut connection, &mut target, &mut copied, &skips)?;
    }
    target.flush()?;
    let checked = target.check_evictions(options.ignores_memory_max);
    target.take_warnings().iter().for_each(|warning| notify(warning));
    checked?;
    // A key that has moved between two shards meanwhile may have been missed.
    Nodes::of(topology, source)?;
    Ok(keys)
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
fn identities(groups: &Groups) -> Result<Vec<String>, Error> {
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

fn flush(client: &Client) -> Result<(), Error> {
    let mut writes = TransactionBuilder::default();
    writes.call(0, [&b"FLUSHALL"[..]].into_iter());
    writes.call(0, [&b"FUNCTION"[..], b"FLUSH"].into_iter());
    Ok(client.with(CallOptions::default()).write_all(&writes)?)
}

fn copy_functions(
    connection: &mut Connection,
    shard: &Shard,
    target: &mut Target,
    notify: Notify<'_>,
) -> Result<(), Error> {
    if !shard.has_functions {
        return Ok(());
    }
    let Some(libraries) = connection.libraries()? else {
        notify(&format!("{shard} refused FUNCTION LIST, so its functions are not copied"));
        return Ok(());
    };
    Ok(libraries.iter().try_for_each(|(_, code)| target.function(0, code))?)
}

fn scan_and_dump(
    connection: &mut Connection,
    target: &mut Target,
    copied: &mut dyn FnMut(),
    skips: &dyn Fn(&dyn Display) -> bool,
) -> Result<(), Error> {
    let is_absolute = connection.has_command("PEXPIRETIME")?;
    let expiry = if is_absolute { "PEXPIRETIME" } else { "PTTL" };
    for number in connection.databases()? {
        let database = match check_database(number) {
            Err(error) if skips(&error) => continue,
            database => database?,
        };
        let mut cursor = connection.select(number)?.then(|| "0".to_owned());
        while cursor.is_some() {
            let keys = connection.scan(&mut cursor)?;
            for key in &keys {
                connection.queue(&[&b"DUMP"[..], key]);
                connection.queue(&[expiry.as_bytes(), key]);
            }
            connection.flush()?;
            let start = if is_absolute { 0 } else { unix_time_ms() };
            for key in &keys {
                match (connection.reply()?, connection.reply()?) {
                    (Value::Error(text), _) | (_, Value::Error(text)) => {
                        let command = format!("DUMP or {expiry} of {}", quoted(key));
                        return Err(connection.refusal(&command, &text));
                    }
                    // The key has been deleted since the scan.
                    (Value::Null, _) | (_, Value::Integer(-2)) => {}
                    (Value::Bytes(payload), Value::Integer(time)) => {
                        let expires_at =
                            u64::try_from(time).ok().map(|it| it.saturating_add(start));
                        match target.restore(database, key, expires_at, &payload) {
                            Err(target::Error::File(it)) if it.is_unsupported() && skips(&it) => {}
                            stored => stored.map(|()| copied())?,
                        }
                    }
                    _ => return Err(connection.unexpected("DUMP")),
                }
            }
        }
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
