//! `ARGREP`, which searches the values of an array.

use kvorum_protocol::resp::{Arguments, Reply};
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::read::{limit, put_pair};
use super::{between, index, put_index};
use crate::command_error::Checked;
use crate::command_error::CommandError::{ReplyTooLarge, Syntax, Words};
use crate::data::budget::Budget;
use crate::data::collection::{array, charge};
use crate::glob;
use crate::keyspace::Keyspace;

/// The limits of Redis.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;

/// The highest [`weight`] of all regular expressions in a command. The library's own limits count
/// bytes of memory, which could differ between the nodes that run a script.
const REGEX_WEIGHT_MAX: usize = 1 << 14;

/// The weight of a range of characters beyond ASCII, which becomes many sequences of bytes.
const UNICODE_RANGE_WEIGHT: usize = 64;

/// The memory in which the regular expressions of a command cache their states.
const CACHE_BYTES: usize = 8 << 20;

/// The work of compiling one unit of weight, in bytes that could be copied in the same time.
const COMPILE_WORK: usize = 4 << 10;

/// Returns the number of parts in an expression whose repetitions are written out.
fn weight(expression: &Hir) -> usize {
    let parts = expression.kind().subs().iter().map(weight).fold(1, usize::saturating_add);
    match expression.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len().max(1),
        HirKind::Class(Class::Unicode(class)) => {
            class.ranges().len().max(1) * if class.is_ascii() { 1 } else { UNICODE_RANGE_WEIGHT }
        }
        HirKind::Repetition(it) => parts.saturating_mul(it.max.unwrap_or(it.min).max(1) as usize),
        _ => parts,
    }
}

enum Test<'a> {
    Exact(&'a [u8]),
    /// The text is in lower case if the search ignores case.
    Contains(Vec<u8>),
    Glob(&'a [u8]),
    Regex(Regex),
}

#[derive(Default)]
struct Search<'a> {
    tests: Vec<Test<'a>>,
    /// The work that the tests can take for each byte of a value.
    work: usize,
    /// The weight of the regular expressions so far.
    weight: usize,
    needs_all: bool,
    ignores_case: bool,
    has_values: bool,
    limit: Option<usize>,
}

impl<'a> Search<'a> {
    fn parse(mut words: impl Iterator<Item = &'a [u8]>, reply: &mut Reply<'_>) -> Checked<Self> {
        let (mut search, mut predicates) = (Search::default(), Vec::new());
        while let Some(word) = words.next() {
            let word = word.to_ascii_uppercase();
            match &*word {
                b"EXACT" | b"MATCH" | b"GLOB" | b"RE" => {
                    predicates.push((word, words.next().ok_or(Syntax)?));
                }
                b"AND" | b"OR" => search.needs_all = word == b"AND",
                b"NOCASE" => search.ignores_case = true,
                b"WITHVALUES" => search.has_values = true,
                b"LIMIT" => search.limit = Some(limit(words.next().ok_or(Syntax)?)?),
                _ => return Err(Syntax),
            }
        }
        match predicates.len() {
            0 => return Err(Syntax),
            1..=PREDICATES_MAX => {}
            _ => return Err(Words("ERR too many predicates, maximum is 250")),
        }
        let cache_bytes = CACHE_BYTES / predicates.len();
        for (name, text) in predicates {
            let (test, work) = match &*name {
                b"EXACT" => (Test::Exact(text), 1),
                b"MATCH" if search.ignores_case => (Test::Contains(text.to_ascii_lowercase()), 1),
                b"MATCH" => (Test::Contains(text.to_vec()), 1),
                b"GLOB" => (Test::Glob(text), text.len().max(1)),
                _ => search.compile(text, cache_bytes, reply)?,
            };
            search.tests.push(test);
            search.work += work;
        }
        Ok(search)
    }

    fn compile(
        &mut self,
        pattern: &[u8],
        cache_bytes: usize,
        reply: &mut Reply<'_>,
    ) -> Checked<(Test<'a>, usize)> {
        const INVALID: &str = "ERR invalid regular expression";
        match pattern.len() {
            0 => return Err(Words("ERR regular expression is empty")),
            1..=REGEX_BYTES_MAX => charge(reply, 0, pattern.len() * COMPILE_WORK)?,
            _ => return Err(Words("ERR regular expression is too long, maximum is 2048 bytes")),
        }
        let escape = |byte: &u8| match byte.is_ascii() {
            true => char::from(*byte).to_string(),
            false => byte.escape_ascii().to_string(),
        };
        let mut parser = ParserBuilder::new();
        parser.unicode(false).utf8(false).dot_matches_new_line(true).nest_limit(64);
        let mut parser = parser.case_insensitive(self.ignores_case).build();
        let pattern: String = pattern.iter().map(escape).collect();
        let expression = parser.parse(&pattern).map_err(|_| Words(INVALID))?;
        let weight = weight(&expression);
        self.weight = self.weight.saturating_add(weight);
        if self.weight > REGEX_WEIGHT_MAX {
            return Err(Words(
                "ERR regular expression is too complex; use fewer repetitions or RE predicates",
            ));
        }
        charge(reply, 0, weight * COMPILE_WORK)?;
        // Each state of a search would have a position for every group.
        let config = Regex::config().which_captures(WhichCaptures::Implicit).utf8_empty(false);
        let config = config.nfa_size_limit(None).hybrid_cache_capacity(cache_bytes);
        let regex = Regex::builder().configure(config).build_from_hir(&expression);
        Ok((Test::Regex(regex.map_err(|_| Words(INVALID))?), weight))
    }

    fn accepts(&self, value: &[u8]) -> bool {
        let passes = |test: &Test<'_>| match (test, self.ignores_case) {
            (Test::Exact(text), false) => value == *text,
            (Test::Exact(text), true) => value.eq_ignore_ascii_case(text),
            (Test::Contains(text), false) => contains(value, text),
            (Test::Contains(text), true) => contains(&value.to_ascii_lowercase(), text),
            // In Redis, not even `*` matches an empty value.
            (Test::Glob(pattern), _) if value.is_empty() => pattern.is_empty(),
            (Test::Glob(pattern), false) => glob::matches(pattern, value),
            (Test::Glob(pattern), true) => glob::matches_ignore_case(pattern, value),
            (Test::Regex(regex), _) => regex.is_match(value),
        };
        if self.needs_all { self.tests.iter().all(passes) } else { self.tests.iter().any(passes) }
    }
}

fn contains(value: &[u8], text: &[u8]) -> bool {
    text.len() <= value.len() && memchr::memmem::find(value, text).is_some()
}

pub(super) fn argrep(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    // `None` stands for the last index.
    let bound = |at| match args.get(at) {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        word => index(word).map(Some),
    };
    let bounds = [bound(2)?, bound(3)?];
    let search = Search::parse(args.from(4), reply)?;
    let array = array(keys, args.get(1))?;
    let [first, last] = bounds.map(|bound| bound.unwrap_or(array.end().saturating_sub(1)));
    let (indexes, from) = between(first, last);
    let (mut budget, mut found) = (Budget::default(), Vec::new());
    for (index, value) in from.walk(array.range(indexes)) {
        if Some(found.len()) == search.limit {
            break;
        }
        budget.spend(reply, 1, (value.len() + 1).saturating_mul(search.work))?;
        found.extend(search.accepts(value).then_some((index, value)));
    }
    reply.array(found.len());
    for (index, value) in found {
        match search.has_values {
            true => put_pair(reply, (index, value))?,
            false if reply.capacity_left() == 0 => return Err(ReplyTooLarge),
            false => put_index(reply, index),
        }
    }
    Ok(())
}
