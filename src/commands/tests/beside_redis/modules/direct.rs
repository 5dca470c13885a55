//! Limits, bad input and the intended differences, which need no Redis.

use kvorum_collections::bloom::{Header, Layer};

use super::bulk;
use crate::node::Node;
use crate::words;

fn ask(node: &mut Node, line: &str) -> String {
    String::from_utf8_lossy(&node.ask(0, &words(line))).replace("\r\n", " ")
}

/// Checks that a command fails with these words, and leaves the key `k` as it is.
#[track_caller]
fn refuses(node: &mut Node, line: &str, error: &str) {
    let (before, reply) = (ask(node, "VERSION k"), ask(node, line));
    assert!(reply.starts_with('-') && reply.contains(error), "{line:.60}: {reply:.200}");
    assert_eq!(ask(node, "VERSION k"), before, "{line:.60}");
}

#[test]
fn a_bad_write_to_a_document_names_its_cause_and_changes_nothing() {
    let (node, nested) = (&mut Node::new(), |depth| "[".repeat(depth) + &"]".repeat(depth));
    let (deep, wide, long) = (nested(126), "0,".repeat(2000), "x".repeat(1 << 20));
    ask(node, &format!(r#"JSON.SET k $ {{"n":[1,{}],"d":{deep},"w":[{wide}0]}}"#, u64::MAX));
    for (line, error) in [
        ("JSON.SET k $ {", "line 1 column 1"),
        ("JSON.SET k $ 1x", "trailing"),
        ("JSON.SET k $[ 1", "invalid JSON path"),
        ("JSON.MSET k $.n 1 other $.a 1", "at the root"),
        ("JSON.NUMINCRBY k $.n[*] 1", "overflow"),
        ("JSON.NUMMULTBY k $.n[*] 1e308", "not a number"),
        ("JSON.ARRINSERT k $.* 2 0", "out of bounds"),
        ("JSON.ARRPOP k $.n x", "integer"),
        (&format!("JSON.SET k $ {}", nested(100_000)), "127 levels"),
        (&format!("JSON.SET k $.new [{deep}]"), "127 levels"),
        (&format!("JSON.MERGE k $.n [{deep}]"), "127 levels"),
        ("JSON.ARRAPPEND k $.d..* []", "127 levels"),
        (&format!(r#"JSON.SET k $.w[*] "{long}""#), "67108864 bytes"),
        ("JSON.DEL k $..*..*..*..*..*..x", "bytes to scan"),
        (&format!("JSON.DEL k ${}", ".a".repeat(257)), "256 steps"),
        (&format!("JSON.DEL k $.{long}"), "65536 bytes"),
        (&format!("JSON.DEL k $[?{}", "(".repeat(9999)), "8 nested"),
        ("JSON.DEL k $[?('a'=~'(a{255}){255}')]", "too complex"),
        (&format!("JSON.GET k NEWLINE {long}"), "limit"),
        ("CONVERT k JSON", "WRONGTYPE"),
        ("SORT k", "WRONGTYPE"),
        ("APPEND k x", "WRONGTYPE"),
        ("BF.ADD k x", "WRONGTYPE"),
    ] {
        refuses(node, line, error);
    }
}

#[test]
fn documents_differ_from_redis_as_the_manual_lists() {
    let node = &mut Node::new();
    for (line, expected) in [
        ("JSON.DEL k a", r#"{"b":[[2]],"c":3}"#),
        ("JSON.NUMINCRBY k $['a','a'] 1", r#"{"a":2,"b":[[2]],"c":3}"#),
        ("JSON.SET k $..[0] 7", r#"{"a":1,"b":[7],"c":3}"#),
        ("JSON.ARRINSERT k $..* 0 7", r#"{"a":1,"b":[7,[7,2]],"c":3}"#),
        ("JSON.MSET k $ {} k $.x {} k $.x.y 1", r#"{"x":{"y":1}}"#),
        ("JSON.SET k $ [0.1] FPHA FP16", "[0.1]"),
        ("JSON.SET k $ [0.123456789,3,-3.14159,2049] FPHA fp16", "[0.1235,3.0,-3.14,2048.0]"),
        ("JSON.SET k $ [0.123456789,1e-20] FPHA BF16", "[0.1235,1e-20]"),
        ("JSON.SET k $ [[0.123456789]] FPHA FP32", "[[0.12345679]]"),
        (
            r#"JSON.SET k $ {"a":0.123456,"b":[0.3,null,0.3]} FPHA FP16"#,
            r#"{"a":0.123456,"b":[0.300048828125,null,0.3]}"#,
        ),
    ] {
        ask(node, r#"JSON.SET k $ {"a":1,"b":[[2]],"c":3}"#);
        ask(node, line);
        assert_eq!(bulk(&node.ask(0, &words("JSON.GET k"))), Some(expected.into()), "{line}");
    }
}

#[test]
fn a_path_with_a_filter_does_not_delete_the_key() {
    let node = &mut Node::new();
    ask(node, "JSON.SET k $ 1");
    assert_eq!(ask(node, "JSON.DEL k $[?(@==1)]") + &ask(node, "EXISTS k"), ":0 :1 ");
}

#[test]
fn a_filter_over_a_limit_is_refused_before_any_change() {
    let node = &mut Node::new();
    let items: String = (0..3000).map(|item| format!(" {item}")).collect();
    refuses(node, "BF.RESERVE k 0.01 9223372036854775807", "67108864 bytes");
    refuses(node, "BF.RESERVE k 0.01 49000000", "67108864 bytes");
    refuses(node, &format!("BF.INSERT k CAPACITY 1 EXPANSION 1 ITEMS{items}"), "1024 layers");
    refuses(node, &format!("BF.INSERT k CAPACITY 4 EXPANSION 1 ITEMS{items}"), "data to process");
    ask(node, "BF.RESERVE k 0.01 1 EXPANSION 4294967295");
    refuses(node, "BF.MADD k a b", "67108864 bytes");
    assert_eq!(ask(node, "BF.ADD k a"), ":1 ");
    assert!(ask(node, "BF.DEBUG k").ends_with("hashwidth:64 capacity:1 size:1 ratio:0.005 "));
    refuses(node, "BF.ADD k b", "67108864 bytes");
    refuses(node, "BF.LOADCHUNK k 9223372036854775807 x", "invalid offset");
    refuses(node, "BF.LOADCHUNK k 10 123456789", "Too big");
    refuses(node, "SETRANGE k 0 x", "WRONGTYPE");
    ask(node, "SET k text");
    refuses(node, "CONVERT k BLOOM", "Bad data");
    refuses(node, "CONVERT k JSON", "Bad data");
}

#[test]
fn a_filter_with_a_damaged_header_is_refused_or_works() {
    let valid =
        [&Header::new(2, true).encode()[..], &Layer::new(1, 0.01).unwrap().encode()].concat();
    for (at, byte) in (0..valid.len()).flat_map(|at| [0, 64, 255].map(|byte| (at, byte))) {
        let (node, mut header) = (&mut Node::new(), valid.clone());
        header[at] = byte;
        node.ask(0, &[words("BF.LOADCHUNK k 1"), vec![header]].concat());
        let is_added = ask(node, "BF.MADD k a b c").starts_with("*3 :1");
        assert!(!is_added || ask(node, "BF.EXISTS k a") == ":1 ", "{at} {byte}");
        assert!(ask(node, "BF.INFO k").starts_with("*10"), "{at} {byte}");
    }
}
