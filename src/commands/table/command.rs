//! `COMMAND` and its subcommands, which describe the command table.

use kvorum_protocol::resp::{Arguments, Reply};

use crate::admin::server::SERVER;
use crate::command_error::{Checked, CommandError};
use crate::glob;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{Find, KeySpec, KeyUse};
use crate::spec::{
    About, Answered, Argument, CommandSpec, Handler, Kind, argument, help, many, optional, row,
    token,
};
use crate::table::{all_in, find, resolve_in, rows};
use crate::words::is;

/// The most names that COMMAND INFO and COMMAND DOCS take: an entry is a hundred times as long as
/// its name, and replies must not outgrow requests without bound.
const NAMES_MAX: usize = 256;

const COMMAND: About = About {
    flags: &[Flag::Loading, Flag::Stale],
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

pub(crate) const ROWS: &[CommandSpec] = &[row("command", -1, Handler::Answer(all), COMMAND)
    .summary("Returns the details of all commands.")
    .complexity("O(N) where N is the number of commands")
    .parent_of(SUBCOMMANDS)];

const SUBCOMMANDS: &[CommandSpec] = &[
    row("command|count", 2, Handler::Answer(count), COMMAND)
        .summary("Returns the number of commands."),
    row("command|docs", -2, Handler::Answer(docs), ABOUT_NAMED)
        .summary("Returns the documentation of commands.")
        .since("7.0.0"),
    row("command|info", -2, Handler::Answer(info), ABOUT_NAMED)
        .summary("Returns the arity, flags and key positions of commands."),
    row("command|list", -2, Handler::Answer(list), COMMAND)
        .summary("Returns the names of commands.")
        .since("7.0.0")
        .complexity("O(N) where N is the number of commands")
        .arguments(&[optional(token(
            "FILTERBY",
            "filterby",
            Kind::OneOf(&[
                token("MODULE", "module-name", Kind::String),
                token("ACLCAT", "category", Kind::String),
                token("PATTERN", "pattern", Kind::Pattern),
            ]),
        ))]),
    row("command|getkeys", -3, Handler::Answer(get_keys), ABOUT_CALL)
        .summary("Returns the keys among a command's arguments."),
    row("command|getkeysandflags", -3, Handler::Answer(get_keys_and_flags), ABOUT_CALL)
        .summary("Returns the keys among a command's arguments, with their access flags.")
        .since("7.0.0"),
    row("command|help", 2, Handler::Answer(|_, reply| help(SUBCOMMANDS, reply)), COMMAND)
        .summary("Lists the subcommands.")
        .since("5.0.0"),
];

/// Returns the commands that the reply may describe, without their subcommands.
fn commands(reply: &Reply<'_>) -> Vec<&'static CommandSpec> {
    rows().filter(|row| row.exists_in(reply.cluster_version)).collect()
}

/// `COMMAND`: everything, as ten-element entries.
fn all(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    let commands = commands(reply);
    reply.array(commands.len());
    for row in commands {
        entry(reply, row);
    }
    Ok(())
}

fn count(_: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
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
fn list(args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    let takes: Box<dyn Fn(&CommandSpec) -> bool> = match args.len() {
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

/// Returns the keys of the command that begins with the third word, each with its use.
fn keys_of(
    args: Arguments<'_>,
    cluster_version: u16,
) -> Result<Vec<(&[u8], KeyUse)>, CommandError<'_>> {
    const WRONG_COUNT: CommandError<'static> =
        CommandError::Words("ERR Invalid number of arguments specified for command");
    let call = args.rest(2);
    let row = resolve_in(call, cluster_version).map_err(|refusal| match refusal {
        CommandError::WrongArity(_) => WRONG_COUNT,
        _ => CommandError::Words("ERR Invalid command specified"),
    })?;
    let specs = match row.reported_keys(cluster_version) {
        [] => row.about.keys,
        reported => reported,
    };
    if specs.is_empty() {
        return Err(CommandError::Words("ERR The command has no key arguments"));
    }
    if row.hides_keys(call, cluster_version) {
        return Err(WRONG_COUNT);
    }
    let mut keys = Vec::new();
    for spec in specs {
        let (positions, usage) = (spec.positions(call).ok_or(WRONG_COUNT)?, spec.usage_with(call));
        keys.extend(positions.map(|at| (call.get(at), usage)));
    }
    Ok(keys)
}

fn get_keys<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let keys = keys_of(args, reply.cluster_version)?;
    reply.array(keys.len());
    keys.iter().for_each(|(key, _)| reply.bulk(key));
    Ok(())
}

fn get_keys_and_flags<'a>(args: Arguments<'a>, reply: &mut Reply<'_>) -> Answered<'a> {
    let keys = keys_of(args, reply.cluster_version)?;
    reply.array(keys.len());
    for (key, usage) in keys {
        reply.array(2);
        reply.bulk(key);
        words(reply, usage.flags());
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

/// Name, arity, flags, first key, last key, step, categories, tips, key specifications,
/// subcommands.
fn entry(reply: &mut Reply<'_>, row: &CommandSpec) {
    let about = &row.about;
    reply.array(10);
    reply.bulk(row.name.as_bytes());
    reply.signed(i64::from(row.arity));
    words(reply, &about.flags.iter().filter_map(|flag| flag.name()).collect::<Vec<_>>());
    let specs = row.reported_keys(reply.cluster_version);
    key_range(specs).into_iter().for_each(|number| reply.signed(number));
    words(reply, about.categories);
    words(reply, &[]);
    reply.set(specs.len());
    specs.iter().for_each(|spec| key_specification(reply, spec));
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

/// Returns the first key, the last key and the step, which describe the keys to clients that do not
/// read key specifications. The ranges of one command are adjacent.
fn key_range(specs: &[KeySpec]) -> [i64; 3] {
    let ranges = specs.iter().filter_map(KeySpec::fixed_range);
    let ranges = ranges.map(|keys| [keys.first.into(), keys.last.into(), keys.step.into()]);
    ranges.reduce(|[first, _, step], [_, last, _]| [first, last, step]).unwrap_or_default()
}

fn key_specification(reply: &mut Reply<'_>, spec: &KeySpec) {
    reply.map(3);
    reply.bulk(b"flags");
    let variable = spec.variable.map(|_| "variable_flags");
    // A search from the end can mistake a key for the keyword.
    let incomplete = spec.keyword.filter(|(_, from)| *from < 0).map(|_| "incomplete");
    words(reply, &[spec.usage.flags(), variable.as_slice(), incomplete.as_slice()].concat());
    if spec.locate.is_some() && spec.keyword.is_none() {
        for step in ["begin_search", "find_keys"] {
            reply.bulk(step.as_bytes());
            search(reply, "unknown", &[]);
        }
        return;
    }
    let first = i64::from(spec.first);
    reply.bulk(b"begin_search");
    if let Some((keyword, from)) = spec.keyword {
        reply.map(2);
        field(reply, "type", "keyword");
        reply.bulk(b"spec");
        reply.map(2);
        field(reply, "keyword", keyword);
        number(reply, "startfrom", from.into());
    } else {
        search(reply, "index", &[("index", first)]);
    }
    reply.bulk(b"find_keys");
    match spec.find {
        Find::Range { last, step } => {
            // Redis counts a positive last position from the first key.
            let last = if last < 0 { last.into() } else { i64::from(last) - first };
            search(reply, "range", &[("lastkey", last), ("keystep", step.into()), ("limit", 0)]);
        }
        Find::Counted { step } => {
            search(reply, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", step.into())]);
        }
        Find::Rest { parts } => {
            let limit = if parts > 1 { parts.into() } else { 0 };
            search(reply, "range", &[("lastkey", -1), ("keystep", 1), ("limit", limit)]);
        }
    }
}

fn search(reply: &mut Reply<'_>, kind: &str, numbers: &[(&str, i64)]) {
    reply.map(2);
    field(reply, "type", kind);
    reply.bulk(b"spec");
    reply.map(numbers.len());
    numbers.iter().for_each(|(name, value)| number(reply, name, *value));
}

fn named_docs(reply: &mut Reply<'_>, rows: Vec<&CommandSpec>) {
    reply.map(rows.len());
    for row in rows {
        reply.bulk(row.name.as_bytes());
        doc(reply, row);
    }
}

fn doc(reply: &mut Reply<'_>, row: &CommandSpec) {
    let about = &row.about;
    let subcommands = row.subcommands(reply.cluster_version);
    let lists = [!about.arguments.is_empty(), !subcommands.is_empty()];
    reply.map(4 + lists.into_iter().filter(|list| *list).count());
    field(reply, "summary", row.reported_summary(reply.cluster_version));
    field(reply, "since", about.since);
    field(reply, "group", about.group);
    field(reply, "complexity", about.complexity);
    let last_spec = row.reported_keys(reply.cluster_version).len().saturating_sub(1);
    arguments(reply, &row.reported_arguments(reply.cluster_version), last_spec);
    if !subcommands.is_empty() {
        reply.bulk(b"subcommands");
        named_docs(reply, subcommands);
    }
}

/// Each key argument refers to the next key specification, up to `last_spec`.
fn arguments(reply: &mut Reply<'_>, arguments: &[Argument], last_spec: usize) {
    if arguments.is_empty() {
        return;
    }
    reply.bulk(b"arguments");
    reply.array(arguments.len());
    let mut spec = 0;
    for argument in arguments {
        one_argument(reply, argument, spec.min(last_spec));
        spec += usize::from(matches!(argument.kind, Kind::Key));
    }
}

fn one_argument(reply: &mut Reply<'_>, argument: &Argument, spec: usize) {
    let (kind, inner): (&str, &[Argument]) = match argument.kind {
        Kind::Key => ("key", &[]),
        Kind::String | Kind::Element => ("string", &[]),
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
        reply.bulk(b"key_spec_index");
        reply.unsigned(spec as u64);
    }
    if let Some(token) = argument.token {
        field(reply, "token", token);
    }
    if !flags.is_empty() {
        reply.bulk(b"flags");
        words(reply, &flags);
    }
    self::arguments(reply, inner, 0);
}

fn field(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn number(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.signed(value);
}
