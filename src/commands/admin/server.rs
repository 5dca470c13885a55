//! Server commands: `INFO`, `BGSAVE`, `LASTSAVE` and `TIME`.

use kvorum_protocol::resp::Arguments;

use crate::command_error::{Checked, CommandError};
use crate::effects::After;
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{
    ABOUT, About, CommandContext, CommandSpec, Handler, Kind, argument, many, optional, row, token,
};
use crate::stats::info;

pub(crate) const SERVER: About = About {
    flags: &[Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &["@fast"],
    group: "server",
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("info", -1, Handler::Barrier(info), SERVER)
        .summary("Returns the state and the statistics of the server.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@slow", "@dangerous"])
        .arguments(&[optional(many(argument("section", Kind::String)))]),
    row("bgsave", -1, Handler::Barrier(bgsave), SERVER)
        .summary("Starts a snapshot of the node.")
        .flags(&[Flag::Admin, Flag::NoScript, Flag::NoAsyncLoading])
        .categories(&["@admin", "@slow", "@dangerous"])
        .arguments(&[optional(token("SCHEDULE", "schedule", Kind::PureToken))]),
    row("lastsave", 1, Handler::Barrier(lastsave), SERVER)
        .summary("Returns when the last snapshot of the node was finished.")
        .categories(&["@admin", "@fast", "@dangerous"]),
    row("time", 1, Handler::Barrier(time), SERVER)
        .summary("Returns the server's time.")
        .role(Role::ReturnsTime)
        .since("2.6.0"),
];

fn info(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    info::print(args, context.facts, &mut context.reply);
    Ok(())
}

/// `BGSAVE [SCHEDULE]`. `SCHEDULE` has no effect, because no other job delays a snapshot.
fn bgsave(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    if args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"CANCEL") {
        return Err(CommandError::Words(
            "ERR BGSAVE CANCEL is not supported: a node needs its snapshots to compact its log; \
             wait until INFO persistence reports the end",
        ));
    }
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

fn lastsave(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.unsigned(context.facts.stats.snapshots.saved_at_s);
    Ok(())
}

/// Seconds, and microseconds of the second.
fn time(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let now = context.facts.server.unix_time_us;
    context.reply.array(2);
    context.reply.bulk((now / 1_000_000).to_string().as_bytes());
    context.reply.bulk((now % 1_000_000).to_string().as_bytes());
    Ok(())
}
