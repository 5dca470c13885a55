//! Diagnostic commands: `SLOWLOG`, `COMMANDLOG` and `MEMORY`. `DEBUG` is always rejected.

use kvorum_protocol::cluster_version::{RELEASE_0_1_5, Rules};
use kvorum_protocol::resp::{Arguments, Reply};

use super::latency;
use super::unsupported::MALLOC_STATS;
use crate::command_error::{Checked, CommandError};
use crate::effects::LogKind;
use crate::effects::{After, ServerEffect};
use crate::keyspace::{Found, Keyspace, peek};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandContext, CommandSpec, Handler, KEY, Kind, argument, help,
    optional, row, token, word,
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
    row("commandlog", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about the logs of slow commands, large requests and large replies.")
        .since(COMMAND_LOG.since)
        .cluster_version(RELEASE_0_1_5)
        .parent_of(COMMANDLOG),
];

const SLOWLOG: &[CommandSpec] = &[
    row("slowlog|get", -2, Handler::Barrier(slowlog_get), ADMIN)
        .summary("Returns the newest slow log entries: 10 by default, or all for -1.")
        .since("2.2.12")
        .arguments(&[optional(argument("count", Kind::Integer))]),
    row("slowlog|len", 2, Handler::Barrier(log_len), ADMIN)
        .summary("Returns the number of slow log entries.")
        .since("2.2.12"),
    row("slowlog|reset", 2, Handler::Barrier(log_reset), ADMIN)
        .summary("Clears the slow log.")
        .since("2.2.12"),
    row("slowlog|help", 2, Handler::Answer(|_, reply| help(SLOWLOG, reply)), HELP)
        .summary("Lists the subcommands.")
        .since("6.2.0"),
];

const LOG_TYPES: &[Argument] = &[
    word("slow", "SLOW"),
    word("large-request", "LARGE-REQUEST"),
    word("large-reply", "LARGE-REPLY"),
];

const LOG_TYPE: Argument = argument("type", Kind::OneOf(LOG_TYPES));

const COMMAND_LOG: About = About { since: "8.1.0", cluster_version: RELEASE_0_1_5, ..ADMIN };

const COMMANDLOG: &[CommandSpec] = &[
    row("commandlog|get", 4, Handler::Barrier(commandlog_get), COMMAND_LOG)
        .summary("Returns the newest entries of a log, or all for -1.")
        .complexity("O(N) where N is the number of entries returned")
        .arguments(&[argument("count", Kind::Integer), LOG_TYPE]),
    row("commandlog|len", 3, Handler::Barrier(log_len), COMMAND_LOG)
        .summary("Returns the number of entries of a log.")
        .arguments(&[LOG_TYPE]),
    row("commandlog|reset", 3, Handler::Barrier(log_reset), COMMAND_LOG)
        .summary("Clears a log.")
        .arguments(&[LOG_TYPE]),
    row("commandlog|help", 2, Handler::Answer(|_, reply| help(COMMANDLOG, reply)), HELP)
        .summary("Lists the subcommands.")
        .since(COMMAND_LOG.since)
        .cluster_version(RELEASE_0_1_5),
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

/// Returns the log that the argument at `position` names. `SLOWLOG` has no such argument.
fn log_kind(args: Arguments<'_>, position: usize) -> Result<LogKind, CommandError<'static>> {
    let Some(name) = args.from(position).next() else { return Ok(LogKind::Slow) };
    let at = LOG_TYPES.iter().position(|it| is(name, it.name));
    let error = "ERR type should be one of the following: slow, large-request, large-reply";
    at.map(|at| LogKind::ALL[at]).ok_or(CommandError::Words(error))
}

fn entry_count(word: &[u8]) -> Result<usize, CommandError<'static>> {
    match integer(word) {
        Ok(-1) => Ok(usize::MAX),
        count => {
            let count = count.ok().and_then(|count| usize::try_from(count).ok());
            count.ok_or(CommandError::Words("ERR count should be greater than or equal to -1"))
        }
    }
}

/// `SLOWLOG GET [count]`.
fn slowlog_get(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let count = match args.len() {
        2 => 10,
        3 => entry_count(args.get(2))?,
        _ => return Err(CommandError::WrongArity("slowlog|get")),
    };
    put_entries(count, LogKind::Slow, context);
    Ok(())
}

/// `COMMANDLOG GET count type`.
fn commandlog_get(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    put_entries(entry_count(args.get(2))?, log_kind(args, 3)?, context);
    Ok(())
}

fn put_entries(count: usize, kind: LogKind, context: &mut CommandContext<'_>) {
    let users = &context.facts.users;
    let (entries, reply) = (&context.facts.slow_log[kind].entries, &mut context.reply);
    reply.array(count.min(entries.len()));
    for entry in entries.iter().take(count) {
        reply.array(6);
        reply.unsigned(entry.id);
        reply.unsigned(entry.unix_time_s);
        reply.unsigned(entry.value);
        // Any argument can contain the name of a key.
        let words = match users.may_read_all {
            true => &entry.arguments,
            false => &(users.readable_words)(&entry.arguments),
        };
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word));
        for text in [&entry.address, &entry.name] {
            reply.bulk(if users.sees_others { text.as_bytes() } else { b"" });
        }
    }
}

/// `SLOWLOG LEN` and `COMMANDLOG LEN type`.
fn log_len(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.unsigned(context.facts.slow_log[log_kind(args, 2)?].entries.len() as u64);
    Ok(())
}

/// `SLOWLOG RESET` and `COMMANDLOG RESET type`.
fn log_reset(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.after = After::Effect(ServerEffect::ResetLog(log_kind(args, 2)?));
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
    let Some(found) = peek(keys, key) else {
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
        ("key-indexes.bytes", (context.facts.resources)().key_index_bytes),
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
    // As in the limit, buffers and the indexes of key names do not count.
    let overhead = context.facts.stats.buffer_memory + (context.facts.resources)().key_index_bytes;
    let used = context.facts.stats.used_memory.saturating_sub(overhead);
    context.reply.verbatim(&match context.facts.server.memory_max {
        None => format!("{used} bytes are used; there is no limit (--memory-max).\n"),
        Some(most) if used / 9 >= most / 10 => format!(
            "{used} of {most} bytes (--memory-max) are used. At the limit, keys are evicted or \
             writes are refused. Delete keys, drop search indexes, or raise the limit with CONFIG \
             SET maxmemory.\n"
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
