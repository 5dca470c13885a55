//! `CLUSTER` and `ASKING`, which only a cluster port serves. The Raft group is one shard with all
//! slots: its leader is the master, and the other members are replicas.

use std::fmt::Write as _;

use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::{Arguments, Reply, encode_bulk};
use kvorum_protocol::shards::{SLOTS, hash_slot};

use super::command::help;
use super::lifecycle::ADMIN;
use crate::command_error::CommandError;
use crate::connection::routing::Mode;
use crate::stats::facts::Facts;
use crate::stats::topology::{MemberFacts, Topology, redis_id};
use crate::table::flag::Flag::{Admin, Fast, Loading, NoAsyncLoading, NoScript, Stale};
use crate::table::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument,
};
use crate::table::traits::Role;
use crate::words::integer;

const LAST_SLOT: u16 = SLOTS - 1;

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
    CommandSpec {
        name: "asking",
        arity: 1,
        run: in_cluster_mode!(asking),
        summary: "Has no effect, because no node replies with ASK.",
        about: About { flags: &[Fast], categories: &["@fast", "@connection"], ..CLUSTER },
    },
    CommandSpec {
        name: "cluster",
        arity: -2,
        run: Handler::Subcommand,
        summary: "Commands for Redis Cluster clients, on the port of --cluster-listen.",
        about: About {
            flags: &[],
            complexity: "Depends on the subcommand.",
            subcommands: SUBCOMMANDS,
            ..CLUSTER
        },
    },
];

const SUBCOMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "cluster|slots",
        arity: 2,
        run: in_cluster_mode!(slots),
        summary: "Returns the range of all slots, with its master and reachable replicas.",
        about: MAP,
    },
    CommandSpec {
        name: "cluster|shards",
        arity: 2,
        run: in_cluster_mode!(shards),
        summary: "Returns the shard with its slots and nodes.",
        about: About { since: "7.0.0", ..MAP },
    },
    CommandSpec {
        name: "cluster|nodes",
        arity: 2,
        run: in_cluster_mode!(nodes),
        summary: "Returns one line for each node.",
        about: MAP,
    },
    CommandSpec {
        name: "cluster|replicas",
        arity: 3,
        run: in_cluster_mode!(replicas),
        summary: "Returns one line for each replica of the master.",
        about: About { role: Role::ReportsLeader, since: "5.0.0", arguments: NODE, ..INSPECT },
    },
    CommandSpec {
        name: "cluster|slaves",
        arity: 3,
        run: in_cluster_mode!(replicas),
        summary: "The former name of CLUSTER REPLICAS.",
        about: About { role: Role::ReportsLeader, arguments: NODE, ..INSPECT },
    },
    CommandSpec {
        name: "cluster|info",
        arity: 2,
        run: in_cluster_mode!(info),
        summary: "Returns the number of slots and nodes, and the term as the epoch.",
        about: CLUSTER,
    },
    CommandSpec {
        name: "cluster|myid",
        arity: 2,
        run: in_cluster_mode!(my_id),
        summary: "Returns the id of this node.",
        about: CLUSTER,
    },
    CommandSpec {
        name: "cluster|keyslot",
        arity: 3,
        run: in_cluster_mode!(key_slot),
        summary: "Returns the hash slot of a key.",
        about: About { arguments: &[argument("key", Kind::String)], ..CLUSTER },
    },
    CommandSpec {
        name: "cluster|countkeysinslot",
        arity: 3,
        run: in_cluster_mode!(count_keys),
        summary: "Returns the number of keys that this node has in a slot.",
        about: About { arguments: &[SLOT], ..ALL_KEYS },
    },
    CommandSpec {
        name: "cluster|getkeysinslot",
        arity: 4,
        run: in_cluster_mode!(get_keys),
        summary: "Returns keys that this node has in a slot.",
        about: About { arguments: &[SLOT, argument("count", Kind::Integer)], ..ALL_KEYS },
    },
    CommandSpec {
        name: "cluster|help",
        arity: 2,
        run: in_cluster_mode!(list_subcommands),
        summary: "Lists the subcommands.",
        about: About { flags: &[Loading, Stale], since: "5.0.0", ..CLUSTER },
    },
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
    CommandSpec { name, arity, run: in_cluster_mode!(refuse), summary, about }
}

fn refuse<'a>(_: Arguments<'a>, _: &mut CommandContext<'_>) -> Answered<'a> {
    Err(CommandError::Words(
        "ERR this CLUSTER subcommand is not supported: one Raft group has all slots; use `kvorum \
         member`, `kvorum transfer` or `kvorum status`",
    ))
}

fn list_subcommands<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    help(args, &mut context.reply)
}

fn asking<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    context.reply.simple("OK");
    Ok(())
}

fn id_of(facts: &Facts<'_>, member: &MemberFacts) -> String {
    redis_id(facts.cluster.cluster_id, member.id)
}

fn slots<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let (facts, reply) = (context.facts, &mut context.reply);
    let mut topology = (facts.topology)();
    topology.replicas.retain(|replica| replica.is_reachable);
    reply.array(1);
    reply.array(3 + topology.replicas.len());
    reply.unsigned(0);
    reply.unsigned(LAST_SLOT.into());
    for member in topology.members() {
        let (host, port) = member.host_and_port();
        reply.array(4);
        reply.bulk(host.as_bytes());
        reply.unsigned(port.into());
        reply.bulk(id_of(facts, member).as_bytes());
        reply.map(0);
    }
    Ok(())
}

fn shards<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let (facts, reply) = (context.facts, &mut context.reply);
    let topology = (facts.topology)();
    reply.array(1);
    reply.map(2);
    reply.bulk(b"slots");
    reply.array(2);
    reply.unsigned(0);
    reply.unsigned(LAST_SLOT.into());
    reply.bulk(b"nodes");
    reply.array(1 + topology.replicas.len());
    for member in topology.members() {
        let (host, port) = member.host_and_port();
        let role = if member.id == topology.master.id { "master" } else { "replica" };
        reply.map(7);
        field(reply, "id", &id_of(facts, member));
        reply.bulk(b"port");
        reply.unsigned(port.into());
        field(reply, "ip", host);
        field(reply, "endpoint", host);
        field(reply, "role", role);
        reply.bulk(b"replication-offset");
        reply.unsigned(facts.cluster.commit.0);
        field(reply, "health", if member.is_reachable { "online" } else { "fail" });
    }
    Ok(())
}

fn field(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

/// Returns a member's line in `CLUSTER NODES`. There is no cluster bus, so its port is 0.
fn node_line(facts: &Facts<'_>, topology: &Topology, member: &MemberFacts) -> String {
    let (id, (host, port)) = (id_of(facts, member), member.host_and_port());
    let myself = if member.id == facts.cluster.node_id { "myself," } else { "" };
    let (fail, link) =
        if member.is_reachable { ("", "connected") } else { (",fail", "disconnected") };
    let (role, master, slots) = match member.id == topology.master.id {
        true => ("master", "-".to_owned(), format!(" 0-{LAST_SLOT}")),
        false => ("slave", id_of(facts, &topology.master), String::new()),
    };
    let epoch = facts.cluster.term;
    format!("{id} {host}:{port}@0 {myself}{role}{fail} {master} 0 0 {epoch} {link}{slots}")
}

fn nodes<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let topology = (context.facts.topology)();
    let lines = topology.members().map(|it| node_line(context.facts, &topology, it) + "\n");
    context.reply.verbatim(&lines.collect::<String>());
    Ok(())
}

/// `CLUSTER REPLICAS node-id`.
fn replicas<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let (facts, topology) = (context.facts, (context.facts.topology)());
    match topology.members().position(|it| id_of(facts, it).as_bytes() == args.get(2)) {
        Some(0) => {}
        Some(_) => return Err(CommandError::Words("ERR The specified node is not a master")),
        None => return Err(CommandError::Quoted("ERR Unknown node ", args.get(2))),
    }
    context.reply.array(topology.replicas.len());
    for replica in &topology.replicas {
        context.reply.bulk(node_line(facts, &topology, replica).as_bytes());
    }
    Ok(())
}

/// The state is `ok` even without a leader, because ioredis would otherwise not connect at all.
fn info<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let nodes = 1 + (context.facts.topology)().replicas.len() as u64;
    let (slots, epoch) = (u64::from(SLOTS), context.facts.cluster.term.0);
    let mut text = "cluster_state:ok\r\n".to_owned();
    for (name, value) in [
        ("slots_assigned", slots),
        ("slots_ok", slots),
        ("slots_pfail", 0),
        ("slots_fail", 0),
        ("known_nodes", nodes),
        ("size", 1),
        ("current_epoch", epoch),
        ("my_epoch", epoch),
    ] {
        write!(text, "cluster_{name}:{value}\r\n").expect("writing to a String cannot fail");
    }
    context.reply.verbatim(&text);
    Ok(())
}

pub(super) fn my_id<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let cluster = &context.facts.cluster;
    context.reply.bulk(redis_id(cluster.cluster_id, cluster.node_id).as_bytes());
    Ok(())
}

fn key_slot<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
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
fn count_keys<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let slot = valid_slot(integer(args.get(2))?).ok_or(CommandError::Words("ERR Invalid slot"))?;
    let mut count = 0;
    each_key(context, slot, |_| count += 1);
    context.reply.unsigned(count);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT slot count`.
fn get_keys<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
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
