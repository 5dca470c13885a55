//! Replays `redis8.txt`, which covers the commands that Redis 7.0 lacks, and keyspace events.

use crate::node::Node;
use crate::resp_support::{Value, read_reply};
use crate::words;

/// A time in the year 2023.
pub const NOW_MS: u64 = 1_700_000_000_000;

fn shown(value: Value) -> String {
    match value {
        Value::Simple(text) | Value::Error(text) => text,
        Value::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::Integer(number) => number.to_string(),
        Value::Null => "nil".into(),
        Value::Array(items) => {
            format!("[{}]", items.into_iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        other => panic!("RESP2 has no {other:?}"),
    }
}

/// Returns the reply to a command, followed by its keyspace events.
pub fn outcome(node: &mut Node, time_ms: u64, command: &str) -> String {
    let reply = shown(read_reply(&node.ask(time_ms, &words(command))).unwrap().0);
    node.model.events.drain(..).fold(reply, |text, event| text + " " + &event)
}

#[test]
fn replies_and_events_are_those_of_redis_8() {
    let mut node = Node::new();
    let lines = include_str!("redis8.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (command, expected) = line.split_once(" => ").unwrap();
        assert_eq!(outcome(&mut node, NOW_MS, command), expected, "{command}");
    }
}

#[test]
fn fields_expire_at_their_time_and_the_last_one_takes_the_key() {
    let mut node = Node::new();
    for (after_ms, command, expected) in [
        (0, "HSETEX h PX 1500 FIELDS 2 a 1 b 2", "1 hset:h hexpire:h"),
        (0, "HPEXPIRE h 2000 FIELDS 1 b", "[1] hexpire:h"),
        (499, "HTTL h FIELDS 2 a b", "[2 2]"),
        (1499, "HPTTL h FIELDS 2 a b", "[1 501]"),
        (1500, "HGETALL h", r#"["b" "2"]"#),
        (2000, "EXISTS h", "0"),
    ] {
        assert_eq!(outcome(&mut node, NOW_MS + after_ms, command), expected, "{command}");
    }
}
