//! The commands and options of cluster version 11, but for those of streams. No release of Redis
//! 8.10 is at hand, so its commands are compared with their documented results.

use kvorum_test_support::program;

use crate::node::Node;
use crate::redis::Redis;
use crate::table::{keys, metadata};
use crate::transcripts::{NOW_MS, outcome};
use crate::{Hooks, compare_at, difference, shown, words};

/// Runs lines of the form `command => reply events`.
pub fn check(node: &mut Node, time_ms: u64, transcript: &str) {
    for line in transcript.lines() {
        let (command, expected) = line.trim().split_once(" => ").unwrap();
        assert_eq!(outcome(node, time_ms, command).replace('"', ""), expected, "{command}");
    }
}

#[test]
fn bounded_counters() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let patterns = [
        "SET <key> <integer> [EX <seconds>]",
        "SET <key> <float>",
        "RPUSH <key> x",
        "INCREX <key> [BYINT <integer>] [LBOUND <integer>] [UBOUND <integer>] [SATURATE]",
        "INCREX <key> BYFLOAT <float> [LBOUND <float>] [UBOUND <float>] [SATURATE]",
        "INCREX <key> [UBOUND <small>] [EX <seconds>|EXAT <at>|PXAT <at-ms>|PERSIST] [ENX]",
        "INCREX <key> [BYINT 2|BYFLOAT 0.5|SATURATE|LBOUND 1|UBOUND 0|ENX|PERSIST|EX 500]*",
        "GET <key>",
        "TTL <key>",
    ];
    compare_at(Redis::start_program(&program), "bounded counters", &patterns, Hooks::NONE);
}

#[test]
fn bounded_counters_at_the_limits_of_floats() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let commands = "SET a 1e4932; INCREX a BYFLOAT 1e4932; INCREX a BYFLOAT 1e4932 UBOUND inf; \
        INCREX a BYFLOAT 1e4932 UBOUND inf SATURATE; INCREX a BYFLOAT 1e4932 SATURATE; \
        INCREX a BYFLOAT 1 UBOUND -1e4932 SATURATE; INCREX a BYFLOAT 1 LBOUND inf UBOUND inf; \
        INCREX a BYFLOAT 1 LBOUND inf UBOUND inf SATURATE; GET a";
    let commands: Vec<_> = commands.split("; ").map(words).collect();
    let mut redis = Redis::start_program(&program);
    if let Some(found) = difference(&mut redis, "3", &commands, Hooks::NONE) {
        panic!("{}\n{found}", shown(&found.command));
    }
}

#[test]
fn bounded_counters_emit_the_events_of_redis() {
    let transcript = "INCREX a => [1 1] incrby:a
        INCREX a BYFLOAT 1 EX 100 => [2 1] incrbyfloat:a expire:a
        INCREX a EXAT 1 ENX => [3 1] incrby:a
        INCREX a PERSIST => [4 1] incrby:a persist:a
        INCREX a UBOUND 0 EX 5 => [4 0]
        INCREX a EXAT 1 => [5 1] del:a
        INCREX a EXAT 1 => [1 1]";
    check(&mut Node::new(), NOW_MS, transcript);
}

#[test]
fn new_commands_are_described_as_in_redis() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (mut redis, mut node) = (Redis::start_program(&program), Node::new());
    for name in ["increx", "xcfgset", "xidmprecord"] {
        let info = words(&format!("COMMAND INFO {name}"));
        assert_eq!(keys(&node.ask(0, &info)), keys(&redis.ask(&info)), "{name}");
        // `FORCE` changes the arity.
        let first = usize::from(name == "xidmprecord");
        let theirs = metadata(name, |command| redis.ask(command));
        assert_eq!(metadata(name, |command| node.ask(0, command))[first..], theirs[first..]);
    }
}

#[test]
fn a_batch_has_its_order_in_the_reply_and_in_the_destination() {
    for (options, moved, other, same) in [
        ("LEFT LEFT COUNT 2 OBO", "b a", "b a x", "b a c d"),
        ("LEFT LEFT COUNT 2 BULK", "a b", "a b x", "a b c d"),
        ("LEFT RIGHT COUNT 2 OBO", "a b", "x a b", "c d a b"),
        ("LEFT RIGHT EXACTLY 2 BULK", "a b", "x a b", "c d a b"),
        ("RIGHT LEFT COUNT 2 OBO", "c d", "c d x", "c d a b"),
        ("RIGHT LEFT COUNT 2 BULK", "c d", "c d x", "c d a b"),
        ("RIGHT RIGHT EXACTLY 2 OBO", "d c", "x d c", "a b d c"),
        ("RIGHT RIGHT COUNT 2 BULK", "c d", "x c d", "a b c d"),
        ("LEFT LEFT COUNT 9 OBO", "d c b a", "d c b a x", "d c b a"),
        ("RIGHT LEFT", "d", "d x", "d a b c"),
    ] {
        for (destination, expected) in [("to", other), ("from", same)] {
            let mut node = Node::new();
            let mut ask = |command: &str| outcome(&mut node, NOW_MS, command).replace('"', "");
            for command in ["RPUSH from a b c d", "RPUSH to x", "EXPIRE from 9"] {
                ask(command);
            }
            let reply = ask(&format!("LMOVEM from {destination} {options}"));
            assert!(reply.starts_with(&format!("[{moved}] ")), "{options}: {reply}");
            assert_eq!(ask(&format!("LRANGE {destination} 0 -1")), format!("[{expected}]"));
            assert_eq!(ask(&format!("TTL {destination}")) == "9", destination == "from");
        }
    }
}

#[test]
fn a_batch_is_moved_as_a_whole_or_not_at_all() {
    let transcript = "LMOVEM a b LEFT RIGHT => nil
        RPUSH a 1 2 3 => 3 rpush:a
        SET s x NX => OK set:s
        LMOVEM a s LEFT RIGHT EXACTLY 4 BULK => nil
        LMOVEM a s LEFT RIGHT => WRONGTYPE Operation against a key holding the wrong kind of value
        LMOVEM a b LEFT RIGHT COUNT 0 BULK => ERR count should be greater than 0
        LMOVEM a b LEFT RIGHT COUNT 2 => ERR syntax error
        LMOVEM a b LEFT RIGHT COUNT 2 ANY => ERR syntax error
        BLMOVEM a b LEFT RIGHT -1 => ERR timeout is negative
        BLMOVEM a b LEFT RIGHT 0 EXACTLY 4 OBO => nil
        LMOVEM a a LEFT RIGHT => [1] rpush:a lpop:a
        BLMOVEM a b RIGHT LEFT 0 EXACTLY 3 BULK => [2 3 1] lpush:b rpop:a del:a";
    check(&mut Node::new(), NOW_MS, transcript);
}

#[test]
fn unions_and_differences_are_counted_up_to_a_limit() {
    let transcript = "SADD a 1 2 3 4 => 4 sadd:a
        SADD b 3 4 5 => 3 sadd:b
        SADD c 1 => 1 sadd:c
        SADD d 9 => 1 sadd:d
        SET s x NX => OK set:s
        SUNIONCARD 3 a b none => 5
        SUNIONCARD 3 a a none => 4
        SUNIONCARD 2 a b APPROX LIMIT 0 => 5
        SUNIONCARD 3 a b d LIMIT 5 APPROX => 5
        SUNIONCARD 2 a b LIMIT 2 => 2
        SUNIONCARD 2 a s LIMIT 1 => WRONGTYPE Operation against a key holding the wrong kind \
            of value
        SUNIONCARD 0 a => ERR numkeys should be greater than 0
        SDIFFCARD 1 a => 4
        SDIFFCARD 2 a b => 2
        SDIFFCARD 2 a a => 0
        SDIFFCARD 2 none a => 0
        SDIFFCARD 2 a b LIMIT 1 => 1
        SDIFFCARD 3 a c d => 3
        SDIFFCARD 3 a c d LIMIT 2 => 2
        SDIFFCARD 2 a b APPROX => ERR syntax error
        SDIFFCARD 3 a b => ERR Number of keys can't be greater than number of args";
    check(&mut Node::new(), NOW_MS, transcript);
}

mod programs {
    use super::*;

    #[test]
    fn sorted_sets_are_scanned_without_scores_as_in_valkey() {
        let Some(program) = program("valkey", "valkey-server") else { return };
        let commands = "ZSCAN z 0 NOSCORES; ZADD z 1 a 2 b 3 ab; ZSCAN z 0 noscores; ZSCAN z 0; \
            ZSCAN z 0 NOSCORES MATCH a* NOSCORES; ZSCAN z 0 MATCH NOSCORES; ZSCAN z 0 NOVALUES";
        let commands: Vec<_> = commands.split("; ").map(words).collect();
        let mut valkey = Redis::start_program(&program);
        if let Some(found) = difference(&mut valkey, "3", &commands, Hooks::NONE) {
            panic!("{}\n{found}", shown(&found.command));
        }
    }
}
