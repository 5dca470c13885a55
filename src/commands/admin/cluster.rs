//! `CLUSTER` and `ASKING`, which only a cluster port serves. They report a [`ClusterView`].

use std::collections::BTreeSet;
use std::fmt::Write as _;

use kvorum_protocol::cluster_version::RELEASE_0_1_3;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Arguments, Reply, encode_bulk};
use kvorum_protocol::shards::{ROOT, SLOTS, hash_slot};

use super::lifecycle::ADMIN;
use crate::command_error::{Checked, CommandError, host_and_port};
use crate::connection::Mode;
use crate::spec::flag::Flag::{Admin, Fast, Loading, NoAsyncLoading, NoScript, Stale};
use crate::spec::traits::Role;
use crate::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, help, row,
};
use crate::stats::cluster_view::{ClusterNode, ClusterView};
use crate::stats::topology::redis_id_in;
use crate::words::integer;

/// Builds a handler that fails in the other modes, as Redis does without cluster support.
macro_rules! in_cluster_mode {
    ($run:expr) => {
        Handler::Barrier(|args, context| match context.session.mode() {
            Mode::Cluster => $run(args, context),
            _ => Err(CommandError::Words("ERR This instance has cluster support disabled")),
        })
    };
}

const CLUSTER: About =
    About { flags: &[Stale], categories: &["@slow"], since: "3.0.0", group: "cluster", ..ADMIN };
const MAP: About = About {
    role: Role::ReportsLeader,
    complexity: "O(N) where N is the number of members",
    ..CLUSTER
};
const ALL_KEYS: About = About { complexity: "O(N) where N is the number of keys", ..CLUSTER };
const INSPECT: About = About { flags: &[Admin, Stale], categories: ADMIN.categories, ..CLUSTER };
const CHANGE: About = About { flags: &[Admin, Stale, NoAsyncLoading], ..INSPECT };
const CHANGE_7: About = About { since: "7.0.0", ..CHANGE };

const SLOT: Argument = argument("slot", Kind::Integer);
const NODE: &[Argument] = &[argument("node-id", Kind::String)];

pub(crate) const ROWS: &[CommandSpec] = &[
    row("asking", 1, in_cluster_mode!(asking), CLUSTER)
        .summary("Has no effect, because no node replies with ASK.")
        .flags(&[Fast])
        .categories(&["@fast", "@connection"]),
    row("cluster", -2, Handler::Subcommand, CLUSTER)
        .summary("Commands for Redis Cluster clients, on the port of --cluster-listen.")
        .flags(&[])
        .complexity("Depends on the subcommand.")
        .parent_of(SUBCOMMANDS),
];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("cluster|slots", 2, in_cluster_mode!(slots), MAP)
        .summary("Returns the ranges of slots, each with its master and reachable replicas."),
    row("cluster|shards", 2, in_cluster_mode!(shards), MAP)
        .summary("Returns the shards with their slots and nodes.")
        .since("7.0.0"),
    row("cluster|nodes", 2, in_cluster_mode!(nodes), MAP)
        .summary("Returns one line for each node."),
    row("cluster|replicas", 3, in_cluster_mode!(replicas), INSPECT)
        .summary("Returns one line for each replica of a master.")
        .role(Role::ReportsLeader)
        .since("5.0.0")
        .arguments(NODE),
    row("cluster|slaves", 3, in_cluster_mode!(replicas), INSPECT)
        .summary("The former name of CLUSTER REPLICAS.")
        .role(Role::ReportsLeader)
        .arguments(NODE),
    row("cluster|info", 2, in_cluster_mode!(info), CLUSTER)
        .summary("Returns the number of slots and nodes, and the term as the epoch."),
    row("cluster|myid", 2, in_cluster_mode!(my_id), CLUSTER)
        .summary("Returns the id of this node."),
    row("cluster|myshardid", 2, in_cluster_mode!(my_shard_id), CLUSTER)
        .summary("Returns the id of this node's group.")
        .since("7.2.0")
        .cluster_version(RELEASE_0_1_3),
    row("cluster|keyslot", 3, in_cluster_mode!(key_slot), CLUSTER)
        .summary("Returns the hash slot of a key.")
        .arguments(&[argument("key", Kind::String)]),
    row("cluster|countkeysinslot", 3, in_cluster_mode!(count_keys), ALL_KEYS)
        .summary("Returns the number of keys that this node has in a slot.")
        .arguments(&[SLOT]),
    row("cluster|getkeysinslot", 4, in_cluster_mode!(get_keys), ALL_KEYS)
        .summary("Returns keys that this node has in a slot.")
        .arguments(&[SLOT, argument("count", Kind::Integer)]),
    row("cluster|help", 2, in_cluster_mode!(list_subcommands), CLUSTER)
        .summary("Lists the subcommands.")
        .flags(&[Loading, Stale])
        .since("5.0.0"),
    unsupported("cluster|addslots", -3, CHANGE),
    unsupported("cluster|addslotsrange", -4, CHANGE_7),
    unsupported("cluster|bumpepoch", 2, CHANGE),
    unsupported("cluster|count-failure-reports", 3, INSPECT),
    unsupported("cluster|delslots", -3, CHANGE),
    unsupported("cluster|delslotsrange", -4, CHANGE_7),
    unsupported("cluster|failover", -2, CHANGE),
    unsupported("cluster|flushslots", 2, CHANGE),
    unsupported("cluster|forget", 3, CHANGE),
    unsupported("cluster|links", 2, About { since: "7.0.0", ..CLUSTER }),
    unsupported("cluster|meet", -4, CHANGE),
    unsupported("cluster|replicate", 3, CHANGE),
    unsupported("cluster|reset", -2, About { flags: &[Admin, NoScript, Stale], ..CHANGE }),
    unsupported("cluster|saveconfig", 2, CHANGE),
    unsupported("cluster|set-config-epoch", 3, CHANGE),
    unsupported("cluster|setslot", -4, CHANGE),
];

const fn unsupported(name: &'static str, arity: i8, about: About) -> CommandSpec {
    let summary = "Not supported: the error names the alternative.";
    row(name, arity, in_cluster_mode!(refuse), about).summary(summary)
}

fn refuse(_: Arguments<'_>, _: &mut CommandContext<'_>) -> Checked {
    Err(CommandError::Words(
        "ERR this CLUSTER subcommand is not supported: use `kvorum shard` to move slots, and \
         `kvorum member`, `kvorum transfer` or `kvorum status` for the nodes of a group",
    ))
}

fn list_subcommands(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    help(SUBCOMMANDS, &mut context.reply)
}

fn asking(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.simple("OK");
    Ok(())
}

fn slots(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (view, reply) = (ClusterView::new(context.facts), &mut context.reply);
    reply.array(view.ranges.len());
    for (range, shard) in &view.ranges {
        let nodes = view.shards[*shard].nodes.iter().enumerate();
        let nodes = nodes.filter(|(position, node)| *position == 0 || node.is_reachable);
        reply.array(2 + nodes.clone().count());
        reply.unsigned((*range.start()).into());
        reply.unsigned((*range.end()).into());
        for (_, node) in nodes {
            let (host, port) = host_and_port(&node.address);
            reply.array(4);
            reply.bulk(host.as_bytes());
            reply.unsigned(port.into());
            reply.bulk(node.id.as_bytes());
            reply.map(0);
        }
    }
    Ok(())
}

fn shards(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (view, reply) = (ClusterView::new(context.facts), &mut context.reply);
    reply.array(view.shards.len());
    for (position, shard) in view.shards.iter().enumerate() {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * view.slots_of(position).count());
        let bounds = view.slots_of(position).flat_map(|range| [*range.start(), *range.end()]);
        bounds.for_each(|slot| reply.unsigned(slot.into()));
        reply.bulk(b"nodes");
        reply.array(shard.nodes.len());
        for (position, node) in shard.nodes.iter().enumerate() {
            let (host, port) = host_and_port(&node.address);
            reply.map(7);
            field(reply, "id", &node.id);
            reply.bulk(b"port");
            reply.unsigned(port.into());
            field(reply, "ip", host);
            field(reply, "endpoint", host);
            field(reply, "role", if position == 0 { "master" } else { "replica" });
            reply.bulk(b"replication-offset");
            reply.unsigned(shard.offset);
            field(reply, "health", if node.is_reachable { "online" } else { "fail" });
        }
    }
    Ok(())
}

fn field(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

/// Returns a shard's lines in `CLUSTER NODES`, the master's first. There is no cluster bus, so its
/// port is 0.
fn node_lines(view: &ClusterView, position: usize) -> impl Iterator<Item = String> {
    let shard = &view.shards[position];
    let (master, epoch) = (&shard.nodes[0].id, shard.epoch);
    shard.nodes.iter().map(move |ClusterNode { id, address, is_reachable }| {
        let (host, port) = host_and_port(address);
        let myself = if *id == view.my_id { "myself," } else { "" };
        let (fail, link) =
            if *is_reachable { ("", "connected") } else { (",fail", "disconnected") };
        let (role, of) = if id == master { ("master", "-") } else { ("slave", &**master) };
        let mut line = format!("{id} {host}:{port}@0 {myself}{role}{fail} {of} 0 0 {epoch} {link}");
        for range in view.slots_of(position).filter(|_| id == master) {
            line += &match range.len() {
                1 => format!(" {}", range.start()),
                _ => format!(" {}-{}", range.start(), range.end()),
            };
        }
        line
    })
}

fn nodes(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let view = ClusterView::new(context.facts);
    let lines = (0..view.shards.len()).flat_map(|position| node_lines(&view, position));
    context.reply.verbatim(&lines.map(|line| line + "\n").collect::<String>());
    Ok(())
}

/// `CLUSTER REPLICAS node-id`.
fn replicas<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let view = ClusterView::new(context.facts);
    let is_named = |node: &ClusterNode| node.id.as_bytes() == args.get(2);
    let position = view.shards.iter().position(|shard| shard.nodes.iter().any(is_named));
    let position = position.ok_or(CommandError::Quoted("ERR Unknown node ", args.get(2)))?;
    let nodes = &view.shards[position].nodes;
    if !is_named(&nodes[0]) {
        return Err(CommandError::Words("ERR The specified node is not a master"));
    }
    context.reply.array(nodes.len() - 1);
    node_lines(&view, position).skip(1).for_each(|line| context.reply.bulk(line.as_bytes()));
    Ok(())
}

/// The state is `ok` even without a leader, because ioredis would otherwise not connect at all.
fn info(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (view, slots) = (ClusterView::new(context.facts), u64::from(SLOTS));
    let owners: BTreeSet<usize> = view.ranges.iter().map(|(_, shard)| *shard).collect();
    let (state, failed) = if view.is_suspended { ("fail", slots) } else { ("ok", 0) };
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in [
        ("slots_assigned", slots),
        ("slots_ok", slots - failed),
        ("slots_pfail", 0),
        ("slots_fail", failed),
        ("known_nodes", view.shards.iter().map(|shard| shard.nodes.len() as u64).sum()),
        ("size", owners.len() as u64),
        ("current_epoch", view.shards.iter().map(|shard| shard.epoch).max().unwrap_or(0)),
        ("my_epoch", context.facts.cluster.term.0),
    ] {
        write!(text, "cluster_{name}:{value}\r\n").expect("writing to a String cannot fail");
    }
    context.reply.verbatim(&text);
    Ok(())
}

pub(super) fn my_id(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.bulk(ClusterView::new(context.facts).my_id.as_bytes());
    Ok(())
}

/// The id is that of the group's member 0, which never exists.
fn my_shard_id(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let group = (context.facts.topology)().map.map_or(ROOT, |map| map.own);
    context.reply.bulk(redis_id_in(group, context.facts.cluster.cluster_id.0, 0).as_bytes());
    Ok(())
}

fn key_slot(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.unsigned(hash_slot(args.get(2)).into());
    Ok(())
}

fn valid_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}

/// Visits the keys of a slot in the selected database. There is no index by slot.
fn each_key(context: &CommandContext<'_>, slot: u16, mut visit: impl FnMut(&[u8])) {
    (context.facts.each_key)(context.session.database(), &mut |key| {
        if hash_slot(key) == slot {
            visit(key);
        }
    });
}

/// `CLUSTER COUNTKEYSINSLOT slot`.
fn count_keys(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let slot = valid_slot(integer(args.get(2))?).ok_or(CommandError::Words("ERR Invalid slot"))?;
    let mut count = 0;
    each_key(context, slot, |_| count += 1);
    context.reply.unsigned(count);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT slot count`.
fn get_keys(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (slot, count) = (integer(args.get(2))?, integer(args.get(3))?);
    let invalid = CommandError::Words("ERR Invalid slot or number of keys");
    let (slot, count_max) = valid_slot(slot).zip(usize::try_from(count).ok()).ok_or(invalid)?;
    let (mut count, mut keys) = (0, Vec::new());
    each_key(context, slot, |key| {
        if count < count_max && keys.len() <= REPLY_BYTES_MAX {
            count += 1;
            encode_bulk(&mut keys, key);
        }
    });
    if keys.len() > REPLY_BYTES_MAX {
        return Err(CommandError::ReplyTooLarge);
    }
    context.reply.printed_array(count, &[&keys]);
    Ok(())
}
