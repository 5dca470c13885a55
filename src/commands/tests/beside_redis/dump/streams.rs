//! Streams, which Redis describes before and after they have passed through kvorum.

use kvorum_protocol::cluster_version::{RELEASE_0_1_4, SHARDS};

use super::invalid::{compressed, rejection};
use super::{OK, Server, exchange, recorded, redis_8, sealed, strict, version_of, with_payload};
use crate::draw::Command;
use crate::hashes::filled;
use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::Value;
use crate::words;

/// Returns all that Redis reports about the stream `k`, but for its nodes and active times.
fn description(redis: &mut Redis) -> Value {
    fn strip(value: &mut Value) {
        let omitted = ["radix-tree-keys", "radix-tree-nodes", "active-time"];
        match value {
            Value::Array(items) => items.iter_mut().for_each(strip),
            Value::Map(fields) => {
                fields.retain(|(name, _)| {
                    !omitted.iter().any(|it| *name == Value::Bulk((*it).into()))
                });
                fields.iter_mut().for_each(|(_, value)| strip(value));
            }
            _ => {}
        }
    }
    redis.value("HELLO 3");
    let mut description = redis.value("XINFO STREAM k FULL COUNT 0");
    assert!(matches!(description, Value::Map(_)), "{description:?}");
    strip(&mut description);
    description
}

/// Returns the payload that kvorum makes of another.
fn passed_through(payload: &[u8]) -> Vec<u8> {
    let mut node = Node::new();
    assert_eq!(node.restore(payload), OK, "{}", payload[..payload.len().min(400)].escape_ascii());
    node.dump()
}

fn streams() -> Vec<Vec<Command>> {
    let script = |text: &str| Vec::from_iter(text.split("; ").map(words));
    let mut streams = vec![
        script("XGROUP CREATE k g $ MKSTREAM"),
        script("XADD k 5-5 a b; XDEL k 5-5"),
        script("XADD k 1-18446744073709551615 a 1; XADD k 2-0 a 2 a 3; XADD k 70000-70000 b -1"),
        script("XADD k 0-1 a 1; XADD k 18446744073709551615-18446744073709551615 a 2"),
        script("XADD k 1 a 1; XSETID k 9-9 ENTRIESADDED 9223372036854775807 MAXDELETEDID 7-7"),
        // The header of a listpack cannot count this many entries.
        vec![filled("XADD k 1", "f# #", 33_000)],
    ];
    for len in [0, 63, 64, 125, 126, 4095, 4096, 16_377, 16_379, 70_000] {
        let add = |id| with_payload(&format!("XADD k {id} # # f v"), &vec![b'x'; len]);
        streams.push(vec![add(1), add(2)]);
    }
    for len in [3, 100, 101, 350] {
        let add = |id| words(&format!("XADD k {id}-{} f{} {id}", id % 3, id % 7 / 6));
        let groups = "XGROUP CREATE k g 0; XGROUP CREATE k idle 2 ENTRIESREAD 1; \
            XREADGROUP GROUP g bob COUNT 2 STREAMS k >; XREADGROUP GROUP g ada STREAMS k >; \
            XCLAIM k g ada 0 1-1 TIME 12345 RETRYCOUNT 70000; XGROUP CREATECONSUMER k g eve; \
            XDEL k 2-2; XTRIM k MINID 2";
        streams.push((1..=len).map(add).chain(script(groups)).collect());
    }
    streams
}

fn check_round_trips(redis: &mut Redis) {
    for (at, commands) in streams().iter().enumerate() {
        redis.fill(commands);
        let (expected, payload) = (description(redis), passed_through(&redis.dump()));
        assert_eq!(version_of(&payload), 10, "stream {at}");
        assert_eq!(redis.restore(&payload), OK, "stream {at}");
        assert!(description(redis) == expected, "stream {at}");
        exchange(redis, commands);
    }
}

#[test]
fn idempotent_ids_travel_to_and_from_redis_8() {
    let Some(mut redis) = redis_8() else { return };
    let additions =
        ["XADD k IDMP p i * f v", "XADD k IDMPAUTO p * a 1 bb 22", "XADD k IDMPAUTO q * a 1 a 1"];
    let settings = ["XADD k 1 f v", "XCFGSET k IDMP-DURATION 900 IDMP-MAXSIZE 7"];
    redis.fill(&Vec::from_iter(settings.into_iter().chain(additions).map(words)));
    let ids = additions.map(|addition| redis.value(addition));
    let (expected, payload) = (description(&mut redis), redis.dump());
    assert_eq!(redis.restore(&passed_through(&payload)), OK);
    assert!(description(&mut redis) == expected);
    assert_eq!(additions.map(|addition| redis.value(addition)), ids);
    let mut node = Node::new();
    node.restore(&payload);
    assert_eq!(node.value("COPY k copy"), Value::Integer(1));
    assert_eq!(additions.map(|addition| node.value(&addition.replace(" k ", " copy "))), ids);
    node.model.cluster_version = RELEASE_0_1_4;
    assert_eq!(node.restore(&payload), OK);
    assert_eq!(version_of(&node.dump()), 10, "this version drops the IDs");
}

/// Redis 7.0 would accept the listpack of this entry, and crash when it reads it.
#[test]
fn a_disputed_back_length_is_kept_from_redis_7() {
    let mut redis = Redis::start();
    redis.fill(&[with_payload("XADD k 1 f #", &[b'x'; 16_378])]);
    let payload = passed_through(&redis.dump());
    assert_eq!(redis.restore(&payload), b"-ERR DUMP payload version or checksum are wrong\r\n");
}

#[test]
fn counters_that_redis_6_lacks_are_inferred_as_in_redis() {
    let mut redis = Redis::start();
    let (.., payload) = recorded().find(|(name, ..)| *name == "redis-6.2-stream").unwrap();
    // The entries are 5-1 and 7-0, and the position of the group follows its name.
    let at = payload.windows(4).position(|it| it == b"\x01g\x07\x00").unwrap() + 2;
    for position in [[0, 0], [5, 1], [6, 0], [7, 0], [8, 0]] {
        let mut content = payload[..payload.len() - 10].to_vec();
        content[at..at + 2].copy_from_slice(&position);
        let payload = sealed(&content, 9);
        let [theirs, ours] = [payload.clone(), passed_through(&payload)].map(|payload| {
            assert_eq!(redis.restore(&payload), OK);
            description(&mut redis)
        });
        assert_eq!(ours, theirs, "{position:?}");
    }
}

#[test]
fn inconsistent_streams_are_rejected() {
    let (.., payload) = recorded().find(|(name, ..)| *name == "redis-6.2-stream").unwrap();
    let content = &payload[..payload.len() - 10];
    let (head, last_owned) = content.split_at(content.len() - 16);
    let (head, first_owned) = head.split_at(head.len() - 16);
    let with_owned =
        |count: u8, ids: &[&[u8]]| [&head[..head.len() - 1], &[count], &ids.concat()].concat();
    let at = content.windows(6).position(|it| it == b"\x02\x07\x00\x01\x01g").unwrap();
    let with_metadata = |bytes: [u8; 3]| [&content[..at], &bytes, &content[at + 3..]].concat();
    assert_eq!(with_owned(2, &[first_owned, last_owned]), content);
    for (what, content) in [
        ("pending entry without a consumer", with_owned(1, &[first_owned])),
        ("pending entry owned twice", with_owned(2, &[first_owned, first_owned])),
        ("owned entry that is not pending", with_owned(2, &[first_owned, &[9; 16]])),
        ("length", with_metadata([3, 7, 0])),
        ("last id before an entry", with_metadata([2, 6, 0])),
        ("duplicate group", b"\x0f\0\0\0\0\x02\x01g\0\0\0\0\x01g\0\0\0\0".to_vec()),
    ] {
        assert_eq!(rejection(&content, 9), "-ERR Bad data format", "{what}");
    }
    let long_name = [&b"\x0f\0\0\0\0\x01"[..], &compressed(4097), b"\0\0\0\0"].concat();
    assert!(rejection(&long_name, 9).ends_with("consumer is over the limit of 4096"));
}

/// Every entry of a node can refer to one long field name.
#[test]
fn shared_field_names_count_as_decompressed() {
    let name = [&b"\xf0\0\0\x10\0"[..], &[b'n'; 1 << 20], b"\x40\x80\x85"].concat();
    // Deleted entries, so that the test stores nothing.
    let entries = b"\x03\x01\0\x01\0\x01\0\x01\x04\x01".repeat(257);
    let body =
        [&b"\xff\xff\0\x01\xc1\x01\x02\x01\x01"[..], &name, b"\0\x01", &entries, b"\xff"].concat();
    let size = u32::try_from(body.len() + 4).unwrap();
    let head = [&b"\x0f\x01\x10"[..], &[0; 16], b"\x80", &size.to_be_bytes(), &size.to_le_bytes()];
    let reply = rejection(&[head.concat(), body].concat(), 9);
    assert_eq!(reply, "-ERR decompressed size of the payload is over the limit of 268435456");
}

mod slow {
    use super::*;

    #[test]
    fn streams_travel_to_and_from_redis_7() {
        check_round_trips(&mut strict(Redis::start()));
    }

    #[test]
    fn streams_travel_to_and_from_redis_8() {
        let Some(mut redis) = redis_8() else { return };
        check_round_trips(&mut redis);
        redis.fill(&[with_payload("XADD k 1 f #", &[b'x'; 16_378])]);
        let (expected, payload) = (description(&mut redis), passed_through(&redis.dump()));
        assert_eq!(redis.restore(&payload), OK);
        assert!(description(&mut redis) == expected);
        redis.fill(&streams().pop().unwrap());
        assert_eq!(redis.value("XNACK k g FAIL IDS 1 3-0"), Value::Integer(1));
        let (expected, payload) = (description(&mut redis), redis.dump());
        assert_eq!(redis.restore(&passed_through(&payload)), OK);
        assert!(description(&mut redis) == expected);
        let mut older = Node::new();
        older.model.cluster_version = SHARDS;
        assert!(older.restore(&payload).escape_ascii().to_string().contains("XNACK"));
    }
}
