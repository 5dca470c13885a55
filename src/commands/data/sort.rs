//! `SORT` and `SORT_RO`.
//!
//! The order is the same on every node: `ALPHA` compares bytes and not by a locale, and equal
//! numeric weights are ordered by the elements' bytes. With `ALPHA`, Redis leaves equal weights to
//! the C library, whose sort is stable in glibc, so they keep the order of the source.

use kvorum_collections::{Collection, CollectionRef, Element};
use kvorum_protocol::cluster_version::{COLLECTIONS, Rules};
use kvorum_protocol::command::check_key;
use kvorum_protocol::limits::{KEY_BYTES_MAX, Limits};
use kvorum_protocol::resp::{Arguments, Reply};

use super::budget::Budget;
use super::collection::{check_elements, find, put_element, store};
use super::list::ranks::End;
use super::sorted_set::range::{LIMIT, parse_limit};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut, Value};
use crate::score;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
};
use crate::words::is;

const BY: Argument = optional(token("BY", "by-pattern", Kind::Pattern));
const GET: Argument = optional(many(token("GET", "get-pattern", Kind::Pattern)));
const ORDER: Argument =
    optional(argument("order", Kind::OneOf(&[word("asc", "ASC"), word("desc", "DESC")])));
const ALPHA: Argument = optional(word("sorting", "ALPHA"));

const SOURCE: KeySpec = KeySpec::one(1, KeyUse::Read);

/// The keys of `BY` and `GET`, which are not among the arguments.
const PATTERNS: KeySpec = KeySpec::located(|_| None, KeyUse::Read);

const SORT_RO: About = About {
    flags: &[Flag::ReadOnly, Flag::MovableKeys],
    categories: &["@read", "@set", "@sortedset", "@list", "@slow", "@dangerous"],
    keys: &[SOURCE, PATTERNS],
    since: "7.0.0",
    group: "generic",
    complexity: "O(N log N) where N is the number of elements",
    arguments: &[KEY, BY, LIMIT, GET, ORDER, ALPHA],
    reads_unnamed_keys: Some(has_patterns),
    cluster_version: COLLECTIONS,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[
    row("sort", -2, Handler::Write(sort), SORT_RO)
        .summary("Sorts the elements of a list, set or sorted set, and returns or stores them.")
        .flags(&[Flag::Write, Flag::DenyOom, Flag::MovableKeys])
        .categories(&["@write", "@set", "@sortedset", "@list", "@slow", "@dangerous"])
        .key_specs(&[SOURCE, PATTERNS, KeySpec::located(destination, KeyUse::Overwrite)])
        .since("1.0.0")
        .arguments(&[
            KEY,
            BY,
            LIMIT,
            GET,
            ORDER,
            ALPHA,
            optional(token("STORE", "destination", Kind::Key)),
        ]),
    row("sort_ro", -2, Handler::Read(sort_ro), SORT_RO)
        .summary("Sorts the elements of a list, set or sorted set, and returns them."),
];

/// Returns the position of the key that `STORE` names. With invalid options there is none, because
/// the command then fails.
fn destination(args: Arguments<'_>) -> Option<usize> {
    Options::parse(args, true).ok()?.destination
}

/// Returns whether the command has a `GET`, or a `BY` that names keys.
fn has_patterns(args: Arguments<'_>) -> bool {
    let options = Options::parse(args, true);
    options.is_ok_and(|it| matches!(it.by, Pattern::Key { .. }) || !it.gets.is_empty())
}

/// The argument of `BY` or `GET`.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which matches nothing.
    Constant,
    /// `prefix*suffix` for a string, or `prefix*suffix->field` for a field of a hash.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(word: &'a [u8]) -> Pattern<'a> {
        let Some(star) = memchr::memchr(b'*', word) else {
            return if word == b"#" { Pattern::Element } else { Pattern::Constant };
        };
        let (prefix, rest) = (&word[..star], &word[star + 1..]);
        match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => {
                Pattern::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) }
            }
            None => Pattern::Key { prefix, suffix: rest, field: None },
        }
    }
}

struct Options<'a> {
    by: Pattern<'a>,
    /// False after a `BY` without `*`.
    is_sorted: bool,
    is_alphabetical: bool,
    from: End,
    offset: usize,
    count: usize,
    gets: Vec<Pattern<'a>>,
    /// The position of the argument after the last `STORE`.
    destination: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(args: Arguments<'a>, may_store: bool) -> Checked<Options<'a>> {
        let mut options = Options {
            by: Pattern::Element,
            is_sorted: true,
            is_alphabetical: false,
            from: End::Front,
            offset: 0,
            count: usize::MAX,
            gets: Vec::new(),
            destination: None,
        };
        let mut words = args.from(args.len().min(2));
        while let Some(word) = words.next() {
            if let Ok(from) = End::parse(word, ["ASC", "DESC"]) {
                options.from = from;
            } else if is(word, "ALPHA") {
                options.is_alphabetical = true;
            } else if is(word, "LIMIT") {
                let (offset, count) = parse_limit(&mut words)?;
                options.offset = usize::try_from(offset.max(0)).unwrap_or(usize::MAX);
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else {
                let pattern = Pattern::parse(words.next().ok_or(CommandError::Syntax)?);
                if is(word, "BY") {
                    options.by = pattern;
                    options.is_sorted &= matches!(pattern, Pattern::Key { .. });
                } else if is(word, "GET") {
                    options.gets.push(pattern);
                } else if may_store && is(word, "STORE") {
                    options.destination = Some(args.len() - words.len() - 1);
                } else {
                    return Err(CommandError::Syntax);
                }
            }
        }
        Ok(options)
    }
}

/// One execution of `SORT`.
struct Sorter<'k> {
    keys: &'k dyn Keyspace,
    budget: Budget,
    /// A buffer for the key that a pattern names.
    key: Vec<u8>,
}

impl<'k> Sorter<'k> {
    /// Returns the values of the reply, or of the list to store.
    fn run(
        key: &[u8],
        options: &Options<'_>,
        keys: &'k dyn Keyspace,
        reply: &mut Reply<'_>,
    ) -> Checked<Vec<Option<&'k [u8]>>> {
        let Some(source) = find(keys, key)? else { return Ok(Vec::new()) };
        let mut sorter = Sorter { keys, budget: Budget::default(), key: Vec::new() };
        let elements = sorter.select(source, options, reply)?;
        let gets = if options.gets.is_empty() { &[Pattern::Element][..] } else { &options.gets };
        sorter.budget.spend(reply, elements.len().saturating_mul(options.gets.len()), 0)?;
        let lookups =
            elements.iter().flat_map(|element| gets.iter().map(move |get| (*get, *element)));
        lookups.map(|(get, element)| sorter.look_up(get, element, reply)).collect()
    }

    /// Returns the elements within `LIMIT`, in order.
    fn select(
        &mut self,
        source: CollectionRef<'k>,
        options: &Options<'_>,
        reply: &mut Reply<'_>,
    ) -> Checked<Vec<&'k [u8]>> {
        let Options { from, offset, count, is_sorted, .. } = *options;
        let ranks = from.window(0..source.len(), offset, count);
        if source.list().is_none() && source.set().is_none() && source.sorted_set().is_none() {
            return Err(CommandError::WrongType);
        }
        if !is_sorted && source.set().is_none() {
            self.budget.spend(reply, ranks.len(), 0)?;
            let list = source.list().unwrap_or_default().range(ranks.clone());
            let members = source.sorted_set().unwrap_or_default().range(ranks);
            return Ok(from.walk(list.chain(members.map(|(member, _)| member))).collect());
        }
        // A set has no order to keep. Redis also sorts it by bytes in scripts and for `STORE`.
        let by = if is_sorted { options.by } else { Pattern::Element };
        let is_alphabetical = options.is_alphabetical || !is_sorted;
        self.budget.spend(reply, source.len(), 0)?;
        let mut weighted = Vec::with_capacity(source.len());
        let is_stable = is_alphabetical && Rules::of(self.keys.cluster_version()).sorts_stably;
        for (at, element) in source.elements().enumerate() {
            let (Element::Item(element) | Element::Member(element) | Element::Scored(element, _)) =
                element
            else {
                return Err(CommandError::WrongType);
            };
            let (number, text) = match self.look_up(by, element, reply)? {
                Some(text) if !is_alphabetical => (weight(text)?, None),
                text => (0.0, text),
            };
            // `DESC` reads the result backwards.
            let place = if is_stable { from.pick(at, source.len() - at) } else { 0 };
            weighted.push((number, (text, place), element));
        }
        weighted.sort_unstable_by(|one, other| {
            one.0.total_cmp(&other.0).then_with(|| (one.1, one.2).cmp(&(other.1, other.2)))
        });
        Ok(from.walk(weighted[ranks].iter()).map(|(_, _, element)| *element).collect())
    }

    /// Returns the value that a pattern selects for an element. A key of another type has none.
    fn look_up(
        &mut self,
        pattern: Pattern<'_>,
        element: &'k [u8],
        reply: &mut Reply<'_>,
    ) -> Checked<Option<&'k [u8]>> {
        let (value, searched) = match pattern {
            Pattern::Element => (Some(element), 0),
            Pattern::Constant => (None, 0),
            Pattern::Key { prefix, suffix, field } => {
                let length = prefix.len() + element.len() + suffix.len();
                let found = (length <= KEY_BYTES_MAX).then(|| {
                    self.key.clear();
                    self.key.extend(prefix.iter().chain(element).chain(suffix));
                    self.keys.find(&self.key)
                });
                let found = found.flatten().filter(|it| it.value.large_document().is_none());
                let value = found.and_then(|found| match (found.value.get(), field) {
                    (Value::Collection(found), Some(field)) => {
                        Some(found.hash()?.get(field)?.value)
                    }
                    (value, None) => value.as_string(),
                    (Value::String(_), Some(_)) => None,
                });
                (value, length + field.map_or(0, <[u8]>::len))
            }
        };
        self.budget.spend(reply, 0, searched + value.map_or(0, <[u8]>::len))?;
        Ok(value)
    }
}

/// Parses a numeric weight. Adding 0 turns -0 into 0, so that the two are equal.
fn weight(text: &[u8]) -> Checked<f64> {
    let error = CommandError::Words("ERR One or more scores can't be converted into double");
    score::parse_weight(text).map(|number| number + 0.0).ok_or(error)
}

fn put_values(reply: &mut Reply<'_>, values: &[Option<&[u8]>]) -> Checked {
    reply.array(values.len());
    for value in values {
        match value {
            Some(value) => put_element(reply, value)?,
            None if reply.capacity_left() == 0 => return Err(CommandError::ReplyTooLarge),
            None => reply.null(),
        }
    }
    Ok(())
}

fn sort_ro(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let values = Sorter::run(args.get(1), &Options::parse(args, false)?, keys, reply)?;
    put_values(reply, &values)
}

fn sort(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let options = Options::parse(args, true)?;
    let values = Sorter::run(args.get(1), &options, keys, reply)?;
    let Some(destination) = options.destination.map(|at| args.get(at)) else {
        return put_values(reply, &values);
    };
    // Only keys at fixed positions have been checked.
    check_key(destination, &Limits::MAX).map_err(CommandError::OverLimit)?;
    check_elements(keys, values.iter().flatten().copied())?;
    let mut list = Collection::new(kvorum_collections::Kind::List);
    for (rank, value) in values.into_iter().enumerate() {
        list.list_mut().insert(rank, value.unwrap_or_default());
    }
    reply.unsigned(store(keys, destination, list, "sortstore") as u64);
    Ok(())
}
