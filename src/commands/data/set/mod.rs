//! Set commands.

mod algebra;

use kvorum_collections::{Kind as CollectionKind, Located};
use kvorum_protocol::cluster_version::{COLLECTIONS, RELEASE_0_1_5};
use kvorum_protocol::notices::Class;
use kvorum_protocol::resp::{Arguments, Reply};

use self::algebra::{
    sdiff, sdiffcard, sdiffstore, sinter, sintercard, sinterstore, sunion, sunioncard, sunionstore,
};
use super::collection::{check_elements, put_element, set, update};
use super::keys::delete_one;
use super::listing::{Form, put_all};
use super::sample::distinct_ranks;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
};
use crate::words::integer;

const MEMBER: Argument = argument("member", Kind::Element);

const DESTINATION: Argument = argument("destination", Kind::Key);

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@set", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    group: "set",
    complexity: "O(N) where N is the number of given members",
    arguments: &[KEY, many(MEMBER)],
    cluster_version: COLLECTIONS,
    ..ABOUT
};

const INSPECT: About =
    About { keys: &[KeySpec::one(1, KeyUse::Inspect)], complexity: "O(1)", ..READ };

pub(super) const READ_ALL: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@set", "@slow"],
    complexity: "O(N) where N is the size of the set",
    arguments: &[KEY],
    ..READ
};

const WRITE: About =
    About { flags: &[Flag::Write, Flag::Fast], categories: &["@write", "@set", "@fast"], ..READ };

const COMBINE: About = About {
    keys: &[KeySpec::range(1, -1, 1, KeyUse::Read)],
    complexity: "O(N log N) where N is the total size of the sets",
    arguments: &[many(KEY)],
    ..READ_ALL
};

const SOURCES: KeySpec = KeySpec::range(2, -1, 1, KeyUse::Read);

const STORE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@set", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Overwrite), SOURCES],
    arguments: &[DESTINATION, many(KEY)],
    ..COMBINE
};

const NUMKEYS: Argument = argument("numkeys", Kind::Integer);
const LIMIT: Argument = optional(token("LIMIT", "limit", Kind::Integer));

const COUNT: About = About {
    flags: &[Flag::ReadOnly, Flag::MovableKeys],
    keys: &[KeySpec::counted(1, KeyUse::Read)],
    since: "7.0.0",
    arguments: &[NUMKEYS, many(KEY), LIMIT],
    ..COMBINE
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("sadd", -3, Handler::Write(sadd), WRITE)
        .summary("Adds members to a set and returns the number of new members.")
        .flags(&[Flag::Write, Flag::DenyOom, Flag::Fast])
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)]),
    row("srem", -3, Handler::Write(srem), WRITE)
        .summary("Removes members from a set and returns how many existed.")
        .key_specs(&[KeySpec::one(1, KeyUse::Delete)]),
    row("sismember", 3, Handler::Read(sismember), INSPECT)
        .summary("Returns whether a set has a member.")
        .arguments(&[KEY, MEMBER]),
    row("smismember", -3, Handler::Read(smismember), READ)
        .summary("Returns for each given member whether a set has it.")
        .since("6.2.0"),
    row("smembers", 2, Handler::Read(smembers), READ_ALL).summary("Returns all members of a set."),
    row("scard", 2, Handler::Read(scard), INSPECT)
        .summary("Returns the number of members in a set.")
        .arguments(&[KEY]),
    row("spop", -2, Handler::Write(spop), WRITE)
        .summary("Removes random members from a set and returns them.")
        .key_specs(&[KeySpec::one(1, KeyUse::ReadDelete)])
        .complexity("O(N) where N is the count")
        .arguments(&[KEY, optional(argument("count", Kind::Integer))]),
    row("smove", 4, Handler::Write(smove), WRITE)
        .summary("Moves a member from one set to another.")
        .key_specs(&[KeySpec::one(1, KeyUse::ReadDelete), KeySpec::one(2, KeyUse::Insert)])
        .complexity("O(1)")
        .arguments(&[argument("source", Kind::Key), DESTINATION, MEMBER]),
    row("sinter", -2, Handler::Read(sinter), COMBINE).summary("Returns the intersection of sets."),
    row("sintercard", -3, Handler::Read(sintercard), COUNT)
        .summary("Returns the size of the intersection of sets."),
    row("sunioncard", -3, Handler::Read(sunioncard), COUNT)
        .summary("Returns the size of the union of sets.")
        .since("8.10.0")
        .arguments(&[NUMKEYS, many(KEY), optional(word("approx", "APPROX")), LIMIT])
        .cluster_version(RELEASE_0_1_5),
    row("sdiffcard", -3, Handler::Read(sdiffcard), COUNT)
        .summary("Returns the number of members of a set that are in none of the other sets.")
        .since("8.10.0")
        .cluster_version(RELEASE_0_1_5),
    row("sinterstore", -3, Handler::Write(sinterstore), STORE)
        .summary("Stores the intersection of sets under a key.")
        .key_specs(&[KeySpec::one(1, KeyUse::Update), SOURCES]),
    row("sunion", -2, Handler::Read(sunion), COMBINE).summary("Returns the union of sets."),
    row("sunionstore", -3, Handler::Write(sunionstore), STORE)
        .summary("Stores the union of sets under a key."),
    row("sdiff", -2, Handler::Read(sdiff), COMBINE)
        .summary("Returns the members of the first set that are in none of the others."),
    row("sdiffstore", -3, Handler::Write(sdiffstore), STORE)
        .summary("Stores the members of the first set that are in none of the others."),
];

fn sadd(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let set = set(keys, args.get(1))?;
    check_elements(keys, args.from(2))?;
    let mut members = args.from(2);
    let first = members.find_map(|member| set.locate_new(member));
    reply.unsigned(first.map_or(0, |first| add(keys, args.get(1), first, members)));
    Ok(())
}

/// Adds a new member and any others, and returns the number of new ones.
fn add<'m>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    new: Located<'_>,
    others: impl Iterator<Item = &'m [u8]>,
) -> u64 {
    update(keys, key, CollectionKind::Set, "sadd", |collection| {
        let mut set = collection.set_mut();
        set.insert_new(new);
        1 + others.map(|member| u64::from(set.insert(member))).sum::<u64>()
    })
}

fn srem(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let set = set(keys, args.get(1))?;
    let first = args.from(2).position(|member| set.contains(member));
    reply.unsigned(first.map_or(0, |first| remove(keys, args.get(1), args.from(2 + first))));
    Ok(())
}

/// Removes members, of which at least one exists, and returns how many existed.
fn remove<'m>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    members: impl Iterator<Item = &'m [u8]>,
) -> u64 {
    update(keys, key, CollectionKind::Set, "srem", |collection| {
        let mut set = collection.set_mut();
        members.map(|member| u64::from(set.remove(member))).sum()
    })
}

fn sismember(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(u64::from(set(keys, args.get(1))?.contains(args.get(2))));
    Ok(())
}

fn smismember(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let set = set(keys, args.get(1))?;
    reply.array(args.len() - 2);
    args.from(2).for_each(|member| reply.unsigned(u64::from(set.contains(member))));
    Ok(())
}

fn put_members<'m>(
    reply: &mut Reply<'_>,
    mut members: impl ExactSizeIterator<Item = &'m [u8]>,
) -> Checked {
    reply.set(members.len());
    members.try_for_each(|member| put_element(reply, member))
}

fn smembers(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_all(reply, set(keys, args.get(1))?, Form::Set)
}

fn scard(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(set(keys, args.get(1))?.len() as u64);
    Ok(())
}

/// Parses an integer that is not negative. Any other word gets the error `message`.
fn natural(word: &[u8], message: &'static str) -> Checked<usize> {
    let number = integer(word).ok().and_then(|number| usize::try_from(number).ok());
    number.ok_or(CommandError::Words(message))
}

fn spop(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let count = match args.len() {
        2 => None,
        3 => Some(natural(args.get(2), "ERR value is out of range, must be positive")?),
        _ => return Err(CommandError::Syntax),
    };
    let key = args.get(1);
    let set = set(keys, key)?;
    if count.is_some_and(|count| count >= set.len()) {
        put_members(reply, set.iter())?;
        if !set.is_empty() {
            // Deleting the key frees a large set in slices.
            keys.notify(Class::Set, "spop", key);
            delete_one(keys, key);
        }
        return Ok(());
    }
    let ranks = distinct_ranks(keys, set.len(), count.unwrap_or(1), reply)?;
    match (count, ranks.first()) {
        (Some(_), _) => put_members(reply, ranks.iter().map(|rank| set.nth(*rank)))?,
        (None, Some(rank)) => put_element(reply, set.nth(*rank))?,
        (None, None) => reply.null(),
    }
    if !ranks.is_empty() {
        update(keys, key, CollectionKind::Set, "spop", |collection| {
            // Removing the highest rank first keeps the lower ones valid.
            ranks.into_iter().rev().for_each(|rank| collection.set_mut().remove_nth(rank));
        });
    }
    Ok(())
}

fn smove(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (source, destination, member) = (args.get(1), args.get(2), args.get(3));
    let from = set(keys, source)?;
    // Without a source, Redis does not check the type of the destination.
    let new = if from.is_empty() { None } else { set(keys, destination)?.locate_new(member) };
    let exists = from.contains(member);
    if exists && source != destination {
        remove(keys, source, [member].into_iter());
        if let Some(new) = new {
            add(keys, destination, new, std::iter::empty());
        }
    }
    reply.unsigned(u64::from(exists));
    Ok(())
}
