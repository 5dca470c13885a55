//! Pub/sub commands. Each message is a log entry, so all nodes deliver messages to their
//! subscribers in the same order.

use std::collections::BTreeMap;

use kvorum_protocol::error::DecodeError;
use kvorum_protocol::limits::{CHANNEL_PATTERN_BYTES_MAX, KEY_BYTES_MAX};
use kvorum_protocol::resp::{Arguments, Reply};

use super::command::help;
use crate::command_error::CommandError;
use crate::connection::ConnectionState;
use crate::connection::subscriptions::SubscriptionKind;
use crate::dispatch::After;
use crate::effects::ServerEffect;
use crate::glob;
use crate::keyspace::KeyspaceMut;
use crate::stats::facts::ClientFacts;
use crate::table::flag::Flag;
use crate::table::key_spec::{KeySpec, KeyUse};
use crate::table::spec::{
    ABOUT, About, Answered, Argument, CommandContext, CommandSpec, Handler, Kind, argument, many,
    optional,
};
use crate::table::traits::Role;

const PUBLISH: About = About {
    flags: &[Flag::PubSub, Flag::Loading, Flag::Stale, Flag::Fast, Flag::OneChannel],
    categories: &["@pubsub", "@fast"],
    since: "2.0.0",
    group: "pubsub",
    complexity: "O(N+M) where N is the number of subscribers and M that of patterns",
    arguments: &[argument("channel", Kind::String), argument("message", Kind::String)],
    ..ABOUT
};

const LISTEN: About = About {
    flags: &[
        Flag::PubSub,
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::ForSubscribers,
        Flag::Channels,
    ],
    categories: &["@pubsub", "@slow"],
    complexity: "O(N) where N is the number of channels",
    arguments: &[many(CHANNEL)],
    ..PUBLISH
};

/// Unsubscribing needs no channel permission.
const STOP: About = About {
    flags: &[Flag::PubSub, Flag::NoScript, Flag::Loading, Flag::Stale, Flag::ForSubscribers],
    ..LISTEN
};

/// Redis Cluster finds the node of a shard channel as it finds that of a key.
const SHARDED: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyUse::NotKey)];

const CHANNEL: Argument = argument("channel", Kind::String);
const PATTERN: Argument = argument("pattern", Kind::Pattern);
const SHARD_CHANNEL: Argument = argument("shardchannel", Kind::String);

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "publish",
        arity: 3,
        run: Handler::Publish(publish),
        summary: "Sends a message to the subscribers of a channel, on all nodes.",
        about: PUBLISH,
    },
    CommandSpec {
        name: "spublish",
        arity: 3,
        run: Handler::Publish(spublish),
        summary: "Sends a message to the subscribers of a shard channel, on all nodes.",
        about: About {
            role: Role::PublishesToShard,
            keys: &[KeySpec::one(1, KeyUse::NotKey)],
            since: "7.0.0",
            arguments: &[SHARD_CHANNEL, argument("message", Kind::String)],
            ..PUBLISH
        },
    },
    CommandSpec {
        name: "subscribe",
        arity: -2,
        run: Handler::Barrier(|args, scene| listen(SubscriptionKind::Channel, args, scene)),
        summary: "Listens to the messages of channels.",
        about: LISTEN,
    },
    CommandSpec {
        name: "unsubscribe",
        arity: -1,
        run: Handler::Barrier(|args, scene| stop(SubscriptionKind::Channel, args, scene)),
        summary: "Undoes SUBSCRIBE, for all channels unless some are named.",
        about: About { arguments: &[optional(many(CHANNEL))], ..STOP },
    },
    CommandSpec {
        name: "psubscribe",
        arity: -2,
        run: Handler::Barrier(|args, scene| listen(SubscriptionKind::Pattern, args, scene)),
        summary: "Listens to the messages of all channels whose names match patterns.",
        about: About {
            flags: &[
                Flag::PubSub,
                Flag::NoScript,
                Flag::Loading,
                Flag::Stale,
                Flag::ForSubscribers,
                Flag::ChannelPatterns,
            ],
            arguments: &[many(PATTERN)],
            ..LISTEN
        },
    },
    CommandSpec {
        name: "punsubscribe",
        arity: -1,
        run: Handler::Barrier(|args, scene| stop(SubscriptionKind::Pattern, args, scene)),
        summary: "Undoes PSUBSCRIBE, for all patterns unless some are named.",
        about: About { arguments: &[optional(many(PATTERN))], ..STOP },
    },
    CommandSpec {
        name: "ssubscribe",
        arity: -2,
        run: Handler::Barrier(|args, scene| listen(SubscriptionKind::ShardChannel, args, scene)),
        summary: "Listens to the messages of shard channels.",
        about: About { keys: SHARDED, since: "7.0.0", arguments: &[many(SHARD_CHANNEL)], ..LISTEN },
    },
    CommandSpec {
        name: "sunsubscribe",
        arity: -1,
        run: Handler::Barrier(|args, scene| stop(SubscriptionKind::ShardChannel, args, scene)),
        summary: "Undoes SSUBSCRIBE, for all shard channels unless some are named.",
        about: About {
            keys: SHARDED,
            since: "7.0.0",
            arguments: &[optional(many(SHARD_CHANNEL))],
            ..STOP
        },
    },
    CommandSpec {
        name: "pubsub",
        arity: -2,
        run: Handler::Subcommand,
        summary: "Commands about who listens.",
        about: About {
            flags: &[],
            categories: &["@slow"],
            since: "2.8.0",
            complexity: "Depends on the subcommand.",
            arguments: &[],
            subcommands: SUBCOMMANDS,
            ..PUBLISH
        },
    },
];

const TELL: About = About {
    flags: &[Flag::PubSub, Flag::Loading, Flag::Stale],
    since: "2.8.0",
    complexity: "O(N) where N is the number of connections and of what they listen to",
    ..LISTEN
};

const SUBCOMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "pubsub|channels",
        arity: -2,
        run: Handler::Barrier(|args, scene| channels(SubscriptionKind::Channel, args, scene)),
        summary: "Returns the channels to which connections of this node listen.",
        about: About { arguments: &[optional(PATTERN)], ..TELL },
    },
    CommandSpec {
        name: "pubsub|numsub",
        arity: -2,
        run: Handler::Barrier(|args, scene| numsub(SubscriptionKind::Channel, args, scene)),
        summary: "Returns how many connections of this node listen to each channel.",
        about: About { arguments: &[optional(many(CHANNEL))], ..TELL },
    },
    CommandSpec {
        name: "pubsub|numpat",
        arity: 2,
        run: Handler::Barrier(numpat),
        summary: "Returns how many patterns connections of this node listen to.",
        about: About { arguments: &[], ..TELL },
    },
    CommandSpec {
        name: "pubsub|shardchannels",
        arity: -2,
        run: Handler::Barrier(|args, scene| channels(SubscriptionKind::ShardChannel, args, scene)),
        summary: "The same as PUBSUB CHANNELS for shard channels.",
        about: About { since: "7.0.0", arguments: &[optional(PATTERN)], ..TELL },
    },
    CommandSpec {
        name: "pubsub|shardnumsub",
        arity: -2,
        run: Handler::Barrier(|args, scene| numsub(SubscriptionKind::ShardChannel, args, scene)),
        summary: "The same as PUBSUB NUMSUB for shard channels.",
        about: About { since: "7.0.0", arguments: &[optional(many(SHARD_CHANNEL))], ..TELL },
    },
    CommandSpec {
        name: "pubsub|help",
        arity: 2,
        run: Handler::Answer(help),
        summary: "Lists the subcommands.",
        about: About {
            flags: &[Flag::Loading, Flag::Stale],
            categories: &["@slow"],
            since: "6.2.0",
            arguments: &[],
            ..TELL
        },
    },
];

fn publish<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    send(false, args, keys, reply)
}

fn spublish<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    send(true, args, keys, reply)
}

/// The number of receivers differs between nodes, but an entry's reply must be deterministic. The
/// node replaces the 0 with its own count if the client sent the command on its own.
fn send<'a>(
    is_sharded: bool,
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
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

fn listen<'a>(
    kind: SubscriptionKind,
    args: Arguments<'a>,
    scene: &mut CommandContext<'_>,
) -> Answered<'a> {
    args.from(1).try_for_each(|name| match kind {
        SubscriptionKind::Pattern => check_length(name, "pattern", CHANNEL_PATTERN_BYTES_MAX),
        SubscriptionKind::Channel | SubscriptionKind::ShardChannel => check_channel(name),
    })?;
    let bytes: usize = args.from(1).map(|name| kind.weight(name)).sum();
    if bytes > scene.facts.subscription_room_bytes {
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
        if scene.session.subscribe(kind, name) {
            names.push(name.into());
        }
        confirm(kind, word, Some(name), scene);
    }
    scene.after = After::Obey(ServerEffect::Subscribe(kind, names));
    Ok(())
}

fn stop<'a>(
    kind: SubscriptionKind,
    args: Arguments<'a>,
    scene: &mut CommandContext<'_>,
) -> Answered<'a> {
    let word = match kind {
        SubscriptionKind::Channel => "unsubscribe",
        SubscriptionKind::Pattern => "punsubscribe",
        SubscriptionKind::ShardChannel => "sunsubscribe",
    };
    let names: Vec<Box<[u8]>> = match args.len() {
        1 => scene.session.subscriptions(kind).map(Box::from).collect(),
        _ => args.from(1).map(Box::from).collect(),
    };
    for name in &names {
        scene.session.unsubscribe(kind, name);
        confirm(kind, word, Some(name), scene);
    }
    if names.is_empty() {
        confirm(kind, word, None, scene);
    }
    scene.after = After::Obey(ServerEffect::Unsubscribe(kind, names));
    Ok(())
}

fn confirm(
    kind: SubscriptionKind,
    word: &str,
    name: Option<&[u8]>,
    scene: &mut CommandContext<'_>,
) {
    scene.reply.push(3);
    scene.reply.bulk(word.as_bytes());
    match name {
        Some(name) => scene.reply.bulk(name),
        None => scene.reply.null(),
    }
    scene.reply.unsigned(scene.session.subscription_count(kind) as u64);
}

/// Calls `each` for the session of every RESP connection of this node.
fn each_session(scene: &CommandContext<'_>, each: &mut dyn FnMut(&ConnectionState)) {
    each(scene.session);
    (scene.facts.other_clients)(&mut |_: ClientFacts<'_>, session: &ConnectionState| each(session));
}

/// Returns this node's subscribed channels or patterns, with their subscriber counts.
fn listeners(kind: SubscriptionKind, scene: &CommandContext<'_>) -> BTreeMap<Vec<u8>, u64> {
    let mut listeners = BTreeMap::new();
    each_session(scene, &mut |session| {
        for name in session.subscriptions(kind) {
            *listeners.entry(name.to_vec()).or_default() += 1;
        }
    });
    listeners
}

/// `PUBSUB CHANNELS [pattern]`.
fn channels<'a>(
    kind: SubscriptionKind,
    args: Arguments<'a>,
    scene: &mut CommandContext<'_>,
) -> Answered<'a> {
    if args.len() > 3 {
        return Err(CommandError::SubcommandArity { subcommand: args.get(1), command: "PUBSUB" });
    }
    let mut names = listeners(kind, scene);
    names.retain(|name, _| args.from(2).all(|pattern| glob::matches(pattern, name)));
    scene.reply.array(names.len());
    names.keys().for_each(|name| scene.reply.bulk(name));
    Ok(())
}

/// `PUBSUB NUMSUB [channel ...]`.
fn numsub<'a>(
    kind: SubscriptionKind,
    args: Arguments<'a>,
    scene: &mut CommandContext<'_>,
) -> Answered<'a> {
    let mut counts = vec![0; args.len() - 2];
    each_session(scene, &mut |session| {
        if session.subscription_count(kind) > 0 {
            for (count, name) in counts.iter_mut().zip(args.from(2)) {
                *count += u64::from(session.has_subscribed(kind, name));
            }
        }
    });
    scene.reply.array(2 * counts.len());
    for (name, count) in args.from(2).zip(counts) {
        scene.reply.bulk(name);
        scene.reply.unsigned(count);
    }
    Ok(())
}

fn numpat<'a>(_: Arguments<'a>, scene: &mut CommandContext<'_>) -> Answered<'a> {
    let patterns = listeners(SubscriptionKind::Pattern, scene).len();
    scene.reply.unsigned(patterns as u64);
    Ok(())
}

/// Whether a command subscribes to channels or patterns.
#[must_use]
pub fn is_subscription(args: Arguments<'_>) -> bool {
    ["subscribe", "psubscribe", "ssubscribe"].iter().any(|name| crate::words::is(args.get(0), name))
}
