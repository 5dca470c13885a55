//! Hashes, and the placeholders and normalization that they share with sets.

use kvorum_test_support::program;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::draw::Command;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::{Hooks, compare_at, compare_with, words};

/// Names that keep a collection packed, and that [`filled`] uses too.
const NAMES: &[&str] = &["1", "2", "x", "y", "", "0", "-7", "01", "127", "600", "n\0\r\n\u{ff}"];

/// Members that keep a set in numeric order.
const INTEGERS: &[&str] =
    &["1", "2", "3", "-7", "0", "10", "600", "9223372036854775807", "-9223372036854775808"];

/// Counts of random elements. None is large and negative, which Redis would try to answer.
const PICKS: &[&str] = &[
    "0",
    "1",
    "2",
    "-1",
    "-5",
    "7",
    "200",
    "-200",
    "4611686018427387903",
    "4611686018427387904",
    "9223372036854775807",
    "-9223372036854775808",
    "x",
];

/// Draws the placeholders of these commands.
pub fn drawn(word: &str, random: &mut SmallRng) -> Option<Vec<u8>> {
    let list = match word {
        "<any-name>" if random.random_ratio(1, 8) => {
            return Some(vec![b'l'; *[64, 64, 65, 65, 64 << 10].choose(random)?]);
        }
        "<name>" | "<any-name>" => NAMES,
        "<set-integer>" => INTEGERS,
        "<picks>" => PICKS,
        "<cursor>" => &["0", "0", "0", "", "-0", "x", "18446744073709551616"],
        _ => return None,
    };
    let most = if random.random_bool(0.6) { 4 } else { list.len() };
    Some(list[..most].choose(random)?.as_bytes().to_vec())
}

/// Returns a command that adds the elements 0 to `len - 1`. `element` spells one, with `#` for its
/// number.
pub fn filled(command: &str, element: &str, len: usize) -> Command {
    let elements = (0..len).flat_map(|number| words(&element.replace('#', &number.to_string())));
    words(command).into_iter().chain(elements).collect()
}

/// Returns commands that give the keys `a` and `b` one of these sizes each, and that sometimes make
/// `c` a string.
pub fn two_keys(
    command: &str,
    element: &str,
    lens: &[usize],
    random: &mut SmallRng,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for key in ["a", "b"] {
        let len = *lens.choose(random).unwrap();
        commands.push(filled(&format!("{command} {key}"), element, len));
    }
    commands.extend(random.random_bool(0.3).then(|| words("SET c 1")));
    commands
}

/// Splits an aggregate reply into its header and its encoded elements.
pub fn split(reply: &[u8]) -> Option<(&[u8], Vec<&[u8]>)> {
    let end = reply.iter().position(|byte| *byte == b'\n')? + 1;
    let ((header, mut rest), mut elements) = (reply.split_at(end), Vec::new());
    while !rest.is_empty() {
        let (element, after) = rest.split_at(rest.len() - read_reply(rest)?.1.len());
        elements.push(element);
        rest = after;
    }
    b"*~%".contains(&reply[0]).then_some((header, elements))
}

/// Sorts the elements of an aggregate reply in groups of `width`.
fn sorted(reply: &[u8], width: usize) -> Option<Vec<u8>> {
    let (header, elements) = split(reply)?;
    let mut groups: Vec<_> = elements.chunks(width).map(<[&[u8]]>::concat).collect();
    groups.sort_unstable();
    Some([header, &groups.concat()].concat())
}

/// Sorts the page of a scan that is complete. The size of other pages is undefined.
fn sorted_page(reply: &[u8], width: usize) -> Option<Vec<u8>> {
    let (_, elements) = split(reply)?;
    Some([elements[0], &sorted(elements[1], width)?].concat())
}

/// Replaces each string and score of a reply with its type marker.
fn shape(reply: &[u8]) -> Vec<u8> {
    match (split(reply), read_reply(reply)) {
        (Some((header, elements)), _) => {
            header.iter().copied().chain(elements.into_iter().flat_map(shape)).collect()
        }
        (_, Some((Value::Bulk(_) | Value::Double(_), _))) => reply[..1].to_vec(),
        _ => reply.to_vec(),
    }
}

/// Sorts the replies that have no defined order, and reduces random ones to their shape.
pub fn unordered(command: &[Vec<u8>], reply: Vec<u8>) -> Vec<u8> {
    let normalized = match &command[0].to_ascii_uppercase()[..] {
        b"HGETALL" => sorted(&reply, 2),
        b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF" => sorted(&reply, 1),
        b"HSCAN" | b"ZSCAN" => sorted_page(&reply, 2),
        b"SSCAN" => sorted_page(&reply, 1),
        b"HRANDFIELD" | b"SRANDMEMBER" | b"ZRANDMEMBER" | b"SPOP" => Some(shape(&reply)),
        _ => None,
    };
    normalized.unwrap_or(reply)
}

/// Small hashes keep insertion order, so their replies are compared exactly.
#[test]
fn small_hashes() {
    let patterns = [
        "HSET <key> <name> <value> [<name> <value>]*",
        "HMSET <key> <name> <value> [<name> <value>]*",
        "HSETNX <key> <name> <value>",
        "HGET <key> <name>",
        "HMGET <key> <name> [<name>]*",
        "HDEL <key> <name> [<name>]*",
        "HEXISTS <key> <name>",
        "HSTRLEN <key> <name>",
        "HLEN <key>",
        "HGETALL <key>",
        "HKEYS <key>",
        "HVALS <key>",
        "HINCRBY <key> <name> <integer>",
        "HSCAN <key> <cursor> [MATCH <pattern>|MATCH 1*|COUNT <integer>|TYPE hash]*",
        "EXPIRE <key> 1000",
        "TTL <key>",
    ];
    let set_up = |random: &mut _| two_keys("HSET", "# v#", &[0, 1, 2, 3, 10, 200], random);
    compare_with("small hashes", &patterns, Hooks { set_up, ..Hooks::NONE });
}

#[test]
fn hash_counters() {
    let patterns = [
        "HSET a <name> <integer> <name> <float>",
        "HINCRBY <key> <name> <integer>",
        "HINCRBYFLOAT <key> <name> <float>",
        "HINCRBYFLOAT a <name> <float>",
        "HMGET <key> 1 2 x y",
        "EXISTS <key>",
    ];
    let set_up = |random: &mut _| two_keys("HSET", "# #", &[0, 3], random);
    compare_with("hash counters", &patterns, Hooks { set_up, ..Hooks::NONE });
}

mod slow {
    use super::*;

    #[test]
    fn large_hashes() {
        let patterns = [
            "HSET <key> <any-name> <any-name> [<any-name> <value>]*",
            "HSETNX <key> <any-name> <any-name>",
            "HMGET <key> <any-name> [<any-name>]*",
            "HDEL <key> <any-name> [<any-name>]*",
            "HSTRLEN <key> <any-name>",
            "HINCRBY <key> <any-name> <small>",
            "HLEN <key>",
            "HGETALL <key>",
            "HKEYS <key>",
            "HVALS <key>",
            "HSCAN <key> 0 COUNT 10000 MATCH 1*",
            "HRANDFIELD <key> [<picks>|<picks> WITHVALUES]",
        ];
        let set_up = |random: &mut _| {
            two_keys("HSET", "# v#", &[0, 1, 1, 2, 2, 3, 3, 10, 511, 512, 513], random)
        };
        compare_with("large hashes", &patterns, Hooks { set_up, normalize: unordered });
    }

    /// Needs Redis 8. Without it, only the recorded replies in `redis8.txt` cover these commands.
    #[test]
    fn field_expiry() {
        let Some(program) = program("redis8", "redis-server") else { return };
        let patterns = [
            "HSET <key> <any-name> <value>",
            "HINCRBY <key> <name> 1",
            "HEXPIRE <key> <seconds> [NX|XX|GT|LT]* FIELDS 2 <name> <name>",
            "HPEXPIRE <key> <milliseconds> FIELDS 1 <name> [NX|XX]",
            "HEXPIREAT <key> <at> [NX|XX|GT|LT] FIELDS <small> <name> [<name>]*",
            "HPEXPIREAT <key> <at-ms> [NX|XX|GT|LT] FIELDS 3 <name> <name> <name>",
            "HTTL <key> FIELDS 4 1 2 x y",
            "HPTTL <key> FIELDS <small> <name> [<name>]",
            "HEXPIRETIME <key> FIELDS 4 1 2 x y",
            "HPEXPIRETIME <key> FIELDS 4 1 2 x y",
            "HPERSIST <key> FIELDS 2 <name> <name>",
            "HGETDEL <key> FIELDS 2 <name> <name>",
            "HGETEX <key> [EX <seconds>|PXAT <at-ms>|PERSIST] FIELDS 2 <name> <name> [PERSIST]",
            "HGETEX <key> [PX <milliseconds>|EXAT <at>|PERSIST|FIELDS <small> <name>]*",
            "HSETEX <key> [FNX|FXX] [EX <seconds>|PXAT <at-ms>|KEEPTTL] FIELDS 2 <name> 1 <name> 2",
            "HSETEX <key> [FNX|FXX|PX <milliseconds>|KEEPTTL]* FIELDS <small> <name> <value>",
            "HSCAN <key> 0 COUNT 10000 NOVALUES MATCH x",
            "HLEN <key>",
        ];
        let set_up = |random: &mut _| two_keys("HSET", "# #", &[0, 2, 3, 513], random);
        compare_at(
            Redis::start_program(&program),
            "field expiry",
            &patterns,
            Hooks { set_up, ..Hooks::NONE },
        );
    }
}
