//! `CLIENT`: the subcommand table, and the subcommands that name and list connections.

pub(crate) mod control;
pub(crate) mod filter;
pub(crate) mod tracking;

use std::fmt::Write;

use kvorum_protocol::cluster_version::RELEASE_0_1_5;
use kvorum_protocol::resp::Arguments;

use super::client::control::{KILL, NO_EVICT, NO_TOUCH, REPLY, UNBLOCK};
use super::client::filter::{Client, FILTERS, Filter};
use super::client::tracking::{CACHING, GETREDIR, TRACKING, TRACKINGINFO, redirected_to};
use super::connection::{CONNECTION, connection_name};
use super::pause::{PAUSE, UNPAUSE};
use crate::command_error::{Checked, CommandError};
use crate::connection::subscriptions::SubscriptionKind;
use crate::connection::tracking::TrackingMode;
use crate::connection::{ConnectionState, Name, check_name};
use crate::spec::flag::Flag;
use crate::spec::traits::Role;
use crate::spec::{
    About, Answered, CommandContext, CommandSpec, Handler, Kind, argument, help, many, row, token,
};
use crate::stats::facts::{ClientFacts, SocketFacts};
use crate::words::is;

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
        .arguments(FILTERS),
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
    row("client|capa", -3, Handler::Barrier(declare_capabilities), CLIENT)
        .summary("Declares the client's capabilities, which only the CAPA filter uses.")
        .flags(&[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::AllowBusy])
        .since("8.0.0")
        .arguments(&[many(argument("capability", Kind::String))])
        .cluster_version(RELEASE_0_1_5),
    row("client|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), CLIENT)
        .summary("Lists the subcommands.")
        .since("5.0.0"),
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

/// `CLIENT CAPA capability [capability ...]`. Unknown capabilities are ignored, as in Valkey.
fn declare_capabilities(args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    context.session.follows_redirects |= args.from(2).any(|word| is(word, "redirect"));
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

/// `CLIENT LIST [filter value ...]`.
fn list<'a>(args: Arguments<'a>, context: &mut CommandContext<'_>) -> Answered<'a> {
    let parse_id = |id: &[u8]| {
        str::from_utf8(id).ok().and_then(|id| id.parse().ok()).ok_or(CommandError::ClientId)
    };
    let filter = Filter::parse(args, &context.facts.users, parse_id)?;
    let mut text = String::new();
    let mut visit = |client: ClientFacts<'_>, session: &ConnectionState| {
        if context.facts.sees_user(client.user) && filter.matches(&Client::local(&client, session))
        {
            describe_client(&mut text, &client, session);
        }
    };
    if filter.skips_caller != Some(true) {
        visit(context.facts.client, context.session);
    }
    (context.facts.other_clients)(&mut visit);
    // Job queues find their workers by name, whichever node those have reached.
    (context.facts.remote_clients)(&mut |client| {
        // Job queues poll the unfiltered list, which need not parse the lines.
        let is_listed = |it: Client<'_>| context.facts.sees_user(it.user) && filter.matches(&it);
        if args.len() == 2 && context.facts.users.sees_others
            || is_listed(Client::remote(&client.line))
        {
            text.push_str(&client.line);
        }
    });
    context.reply.verbatim(&text);
    Ok(())
}

/// Returns the letters of a connection's `flags` field.
fn flags_of(client: &ClientFacts<'_>, session: &ConnectionState) -> String {
    let mode = session.tracking().map(|tracking| tracking.mode);
    let flags = [
        ('O', session.is_monitor()),
        ('P', session.is_subscribed()),
        ('x', session.is_in_transaction()),
        ('b', client.is_blocked),
        ('t', mode.is_some()),
        ('B', mode == Some(TrackingMode::Broadcast)),
        ('r', session.is_read_only()),
        ('T', session.is_no_touch),
    ];
    let mut flags: String = flags.iter().filter(|(_, is)| *is).map(|(flag, _)| *flag).collect();
    if flags.is_empty() {
        flags.push('N');
    }
    flags
}

/// Returns the letters of a connection's `capa` field.
fn capabilities_of(session: &ConnectionState) -> &'static str {
    if session.follows_redirects { "r" } else { "" }
}

/// Appends a connection's line of `CLIENT LIST`. Parsers expect exactly the fields of Redis, so
/// those of buffers that kvorum does not have are 0, and Valkey's `capa` appears only if set.
pub fn describe_client(text: &mut String, client: &ClientFacts<'_>, session: &ConnectionState) {
    let ClientFacts { id, user, address, local_address, age_s, idle_s, .. } = client;
    let SocketFacts { descriptor, input_bytes, output_bytes, memory_bytes } = client.socket;
    let (flags, capabilities) = (flags_of(client, session), capabilities_of(session));
    let capa = if capabilities.is_empty() { "" } else { " capa=" };
    let count = |kind| session.subscriptions(kind).count();
    writeln!(
        text,
        "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age_s} \
         idle={idle_s} flags={flags}{capa}{capabilities} db={database} sub={channels} \
         psub={patterns} ssub={shard_channels} multi={queued} qbuf={input_bytes} qbuf-free=0 \
         argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 oll=0 omem={output_bytes} \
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
