//! The rows of the array commands.

use kvorum_protocol::cluster_version::RELEASE_0_1_3;

use super::{aggregate, grep, read};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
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
    row("arcount", 2, Handler::Read(read::arcount), FAST)
        .summary("Returns the number of values in an array."),
    row("ardel", -3, Handler::Write(super::ardel), WRITE)
        .summary("Removes the values at some indexes of an array.")
        .flags(&[Flag::Write, Flag::Fast])
        .key_specs(DELETES)
        .arguments(&[KEY, many(INDEX)]),
    row("ardelrange", -4, Handler::Write(super::ardelrange), SLOW_WRITE)
        .summary("Removes the values in ranges of an array.")
        .flags(&[Flag::Write])
        .key_specs(DELETES)
        .complexity(RANGE.complexity)
        .arguments(&[KEY, many(argument("range", Kind::Block(&[START, END])))]),
    row("arget", 3, Handler::Read(read::arget), FAST)
        .summary("Returns the value at an index of an array.")
        .arguments(&[KEY, INDEX]),
    row("argetrange", 4, Handler::Read(read::argetrange), RANGE)
        .summary("Returns the value at each index in a range of an array, or null.")
        .complexity("O(log N + M) where M is the length of the range"),
    row("argrep", -6, Handler::Read(grep::argrep), RANGE)
        .summary("Returns the indexes of the values in an array that match a text or a pattern.")
        .arguments(&[
            KEY,
            argument("start", Kind::String),
            argument("end", Kind::String),
            many(argument("predicate", PREDICATES)),
            optional(many(argument("options", SEARCH_OPTIONS))),
        ]),
    row("arinfo", -2, Handler::Read(read::arinfo), RANGE)
        .summary("Returns the count, the length and the cursor of an array.")
        .complexity(FAST.complexity)
        .arguments(&[KEY, optional(word("full", "FULL"))]),
    row("arinsert", -3, Handler::Write(super::arinsert), WRITE)
        .summary("Stores values at the cursor of an array, and advances the cursor.")
        .arguments(&[KEY, many(VALUE)]),
    row("arlastitems", -3, Handler::Read(read::arlastitems), RANGE)
        .summary("Returns the values before the cursor of an array.")
        .complexity("O(log N + M) where M is the count")
        .arguments(&[KEY, argument("count", Kind::Integer), optional(word("rev", "REV"))]),
    row("arlen", 2, Handler::Read(read::arlen), FAST)
        .summary("Returns the highest index of an array plus one."),
    row("armget", -3, Handler::Read(read::armget), FAST)
        .summary("Returns the values at some indexes of an array.")
        .complexity(WRITE.complexity)
        .arguments(&[KEY, many(INDEX)]),
    row("armset", -4, Handler::Write(super::armset), WRITE)
        .summary("Stores values at some indexes of an array.")
        .arguments(&[KEY, many(argument("data", Kind::Block(&[INDEX, VALUE])))]),
    row("arnext", 2, Handler::Read(read::arnext), FAST)
        .summary("Returns the cursor of an array: the index of the next ARINSERT."),
    row("arop", -5, Handler::Read(aggregate::arop), RANGE)
        .summary("Sums, compares, combines or counts the values in a range of an array.")
        .arguments(&[KEY, START, END, argument("operation", OPERATIONS)]),
    row("arring", -4, Handler::Write(super::arring), SLOW_WRITE)
        .summary("Stores values at the cursor of an array, which wraps around at a given size.")
        .complexity("O(log N) for each value, and O(N log N) when the size changes")
        .arguments(&[KEY, argument("size", Kind::Integer), many(VALUE)]),
    row("arscan", -4, Handler::Read(read::arscan), RANGE)
        .summary("Returns the values in a range of an array with their indexes.")
        .arguments(&[KEY, START, END, optional(LIMIT)]),
    row("arseek", 3, Handler::Write(super::arseek), WRITE)
        .summary("Moves the cursor of an array.")
        .flags(&[Flag::Write, Flag::Fast])
        .complexity(FAST.complexity)
        .arguments(&[KEY, INDEX]),
    row("arset", -4, Handler::Write(super::arset), WRITE)
        .summary("Stores values at consecutive indexes of an array.")
        .arguments(&[KEY, INDEX, many(VALUE)]),
];
