//! Sorted set commands.

pub(crate) mod algebra;
pub(crate) mod range;

use kvorum_collections::{Builder, Collection, Element, Kind};
use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::resp::{Arguments, Reply};

use super::collection::{check_elements, put_element, sorted_set, update};
use super::list::ranks::End::{Back, Front};
use super::list::ranks::{self, End};
use super::string::options::NX_OR_XX;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::spec;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, argument, many, optional, row, word,
};
use crate::words::is;

pub(super) const MEMBER: Argument = argument("member", spec::Kind::Element);
const SCORE: Argument = argument("score", spec::Kind::Double);
const WITHSCORES: Argument = optional(word("withscores", "WITHSCORES"));

const READ: About = About {
    flags: &[Flag::ReadOnly, Flag::Fast],
    categories: &["@read", "@sortedset", "@fast"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "1.2.0",
    group: "sorted-set",
    complexity: "O(log N) for each member, where N is the size of the sorted set",
    arguments: &[KEY, MEMBER],
    cluster_version: COLLECTIONS,
    ..ABOUT
};

const RANK: About = About {
    since: "2.0.0",
    arguments: &[KEY, MEMBER, optional(word("withscore", "WITHSCORE"))],
    ..READ
};

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &["@write", "@sortedset", "@fast"],
    ..READ
};

const POP: About = About {
    flags: &[Flag::Write, Flag::Fast],
    keys: &[KeySpec::one(1, KeyUse::ReadDelete)],
    since: "5.0.0",
    arguments: &[KEY, optional(argument("count", spec::Kind::Integer))],
    ..WRITE
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("zadd", -4, Handler::Write(|args, keys, reply| add(args, keys, reply, false)), WRITE)
        .summary("Adds members to a sorted set, or changes their scores.")
        .key_specs(&[KeySpec::one(1, KeyUse::Update)])
        .arguments(&[
            KEY,
            NX_OR_XX,
            optional(argument(
                "comparison",
                spec::Kind::OneOf(&[word("gt", "GT"), word("lt", "LT")]),
            )),
            optional(word("change", "CH")),
            optional(word("increment", "INCR")),
            many(argument("data", spec::Kind::Block(&[SCORE, MEMBER]))),
        ]),
    row("zincrby", 4, Handler::Write(|args, keys, reply| add(args, keys, reply, true)), WRITE)
        .summary("Adds to the score of a member; an absent member counts as 0.")
        .key_specs(&[KeySpec::one(1, KeyUse::ReadUpdate)])
        .arguments(&[KEY, argument("increment", spec::Kind::Double), MEMBER]),
    row("zrem", -3, Handler::Write(zrem), WRITE)
        .summary("Removes members from a sorted set.")
        .flags(POP.flags)
        .key_specs(&[KeySpec::one(1, KeyUse::Delete)])
        .arguments(&[KEY, many(MEMBER)]),
    row("zscore", 3, Handler::Read(put_scores), READ).summary("Returns the score of a member."),
    row("zmscore", -3, Handler::Read(zmscore), READ)
        .summary("Returns the scores of several members.")
        .since("6.2.0")
        .arguments(&[KEY, many(MEMBER)]),
    row("zcard", 2, Handler::Read(zcard), READ)
        .summary("Returns the number of members of a sorted set.")
        .key_specs(&[KeySpec::one(1, KeyUse::Inspect)])
        .complexity("O(1)")
        .arguments(&[KEY]),
    row("zrank", -3, Handler::Read(|args, keys, reply| rank(args, keys, reply, Front)), RANK)
        .summary("Returns the rank of a member, counted from the lowest score."),
    row("zrevrank", -3, Handler::Read(|args, keys, reply| rank(args, keys, reply, Back)), RANK)
        .summary("Returns the rank of a member, counted from the highest score."),
    row("zpopmin", -2, Handler::Write(|args, keys, reply| pop(args, keys, reply, Front)), POP)
        .summary("Removes and returns the members with the lowest scores."),
    row("zpopmax", -2, Handler::Write(|args, keys, reply| pop(args, keys, reply, Back)), POP)
        .summary("Removes and returns the members with the highest scores."),
];

/// The form of a reply with members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// An array of members without scores.
    Members,
    /// An array of pairs in RESP3, and a flat array in RESP2.
    Pairs,
    /// An array of pairs in both versions.
    Nested,
    /// A flat array in both versions.
    Flat,
    /// Members and scores in an array that the caller has begun.
    Inline,
}

/// Appends `count` members to the reply.
fn put_members<'m>(
    reply: &mut Reply<'_>,
    layout: Layout,
    count: usize,
    members: impl Iterator<Item = (&'m [u8], f64)>,
) -> Checked {
    match layout {
        Layout::Members | Layout::Nested => reply.array(count),
        Layout::Pairs => reply.pairs(count),
        Layout::Flat => reply.array(2 * count),
        Layout::Inline => {}
    }
    for (member, score) in members {
        if matches!(layout, Layout::Pairs | Layout::Nested) {
            reply.array(2);
        }
        put_element(reply, member)?;
        if layout != Layout::Members {
            crate::score::put(reply, score);
        }
    }
    Ok(())
}

/// Returns the score to store. Like a small sorted set of Redis, kvorum stores -0 as 0.
fn stored(score: f64) -> f64 {
    score + 0.0
}

/// Builds a sorted set for a command that stores its result.
pub(super) fn collect<'m>(members: impl Iterator<Item = (&'m [u8], f64)>) -> Collection {
    let mut set = Builder::new(Kind::SortedSet);
    for (member, score) in members {
        set.insert(Element::Scored(member, stored(score)));
    }
    set.finish()
}

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is one option")]
pub(super) struct AddOptions {
    pub(super) nx: bool,
    pub(super) xx: bool,
    gt: bool,
    lt: bool,
    pub(super) ch: bool,
    incr: bool,
}

impl AddOptions {
    /// Returns the options and the position of the first score.
    fn parse(args: Arguments<'_>, incr: bool) -> Checked<(AddOptions, usize)> {
        let (mut options, mut first) = (AddOptions { incr, ..AddOptions::default() }, 2);
        for word in args.from(first) {
            match word {
                [b'0'..=b'9', ..] => break,
                _ if is(word, "NX") => options.nx = true,
                _ if is(word, "XX") => options.xx = true,
                _ if is(word, "GT") => options.gt = true,
                _ if is(word, "LT") => options.lt = true,
                _ if is(word, "CH") => options.ch = true,
                _ if is(word, "INCR") => options.incr = true,
                _ => break,
            }
            first += 1;
        }
        let (AddOptions { nx, xx, gt, lt, incr, .. }, words) = (options, args.len() - first);
        let message = if words == 0 || !words.is_multiple_of(2) {
            return Err(CommandError::Syntax);
        } else if nx && xx {
            "ERR XX and NX options at the same time are not compatible"
        } else if nx && (gt || lt) || gt && lt {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if incr && words > 2 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok((options, first));
        };
        Err(CommandError::Words(message))
    }

    /// Returns whether the options let a member with the score `former` get `score`.
    fn allow(self, former: Option<f64>, score: f64) -> bool {
        match former {
            Some(former) => !(self.nx || self.gt && score <= former || self.lt && score >= former),
            None => !self.xx,
        }
    }

    /// Returns whether giving a member this score changes the sorted set.
    fn change(self, former: Option<f64>, score: f64) -> bool {
        self.allow(former, score) && former != Some(score)
    }
}

/// `ZADD` and `ZINCRBY`.
fn add(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    incr: bool,
) -> Checked {
    let (key, (options, first)) = (args.get(1), AddOptions::parse(args, incr)?);
    // Parsing further scores again costs less than allocating space for them.
    let parse = |(score, member)| Some((member, stored(crate::score::parse(score)?)));
    let others = || args.pairs_from(first + 2).map(parse);
    let (member, amount) = parse((args.get(first), args.get(first + 1)))
        .filter(|_| others().all(|pair| pair.is_some()))
        .ok_or(CommandError::Words("ERR value is not a valid float"))?;
    // A wrong type is reported before a member that is too long.
    check_elements(keys, args.pairs_from(first).map(|(_, member)| member))
        .map_err(|error| sorted_set(keys, key).err().unwrap_or(error))?;
    if options.incr {
        let former = sorted_set(keys, key)?.score(member);
        let score = former.unwrap_or(0.0) + amount;
        if score.is_nan() && !options.nx {
            return Err(CommandError::Words("ERR resulting score is not a number (NaN)"));
        }
        if options.change(former, score) {
            update(keys, key, Kind::SortedSet, "zincr", |set| {
                set.sorted_set_mut().insert(member, score)
            });
        }
        put_score(reply, options.allow(former, score).then_some(score));
        return Ok(());
    }
    let pairs = std::iter::once((member, amount)).chain(others().map_while(|pair| pair));
    reply.unsigned(add_members(keys, key, options, pairs)?);
    Ok(())
}

/// Adds members as `ZADD` does without `INCR`, and returns its count. The key keeps its version if
/// nothing changes.
pub(super) fn add_members<'m>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    options: AddOptions,
    mut members: impl Iterator<Item = (&'m [u8], f64)>,
) -> Checked<u64> {
    let set = sorted_set(keys, key)?;
    let first_change = members.find_map(|(member, score)| {
        let (member, former) = set.locate(member);
        options.change(former, score).then_some((member, score))
    });
    let Some((member, score)) = first_change else { return Ok(0) };
    let is_conditional = options.nx || options.xx || options.gt || options.lt;
    let counts =
        |former: Option<f64>, score| former.is_none() || options.ch && former != Some(score);
    Ok(update(keys, key, Kind::SortedSet, "zadd", |set| {
        let mut set = set.sorted_set_mut();
        let mut count = u64::from(counts(set.insert_located(member, score), score));
        for (member, score) in members {
            if !is_conditional || options.change(set.view().score(member), score) {
                count += u64::from(counts(set.insert(member, score), score));
            }
        }
        count
    }))
}

fn zrem(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let set = sorted_set(keys, args.get(1))?;
    let absent = args.from(2).position(|member| set.score(member).is_some());
    let removed = absent.map_or(0, |absent| {
        update(keys, args.get(1), Kind::SortedSet, "zrem", |set| {
            args.from(2 + absent).filter(|member| set.sorted_set_mut().remove(member)).count()
        })
    });
    reply.unsigned(removed as u64);
    Ok(())
}

fn put_score(reply: &mut Reply<'_>, score: Option<f64>) {
    match score {
        Some(score) => crate::score::put(reply, score),
        None => reply.null(),
    }
}

/// Appends the score of each member in `args`.
fn put_scores(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let set = sorted_set(keys, args.get(1))?;
    args.from(2).for_each(|member| put_score(reply, set.score(member)));
    Ok(())
}

fn zmscore(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.array(args.len() - 2);
    put_scores(args, keys, reply)
}

fn zcard(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    reply.unsigned(sorted_set(keys, args.get(1))?.len() as u64);
    Ok(())
}

/// `ZRANK` and `ZREVRANK`.
fn rank(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>, from: End) -> Checked {
    let with_score = match args.len() {
        3 => false,
        4 if is(args.get(3), "WITHSCORE") => true,
        4 => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity(from.pick("zrank", "zrevrank"))),
    };
    let (set, member) = (sorted_set(keys, args.get(1))?, args.get(2));
    match set.rank(member).map(|rank| from.pick(rank, set.len() - 1 - rank) as u64) {
        Some(rank) if with_score => {
            reply.array(2);
            reply.unsigned(rank);
            put_score(reply, set.score(member));
        }
        Some(rank) => reply.unsigned(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

/// `ZPOPMIN` and `ZPOPMAX`.
fn pop(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
    end: End,
) -> Checked {
    let (count, layout) = match args.len() {
        2 => (1, Layout::Flat),
        3 => (ranks::pop_count(args.get(2))?, Layout::Pairs),
        _ => return Err(CommandError::Syntax),
    };
    pop_from(keys, args.get(1), end, count, layout, reply)
}

/// Pops up to `count` members, and appends them to the reply.
pub(crate) fn pop_from(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    end: End,
    count: usize,
    layout: Layout,
    reply: &mut Reply<'_>,
) -> Checked {
    let set = sorted_set(keys, key)?;
    let ranks = end.window(0..set.len(), 0, count);
    put_members(reply, layout, ranks.len(), end.walk(set.range(ranks.clone())))?;
    if !ranks.is_empty() {
        let event = end.pick("zpopmin", "zpopmax");
        update(keys, key, Kind::SortedSet, event, |set| set.sorted_set_mut().remove_range(ranks));
    }
    Ok(())
}
