//! Commands that observe client traffic: `MONITOR` and `HOTKEYS`.

use std::time::Duration;

use kvorum_protocol::resp::Arguments;

use crate::command_error::{Checked, CommandError};
use crate::effects::{After, ServerEffect};
use crate::spec::flag::Flag;
use crate::spec::{
    ABOUT, About, CommandContext, CommandSpec, Handler, Kind, argument, optional, row,
};
use crate::words::{integer, is};

const FAMILY: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous"],
    group: "server",
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("monitor", 1, Handler::Barrier(monitor), FAMILY)
        .summary("Shows every command that clients send to this node, until RESET.")
        .flags(&[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale, Flag::ChangesMode]),
    row("hotkeys", -1, Handler::Barrier(hot_keys), FAMILY)
        .summary("Returns the most requested keys of this node, found by sampling.")
        .arguments(&[optional(argument("count", Kind::Integer))]),
];

fn monitor(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    if !context.facts.users.may_read_all {
        return Err(CommandError::Words(
            "NOPERM MONITOR shows all keys and values; the user needs the rule %R~*",
        ));
    }
    context.session.begin_to_monitor();
    context.after = After::Effect(ServerEffect::Monitor);
    context.reply.simple("OK");
    Ok(())
}

/// The default number of keys to return.
const HOT_KEYS_DEFAULT: usize = 10;

/// `HOTKEYS [count]`: replies with each key, its database and its estimated requests per second.
fn hot_keys(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let is_subcommand =
        |word| ["START", "STOP", "GET", "RESET", "HELP"].iter().any(|it| is(word, it));
    if args.from(1).next().is_some_and(is_subcommand) {
        return Err(CommandError::Words(
            "ERR HOTKEYS START, STOP, GET, RESET and HELP are not supported: a node always samples \
             its requests; use HOTKEYS [count]",
        ));
    }
    let count = match args.len() {
        1 => HOT_KEYS_DEFAULT,
        2 => usize::try_from(integer(args.get(1))?).map_err(|_| CommandError::Syntax)?,
        _ => return Err(CommandError::WrongArity("hotkeys")),
    };
    let mut hottest =
        context.facts.hot_keys.hottest(Duration::from_secs(context.facts.server.uptime_s));
    hottest.retain(|hot| (context.facts.users.may_read)(hot.database, hot.key));
    context.reply.array(hottest.len().min(count));
    for hot in hottest.iter().take(count) {
        context.reply.array(3);
        context.reply.bulk(hot.key);
        context.reply.unsigned(u64::from(hot.database));
        context.reply.unsigned(hot.requests_a_second);
    }
    Ok(())
}
