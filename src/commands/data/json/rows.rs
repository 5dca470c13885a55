//! The rows of the JSON commands.

use kvorum_protocol::cluster_version::RELEASE_0_1_4;
use kvorum_protocol::resp::Arguments;

use super::{Call, read, update, write};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, help, many, optional, row,
    token, word,
};

const PATH: Argument = argument("path", Kind::String);
const VALUE: Argument = argument("value", Kind::String);
const INDEX: Argument = argument("index", Kind::Integer);
const START: Argument = argument("start", Kind::Integer);
const STOP: Argument = argument("stop", Kind::Integer);

const READ: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@json", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "8.0.0",
    group: "json",
    complexity: "O(N) where N is the size of the values that the path reaches",
    arguments: &[KEY, optional(PATH)],
    cluster_version: RELEASE_0_1_4,
    ..ABOUT
};

/// A filter lets any write reveal the document, so all need the permission to read it.
const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@json", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::ReadUpdate)],
    arguments: &[KEY, PATH, VALUE],
    ..READ
};

const REMOVE: About = About {
    flags: &[Flag::Write],
    keys: &[KeySpec::one(1, KeyUse::ReadDelete)],
    arguments: READ.arguments,
    ..WRITE
};

const KEYLESS: About = About {
    flags: &[],
    categories: &["@json", "@slow"],
    keys: &[],
    arguments: &[],
    complexity: "O(1)",
    ..READ
};

macro_rules! handler {
    ($access:ident, $command:expr) => {
        Handler::$access(|args, keys, reply| Call::run(reply, |call| $command(call, args, keys)))
    };
}

fn is_below_root(args: Arguments<'_>) -> bool {
    args.from(2).next().is_some_and(|path| !matches!(path, b"$" | b"."))
}

pub(crate) const ROWS: &[CommandSpec] = &[
    row("json.set", -4, handler!(Write, write::set), WRITE)
        .summary("Stores a JSON document, or a value within one.")
        .needs_values(is_below_root)
        .arguments(&[
            KEY,
            PATH,
            VALUE,
            optional(argument("condition", Kind::OneOf(&[word("nx", "NX"), word("xx", "XX")]))),
        ]),
    row("json.mset", -4, handler!(Write, write::mset), WRITE)
        .summary("Stores values in several JSON documents atomically.")
        .key_specs(&[KeySpec::range(1, -1, 3, KeyUse::ReadUpdate)])
        .arguments(&[many(argument("triplet", Kind::Block(WRITE.arguments)))]),
    row("json.merge", 4, handler!(Write, write::merge), WRITE)
        .summary("Applies a JSON merge patch."),
    row("json.get", -2, handler!(Read, read::get), READ)
        .summary("Returns a JSON document, or values within it.")
        .arguments(&[
            KEY,
            optional(token("INDENT", "indent", Kind::String)),
            optional(token("NEWLINE", "newline", Kind::String)),
            optional(token("SPACE", "space", Kind::String)),
            optional(many(PATH)),
        ]),
    row("json.mget", -3, handler!(Read, read::mget), READ)
        .summary("Returns the values at one path of several JSON documents.")
        .key_specs(&[KeySpec::range(1, -2, 1, KeyUse::Read)])
        .arguments(&[many(KEY), PATH]),
    row("json.del", -2, handler!(Write, write::del), REMOVE)
        .summary("Deletes a JSON document, or values within it.")
        .needs_values(is_below_root),
    row("json.forget", -2, handler!(Write, write::del), REMOVE)
        .summary("An alias of JSON.DEL.")
        .needs_values(is_below_root),
    row("json.clear", -2, handler!(Write, write::clear), REMOVE)
        .summary("Empties JSON arrays and objects, and sets numbers to 0."),
    row("json.toggle", 3, handler!(Write, update::toggle), WRITE)
        .summary("Negates JSON booleans.")
        .arguments(&[KEY, PATH]),
    row("json.type", -2, handler!(Read, read::kind), READ)
        .summary("Returns the types of JSON values."),
    row("json.numincrby", 4, handler!(Write, update::calculate::<true>), WRITE)
        .summary("Increments JSON numbers."),
    row("json.nummultby", 4, handler!(Write, update::calculate::<false>), WRITE)
        .summary("Multiplies JSON numbers."),
    row("json.strappend", -3, handler!(Write, update::strappend), WRITE)
        .summary("Appends to JSON strings.")
        .arguments(&[KEY, optional(PATH), VALUE]),
    row("json.strlen", -2, handler!(Read, read::strlen), READ)
        .summary("Returns the lengths of JSON strings in bytes."),
    row("json.objkeys", -2, handler!(Read, read::objkeys), READ)
        .summary("Returns the names in JSON objects."),
    row("json.objlen", -2, handler!(Read, read::objlen), READ)
        .summary("Returns the numbers of members of JSON objects."),
    row("json.resp", -2, handler!(Read, read::resp), READ)
        .summary("Returns JSON values as nested RESP arrays."),
    row("json.arrappend", -4, handler!(Write, update::arrappend), WRITE)
        .summary("Appends elements to JSON arrays.")
        .arguments(&[KEY, PATH, many(VALUE)]),
    row("json.arrinsert", -5, handler!(Write, update::arrinsert), WRITE)
        .summary("Inserts elements into JSON arrays.")
        .arguments(&[KEY, PATH, INDEX, many(VALUE)]),
    row("json.arrindex", -4, handler!(Read, read::arrindex), READ)
        .summary("Returns the first index of a value in JSON arrays.")
        .arguments(&[
            KEY,
            PATH,
            VALUE,
            optional(argument("range", Kind::Block(&[START, optional(STOP)]))),
        ]),
    row("json.arrlen", -2, handler!(Read, read::arrlen), READ)
        .summary("Returns the lengths of JSON arrays."),
    row("json.arrpop", -2, handler!(Write, update::arrpop), REMOVE)
        .summary("Removes and returns an element of JSON arrays.")
        .arguments(&[KEY, optional(argument("place", Kind::Block(&[PATH, optional(INDEX)])))]),
    row("json.arrtrim", 5, handler!(Write, update::arrtrim), REMOVE)
        .summary("Keeps only the elements of JSON arrays between two indexes.")
        .arguments(&[KEY, PATH, START, STOP]),
    row("json.debug", -2, Handler::Subcommand, KEYLESS)
        .summary("Commands that inspect JSON documents.")
        .parent_of(DEBUG),
];

const DEBUG: &[CommandSpec] = &[
    row("json.debug|memory", -3, handler!(Read, read::memory), READ)
        .summary("Returns the sizes of JSON values in bytes.")
        .key_specs(&[KeySpec::one(2, KeyUse::Read)]),
    row("json.debug|help", 2, Handler::Answer(|_, reply| help(DEBUG, reply)), KEYLESS)
        .summary("Lists the subcommands."),
];
