//! The commands that pop from the first key that has elements, and their blocking forms.
//!
//! No handler blocks. If there is nothing to pop, it changes nothing and replies with a null, as
//! Redis does in a transaction. The server does the waiting, guided by [`blocking_of`].

use kvorum_collections::Kind;
use kvorum_protocol::resp::{Arguments, Reply};

use super::collection::{find, put_element};
use super::list::ranks::End::{Back, Front};
use super::list::ranks::{self, End};
use super::list::{self, DESTINATION, FROM, MOVE, SOURCE, TO, ends_of_move, move_element};
use super::sorted_set;
use super::sorted_set::Layout;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::{Blocking, Keys};
use crate::spec::{
    About, Answered, Argument, CommandSpec, Handler, KEY, argument, many, optional, row, token,
    word,
};
use crate::words::is;
use crate::{score, spec};

pub(super) const TIMEOUT: Argument = argument("timeout", spec::Kind::Double);
const NUMKEYS: Argument = argument("numkeys", spec::Kind::Integer);
const COUNT: Argument = optional(token("COUNT", "count", spec::Kind::Integer));
const SIDE: Argument = argument("where", list::SIDES);
const EXTREME: Argument =
    argument("where", spec::Kind::OneOf(&[word("min", "MIN"), word("max", "MAX")]));

const MPOP: About = About {
    flags: &[Flag::Write, Flag::MovableKeys],
    categories: &["@write", "@list", "@slow"],
    keys: &[KeySpec::counted(1, KeyUse::ReadDelete)],
    since: "7.0.0",
    complexity: "O(K + M log N) where K keys are given and M of N elements are popped",
    ..list::POP
};

const BMPOP: About = About {
    flags: &[Flag::Write, Flag::Blocking, Flag::MovableKeys],
    categories: &["@write", "@list", "@slow", "@blocking"],
    keys: &[KeySpec::counted(2, KeyUse::ReadDelete)],
    ..MPOP
};

const BPOP: About = About {
    flags: &[Flag::Write, Flag::Blocking],
    keys: &[KeySpec::range(1, -2, 1, KeyUse::ReadDelete)],
    since: "2.0.0",
    complexity: "O(K + log N) where K keys are given and N is the number of elements",
    arguments: &[many(KEY), TIMEOUT],
    blocking: Some(|args| wait_for_any(args, Kind::List)),
    ..BMPOP
};

const BZPOP: About = About {
    flags: &[Flag::Write, Flag::Blocking, Flag::Fast],
    categories: &["@write", "@sortedset", "@fast", "@blocking"],
    since: "5.0.0",
    group: "sorted-set",
    blocking: Some(|args| wait_for_any(args, Kind::SortedSet)),
    ..BPOP
};

pub(super) const BMOVE: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Blocking],
    categories: BMPOP.categories,
    ..MOVE
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("lmpop", -4, Handler::Write(|args, keys, reply| mpop(args, keys, reply, Kind::List)), MPOP)
        .summary("Pops elements from the first of several lists that exists.")
        .arguments(&[NUMKEYS, many(KEY), SIDE, COUNT]),
    row(
        "zmpop",
        -4,
        Handler::Write(|args, keys, reply| mpop(args, keys, reply, Kind::SortedSet)),
        MPOP,
    )
    .summary("Pops members from the first of several sorted sets that exists.")
    .categories(&["@write", "@sortedset", "@slow"])
    .group("sorted-set")
    .arguments(&[NUMKEYS, many(KEY), EXTREME, COUNT]),
    row(
        "blpop",
        -3,
        Handler::Write(|args, keys, reply| bpop(args, keys, reply, Kind::List, Front)),
        BPOP,
    )
    .summary("Pops the first element of one of several lists, or waits for one."),
    row(
        "brpop",
        -3,
        Handler::Write(|args, keys, reply| bpop(args, keys, reply, Kind::List, Back)),
        BPOP,
    )
    .summary("Pops the last element of one of several lists, or waits for one."),
    row(
        "bzpopmin",
        -3,
        Handler::Write(|args, keys, reply| bpop(args, keys, reply, Kind::SortedSet, Front)),
        BZPOP,
    )
    .summary("Pops the lowest member of one of several sorted sets, or waits for one."),
    row(
        "bzpopmax",
        -3,
        Handler::Write(|args, keys, reply| bpop(args, keys, reply, Kind::SortedSet, Back)),
        BZPOP,
    )
    .summary("Pops the highest member of one of several sorted sets, or waits for one."),
    row(
        "blmpop",
        -5,
        Handler::Write(|args, keys, reply| bmpop(args, keys, reply, Kind::List)),
        BMPOP,
    )
    .summary("Pops elements from one of several lists, or waits for some.")
    .arguments(&[TIMEOUT, NUMKEYS, many(KEY), SIDE, COUNT])
    .blocking(|args| wait_for_many(args, Kind::List)),
    row(
        "bzmpop",
        -5,
        Handler::Write(|args, keys, reply| bmpop(args, keys, reply, Kind::SortedSet)),
        BMPOP,
    )
    .summary("Pops members from one of several sorted sets, or waits for some.")
    .categories(&["@write", "@sortedset", "@slow", "@blocking"])
    .group("sorted-set")
    .arguments(&[TIMEOUT, NUMKEYS, many(KEY), EXTREME, COUNT])
    .blocking(|args| wait_for_many(args, Kind::SortedSet)),
    row(
        "blmove",
        6,
        Handler::Write(|args, keys, reply| bmove(args, keys, reply, ends_of_move(args)?)),
        BMOVE,
    )
    .summary("Moves an element from one list to another, or waits for one.")
    .arguments(&[SOURCE, DESTINATION, FROM, TO, TIMEOUT])
    .blocking(|args| ends_of_move(args).and_then(|_| wait_for_source(args))),
    row(
        "brpoplpush",
        4,
        Handler::Write(|args, keys, reply| bmove(args, keys, reply, [Back, Front])),
        BMOVE,
    )
    .summary("Moves the last element of a list to the front of another, or waits for one.")
    .since("2.2.0")
    .arguments(&[SOURCE, DESTINATION, TIMEOUT])
    .blocking(wait_for_source),
];

/// Parses a timeout in seconds, and rounds it up to milliseconds.
pub(super) fn timeout(word: &[u8]) -> Checked<Option<u64>> {
    /// Like Redis, this leaves space to add the present time within 63 bits.
    const MILLISECONDS_MAX: f64 = 9.2e18;
    let seconds = score::parse(word)
        .ok_or(CommandError::Words("ERR timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        0.0 => Ok(None),
        ..0.0 => Err(CommandError::Words("ERR timeout is negative")),
        MILLISECONDS_MAX.. => Err(CommandError::Words("ERR timeout is out of range")),
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "in range")]
        milliseconds => Ok(Some(milliseconds as u64)),
    }
}

/// Parses `key [key ...] timeout`.
fn wait_for_any(args: Arguments<'_>, kind: Kind) -> Checked<Blocking<'_>> {
    let timeout_ms = timeout(args.get(args.len() - 1))?;
    Ok(Blocking::new(kind, Keys { args: args.rest(1), count: args.len() - 2 }, timeout_ms))
}

/// Parses `source destination ... timeout`.
fn wait_for_source(args: Arguments<'_>) -> Checked<Blocking<'_>> {
    let keys = Keys { args: args.rest(1), count: 1 };
    Ok(Blocking { keys, ..wait_for_any(args, Kind::List)? })
}

/// Parses `timeout numkeys key [key ...] where [COUNT count]`. Redis checks the timeout last.
fn wait_for_many(args: Arguments<'_>, kind: Kind) -> Checked<Blocking<'_>> {
    let keys = Many::parse(args.rest(2), kind)?.keys;
    Ok(Blocking::new(kind, keys, timeout(args.get(1))?))
}

/// Finds the first key that exists and appends it to the reply, as the first of `len` values.
/// Appends a null array if there is none.
fn begin_reply<'a>(
    candidates: Keys<'a>,
    keys: &dyn Keyspace,
    len: usize,
    reply: &mut Reply<'_>,
) -> Checked<Option<&'a [u8]>> {
    for key in candidates.iter() {
        if find(keys, key)?.is_some() {
            reply.array(len);
            put_element(reply, key)?;
            return Ok(Some(key));
        }
    }
    reply.null_array();
    Ok(None)
}

/// `BLPOP`, `BRPOP`, `BZPOPMIN` and `BZPOPMAX`.
fn bpop(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    kind: Kind,
    end: End,
) -> Checked {
    let len = if kind == Kind::List { 2 } else { 3 };
    match begin_reply(wait_for_any(args, kind)?.keys, keys, len, reply)? {
        Some(key) if kind == Kind::List => list::pop_from(keys, key, end, None, reply).map(drop),
        Some(key) => sorted_set::pop_from(keys, key, end, 1, Layout::Inline, reply),
        None => Ok(()),
    }
}

/// `BLMOVE` and `BRPOPLPUSH`.
fn bmove<'a>(
    args: Arguments<'a>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    ends: [End; 2],
) -> Answered<'a> {
    wait_for_source(args)?;
    move_element(args, keys, reply, ends)
}

/// `LMPOP` and `ZMPOP`.
fn mpop(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    kind: Kind,
) -> Checked {
    Many::parse(args.rest(1), kind)?.pop(keys, reply)
}

/// `BLMPOP` and `BZMPOP`.
fn bmpop(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    kind: Kind,
) -> Checked {
    let many = Many::parse(args.rest(2), kind)?;
    timeout(args.get(1))?;
    many.pop(keys, reply)
}

/// The arguments of `LMPOP` or `ZMPOP`.
struct Many<'a> {
    keys: Keys<'a>,
    kind: Kind,
    end: End,
    count: usize,
}

impl<'a> Many<'a> {
    /// Parses `numkeys key [key ...] where [COUNT count]`.
    fn parse(args: Arguments<'a>, kind: Kind) -> Checked<Many<'a>> {
        let count = ranks::count(args.get(0), 1, "ERR numkeys should be greater than 0")?;
        let keys = Keys { args: args.rest(1), count };
        let mut options = args.from(count.saturating_add(1).min(args.len()));
        let ends = if kind == Kind::List { list::ENDS } else { ["MIN", "MAX"] };
        let end = End::parse(options.next().ok_or(CommandError::Syntax)?, ends)?;
        let count = match (options.next(), options.next()) {
            (None, _) => 1,
            (Some(option), Some(count)) if is(option, "COUNT") => {
                ranks::count(count, 1, "ERR count should be greater than 0")?
            }
            _ => return Err(CommandError::Syntax),
        };
        if options.len() > 0 {
            Err(CommandError::Syntax)
        } else {
            Ok(Many { keys, kind, end, count })
        }
    }

    fn pop(self, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
        let Many { kind, end, count, .. } = self;
        match begin_reply(self.keys, keys, 2, reply)? {
            Some(key) if kind == Kind::List => {
                list::pop_from(keys, key, end, Some(count), reply).map(drop)
            }
            Some(key) => sorted_set::pop_from(keys, key, end, count, Layout::Nested, reply),
            None => Ok(()),
        }
    }
}
