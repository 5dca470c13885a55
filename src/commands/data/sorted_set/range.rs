//! The commands on ranges of a sorted set.

use std::ops::Range;

use kvorum_collections::SortedSet;
use kvorum_protocol::resp::{Arguments, Reply};

use super::{READ, WITHSCORES, collect};
use crate::command_error::{Checked, CommandError};
use crate::data::budget::SEARCH_VISITS;
use crate::data::collection::{charge, sorted_set, store, update};
use crate::data::list::ranks::End::{Back, Front};
use crate::data::list::ranks::{self, End};
use crate::data::listing::{Form, Listing};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::score;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    About, Argument, CommandSpec, Handler, KEY, Kind, argument, optional, row, token, word,
};
use crate::words::{integer, is};

const START: Argument = argument("start", Kind::Integer);
const STOP: Argument = argument("stop", Kind::Integer);
const MIN: Argument = argument("min", Kind::Double);
const MAX: Argument = argument("max", Kind::Double);
const LEX_MIN: Argument = argument("min", Kind::String);
const LEX_MAX: Argument = argument("max", Kind::String);
const BY: Argument = optional(argument(
    "sortby",
    Kind::OneOf(&[word("byscore", "BYSCORE"), word("bylex", "BYLEX")]),
));
const REV: Argument = optional(word("rev", "REV"));

pub(crate) const LIMIT: Argument = optional(token(
    "LIMIT",
    "limit",
    Kind::Block(&[argument("offset", Kind::Integer), argument("count", Kind::Integer)]),
));

const COUNT: About = About { complexity: "O(log N) where N is the size of the sorted set", ..READ };

pub(super) const RANGE: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@sortedset", "@slow"],
    complexity: "O(log N + M) where M of N members are returned",
    ..READ
};

const REMOVE: About = About {
    flags: &[Flag::Write],
    categories: &["@write", "@sortedset", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Delete)],
    complexity: "O(M log N) where M of N members are removed",
    ..READ
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("zrange", -4, Handler::Read(|args, keys, reply| range(args, keys, reply, None)), RANGE)
        .summary("Returns the members in a range of ranks, scores or names.")
        .arguments(&[
            KEY,
            argument("start", Kind::String),
            argument("stop", Kind::String),
            BY,
            REV,
            LIMIT,
            WITHSCORES,
        ]),
    row("zrangestore", -5, Handler::Write(zrangestore), REMOVE)
        .summary("Stores a range of a sorted set under another key.")
        .flags(&[Flag::Write, Flag::DenyOom])
        .key_specs(&[KeySpec::one(1, KeyUse::Overwrite), KeySpec::one(2, KeyUse::Read)])
        .since("6.2.0")
        .complexity("O(M log N) where M of N members are stored")
        .arguments(&[
            argument("dst", Kind::Key),
            argument("src", Kind::Key),
            LEX_MIN,
            LEX_MAX,
            BY,
            REV,
            LIMIT,
        ]),
    row(
        "zrevrange",
        -4,
        Handler::Read(|args, keys, reply| range(args, keys, reply, Some((By::Rank, Back)))),
        RANGE,
    )
    .summary("Returns the members in a range of ranks, from the highest score down.")
    .arguments(&[KEY, START, STOP, WITHSCORES]),
    row(
        "zrangebyscore",
        -4,
        Handler::Read(|args, keys, reply| range(args, keys, reply, Some((By::Score, Front)))),
        RANGE,
    )
    .summary("Returns the members in a range of scores.")
    .since("1.0.5")
    .arguments(&[KEY, MIN, MAX, WITHSCORES, LIMIT]),
    row(
        "zrevrangebyscore",
        -4,
        Handler::Read(|args, keys, reply| range(args, keys, reply, Some((By::Score, Back)))),
        RANGE,
    )
    .summary("Returns the members in a range of scores, in descending order.")
    .since("2.2.0")
    .arguments(&[KEY, MAX, MIN, WITHSCORES, LIMIT]),
    row(
        "zrangebylex",
        -4,
        Handler::Read(|args, keys, reply| range(args, keys, reply, Some((By::Lex, Front)))),
        RANGE,
    )
    .summary("Returns the members in a lexicographical range.")
    .since("2.8.9")
    .arguments(&[KEY, LEX_MIN, LEX_MAX, LIMIT]),
    row(
        "zrevrangebylex",
        -4,
        Handler::Read(|args, keys, reply| range(args, keys, reply, Some((By::Lex, Back)))),
        RANGE,
    )
    .summary("Returns the members in a lexicographical range, in descending order.")
    .since("2.8.9")
    .arguments(&[KEY, LEX_MAX, LEX_MIN, LIMIT]),
    row("zcount", 4, Handler::Read(|args, keys, reply| count(args, keys, reply, By::Score)), COUNT)
        .summary("Counts the members in a range of scores.")
        .since("2.0.0")
        .arguments(&[KEY, MIN, MAX]),
    row(
        "zlexcount",
        4,
        Handler::Read(|args, keys, reply| count(args, keys, reply, By::Lex)),
        COUNT,
    )
    .summary("Counts the members in a lexicographical range.")
    .since("2.8.9")
    .arguments(&[KEY, LEX_MIN, LEX_MAX]),
    row(
        "zremrangebyrank",
        4,
        Handler::Write(|args, keys, reply| remove(args, keys, reply, By::Rank)),
        REMOVE,
    )
    .summary("Removes the members in a range of ranks.")
    .since("2.0.0")
    .arguments(&[KEY, START, STOP]),
    row(
        "zremrangebyscore",
        4,
        Handler::Write(|args, keys, reply| remove(args, keys, reply, By::Score)),
        REMOVE,
    )
    .summary("Removes the members in a range of scores.")
    .arguments(&[KEY, MIN, MAX]),
    row(
        "zremrangebylex",
        4,
        Handler::Write(|args, keys, reply| remove(args, keys, reply, By::Lex)),
        REMOVE,
    )
    .summary("Removes the members in a lexicographical range.")
    .since("2.8.9")
    .arguments(&[KEY, LEX_MIN, LEX_MAX]),
];

/// What the bounds of a range refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// One bound of a range of scores or members.
#[derive(Clone, Copy)]
enum Bound<'a> {
    Lowest,
    Highest,
    Score { score: f64, is_exclusive: bool },
    Member { member: &'a [u8], is_exclusive: bool },
}

impl<'a> Bound<'a> {
    fn parse(word: &'a [u8], by: By) -> Checked<Bound<'a>> {
        let is_exclusive = word.starts_with(b"(");
        if by == By::Score {
            let score = score::parse_bound(&word[usize::from(is_exclusive)..]);
            let score = score.ok_or(CommandError::Words("ERR min or max is not a float"))?;
            return Ok(Bound::Score { score, is_exclusive });
        }
        match word {
            b"-" => Ok(Bound::Lowest),
            b"+" => Ok(Bound::Highest),
            [b'(' | b'[', member @ ..] => Ok(Bound::Member { member, is_exclusive }),
            _ => Err(CommandError::Words("ERR min or max not valid string range item")),
        }
    }

    /// Returns the rank at which a range with this bound starts (`Front`) or ends (`Back`).
    fn rank(self, set: SortedSet<'_>, side: End) -> usize {
        let is_after_equals = |is_exclusive: bool| is_exclusive == (side == Front);
        match self {
            Bound::Lowest => 0,
            Bound::Highest => set.len(),
            Bound::Score { score, is_exclusive } => {
                set.count_below(score, is_after_equals(is_exclusive))
            }
            Bound::Member { member, is_exclusive } if is_after_equals(is_exclusive) => {
                set.partition_point(|other, _| other <= member)
            }
            Bound::Member { member, .. } => set.partition_point(|other, _| other < member),
        }
    }
}

/// Returns the sorted set and the ranks that `key start stop` select. The bounds count from `from`.
fn select<'k>(
    args: Arguments<'_>,
    keys: &'k dyn Keyspace,
    by: By,
    from: End,
) -> Checked<(SortedSet<'k>, Range<usize>)> {
    let (key, start, stop) = (args.get(0), args.get(1), args.get(2));
    if by == By::Rank {
        let (start, stop) = (integer(start)?, integer(stop)?);
        let set = sorted_set(keys, key)?;
        let ranks = ranks::between(start, stop, set.len());
        return Ok((set, from.window(0..set.len(), ranks.start, ranks.len())));
    }
    let (start, stop) = (Bound::parse(start, by)?, Bound::parse(stop, by)?);
    let (min, max) = from.pick((start, stop), (stop, start));
    let set = sorted_set(keys, key)?;
    let end = max.rank(set, Back);
    Ok((set, min.rank(set, Front).min(end)..end))
}

/// The options of `ZRANGE`.
struct Options {
    by: By,
    from: End,
    offset: i64,
    /// A negative count means no limit.
    count: i64,
    form: Form,
}

impl Options {
    /// Parses the options after `key start stop`. The name of an older command determines `fixed`.
    fn parse(args: Arguments<'_>, fixed: Option<(By, End)>, is_stored: bool) -> Checked<Options> {
        let (mut by, mut from) = fixed.unzip();
        let (mut offset, mut count, mut form) = (0, -1, Form::Names);
        let mut words = args.from(3);
        while let Some(word) = words.next() {
            match word {
                _ if !is_stored && is(word, "WITHSCORES") => form = Form::Scored,
                _ if is(word, "LIMIT") => (offset, count) = parse_limit(&mut words)?,
                _ if from.is_none() && is(word, "REV") => from = Some(Back),
                _ if by.is_none() && is(word, "BYSCORE") => by = Some(By::Score),
                _ if by.is_none() && is(word, "BYLEX") => by = Some(By::Lex),
                _ => return Err(CommandError::Syntax),
            }
        }
        let (by, from) = (by.unwrap_or(By::Rank), from.unwrap_or(Front));
        match by {
            By::Rank if count != -1 => Err(CommandError::Words(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            )),
            By::Lex if form == Form::Scored => Err(CommandError::Words(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            )),
            // Redis ignores the offset of a range of ranks.
            By::Rank => Ok(Options { by, from, offset: 0, count, form }),
            By::Score | By::Lex => Ok(Options { by, from, offset, count, form }),
        }
    }

    /// Like [`select`], and applies `LIMIT`. A negative offset selects nothing.
    fn select<'k>(
        &self,
        args: Arguments<'_>,
        keys: &'k dyn Keyspace,
    ) -> Checked<(SortedSet<'k>, Range<usize>)> {
        let (set, ranks) = select(args, keys, self.by, self.from)?;
        let [offset, count] =
            [self.offset, self.count].map(|n| usize::try_from(n).unwrap_or(usize::MAX));
        Ok((set, self.from.window(ranks, offset, count)))
    }
}

/// Parses the offset and the count that follow `LIMIT`.
pub(crate) fn parse_limit<'a>(words: &mut impl Iterator<Item = &'a [u8]>) -> Checked<(i64, i64)> {
    let (offset, count) = words.next().zip(words.next()).ok_or(CommandError::Syntax)?;
    Ok((integer(offset)?, integer(count)?))
}

/// `ZRANGE` and its older forms.
fn range(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    fixed: Option<(By, End)>,
) -> Checked {
    let options = Options::parse(args.rest(1), fixed, false)?;
    let (set, ranks) = options.select(args.rest(1), keys)?;
    Listing { ranks, from: options.from, form: options.form }.put(reply, set.into())
}

fn zrangestore(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (set, ranks) = Options::parse(args.rest(2), None, true)?.select(args.rest(2), keys)?;
    set.range(ranks.clone())
        .try_for_each(|(member, _)| charge(reply, SEARCH_VISITS, member.len()))?;
    let result = collect(set.range(ranks));
    reply.unsigned(store(keys, args.get(1), result, "zrangestore") as u64);
    Ok(())
}

/// `ZCOUNT` and `ZLEXCOUNT`.
fn count(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>, by: By) -> Checked {
    reply.unsigned(select(args.rest(1), keys, by, Front)?.1.len() as u64);
    Ok(())
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
fn remove(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    by: By,
) -> Checked {
    let (_, ranks) = select(args.rest(1), keys, by, Front)?;
    charge(reply, ranks.len(), 0)?;
    reply.unsigned(ranks.len() as u64);
    if !ranks.is_empty() {
        let event = match by {
            By::Rank => "zremrangebyrank",
            By::Score => "zremrangebyscore",
            By::Lex => "zremrangebylex",
        };
        let kind = kvorum_collections::Kind::SortedSet;
        update(keys, args.get(1), kind, event, |set| set.sorted_set_mut().remove_range(ranks));
    }
    Ok(())
}
