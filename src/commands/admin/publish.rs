//! Pub/sub commands. Each message is a log entry, so all nodes deliver messages to their
//! subscribers in the same order.

use std::collections::BTreeSet;

use kvorum_protocol::error::DecodeError;
use kvorum_protocol::limits::{CHANNEL_PATTERN_BYTES_MAX, KEY_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply};

use crate::command_error::{Checked, CommandError};
use crate::connection::subscriptions::SubscriptionKind;
use crate::effects::{After, ServerEffect};
use crate::glob;
use crate::keyspace::KeyspaceMut;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Role;
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, help,
    many, optional, row,
};

const PUBLISH: About = About {
    flags: &[Flag::PubSub, Flag::Loading, Flag::Stale, Flag::Fast, Flag::OneChannel],
    categories: &["@pubsub", "@fast"],
    since: "2.0.0",
    group: "pubsub",
    complexity: "O(N+M) where N is the number of subscribers and M that of patterns",
    arguments: &[argument("channel", Kind::String), argument("message", Kind::String)],
    ..ABOUT
};

const SUBSCRIBE: About = About {
    flags: &[
        Flag::PubSub,
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::ForSubscribers,
        Flag::ChangesMode,
        Flag::Channels,
    ],
    categories: &["@pubsub", "@slow"],
    complexity: "O(N) where N is the number of channels",
    arguments: &[many(CHANNEL)],
    ..PUBLISH
};

/// Unsubscribing needs no channel permission.
const STOP: About = About {
    flags: &[
        Flag::PubSub,
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::ForSubscribers,
        Flag::ChangesMode,
    ],
    ..SUBSCRIBE
};

/// Redis Cluster finds the node of a shard channel as it finds that of a key.
const SHARDED: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyUse::NotKey)];

const CHANNEL: Argument = argument("channel", Kind::String);
const PATTERN: Argument = argument("pattern", Kind::Pattern);
const SHARD_CHANNEL: Argument = argument("shardchannel", Kind::String);

pub(crate) const ROWS: &[CommandSpec] = &[
    row("publish", 3, Handler::Publish(publish), PUBLISH)
        .summary("Sends a message to the subscribers of a channel, on all nodes."),
    row("spublish", 3, Handler::Publish(spublish), PUBLISH)
        .summary("Sends a message to the subscribers of a shard channel, on all nodes.")
        .role(Role::PublishesToShard)
        .key_specs(&[KeySpec::one(1, KeyUse::NotKey)])
        .since("7.0.0")
        .arguments(&[SHARD_CHANNEL, argument("message", Kind::String)]),
    row(
        "subscribe",
        -2,
        Handler::Barrier(|args, context| listen(SubscriptionKind::Channel, args, context)),
        SUBSCRIBE,
    )
    .summary("Subscribes to channels."),
    row(
        "unsubscribe",
        -1,
        Handler::Barrier(|args, context| stop(SubscriptionKind::Channel, args, context)),
        STOP,
    )
    .summary("Unsubscribes from the given channels, or from all.")
    .arguments(&[optional(many(CHANNEL))]),
    row(
        "psubscribe",
        -2,
        Handler::Barrier(|args, context| listen(SubscriptionKind::Pattern, args, context)),
        SUBSCRIBE,
    )
    .summary("Subscribes to the channels that match patterns.")
    .flags(&[
        Flag::PubSub,
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::ForSubscribers,
        Flag::ChangesMode,
        Flag::ChannelPatterns,
    ])
    .arguments(&[many(PATTERN)]),
    row(
        "punsubscribe",
        -1,
        Handler::Barrier(|args, context| stop(SubscriptionKind::Pattern, args, context)),
        STOP,
    )
    .summary("Unsubscribes from the given patterns, or from all.")
    .arguments(&[optional(many(PATTERN))]),
    row(
        "ssubscribe",
        -2,
        Handler::Barrier(|args, context| listen(SubscriptionKind::ShardChannel, args, context)),
        SUBSCRIBE,
    )
    .summary("Subscribes to shard channels.")
    .key_specs(SHARDED)
    .since("7.0.0")
    .arguments(&[many(SHARD_CHANNEL)]),
    row(
        "sunsubscribe",
        -1,
        Handler::Barrier(|args, context| stop(SubscriptionKind::ShardChannel, args, context)),
        STOP,
    )
    .summary("Unsubscribes from the given shard channels, or from all.")
    .key_specs(SHARDED)
    .since("7.0.0")
    .arguments(&[optional(many(SHARD_CHANNEL))]),
    row("pubsub", -2, Handler::Subcommand, PUBLISH)
        .summary("Commands about subscriptions.")
        .flags(&[])
        .categories(&["@slow"])
        .since("2.8.0")
        .complexity("Depends on the subcommand.")
        .arguments(&[])
        .parent_of(SUBCOMMANDS),
];

const REPORT: About = About {
    flags: &[Flag::PubSub, Flag::Loading, Flag::Stale],
    since: "2.8.0",
    complexity: "O(N) where N is the number of connections and of what they listen to",
    ..SUBSCRIBE
};

const SUBCOMMANDS: &[CommandSpec] = &[
    row(
        "pubsub|channels",
        -2,
        Handler::Barrier(|args, context| channels(SubscriptionKind::Channel, args, context)),
        REPORT,
    )
    .summary("Returns the channels that have subscribers.")
    .arguments(&[optional(PATTERN)]),
    row(
        "pubsub|numsub",
        -2,
        Handler::Barrier(|args, context| numsub(SubscriptionKind::Channel, args, context)),
        REPORT,
    )
    .summary("Returns the number of each channel's subscribers.")
    .arguments(&[optional(many(CHANNEL))]),
    row("pubsub|numpat", 2, Handler::Barrier(numpat), REPORT)
        .summary("Returns the number of subscribed patterns.")
        .arguments(&[]),
    row(
        "pubsub|shardchannels",
        -2,
        Handler::Barrier(|args, context| channels(SubscriptionKind::ShardChannel, args, context)),
        REPORT,
    )
    .summary("Returns the shard channels that have subscribers.")
    .since("7.0.0")
    .arguments(&[optional(PATTERN)]),
    row(
        "pubsub|shardnumsub",
        -2,
        Handler::Barrier(|args, context| numsub(SubscriptionKind::ShardChannel, args, context)),
        REPORT,
    )
    .summary("Returns the number of each shard channel's subscribers.")
    .since("7.0.0")
    .arguments(&[optional(many(SHARD_CHANNEL))]),
    row("pubsub|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), REPORT)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@slow"])
        .since("6.2.0")
        .arguments(&[]),
];

fn publish(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    send(false, args, keys, reply)
}

fn spublish(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    send(true, args, keys, reply)
}

/// Subscribers are not replicated, and an entry's reply must be deterministic. The client's node
/// replaces the 0 with the count, except in a script.
fn send(
    is_sharded: bool,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    check_channel(args.get(1))?;
    keys.publish(args.get(1), args.get(2), is_sharded);
    reply.unsigned(0);
    Ok(())
}

/// Compares the name of a channel with its limit.
pub(crate) fn check_channel(name: &[u8]) -> Result<(), CommandError<'static>> {
    check_length(name, "channel", KEY_BYTES_MAX)
}

fn check_length(
    name: &[u8],
    what: &'static str,
    limit: usize,
) -> Result<(), CommandError<'static>> {
    let error = DecodeError::TooLarge { what, limit };
    if name.len() <= limit { Ok(()) } else { Err(CommandError::OverLimit(error)) }
}

fn listen(
    kind: SubscriptionKind,
    args: Arguments<'_>,
    context: &mut CommandContext<'_>,
) -> Checked {
    args.from(1).try_for_each(|name| match kind {
        SubscriptionKind::Pattern => check_length(name, "pattern", CHANNEL_PATTERN_BYTES_MAX),
        SubscriptionKind::Channel | SubscriptionKind::ShardChannel => check_channel(name),
    })?;
    let bytes: usize = args.from(1).map(|name| kind.weight(name)).sum();
    if bytes > context.facts.subscription_room_bytes {
        return Err(CommandError::Words(
            "ERR the connections of this node listen to as many channels as there is room for; \
             connect to another node, or unsubscribe from some",
        ));
    }
    let word = match kind {
        SubscriptionKind::Channel => "subscribe",
        SubscriptionKind::Pattern => "psubscribe",
        SubscriptionKind::ShardChannel => "ssubscribe",
    };
    let mut names = Vec::new();
    for name in args.from(1) {
        if context.session.subscribe(kind, name) {
            names.push(name.into());
        }
        confirm(kind, word, Some(name), context);
    }
    context.after = After::Effect(ServerEffect::Subscribe(kind, names));
    Ok(())
}

fn stop(kind: SubscriptionKind, args: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let word = match kind {
        SubscriptionKind::Channel => "unsubscribe",
        SubscriptionKind::Pattern => "punsubscribe",
        SubscriptionKind::ShardChannel => "sunsubscribe",
    };
    let names: Vec<Box<[u8]>> = match args.len() {
        1 => context.session.subscriptions(kind).map(Box::from).collect(),
        _ => args.from(1).map(Box::from).collect(),
    };
    for name in &names {
        context.session.unsubscribe(kind, name);
        confirm(kind, word, Some(name), context);
    }
    if names.is_empty() {
        confirm(kind, word, None, context);
    }
    context.after = After::Effect(ServerEffect::Unsubscribe(kind, names));
    Ok(())
}

fn confirm(
    kind: SubscriptionKind,
    word: &str,
    name: Option<&[u8]>,
    context: &mut CommandContext<'_>,
) {
    context.reply.push(3);
    context.reply.bulk(word.as_bytes());
    match name {
        Some(name) => context.reply.bulk(name),
        None => context.reply.null(),
    }
    context.reply.unsigned(context.session.subscription_count(kind) as u64);
}

/// Returns the channels or patterns that have subscribers, and that `selects` accepts.
fn subscribed(
    kind: SubscriptionKind,
    context: &CommandContext<'_>,
    selects: impl Fn(&[u8]) -> bool,
) -> BTreeSet<Vec<u8>> {
    let mut names = BTreeSet::new();
    (context.facts.each_subscription)(kind, &mut |name| {
        names.extend(selects(name).then(|| name.to_vec()));
    });
    names
}

/// `PUBSUB CHANNELS [pattern]`.
fn channels<'a>(
    kind: SubscriptionKind,
    args: Arguments<'a>,
    context: &mut CommandContext<'_>,
) -> Answered<'a> {
    if args.len() > 3 {
        return Err(CommandError::SubcommandArity { subcommand: args.get(1), command: "PUBSUB" });
    }
    let names =
        subscribed(kind, context, |name| args.from(2).all(|pattern| glob::matches(pattern, name)));
    context.reply.array(names.len());
    names.iter().for_each(|name| context.reply.bulk(name));
    Ok(())
}

/// `PUBSUB NUMSUB [channel ...]`.
fn numsub(
    kind: SubscriptionKind,
    args: Arguments<'_>,
    context: &mut CommandContext<'_>,
) -> Checked {
    context.reply.array(2 * (args.len() - 2));
    for name in args.from(2) {
        context.reply.bulk(name);
        context.reply.unsigned((context.facts.subscribers)(kind, name));
    }
    Ok(())
}

fn numpat(_: Arguments<'_>, context: &mut CommandContext<'_>) -> Checked {
    let patterns = subscribed(SubscriptionKind::Pattern, context, |_| true).len();
    context.reply.unsigned(patterns as u64);
    Ok(())
}

/// Whether a command subscribes to channels or patterns.
#[must_use]
pub fn is_subscription(args: Arguments<'_>) -> bool {
    ["subscribe", "psubscribe", "ssubscribe"].iter().any(|name| crate::words::is(args.get(0), name))
}
