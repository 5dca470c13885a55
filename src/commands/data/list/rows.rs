//! The rows of the list commands.

use kvorum_protocol::cluster_version::COLLECTIONS;

use super::ranks::End::{Back, Front};
use super::{
    ends_of_move, lindex, linsert, llen, lpos, lrange, lrem, lset, ltrim, move_element, pop, push,
    push_existing,
};
use crate::data::string::options::word;
use crate::table::flag::Flag;
use crate::table::key_spec::{KeySpec, KeyUse};
use crate::table::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, token,
};

const ELEMENT: Argument = argument("element", Kind::String);
const INDEX: Argument = argument("index", Kind::Integer);
const COUNT: Argument = argument("count", Kind::Integer);
const RANGE: &[Argument] =
    &[KEY, argument("start", Kind::Integer), argument("stop", Kind::Integer)];

pub(crate) const SIDES: Kind = Kind::OneOf(&[word("left", "LEFT"), word("right", "RIGHT")]);
pub(crate) const SOURCE: Argument = argument("source", Kind::Key);
pub(crate) const DESTINATION: Argument = argument("destination", Kind::Key);
pub(crate) const FROM: Argument = argument("wherefrom", SIDES);
pub(crate) const TO: Argument = argument("whereto", SIDES);

const READ: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@list", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    group: "list",
    complexity: "O(log N) where N is the length of the list",
    cluster_version: COLLECTIONS,
    ..ABOUT
};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@list", "@slow"],
    ..READ
};

const REMOVE: About = About {
    flags: &[Flag::Write],
    keys: &[KeySpec::one(1, KeyUse::Delete)],
    complexity: "O(N) where N is the length of the list",
    ..WRITE
};

const PUSH: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &["@write", "@list", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Insert)],
    complexity: "O(log N) for each element, where N is the length of the list",
    arguments: &[KEY, many(ELEMENT)],
    ..READ
};

pub(crate) const POP: About = About {
    flags: &[Flag::Write, Flag::Fast],
    keys: &[KeySpec::one(1, KeyUse::ReadDelete)],
    arguments: &[KEY, optional(COUNT)],
    ..PUSH
};

pub(crate) const MOVE: About = About {
    keys: &[KeySpec::one(1, KeyUse::ReadDelete), KeySpec::one(2, KeyUse::Insert)],
    since: "6.2.0",
    arguments: &[SOURCE, DESTINATION, FROM, TO],
    ..WRITE
};

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "lpush",
        arity: -3,
        run: Handler::Write(|args, keys, reply| push(args, keys, reply, Front)),
        summary: "Prepends elements to a list.",
        about: PUSH,
    },
    CommandSpec {
        name: "rpush",
        arity: -3,
        run: Handler::Write(|args, keys, reply| push(args, keys, reply, Back)),
        summary: "Appends elements to a list.",
        about: PUSH,
    },
    CommandSpec {
        name: "lpushx",
        arity: -3,
        run: Handler::Write(|args, keys, reply| push_existing(args, keys, reply, Front)),
        summary: "Prepends elements to a list if it exists.",
        about: About { since: "2.2.0", ..PUSH },
    },
    CommandSpec {
        name: "rpushx",
        arity: -3,
        run: Handler::Write(|args, keys, reply| push_existing(args, keys, reply, Back)),
        summary: "Appends elements to a list if it exists.",
        about: About { since: "2.2.0", ..PUSH },
    },
    CommandSpec {
        name: "lpop",
        arity: -2,
        run: Handler::Write(|args, keys, reply| pop(args, keys, reply, Front)),
        summary: "Removes and returns the first elements of a list.",
        about: POP,
    },
    CommandSpec {
        name: "rpop",
        arity: -2,
        run: Handler::Write(|args, keys, reply| pop(args, keys, reply, Back)),
        summary: "Removes and returns the last elements of a list.",
        about: POP,
    },
    CommandSpec {
        name: "llen",
        arity: 2,
        run: Handler::Read(llen),
        summary: "Returns the length of a list.",
        about: About {
            flags: &[Flag::ReadOnly, Flag::Fast],
            categories: &["@read", "@list", "@fast"],
            keys: &[KeySpec::one(1, KeyUse::Inspect)],
            complexity: "O(1)",
            arguments: &[KEY],
            ..READ
        },
    },
    CommandSpec {
        name: "lrange",
        arity: 4,
        run: Handler::Read(lrange),
        summary: "Returns the elements of a list between two indexes.",
        about: About {
            complexity: "O(log N + M) where M of N elements are returned",
            arguments: RANGE,
            ..READ
        },
    },
    CommandSpec {
        name: "lindex",
        arity: 3,
        run: Handler::Read(lindex),
        summary: "Returns the element at an index of a list.",
        about: About { arguments: &[KEY, INDEX], ..READ },
    },
    CommandSpec {
        name: "lset",
        arity: 4,
        run: Handler::Write(lset),
        summary: "Replaces the element at an index of a list.",
        about: About {
            keys: &[KeySpec::one(1, KeyUse::Update)],
            arguments: &[KEY, INDEX, ELEMENT],
            ..WRITE
        },
    },
    CommandSpec {
        name: "linsert",
        arity: 5,
        run: Handler::Write(linsert),
        summary: "Inserts an element into a list, before or after another one.",
        about: About {
            keys: &[KeySpec::one(1, KeyUse::Insert)],
            since: "2.2.0",
            complexity: "O(N) where N is the length of the list",
            arguments: &[
                KEY,
                argument("where", Kind::OneOf(&[word("before", "BEFORE"), word("after", "AFTER")])),
                argument("pivot", Kind::String),
                ELEMENT,
            ],
            ..WRITE
        },
    },
    CommandSpec {
        name: "lrem",
        arity: 4,
        run: Handler::Write(lrem),
        summary: "Removes occurrences of an element from a list.",
        about: About { arguments: &[KEY, COUNT, ELEMENT], ..REMOVE },
    },
    CommandSpec {
        name: "ltrim",
        arity: 4,
        run: Handler::Write(ltrim),
        summary: "Keeps only the elements of a list between two indexes.",
        about: About { arguments: RANGE, ..REMOVE },
    },
    CommandSpec {
        name: "lpos",
        arity: -3,
        run: Handler::Read(lpos),
        summary: "Returns the indexes at which an element occurs in a list.",
        about: About {
            since: "6.0.6",
            complexity: "O(N) where N is the length of the list",
            arguments: &[
                KEY,
                ELEMENT,
                optional(token("RANK", "rank", Kind::Integer)),
                optional(token("COUNT", "num-matches", Kind::Integer)),
                optional(token("MAXLEN", "len", Kind::Integer)),
            ],
            ..READ
        },
    },
    CommandSpec {
        name: "lmove",
        arity: 5,
        run: Handler::Write(|args, keys, reply| {
            move_element(args, keys, reply, ends_of_move(args)?)
        }),
        summary: "Moves an element from one end of a list to one end of another, and returns it.",
        about: MOVE,
    },
    CommandSpec {
        name: "rpoplpush",
        arity: 3,
        run: Handler::Write(|args, keys, reply| move_element(args, keys, reply, [Back, Front])),
        summary: "Moves the last element of a list to the front of another, and returns it.",
        about: About { since: "1.2.0", arguments: &[SOURCE, DESTINATION], ..MOVE },
    },
];
