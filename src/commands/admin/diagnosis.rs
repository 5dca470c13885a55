//! Diagnostic commands: `SLOWLOG` and `MEMORY`. `DEBUG` is always rejected.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::{Arguments, Reply};

use super::latency;
use super::unsupported::MALLOC_STATS;
use crate::command_error::{Checked, CommandError};
use crate::effects::{After, ServerEffect};
use crate::keyspace::{Found, Keyspace};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, CommandContext, CommandSpec, Handler, KEY, Kind, argument, help, optional, row,
    token,
};
use crate::words::{integer, is};

const FAMILY: About = About { categories: &["@slow"], group: "server", ..ABOUT };

pub(super) const ADMIN: About = About {
    flags: &[Flag::Admin, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous"],
    ..FAMILY
};

pub(super) const HELP: About =
    About { flags: &[Flag::Loading, Flag::Stale], categories: &["@slow"], ..ADMIN };

pub(crate) const ROWS: &[CommandSpec] = &[
    row("slowlog", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about the slow log.")
        .since("2.2.12")
        .parent_of(SLOWLOG),
    row("latency", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about latency.")
        .since("2.8.13")
        .parent_of(latency::SUBCOMMANDS),
    row("memory", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about memory.")
        .since("4.0.0")
        .parent_of(MEMORY),
    row("debug", -2, Handler::Answer(debug), ADMIN).summary("Always an error."),
];

const SLOWLOG: &[CommandSpec] = &[
    row("slowlog|get", -2, Handler::Barrier(slowlog_get), ADMIN)
        .summary("Returns the newest slow log entries: 10 by default, or all for -1.")
        .since("2.2.12")
        .arguments(&[optional(argument("count", Kind::Integer))]),
    row("slowlog|len", 2, Handler::Barrier(slowlog_len), ADMIN)
        .summary("Returns the number of slow log entries.")
        .since("2.2.12"),
    row("slowlog|reset", 2, Handler::Barrier(slowlog_reset), ADMIN)
        .summary("Clears the slow log.")
        .since("2.2.12"),
    row("slowlog|help", 2, Handler::Answer(|_, reply| help(SLOWLOG, reply)), HELP)
        .summary("Lists the subcommands.")
        .since("6.2.0"),
];

const MEMORY: &[CommandSpec] = &[
    row("memory|usage", -3, Handler::Read(usage), FAMILY)
        .summary("Returns the approximate memory use of a key, in bytes.")
        .flags(&[Flag::ReadOnly])
        .categories(&["@read", "@slow"])
        .key_specs(&[KeySpec::one(2, KeyUse::Inspect)])
        .needs_values(|_| false)
        .since("4.0.0")
        .arguments(&[KEY, optional(token("SAMPLES", "count", Kind::Integer))]),
    row("memory|stats", 2, Handler::Barrier(memory_stats), FAMILY)
        .summary("Returns what the node's memory is used for.")
        .since("4.0.0"),
    row("memory|doctor", 2, Handler::Barrier(memory_doctor), FAMILY)
        .summary("Reports whether the node is short of memory.")
        .since("4.0.0"),
    row("memory|purge", 2, Handler::Answer(done), FAMILY)
        .summary("Does nothing: free memory is released within 30 seconds.")
        .since("4.0.0"),
    MALLOC_STATS,
    row("memory|help", 2, Handler::Answer(|_, reply| help(MEMORY, reply)), HELP)
        .summary("Lists the subcommands.")
        .since("4.0.0"),
];

/// `SLOWLOG GET [count]`.
fn slowlog_get(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let entries = context.facts.slow_log.entries();
    let count = match args.len() {
        2 => 10,
        3 => match integer(args.get(2)) {
            Ok(-1) => entries.len(),
            count => {
                let count = count.ok().and_then(|count| usize::try_from(count).ok());
                let words = "ERR count should be greater than or equal to -1";
                count.ok_or(CommandError::Words(words))?
            }
        },
        _ => return Err(CommandError::WrongArity("slowlog|get")),
    };
    let reply = &mut context.reply;
    reply.array(count.min(entries.len()));
    for slow in entries.iter().take(count) {
        reply.array(6);
        reply.unsigned(slow.id);
        reply.unsigned(slow.unix_time_s);
        reply.unsigned(slow.took_us);
        reply.array(slow.arguments.len());
        slow.arguments.iter().for_each(|argument| reply.bulk(argument));
        reply.bulk(slow.address.as_bytes());
        reply.bulk(slow.name.as_bytes());
    }
    Ok(())
}

fn slowlog_len(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.unsigned(context.facts.slow_log.entries().len() as u64);
    Ok(())
}

fn slowlog_reset(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.after = After::Effect(ServerEffect::ForgetSlow);
    context.reply.simple("OK");
    Ok(())
}

fn done(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.simple("OK");
    Ok(())
}

/// The per-key overhead: the item header and a slot in the hash table, which is between half and
/// nearly full.
const KEY_OVERHEAD_BYTES: usize = 32;

/// The overhead of an expiry time.
const DEADLINE_BYTES: usize = 32;

/// `MEMORY USAGE key [SAMPLES count]`. There is nothing to sample in a string.
fn usage(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    match args.len() {
        3 => {}
        5 if is(args.get(3), "SAMPLES") => {
            if integer(args.get(4))? < 0 {
                return Err(CommandError::Syntax);
            }
        }
        _ => return Err(CommandError::Syntax),
    }
    let key = args.get(2);
    let Some(found) = keys.find(key) else {
        reply.null();
        return Ok(());
    };
    reply.unsigned(memory_usage(key, &found));
    Ok(())
}

/// Returns the approximate memory use of a key, in bytes.
pub(crate) fn memory_usage(key: &[u8], found: &Found<'_>) -> u64 {
    let deadline = if found.deadline.is_some() { DEADLINE_BYTES } else { 0 };
    (key.len() + found.value.size() + KEY_OVERHEAD_BYTES + deadline) as u64
}

/// Reports the subset of Redis's fields that applies to kvorum.
fn memory_stats(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let stats = &context.facts.stats;
    let a_key = stats.used_memory.checked_div(stats.keys).unwrap_or(0);
    let figures = [
        ("total.allocated", stats.used_memory),
        ("keys.count", stats.keys),
        ("keys.bytes-per-key", a_key),
        ("allocator.resident", stats.resident_memory),
    ];
    context.reply.map(figures.len());
    for (name, figure) in figures {
        context.reply.bulk(name.as_bytes());
        context.reply.unsigned(figure);
    }
    Ok(())
}

fn memory_doctor(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let (used, most) = (context.facts.stats.used_memory, context.facts.server.memory_max);
    context.reply.verbatim(&match most {
        None => format!("{used} bytes are used; there is no limit (--memory-max).\n"),
        Some(most) if used / 9 >= most / 10 => format!(
            "{used} of {most} bytes (--memory-max) are used: writes that need room will be refused \
             soon. Delete keys, drop search indexes, or restart this node with a larger limit.\n"
        ),
        Some(most) => format!("{used} of {most} bytes (--memory-max) are used.\n"),
    });
    Ok(())
}

fn debug(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    Err(CommandError::Words(if !Rules::of(reply.cluster_version).has_reworded_errors {
        "ERR DEBUG command not allowed: it would stop a node, or change it and not the others"
    } else {
        "ERR DEBUG command not allowed: it would stop a node, or change it and not the others; \
         inspect a node with INFO, OBJECT, MEMORY or `kvorum wal dump`"
    }))
}
