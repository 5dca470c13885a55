//! Differential tests against a real Redis 7.0. Both receive the same seeded random commands and
//! must return byte-identical replies, in RESP2 and RESP3.
//!
//! The default run takes a few seconds. `BESIDE_REDIS_SEQUENCES` sets the number of sequences per
//! family, and `BESIDE_REDIS_SEED` the first sequence. A failure prints its seed and the shortest
//! sequence that still fails.

mod acl;
mod arrays;
mod cold;
mod documented;
mod draw;
mod dump;
mod geo;
mod hashes;
mod lists;
mod model;
mod modules;
mod newest;
mod node;
mod recent;
mod redis;
#[path = "../resp_support/mod.rs"]
mod resp_support;
mod sets;
mod streams;
mod table;
mod transcripts;
mod types;
mod versions;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use rand::SeedableRng;
use rand::rngs::SmallRng;

use draw::Command;
use node::Node;
use redis::Redis;
use resp_support::{Value, is_answered, read_reply};

/// How many sequences of each family are tried.
const SEQUENCES: u64 = 200;

/// How many commands a sequence has.
const COMMANDS: usize = 16;

/// How many differences are shown.
const DIFFERENCES_MAX: usize = 12;

/// Longer arguments and replies are abbreviated in a failure.
const SHOWN_BYTES_MAX: usize = 400;

/// The differences that are meant: what a reply of Redis begins with, and what kvorum says instead.
/// `RESP.md` has the reasons.
const INTENDED: &[(&str, &str)] = &[
    // OBJECT REFCOUNT of a small number, which Redis shares.
    (":2147483647\r\n", ":1\r\n"),
    // Redis quotes an argument up to its first zero byte.
    ("-ERR unknown command", "-ERR unknown command"),
    ("-ERR unknown subcommand", "-ERR unknown subcommand"),
    ("-ERR unknown argument", "-ERR unknown argument"),
    ("-ERR Unsupported option", "-ERR Unsupported option"),
];

const STRINGS: &[&str] = &[
    "SET <key> <value> [NX|XX|GET|KEEPTTL|EX <seconds>|PX <milliseconds>|EXAT <at>|PXAT <at-ms>]*",
    "SET <key> <value> [NX|XX] [GET] [EX <seconds>|PX <milliseconds>|KEEPTTL]",
    "SET <key> <value>",
    "GET <key>",
    "SETNX <key> <value>",
    "SETEX <key> <seconds> <value>",
    "PSETEX <key> <milliseconds> <value>",
    "GETSET <key> <value>",
    "GETDEL <key>",
    "GETEX <key> [EX <seconds>|PX <milliseconds>|EXAT <at>|PXAT <at-ms>|PERSIST|KEEPTTL]*",
    "GETEX <key> [EX <seconds>|PX <milliseconds>|EXAT <at>|PXAT <at-ms>|PERSIST]",
    "MGET <key> [<key>]*",
    "MSET <key> <value> [<key> <value>]*",
    "MSETNX <key> <value> [<key> <value>]*",
    "STRLEN <key>",
    "APPEND <key> <value>",
    "GETRANGE <key> <small> <small>",
    "GETRANGE <key> <integer> <integer>",
    "SUBSTR <key> <small> <small>",
    "SETRANGE <key> <small> <value>",
    "SETRANGE <key> <integer> <value>",
    "TTL <key>",
];

const COUNTERS: &[&str] = &[
    "SET <key> <value> [EX <seconds>]",
    "SET <key> <integer>",
    "GET <key>",
    "INCR <key>",
    "DECR <key>",
    "INCRBY <key> <integer>",
    "DECRBY <key> <integer>",
    "SET <key> <float>",
    "INCRBYFLOAT <key> <float>",
    "INCRBYFLOAT <key> <float>",
    "INCRBYFLOAT <key> <float>",
    "TTL <key>",
];

const EXPIRY: &[&str] = &[
    "SET <key> <value> [EX <seconds>|PX 1]",
    "SET <key> <value> PXAT <at-ms>",
    "EXPIRE <key> <seconds> [NX|XX|GT|LT]*",
    "PEXPIRE <key> <milliseconds> [NX|XX|GT|LT]*",
    "EXPIREAT <key> <at> [NX|XX|GT|LT]*",
    "PEXPIREAT <key> <at-ms> [NX|XX|GT|LT]*",
    "EXPIRE <key> <seconds> [NX|XX|GT|LT]",
    "PERSIST <key>",
    "TTL <key>",
    "PTTL <key>",
    "EXPIRETIME <key>",
    "PEXPIRETIME <key>",
    "APPEND <key> <value>",
    "GETSET <key> <value>",
    "EXISTS <key> [<key>]*",
    "GET <key>",
];

const KEYS: &[&str] = &[
    "SET <key> <value> [EX <seconds>]",
    "MSET <key> <value> [<key> <value>]*",
    "DEL <key> [<key>]*",
    "UNLINK <key> [<key>]*",
    "EXISTS <key> [<key>]*",
    "TOUCH <key> [<key>]*",
    "TYPE <key>",
    "GET <key>",
    "TTL <key>",
    "COPY <key> <key> [DB <database>|REPLACE]*",
    "RENAME <key> <key>",
    "RENAMENX <key> <key>",
    "MOVE <key> <database>",
    "SWAPDB <database> <database>",
    "SELECT <database>",
    "DBSIZE",
    "FLUSHDB [ASYNC|SYNC]",
    "FLUSHALL [ASYNC|SYNC]",
    "KEYS <pattern>",
    "SCAN 0 COUNT 1000 [MATCH <pattern>|TYPE string|TYPE list]*",
    "SCAN <integer> COUNT <integer>",
    "OBJECT REFCOUNT <key>",
    "OBJECT FREQ <key>",
    "OBJECT NOSUCH <key>",
];

const BITS: &[&str] = &[
    "SET <key> <value>",
    "GET <key>",
    "SETBIT <key> <bit> 1",
    "SETBIT <key> <bit> <integer>",
    "GETBIT <key> <bit>",
    "SETBIT <key> 536870912 1",
    "SETBIT <key> 4294967295 1",
    "BITCOUNT <key>",
    "BITCOUNT <key> <small> <small> [BYTE|BIT]",
    "BITCOUNT <key> <integer> <integer> [BYTE|BIT]",
    "BITPOS <key> 0 [<small>]",
    "BITPOS <key> 1 [<small>]",
    "BITPOS <key> 0 <small> <small> [BYTE|BIT]",
    "BITPOS <key> 1 <small> <small> [BYTE|BIT]",
    "BITPOS <key> <integer> <integer> <integer> [BYTE|BIT]",
    "BITOP AND <key> <key> [<key>]*",
    "BITOP OR <key> <key> [<key>]*",
    "BITOP XOR <key> <key> [<key>]*",
    "BITOP NOT <key> <key> [<key>]",
];

const BITFIELDS: &[&str] = &[
    "SET <key> <value>",
    "GET <key>",
    "BITFIELD <key> GET <type> <offset>",
    "BITFIELD <key> [OVERFLOW SAT|OVERFLOW FAIL|OVERFLOW WRAP] SET <type> <offset> <amount>",
    "BITFIELD <key> [OVERFLOW SAT|OVERFLOW FAIL] INCRBY <type> <offset> <integer>",
    "BITFIELD <key> [GET <type> <offset>|SET u8 <offset> <small>|INCRBY i5 <offset> <small>]*",
    "BITFIELD_RO <key> [GET <type> <offset>]*",
    "BITFIELD_RO <key> [GET u8 #1|SET u8 0 1]*",
];

const SUBSEQUENCES: &[&str] = &[
    "SET <key> <value>",
    "MSET a OHMYTEXT b MYNEWTEXT",
    "APPEND <key> <value>",
    "LCS <key> <key>",
    "LCS <key> <key> [LEN|IDX|MINMATCHLEN <small>|WITHMATCHLEN]*",
    "LCS <key> <key> IDX [MINMATCHLEN <small>|WITHMATCHLEN]*",
];

const TRANSACTIONS: &[&str] = &[
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "DISCARD",
    "WATCH <key> [<key>]",
    "UNWATCH",
    "SET <key> <value> [EX <seconds>|NX]",
    "GET <key>",
    "INCR <key>",
    "MGET <key> [<key>]",
    "DEL <key>",
    "EXPIRE <key> <seconds>",
    "TTL <key>",
    "SELECT <database>",
    "PING [<value>]",
    "ECHO <value>",
    "NOSUCH <value>",
    "GETEX <key> <word>",
];

#[test]
fn strings() {
    compare("strings", STRINGS);
}

#[test]
fn counters() {
    compare("counters", COUNTERS);
}

#[test]
fn expiry() {
    compare("expiry", EXPIRY);
}

#[test]
fn keys() {
    compare("keys", KEYS);
}

#[test]
fn bits() {
    compare("bits", BITS);
}

#[test]
fn bitfields() {
    compare("bitfields", BITFIELDS);
}

#[test]
fn subsequences() {
    compare("subsequences", SUBSEQUENCES);
}

#[test]
fn transactions() {
    compare("transactions", TRANSACTIONS);
}

#[test]
fn deadlines_of_one_duration_are_compared_as_in_redis() {
    let commands = ["SET k v EX 1000", "EXPIRE k 1000 gt", "EXPIRE k 1000 LT"].repeat(100);
    let sequence: Vec<_> = commands.into_iter().map(words).collect();
    if let Some(found) = difference(&mut Redis::start(), "2", &sequence, Hooks::NONE) {
        panic!("{found}");
    }
}

#[test]
fn bits_are_read_at_any_offset_that_redis_accepts() {
    let commands = [
        "SET k v",
        "GETBIT k 4294967295",
        "GETBIT k 4294967296",
        "BITFIELD_RO k GET u8 4294967288 GET i64 #67108863",
        "BITFIELD_RO k GET u8 #536870912",
        "BITFIELD k GET u8 4294967295 SET u8 0 1",
    ];
    let mut redis = Redis::start();
    assert_eq!(redis.ask(&words("CONFIG SET proto-max-bulk-len 512mb")), b"+OK\r\n");
    if let Some(found) = difference(&mut redis, "2", &commands.map(words), Hooks::NONE) {
        panic!("{found}");
    }
}

/// The log and snapshots hold no longer one.
#[test]
fn no_command_makes_a_value_longer_than_any() {
    let mut node = Node::new();
    let mut refuses = |command: &str| node.ask(0, &words(command)).starts_with(b"-ERR");
    assert!(!refuses("SETBIT k 536870911 1"));
    assert!(!refuses("BITFIELD k SET u8 536870904 1"));
    assert!(!refuses("SETRANGE k 67108863 x"));
    for command in [
        "SETBIT k 536870912 1",
        "BITFIELD k SET u8 536870905 1",
        "SETRANGE k 67108864 x",
        "APPEND k x",
    ] {
        assert!(refuses(command), "{command}");
    }
    assert_eq!(node.ask(0, &words("STRLEN k")), b":67108864\r\n");
}

fn words(text: &str) -> Command {
    text.split(' ').map(|word| word.into()).collect()
}

fn number(variable: &str) -> Option<u64> {
    let word = std::env::var(variable).ok()?;
    Some(word.parse().unwrap_or_else(|_| panic!("{variable} is no number: {word}")))
}

/// What a family adds to its patterns.
#[derive(Clone, Copy)]
struct Hooks {
    /// Returns the commands that a sequence begins with. Their replies are compared too.
    set_up: fn(&mut SmallRng) -> Vec<Command>,
    /// Rewrites either side's reply to a command, if the two differ, before they are compared.
    normalize: fn(&[Vec<u8>], Vec<u8>) -> Vec<u8>,
}

impl Hooks {
    const NONE: Hooks = Hooks { set_up: |_| Vec::new(), normalize: |_, reply| reply };
}

fn compare(family: &str, patterns: &[&str]) {
    compare_with(family, patterns, Hooks::NONE);
}

fn compare_with(family: &str, patterns: &[&str], hooks: Hooks) {
    compare_at(Redis::start(), family, patterns, hooks);
}

fn compare_at(mut redis: Redis, family: &str, patterns: &[&str], hooks: Hooks) {
    let first = number("BESIDE_REDIS_SEED").unwrap_or(0);
    let count = number("BESIDE_REDIS_SEQUENCES").unwrap_or(SEQUENCES);
    // One for each kind of difference, so that one run shows them all.
    let mut differences = BTreeMap::new();
    for seed in first..first + count {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut sequence = (hooks.set_up)(&mut random);
        sequence.extend((0..COMMANDS).map(|_| draw::command(patterns, &mut random)));
        let version = if seed % 2 == 0 { "3" } else { "2" };
        let Some(found) = difference(&mut redis, version, &sequence, hooks) else { continue };
        differences.entry(found.kind()).or_insert_with(|| {
            let (shortest, found) = shorten(&mut redis, version, sequence, found, hooks);
            let shown: Vec<String> = shortest.iter().map(|command| shown(command)).collect();
            format!("BESIDE_REDIS_SEED={seed}, RESP{version}:\n{}\n{found}\n", shown.join("\n"))
        });
        if differences.len() >= DIFFERENCES_MAX {
            break;
        }
    }
    let shown = differences.into_values().collect::<Vec<_>>().join("\n");
    assert!(shown.is_empty(), "{family} differ from Redis\n{shown}");
}

/// Two replies to one command.
struct Difference {
    command: Command,
    theirs: Vec<u8>,
    ours: Vec<u8>,
}

impl Difference {
    /// The same for differences that most likely have the same cause.
    fn kind(&self) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
        let begin = |reply: &[u8]| reply[..reply.len().min(12)].to_vec();
        (self.command[0].to_ascii_uppercase(), begin(&self.theirs), begin(&self.ours))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [theirs, ours] =
            [&self.theirs, &self.ours].map(|reply| &reply[..reply.len().min(SHOWN_BYTES_MAX)]);
        write!(f, "  Redis:  {}\n  kvorum: {}", theirs.escape_ascii(), ours.escape_ascii())
    }
}

/// Leaves commands out as long as the others still make a difference.
fn shorten(
    redis: &mut Redis,
    version: &str,
    mut sequence: Vec<Command>,
    mut last: Difference,
    hooks: Hooks,
) -> (Vec<Command>, Difference) {
    let mut at = 0;
    while at < sequence.len() {
        let mut shorter = sequence.clone();
        shorter.remove(at);
        match difference(redis, version, &shorter, hooks) {
            Some(difference) => {
                sequence = shorter;
                last = difference;
                at = 0;
            }
            None => at += 1,
        }
    }
    (sequence, last)
}

/// What the two answer differently first, if anything.
fn difference(
    redis: &mut Redis,
    version: &str,
    sequence: &[Command],
    hooks: Hooks,
) -> Option<Difference> {
    let (mut node, mut server) = (Node::new(), cold::connection());
    let mut ask = |time_ms, command: &Command| match &mut server {
        Some(stream) => redis::ask(stream, command),
        None => node.ask(time_ms, command),
    };
    let hello = words(&format!("HELLO {version}"));
    for command in [words("RESET"), hello.clone(), words("FLUSHALL")] {
        redis.ask(&command);
    }
    let began = Instant::now();
    ask(now(), &hello);
    let mut is_timed = false;
    for command in sequence {
        if compares_deadlines(command) {
            redis.ask(&words("DEBUG SLEEP 0.003"));
        }
        let time_ms = now();
        let (theirs, ours) = (redis.ask(command), ask(time_ms, command));
        if is_short(command) {
            redis.ask(&words("DEBUG SLEEP 0.003"));
        }
        let name = command[0].to_ascii_uppercase();
        let (theirs, ours) = match name.as_slice() {
            b"SCAN" if !are_complete(command, &theirs, &ours) => continue,
            b"KEYS" | b"SCAN" => (ordered(&theirs), ordered(&ours)),
            _ if theirs == ours => (theirs, ours),
            _ => ((hooks.normalize)(command, theirs), (hooks.normalize)(command, ours)),
        };
        is_timed |= name.ends_with(b"TTL") || name.ends_with(b"TIME");
        if theirs == ours || is_intended(&theirs, &ours) {
            continue;
        }
        let read = |reply: &[u8]| read_reply(reply).map(|(value, _)| value);
        let slack_ms = began.elapsed().as_millis() + 5;
        if is_timed
            && let (Some(theirs), Some(ours)) = (read(&theirs), read(&ours))
            && is_close(&theirs, &ours, slack_ms)
        {
            continue;
        }
        return Some(Difference { command: command.clone(), theirs, ours });
    }
    None
}

/// Whether the answer depends on which of two deadlines is later. For equal durations that is the
/// second only if a millisecond has passed, which has to be so on both sides.
fn compares_deadlines(command: &[Vec<u8>]) -> bool {
    command.iter().any(|word| word.eq_ignore_ascii_case(b"GT") || word.eq_ignore_ascii_case(b"LT"))
}

/// Whether a key ends a millisecond later: what comes behind has to find it gone on both sides.
fn is_short(command: &[Vec<u8>]) -> bool {
    command.windows(2).any(|pair| pair[0].eq_ignore_ascii_case(b"PX") && pair[1] == b"1")
}

/// Whether SCAN has answered with all keys on both sides, or with an error on one of them: a cursor
/// says nothing to the other.
fn are_complete(command: &[Vec<u8>], theirs: &[u8], ours: &[u8]) -> bool {
    let is_over = |reply: &[u8]| reply.starts_with(b"*2\r\n$1\r\n0\r\n");
    let are_keys = theirs.starts_with(b"*") && ours.starts_with(b"*");
    !are_keys || is_over(theirs) && is_over(ours) && command[1] == b"0"
}

/// The lines of a reply, in order: keys come in any.
fn ordered(reply: &[u8]) -> Vec<u8> {
    let mut lines: Vec<&[u8]> = reply.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines.concat()
}

fn is_intended(theirs: &[u8], ours: &[u8]) -> bool {
    INTENDED.iter().any(|(redis, kvorum)| {
        theirs.starts_with(redis.as_bytes()) && ours.starts_with(kvorum.as_bytes())
    })
}

/// Whether two replies differ only in times, by no more than so much.
fn is_close(theirs: &Value, ours: &Value, slack_ms: u128) -> bool {
    match (theirs, ours) {
        (Value::Integer(theirs), Value::Integer(ours)) => {
            theirs.signum() == ours.signum() && theirs.abs_diff(*ours) <= slack_ms
        }
        (Value::Array(theirs), Value::Array(ours)) => {
            theirs.len() == ours.len()
                && theirs.iter().zip(ours).all(|(theirs, ours)| is_close(theirs, ours, slack_ms))
        }
        _ => theirs == ours,
    }
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
    u64::try_from(now.as_millis()).expect("a time of today")
}

fn shown(command: &[Vec<u8>]) -> String {
    let words = command.iter().map(|word| match word.len() {
        ..=SHOWN_BYTES_MAX => format!("\"{}\"", word.escape_ascii()),
        len => format!("<{len} bytes>"),
    });
    words.collect::<Vec<_>>().join(" ")
}

mod slow {
    use super::*;

    /// Whatever their words, commands answer, and with one reply.
    #[test]
    fn no_command_fails_whatever_the_number_of_its_words() {
        const WORDS: [&str; 16] = [
            "a", "1", "0", "-1", "", "x", "GET", "u8", "EX", "b", "100", "REPLACE", "DB", "MATCH",
            "BIT", "COUNT",
        ];
        let mut node = Node::new();
        let list = node.ask(0, &["COMMAND".into(), "LIST".into()]);
        let Some((Value::Array(names), b"")) = read_reply(&list) else { panic!("no array") };
        for name in names {
            let Value::Bulk(name) = name else { panic!("{name:?}") };
            let name: Command = name.split(|byte| *byte == b'|').map(<[u8]>::to_vec).collect();
            if name[0].starts_with(b"wait") || name.ends_with(&[b"reply".to_vec()]) {
                continue;
            }
            for (count, first) in (0..8).flat_map(|count| (0..16).map(move |first| (count, first)))
            {
                let words = (0..count).map(|at| WORDS[(first + 5 * at) % 16].into());
                let command: Command = name.iter().cloned().chain(words).collect();
                let mut node = Node::new();
                node.ask(0, &["SET".into(), "a".into(), "12".into()]);
                let reply = node.ask(0, &command);
                assert!(is_answered(&command, &reply), "{}", shown(&command));
            }
        }
    }
}
