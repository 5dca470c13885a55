//! `DUMP` and `RESTORE`: values travel between kvorum and Redis in both directions.

mod invalid;
mod newer;
mod streams;

use crc::{CRC_64_REDIS, Crc};
use kvorum_test_support::program;

use crate::draw::Command;
use crate::hashes::filled;
use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::{Hooks, difference, now, words};

const OK: &[u8] = b"+OK\r\n";

/// kvorum or Redis.
trait Server {
    fn send(&mut self, command: &[Vec<u8>]) -> Vec<u8>;

    fn value(&mut self, command: &str) -> Value {
        read_reply(&self.send(&words(command))).unwrap().0
    }

    /// Runs commands on empty databases.
    fn fill(&mut self, commands: &[Command]) {
        self.send(&words("FLUSHALL"));
        for command in commands {
            let reply = self.send(command);
            assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
        }
    }

    fn dump(&mut self) -> Vec<u8> {
        let Value::Bulk(payload) = self.value("DUMP k") else { panic!("k has no payload") };
        payload
    }

    fn restore(&mut self, payload: &[u8]) -> Vec<u8> {
        self.send(&with_payload("RESTORE k 0 # REPLACE", payload))
    }

    /// Returns the value of `k` in a form that is equal on all servers.
    fn contents(&mut self) -> Value {
        let Value::Simple(kind) = self.value("TYPE k") else { panic!("TYPE failed") };
        self.value("HELLO 3");
        let mut contents = self.value(match &*kind {
            "string" => "GET k",
            "list" => "LRANGE k 0 -1",
            "zset" => "ZRANGE k 0 -1 WITHSCORES",
            "set" => "SMEMBERS k",
            "hash" => "HGETALL k",
            "stream" => "XRANGE k - +",
            _ => panic!("k has the type {kind}"),
        });
        match &mut contents {
            Value::Set(members) => members.sort_by_cached_key(|it| format!("{it:?}")),
            Value::Map(fields) => fields.sort_by_cached_key(|it| format!("{:?}", it.0)),
            _ => {}
        }
        contents
    }
}

impl Server for Node {
    fn send(&mut self, command: &[Vec<u8>]) -> Vec<u8> {
        self.ask(now(), command)
    }
}

impl Server for Redis {
    fn send(&mut self, command: &[Vec<u8>]) -> Vec<u8> {
        self.ask(command)
    }
}

/// Returns a command in which `#` is replaced by the payload.
fn with_payload(command: &str, payload: &[u8]) -> Command {
    let words = words(command).into_iter();
    words.map(|word| if word == b"#" { payload.to_vec() } else { word }).collect()
}

fn sealed(content: &[u8], version: u16) -> Vec<u8> {
    static CHECKSUM: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
    let mut payload = [content, &version.to_le_bytes()].concat();
    payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
    payload
}

fn version_of(payload: &[u8]) -> u16 {
    u16::from_le_bytes(*payload[payload.len() - 10..].first_chunk().unwrap())
}

/// Returns the name, the commands and the payload of each entry of `payloads.txt`.
fn recorded() -> impl Iterator<Item = (&'static str, Vec<Command>, Vec<u8>)> {
    include_str!("../dump/payloads.txt").split("\n\n").skip(1).map(|paragraph| {
        let mut lines = paragraph.lines();
        let (name, commands) = (lines.next().unwrap(), lines.next().unwrap());
        let digits: String = lines.collect();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let payload = (0..digits.len()).step_by(2).map(byte).collect();
        (name, commands.split("; ").map(words).collect(), payload)
    })
}

/// Makes a Redis validate every payload in depth.
fn strict(mut redis: Redis) -> Redis {
    assert_eq!(redis.send(&words("CONFIG SET sanitize-dump-payload yes")), OK);
    redis
}

fn redis_8() -> Option<Redis> {
    program("redis8", "redis-server").map(|program| strict(Redis::start_program(&program)))
}

/// Returns values of every type, with sizes around each change of representation or encoding.
fn values() -> Vec<Vec<Command>> {
    let numbers = [7, 12, 15, 23, 31, 63].into_iter().flat_map(|bits| {
        let edge = 1_i128 << bits;
        [-edge - 1, -edge, edge - 1, edge].map(|number| number.to_string().into_bytes())
    });
    let odd = ["0", "-0", "01", "+1", "1.0", "\0\r\n\u{ff}"].map(Vec::from);
    // An element of 16,378 bytes is the one whose back length differs between servers.
    let long = [0, 20, 21, 63, 64, 65, 126, 4095, 4096, 16_377, 16_378, 16_383, 16_384, 70_000];
    let long = long.map(|len| (b'a'..=b'z').cycle().take(len).collect());
    let mut values = Vec::new();
    for element in numbers.chain(odd).chain(long) {
        for command in ["SET k #", "RPUSH k a # b", "SADD k 1 #", "HSET k # # a 1", "ZADD k 1 #"] {
            values.push(vec![with_payload(command, &element)]);
        }
    }
    for len in [1, 63, 64, 128, 129, 512, 513, 3000] {
        for (command, element) in [
            ("RPUSH k", "e#"),
            ("SADD k", "#"),
            ("SADD k", "m#"),
            ("HSET k", "f# #"),
            ("ZADD k", "#.1 m#"),
        ] {
            values.push(vec![filled(command, element, len)]);
        }
    }
    let scores = "ZADD k -inf a -0 b 5e-324 c 0.1 d 9007199254740993 e 1.7976931348623157e308 f";
    values.push(vec![words(scores), words("ZADD k inf g")]);
    values
}

/// Builds a value on both servers, and lets each restore the other's payload.
fn exchange(redis: &mut Redis, commands: &[Command]) -> Node {
    let mut node = Node::new();
    node.fill(commands);
    redis.fill(commands);
    let (expected, ours, theirs) = (node.contents(), node.dump(), redis.dump());
    let shown = crate::shown(&commands[0][..commands[0].len().min(6)]);
    for (server, payload) in [(&mut node as &mut dyn Server, theirs), (redis, ours)] {
        server.fill(&[]);
        assert_eq!(server.restore(&payload).escape_ascii().to_string(), r"+OK\r\n", "{shown}");
        assert!(server.contents() == expected, "{shown}");
    }
    node
}

#[test]
fn field_ttls_travel_to_and_from_redis_8() {
    let Some(mut redis) = redis_8() else { return };
    for len in [3, 512, 513] {
        let commands = [
            filled("HSET k", "# v", len),
            words("HPEXPIREAT k 70368744177663 FIELDS 1 0"),
            words("HPEXPIREAT k 4000000000000 FIELDS 1 2"),
        ];
        let mut node = exchange(&mut redis, &commands);
        let expected = [70_368_744_177_663, -1, 4_000_000_000_000].map(Value::Integer);
        for server in [&mut node as &mut dyn Server, &mut redis] {
            assert_eq!(
                server.value("HPEXPIRETIME k FIELDS 3 0 1 2"),
                Value::Array(expected.to_vec())
            );
        }
    }
}

#[test]
fn payloads_of_other_versions_are_restored() {
    let (mut node, mut redis) = (Node::new(), strict(Redis::start()));
    let ttls = "HPEXPIRETIME k FIELDS 3 a b c";
    for (name, commands, payload) in recorded() {
        node.fill(&commands);
        let expected = (node.contents(), node.value(ttls));
        node.fill(&[]);
        assert_eq!(node.restore(&payload), OK, "{name}");
        assert_eq!((node.contents(), node.value(ttls)), expected, "{name}");
        if name.starts_with("synthetic") {
            assert_eq!(redis.restore(&payload), OK, "{name}");
            assert_eq!(redis.contents(), expected.0, "{name}");
        }
    }
}

/// Scripts can store a payload, so its bytes may change only with a cluster version.
#[test]
fn payloads_have_the_oldest_format() {
    let mut node = Node::new();
    for (commands, content, version) in [
        ("SET k 12", &b"\x00\x0212"[..], 9),
        ("RPUSH k b a", b"\x01\x02\x01b\x01a", 9),
        ("SADD k 2 1", b"\x02\x02\x011\x012", 9),
        ("HSET k f v", b"\x04\x01\x01f\x01v", 9),
        ("ZADD k 2 m", b"\x05\x01\x01m\0\0\0\0\0\0\0\x40", 9),
        (
            "XGROUP CREATE k g 1-2 MKSTREAM ENTRIESREAD 0",
            b"\x13\0\0\0\0\0\0\0\0\0\x01\x01g\x01\x02\0\0\0",
            10,
        ),
        (
            "HSETEX k PXAT 4398046511104 FIELDS 1 f v",
            b"\x18\0\0\0\0\0\x04\0\0\x01\x01\x01f\x01v",
            12,
        ),
    ] {
        node.fill(&[words(commands)]);
        assert_eq!(node.dump(), sealed(content, version), "{commands}");
    }
}

#[test]
fn options_and_errors_are_those_of_redis() {
    let (mut redis, valid) = (Redis::start(), sealed(b"\x00\x01v", 9));
    let mut damaged = valid.clone();
    damaged[2] ^= 1;
    let payloads = [valid, damaged, sealed(b"\x00\x3fv", 9), Vec::new()];
    let options = ", REPLACE, absttl, REPLACE ABSTTL REPLACE, IDLETIME 5, IDLETIME -1, IDLETIME x, \
        IDLETIME, FREQ 255 FREQ 0 REPLACE, FREQ 256, FREQ -1, FREQ 1 IDLETIME x, \
        IDLETIME 1 FREQ 1, NOSUCH";
    for (payload, options) in
        payloads.iter().flat_map(|it| options.split(',').map(move |o| (it, o)))
    {
        let mut sequence = Vec::new();
        for ttl in ["0", "500000", "4000000000000", "-1", "x"] {
            for before in ["DEL k", "SET k old EX 900"] {
                let restore = with_payload(&format!("RESTORE k {ttl} #{options}"), payload);
                sequence.extend([words(before), restore, words("GET k"), words("PTTL k")]);
            }
        }
        sequence.push(words("DUMP absent"));
        if let Some(found) = difference(&mut redis, "3", &sequence, Hooks::NONE) {
            panic!("{}\n{found}", crate::shown(&found.command));
        }
    }
}

#[test]
fn restore_emits_events_and_drops_expired_data() {
    let mut node = Node::new();
    node.ask(0, &words("HSETEX k PXAT 100 FIELDS 1 a 1"));
    node.ask(0, &words("HSETEX k PXAT 200 FIELDS 1 b 2"));
    let Some((Value::Bulk(payload), _)) = read_reply(&node.ask(0, &words("DUMP k"))) else {
        panic!("k has no payload")
    };
    for (time_ms, command, fields, events) in [
        (99, "RESTORE k 0 # REPLACE", 2, "new:k restore:k"),
        (99, "RESTORE k 99 # REPLACE ABSTTL", 0, "del:k"),
        (99, "RESTORE k 99 # ABSTTL", 0, ""),
        (100, "RESTORE k 0 #", 1, "restore:k"),
        (200, "RESTORE k 0 #", 0, ""),
    ] {
        node.model.events.clear();
        assert_eq!(node.ask(time_ms, &with_payload(command, &payload)), OK, "{command}");
        assert_eq!(node.model.events.join(" "), events, "{command}");
        let expected = format!(":{fields}\r\n");
        assert_eq!(node.ask(time_ms, &words("HLEN k")), expected.as_bytes(), "{command}");
    }
    let reply = node.ask(1, &with_payload("RESTORE k 9223372036854775807 #", &payload));
    assert_eq!(reply, b"-ERR invalid expire time in 'restore' command\r\n");
}

mod slow {
    use super::*;

    #[test]
    fn values_travel_to_and_from_redis_7() {
        let mut redis = strict(Redis::start());
        for compression in ["yes", "no"] {
            redis.value(&format!("CONFIG SET rdbcompression {compression}"));
            values().iter().for_each(|commands| drop(exchange(&mut redis, commands)));
            // Long list elements then get nodes of their own.
            redis.value("DEBUG QUICKLIST-PACKED-THRESHOLD 4096");
        }
    }

    #[test]
    fn values_travel_to_and_from_redis_8() {
        let Some(mut redis) = redis_8() else { return };
        values().iter().for_each(|commands| drop(exchange(&mut redis, commands)));
    }
}
