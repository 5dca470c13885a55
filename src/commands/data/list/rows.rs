//! The rows of the list commands.

use kvorum_protocol::cluster_version::COLLECTIONS;

use kvorum_protocol::resp::{Arguments, parse_integer};

use super::ranks::End::{Back, Front};
use super::{
    ends_of_move, lindex, linsert, llen, lpos, lrange, lrem, lset, ltrim, move_element, pop, push,
    push_existing,
};
use crate::Part;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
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
    part: |_, _| Part::Head,
    ..READ
};

pub(crate) const POP: About = About {
    flags: &[Flag::Write, Flag::Fast],
    keys: &[KeySpec::one(1, KeyUse::ReadDelete)],
    arguments: &[KEY, optional(COUNT)],
    part: READ.part,
    ..PUSH
};

pub(crate) const MOVE: About = About {
    keys: &[KeySpec::one(1, KeyUse::ReadDelete), KeySpec::one(2, KeyUse::Insert)],
    since: "6.2.0",
    arguments: &[SOURCE, DESTINATION, FROM, TO],
    ..WRITE
};

/// The elements that are fetched for a search. It reads any further cold ones itself.
const SEARCHED_ELEMENTS: i64 = 4096;

/// Returns the number at a position, or else 0.
fn rank(args: Arguments<'_>, at: usize) -> i64 {
    args.from(at).next().and_then(parse_integer).unwrap_or(0)
}

/// Returns the element whose rank is the argument at `AT`.
fn element<const AT: usize>(args: Arguments<'_>, _: usize) -> Part<'_> {
    Part::Ranks(rank(args, AT), rank(args, AT))
}

pub(crate) const ROWS: &[CommandSpec] = &[
    row("lpush", -3, Handler::Write(|args, keys, reply| push(args, keys, reply, Front)), PUSH)
        .summary("Prepends elements to a list."),
    row("rpush", -3, Handler::Write(|args, keys, reply| push(args, keys, reply, Back)), PUSH)
        .summary("Appends elements to a list."),
    row(
        "lpushx",
        -3,
        Handler::Write(|args, keys, reply| push_existing(args, keys, reply, Front)),
        PUSH,
    )
    .summary("Prepends elements to a list if it exists.")
    .since("2.2.0"),
    row(
        "rpushx",
        -3,
        Handler::Write(|args, keys, reply| push_existing(args, keys, reply, Back)),
        PUSH,
    )
    .summary("Appends elements to a list if it exists.")
    .since("2.2.0"),
    row("lpop", -2, Handler::Write(|args, keys, reply| pop(args, keys, reply, Front)), POP)
        .needs_part(|args, _| Part::Ranks(0, rank(args, 2).max(1) - 1))
        .summary("Removes and returns the first elements of a list."),
    row("rpop", -2, Handler::Write(|args, keys, reply| pop(args, keys, reply, Back)), POP)
        .needs_part(|args, _| Part::Ranks(-rank(args, 2).max(1), -1))
        .summary("Removes and returns the last elements of a list."),
    row("llen", 2, Handler::Read(llen), READ)
        .needs_part(PUSH.part)
        .summary("Returns the length of a list.")
        .flags(&[Flag::ReadOnly, Flag::Fast])
        .categories(&["@read", "@list", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::Inspect)])
        .complexity("O(1)")
        .arguments(&[KEY]),
    row("lrange", 4, Handler::Read(lrange), READ)
        .needs_part(|args, _| Part::Ranks(rank(args, 2), rank(args, 3)))
        .summary("Returns the elements of a list between two indexes.")
        .complexity("O(log N + M) where M of N elements are returned")
        .arguments(RANGE),
    row("lindex", 3, Handler::Read(lindex), READ)
        .needs_part(element::<2>)
        .summary("Returns the element at an index of a list.")
        .arguments(&[KEY, INDEX]),
    row("lset", 4, Handler::Write(lset), WRITE)
        .needs_part(element::<2>)
        .growth(Growth::Unless(super::lset_shortens))
        .summary("Replaces the element at an index of a list.")
        .key_specs(&[KeySpec::one(1, KeyUse::Update)])
        .arguments(&[KEY, INDEX, ELEMENT]),
    row("linsert", 5, Handler::Write(linsert), WRITE)
        .summary("Inserts an element into a list, before or after another one.")
        .key_specs(&[KeySpec::one(1, KeyUse::Insert)])
        .since("2.2.0")
        .complexity("O(N) where N is the length of the list")
        .arguments(&[
            KEY,
            argument("where", Kind::OneOf(&[word("before", "BEFORE"), word("after", "AFTER")])),
            argument("pivot", Kind::String),
            ELEMENT,
        ]),
    row("lrem", 4, Handler::Write(lrem), REMOVE)
        .summary("Removes occurrences of an element from a list.")
        .arguments(&[KEY, COUNT, ELEMENT]),
    row("ltrim", 4, Handler::Write(ltrim), REMOVE)
        .needs_part(|args, at| match rank(args, 2) {
            0 => element::<3>(args, at),
            _ => element::<2>(args, at),
        })
        .summary("Keeps only the elements of a list between two indexes.")
        .arguments(RANGE),
    row("lpos", -3, Handler::Read(lpos), READ)
        .needs_part(|_, _| Part::Ranks(0, SEARCHED_ELEMENTS))
        .summary("Returns the indexes at which an element occurs in a list.")
        .since("6.0.6")
        .complexity("O(N) where N is the length of the list")
        .arguments(&[
            KEY,
            ELEMENT,
            optional(token("RANK", "rank", Kind::Integer)),
            optional(token("COUNT", "num-matches", Kind::Integer)),
            optional(token("MAXLEN", "len", Kind::Integer)),
        ]),
    row(
        "lmove",
        5,
        Handler::Write(|args, keys, reply| move_element(args, keys, reply, ends_of_move(args)?)),
        MOVE,
    )
    .summary("Moves an element from one end of a list to one end of another, and returns it."),
    row(
        "rpoplpush",
        3,
        Handler::Write(|args, keys, reply| move_element(args, keys, reply, [Back, Front])),
        MOVE,
    )
    .summary("Moves the last element of a list to the front of another, and returns it.")
    .since("1.2.0")
    .arguments(&[SOURCE, DESTINATION]),
];
