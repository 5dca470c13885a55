//! The rows of the array commands.

use kvorum_protocol::cluster_version::RELEASE_0_1_3;

use super::{aggregate, grep, read};
use crate::data::string::options::word;
use crate::table::flag::Flag;
use crate::table::key_spec::{KeySpec, KeyUse};
use crate::table::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, token,
};

const INDEX: Argument = argument("index", Kind::Integer);
const VALUE: Argument = argument("value", Kind::String);
const START: Argument = argument("start", Kind::Integer);
const END: Argument = argument("end", Kind::Integer);
const LIMIT: Argument = token("LIMIT", "limit", Kind::Integer);

const PREDICATES: Kind = Kind::OneOf(&[
    token("EXACT", "string", Kind::String),
    token("MATCH", "substring", Kind::String),
    token("GLOB", "pattern", Kind::String),
    token("RE", "regex", Kind::String),
]);

const SEARCH_OPTIONS: Kind = Kind::OneOf(&[
    word("and", "AND"),
    word("or", "OR"),
    LIMIT,
    word("withvalues", "WITHVALUES"),
    word("nocase", "NOCASE"),
]);

const OPERATIONS: Kind = Kind::OneOf(&[
    word("sum", "SUM"),
    word("min", "MIN"),
    word("max", "MAX"),
    word("and", "AND"),
    word("or", "OR"),
    word("xor", "XOR"),
    token("MATCH", "value", Kind::String),
    word("used", "USED"),
]);

const DELETES: &[KeySpec] = &[KeySpec::one(1, KeyUse::Delete)];

const FAST: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@array", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "8.8.0",
    group: "array",
    complexity: "O(log N) where N is the number of values",
    arguments: &[KEY],
    cluster_version: RELEASE_0_1_3,
    ..ABOUT
};

const RANGE: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@array", "@slow"],
    complexity: "O(log N + M) where M is the number of values in the range",
    arguments: &[KEY, START, END],
    ..FAST
};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &["@write", "@array", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Update)],
    complexity: "O(log N) for each index, where N is the number of values",
    ..FAST
};

const SLOW_WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@array", "@slow"],
    ..WRITE
};

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "arcount",
        arity: 2,
        run: Handler::Read(read::arcount),
        summary: "Returns the number of values in an array.",
        about: FAST,
    },
    CommandSpec {
        name: "ardel",
        arity: -3,
        run: Handler::Write(super::ardel),
        summary: "Removes the values at some indexes of an array.",
        about: About {
            flags: &[Flag::Write, Flag::Fast],
            keys: DELETES,
            arguments: &[KEY, many(INDEX)],
            ..WRITE
        },
    },
    CommandSpec {
        name: "ardelrange",
        arity: -4,
        run: Handler::Write(super::ardelrange),
        summary: "Removes the values in ranges of an array.",
        about: About {
            flags: &[Flag::Write],
            keys: DELETES,
            complexity: RANGE.complexity,
            arguments: &[KEY, many(argument("range", Kind::Block(&[START, END])))],
            ..SLOW_WRITE
        },
    },
    CommandSpec {
        name: "arget",
        arity: 3,
        run: Handler::Read(read::arget),
        summary: "Returns the value at an index of an array.",
        about: About { arguments: &[KEY, INDEX], ..FAST },
    },
    CommandSpec {
        name: "argetrange",
        arity: 4,
        run: Handler::Read(read::argetrange),
        summary: "Returns the value at each index in a range of an array, or null.",
        about: About { complexity: "O(log N + M) where M is the length of the range", ..RANGE },
    },
    CommandSpec {
        name: "argrep",
        arity: -6,
        run: Handler::Read(grep::argrep),
        summary: "Returns the indexes of the values in an array that match a text or a pattern.",
        about: About {
            arguments: &[
                KEY,
                argument("start", Kind::String),
                argument("end", Kind::String),
                many(argument("predicate", PREDICATES)),
                optional(many(argument("options", SEARCH_OPTIONS))),
            ],
            ..RANGE
        },
    },
    CommandSpec {
        name: "arinfo",
        arity: -2,
        run: Handler::Read(read::arinfo),
        summary: "Returns the count, the length and the cursor of an array.",
        about: About {
            complexity: FAST.complexity,
            arguments: &[KEY, optional(word("full", "FULL"))],
            ..RANGE
        },
    },
    CommandSpec {
        name: "arinsert",
        arity: -3,
        run: Handler::Write(super::arinsert),
        summary: "Stores values at the cursor of an array, and advances the cursor.",
        about: About { arguments: &[KEY, many(VALUE)], ..WRITE },
    },
    CommandSpec {
        name: "arlastitems",
        arity: -3,
        run: Handler::Read(read::arlastitems),
        summary: "Returns the values before the cursor of an array.",
        about: About {
            complexity: "O(log N + M) where M is the count",
            arguments: &[KEY, argument("count", Kind::Integer), optional(word("rev", "REV"))],
            ..RANGE
        },
    },
    CommandSpec {
        name: "arlen",
        arity: 2,
        run: Handler::Read(read::arlen),
        summary: "Returns the highest index of an array plus one.",
        about: FAST,
    },
    CommandSpec {
        name: "armget",
        arity: -3,
        run: Handler::Read(read::armget),
        summary: "Returns the values at some indexes of an array.",
        about: About { complexity: WRITE.complexity, arguments: &[KEY, many(INDEX)], ..FAST },
    },
    CommandSpec {
        name: "armset",
        arity: -4,
        run: Handler::Write(super::armset),
        summary: "Stores values at some indexes of an array.",
        about: About {
            arguments: &[KEY, many(argument("data", Kind::Block(&[INDEX, VALUE])))],
            ..WRITE
        },
    },
    CommandSpec {
        name: "arnext",
        arity: 2,
        run: Handler::Read(read::arnext),
        summary: "Returns the cursor of an array: the index of the next ARINSERT.",
        about: FAST,
    },
    CommandSpec {
        name: "arop",
        arity: -5,
        run: Handler::Read(aggregate::arop),
        summary: "Sums, compares, combines or counts the values in a range of an array.",
        about: About { arguments: &[KEY, START, END, argument("operation", OPERATIONS)], ..RANGE },
    },
    CommandSpec {
        name: "arring",
        arity: -4,
        run: Handler::Write(super::arring),
        summary: "Stores values at the cursor of an array, which wraps around at a given size.",
        about: About {
            complexity: "O(log N) for each value, and O(N log N) when the size changes",
            arguments: &[KEY, argument("size", Kind::Integer), many(VALUE)],
            ..SLOW_WRITE
        },
    },
    CommandSpec {
        name: "arscan",
        arity: -4,
        run: Handler::Read(read::arscan),
        summary: "Returns the values in a range of an array with their indexes.",
        about: About { arguments: &[KEY, START, END, optional(LIMIT)], ..RANGE },
    },
    CommandSpec {
        name: "arseek",
        arity: 3,
        run: Handler::Write(super::arseek),
        summary: "Moves the cursor of an array.",
        about: About {
            flags: &[Flag::Write, Flag::Fast],
            complexity: FAST.complexity,
            arguments: &[KEY, INDEX],
            ..WRITE
        },
    },
    CommandSpec {
        name: "arset",
        arity: -4,
        run: Handler::Write(super::arset),
        summary: "Stores values at consecutive indexes of an array.",
        about: About { arguments: &[KEY, INDEX, many(VALUE)], ..WRITE },
    },
];
