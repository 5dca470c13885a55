//! Generates commands from patterns such as `SET <key> <value> [NX|XX] [EX <seconds>|KEEPTTL]*`.
//! `<>` picks from a list, `[]` picks at most one alternative, and `[]*` picks up to three.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use crate::{arrays, geo, hashes, lists, streams};

pub type Command = Vec<Vec<u8>>;

const KEYS: &[&str] = &["a", "b", "c", "", "k\0\u{ff}"];

const VALUES: &[&str] = &[
    "",
    "0",
    "1",
    "10",
    "-5",
    "hello",
    "hello world",
    "9223372036854775807",
    "9223372036854775806",
    "-9223372036854775808",
    "9223372036854775808",
    "01",
    "+1",
    " 1",
    "1 ",
    "1.5",
    "3.0e3",
    "-0.5",
    "\0\u{1}\u{2}",
    "foobar",
    "OHMYTEXT",
    "MYNEWTEXT",
    "\u{7ff}\u{fff}",
    "inf",
];

const INTEGERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "2",
    "3",
    "-3",
    "5",
    "7",
    "8",
    "10",
    "100",
    "-100",
    "9223372036854775807",
    "-9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "x",
    "",
    "1.0",
    "01",
    "-0",
    "+1",
];

/// Without the lowest ones, for which OVERFLOW SAT of Redis takes the highest number that fits.
const AMOUNTS: &[&str] = &[
    "0",
    "1",
    "-1",
    "127",
    "255",
    "256",
    "-128",
    "-129",
    "100000",
    "9223372036854775807",
    "-4611686018427387904",
    "x",
    "",
];

const SMALL: &[&str] = &["0", "1", "-1", "2", "-2", "3", "-3", "4", "5", "-5", "8", "16", "100"];

/// Nothing that ends while a sequence runs.
const SECONDS: &[&str] = &[
    "100",
    "1000",
    "5000",
    "100000",
    "0",
    "-1",
    "9223372036854775807",
    "9223372036854775",
    "9223370000000000",
    "-9223372036854775808",
    "-9223372036854775",
    "x",
    "1.5",
    "",
];

const MILLISECONDS: &[&str] = &[
    "100000",
    "1000000",
    "500500",
    "0",
    "-1",
    "9223372036854775807",
    "9223370000000000000",
    "-9223372036854775808",
    "x",
    "",
];

/// Since 1970.
const AT_SECONDS: &[&str] = &[
    "4000000000",
    "5000000000",
    "1",
    "0",
    "-1",
    "1000000000",
    "9223372036854775807",
    "9223372036854775",
    "x",
];

const AT_MILLISECONDS: &[&str] = &[
    "4000000000000",
    "5000000000499",
    "5000000000500",
    "1",
    "0",
    "-1",
    "1000000000000",
    "9223372036854775807",
    "x",
];

const FLOATS: &[&str] = &[
    "0.1",
    "0.2",
    "1",
    "-1",
    "1.5",
    "3.0e3",
    "200",
    "1e17",
    "1e-17",
    "1e-18",
    "5e-18",
    "-0.1",
    "1234567890.123456789",
    "1e4932",
    "-1e4932",
    "1e4000",
    "1e5000",
    "1e-4950",
    "1e-5000",
    "0x10",
    "0x1.8p1",
    "inf",
    "-inf",
    "infinity",
    "nan",
    "nan(1)",
    "+1",
    ".5",
    "5.",
    ".",
    "e5",
    "1e",
    "1e+",
    "",
    " 1",
    "1 ",
    "1,5",
    "0",
    "-0",
    "99999999999999999999",
    "18446744073709551616",
    "0.000000000000000005",
    "0.000000000000000015",
    "123456789012345678",
    "0.3333333333333333333",
    "9007199254740993",
    "3.14159265358979323846",
    "1e19",
    "18446744073709551615.5",
    "0x",
    "0x.8",
    "0x1p-70",
    "1e0000000000000000001",
];

const BITS: &[&str] = &[
    "0",
    "1",
    "2",
    "7",
    "8",
    "9",
    "15",
    "16",
    "100",
    "-1",
    "x",
    "4294967296",
    "9223372036854775807",
    "",
    "1.0",
];

const TYPES: &[&str] = &[
    "u8", "i8", "u1", "i1", "u4", "i5", "u16", "i32", "u63", "i64", "i63", "u64", "i65", "u0",
    "i0", "8", "u", "x8", "u08", "u8x", "",
];

const OFFSETS: &[&str] = &[
    "0",
    "1",
    "7",
    "8",
    "13",
    "#0",
    "#1",
    "#3",
    "-1",
    "x",
    "#",
    "#-1",
    "",
    "9223372036854775807",
    "#9223372036854775807",
];

/// Without `**`: it matches an empty name here, as `*` does, but not in Redis.
const PATTERNS: &[&str] =
    &["*", "?", "a", "[ab]", "[^a]", "[a-b]", "[", "\\a", "\\", "?**", "", "a*", "[a", "[^]", "A"];

const DATABASES: &[&str] = &["0", "1", "2", "15", "16", "-1", "x", "", "99999999999"];

/// Where a word is not expected.
const STRAY: &[&str] = &["", "0", "x", "NX", "GET", "-1", "EX", "KEEPTTL", "BYTE", "10", "a"];

/// One of the patterns, filled in; now and then with a mistake.
pub fn command(patterns: &[&str], random: &mut SmallRng) -> Command {
    let mut words = Vec::new();
    fill(patterns.choose(random).expect("a family has patterns"), random, &mut words);
    if random.random_ratio(1, 12) {
        err(&mut words, random);
    }
    if streams::depends_on_timing(&words) { command(patterns, random) } else { words }
}

fn fill(pattern: &str, random: &mut SmallRng, words: &mut Command) {
    let mut rest = pattern.trim_start();
    while !rest.is_empty() {
        if let Some(behind) = rest.strip_prefix('[') {
            let (inner, behind) = behind.split_once(']').expect("a bracket is closed");
            let alternatives: Vec<&str> = inner.split('|').collect();
            let most = if behind.starts_with('*') { 3 } else { 1 };
            for _ in 0..random.random_range(0..=most) {
                fill(alternatives.choose(random).expect("there is one"), random, words);
            }
            rest = behind.trim_start_matches('*').trim_start();
            continue;
        }
        let (word, behind) = rest.split_once(' ').unwrap_or((rest, ""));
        words.push(drawn(word, random));
        rest = behind.trim_start();
    }
}

fn drawn(word: &str, random: &mut SmallRng) -> Vec<u8> {
    let list = match word {
        "<key>" => KEYS,
        "<value>" => VALUES,
        "<integer>" => INTEGERS,
        "<amount>" => AMOUNTS,
        "<small>" => SMALL,
        "<seconds>" => SECONDS,
        "<milliseconds>" => MILLISECONDS,
        "<at>" => AT_SECONDS,
        "<at-ms>" => AT_MILLISECONDS,
        "<float>" => FLOATS,
        "<bit>" => BITS,
        "<type>" => TYPES,
        "<offset>" => OFFSETS,
        "<pattern>" => PATTERNS,
        "<database>" => DATABASES,
        "<word>" => STRAY,
        word => {
            if word.starts_with('<') {
                let families =
                    [hashes::drawn, lists::drawn, streams::drawn, geo::drawn, arrays::drawn];
                let drawn = families.iter().find_map(|drawn| drawn(word, random));
                return drawn.unwrap_or_else(|| panic!("nothing is drawn for {word}"));
            }
            let is_lower = random.random_ratio(1, 8);
            return if is_lower { word.to_ascii_lowercase() } else { word.to_owned() }.into();
        }
    };
    // The first ones are what people mean; the others are there to go wrong.
    let most = if random.random_bool(0.6) { list.len().min(4) } else { list.len() };
    list[random.random_range(0..most)].as_bytes().to_vec()
}

/// A word too many, one too few, or a wrong one.
fn err(words: &mut Command, random: &mut SmallRng) {
    let at = random.random_range(0..words.len());
    match random.next_u32() % 4 {
        0 if words.len() > 1 => drop(words.pop()),
        1 if at > 0 => drop(words.remove(at)),
        2 => words.push(drawn("<word>", random)),
        _ if at > 0 => words[at] = drawn("<word>", random),
        _ => words.push(drawn("<value>", random)),
    }
}
