//! The commands that return random elements or scan a collection.

use std::collections::BTreeSet;

use kvorum_collections::{Element, Hash, Set, SortedSet};
use kvorum_protocol::DecodeError;
use kvorum_protocol::cluster_version::{COLLECTIONS, RELEASE_0_1_5, Rules};
use kvorum_protocol::limits::REPEATED_PICKS_MAX;
use kvorum_protocol::resp::{Arguments, Reply, encode_bulk};

use super::collection::{charge, hash, put_element, set, sorted_set};
use super::databases::{
    COUNT, CURSOR, MATCH, SCAN_COMPLEXITY, ScanOptions, Scanned, cursor, is_matched,
};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::Keyspace;
use crate::score;
use crate::spec::{
    About, Argument, CommandSpec, Handler, KEY, Kind, argument, optional, row, word,
};
use crate::words::{integer, is};

const HASH: About = super::hash::READ_ALL;

const SET: About = super::set::READ_ALL;

const SORTED_SET: About =
    About { categories: &["@read", "@sortedset", "@slow"], group: "sorted-set", ..SET };

const PICKS: Argument = argument("count", Kind::Integer);

const fn picks(since: &'static str, arguments: &'static [Argument], about: About) -> About {
    About { since, complexity: "O(N) where N is the count", arguments, ..about }
}

const fn scans(arguments: &'static [Argument], about: About) -> About {
    About { since: "2.8.0", complexity: SCAN_COMPLEXITY, arguments, ..about }
}

pub(crate) const ROWS: &[CommandSpec] = &[
    row(
        "hrandfield",
        -2,
        Handler::Read(hrandfield),
        picks(
            "6.2.0",
            &[
                KEY,
                optional(argument(
                    "options",
                    Kind::Block(&[PICKS, optional(word("withvalues", "WITHVALUES"))]),
                )),
            ],
            HASH,
        ),
    )
    .summary("Returns random fields of a hash."),
    row(
        "srandmember",
        -2,
        Handler::Read(srandmember),
        picks("1.0.0", &[KEY, optional(PICKS)], SET),
    )
    .summary("Returns random members of a set."),
    row(
        "zrandmember",
        -2,
        Handler::Read(zrandmember),
        picks(
            "6.2.0",
            &[
                KEY,
                optional(argument(
                    "options",
                    Kind::Block(&[PICKS, optional(word("withscores", "WITHSCORES"))]),
                )),
            ],
            SORTED_SET,
        ),
    )
    .summary("Returns random members of a sorted set."),
    row(
        "hscan",
        -3,
        Handler::Read(hscan),
        scans(&[KEY, CURSOR, MATCH, COUNT, optional(word("novalues", "NOVALUES"))], HASH),
    )
    .summary("Returns some fields of a hash and a cursor for the next ones."),
    row("sscan", -3, Handler::Read(sscan), scans(&[KEY, CURSOR, MATCH, COUNT], SET))
        .summary("Returns some members of a set and a cursor for the next ones."),
    row(
        "zscan",
        -3,
        Handler::Read(zscan),
        scans(&[KEY, CURSOR, MATCH, COUNT, optional(word("noscores", "NOSCORES"))], SORTED_SET),
    )
    .options_version(|args| match ScanOptions::parse(args.from(3), Scanned::Scores) {
        Ok(options) if options.no_values => RELEASE_0_1_5,
        _ => COLLECTIONS,
    })
    .summary("Returns some members of a sorted set and a cursor for the next ones."),
];

/// The size of an empty element in a reply.
const ELEMENT_BYTES_MIN: usize = 6;

/// The work of finding an element by its rank, in visits of an element.
const PICK_VISITS: usize = 8;

/// A collection whose elements have unique names.
#[derive(Clone, Copy)]
enum View<'k> {
    Hash(Hash<'k>),
    Set(Set<'k>),
    SortedSet(SortedSet<'k>),
}

impl<'k> View<'k> {
    fn len(self) -> usize {
        match self {
            View::Hash(hash) => hash.len(),
            View::Set(set) => set.len(),
            View::SortedSet(set) => set.len(),
        }
    }

    fn nth(self, rank: usize) -> Element<'k> {
        match self {
            View::Hash(hash) => Element::Field(hash.nth(rank)),
            View::Set(set) => Element::Member(set.nth(rank)),
            View::SortedSet(set) => {
                let (member, score) = set.nth(rank);
                Element::Scored(member, score)
            }
        }
    }

    fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(Element<'k>)) -> u64 {
        match self {
            View::Hash(hash) => hash.scan(cursor, count, |field| visit(Element::Field(field))),
            View::Set(set) => set.scan(cursor, count, |member| visit(Element::Member(member))),
            View::SortedSet(set) => {
                set.scan(cursor, count, |member, score| visit(Element::Scored(member, score)))
            }
        }
    }
}

/// Appends the value of a field or, with `put_score`, the score of a member.
fn put_value(
    reply: &mut Reply<'_>,
    element: Element<'_>,
    put_score: fn(&mut Reply<'_>, f64),
) -> Checked {
    match element {
        Element::Field(field) => put_element(reply, field.value)?,
        Element::Scored(_, score) => put_score(reply, score),
        _ => {}
    }
    Ok(())
}

fn hrandfield(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    pick(hash(keys, args.get(1)).map(View::Hash), Some("WITHVALUES"), args, keys, reply)
}

fn srandmember(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    pick(set(keys, args.get(1)).map(View::Set), None, args, keys, reply)
}

fn zrandmember(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    pick(sorted_set(keys, args.get(1)).map(View::SortedSet), Some("WITHSCORES"), args, keys, reply)
}

fn hscan(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    scan(hash(keys, args.get(1)).map(View::Hash), args, reply)
}

fn sscan(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    scan(set(keys, args.get(1)).map(View::Set), args, reply)
}

fn zscan(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    scan(sorted_set(keys, args.get(1)).map(View::SortedSet), args, reply)
}

/// Returns a random number below `bound`, which is not 0.
fn below(keys: &dyn Keyspace, bound: usize) -> usize {
    usize::try_from((u128::from(keys.random()) * bound as u128) >> 64).unwrap_or(0)
}

/// Refuses `count` picks that the reply or the script's steps cannot hold.
fn check_picks(count: usize, reply: &mut Reply<'_>) -> Checked {
    if count > reply.capacity_left() / ELEMENT_BYTES_MIN {
        return Err(CommandError::ReplyTooLarge);
    }
    charge(reply, count * PICK_VISITS, 0)
}

/// Returns `count` distinct ranks below `len` in ascending order, or all of them if there are no
/// more. Every subset is equally likely.
pub(super) fn distinct_ranks(
    keys: &dyn Keyspace,
    len: usize,
    count: usize,
    reply: &mut Reply<'_>,
) -> Checked<Vec<usize>> {
    let count = count.min(len);
    check_picks(count, reply)?;
    if count == 1 {
        return Ok(vec![below(keys, len)]);
    }
    if count < len / 16 {
        // Floyd's algorithm, whose time does not depend on `len`.
        let mut ranks = BTreeSet::new();
        for highest in len - count..len {
            if !ranks.insert(below(keys, highest + 1)) {
                ranks.insert(highest);
            }
        }
        return Ok(ranks.into_iter().collect());
    }
    // Selection sampling: one pass that takes each rank with the probability that is left for it.
    let mut ranks = Vec::with_capacity(count);
    for rank in 0..len {
        if below(keys, len - rank) < count - ranks.len() {
            ranks.push(rank);
        }
    }
    Ok(ranks)
}

/// Runs `SRANDMEMBER` or one of its relatives, whose `option` adds values or scores. Errors in the
/// arguments precede the error in `view`.
fn pick(
    view: Checked<View<'_>>,
    option: Option<&str>,
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
) -> Checked {
    if args.len() == 2 {
        let view = view?;
        match view.len() {
            0 => reply.null(),
            len => put_element(reply, Element::name(view.nth(below(keys, len))))?,
        }
        return Ok(());
    }
    let (count, with_values) = (pick_count(args, option)?, args.len() > 3);
    let (view, amount) = (view?, usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX));
    let ranks = if count >= 0 || view.len() == 0 {
        distinct_ranks(keys, view.len(), amount, reply)?
    } else if amount <= REPEATED_PICKS_MAX {
        check_picks(amount, reply)?;
        (0..amount).map(|_| below(keys, view.len())).collect()
    } else {
        let what = "the number of random elements";
        return Err(CommandError::OverLimit(DecodeError::TooLarge {
            what,
            limit: REPEATED_PICKS_MAX,
        }));
    };
    let mut elements = ranks.into_iter().map(|rank| view.nth(rank));
    if !with_values {
        reply.array(elements.len());
        return elements.try_for_each(|element| put_element(reply, element.name()));
    }
    reply.pairs(elements.len());
    elements.try_for_each(|element| {
        reply.array(2);
        put_element(reply, element.name())?;
        put_value(reply, element, score::put)
    })
}

/// Parses the count, and checks that only `option` follows it.
fn pick_count(args: Arguments<'_>, option: Option<&str>) -> Checked<i64> {
    if args.len() > 3 && option.is_none() {
        return Err(CommandError::Syntax);
    }
    let count = integer(args.get(2))?;
    let error = match args.len() {
        _ if count == i64::MIN => CommandError::Words(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        ),
        3 => return Ok(count),
        4 if option.is_some_and(|option| is(args.get(3), option)) => {
            if count.abs() <= i64::MAX / 2 {
                return Ok(count);
            }
            CommandError::Words("ERR value is out of range")
        }
        _ => CommandError::Syntax,
    };
    Err(error)
}

/// Runs `SSCAN` or one of its relatives. An invalid cursor precedes the error in `view`.
fn scan(view: Checked<View<'_>>, args: Arguments<'_>, reply: &mut Reply<'_>) -> Checked {
    let (cursor, view) = (cursor(args.get(2))?, view?);
    let scanned = match view {
        View::Hash(_) => Scanned::Fields,
        View::SortedSet(_) if Rules::of(reply.cluster_version).has_redis_8_10_options => {
            Scanned::Scores
        }
        _ => Scanned::Members,
    };
    // Redis ignores the options if the key is absent.
    let first_option = if view.len() == 0 { args.len() } else { 3 };
    let options = ScanOptions::parse(args.from(first_option), scanned)?;
    charge(reply, options.count.min(view.len()), 0)?;
    let (mut found, mut visited) = (Vec::new(), 0_usize);
    let next = view.scan(cursor, options.count, |element| {
        visited += 1;
        if is_matched(options.pattern, element.name(), reply) {
            found.push(element);
        }
    });
    // A small collection is one page, whatever the count.
    charge(reply, visited.saturating_sub(options.count), 0)?;
    let with_values = !options.no_values && !matches!(view, View::Set(_));
    reply.array(2);
    put_element(reply, itoa::Buffer::new().format(next).as_bytes())?;
    reply.array(found.len() * (1 + usize::from(with_values)));
    for element in found {
        put_element(reply, element.name())?;
        if with_values {
            put_value(reply, element, put_score_as_string)?;
        }
    }
    Ok(())
}

/// `ZSCAN` returns scores as strings, also in RESP3.
fn put_score_as_string(reply: &mut Reply<'_>, score: f64) {
    score::with_text(reply, score, |reply, text| encode_bulk(reply.out, text));
}
