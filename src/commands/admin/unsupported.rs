//! The commands of Redis that kvorum refuses: Redis's replication, key migration, modules and
//! debugging aids. Each has Redis's metadata, and an error that names kvorum's alternative.

use kvorum_protocol::resp::Arguments;

use super::lifecycle::{ADMIN, HOST, PORT};
use crate::command_error::{Checked, CommandError};
use crate::spec::flag::Flag::{
    Admin, AllowBusy, Asking, DenyOom, Loading, MovableKeys, NoAsyncLoading, NoMulti, NoScript,
    Stale, Write,
};
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{About, CommandContext, CommandSpec, Handler, Secrets, help, row};
use crate::words::is;

/// Builds the handler that replies with this error.
macro_rules! refusal {
    ($text:expr) => {
        Handler::Barrier(|_, _| Err(CommandError::Words($text)))
    };
}

const fn unsupported(name: &'static str, arity: i8, run: Handler, about: About) -> CommandSpec {
    row(name, arity, run, about).summary("Not supported: the error names the alternative.")
}

const PARENT: About =
    About { flags: &[], categories: &["@slow"], complexity: "Depends on the subcommand.", ..ADMIN };

const REPLICAOF: About =
    About { flags: &[Admin, NoScript, Stale, NoAsyncLoading], arguments: &[HOST, PORT], ..ADMIN };

const SYNC: About = About { flags: &[Admin, NoScript, NoAsyncLoading, NoMulti], ..ADMIN };

const NO_REPLICATION: Handler = refusal!(
    "ERR Redis's replication protocol is not supported: nodes replicate with Raft; add a replica \
     with `kvorum member add`, or copy the data with `kvorum backup` or `kvorum export`"
);

const HYPERLOGLOG: About = About { since: "2.8.9", group: "hyperloglog", ..ADMIN };

const NO_HYPERLOGLOG_DEBUGGING: Handler = refusal!(
    "ERR PFDEBUG and PFSELFTEST are not supported: they test Redis's internals; use GET to read \
     the registers of a HyperLogLog"
);

const DANGEROUS_WRITE: &[&str] = &["@keyspace", "@write", "@slow", "@dangerous"];

pub(crate) const ROWS: &[CommandSpec] = &[
    unsupported(
        "replicaof",
        3,
        Handler::Barrier(replica_of),
        About { since: "5.0.0", ..REPLICAOF },
    ),
    unsupported("slaveof", 3, Handler::Barrier(replica_of), REPLICAOF),
    unsupported("sync", 1, NO_REPLICATION, SYNC),
    unsupported("psync", -3, NO_REPLICATION, About { since: "2.8.0", ..SYNC }),
    unsupported(
        "replconf",
        -1,
        NO_REPLICATION,
        About { flags: &[Admin, NoScript, Loading, Stale, AllowBusy], since: "3.0.0", ..ADMIN },
    ),
    unsupported(
        "migrate",
        -6,
        refusal!(
            "ERR MIGRATE is not supported: a log entry cannot depend on another server; use DUMP \
             and RESTORE, or `kvorum export` and `kvorum import`"
        ),
        About {
            flags: &[Write, MovableKeys],
            categories: DANGEROUS_WRITE,
            keys: &[
                KeySpec::one(3, KeyUse::ReadDelete),
                KeySpec::after("KEYS", -2, migrated_keys, KeyUse::ReadDelete).rest(1),
            ],
            since: "2.6.0",
            group: "generic",
            secrets: Some(Secrets::From(1)),
            ..ADMIN
        },
    ),
    unsupported(
        "restore-asking",
        -4,
        refusal!("ERR RESTORE-ASKING is not supported: it is part of Redis Cluster; use RESTORE"),
        About {
            flags: &[Write, DenyOom, Asking],
            categories: DANGEROUS_WRITE,
            keys: &[KeySpec::one(1, KeyUse::Overwrite)],
            since: "3.0.0",
            ..ADMIN
        },
    ),
    unsupported(
        "pfdebug",
        3,
        NO_HYPERLOGLOG_DEBUGGING,
        About {
            flags: &[Write, DenyOom, Admin],
            categories: &["@write", "@hyperloglog", "@admin", "@slow", "@dangerous"],
            keys: &[KeySpec::one(2, KeyUse::ReadCached)],
            ..HYPERLOGLOG
        },
    ),
    unsupported(
        "pfselftest",
        1,
        NO_HYPERLOGLOG_DEBUGGING,
        About {
            flags: &[Admin],
            categories: &["@hyperloglog", "@admin", "@slow", "@dangerous"],
            ..HYPERLOGLOG
        },
    ),
    row("module", -2, Handler::Subcommand, PARENT)
        .summary("Commands about modules, which kvorum does not load.")
        .since("4.0.0")
        .parent_of(MODULE_SUBCOMMANDS),
];

const NO_MODULES: Handler = refusal!(
    "ERR modules are not supported: native code could make the nodes diverge; use Lua with \
     FUNCTION LOAD"
);

const MODULE_SUBCOMMANDS: &[CommandSpec] = &[
    row("module|list", 2, Handler::Barrier(list_modules), ADMIN)
        .summary("Lists the modules of Redis whose commands are built in.")
        .flags(&[Admin, NoScript])
        .since("4.0.0"),
    unsupported("module|load", -3, NO_MODULES, About { since: "4.0.0", ..ADMIN }),
    unsupported("module|loadex", -3, NO_MODULES, About { since: "7.0.0", ..ADMIN }),
    unsupported("module|unload", 3, NO_MODULES, About { since: "4.0.0", ..ADMIN }),
    row(
        "module|help",
        2,
        Handler::Barrier(|_, context| help(MODULE_SUBCOMMANDS, &mut context.reply)),
        ADMIN,
    )
    .summary("Lists the subcommands.")
    .flags(&[Loading, Stale])
    .categories(&["@slow"])
    .since("5.0.0"),
];

pub(super) const CONFIG_REWRITE: CommandSpec = unsupported(
    "config|rewrite",
    2,
    refusal!(
        "ERR CONFIG REWRITE is not supported: a node never writes its configuration; edit the \
         file of --config, or the node's flags"
    ),
    About { flags: &[Admin, NoScript, Loading, Stale], since: "2.8.0", ..ADMIN },
);

pub(super) const MALLOC_STATS: CommandSpec = unsupported(
    "memory|malloc-stats",
    2,
    refusal!(
        "ERR MEMORY MALLOC-STATS is not supported: it reports on Redis's allocator; use MEMORY \
         STATS or INFO memory"
    ),
    About { flags: &[], categories: &["@slow"], since: "4.0.0", ..ADMIN },
);

pub(crate) const SCRIPT_DEBUG: CommandSpec = unsupported(
    "script|debug",
    3,
    Handler::Barrier(debug_scripts),
    About {
        flags: &[NoScript],
        categories: &["@slow", "@scripting"],
        since: "3.2.0",
        group: "scripting",
        ..ADMIN
    },
);

/// Returns the position after the `KEYS` option of `MIGRATE`.
fn migrated_keys(args: Arguments<'_>) -> Option<usize> {
    (6..args.len()).find(|at| is(args.get(*at), "KEYS")).map(|at| at + 1)
}

/// `REPLICAOF NO ONE` succeeds on a master, which already is what the command asks for.
fn replica_of(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    if !(context.facts.is_master && is(args.get(1), "NO") && is(args.get(2), "ONE")) {
        return Err(CommandError::Words(
            "ERR REPLICAOF is not supported: the voters elect the leader; add a replica with \
             `kvorum member add`, or send FAILOVER to the leader",
        ));
    }
    context.reply.simple("OK");
    Ok(())
}

fn list_modules(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    crate::stats::modules::put_modules(&mut context.reply);
    Ok(())
}

fn debug_scripts(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    if !is(args.get(2), "NO") {
        return Err(CommandError::Words(
            "ERR SCRIPT DEBUG is not supported: a script runs on every node and cannot pause; use \
             MONITOR to see the commands that it calls",
        ));
    }
    context.reply.simple("OK");
    Ok(())
}
