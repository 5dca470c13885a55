//! `ARGREP`, which searches the values of an array.

use kvorum_protocol::resp::{Arguments, Reply};
use regex_automata::meta::Regex;

use super::read::{limit, put_pair};
use super::{between, index, put_index};
use crate::command_error::Checked;
use crate::command_error::CommandError::{ReplyTooLarge, Syntax, Words};
use crate::data::budget::Budget;
use crate::data::collection::{array, charge};
use crate::data::regex::{CACHE_BYTES, Compiler};
use crate::glob;
use crate::keyspace::Keyspace;

/// The limit of Redis.
const PREDICATES_MAX: usize = 250;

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
        let (cache_bytes, ignores_case) = (CACHE_BYTES / predicates.len(), search.ignores_case);
        let mut compiler = Compiler { ignores_case, weight: 0 };
        for (name, text) in predicates {
            let (test, work) = match &*name {
                b"EXACT" => (Test::Exact(text), 1),
                b"MATCH" if search.ignores_case => (Test::Contains(text.to_ascii_lowercase()), 1),
                b"MATCH" => (Test::Contains(text.to_vec()), 1),
                b"GLOB" => (Test::Glob(text), text.len().max(1)),
                _ => {
                    let compiled =
                        compiler.compile(text, cache_bytes, &mut |work| charge(reply, 0, work));
                    let (regex, weight) =
                        compiled?.ok_or(Words("ERR invalid regular expression"))?;
                    (Test::Regex(regex), weight)
                }
            };
            search.tests.push(test);
            search.work += work;
        }
        Ok(search)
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
