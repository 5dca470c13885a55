//! Leases and fair locks, which Redis does not have.

pub(crate) mod directory;

use kvorum_protocol::cluster_version::SHARDS;
use kvorum_protocol::limits::{
    KEYS_PER_LEASE_MAX, LEASE_TTL_MAX_MS, LEASE_TTL_MIN_MS, LEASES, LEASES_MAX,
    LEASES_PER_RENEWAL_MAX, LOCK_VALUE_BYTES_MAX,
};
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::shards::{CROSS_SLOT, hash_slot, slot_of_lease};
use kvorum_protocol::types::LogIndex;

use super::string::store;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut, Leases, Target};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Growth, Reach, Role};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, help, many, row,
};
use crate::words::integer;

const FAMILY: About = About {
    flags: &[Flag::NoScript],
    categories: &["@slow"],
    since: "7.0.0",
    group: "generic",
    ..ABOUT
};

const WRITE: About =
    About { flags: &[Flag::Write, Flag::NoScript], categories: &["@write", "@slow"], ..FAMILY };

const GROW: About = About { flags: &[Flag::Write, Flag::DenyOom, Flag::NoScript], ..WRITE };

const ID: Argument = argument("id", Kind::Integer);
const TTL: Argument = argument("ttl-ms", Kind::Integer);
const VALUE: Argument = argument("value", Kind::String);

pub(crate) const ROWS: &[CommandSpec] = &[
    row("lease", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about leases, whose keys expire together.")
        .categories(&["@slow"])
        .parent_of(LEASE),
    row("lock", 4, Handler::Write(lock), GROW)
        .summary("Acquires a lock or queues for it. Returns a lease and a token, 0 while queued.")
        .role(Role::GrantsLease)
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)])
        .arguments(&[KEY, TTL, VALUE]),
];

const LEASE: &[CommandSpec] = &[
    row("lease|grant", 3, Handler::Write(grant), GROW)
        .summary("Grants a lease, which expires unless it is renewed, and returns its id.")
        .reach(Reach::Also(Target::RootLease))
        .role(Role::GrantsLease)
        .arguments(&[TTL]),
    row("lease|keepalive", -3, Handler::Write(keepalive), WRITE)
        .growth(Growth::Never)
        .summary("Renews leases, and returns the TTL of each, or 0 if it has expired.")
        .role(Role::UsesLeases(LEASES_PER_RENEWAL_MAX))
        .complexity("O(N) where N is the number of leases")
        .arguments(&[many(ID)]),
    row("lease|revoke", 3, Handler::Write(revoke), WRITE)
        .growth(Growth::Never)
        .summary("Revokes a lease: deletes its keys, releases its lock, or leaves the queue.")
        .role(Role::UsesLeases(1))
        .complexity("O(N) where N is the number of its keys")
        .arguments(&[ID]),
    row("lease|set", -5, Handler::Write(set), GROW)
        .summary("Stores values that expire with a lease, unless it has expired.")
        .role(Role::UsesLeases(1))
        .key_specs(&[KeySpec::range(3, -1, 2, KeyUse::Overwrite)])
        .complexity("O(N) where N is the number of keys")
        .arguments(&[ID, many(argument("data", Kind::Block(&[KEY, VALUE])))]),
    row("lease|attach", -4, Handler::Write(attach), WRITE)
        .summary("Attaches keys to a lease, and returns how many of them exist.")
        .role(Role::UsesLeases(1))
        .key_specs(&[KeySpec::range(3, -1, 1, KeyUse::Update)])
        .complexity("O(N) where N is the number of keys")
        .arguments(&[ID, many(KEY)]),
    row("lease|info", 3, Handler::Read(info), FAMILY)
        .summary("Returns the state of a lease, or null if it has expired.")
        .role(Role::UsesLeases(1))
        .arguments(&[ID]),
    directory::LIST,
    directory::OF,
    row("lease|grantfor", 4, Handler::Write(grant_for), GROW)
        .summary("Grants a lease for the keys in the slot of a key, with which it moves.")
        .role(Role::GrantsLease)
        .key_specs(&[KeySpec::one(2, KeyUse::Inspect)])
        .arguments(&[KEY, TTL])
        .since("8.4.0")
        .cluster_version(SHARDS),
    row("lease|help", 2, Handler::Answer(|_, reply| help(LEASE, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale]),
];

const ENDED: CommandError<'static> =
    CommandError::Words("NOLEASE there is no such lease, or it has ended");

pub(crate) fn id(word: &[u8]) -> Result<LogIndex, CommandError<'static>> {
    let id = u64::try_from(integer(word)?).map_err(|_| CommandError::NotAnInteger)?;
    Ok(LogIndex(id))
}

pub(crate) fn leases(keys: &mut dyn KeyspaceMut) -> Result<&mut dyn Leases, CommandError<'static>> {
    keys.leases().ok_or(CommandError::Words("ERR there are no leases here"))
}

/// Grants a lease with the TTL in `word`. With a `key`, the lease belongs to its slot.
fn granted(
    keys: &mut dyn KeyspaceMut,
    word: &[u8],
    key: Option<&[u8]>,
) -> Result<LogIndex, CommandError<'static>> {
    const _: () = assert!(LEASE_TTL_MIN_MS == 1000 && LEASE_TTL_MAX_MS == 31_536_000_000);
    const _: () = assert!(LEASES_MAX == 1_048_576);
    let ttl_ms = u64::try_from(integer(word)?).unwrap_or(0);
    if !(LEASE_TTL_MIN_MS..=LEASE_TTL_MAX_MS).contains(&ttl_ms) {
        return Err(CommandError::Words(
            "ERR the time to live of a lease is 1000 to 31536000000 milliseconds",
        ));
    }
    if keys.count(LEASES).keys > LEASES_MAX {
        return Err(CommandError::Words(
            "ERR there are 1048576 leases, the most that a cluster keeps; revoke those that are \
             not needed",
        ));
    }
    leases(keys)?.grant(ttl_ms, key.map(hash_slot)).ok_or(CommandError::Words(
        "ERR one transaction grants one lease; let another one grant the next",
    ))
}

fn grant(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(granted(keys, args.get(2), None)?.0);
    Ok(())
}

fn grant_for(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(granted(keys, args.get(3), Some(args.get(2)))?.0);
    Ok(())
}

fn keepalive(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    const _: () = assert!(LEASES_PER_RENEWAL_MAX == 1024);
    if args.len() - 2 > LEASES_PER_RENEWAL_MAX {
        return Err(CommandError::Words(
            "ERR one command renews at most 1024 leases; send several",
        ));
    }
    let ids = args.from(2).map(id).collect::<Result<Vec<_>, _>>()?;
    let leases = leases(keys)?;
    reply.array(ids.len());
    ids.into_iter().for_each(|id| reply.unsigned(leases.renew(id).unwrap_or(0)));
    Ok(())
}

fn revoke(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let id = id(args.get(2))?;
    reply.unsigned(u64::from(leases(keys)?.revoke(id)));
    Ok(())
}

/// Parses the id of a lease, and checks that the keys in `added` can be attached to it.
fn accepting<'a>(
    keys: &mut dyn KeyspaceMut,
    word: &[u8],
    added: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<LogIndex, CommandError<'static>> {
    const _: () = assert!(KEYS_PER_LEASE_MAX == 65_536);
    let id = id(word)?;
    keys.lease_owner(id).ok_or(ENDED)?;
    let leases = leases(keys)?;
    if !leases.has_capacity(id, added.len()) {
        return Err(CommandError::Words(
            "ERR at most 65536 keys belong to one lease; grant another one for the rest",
        ));
    }
    for key in added {
        if slot_of_lease(id).is_some_and(|slot| slot != hash_slot(key)) {
            return Err(CommandError::Words(CROSS_SLOT));
        }
        if leases.holder(key).is_some_and(|holder| holder != id) {
            return Err(CommandError::Words(
                "ERR one of the keys is a lock that another lease holds; use LOCK to wait for it",
            ));
        }
    }
    Ok(id)
}

fn set(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("lease|set"));
    }
    let id = accepting(keys, args.get(2), args.pairs_from(3).map(|(key, _)| key))?;
    for (key, value) in args.pairs_from(3) {
        store(keys, key, value, None);
        leases(keys)?.attach(id, key);
    }
    reply.simple("OK");
    Ok(())
}

fn attach(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let id = accepting(keys, args.get(2), args.from(3))?;
    let leases = leases(keys)?;
    let attached = args.from(3).filter(|key| leases.attach(id, key)).count();
    reply.unsigned(attached as u64);
    Ok(())
}

fn info(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let Some(lease) = keys.lease(id(args.get(2))?) else {
        reply.null();
        return Ok(());
    };
    reply.map(5);
    reply.bulk(b"ttl-ms");
    reply.unsigned(lease.ttl_ms);
    reply.bulk(b"left-ms");
    reply.unsigned(lease.left_ms);
    reply.bulk(b"token");
    reply.unsigned(lease.token.0);
    reply.bulk(b"keys");
    reply.unsigned(lease.keys as u64);
    reply.bulk(b"waits-for");
    match lease.waits_for {
        Some(key) => reply.bulk(key),
        None => reply.null(),
    }
    Ok(())
}

fn lock(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    const _: () = assert!(LOCK_VALUE_BYTES_MAX == 4096);
    let (key, value) = (args.get(1), args.get(3));
    if value.len() > LOCK_VALUE_BYTES_MAX {
        return Err(CommandError::Words("ERR the value of a lock has at most 4096 bytes"));
    }
    let holder = keys.group().map(|_| key);
    let id = granted(keys, args.get(2), holder)?;
    let is_taken = leases(keys)?.take(id, key, value);
    reply.array(2);
    reply.unsigned(id.0);
    // The fencing token is the entry that has created the key.
    reply.unsigned(if is_taken { keys.version().0 } else { 0 });
    Ok(())
}
