//! Server commands: `INFO`, `BGSAVE`, `LASTSAVE` and `TIME`.

use kvorum_protocol::resp::Arguments;

use crate::command_error::CommandError;
use crate::dispatch::After;
use crate::stats::info;
use crate::table::flag::Flag;
use crate::table::spec::{
    ABOUT, About, Answered, CommandContext, CommandSpec, Handler, Kind, argument, many, optional,
    token,
};
use crate::table::traits::Role;

pub(crate) const SERVER: About = About {
    flags: &[Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &["@fast"],
    group: "server",
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "info",
        arity: -1,
        run: Handler::Barrier(info),
        summary: "Returns the state and the statistics of the server.",
        about: About {
            flags: &[Flag::Loading, Flag::Stale],
            categories: &["@slow", "@dangerous"],
            arguments: &[optional(many(argument("section", Kind::String)))],
            ..SERVER
        },
    },
    CommandSpec {
        name: "bgsave",
        arity: -1,
        run: Handler::Barrier(bgsave),
        summary: "Starts a snapshot of the node.",
        about: About {
            flags: &[Flag::Admin, Flag::NoScript, Flag::NoAsyncLoading],
            categories: &["@admin", "@slow", "@dangerous"],
            arguments: &[optional(token("SCHEDULE", "schedule", Kind::PureToken))],
            ..SERVER
        },
    },
    CommandSpec {
        name: "lastsave",
        arity: 1,
        run: Handler::Barrier(lastsave),
        summary: "Returns when the last snapshot of the node was finished.",
        about: About { categories: &["@admin", "@fast", "@dangerous"], ..SERVER },
    },
    CommandSpec {
        name: "time",
        arity: 1,
        run: Handler::Barrier(time),
        summary: "Returns the server's time.",
        about: About { role: Role::ReturnsTime, since: "2.6.0", ..SERVER },
    },
];

fn info<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    info::print(args, context.facts, &mut context.reply);
    Ok(())
}

/// `BGSAVE [SCHEDULE]`. `SCHEDULE` has no effect, because no other job delays a snapshot.
fn bgsave<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    if args.len() > 2 || args.from(1).any(|word| !word.eq_ignore_ascii_case(b"SCHEDULE")) {
        return Err(CommandError::Syntax);
    }
    if context.facts.stats.snapshots.in_progress {
        return Err(CommandError::SaveInProgress);
    }
    context.reply.simple("Background saving started");
    context.after = After::Snapshot;
    Ok(())
}

fn lastsave<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    context.reply.unsigned(context.facts.stats.snapshots.saved_at_s);
    Ok(())
}

/// Seconds, and microseconds of the second.
fn time<'a>(_: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let now = context.facts.server.unix_time_us;
    context.reply.array(2);
    context.reply.bulk((now / 1_000_000).to_string().as_bytes());
    context.reply.bulk((now % 1_000_000).to_string().as_bytes());
    Ok(())
}
