//! `COMMAND` and its subcommands: the table, printed.

use super::row::{
    About, Answered, Argument, Keys, Kind, Row, Run, argument, many, optional, token,
};
use super::scripts::count_keys;
use super::server::SERVER;
use super::words::is;
use super::{all_in, find, resolve_in, rows};
use crate::resp::args::Arguments;
use crate::resp::command_error::CommandError;
use crate::resp::encode::Reply;
use crate::resp::glob;

/// The most names that COMMAND INFO and COMMAND DOCS take: an entry is a hundred times as long as
/// its name, and replies must not outgrow requests without bound.
const NAMES_MAX: usize = 256;

const COMMAND: About = About {
    flags: &["loading", "stale"],
    categories: &["@slow", "@connection"],
    since: "2.8.13",
    ..SERVER
};

const ABOUT_NAMED: About = About {
    complexity: "O(N) where N is the number of commands",
    arguments: &[optional(many(argument("command-name", Kind::String)))],
    ..COMMAND
};

const ABOUT_CALL: About = About {
    complexity: "O(N) where N is the number of words",
    arguments: &[argument("command", Kind::String), optional(many(argument("arg", Kind::String)))],
    ..COMMAND
};

pub(super) const ROWS: &[Row] = &[Row {
    name: "command",
    arity: -1,
    run: Run::Answer(all),
    summary: "Tells about all commands.",
    about: About {
        complexity: "O(N) where N is the number of commands",
        subcommands: SUBCOMMANDS,
        ..COMMAND
    },
}];

const SUBCOMMANDS: &[Row] = &[
    Row {
        name: "command|count",
        arity: 2,
        run: Run::Answer(count),
        summary: "Returns the number of commands.",
        about: COMMAND,
    },
    Row {
        name: "command|docs",
        arity: -2,
        run: Run::Answer(docs),
        summary: "Returns what a person should know of commands.",
        about: About { since: "7.0.0", ..ABOUT_NAMED },
    },
    Row {
        name: "command|info",
        arity: -2,
        run: Run::Answer(info),
        summary: "Returns what a client should know of commands.",
        about: ABOUT_NAMED,
    },
    Row {
        name: "command|list",
        arity: -2,
        run: Run::Answer(list),
        summary: "Returns the names of commands.",
        about: About {
            since: "7.0.0",
            complexity: "O(N) where N is the number of commands",
            arguments: &[optional(token(
                "FILTERBY",
                "filterby",
                Kind::OneOf(&[
                    token("MODULE", "module-name", Kind::String),
                    token("ACLCAT", "category", Kind::String),
                    token("PATTERN", "pattern", Kind::Pattern),
                ]),
            ))],
            ..COMMAND
        },
    },
    Row {
        name: "command|getkeys",
        arity: -3,
        run: Run::Answer(get_keys),
        summary: "Returns which words of a command are keys.",
        about: ABOUT_CALL,
    },
    Row {
        name: "command|getkeysandflags",
        arity: -3,
        run: Run::Answer(get_keys_and_flags),
        summary: "The same, and what the command does with them.",
        about: About { since: "7.0.0", ..ABOUT_CALL },
    },
    Row {
        name: "command|help",
        arity: 2,
        run: Run::Answer(help),
        summary: "Lists the subcommands.",
        about: About { since: "5.0.0", ..COMMAND },
    },
];

/// Returns the commands that the reply may describe, without their subcommands.
fn commands(reply: &Reply<'_>) -> Vec<&'static Row> {
    rows().filter(|row| row.exists_in(reply.cluster_version)).collect()
}

/// `COMMAND`: everything, as ten-element entries.
fn all<'a>(_: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let commands = commands(reply);
    reply.array(commands.len());
    for row in commands {
        entry(reply, row);
    }
    Ok(())
}

fn count<'a>(_: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    reply.unsigned(commands(reply).len() as u64);
    Ok(())
}

/// `COMMAND INFO [name ...]`: null for a name that no command has.
fn info<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let names = names(args, "command|info")?;
    if names.len() == 0 {
        return all(args, reply);
    }
    reply.array(names.len());
    for name in names {
        match find(name, reply.cluster_version) {
            Some(row) => entry(reply, row),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `COMMAND DOCS [name ...]`: names that no command has are left out.
fn docs<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let names = names(args, "command|docs")?;
    let known = match names.len() {
        0 => commands(reply),
        _ => names.filter_map(|name| find(name, reply.cluster_version)).collect(),
    };
    named_docs(reply, known);
    Ok(())
}

/// `COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN word]`. Subcommands are among them, as in Redis.
fn list<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let takes: Box<dyn Fn(&Row) -> bool> = match args.len() {
        2 => Box::new(|_| true),
        5 if is(args.get(2), "FILTERBY") => {
            let word = args.get(4);
            match args.get(3) {
                filter if is(filter, "MODULE") => Box::new(|_| false),
                filter if is(filter, "ACLCAT") => Box::new(move |row| {
                    row.about.categories.iter().any(|category| is(word, &category[1..]))
                }),
                filter if is(filter, "PATTERN") => {
                    Box::new(move |row| glob::matches_ignore_case(word, row.name.as_bytes()))
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        _ => return Err(CommandError::Syntax),
    };
    let all = all_in(reply.cluster_version);
    let names: Vec<&str> = all.filter(|row| takes(row)).map(|row| row.name).collect();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(())
}

/// The keys of the command that begins with the third word, and what happens to them.
fn keys_of<'a>(
    args: Arguments<'a>,
    cluster_version: u16,
) -> Result<(Vec<&'a [u8]>, &'static [&'static str]), CommandError<'a>> {
    let call = args.rest(2);
    let row = resolve_in(call, cluster_version).map_err(|refusal| match refusal {
        CommandError::WrongArity(_) => {
            CommandError::Words("ERR Invalid number of arguments specified for command")
        }
        _ => CommandError::Words("ERR Invalid command specified"),
    })?;
    let found = keys_in(row, call).map_err(|_| {
        CommandError::Words("ERR Invalid number of arguments specified for command")
    })?;
    let access: &'static [&'static str] = match row.about.keys {
        _ if row.has_movable_keys() && row.reads() => &["RO", "access"],
        _ if row.has_movable_keys() => &["RW", "access", "update"],
        Some(keys) => keys.access,
        None => return Err(CommandError::Words("ERR The command has no key arguments")),
    };
    Ok((found, access))
}

/// The keys among the arguments of a command.
pub(in crate::resp) fn keys_in<'a>(
    row: &Row,
    args: Arguments<'a>,
) -> Result<Vec<&'a [u8]>, CommandError<'static>> {
    if row.has_movable_keys() {
        let count = count_keys(args)?;
        return Ok(args.from(3).take(count).collect());
    }
    let found = (1..args.len()).filter(|at| row.is_key(*at, args.len()));
    Ok(found.map(|at| args.get(at)).collect())
}

fn get_keys<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let (keys, _) = keys_of(args, reply.cluster_version)?;
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
    Ok(())
}

fn get_keys_and_flags<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let (keys, access) = keys_of(args, reply.cluster_version)?;
    reply.array(keys.len());
    for key in keys {
        reply.array(2);
        reply.bulk(key);
        words(reply, access);
    }
    Ok(())
}

fn names<'a>(
    args: Arguments<'a>,
    command: &'static str,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]>, CommandError<'a>> {
    let names = args.from(2);
    if names.len() > NAMES_MAX { Err(CommandError::WrongArity(command)) } else { Ok(names) }
}

/// `COMMAND HELP`, `CLIENT HELP` and the like, for the command in `args`.
pub(super) fn help<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let row = find(args.get(0), reply.cluster_version).ok_or(CommandError::UnknownCommand(args))?;
    let subcommands = row.subcommands(reply.cluster_version);
    reply.array(1 + 2 * subcommands.len());
    let name = row.name.to_ascii_uppercase();
    reply.simple(&format!("{name} <subcommand> [<arg> ...]. Subcommands are:"));
    for sub in subcommands {
        reply.simple(&sub.last_word().to_ascii_uppercase());
        reply.simple(&format!("    {}", sub.summary));
    }
    Ok(())
}

/// Name, arity, flags, first key, last key, step, categories, tips, key specifications,
/// subcommands.
fn entry(reply: &mut Reply<'_>, row: &Row) {
    let about = &row.about;
    reply.array(10);
    reply.bulk(row.name.as_bytes());
    reply.signed(i64::from(row.arity));
    words(reply, about.flags);
    reply.unsigned(about.keys.map_or(0, |keys| u64::from(keys.first)));
    reply.signed(about.keys.map_or(0, |keys| i64::from(keys.last)));
    reply.signed(about.keys.map_or(0, |keys| i64::from(keys.step)));
    words(reply, about.categories);
    words(reply, &[]);
    key_specifications(reply, about.keys);
    let subcommands = row.subcommands(reply.cluster_version);
    reply.array(subcommands.len());
    for sub in subcommands {
        entry(reply, sub);
    }
}

fn words(reply: &mut Reply<'_>, words: &[&str]) {
    reply.set(words.len());
    for word in words {
        reply.simple(word);
    }
}

fn key_specifications(reply: &mut Reply<'_>, keys: Option<Keys>) {
    let Some(keys) = keys else {
        return reply.set(0);
    };
    reply.set(1);
    reply.map(3);
    reply.bulk(b"flags");
    words(reply, keys.access);
    reply.bulk(b"begin_search");
    reply.map(2);
    field(reply, "type", "index");
    reply.bulk(b"spec");
    reply.map(1);
    number(reply, "index", i64::from(keys.first));
    reply.bulk(b"find_keys");
    reply.map(2);
    field(reply, "type", "range");
    reply.bulk(b"spec");
    reply.map(3);
    // Counted from the first key.
    let last =
        if keys.last < 0 { keys.last.into() } else { i64::from(keys.last) - i64::from(keys.first) };
    number(reply, "lastkey", last);
    number(reply, "keystep", i64::from(keys.step));
    number(reply, "limit", 0);
}

fn named_docs(reply: &mut Reply<'_>, rows: Vec<&Row>) {
    reply.map(rows.len());
    for row in rows {
        reply.bulk(row.name.as_bytes());
        doc(reply, row);
    }
}

fn doc(reply: &mut Reply<'_>, row: &Row) {
    let about = &row.about;
    let subcommands = row.subcommands(reply.cluster_version);
    let lists = [!about.arguments.is_empty(), !subcommands.is_empty()];
    reply.map(4 + lists.into_iter().filter(|list| *list).count());
    field(reply, "summary", row.summary);
    field(reply, "since", about.since);
    field(reply, "group", about.group);
    field(reply, "complexity", about.complexity);
    arguments(reply, about.arguments);
    if !subcommands.is_empty() {
        reply.bulk(b"subcommands");
        named_docs(reply, subcommands);
    }
}

fn arguments(reply: &mut Reply<'_>, arguments: &[Argument]) {
    if arguments.is_empty() {
        return;
    }
    reply.bulk(b"arguments");
    reply.array(arguments.len());
    for argument in arguments {
        one_argument(reply, argument);
    }
}

fn one_argument(reply: &mut Reply<'_>, argument: &Argument) {
    let (kind, inner): (&str, &[Argument]) = match argument.kind {
        Kind::Key => ("key", &[]),
        Kind::String => ("string", &[]),
        Kind::Integer => ("integer", &[]),
        Kind::Double => ("double", &[]),
        Kind::Pattern => ("pattern", &[]),
        Kind::PureToken => ("pure-token", &[]),
        Kind::OneOf(inner) => ("oneof", inner),
        Kind::Block(inner) => ("block", inner),
    };
    let is_key = matches!(argument.kind, Kind::Key);
    let flags = [(argument.optional, "optional"), (argument.multiple, "multiple")];
    let flags = flags.iter().filter(|(set, _)| *set).map(|(_, word)| *word).collect::<Vec<_>>();
    // The last one: what redis-cli 7.2 and later show instead of the name.
    let extra = [is_key, argument.token.is_some(), !flags.is_empty(), !inner.is_empty(), true];
    reply.map(2 + extra.into_iter().filter(|present| *present).count());
    field(reply, "name", argument.name);
    field(reply, "type", kind);
    field(reply, "display_text", argument.name);
    if is_key {
        number(reply, "key_spec_index", 0);
    }
    if let Some(token) = argument.token {
        field(reply, "token", token);
    }
    if !flags.is_empty() {
        reply.bulk(b"flags");
        words(reply, &flags);
    }
    self::arguments(reply, inner);
}

fn field(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn number(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.signed(value);
}
