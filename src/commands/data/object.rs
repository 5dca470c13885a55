//! `OBJECT`: reports how Redis would store a value.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::resp::{Arguments, Reply};

use super::keys::READ;
use crate::command_error::CommandError;
use crate::keyspace::{KeyUsage, Keyspace, LazyValue, Value, peek};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{About, Answered, CommandSpec, Handler, KEY, help, row};
use crate::words::integer;

pub(crate) const ROWS: &[CommandSpec] = &[row("object", -2, Handler::Subcommand, READ)
    .summary("Commands about the representation of values.")
    .flags(&[])
    .categories(&["@slow"])
    .since("2.2.3")
    .complexity("Depends on the subcommand.")
    .arguments(&[])
    .parent_of(SUBCOMMANDS)];

const ABOUT_KEY: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@keyspace", "@read", "@slow"],
    keys: &[KeySpec::one(2, KeyUse::Inspect)],
    since: "2.2.3",
    arguments: &[KEY],
    ..READ
};

const SUBCOMMANDS: &[CommandSpec] = &[
    row("object|encoding", 3, Handler::Read(encoding), ABOUT_KEY)
        .summary("Returns the encoding that Redis would choose for a value."),
    row("object|freq", 3, Handler::Read(freq), ABOUT_KEY)
        .summary("Returns the logarithmic count of a key's uses, with an LFU policy.")
        .since("4.0.0"),
    row("object|idletime", 3, Handler::Read(idletime), ABOUT_KEY)
        .summary("Returns the seconds since a key was used, unless the policy is LFU."),
    row("object|refcount", 3, Handler::Read(refcount), ABOUT_KEY)
        .summary("Returns 1: values are not shared."),
    row("object|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), ABOUT_KEY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .categories(&["@keyspace", "@slow"])
        .key_specs(&[])
        .since("6.2.0")
        .arguments(&[]),
];

/// The longest string with Redis's `embstr` encoding.
const EMBEDDED_BYTES_MAX: usize = 44;

/// Replies with null for a missing key, and otherwise calls `report` with its value.
fn about<'a>(
    args: Arguments<'a>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    report: impl FnOnce(LazyValue<'_>, &mut Reply<'_>) -> Answered<'a>,
) -> Answered<'a> {
    match peek(keys, args.get(2)) {
        Some(found) => report(found.value, reply),
        None => {
            reply.null();
            Ok(())
        }
    }
}

fn encoding<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    about(args, keys, reply, |value, reply| {
        reply.bulk(match value.large_document().is_none().then(|| value.get()) {
            Some(Value::Collection(collection)) => collection.encoding().as_bytes(),
            Some(Value::String(value)) if integer(value).is_ok() => b"int",
            Some(Value::String(value)) if value.len() <= EMBEDDED_BYTES_MAX => b"embstr",
            _ => b"raw",
        });
        Ok(())
    })
}

fn freq<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    if let Some(KeyUsage::Frequency(count)) = keys.usage(args.get(2)) {
        reply.unsigned(count.into());
        return Ok(());
    }
    about(args, keys, reply, |_, _| {
        Err(CommandError::Words(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take \
             some time to adjust.",
        ))
    })
}

fn idletime<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let (usage, rules) = (keys.usage(args.get(2)), Rules::of(reply.cluster_version));
    about(args, keys, reply, |_, reply| {
        Err(CommandError::Words(match usage {
            Some(KeyUsage::IdleSeconds(seconds)) => {
                reply.unsigned(seconds);
                return Ok(());
            }
            Some(KeyUsage::Frequency(_)) => {
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that \
                 when switching between policies at runtime LRU and LFU data will take some time \
                 to adjust."
            }
            None if rules.shares_usage => {
                "ERR idle time is not available in a transaction or script that may write"
            }
            None if rules.has_reworded_errors => {
                "ERR idle time is not tracked: it needs --evict lru with --memory-max, and is not \
                 available in a transaction or script that may write"
            }
            None => "ERR idle time is not tracked: no node remembers when a key was read",
        }))
    })
}

fn refcount<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    about(args, keys, reply, |_, reply| {
        reply.unsigned(1);
        Ok(())
    })
}
