//! Streams. Redis 7.0 is the reference for entries. Redis 8 is the reference for consumer groups,
//! whose consumers and counters it has changed, and for the newer commands and options.

mod direct;
mod recent;

use kvorum_test_support::program;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::draw::Command;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::{Hooks, compare_at, compare_with, words};

const ODD_IDS: &[&str] = &[
    "0",
    "0-0",
    "0-1",
    "-",
    "+",
    "$",
    "",
    "3-",
    "-3",
    "3-1-1",
    "03-01",
    "+3-+1",
    " 3",
    "3 ",
    "3-*",
    "0-*",
    "(",
    "(-",
    "(0-0",
    "3-18446744073709551615",
    "18446744073709551615-18446744073709551614",
    "18446744073709551615-18446744073709551615",
    "(18446744073709551615-18446744073709551615",
    "18446744073709551616",
];

pub fn drawn(word: &str, random: &mut SmallRng) -> Option<Vec<u8>> {
    let is_odd = random.random_ratio(1, 10);
    let mut pick = |list: &[&str]| (*list.choose(random).unwrap()).to_owned();
    let text = match word {
        "<stream>" if is_odd => pick(&["none", "string", "t", "t"]),
        "<stream>" => "s".into(),
        "<group>" => pick(if is_odd { &["none", ""] } else { &["g", "g", "h"] }),
        "<consumer>" => pick(&["c", "c", "d", ""]),
        "<id>" | "<new-id>" | "<bound>" | "<far-id>" if is_odd => pick(ODD_IDS),
        "<id>" => pick(&["1", "2", "3", "4", "5", "6", "7"]) + &pick(&["", "-0", "", "-1"]),
        "<new-id>" => pick(&["6", "7", "8", "9", "200"]) + &pick(&["", "-*", "-*", "-1"]),
        "<bound>" => pick(&["", "("]) + &pick(&["1", "2-0", "3-1", "5", "6-0", "9"]),
        "<far-id>" => random.random_range(0..340).to_string(),
        "<length>" => pick(&["0", "1", "50", "99", "100", "101", "150", "200", "250"]),
        "<operator>" => pick(&["~", "~", "="]),
        "<references>" => pick(&["KEEPREF", "DELREF", "ACKED", "ACKED"]),
        // An idle time is either about 0 or far above this minimum.
        "<idle-min>" => pick(&["0", "0", "-1", "100000000"]),
        "<idle>" => pick(&["0", "-5", "200000000", "9223372036854775807"]),
        _ => return None,
    };
    Some(text.into())
}

/// Returns whether a mistake has given `command` a minimum idle time that can pass during the test.
pub fn depends_on_timing(command: &Command) -> bool {
    let is_short = |word: &[u8]| {
        str::from_utf8(word).is_ok_and(|it| it.parse::<u32>().is_ok_and(|it| it < 100_000_000))
    };
    if command.windows(2).any(|pair| pair[0].eq_ignore_ascii_case(b"CLAIM") && is_short(&pair[1])) {
        return true;
    }
    let has_minimum = match command[0].to_ascii_uppercase().as_slice() {
        b"XCLAIM" | b"XAUTOCLAIM" => true,
        b"XPENDING" => command.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"IDLE")),
        _ => false,
    };
    let minimum = command.get(4).and_then(|word| str::from_utf8(word).ok()?.parse::<u64>().ok());
    has_minimum && matches!(minimum, Some(1..100_000_000))
}

/// Fills `s` with the ids from 1 to one of `lens`, and `t` with two entries.
fn filled(lens: &[u32], random: &mut SmallRng) -> Vec<Command> {
    let entries = (1..=*lens.choose(random).unwrap()).map(|id| format!("XADD s {id} f {id}"));
    let others = ["SET string 1", "XADD t 1 a b", "XADD t 2 c d"].map(String::from);
    entries.chain(others).map(|command| words(&command)).collect()
}

/// Like `filled`, with two groups that have read some entries and acknowledged a few.
fn with_groups(lens: &[u32], random: &mut SmallRng) -> Vec<Command> {
    let mut commands = filled(lens, random);
    commands.push(words("XGROUP CREATE t g 0"));
    let len = lens[lens.len() - 1];
    for (group, option) in [("g", ""), ("h", *["", " NOACK"].choose(random).unwrap())] {
        let count = random.random_range(1..=len);
        commands.extend([
            words(&format!("XGROUP CREATE s {group} 0 MKSTREAM")),
            words(&format!("XREADGROUP GROUP {group} c COUNT {count}{option} STREAMS s >")),
        ]);
        let ids = (1..=len).filter(|_| random.random_ratio(1, 2)).map(|id| format!(" {id}"));
        commands.push(words(&format!("XACK s {group} 0{}", ids.collect::<String>())));
    }
    commands
}

/// The fields of `XINFO` that describe one server's own structures, or that kvorum can omit.
const OWN_FIELDS: [&str; 5] = ["radix-tree-", "idmp-", "pids-", "iids-", "nacked-"];

/// Reduces times to their magnitude and idle times to about days, and drops `OWN_FIELDS`.
fn rounded(value: Value) -> Value {
    let is_own = |name: &[u8]| OWN_FIELDS.iter().any(|own| name.starts_with(own.as_bytes()));
    match value {
        Value::Integer(number @ 100_000_000..) => Value::Integer(number.ilog10().into()),
        Value::Map(fields) => {
            let fields = fields.into_iter().flat_map(|(name, value)| [name, value]);
            Value::Set(vec![rounded(Value::Array(fields.collect()))])
        }
        Value::Array(items) => {
            let (mut items, mut kept) = (items.into_iter(), Vec::new());
            while let Some(item) = items.next() {
                match item {
                    Value::Bulk(name) if is_own(&name) => drop(items.next()),
                    Value::Bulk(name) if name == b"idle" || name == b"inactive" => {
                        kept.extend(items.next().map(rounded_idle));
                    }
                    // `XSETID` can make the lag in Redis negative.
                    Value::Integer(..0) if kept.last() == Some(&Value::Bulk("lag".into())) => {
                        kept.push(Value::Integer(0));
                    }
                    item => kept.push(rounded(item)),
                }
            }
            Value::Array(kept)
        }
        other => other,
    }
}

fn rounded_idle(value: Value) -> Value {
    match value {
        Value::Integer(idle @ 0..) => Value::Integer(idle / 100_000_000),
        other => other,
    }
}

fn normalize(command: &[Vec<u8>], reply: Vec<u8>) -> Vec<u8> {
    let mut value = read_reply(&reply).unwrap().0;
    match (command[0].to_ascii_uppercase().as_slice(), &mut value) {
        // The remedy that this error names has grown with the releases of Redis.
        (_, Value::Error(text)) if text.starts_with("ERR Unbalanced") => text.truncate(14),
        // A mistyped key has no entry in the future, so its id has each server's time.
        (b"XADD", Value::Bulk(id)) if id.len() == 15 && id.starts_with(b"1") => id.truncate(1),
        (b"XINFO" | b"XREADGROUP", _) => value = rounded(value),
        (b"XPENDING", Value::Array(rows)) if command.len() > 3 => {
            for row in rows {
                let Value::Array(row) = row else { continue };
                row[2] = rounded_idle(std::mem::replace(&mut row[2], Value::Null));
            }
        }
        _ => return reply,
    }
    shown(&value).into()
}

/// Returns a reply on one line.
fn shown(value: &Value) -> String {
    let list = |items: &[Value]| items.iter().map(shown).collect::<Vec<_>>().join(" ");
    match value {
        Value::Simple(text) | Value::Error(text) => text.clone(),
        Value::Bulk(bytes) => format!("'{}'", bytes.escape_ascii()),
        Value::Integer(number) => number.to_string(),
        Value::Array(items) => format!("[{}]", list(items)),
        Value::Set(items) => format!("{{{}}}", list(items)),
        other => format!("{other:?}"),
    }
}

fn compare_with_redis_8(
    family: &str,
    patterns: &[&str],
    set_up: fn(&mut SmallRng) -> Vec<Command>,
) {
    if let Some(program) = program("redis8", "redis-server") {
        compare_at(Redis::start_program(&program), family, patterns, Hooks { set_up, normalize });
    }
}

#[test]
fn entries() {
    let patterns = [
        "XADD <stream> [NOMKSTREAM] <new-id> <value> <value> [<value> <integer>]*",
        "XADD <stream> [MAXLEN <small>|MINID <id>|MAXLEN <operator> 2|LIMIT <small>]* <new-id> f 1",
        "XADD future * f <value>",
        "XTRIM <stream> [MAXLEN <integer>|MINID <operator> <id>|MAXLEN ~ 0|LIMIT <small>]*",
        "XRANGE <stream> <bound> <bound> [COUNT <integer>]*",
        "XREVRANGE <stream> <bound> <bound> [COUNT <small>]",
        "XRANGE <stream> - +",
        "XREVRANGE <stream> + -",
        "XREAD [COUNT <integer>|NOACK|GROUP g c] STREAMS <stream> t <small> 1",
        "XLEN <stream>",
        "XDEL <stream> <id> [<id>]*",
        "XINFO STREAM <stream> [FULL|FULL COUNT <small>]",
        "TYPE <stream>",
        "COPY <stream> <stream> REPLACE",
    ];
    let set_up = |random: &mut _| {
        [filled(&[0, 1, 5, 6], random), vec![words("XADD future 9000000000000 f v")]].concat()
    };
    compare_with("stream entries", &patterns, Hooks { set_up, normalize });
}

mod slow {
    use super::*;

    #[test]
    fn releases() {
        let patterns = [
            "XNACK <stream> <group> SILENT IDS 2 <id> <id> [FORCE|RETRYCOUNT <small>]*",
            "XNACK <stream> <group> FAIL [FORCE] IDS <small> <id> [<id>]*",
            "XNACK <stream> <group> [FATAL|FAIL] IDS 1 <id> [FORCE|RETRYCOUNT|IDS 1 <id>]",
            "XPENDING <stream> <group>",
            "XPENDING <stream> <group> [IDLE <idle-min>] - + 10 [<consumer>]",
            "XCLAIM <stream> <group> <consumer> <idle-min> <id> [<id>]* [JUSTID]",
            "XAUTOCLAIM <stream> <group> <consumer> <idle-min> 0 [COUNT 1]",
            "XREADGROUP GROUP <group> <consumer> STREAMS s [>|0]",
            "XGROUP DELCONSUMER <stream> <group> <consumer>",
            "XGROUP DESTROY <stream> <group>",
            "XACK <stream> <group> <id>",
            "XDELEX <stream> <references> IDS 1 <id>",
            "XINFO STREAM <stream> FULL",
            "XINFO GROUPS <stream>",
        ];
        compare_with_redis_8("releases", &patterns, |random| with_groups(&[5, 6], random));
    }

    #[test]
    fn groups() {
        let patterns = [
            "XADD <stream> <new-id> f <value>",
            "XDEL <stream> <id> [<id>]",
            "XTRIM <stream> MAXLEN <small>",
            "XSETID <stream> <new-id> [ENTRIESADDED <small>|MAXDELETEDID <id>]*",
            "XREAD [COUNT <small>] STREAMS <stream> <stream> <id> [+|$|>]",
            "XGROUP CREATE <stream> <group> [<id>|$] [MKSTREAM|ENTRIESREAD <small>]*",
            "XGROUP SETID <stream> <group> <id> [ENTRIESREAD <small>]",
            "XGROUP DESTROY <stream> <group>",
            "XGROUP CREATECONSUMER <stream> <group> <consumer>",
            "XGROUP DELCONSUMER <stream> <group> <consumer>",
            "XREADGROUP GROUP <group> <consumer> [COUNT <small>|NOACK]* STREAMS <stream> >",
            "XREADGROUP GROUP <group> <consumer> COUNT 1 STREAMS <stream> <stream> > [>|0|<id>]",
            "XREADGROUP [COUNT 2] GROUP <group> <consumer> STREAMS <stream> <id>",
            "XACK <stream> <group> <id> [<id>]*",
            "XPENDING <stream> <group>",
            "XPENDING <stream> <group> [IDLE <idle-min>] <bound> + <small> [<consumer>]",
            "XCLAIM <stream> <group> <consumer> <idle-min> <id> [<id>]* [IDLE \
             <idle>|FORCE|JUSTID]*",
            "XCLAIM <stream> <group> d 0 <id> <id> [TIME 5|RETRYCOUNT <small>|LASTID <id>|FORCE]*",
            "XAUTOCLAIM <stream> <group> <consumer> <idle-min> <bound> [COUNT <integer>|JUSTID]*",
            "XINFO STREAM <stream> FULL [COUNT <small>]",
            "XINFO STREAM s FULL",
            "XINFO GROUPS <stream>",
            "XINFO CONSUMERS <stream> <group>",
        ];
        compare_with_redis_8("consumer groups", &patterns, |random| {
            with_groups(&[0, 3, 6], random)
        });
    }

    #[test]
    fn references() {
        let patterns = [
            "XDELEX <stream> [<references>] IDS 2 <id> <id>",
            "XDELEX <stream> [<references>|IDS 1 <id>|IDS <small> <id>]* IDS 1 <id> [<references>]",
            "XACKDEL <stream> <group> [<references>] IDS 3 <id> <id> <id>",
            "XACKDEL <stream> <group> [<references>]* IDS <small> <id> [<references>]",
            "XTRIM <stream> [<references>] MAXLEN <operator> <small> [<references>]",
            "XTRIM <stream> MINID <operator> <id> <references>",
            "XADD <stream> <references> [MAXLEN <small>|MINID <id>] <new-id> f v",
            "XREADGROUP GROUP <group> c STREAMS s >",
            "XGROUP SETID s <group> <id>",
            "XGROUP DESTROY s <group>",
            "XINFO STREAM s FULL",
            "XINFO STREAM s FULL",
        ];
        compare_with_redis_8("stream references", &patterns, |random| with_groups(&[3, 6], random));
    }

    /// Streams of several blocks, whose boundaries approximate trimming reveals.
    #[test]
    fn long_streams() {
        let patterns = [
            "XTRIM s MAXLEN <operator> <length> [LIMIT <length>] [<references>]",
            "XTRIM s MINID <operator> <far-id> [LIMIT <length>] [<references>]",
            "XADD s MAXLEN ~ <length> [<references>] 400-* f v",
            "XDEL s <far-id> 100 101",
            "XRANGE s <far-id> + COUNT 3",
            "XREVRANGE s <far-id> - COUNT 3",
            "XAUTOCLAIM s g d <idle-min> <far-id> COUNT 2",
            "XINFO STREAM s FULL COUNT 2",
        ];
        let set_up = |random: &mut SmallRng| with_groups(&[100, 201], random);
        compare_with_redis_8("long streams", &patterns, set_up);
    }
}
