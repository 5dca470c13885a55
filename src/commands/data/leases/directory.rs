//! Commands that find leases and locks: `LEASE LIST`, `LEASE OF` and `LOCKS`.
//!
//! They read indexes whose order differs between nodes, so they do not run in a log entry. The work
//! of one call is bounded, however many leases, keys and waiters exist.

use std::ops::Bound;

use kvorum_protocol::cluster_version::ETCD;
use kvorum_protocol::limits::{LOCK_VALUE_BYTES_MAX, PAGE_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply, Version};
use kvorum_protocol::types::LogIndex;

use super::{FAMILY, id};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, Lease, LeaseDirectory, LeaseOwner, Permissions, Target};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Reach, Role};
use crate::spec::{About, CommandSpec, Handler, KEY, Kind, argument, optional, row, token};
use crate::words::is;

/// The most leases or locks that one call examines.
const PAGE_MAX: usize = 128;

/// The most keys reported for a lease, and the most waiters for a lock.
const SAMPLE_MAX: usize = 8;

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::NoScript],
    categories: &["@read", "@slow"],
    since: "8.4.0",
    cluster_version: ETCD,
    ..FAMILY
};

pub(super) const LIST: CommandSpec =
    row("lease|list", -2, Handler::Read(|args, keys, reply| list(None, args, keys, reply)), READ)
        .summary("Returns the leases that the user may inspect, page by page.")
        .reach(Reach::Also(Target::AllKeys))
        .role(Role::ListsLeases)
        .arguments(&[optional(token("AFTER", "id", Kind::Integer))]);

pub(super) const OF: CommandSpec = row("lease|of", 3, Handler::Read(lease_of), READ)
    .summary("Returns the lease of a key and whether the key is its lock, or null.")
    .key_specs(&[KeySpec::one(2, KeyUse::Inspect)])
    .arguments(&[KEY]);

pub(crate) const ROWS: &[CommandSpec] = &[row("locks", -2, Handler::Read(locks), READ)
    .summary("Returns the locks that begin with a prefix, with their holders and waiters.")
    .reach(Reach::Also(Target::AllKeys))
    .flags(&[Flag::ReadOnly, Flag::NoScript, Flag::KeyPrefix])
    .arguments(&[argument("prefix", Kind::String), optional(token("AFTER", "key", Kind::String))])];

fn directory(keys: &dyn Keyspace) -> Result<Box<dyn LeaseDirectory + '_>, CommandError<'static>> {
    keys.lease_directory().ok_or(CommandError::Words(
        "ERR this command cannot run in a transaction that writes; send it separately",
    ))
}

/// Parses the optional `AFTER word` that starts at argument 2.
fn after(args: Arguments<'_>) -> Result<Option<&[u8]>, CommandError<'static>> {
    match args.len() {
        2 => Ok(None),
        4 if is(args.get(2), "AFTER") => Ok(Some(args.get(3))),
        _ => Err(CommandError::Syntax),
    }
}

fn lease_of(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (directory, key) = (directory(keys)?, args.get(2));
    match directory.lease_of(key) {
        Some(id) => {
            reply.array(2);
            reply.unsigned(id.0);
            reply.unsigned(u64::from(directory.holder(key) == Some(id)));
        }
        None => reply.null(),
    }
    Ok(())
}

/// Replies with the id after which the next page starts (0 at the end), and the leases. `sender` is
/// the user's name and permissions, or `None` for an unrestricted `default` user.
pub(crate) fn list(
    sender: Option<(&[u8], &dyn Permissions)>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let directory = directory(keys)?;
    let mut last = after(args)?.map(id).transpose()?.unwrap_or_default();
    let only_owner = sender.filter(|(_, user)| !user.is_administrator());
    let only_owner = only_owner.map(|(name, _)| LeaseOwner::User(name));
    let (mut page, mut count) = (Vec::new(), 0);
    for _ in 0..PAGE_MAX {
        let next = directory.next_lease(last).filter(|_| page.len() < PAGE_BYTES_MAX);
        let Some(id) = next else { break };
        last = id;
        let is_visible = only_owner.is_none() || only_owner == keys.lease_owner(id);
        let Some(lease) = is_visible.then(|| keys.lease(id)).flatten() else { continue };
        let mut sample = directory.some_keys(id, SAMPLE_MAX);
        sample
            .retain(|(database, key)| sender.is_none_or(|(_, user)| user.may_read(*database, key)));
        sample.sort_unstable();
        count += 1;
        let page = &mut Reply::new(&mut page, Version::Resp3);
        put_lease(keys, id, &lease, page);
        page.bulk(b"some-keys");
        page.array(sample.len());
        for (database, key) in sample {
            page.array(2);
            page.unsigned(u64::from(database));
            page.bulk(key);
        }
    }
    reply.array(2);
    reply.unsigned(directory.next_lease(last).map_or(0, |_| last.0));
    reply.printed_array(count, &[&page]);
    Ok(())
}

/// Replies with whether more locks follow, and the locks in key order.
fn locks(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let (directory, prefix) = (directory(keys)?, args.get(1));
    let next = |from| directory.next_lock(from).filter(|key| key.starts_with(prefix));
    let start = after(args)?.filter(|after| *after >= prefix);
    let mut lock = next(start.map_or(Bound::Included(prefix), Bound::Excluded));
    let (mut page, mut count) = (Vec::new(), 0);
    while let Some(key) = lock.filter(|_| count < PAGE_MAX && page.len() < PAGE_BYTES_MAX) {
        put_lock(keys, &*directory, key, &mut Reply::new(&mut page, Version::Resp3));
        count += 1;
        lock = next(Bound::Excluded(key));
    }
    reply.array(2);
    reply.unsigned(u64::from(lock.is_some()));
    reply.printed_array(count, &[&page]);
    Ok(())
}

fn put_lock(keys: &dyn Keyspace, directory: &dyn LeaseDirectory, key: &[u8], out: &mut Reply<'_>) {
    let put = |lease: Option<(LogIndex, &[u8])>, out: &mut Reply<'_>| {
        let Some(((id, value), lease)) = lease.zip(lease.and_then(|(id, _)| keys.lease(id))) else {
            return out.null();
        };
        put_lease(keys, id, &lease, out);
        out.bulk(b"value");
        // Any write can make the value of a held lock longer.
        out.bulk(&value[..value.len().min(LOCK_VALUE_BYTES_MAX)]);
    };
    let value = keys.find(key).and_then(|found| found.value.as_string()).unwrap_or_default();
    let (waiting, waiters) = directory.waiters(key, SAMPLE_MAX);
    out.map(4);
    out.bulk(b"key");
    out.bulk(key);
    out.bulk(b"holder");
    put(directory.holder(key).map(|id| (id, value)), out);
    out.bulk(b"waiting");
    out.unsigned(waiting as u64);
    out.bulk(b"waiters");
    out.array(waiters.len());
    waiters.into_iter().for_each(|waiter| put(Some(waiter), out));
}

/// Starts the map that describes a lease. The caller appends its last field.
fn put_lease(keys: &dyn Keyspace, id: LogIndex, lease: &Lease<'_>, out: &mut Reply<'_>) {
    let numbers = [
        ("id", id.0),
        ("ttl-ms", lease.ttl_ms),
        ("left-ms", lease.left_ms),
        ("token", lease.token.0),
        ("keys", lease.keys as u64),
    ];
    out.map(numbers.len() + 2);
    for (name, number) in numbers {
        out.bulk(name.as_bytes());
        out.unsigned(number);
    }
    out.bulk(b"user");
    match keys.lease_owner(id) {
        Some(LeaseOwner::User(name)) => out.bulk(name),
        Some(LeaseOwner::Unknown) | None => out.null(),
    }
}
