//! String commands and generic commands on keys of every type, and the limits of collections.

use kvorum_commands::{ScriptKeys, Writes, run_for_script};
use kvorum_protocol::cluster_version::RELEASE_0_1_4;
use kvorum_protocol::resp::Args;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::draw::Command;
use crate::hashes::filled;
use crate::model::Model;
use crate::node::Node;
use crate::{
    BITFIELDS, BITS, COUNTERS, EXPIRY, Hooks, KEYS, STRINGS, SUBSEQUENCES, compare_with, words,
};

/// Each type, small and large, in the forms whose encoding has the same name in Redis 7.0. `#` is
/// an element that is too long to be packed.
const FILLS: [(&str, &str); 9] = [
    ("SET", "10"),
    ("HSET", "f0 v f1 v"),
    ("HSET", "f0 v f1 #"),
    ("SADD", "0 1"),
    ("SADD", "0 1 #"),
    ("ZADD", "1 a 2 b"),
    ("ZADD", "1 a 2 #"),
    ("RPUSH", "a #"),
    ("XADD", "1 f #"),
];

/// Gives the keys `a`, `b` and `c` a random type each.
fn any_types(random: &mut SmallRng) -> Vec<Command> {
    let fill = |key| {
        let (command, elements) = FILLS.choose(random).unwrap();
        with_long(&format!("{command} {key} {elements}"), 65)
    };
    ["a", "b", "c"].map(fill).into()
}

const ANY_TYPES: Hooks = Hooks { set_up: any_types, ..Hooks::NONE };

/// Commands that reveal the type and the size of a key.
const PROBES: &[&str] =
    &["TYPE <key>", "HLEN <key>", "SCARD <key>", "ZCARD <key>", "LLEN <key>", "XLEN <key>"];

#[test]
fn string_commands_on_all_types() {
    let patterns = [STRINGS, COUNTERS, &PROBES[..1]].concat();
    compare_with("string commands on all types", &patterns, ANY_TYPES);
}

#[test]
fn bit_commands_and_lcs_on_all_types() {
    let patterns = [BITS, BITFIELDS, SUBSEQUENCES, &PROBES[..1]].concat();
    compare_with("bit commands and LCS on all types", &patterns, ANY_TYPES);
}

#[test]
fn generic_commands_on_all_types() {
    let scan = "SCAN 0 COUNT 1000 [TYPE hash|TYPE set|TYPE zset|TYPE list|TYPE stream|TYPE string]";
    let mut patterns = [KEYS, EXPIRY, PROBES, PROBES, &[scan; 3]].concat();
    // These can store an expired key, which the DBSIZE of Redis counts until it is collected.
    patterns.retain(|pattern| !(pattern.starts_with("SET") && pattern.contains("PX")));
    compare_with("generic commands on all types", &patterns, ANY_TYPES);
}

#[test]
fn encodings_and_memory_usage() {
    let patterns = [
        "OBJECT ENCODING <key>",
        "MEMORY USAGE <key>",
        "COPY <key> <key> REPLACE",
        "RENAME <key> <key>",
    ];
    // The number of bytes is each server's own.
    let normalize = |command: &[Vec<u8>], reply: Vec<u8>| {
        let is_usage = command[0].eq_ignore_ascii_case(b"MEMORY") && reply.starts_with(b":");
        if is_usage { b":".to_vec() } else { reply }
    };
    compare_with("encodings and memory usage", &patterns, Hooks { normalize, ..ANY_TYPES });
}

/// A command that changes nothing must not abort a transaction that watches its key.
#[test]
fn transactions_on_all_types() {
    let commands = [
        "WATCH a b",
        "WATCH a b c",
        "MULTI",
        "MULTI",
        "EXEC",
        "EXEC",
        "GET <key>",
        "MGET <key> <key>",
        "SET <key> 1 GET",
        "HSET <key> f1 <value>",
        "HSETNX <key> f1 <value>",
        "HDEL <key> [f0|f1|x]*",
        "HMGET <key> f0 f1",
        "SADD <key> <set-integer>",
        "SREM <key> <set-integer> 0",
        "SMOVE <key> <key> <set-integer>",
        "SINTERSTORE <key> <key> <key>",
        "XADD <key> 1-* f v",
        "XDEL <key> 1-1",
        "XTRIM <key> MAXLEN 1",
        "SORT <key> BY nosort LIMIT 0 0",
    ];
    compare_with("transactions on all types", &[&commands, PROBES].concat(), ANY_TYPES);
}

#[test]
fn conditions_on_a_value_reject_a_collection() {
    let mut node = Node::new();
    node.ask(0, &words("HSET h f v"));
    for command in ["SET h v IFEQ v", "SET h v IFDNE 0000000000000000", "DELIFEQ h v", "DIGEST h"] {
        assert!(node.ask(0, &words(command)).starts_with(b"-WRONGTYPE "), "{command}");
    }
    assert_eq!(node.ask(0, &words("TYPE h")), b"+hash\r\n");
}

/// Returns a command in which each `#` is replaced by `len` bytes.
pub fn with_long(command: &str, len: usize) -> Command {
    words(command)
        .into_iter()
        .map(|word| if word == b"#" { vec![b'l'; len] } else { word })
        .collect()
}

#[test]
fn an_element_over_the_limit_changes_nothing() {
    let mut node = Node::new();
    node.model.cluster_version = RELEASE_0_1_4;
    for command in [
        "HSET k a 1 b #",
        "HMSET k # 1",
        "HSETNX k a #",
        "HINCRBY k # 1",
        "HINCRBYFLOAT k # 1",
        "HSETEX k FIELDS 2 a 1 b #",
        "SADD k a #",
        "RPUSH k a #",
        "ZADD k 1 a 2 #",
    ] {
        let command = with_long(command, (16 << 20) + 1);
        assert_eq!(node.ask(0, &command), b"-ERR element is over the limit of 16777216\r\n");
        assert_eq!(node.ask(0, &words("EXISTS k")), b":0\r\n");
        assert!(!Node::new().ask(0, &command).starts_with(b"-ERR element"));
    }
    let reply = node.ask(0, &with_long("XADD k 1 # #", 16 << 20));
    assert_eq!(reply, b"-ERR stream entry is over the limit of 33554432\r\n");
}

#[test]
fn a_reply_over_the_limit_changes_nothing() {
    let mut node = Node::new();
    assert_eq!(node.ask(0, &with_long("HSET h f #", 16 << 20)), b":1\r\n");
    for command in [
        "HGETDEL h FIELDS 9 f f f f f f f f f",
        "HGETEX h EX 9 FIELDS 9 f f f f f f f f f",
        "HMGET h f f f f f f f f f",
        "HRANDFIELD h -9 WITHVALUES",
    ] {
        let reply = node.ask(0, &words(command));
        assert_eq!(reply, b"-ERR the reply is over the limit of 134217728 bytes\r\n", "{command}");
        assert_eq!(node.ask(0, &words("HTTL h FIELDS 1 f")), b"*1\r\n:-1\r\n", "{command}");
    }
}

#[test]
fn a_script_is_charged_for_work_that_its_reply_does_not_show() {
    let mut model = Model::new();
    let mut run = |command: Command, work_max| {
        let (mut args, mut out) = (Args::new(), Vec::new());
        command.iter().for_each(|word| args.add(word));
        model.events.clear();
        let mut keys = ScriptKeys::Write(&mut model, Writes::All);
        (run_for_script(None, &mut keys, args.of(&[]), work_max, &mut out), model.events.len())
    };
    run(filled("SADD s", "#", 1000), usize::MAX);
    run(filled("HSET h", "# 1", 1000), usize::MAX);
    run(with_long("HSET h long #", 100_000), usize::MAX);
    (1..=1000).for_each(|id| _ = run(words(&format!("XADD x {id} f v")), usize::MAX));
    run(words("XGROUP CREATE x g 0"), usize::MAX);
    run(words("XREADGROUP GROUP g c STREAMS x >"), usize::MAX);
    for command in [
        "XTRIM x MAXLEN 0",
        "XTRIM x MAXLEN 0 ACKED",
        "XPENDING x g IDLE 5 - + 1",
        "XAUTOCLAIM x g c 5 -",
        "XGROUP DELCONSUMER x g c",
        "XGROUP DESTROY x g",
        "SINTERCARD 1 s",
        "SDIFF s s",
        "SINTERSTORE d s",
        "SUNIONSTORE d s",
        "SDIFFSTORE d s",
        "SPOP s 500",
        "SSCAN s 0 COUNT 1000 MATCH x",
        "HRANDFIELD h -1000",
        "HINCRBYFLOAT h 1 1e4000",
        "HEXPIRE h 100 FIELDS 1 long",
    ] {
        assert_eq!(run(words(command), 50_000), (50_000, 0), "{command}");
    }
}
