//! Redis functions: libraries of Lua functions that clients call by name.
//!
//! They are stored in an internal database ([`FUNCTIONS`]):
//!
//! | key | value |
//! |---|---|
//! | `n` | the names of all libraries, each preceded by a newline |
//! | `c` + library | its code |
//! | `d` + library | its functions, encoded for `FUNCTION LIST` |
//! | `m` + library | the names of its functions, each preceded by a newline |
//! | `f` + function | `w` if it may write or else `r`, followed by its library |
//! | `x` | in a sharded store, the names of the deleted libraries, each preceded by a newline |

pub(crate) mod moves;

use std::collections::BTreeSet;

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::FUNCTIONS;
use kvorum_protocol::resp::{Arguments, Reply, Token, Tokenizer};

use super::scripts::{self, EVAL, EVAL_RO, Source, check_key_count, flush_internal_database, kill};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Function, Keyspace, KeyspaceMut, Library, Permissions, Script, within};
use crate::spec::flag::Flag;
use crate::spec::traits::{Growth, Role};
use crate::spec::{
    ABOUT, About, Answered, Argument, CommandSpec, Handler, Kind, argument, help, optional, row,
    token, word,
};
use crate::words::{integer, is};
use crate::{glob, rdb};
use moves::noting_deletions;

const FAMILY: About =
    About { categories: &["@slow", "@scripting"], since: "7.0.0", group: "scripting", ..ABOUT };

const READ: About = About { flags: &[Flag::NoScript], ..FAMILY };

const WRITE: About = About {
    flags: &[Flag::Write, Flag::NoScript],
    categories: &["@write", "@slow", "@scripting"],
    ..FAMILY
};

const GROW: About = About { flags: &[Flag::Write, Flag::DenyOom, Flag::NoScript], ..WRITE };

const CALL: &[Argument] =
    &[argument("function", Kind::String), scripts::CALL[1], scripts::CALL[2], scripts::CALL[3]];

pub(crate) const ROWS: &[CommandSpec] = &[
    row("fcall", -3, Handler::Write(fcall), EVAL)
        .summary("Runs a function.")
        .role(Role::WritingScript)
        .arguments(CALL)
        .since("7.0.0"),
    row("fcall_ro", -3, Handler::Read(fcall_ro), EVAL_RO)
        .summary("Runs a function that only reads.")
        .arguments(CALL),
    row("function", -2, Handler::Subcommand, FAMILY)
        .summary("Commands about functions.")
        .categories(&["@slow"])
        .parent_of(FUNCTION),
];

const FUNCTION: &[CommandSpec] = &[
    row("function|load", -3, Handler::Write(load), GROW)
        .summary("Loads a library of functions, and returns its name.")
        .arguments(&[
            optional(word("replace", "REPLACE")),
            argument("function-code", Kind::String),
        ]),
    row("function|delete", 3, Handler::Write(delete), WRITE)
        .growth(Growth::Never)
        .summary("Removes a library with its functions.")
        .arguments(&[argument("library-name", Kind::String)]),
    row("function|flush", -2, Handler::Write(flush), WRITE)
        .growth(Growth::Never)
        .summary("Removes all libraries.")
        .arguments(&[optional(argument(
            "flush-type",
            Kind::OneOf(&[word("async", "ASYNC"), word("sync", "SYNC")]),
        ))]),
    row("function|list", -2, Handler::Read(list), READ)
        .summary("Lists the libraries and their functions.")
        .arguments(&[
            optional(token("LIBRARYNAME", "library-name-pattern", Kind::String)),
            optional(word("withcode", "WITHCODE")),
        ]),
    row("function|stats", 2, Handler::Read(stats), READ)
        .summary("Returns how many libraries and functions there are.")
        .flags(&[Flag::NoScript, Flag::AllowBusy]),
    row("function|dump", 2, Handler::Read(dump), READ)
        .summary("Serializes all libraries for FUNCTION RESTORE."),
    row("function|restore", -3, Handler::Write(restore), GROW)
        .summary("Restores the libraries of a dump.")
        .arguments(&[
            argument("serialized-value", Kind::String),
            optional(argument(
                "policy",
                Kind::OneOf(&[
                    word("flush", "FLUSH"),
                    word("append", "APPEND"),
                    word("replace", "REPLACE"),
                ]),
            )),
        ]),
    row("function|kill", 2, Handler::Answer(kill), READ)
        .summary("Always an error: a function cannot be killed, and ends at the step limit.")
        .flags(&[Flag::NoScript, Flag::AllowBusy]),
    row("function|help", 2, Handler::Answer(|_, reply| help(FUNCTION, reply)), FAMILY)
        .summary("Lists the subcommands.")
        .flags(&[Flag::Loading, Flag::Stale]),
];

fn key(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name].concat()
}

fn kept(keys: &dyn Keyspace, key: &[u8]) -> Option<Vec<u8>> {
    keys.of(FUNCTIONS).find(key)?.value.as_string().map(<[u8]>::to_vec)
}

/// Returns the names in a stored list, where each is preceded by a newline.
fn names_in(keys: &dyn Keyspace, list: &[u8]) -> Vec<Vec<u8>> {
    let names = kept(keys, list).unwrap_or_default();
    names.split(|byte| *byte == b'\n').skip(1).map(<[u8]>::to_vec).collect()
}

fn put_names(keys: &mut dyn KeyspaceMut, list: &[u8], names: &[Vec<u8>]) {
    let text: Vec<u8> = names.iter().flat_map(|name| [b"\n", &name[..]].concat()).collect();
    keys.set(list, &text, None);
}

/// The names of all libraries.
fn names(keys: &dyn Keyspace) -> Vec<Vec<u8>> {
    names_in(keys, b"n")
}

/// A resolved `FCALL`.
struct Called {
    code: Source<'static>,
    may_write: bool,
    keys: usize,
}

fn called(keys: &dyn Keyspace, args: Arguments<'_>) -> Result<Called, CommandError<'static>> {
    let functions = keys.of(FUNCTIONS);
    let found = functions.find(&key(b'f', args.get(1))).and_then(|found| found.value.as_string());
    let found = found.ok_or(CommandError::Words("ERR Function not found"))?;
    let code =
        Source::stored(&*functions, &key(b'c', &found[1..])).expect("a function has a library");
    let count =
        integer(args.get(2)).map_err(|_| CommandError::Words("ERR Bad number of keys provided"))?;
    let keys = check_key_count(count, args)?;
    Ok(Called { code, may_write: found[0] == b'w', keys })
}

/// Whether a function exists and has the flag `no-writes`.
pub(crate) fn is_read_only(keys: &dyn Keyspace, name: &[u8]) -> bool {
    kept(keys, &key(b'f', name)).is_some_and(|found| found[0] == b'r')
}

fn script<'a>(
    user: Option<&'a dyn Permissions>,
    args: Arguments<'a>,
    called: &'a Called,
) -> Script<'a> {
    let (name, source, arguments) = (args.get(1), &called.code[..], args.rest(3));
    Script { name, source, arguments, keys: called.keys, is_function: true, user }
}

fn fcall(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    fcall_as(None, args, keys, reply)
}

pub(crate) fn fcall_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let called = called(keys, args)?;
    match called.may_write {
        true => {
            if let Some(limit) = keys.reached_limit()
                && !allows_oom(keys, args.get(1))
            {
                return Err(CommandError::Words(limit.error()));
            }
            keys.evaluate_mut(&script(user, args, &called), reply.out);
        }
        false => keys.evaluate(&script(user, args, &called), reply.out),
    }
    Ok(())
}

fn fcall_ro(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    fcall_ro_as(None, args, keys, reply)
}

pub(crate) fn fcall_ro_as(
    user: Option<&dyn Permissions>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    let called = called(keys, args)?;
    if called.may_write {
        return Err(CommandError::Words(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    keys.evaluate(&script(user, args, &called), reply.out);
    Ok(())
}

/// Stores a library. On a name conflict, appends an error and returns false.
fn keep(
    keys: &mut dyn KeyspaceMut,
    library: &Library,
    code: &[u8],
    replaces: bool,
    out: &mut Vec<u8>,
) -> bool {
    let name = library.name.as_bytes();
    let is_there = kept(keys, &key(b'c', name)).is_some();
    let mut refuse = |words: String| {
        Reply::neutral(out, usize::MAX).error(words.as_bytes());
        false
    };
    if is_there && !replaces {
        return refuse(format!("ERR Library '{}' already exists", library.name));
    }
    for Function { name: function, .. } in &library.functions {
        let other = kept(keys, &key(b'f', function.as_bytes()));
        if other.is_some_and(|other| &other[1..] != name) {
            return refuse(format!("ERR Function {function} already exists"));
        }
    }
    if is_there {
        remove(keys, name);
    }
    let mut all = names(keys);
    all.push(name.to_vec());
    let functions = library.functions.iter().map(|function| function.name.clone().into_bytes());
    let functions: Vec<_> = functions.collect();
    within(keys, FUNCTIONS, |keys| {
        put_names(keys, b"n", &all);
        put_names(keys, &key(b'm', name), &functions);
        keys.set(&key(b'c', name), code, None);
        keys.set(&key(b'd', name), &described(&library.functions), None);
        for Function { name: function, may_write, .. } in &library.functions {
            let kind = if *may_write { b'w' } else { b'r' };
            keys.set(&key(b'f', function.as_bytes()), &key(kind, name), None);
        }
    });
    true
}

/// The functions as a part of a neutral reply.
fn described(functions: &[Function]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::neutral(&mut out, usize::MAX);
    reply.array(functions.len());
    for Function { name, description, flags, .. } in functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"description");
        match description {
            Some(description) => reply.bulk(description),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    out
}

/// Returns whether an existing function has the flag `allow-oom`, from what [`described`] wrote.
fn allows_oom(keys: &dyn Keyspace, function: &[u8]) -> bool {
    let library = kept(keys, &key(b'f', function)).unwrap_or_default();
    let described = kept(keys, &key(b'd', library.get(1..).unwrap_or_default()));
    let (mut tokens, mut bulks) =
        (Tokenizer::new(described.as_deref().unwrap_or_default()), Vec::new());
    while let Some(token) = tokens.token() {
        match token {
            Token::Map(_) => bulks.clear(),
            Token::Bulk(length) => bulks.extend(tokens.string(length)),
            // The name is the second bulk string of each map.
            Token::Simple(b"allow-oom") if bulks.get(1) == Some(&function) => return true,
            _ => {}
        }
    }
    false
}

/// Removes a library; false when there is none.
fn remove(keys: &mut dyn KeyspaceMut, name: &[u8]) -> bool {
    if kept(keys, &key(b'c', name)).is_none() {
        return false;
    }
    let others: Vec<_> = names(keys).into_iter().filter(|other| other != name).collect();
    let functions = names_in(keys, &key(b'm', name));
    within(keys, FUNCTIONS, |keys| {
        put_names(keys, b"n", &others);
        for function in &functions {
            keys.remove(&key(b'f', function));
        }
        for kind in *b"cdm" {
            keys.remove(&key(kind, name));
        }
    });
    true
}

fn load<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Answered<'a> {
    let replaces = match args.len() {
        3 => false,
        4 if is(args.get(2), "REPLACE") => true,
        4 => return Err(CommandError::Quoted("ERR Unknown option given: ", args.get(2))),
        _ => return Err(CommandError::Syntax),
    };
    let code = args.get(args.len() - 1);
    let Some(library) = keys.library(code, reply.out) else { return Ok(()) };
    if noting_deletions(keys, |keys| keep(keys, &library, code, replaces, reply.out)) {
        reply.bulk(library.name.as_bytes());
    }
    Ok(())
}

fn delete(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    if !noting_deletions(keys, |keys| remove(keys, args.get(2))) {
        return Err(CommandError::Words("ERR Library not found"));
    }
    reply.simple("OK");
    Ok(())
}

fn flush(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let refusal = "ERR FUNCTION FLUSH only supports SYNC|ASYNC option";
    noting_deletions(keys, |keys| flush_internal_database(FUNCTIONS, refusal, args, keys, reply))
}

fn list<'a>(args: Arguments<'a>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Answered<'a> {
    let (mut pattern, mut with_code) = (&b"*"[..], false);
    let mut words = args.from(2);
    while let Some(option) = words.next() {
        if is(option, "WITHCODE") && !with_code {
            with_code = true;
        } else if is(option, "LIBRARYNAME") {
            let missing = CommandError::Words("ERR library name argument was not given");
            pattern = words.next().ok_or(missing)?;
        } else {
            return Err(CommandError::Quoted("ERR Unknown argument ", option));
        }
    }
    let mut found = names(keys);
    found.retain(|name| glob::matches_ignore_case(pattern, name));
    reply.array(found.len());
    for name in found {
        reply.map(if with_code { 4 } else { 3 });
        reply.bulk(b"library_name");
        reply.bulk(&name);
        reply.bulk(b"engine");
        reply.bulk(b"LUA");
        reply.bulk(b"functions");
        let described = kept(keys, &key(b'd', &name)).expect("a library is described");
        reply.out.extend_from_slice(&described);
        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&kept(keys, &key(b'c', &name)).expect("a library has its code"));
        }
    }
    Ok(())
}

/// Returns the numbers of libraries and of functions.
#[must_use]
pub fn function_counts(keys: &dyn Keyspace) -> [u64; 2] {
    let names = names(keys);
    let functions = names.iter().map(|name| names_in(keys, &key(b'm', name)).len());
    [names.len() as u64, functions.sum::<usize>() as u64]
}

fn stats(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let [libraries, functions] = function_counts(keys);
    reply.map(2);
    reply.bulk(b"running_script");
    reply.null();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.unsigned(libraries);
    reply.bulk(b"functions_count");
    reply.unsigned(functions);
    Ok(())
}

fn dump(_: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let code = |name: &Vec<u8>| kept(keys, &key(b'c', name)).expect("a library has its code");
    reply.bulk(&rdb::libraries::encode(names(keys).iter().map(code)));
    Ok(())
}

/// Returns the error for the first name that two of the libraries share.
fn first_duplicate(libraries: &[Library]) -> Option<String> {
    let (mut names, mut function_names) = (BTreeSet::new(), BTreeSet::new());
    libraries.iter().find_map(|Library { name, functions }| {
        if !names.insert(name) {
            return Some(format!("ERR Library '{name}' already exists"));
        }
        let repeated = functions.iter().find(|function| !function_names.insert(&function.name))?;
        Some(format!("ERR Function {} already exists", repeated.name))
    })
}

fn restore(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (flushes, replaces) = match args.len() {
        3 => (false, false),
        4 if is(args.get(3), "APPEND") => (false, false),
        4 if is(args.get(3), "FLUSH") => (true, false),
        4 if is(args.get(3), "REPLACE") => (false, true),
        4 => {
            return Err(CommandError::Words(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(CommandError::WrongArity("function|restore")),
    };
    let codes = rdb::libraries::decode(args.get(2), keys.cluster_version())?;
    // Validate all libraries against the state before storing any.
    let mut libraries = Vec::new();
    for code in &codes {
        let Some(library) = keys.library(code, reply.out) else { return Ok(()) };
        let is_there = kept(keys, &key(b'c', library.name.as_bytes())).is_some();
        if is_there && !flushes && !replaces {
            let words = format!("ERR Library {} already exists", library.name);
            reply.error(words.as_bytes());
            return Ok(());
        }
        for Function { name, .. } in &library.functions {
            let other = kept(keys, &key(b'f', name.as_bytes()));
            let is_others = |other: Vec<u8>| &other[1..] != library.name.as_bytes();
            if !flushes && other.is_some_and(is_others) {
                reply.error(format!("ERR Function {name} already exists").as_bytes());
                return Ok(());
            }
        }
        libraries.push(library);
    }
    if Rules::of(keys.cluster_version()).restores_newer_functions
        && let Some(words) = first_duplicate(&libraries)
    {
        reply.error(words.as_bytes());
        return Ok(());
    }
    let is_kept = noting_deletions(keys, |keys| {
        if flushes {
            keys.flush(FUNCTIONS);
        }
        let mut all = libraries.iter().zip(&codes);
        all.all(|(library, code)| keep(keys, library, code, replaces, reply.out))
    });
    if is_kept {
        reply.simple("OK");
    }
    Ok(())
}
