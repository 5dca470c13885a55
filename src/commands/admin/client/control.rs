//! `CLIENT` subcommands that kill or unblock connections, or control replies.

use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::resp::{Arguments, Reply};

use super::CLIENT;
use super::filter::{Client, FILTERS, Filter};
use crate::command_error::{Checked, CommandError};
use crate::connection::{ConnectionState, ReplyMode};
use crate::effects::{After, ServerEffect};
use crate::spec::flag::Flag;
use crate::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, optional, row,
    word,
};
use crate::stats::facts::ClientFacts;
use crate::words::{integer, is};

pub(crate) const ADMIN: About = About {
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@admin", "@slow", "@dangerous", "@connection"],
    ..CLIENT
};

pub(crate) const SWITCH: &[Argument] =
    &[argument("enabled", Kind::OneOf(&[word("on", "ON"), word("off", "OFF")]))];

pub(crate) const KILL: CommandSpec = row("client|kill", -3, Handler::Barrier(kill), ADMIN)
    .summary("Closes RESP connections.")
    .since("2.4.0")
    .complexity("O(N) where N is the number of connections")
    .arguments(&[argument(
        "filter",
        Kind::OneOf(&[
            argument("old-format", Kind::String),
            argument("new-format", Kind::Block(FILTERS)),
        ]),
    )]);

pub(crate) const UNBLOCK: CommandSpec = row("client|unblock", -3, Handler::Barrier(unblock), ADMIN)
    .summary("Ends the wait of a connection that is in a blocking command.")
    .since("5.0.0")
    .complexity("O(N) where N is the number of connections")
    .arguments(&[
        argument("client-id", Kind::Integer),
        optional(argument(
            "unblock-type",
            Kind::OneOf(&[word("timeout", "TIMEOUT"), word("error", "ERROR")]),
        )),
    ])
    .cluster_version(COLLECTIONS);

pub(crate) const NO_EVICT: CommandSpec = row("client|no-evict", 3, Handler::Answer(switch), ADMIN)
    .summary("Does nothing: only clients that do not read their replies are evicted.")
    .since("7.0.0")
    .arguments(SWITCH);

pub(crate) const NO_TOUCH: CommandSpec =
    row("client|no-touch", 3, Handler::Report(no_touch, switch), CLIENT)
        .summary("Chooses whether the connection's reads count as uses of their keys.")
        .since("7.2.0")
        .arguments(SWITCH);

pub(crate) const REPLY: CommandSpec = row("client|reply", 3, Handler::Session(reply, None), CLIENT)
    .summary("Chooses whether the connection gets replies.")
    .since("3.2.0")
    .arguments(&[argument(
        "action",
        Kind::OneOf(&[word("on", "ON"), word("off", "OFF"), word("skip", "SKIP")]),
    )]);

/// `CLIENT KILL address`, or `CLIENT KILL filter value [filter value ...]`.
fn kill<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let parse_id = |id: &[u8]| {
        let id = integer(id).ok().filter(|id| *id > 0).map(i64::unsigned_abs);
        id.ok_or(CommandError::Words("ERR client-id should be greater than 0"))
    };
    let filter = match args.len() {
        3 => Filter::of_address(args.get(2)),
        _ => Filter::parse(args, &context.facts.users, parse_id)?,
    };
    let mut ids = Vec::new();
    let mut visit = |client: ClientFacts<'_>, session: &ConnectionState| {
        if filter.matches(&Client::local(&client, session)) {
            ids.push(client.id);
        }
    };
    (context.facts.other_clients)(&mut visit);
    if filter.skips_caller == Some(false) {
        visit(context.facts.client, context.session);
    }
    match args.len() {
        3 if ids.is_empty() => return Err(CommandError::Words("ERR No such client")),
        3 => context.reply.simple("OK"),
        _ => context.reply.unsigned(ids.len() as u64),
    }
    context.after = After::Effect(ServerEffect::Kill(ids));
    Ok(())
}

/// `CLIENT UNBLOCK id [TIMEOUT|ERROR]`.
fn unblock(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let with_error = match args.len() {
        3 => false,
        4 if is(args.get(3), "TIMEOUT") => false,
        4 if is(args.get(3), "ERROR") => true,
        4 => {
            let error = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(CommandError::Words(error));
        }
        _ => return Err(CommandError::Syntax),
    };
    // No connection has the id 0.
    let id = u64::try_from(integer(args.get(2))?).unwrap_or(0);
    let mut is_blocked = false;
    (context.facts.other_clients)(&mut |client: ClientFacts<'_>, _: &ConnectionState| {
        is_blocked |= client.id == id && client.is_blocked;
    });
    context.reply.unsigned(is_blocked.into());
    if is_blocked {
        context.after = After::Effect(ServerEffect::Unblock { id, with_error });
    }
    Ok(())
}

fn no_touch(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    switch(args, &mut context.reply)?;
    context.session.is_no_touch = is(args.get(2), "ON");
    Ok(())
}

fn switch(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    if !is(args.get(2), "ON") && !is(args.get(2), "OFF") {
        return Err(CommandError::Syntax);
    }
    reply.simple("OK");
    Ok(())
}

/// Only `ON` is answered.
fn reply(args: Arguments<'_>, session: &mut ConnectionState, reply: &mut Reply<'_>) -> Checked {
    match args.get(2) {
        word if is(word, "ON") => {
            session.set_reply_mode(ReplyMode::All);
            reply.simple("OK");
        }
        word if is(word, "OFF") => session.set_reply_mode(ReplyMode::Nothing),
        word if is(word, "SKIP") => {
            session.skip_next();
        }
        _ => return Err(CommandError::Syntax),
    }
    Ok(())
}
