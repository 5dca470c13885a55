//! Payloads that are malformed, unsupported or over a limit.

use kvorum_commands::{ScriptKeys, Writes, run_for_script};
use kvorum_protocol::cluster_version::COLLECTIONS;
use kvorum_protocol::resp::Args;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{OK, Server, recorded, sealed, strict, version_of, with_payload};
use crate::hashes::filled;
use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::Value;
use crate::words;

/// Returns the error for a payload with this content, and checks that it changes nothing.
pub fn rejection(content: &[u8], version: u16) -> String {
    let mut node = Node::new();
    node.fill(&[words("SET k old")]);
    let reply = node.restore(&sealed(content, version));
    assert_eq!(node.value("GET k"), Value::Bulk(b"old".into()), "{}", content.escape_ascii());
    String::from_utf8(reply).unwrap().trim_end().into()
}

/// Returns a compressed string of `len` equal bytes.
pub fn compressed(len: u32) -> Vec<u8> {
    let (runs, literals) = ((len - 1) / 264, (len - 1) % 264 + 1);
    let data = [b"\0a".repeat(literals as usize), b"\xe0\xff\0".repeat(runs as usize)].concat();
    let data_len = u32::try_from(data.len()).unwrap();
    [&b"\xc3\x80"[..], &data_len.to_be_bytes(), b"\x80", &len.to_be_bytes(), &data].concat()
}

#[test]
fn malformed_payloads_change_nothing() {
    for (what, content) in [
        ("no type", &b""[..]),
        ("unknown type", b"\x08\x00"),
        ("bytes after the value", b"\x00\x01ab"),
        ("string length", b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xf7"),
        ("element count", b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"),
        ("empty list", b"\x01\x00"),
        ("empty listpack", b"\x14\x07\x07\0\0\0\0\0\xff"),
        ("duplicate member", b"\x02\x02\x011\xc0\x01"),
        ("duplicate field", b"\x04\x02\x01f\x01a\x01f\x01b"),
        ("duplicate expired field", b"\x18\0\0\0\0\0\0\0\0\x02\x01\x01f\x01a\x00\x01f\x01b"),
        ("duplicate scored member", b"\x03\x02\x01m\x011\x01m\x012"),
        ("expiry overflow", b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\x01f\x01a"),
        ("binary NaN", b"\x05\x01\x01m\0\0\0\0\0\0\xf8\x7f"),
        ("NaN marker", b"\x03\x01\x01m\xfd"),
        ("textual NaN", b"\x11\x0f\x0f\0\0\0\x02\0\x81m\x02\x83nan\x04\xff"),
        ("intset order", b"\x0b\x0c\x02\0\0\0\x02\0\0\0\x02\0\x01\0"),
        ("intset count", b"\x0b\x0a\x02\0\0\0\x02\0\0\0\x02\0"),
        ("intset width", b"\x0b\x09\x01\0\0\0\x01\0\0\0\x02"),
        ("listpack size", b"\x14\x09\x08\0\0\0\x01\0\x05\x01\xff"),
        ("listpack count", b"\x14\x09\x09\0\0\0\x02\0\x05\x01\xff"),
        ("listpack back length", b"\x14\x09\x09\0\0\0\x01\0\x05\x02\xff"),
        ("bytes after a listpack", b"\x14\x0a\x0a\0\0\0\x01\0\x05\x01\xff\xff"),
        ("field without a value", b"\x10\x09\x09\0\0\0\x01\0\x05\x01\xff"),
        ("ziplist tail", b"\x0a\x0d\x0d\0\0\0\x0b\0\0\0\x01\0\0\xf2\xff"),
        ("ziplist previous size", b"\x0a\x0d\x0d\0\0\0\x0a\0\0\0\x01\0\x01\xf2\xff"),
        ("zipmap count", b"\x09\x07\x02\x01f\x01\0v\xff"),
        ("quicklist node", b"\x12\x01\x03\x01a"),
        ("Valkey's type in Redis's version", b"\x16\x01\x01f\x01v\xff\xff\xff\xff\xff\xff\xff\xff"),
    ] {
        assert_eq!(rejection(content, 14), "-ERR Bad data format", "{what}");
    }
}

#[test]
fn unsupported_types_are_named() {
    for (byte, name) in [(7, "a module type"), (243, "key metadata")] {
        assert!(rejection(&[byte, 0, 0], 14).contains(name), "{name}");
    }
}

#[test]
fn limits_are_named() {
    for (head, len, error) in [
        (&b"\x01\x01"[..], 64 << 20, "element"),
        (b"\x00", 64 << 20, "value"),
        (b"\x00", 256 << 20, "decompressed size of the payload"),
    ] {
        let reply = rejection(&[head, &compressed(len + 1)].concat(), 9);
        assert_eq!(reply, format!("-ERR {error} is over the limit of {len}"));
    }
}

#[test]
fn function_payloads_have_limits_from_version_6() {
    let huge = [&[245][..], &compressed((64 << 20) + 1)].concat();
    for (payload, before, after) in [
        (sealed(&huge, 10), "scripts do not run", "payload is over the limit of 67108864"),
        (sealed(&[245, 0].repeat(1025), 10), "scripts do not run", "over the limit of 1024"),
        (sealed(b"", 14), "version or checksum", "+OK"),
        (sealed(b"", 80), "version or checksum", "+OK"),
        (sealed(b"\xf5\xc0\x01", 10), "failed loading", "failed loading"),
    ] {
        let mut node = Node::new();
        for expected in [after, before] {
            let reply = node.send(&with_payload("FUNCTION RESTORE #", &payload));
            assert!(str::from_utf8(&reply).unwrap().contains(expected), "{expected}");
            node.model.cluster_version = COLLECTIONS;
        }
    }
}

#[test]
fn a_script_is_charged_for_the_decoded_size() {
    let mut node = Node::new();
    node.fill(&[filled("SADD k", "#", 1000)]);
    let inflated = [&[0][..], &compressed(100_000)].concat();
    for command in [
        words("DUMP k"),
        with_payload("RESTORE new 0 #", &node.dump()),
        with_payload("RESTORE new 0 #", &sealed(&inflated, 9)),
        with_payload("RESTORE new 0 #", &sealed(&[&inflated[..], b"malformed"].concat(), 9)),
    ] {
        let (mut args, mut out) = (Args::new(), Vec::new());
        command.iter().for_each(|word| args.add(word));
        let mut keys = ScriptKeys::Write(&mut node.model, Writes::All);
        assert_eq!(run_for_script(None, &mut keys, args.of(&[]), 50_000, &mut out), 50_000);
        assert_eq!(node.value("EXISTS new"), Value::Integer(0));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_payload_over_the_reply_limit_is_refused() {
        let (mut node, element) = (Node::new(), vec![0; 16 << 20]);
        node.fill(&vec![with_payload("RPUSH k #", &element); 8]);
        let reply = node.send(&words("DUMP k"));
        assert_eq!(reply, b"-ERR the reply is over the limit of 134217728 bytes\r\n");
    }

    /// A mutated payload is rejected, or yields a value that kvorum and Redis can both restore.
    #[test]
    fn mutated_payloads_are_rejected_or_valid() {
        let (mut random, mut redis) = (SmallRng::seed_from_u64(1), strict(Redis::start()));
        let (mut node, mut accepted) = (Node::new(), 0);
        for (name, _, payload) in recorded() {
            for _ in 0..1000 {
                let mut content = payload[..payload.len() - 10].to_vec();
                for _ in 0..random.random_range(1..=3) {
                    let at = random.random_range(0..content.len());
                    match random.random_range(0..8) {
                        0 => _ = content.remove(at),
                        1 => content.insert(at, random.random()),
                        2..4 => {
                            content[at] =
                                *[0, 1, 0x7f, 0x80, 0xc3, 0xff].choose(&mut random).unwrap()
                        }
                        _ => content[at] ^= 1 << random.random_range(0..8),
                    }
                }
                let shown = format!("{name}: {}", content.escape_ascii());
                node.send(&words("DEL k"));
                let reply = node.restore(&sealed(&content, version_of(&payload)));
                let Value::Bulk(dumped) = node.value("DUMP k") else { continue };
                assert_eq!(reply, OK, "{shown}");
                assert_eq!(node.restore(&dumped), OK, "{shown}");
                assert_eq!(node.dump(), dumped, "{shown}");
                if version_of(&dumped) <= 10 {
                    assert_eq!(redis.restore(&dumped), OK, "{shown}");
                    assert_eq!(redis.contents(), node.contents(), "{shown}");
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 1000, "only {accepted} mutations were valid");
    }
}
