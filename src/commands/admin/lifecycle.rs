//! Commands that save a node, stop it, or move its leadership.

use kvorum_protocol::cluster_version::STREAMS;
use kvorum_protocol::limits::Limits;
use kvorum_protocol::request::Request;
use kvorum_protocol::resp::{Arguments, Shape};

use crate::command_error::{Checked, CommandError, host_and_port};
use crate::connection::Mode;
use crate::effects::{Action, After, ServerEffect};
use crate::spec::flag::Flag::{
    Admin, AllowBusy, Fast, Loading, NoAsyncLoading, NoMulti, NoScript, ReadOnly, Stale,
};
use crate::spec::{
    ABOUT, About, Argument, CommandContext, CommandSpec, Handler, Kind, argument, optional, row,
    token, word,
};
use crate::stats::facts::{NodeRole, REDIS_VERSION};
use crate::words::{integer, is};

/// These commands never become log entries, so a node serves them under any cluster version. The
/// version only hides them from the scripts and transactions of older entries.
pub(super) const ADMIN: About = About {
    flags: &[Admin, NoScript, NoAsyncLoading],
    categories: &["@admin", "@slow", "@dangerous"],
    group: "server",
    cluster_version: STREAMS,
    ..ABOUT
};

pub(super) const HOST: Argument = argument("host", Kind::String);
pub(super) const PORT: Argument = argument("port", Kind::Integer);

pub(crate) const ROWS: &[CommandSpec] = &[
    row("save", 1, Handler::Request(save), ADMIN)
        .summary("Takes a snapshot of the node, and replies when it is durable.")
        .flags(&[Admin, NoScript, NoAsyncLoading, NoMulti])
        .complexity("O(N) where N is the number of keys"),
    row("bgrewriteaof", 1, Handler::Barrier(rewrite_log), ADMIN)
        .summary("Starts a snapshot, after which the node compacts its log."),
    row("shutdown", -1, Handler::Barrier(shutdown), ADMIN)
        .summary("Stops the node, as SIGTERM does.")
        .flags(&[Admin, NoScript, Loading, Stale, NoMulti, AllowBusy])
        .arguments(&[
            optional(argument(
                "save-selector",
                Kind::OneOf(&[word("nosave", "NOSAVE"), word("save", "SAVE")]),
            )),
            optional(word("now", "NOW")),
            optional(word("force", "FORCE")),
            optional(word("abort", "ABORT")),
        ]),
    row("failover", -1, Handler::Barrier(failover), ADMIN)
        .summary("Starts a leadership transfer to another voter.")
        .flags(&[Admin, NoScript, Stale])
        .since("6.2.0")
        .arguments(&[
            optional(token(
                "TO",
                "target",
                Kind::Block(&[HOST, PORT, optional(word("force", "FORCE"))]),
            )),
            optional(word("abort", "ABORT")),
            optional(token("TIMEOUT", "milliseconds", Kind::Integer)),
        ]),
    row("lolwut", -1, Handler::Barrier(lolwut), ADMIN)
        .summary("Returns the version of the server.")
        .flags(&[ReadOnly, Fast])
        .categories(&["@read", "@fast"])
        .since("5.0.0")
        .arguments(&[optional(token("VERSION", "version", Kind::Integer))]),
];

fn save<'a>(
    _: Arguments<'a>,
    _: &Limits,
    _: &'a mut Vec<u8>,
) -> Result<Action<'a>, CommandError<'a>> {
    Ok(Action::Request { request: Request::Snapshot, shape: Shape::Done })
}

fn rewrite_log(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.simple(match context.facts.stats.snapshots.in_progress {
        true => "Background append only file rewriting scheduled",
        false => "Background append only file rewriting started",
    });
    context.after = After::Snapshot;
    Ok(())
}

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`, which has no reply. The options have no effect,
/// because the log already holds every write.
fn shutdown(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let count = |option: &str| args.from(1).filter(|word| is(word, option)).count();
    if count("SAFE") + count("FAILOVER") > 0 {
        return Err(CommandError::Words(
            "ERR SHUTDOWN SAFE and SHUTDOWN FAILOVER are not supported: a leader always transfers \
             its leadership before it stops; check the other voters with `kvorum status`, and \
             leave the option out",
        ));
    }
    let [nosave, save, now, force, abort] = ["NOSAVE", "SAVE", "NOW", "FORCE", "ABORT"].map(count);
    let others = nosave + save + now + force;
    if 1 + others + abort != args.len() || nosave > 0 && save > 0 || abort > 0 && others > 0 {
        return Err(CommandError::Syntax);
    }
    if abort > 0 {
        return Err(CommandError::Words("ERR No shutdown in progress."));
    }
    context.after = After::Effect(ServerEffect::Shutdown);
    Ok(())
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`. `TIMEOUT` has no effect,
/// because a transfer ends within one election timeout.
fn failover(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let refuse = |text| Err(CommandError::Words(text));
    if context.session.mode() == Mode::Cluster {
        return refuse("ERR FAILOVER not allowed in cluster mode.");
    }
    if args.len() == 2 && is(args.get(1), "ABORT") {
        return refuse(
            "ERR FAILOVER ABORT is not supported: a leadership transfer ends by itself within one \
             election timeout",
        );
    }
    let (mut target, mut has_timeout, mut forces) = (None, false, false);
    let mut words = args.from(1);
    while let Some(option) = words.next() {
        let mut next = || words.next().ok_or(CommandError::Syntax);
        if is(option, "TIMEOUT") && !has_timeout {
            has_timeout = true;
            if integer(next()?)? <= 0 {
                return refuse("ERR FAILOVER timeout must be greater than 0");
            }
        } else if is(option, "TO") && target.is_none() {
            target = Some((next()?, integer(next()?)?));
        } else if is(option, "FORCE") && !forces {
            forces = true;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let cluster = &context.facts.cluster;
    if cluster.role != NodeRole::Leader {
        return refuse("ERR FAILOVER is not valid when server is a replica.");
    }
    if !cluster.replicas.iter().any(|replica| replica.connected) {
        return refuse("ERR FAILOVER requires connected replicas.");
    }
    if forces {
        return refuse(
            "ERR FAILOVER FORCE is not supported: a voter that lags cannot become the leader; \
             omit FORCE",
        );
    }
    let is_target = |address: &&str| {
        let (host, port) = host_and_port(address);
        target == Some((host.as_bytes(), port.into()))
    };
    let address = cluster.replicas.iter().map(|replica| replica.address).find(is_target);
    if target.is_some() && address.is_none() {
        return refuse("ERR FAILOVER target HOST and PORT is not a replica.");
    }
    context.after = After::Transfer(address.map(str::to_owned));
    context.reply.simple("OK");
    Ok(())
}

/// `LOLWUT [VERSION version]`: the version line with which Redis ends its reply.
fn lolwut(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    if args.len() > 2 && is(args.get(1), "VERSION") {
        integer(args.get(2))?;
    }
    let version = context.facts.server.version;
    context.reply.verbatim(&format!("Redis ver. {REDIS_VERSION} (kvorum {version})\n"));
    Ok(())
}
