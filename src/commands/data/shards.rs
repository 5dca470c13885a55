//! `SHARD`: the commands by which the groups of a [sharded store](kvorum_protocol::shards), its
//! operators and its clients cooperate. Arguments and replies are encoded messages.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, RELEASE_0_1_4, SHARDS};
use kvorum_protocol::limits::{FUNCTIONS, LIBRARY, SETTINGS};
use kvorum_protocol::resp::{Arguments, Reply};
use kvorum_protocol::shards::Message;

use crate::command_error::Checked;
use crate::command_error::CommandError::Words;
use crate::effects::After;
use crate::keyspace::{Keyspace, KeyspaceMut, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Targets};
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, Secrets,
    argument, help, row,
};

/// The key of the placement of the machines in the [`SETTINGS`] database.
pub const PLACEMENT_RECORD: &[u8] = b"placement";

const FAMILY: About = About {
    flags: &[Flag::NoScript],
    categories: &["@slow"],
    since: "8.4.0",
    group: "cluster",
    complexity: "O(N) where N is the number of slots",
    cluster_version: SHARDS,
    ..ABOUT
};

const ENVELOPE: Argument = argument("envelope", Kind::String);

const STEP: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::SkipMonitor],
    categories: &["@admin", "@slow", "@dangerous"],
    arguments: &[ENVELOPE],
    secrets: Some(Secrets::From(2)),
    targets: Targets::None,
    ..FAMILY
};

pub(crate) const ROWS: &[CommandSpec] = &[row("shard", -2, Handler::Subcommand, FAMILY)
    .summary("Commands with which groups, kvorum shard and the Rust client cooperate.")
    .flags(&[])
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("shard|map", 2, Handler::Read(map), FAMILY)
        .summary("Returns the groups and their slots, or null if the cluster is not sharded."),
    row("shard|slots", 2, Handler::Read(slots), FAMILY)
        .summary("Returns the slots of this group, or null if the cluster is not sharded."),
    row("shard|usage", 2, Handler::Read(usage), FAMILY)
        .summary("Returns the size of each slot of this group.")
        .flags(&[Flag::Admin, Flag::NoScript])
        .categories(STEP.categories),
    row("shard|status", 2, Handler::Barrier(status), FAMILY)
        .summary("Returns this node's view of its group and of the moves.")
        .categories(&["@slow", "@dangerous"]),
    row("shard|aware", 2, Handler::Barrier(aware), FAMILY)
        .summary("Marks the connection as one that routes requests by slot.")
        .complexity("O(1)"),
    row("shard|rebuild", 3, Handler::Barrier(rebuild), FAMILY)
        .summary("Rebuilds a group without a majority from this node.")
        .flags(&[Flag::Admin, Flag::NoScript])
        .categories(STEP.categories)
        .complexity("O(N) where N is the number of keys")
        .arguments(&[argument("order", Kind::String)])
        .cluster_version(RELEASE_0_1_4),
    row("shard|step", 3, Handler::Alone(step), STEP)
        .growth(Growth::Never)
        .summary("Applies a change of the store, such as a step of a move."),
    row("shard|piece", 4, Handler::Alone(step), STEP)
        .growth(Growth::Never)
        .summary("Stores keys of the slots that are moving to this group.")
        .flags(&[Flag::DenyOom, Flag::Admin, Flag::NoScript, Flag::SkipMonitor])
        .complexity("O(N) where N is the number of items")
        .arguments(&[ENVELOPE, argument("items", Kind::String)]),
    row("shard|placement", 2, Handler::Read(placement), FAMILY)
        .summary("Returns the machines and their members; empty if the store has no machines.")
        .categories(&["@slow", "@dangerous"])
        .complexity("O(N) where N is the number of members")
        .cluster_version(RELEASE_0_1_3),
    row("shard|place", 4, Handler::Alone(place), STEP)
        .growth(Growth::Never)
        .summary("Replaces the placement if it is the expected one, and returns 1 if it was.")
        .complexity("O(N) where N is the number of members")
        .arguments(&[argument("expected", Kind::String), argument("new", Kind::String)])
        .cluster_version(RELEASE_0_1_3),
    row("shard|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .complexity("O(1)"),
];

/// Returns the command that loads an item of an internal database into another group, before the
/// item's value as its last argument. Only the sources of scripts and functions have one.
#[must_use]
pub fn load_command(database: u8, key: &[u8]) -> Option<[&'static [u8]; 2]> {
    match (database, key.first()?) {
        (LIBRARY, b'l' | b'e') => Some([b"SCRIPT", b"LOAD"]),
        (FUNCTIONS, b'c') => Some([b"FUNCTION", b"LOAD"]),
        _ => None,
    }
}

fn put_message(message: Option<&impl Message>, reply: &mut Reply<'_>) -> Answered<'static> {
    match message {
        Some(message) => reply.bulk(&message.encode_to_vec()),
        None => reply.null(),
    }
    Ok(())
}

fn map(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_message(keys.group().map(|group| group.map()), reply)
}

fn slots(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let map = keys.group().map(|group| group.map());
    put_message(map.map(|map| map.slots_of(map.own)).as_ref(), reply)
}

fn usage(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    // The progress of the count differs between nodes, so a log entry must not see it.
    keys.lease_directory().ok_or(Words("ERR SHARD USAGE is not allowed in a log entry"))?;
    let group =
        keys.group().ok_or(Words("ERR this cluster is not sharded; run kvorum shard add"))?;
    let usage = group.usage().ok_or(Words("TRYAGAIN the keys are still being counted"))?;
    put_message(Some(&usage), reply)
}

fn stored_placement(keys: &dyn Keyspace) -> Vec<u8> {
    let settings = keys.of(SETTINGS);
    let item = settings.find(PLACEMENT_RECORD).and_then(|found| found.value.as_string());
    item.unwrap_or_default().to_vec()
}

fn placement(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.bulk(&stored_placement(keys));
    Ok(())
}

/// `SHARD PLACE expected new`. Only the machines decode a placement.
fn place(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let is_expected = stored_placement(keys) == args.get(2);
    if is_expected {
        within(keys, SETTINGS, |settings| settings.set(PLACEMENT_RECORD, args.get(3), None));
    }
    reply.unsigned(is_expected.into());
    Ok(())
}

fn status(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.after = After::ShardStatus;
    Ok(())
}

/// The server executes this command only for the binary protocol.
fn rebuild(_: Arguments<'_>, _: &mut CommandContext<'_>) -> Checked {
    Err(Words("ERR run kvorum shard rebuild, which first shows the writes that may be lost"))
}

fn aware(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.after = After::ShardAware;
    Ok(())
}

/// `SHARD STEP envelope` and `SHARD PIECE envelope items`.
fn step(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    match keys.apply_step(args.get(2), args.from(3).next().unwrap_or_default()) {
        Ok(result) => reply.bulk(&result),
        Err(error) => reply.error(error.to_string().replace(['\r', '\n'], " ").as_bytes()),
    }
    Ok(())
}
