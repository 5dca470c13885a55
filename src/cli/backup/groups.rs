//! Backs up all groups of a sharded store into one file.
//!
//! Each snapshot is taken after the backup has begun, so it has all earlier writes to the slots
//! that its group owns in it. The backup is therefore complete if the snapshots together own each
//! slot exactly once, which is checked in the file. Holding the moves only makes that likely: a
//! hold that lapses, or that the user may not request, costs another attempt and never data.

use std::thread;

use kvorum_client::{Client, Connection, Reply, Value};
use kvorum_migrate::groups::Groups;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Group, Map, Message as _};
use kvorum_protocol::{ErrorCode, Read, Request};
use kvorum_storage::snapshot::{SnapshotError, Verified, encode_table};

use super::{ATTEMPTS_MAX, BackupError, Source, first_of_servers, refusal, verify_file};
use crate::Error;
use crate::backup::partial::PartialFile;
use crate::output::warn;
use crate::server_error::ServerError;
use crate::servers::{ClientError, ClientFlags};

/// Downloads and verifies a snapshot of each group.
pub(super) fn fetch(
    flags: &ClientFlags,
    file: &mut PartialFile,
    what: &'static str,
) -> Result<Vec<Verified>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let (held, map) = hold(flags)?;
        file.truncate(0)?;
        download(flags, &flags.client()?, &map, file, what)?;
        drop(held);
        match verify_file(file.partial_path()) {
            Err(SnapshotError::Ownership { group, .. }) => {
                warn(format_args!("the slots of group {group} changed between the snapshots"));
            }
            verified => return Ok(verified?),
        }
    }
    Err(BackupError::Moving.into())
}

/// Holds the moves until the first result is dropped, and returns the root's map.
pub(crate) fn hold(flags: &ClientFlags) -> Result<(Groups, Map), Error> {
    let groups = Groups::hold(&flags.client()?, &|line| warn(line)).map_err(ClientError::Call)?;
    let map = groups.map().cloned().ok_or(BackupError::Moving)?;
    Ok((groups, map))
}

fn download(
    flags: &ClientFlags,
    client: &Client,
    map: &Map,
    file: &mut PartialFile,
    what: &'static str,
) -> Result<(), BackupError> {
    let (sources, groups) = (open_all(flags, client, map)?, &map.groups);
    let mut table: Vec<_> = groups.iter().map(|group| (group.number, 0)).collect();
    file.write(&encode_table(&table))?;
    for ((group, source), (_, bytes)) in groups.iter().zip(sources).zip(&mut table) {
        *bytes = source.append_to(file, what, || open(flags, client, map.store, group))?;
    }
    file.overwrite_start(&encode_table(&table))
}

/// Makes all groups take their snapshots at once, so that these are close in time.
pub(super) fn open_all(
    flags: &ClientFlags,
    client: &Client,
    map: &Map,
) -> Result<Vec<Source>, BackupError> {
    thread::scope(|scope| {
        let start = |group| scope.spawn(move || open(flags, client, map.store, group));
        let taking = Vec::from_iter(map.groups.iter().map(start));
        taking.into_iter().map(|it| it.join().expect("a panic aborts the process")).collect()
    })
}

/// Takes a snapshot at one member of a group.
pub(super) fn open(
    flags: &ClientFlags,
    client: &Client,
    store: u64,
    group: &Group,
) -> Result<Source, BackupError> {
    let open_at =
        |group: &Group| first_of_group(flags, store, group, |it, _| Source::new(it, flags));
    // Holding the slots does not hold the members, which may all move to other machines.
    open_at(group).or_else(|error| {
        let map = client.shard_map().ok().flatten().unwrap_or_default();
        map.group(group.number).filter(|it| it.members != group.members).map_or(Err(error), open_at)
    })
}

/// Like [`first_of_servers`], for the members of a group in a store. `begin` also gets the member's
/// map, and its connection is aware of slots.
pub(crate) fn first_of_group<T>(
    flags: &ClientFlags,
    store: u64,
    group: &Group,
    begin: impl Fn(Connection, Map) -> Result<T, ServerError>,
) -> Result<T, BackupError> {
    let mut members: Vec<_> = group.members.iter().collect();
    members.sort_by_key(|member| !member.is_reachable);
    let servers: Vec<_> = members.iter().map(|member| member.client.clone()).collect();
    let begun = first_of_servers(flags, &servers, |mut connection| {
        let map = decode_map(ask(&mut connection, flags, "MAP")?)?;
        let map = map.filter(|map| (map.store, map.own) == (store, group.number));
        let map = map.ok_or_else(|| {
            ServerError::other("another cluster responds at this address; check the node's --data")
        })?;
        let reply = ask(&mut connection, flags, "AWARE")?;
        refusal(reply, |reply| matches!(reply, Reply::Value { .. } | Reply::Ok).then_some(()))?;
        begin(connection, map)
    });
    begun.map_err(|error| match error {
        BackupError::Servers(errors) => BackupError::Group { number: group.number, errors },
        error => error,
    })
}

/// Returns a server's map if its store has several groups.
pub(crate) fn map_of_groups(
    connection: &mut Connection,
    flags: &ClientFlags,
) -> Result<Option<Map>, ServerError> {
    let map = match ask(connection, flags, "MAP")? {
        // The cluster version may lack sharding, or the user the permission.
        Reply::Error { code: ErrorCode::BadRequest | ErrorCode::Denied, .. } => None,
        reply => decode_map(reply)?,
    };
    Ok(map.filter(|map| map.groups.len() > 1))
}

/// Decodes the reply to `SHARD MAP`. A cluster that is not sharded has no map.
fn decode_map(reply: Reply) -> Result<Option<Map>, ServerError> {
    let value = refusal(reply, |reply| match reply {
        Reply::Value { value, .. } => Value::decode(value),
        _ => None,
    })?;
    let Value::Bytes(map) = value else { return Ok(None) };
    let map = Map::decode(&map[..]).ok().filter(Map::is_valid);
    map.map(Some).ok_or_else(|| ServerError::other("the slot map is invalid"))
}

fn ask(
    connection: &mut Connection,
    flags: &ClientFlags,
    command: &str,
) -> Result<Reply, ServerError> {
    let mut call = Vec::new();
    Call::encode(0, [&b"SHARD"[..], command.as_bytes()].into_iter(), &mut call);
    let request = Request::Read(Read::Call(Call::written(&call)));
    Ok(connection.call(RequestHead::default(), &request, flags.deadline())?)
}
