//! Lua scripting commands. A script is a log entry like any write, and runs on every node.
//! Read-only scripts run as reads.
//!
//! Sources are stored in an internal database ([`LIBRARY`]), so they are part of snapshots and
//! survive a failover:
//!
//! | key | value |
//! |---|---|
//! | `l` + SHA-1 | a source from `SCRIPT LOAD` |
//! | `e` + SHA-1 | a source cached by `EVAL` |
//! | `n` | the number of sources that `EVAL` has ever cached |
//! | `r` + slot | the SHA-1 in this slot of the `EVAL` cache, a ring buffer |

use std::ops::Deref;

use kvorum_protocol::cluster_version::RELEASE_0_1_5;
use kvorum_protocol::limits::{EVALUATED_SCRIPTS_MAX, LIBRARY, SCRIPT_BYTES_MAX_WHEN_FULL};
use kvorum_protocol::resp::{Arguments, Reply};
use sha1::{Digest, Sha1};

use super::functions::{self};
use crate::admin::unsupported::SCRIPT_DEBUG;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut, Permissions, Script, SharedString, within};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Growth, Role};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, help, many, optional, row,
    word,
};
use crate::words::{hexadecimal, integer, is};

const FAMILY: About =
    About { categories: &["@slow", "@scripting"], since: "2.6.0", group: "scripting", ..ABOUT };

/// A script may need memory. [`MemoryNeed`](crate::MemoryNeed) says when it is refused.
pub(crate) const EVAL: About = About {
    flags: &[
        Flag::DenyOom,
        Flag::NoScript,
        Flag::Stale,
        Flag::SkipMonitor,
        Flag::NoMandatoryKeys,
        Flag::MovableKeys,
        Flag::RunsScript,
    ],
    keys: &[KeySpec::counted(2, KeyUse::ReadUpdate)],
    complexity: "Depends on the script that is executed.",
    arguments: CALL,
    ..FAMILY
};

pub(crate) const EVAL_RO: About = About {
    flags: &[
        Flag::ReadOnly,
        Flag::NoScript,
        Flag::Stale,
        Flag::SkipMonitor,
        Flag::NoMandatoryKeys,
        Flag::MovableKeys,
        Flag::RunsScript,
    ],
    keys: &[KeySpec::counted(2, KeyUse::Read)],
    since: "7.0.0",
    ..EVAL
};

pub(crate) const CALL: &[Argument] = &[
    argument("script", Kind::String),
    argument("numkeys", Kind::Integer),
    optional(many(KEY)),
    optional(many(argument("arg", Kind::String))),
];

const CALL_BY_NAME: &[Argument] = &[argument("sha1", Kind::String), CALL[1], CALL[2], CALL[3]];

pub(crate) const ROWS: &[CommandSpec] = &[
    row("eval", -3, Handler::Write(eval), EVAL)
        .summary("Runs a Lua script.")
        .role(Role::WritingScript),
    row("evalsha", -3, Handler::Write(evalsha), EVAL)
        .summary("Runs a script that was loaded, by the SHA-1 of its source.")
        .role(Role::WritingScript)
        .arguments(CALL_BY_NAME),
    row("eval_ro", -3, Handler::Read(eval_ro), EVAL_RO).summary("Runs a script that only reads."),
    row("evalsha_ro", -3, Handler::Read(evalsha_ro), EVAL_RO)
        .summary("Runs a script that only reads and was loaded, by the SHA-1 of its source.")
        .arguments(CALL_BY_NAME),
    row("script", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about the script cache.")
        .categories(&["@slow"])
        .parent_of(SCRIPT),
];

const ABOUT_SCRIPTS: About = About { flags: &[Flag::NoScript], ..FAMILY };

const SCRIPT: &[CommandSpec] = &[
    row("script|load", 3, Handler::Write(load), ABOUT_SCRIPTS)
        .summary("Caches a script, and returns the SHA-1 by which EVALSHA calls it.")
        .role(Role::WritingScript)
        .flags(&[Flag::DenyOom, Flag::NoScript, Flag::Stale])
        .complexity("O(N) where N is the length of the script")
        .arguments(&[argument("script", Kind::String)]),
    row("script|exists", -3, Handler::Read(exist), ABOUT_SCRIPTS)
        .summary("Returns whether each script is in the cache.")
        .complexity("O(N) where N is the number of names")
        .arguments(&[many(argument("sha1", Kind::String))]),
    row("script|show", 3, Handler::Read(show), ABOUT_SCRIPTS)
        .summary("Returns the source of a cached script.")
        .flags(&[Flag::NoScript, Flag::Stale])
        .since("8.0.0")
        .complexity("O(N) where N is the length of the script")
        .arguments(&[argument("sha1", Kind::String)])
        .cluster_version(RELEASE_0_1_5),
    row("script|flush", -2, Handler::Write(flush), ABOUT_SCRIPTS)
        .growth(Growth::Never)
        .summary("Clears the script cache.")
        .arguments(&[optional(argument(
            "flush-type",
            Kind::OneOf(&[word("async", "ASYNC"), word("sync", "SYNC")]),
        ))]),
    row("script|kill", 2, Handler::Answer(kill), ABOUT_SCRIPTS)
        .summary("Always an error: a script cannot be killed, and ends at the step limit.")
        .flags(&[Flag::NoScript, Flag::AllowBusy]),
    SCRIPT_DEBUG,
    row("script|help", 2, Handler::Answer(|_, reply| help(SCRIPT, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale])
        .since("5.0.0"),
];

/// The length of a script's name, a hexadecimal SHA-1.
const NAME_BYTES: usize = 40;

type Name = [u8; NAME_BYTES];

fn name_of(source: &[u8]) -> Name {
    let mut digits = [0; NAME_BYTES];
    for (two, byte) in digits.as_chunks_mut().0.iter_mut().zip(Sha1::digest(source)) {
        *two = hexadecimal(byte);
    }
    digits
}

/// The name in an argument; names are in lower case.
fn name_in(word: &[u8]) -> Option<Name> {
    let mut name = Name::try_from(word).ok()?;
    name.make_ascii_lowercase();
    (name.is_ascii() || str::from_utf8(&name).is_ok()).then_some(name)
}

const NO_SCRIPT: CommandError<'static> =
    CommandError::Words("NOSCRIPT No matching script. Please use EVAL.");

/// Parses and validates `numkeys`.
pub(crate) fn count_keys(args: Arguments<'_>) -> Result<usize, CommandError<'static>> {
    check_key_count(integer(args.get(2))?, args)
}

/// Validates a parsed `numkeys`.
pub(crate) fn check_key_count(
    count: i64,
    args: Arguments<'_>,
) -> Result<usize, CommandError<'static>> {
    match usize::try_from(count) {
        Ok(count) if count <= args.len() - 3 => Ok(count),
        Ok(_) => {
            Err(CommandError::Words("ERR Number of keys can't be greater than number of args"))
        }
        Err(_) => Err(CommandError::Words("ERR Number of keys can't be negative")),
    }
}

fn key(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name].concat()
}

/// The source of a script or library, which stays readable while the script changes the state.
pub(crate) enum Source<'a> {
    Sent(&'a [u8]),
    Copied(Vec<u8>),
    Shared(SharedString),
}

impl Source<'_> {
    /// Shorter sources are copied, which is faster than a second lookup.
    const SHARED_BYTES_MIN: usize = 4096;

    /// Returns the source that an internal database has under a key.
    pub(crate) fn stored(keys: &dyn Keyspace, key: &[u8]) -> Option<Source<'static>> {
        let bytes = keys.find(key)?.value.as_string()?;
        let shared = if bytes.len() < Self::SHARED_BYTES_MIN { None } else { keys.share(key) };
        Some(shared.map_or_else(|| Source::Copied(bytes.to_vec()), Source::Shared))
    }
}

impl Deref for Source<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Source::Sent(bytes) => bytes,
            Source::Copied(bytes) => bytes,
            Source::Shared(bytes) => bytes,
        }
    }
}

/// Calls `find` with the keys that a script can have, until it succeeds. `kinds` are the two key
/// prefixes, the likelier one first.
fn find_script<R>(
    keys: &dyn Keyspace,
    name: &Name,
    kinds: &[u8; 2],
    find: impl Fn(&dyn Keyspace, &[u8]) -> Option<R>,
) -> Option<R> {
    let library = keys.of(LIBRARY);
    let mut key = [0; 1 + NAME_BYTES];
    key[1..].copy_from_slice(name);
    kinds.iter().find_map(|kind| {
        key[0] = *kind;
        find(&*library, &key)
    })
}

fn is_kept(keys: &dyn Keyspace, name: &Name) -> bool {
    find_script(keys, name, b"el", |library, key| library.find(key).map(drop)).is_some()
}

/// Returns the number of sources that `EVAL` has ever cached.
fn evaluated_count(library: &dyn Keyspace) -> u64 {
    library.find(b"n").map_or(0, |found| {
        let bytes = found.value.as_string().and_then(|bytes| bytes.try_into().ok());
        u64::from_le_bytes(bytes.expect("only `keep_evaluated` writes it"))
    })
}

/// Returns the number of stored scripts.
#[must_use]
pub fn cached_scripts(keys: &dyn Keyspace) -> u64 {
    let slots = evaluated_count(&*keys.of(LIBRARY)).min(EVALUATED_SCRIPTS_MAX);
    (keys.count(LIBRARY).keys as u64).saturating_sub(slots + u64::from(slots > 0))
}

/// Whether a command loads a script, or calls a script or function that has the flag `no-writes`.
pub(crate) fn changes_no_keys(row: &CommandSpec, args: Arguments<'_>, keys: &dyn Keyspace) -> bool {
    let has_flag = |source: &[u8]| {
        let shebang = source.strip_prefix(b"#!").unwrap_or_default();
        let line = shebang.split(|byte| *byte == b'\n').next().unwrap_or_default();
        line.split(|byte| b"=, \t\r".contains(byte)).any(|word| word == b"no-writes")
    };
    match row.name {
        "script|load" => true,
        "eval" => has_flag(args.get(1)),
        "evalsha" => name_in(args.get(1))
            .and_then(|name| find_script(keys, &name, b"le", Source::stored))
            .is_some_and(|source| has_flag(&source)),
        "fcall" => functions::is_read_only(keys, args.get(1)),
        _ => false,
    }
}

/// A script that a client calls.
struct Called<'a> {
    name: Name,
    source: Source<'a>,
    keys: usize,
}

impl<'a> Called<'a> {
    /// Takes the script from the arguments.
    fn sent(args: Arguments<'a>) -> Result<Called<'a>, CommandError<'static>> {
        let (source, keys) = (args.get(1), count_keys(args)?);
        Ok(Called { name: name_of(source), source: Source::Sent(source), keys })
    }

    /// Looks the script up by its SHA-1.
    fn kept(args: Arguments<'_>, keys: &dyn Keyspace) -> Result<Called<'a>, CommandError<'static>> {
        let name = name_in(args.get(1)).ok_or(NO_SCRIPT)?;
        let count = count_keys(args)?;
        let source = find_script(keys, &name, b"le", Source::stored).ok_or(NO_SCRIPT)?;
        Ok(Called { name, source, keys: count })
    }

    fn script<'s>(&'s self, user: Option<&'s dyn Permissions>, args: Arguments<'s>) -> Script<'s> {
        let Called { name, source, keys } = self;
        Script { name, source, arguments: args.rest(3), keys: *keys, is_function: false, user }
    }
}

fn eval(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    eval_as(None, args, keys, reply)
}

pub(crate) fn eval_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let called = Called::sent(args)?;
    let is_known = is_kept(keys, &called.name);
    let is_script = keys.evaluate_mut(&called.script(user, args), reply.out);
    if is_script && !is_known && may_cache(keys, &called.source) {
        within(keys, LIBRARY, |library| keep_evaluated(library, &called.name, &called.source));
    }
    Ok(())
}

/// With full memory only short scripts are cached, which bounds what they can add.
fn may_cache(keys: &dyn KeyspaceMut, source: &[u8]) -> bool {
    keys.reached_limit().is_none() || source.len() <= SCRIPT_BYTES_MAX_WHEN_FULL
}

/// Adds a script to the `EVAL` cache, and evicts the oldest one if the cache is full.
fn keep_evaluated(library: &mut dyn KeyspaceMut, name: &Name, source: &[u8]) {
    let before = evaluated_count(library);
    let place = key(b'r', (before % EVALUATED_SCRIPTS_MAX).to_string().as_bytes());
    let oldest = library
        .find(&place)
        .and_then(|found| found.value.as_string())
        .map(|name| [b"e", name].concat());
    if let Some(oldest) = oldest {
        library.remove(&oldest);
    }
    library.set(&place, name, None);
    library.set(b"n", &(before + 1).to_le_bytes(), None);
    library.set(&key(b'e', name), source, None);
}

fn eval_ro(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    eval_ro_as(None, args, keys, reply)
}

pub(crate) fn eval_ro_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    keys.evaluate(&Called::sent(args)?.script(user, args), reply.out);
    Ok(())
}

fn evalsha(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    evalsha_as(None, args, keys, reply)
}

pub(crate) fn evalsha_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    keys.evaluate_mut(&Called::kept(args, keys)?.script(user, args), reply.out);
    Ok(())
}

fn evalsha_ro(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    evalsha_ro_as(None, args, keys, reply)
}

pub(crate) fn evalsha_ro_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    keys.evaluate(&Called::kept(args, keys)?.script(user, args), reply.out);
    Ok(())
}

fn load(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let source = args.get(2);
    if keys.compiles(source, reply.out) {
        let name = name_of(source);
        match keys.reached_limit() {
            None => within(keys, LIBRARY, |library| {
                if library.find(&key(b'l', &name)).is_none() {
                    library.set(&key(b'l', &name), source, None);
                }
            }),
            Some(_) if is_kept(keys, &name) => {}
            // Clients load the script that releases a lock on first use, so this has to work. It
            // goes into the bounded cache of EVAL.
            Some(_) if may_cache(keys, source) => {
                within(keys, LIBRARY, |library| keep_evaluated(library, &name, source));
            }
            Some(limit) => return Err(CommandError::Words(limit.error())),
        }
        reply.bulk(&name);
    }
    Ok(())
}

fn exist(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 2);
    for word in args.from(2) {
        let is_there = name_in(word).is_some_and(|name| is_kept(keys, &name));
        reply.unsigned(u64::from(is_there));
    }
    Ok(())
}

fn show(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let name = name_in(args.get(2));
    let source = name.and_then(|name| find_script(keys, &name, b"le", Source::stored));
    reply.bulk(&source.ok_or(CommandError::Words("NOSCRIPT No matching script."))?);
    Ok(())
}

fn flush(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let refusal = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
    flush_internal_database(LIBRARY, refusal, args, keys, reply)
}

/// Flushes the internal database of scripts or functions. `refusal` is the error for an invalid
/// option.
pub(crate) fn flush_internal_database(
    place: u8,
    refusal: &'static str,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    match args.len() {
        2 => {}
        3 if is(args.get(2), "ASYNC") || is(args.get(2), "SYNC") => {}
        _ => return Err(CommandError::Words(refusal)),
    }
    keys.flush(place);
    reply.simple("OK");
    Ok(())
}

pub(crate) fn kill(_: Arguments<'_>, _: &mut Reply<'_>) -> Checked {
    Err(CommandError::Words("NOTBUSY No scripts in execution right now."))
}
