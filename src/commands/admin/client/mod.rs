//! `CLIENT`: the subcommand table, and the subcommands that name and list connections.

pub(crate) mod control;
pub(crate) mod tracking;

use std::fmt::Write;

use kvorum_protocol::resp::Arguments;

use super::client::control::{
    KILL, NO_EVICT, NO_TOUCH, PAUSE, REPLY, UNBLOCK, UNPAUSE, is_of_other_nodes,
};
use super::client::tracking::{CACHING, GETREDIR, TRACKING, TRACKINGINFO, redirected_to};
use super::connection::{CONNECTION, connection_name};
use crate::command_error::{Checked, CommandError};
use crate::connection::subscriptions::SubscriptionKind;
use crate::connection::tracking::TrackingMode;
use crate::connection::{ConnectionState, Name, check_name};
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{
    About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, help, many,
    optional, row, token,
};
use crate::stats::facts::{ClientFacts, SocketFacts};

pub(crate) const CLIENT: About = About {
    role: Role::Client,
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &["@slow", "@connection"],
    ..CONNECTION
};

pub(crate) const ROWS: &[CommandSpec] = &[row("client", -2, Handler::Subcommand, CONNECTION)
    .summary("Commands about connections.")
    .flags(&[])
    .categories(&["@slow"])
    .since("2.4.0")
    .complexity("Depends on the subcommand.")
    .parent_of(SUBCOMMANDS)
    .role(Role::Client)];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("client|setname", 3, Handler::Barrier(set_name), CLIENT)
        .summary("Names the connection.")
        .since("2.6.9")
        .arguments(&[argument("connection-name", Kind::String)]),
    row("client|getname", 2, Handler::Barrier(get_name), CLIENT)
        .summary("Returns the connection's name.")
        .since("2.6.9"),
    row("client|setinfo", 4, Handler::Barrier(set_info), CLIENT)
        .summary("Names the client's library.")
        .since("7.2.0")
        .arguments(&[argument(
            "attr",
            Kind::OneOf(&[
                token("LIB-NAME", "libname", Kind::String),
                token("LIB-VER", "libver", Kind::String),
            ]),
        )]),
    row("client|id", 2, Handler::Barrier(id), CLIENT)
        .summary("Returns the connection's id.")
        .since("5.0.0"),
    row("client|info", 2, Handler::Barrier(info), CLIENT)
        .summary("Returns information about this connection.")
        .since("6.2.0"),
    row("client|list", -2, Handler::Barrier(list), CLIENT)
        .summary("Lists the node's RESP connections, and the named ones of other nodes.")
        .flags(&[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale])
        .categories(&["@admin", "@slow", "@dangerous", "@connection"])
        .since("2.4.0")
        .complexity("O(N) where N is the number of connections")
        .arguments(&[
            optional(token("TYPE", "client-type", Kind::OneOf(TYPES))),
            optional(token(
                "ID",
                "client-id",
                Kind::Block(&[many(argument("client-id", Kind::Integer))]),
            )),
        ]),
    KILL,
    PAUSE,
    UNPAUSE,
    NO_EVICT,
    NO_TOUCH,
    REPLY,
    TRACKING,
    CACHING,
    GETREDIR,
    TRACKINGINFO,
    UNBLOCK,
    row("client|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), CLIENT)
        .summary("Lists the subcommands.")
        .since("5.0.0"),
];

pub(crate) const TYPES: &[Argument] = &[
    token("NORMAL", "normal", Kind::PureToken),
    token("MASTER", "master", Kind::PureToken),
    token("REPLICA", "replica", Kind::PureToken),
    token("PUBSUB", "pubsub", Kind::PureToken),
];

fn set_name<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    context.session.set_name(Name::Connection, connection_name(args.get(2))?);
    context.reply.simple("OK");
    Ok(())
}

/// `CLIENT GETNAME`: null when there is none.
fn get_name(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    match context.session.name() {
        "" => context.reply.null(),
        name => context.reply.bulk(name.as_bytes()),
    }
    Ok(())
}

/// `CLIENT SETINFO LIB-NAME|LIB-VER value`.
fn set_info<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let attribute = args.get(2);
    let (which, what) = if attribute.eq_ignore_ascii_case(b"LIB-NAME") {
        (Name::Library, "lib-name")
    } else if attribute.eq_ignore_ascii_case(b"LIB-VER") {
        (Name::LibraryVersion, "lib-ver")
    } else {
        return Err(CommandError::ClientAttribute(attribute));
    };
    let value = check_name(args.get(3)).map_err(|error| CommandError::Name { what, error })?;
    context.session.set_name(which, value);
    context.reply.simple("OK");
    Ok(())
}

fn id(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.reply.unsigned(context.facts.client.id);
    Ok(())
}

fn info(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let mut text = String::new();
    describe_client(&mut text, &context.facts.client, context.session);
    context.reply.verbatim(&text);
    Ok(())
}

/// `CLIENT LIST [TYPE normal|master|replica|pubsub] [ID id ...]`.
fn list<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let filter = Filter::read(args)?;
    let mut text = String::new();
    let mut visit = |client: ClientFacts<'_>, session: &ConnectionState| {
        if filter.takes(client.id, session.is_subscribed()) {
            describe_client(&mut text, &client, session);
        }
    };
    visit(context.facts.client, context.session);
    (context.facts.other_clients)(&mut visit);
    // Job queues find their workers by name, whichever node those have reached.
    (context.facts.remote_clients)(&mut |client| {
        if filter.takes(client.id, client.is_subscribed) {
            text.push_str(&client.line);
        }
    });
    context.reply.verbatim(&text);
    Ok(())
}

/// The filter of `CLIENT LIST`.
enum Filter {
    /// All connections.
    All,
    /// No connections, because the type does not exist in kvorum.
    None,
    /// Connections with subscriptions, or those without.
    Subscribed(bool),
    /// Connections with these ids.
    Ids(Vec<u64>),
}

impl Filter {
    fn read(args: Arguments<'_>) -> Result<Filter, CommandError<'_>> {
        if args.len() == 2 {
            return Ok(Filter::All);
        }
        let kind = args.get(2);
        if kind.eq_ignore_ascii_case(b"TYPE") && args.len() == 4 {
            let word = args.get(3);
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            return if is(b"normal") {
                Ok(Filter::Subscribed(false))
            } else if is(b"pubsub") {
                Ok(Filter::Subscribed(true))
            } else if is_of_other_nodes(word) {
                Ok(Filter::None)
            } else {
                Err(CommandError::ClientType(word))
            };
        }
        if kind.eq_ignore_ascii_case(b"ID") && args.len() > 3 {
            let ids = args.from(3).map(|id| std::str::from_utf8(id).ok()?.parse().ok());
            let mut ids = ids.collect::<Option<Vec<_>>>().ok_or(CommandError::ClientId)?;
            ids.sort_unstable();
            return Ok(Filter::Ids(ids));
        }
        Err(CommandError::Syntax)
    }

    fn takes(&self, id: u64, is_subscribed: bool) -> bool {
        match self {
            Filter::All => true,
            Filter::Subscribed(is) => *is == is_subscribed,
            Filter::None => false,
            Filter::Ids(ids) => ids.binary_search(&id).is_ok(),
        }
    }
}

/// Appends a connection's line of `CLIENT LIST`. Parsers expect exactly the fields of Redis, so
/// those of buffers that kvorum does not have are 0.
pub fn describe_client(text: &mut String, client: &ClientFacts<'_>, session: &ConnectionState) {
    let ClientFacts { id, user, address, local_address, age_s, idle_s, is_blocked, .. } = client;
    let SocketFacts { descriptor, input_bytes, output_bytes, memory_bytes } = client.socket;
    let mode = session.tracking().map(|tracking| tracking.mode);
    let flags = [
        ('O', session.is_monitor()),
        ('P', session.is_subscribed()),
        ('x', session.is_in_transaction()),
        ('b', *is_blocked),
        ('t', mode.is_some()),
        ('B', mode == Some(TrackingMode::Broadcast)),
        ('r', session.is_read_only()),
    ];
    let mut flags: String = flags.iter().filter(|(_, is)| *is).map(|(flag, _)| *flag).collect();
    if flags.is_empty() {
        flags.push('N');
    }
    let count = |kind| session.subscriptions(kind).count();
    writeln!(
        text,
        "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age_s} \
         idle={idle_s} flags={flags} db={database} sub={channels} psub={patterns} \
         ssub={shard_channels} multi={queued} qbuf={input_bytes} qbuf-free=0 argv-mem=0 \
         multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 oll=0 omem={output_bytes} \
         tot-mem={memory_bytes} events={events} cmd={command} user={user} redir={redirect} \
         resp={version} lib-name={library} lib-ver={library_version}",
        name = session.name(),
        database = session.database(),
        channels = count(SubscriptionKind::Channel),
        patterns = count(SubscriptionKind::Pattern),
        shard_channels = count(SubscriptionKind::ShardChannel),
        queued = session.queued().map_or_else(|| "-1".to_owned(), |count| count.to_string()),
        queued_bytes = session.queued_bytes(),
        events = if output_bytes > 0 { "rw" } else { "r" },
        command = session.command().name().unwrap_or("NULL"),
        redirect = redirected_to(session),
        version = session.version().number(),
        library = session.name_of(Name::Library),
        library_version = session.name_of(Name::LibraryVersion),
    )
    .expect("a String takes everything");
}
