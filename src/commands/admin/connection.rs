//! Connection commands: `PING`, `ECHO`, `SELECT`, `HELLO`, `AUTH`, `QUIT` and `RESET`.

use kvorum_protocol::request::Password;
use kvorum_protocol::resp::{Arguments, Reply, Version};

use crate::command_error::{Checked, CommandError};
use crate::connection::{ConnectionState, Mode, Name, check_name};
use crate::denials::DEFAULT;
use crate::effects::{After, ServerEffect};
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{
    ABOUT, About, Answered, CommandContext, CommandSpec, Handler, Kind, Secrets, StateHandler,
    argument, optional, row, token,
};
use crate::stats::facts::{Facts, REDIS_VERSION};
use crate::words::{database, is};

pub(crate) const CONNECTION: About = About {
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast],
    categories: &["@fast", "@connection"],
    group: "connection",
    ..ABOUT
};

/// The metadata of commands that are allowed before authentication.
const FOR_ALL: About = About {
    flags: &[
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::Fast,
        Flag::NoAuth,
        Flag::AllowBusy,
        Flag::ChangesMode,
    ],
    ..CONNECTION
};

/// Ends whatever the connection is doing, so it is allowed in every state.
const ALWAYS_ALLOWED: About = About {
    flags: &[
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::Fast,
        Flag::NoAuth,
        Flag::AllowBusy,
        Flag::NotQueued,
        Flag::ForSubscribers,
    ],
    ..CONNECTION
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row(
        "ping",
        -1,
        Handler::Session(ping_subscriber, Some(StateHandler::Answer(ping))),
        CONNECTION,
    )
    .summary("Returns PONG, or the message.")
    .flags(&[Flag::Fast, Flag::ForSubscribers])
    .arguments(&[optional(argument("message", Kind::String))]),
    row("echo", 2, Handler::Answer(echo), CONNECTION)
        .summary("Returns its argument.")
        .flags(&[Flag::Loading, Flag::Stale, Flag::Fast])
        .arguments(&[argument("message", Kind::String)]),
    row("select", 2, Handler::Session(select, Some(StateHandler::Answer(selected))), CONNECTION)
        .summary("Chooses a database, from 0 to 15.")
        .role(Role::SelectsDatabase)
        .arguments(&[argument("index", Kind::Integer)]),
    row("hello", -1, Handler::Barrier(hello), FOR_ALL)
        .summary("Selects the protocol version and returns information about the server.")
        .since("6.0.0")
        .arguments(&[optional(argument(
            "arguments",
            Kind::Block(&[
                argument("protover", Kind::Integer),
                optional(token(
                    "AUTH",
                    "auth",
                    Kind::Block(&[
                        argument("username", Kind::String),
                        argument("password", Kind::String),
                    ]),
                )),
                optional(token("SETNAME", "clientname", Kind::String)),
            ]),
        ))])
        .secrets(Secrets::Of(secrets_of_hello)),
    row("auth", -2, Handler::Barrier(auth), FOR_ALL)
        .summary("Authenticates the connection.")
        .arguments(&[
            optional(argument("username", Kind::String)),
            argument("password", Kind::String),
        ])
        .secrets(Secrets::From(1)),
    row("quit", -1, Handler::Barrier(quit), ALWAYS_ALLOWED)
        .summary("Closes the connection after all replies are sent."),
    row("reset", 1, Handler::Barrier(reset), ALWAYS_ALLOWED)
        .summary("Resets the connection to its initial state.")
        .role(Role::Reset)
        .since("6.2.0"),
];

/// A RESP2 subscriber receives the reply in the format of a pub/sub message.
fn ping_subscriber(
    args: Arguments<'_>,
    session: &mut ConnectionState,
    reply: &mut Reply<'_>,
) -> Checked {
    if args.len() > 2 || !session.is_subscribed() || session.version() == Version::Resp3 {
        return ping(args, reply);
    }
    reply.array(2);
    reply.bulk(b"pong");
    reply.bulk(args.from(1).next().unwrap_or_default());
    Ok(())
}

fn ping(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.get(1)),
        _ => return Err(CommandError::WrongArity("ping")),
    }
    Ok(())
}

fn echo(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    reply.bulk(args.get(1));
    Ok(())
}

fn select(args: Arguments<'_>, session: &mut ConnectionState, reply: &mut Reply<'_>) -> Checked {
    session.select(database(args.get(1))?);
    selected(args, reply)
}

/// In a transaction, the database was already selected when the command was queued.
fn selected(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    database(args.get(1))?;
    reply.simple("OK");
    Ok(())
}

/// Returns the user and password of `AUTH`, or of `HELLO` with `AUTH`. Returns `None` for other
/// commands and for invalid arguments.
#[must_use]
pub fn credentials<'a>(args: Arguments<'a>) -> Option<(&'a [u8], Password<'a>)> {
    let (user, password) = match args.get(0) {
        name if is(name, "auth") => match args.len() {
            2 => (DEFAULT.as_bytes(), args.get(1)),
            3 => (args.get(1), args.get(2)),
            _ => return None,
        },
        name if is(name, "hello") => read_hello(args, Version::Resp2).ok()?.credentials?,
        _ => return None,
    };
    Some((user, Password(password)))
}

fn auth(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let users = &context.facts.users;
    match users.login {
        None => return Err(CommandError::Syntax),
        Some(_) if args.len() == 2 && users.default_is_open => {
            return Err(CommandError::NoPassword);
        }
        Some(false) => return Err(CommandError::WrongPassword),
        Some(true) => context.reply.simple("OK"),
    }
    Ok(())
}

/// The arguments of `HELLO`.
struct Hello<'a> {
    version: Version,
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a str>,
}

/// `HELLO [2|3 [AUTH user password] [SETNAME name]]`.
fn read_hello(args: Arguments<'_>, mut version: Version) -> Result<Hello<'_>, CommandError<'_>> {
    let mut words = args.from(1);
    if let Some(word) = words.next() {
        let number = std::str::from_utf8(word).ok().and_then(|word| word.parse::<i64>().ok());
        version = match number.ok_or(CommandError::ProtocolVersion)? {
            2 => Version::Resp2,
            3 => Version::Resp3,
            _ => return Err(CommandError::NoProtocol),
        };
    }
    let (mut credentials, mut name) = (None, None);
    while let Some(option) = words.next() {
        if is(option, "AUTH") && words.len() >= 2 {
            credentials = words.next().zip(words.next());
        } else if is(option, "SETNAME") {
            let word = words.next().ok_or(CommandError::HelloOption(option))?;
            name = Some(connection_name(word)?);
        } else {
            return Err(CommandError::HelloOption(option));
        }
    }
    Ok(Hello { version, credentials, name })
}

/// In an invalid `HELLO`, any argument may be the password.
fn secrets_of_hello(args: Arguments<'_>) -> Option<Secrets> {
    if read_hello(args, Version::Resp2).is_err() {
        return Some(Secrets::From(1));
    }
    let user = 1 + args.from(0).position(|word| is(word, "AUTH"))?;
    let ends_with_name = args.len() == user + 4 && is(args.get(user + 2), "SETNAME");
    Some(if ends_with_name { Secrets::Pair(user) } else { Secrets::From(user) })
}

/// Changes nothing unless all arguments are valid and authentication succeeds.
fn hello<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let Hello { version, name, .. } = read_hello(args, context.session.version())?;
    if context.facts.users.login == Some(false) {
        return Err(CommandError::WrongPassword);
    }
    if context.facts.users.needs_login {
        return Err(CommandError::HelloBeforeLogin);
    }
    context.session.set_version(version);
    if let Some(name) = name {
        context.session.set_name(Name::Connection, name);
    }
    context.reply.version = version;
    print_hello(context.facts, &mut context.reply);
    Ok(())
}

/// In this order, and with bulk strings as keys: redis-cli insists on both.
fn print_hello(facts: &Facts<'_>, reply: &mut Reply<'_>) {
    let has_role = facts.mode != Mode::Sentinel;
    reply.map(6 + usize::from(has_role) + usize::from(facts.server.zone.is_some()));
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.unsigned(u64::from(reply.version.number()));
    reply.bulk(b"id");
    reply.unsigned(facts.client.id);
    reply.bulk(b"mode");
    reply.bulk(facts.mode.word().as_bytes());
    if has_role {
        reply.bulk(b"role");
        reply.bulk(if facts.is_master { b"master" } else { b"replica" });
    }
    reply.bulk(b"modules");
    crate::stats::modules::put_modules(reply);
    if let Some(zone) = facts.server.zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

/// Checks the name that a connection is given.
pub(crate) fn connection_name(name: &[u8]) -> Result<&str, CommandError<'_>> {
    check_name(name).map_err(|error| CommandError::Name { what: "Client names", error })
}

fn quit(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.simple("OK");
    context.after = After::Close;
    Ok(())
}

fn reset(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let session = &context.session;
    if session.is_subscribed() || session.tracking().is_some() || session.is_monitor() {
        context.after = After::Effect(ServerEffect::StopPushes);
    }
    context.session.reset();
    context.reply.version = context.session.version();
    context.reply.simple("RESET");
    Ok(())
}
