//! Commands that observe client traffic: `MONITOR` and `HOTKEYS`.

use std::time::Duration;

use kvorum_protocol::resp::Arguments;

use crate::command_error::CommandError;
use crate::dispatch::After;
use crate::effects::ServerEffect;
use crate::table::flag::Flag;
use crate::table::spec::{
    ABOUT, About, Answered, CommandContext, CommandSpec, Handler, Kind, argument, optional,
};
use crate::words::integer;

const FAMILY: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous"],
    group: "server",
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "monitor",
        arity: 1,
        run: Handler::Barrier(monitor),
        summary: "Shows every command that clients send to this node, until RESET.",
        about: FAMILY,
    },
    CommandSpec {
        name: "hotkeys",
        arity: -1,
        run: Handler::Barrier(hot_keys),
        summary: "Returns the keys that clients of this node use most, by samples.",
        about: About { arguments: &[optional(argument("count", Kind::Integer))], ..FAMILY },
    },
];

fn monitor<'a>(_: Arguments<'a>, scene: &mut CommandContext<'_>) -> Answered<'a> {
    scene.session.begin_to_monitor();
    scene.after = After::Obey(ServerEffect::Monitor);
    scene.reply.simple("OK");
    Ok(())
}

/// The default number of keys to return.
const HOT_KEYS_DEFAULT: usize = 10;

/// `HOTKEYS [count]`: replies with each key, its database and its estimated requests per second.
fn hot_keys<'a>(args: Arguments<'a>, scene: &mut CommandContext<'_>) -> Answered<'a> {
    let count = match args.len() {
        1 => HOT_KEYS_DEFAULT,
        2 => usize::try_from(integer(args.get(1))?).map_err(|_| CommandError::Syntax)?,
        _ => return Err(CommandError::WrongArity("hotkeys")),
    };
    let hottest = scene.facts.hot_keys.hottest(Duration::from_secs(scene.facts.server.uptime_s));
    scene.reply.array(hottest.len().min(count));
    for hot in hottest.iter().take(count) {
        scene.reply.array(3);
        scene.reply.bulk(hot.key);
        scene.reply.unsigned(u64::from(hot.database));
        scene.reply.unsigned(hot.requests_a_second);
    }
    Ok(())
}
