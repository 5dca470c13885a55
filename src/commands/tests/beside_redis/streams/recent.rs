//! The stream options of cluster version 11.

use rand::rngs::SmallRng;

use super::{compare_with_redis_8, normalize, with_groups};
use crate::node::Node;
use crate::recent::check;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::transcripts::NOW_MS;
use crate::{Hooks, compare_at, words};

#[test]
fn an_entry_is_claimed_from_its_idle_time_on_and_once_for_a_repeated_key() {
    let node = &mut Node::new();
    let transcript = "XGROUP CREATE s g 0 MKSTREAM => OK xgroup-create:s
        XADD s 1 f 1 => 1-0 xadd:s
        XADD s 2 f 2 => 2-0 xadd:s
        XREADGROUP GROUP g c COUNT 1 STREAMS s > => [[s [[1-0 [f 1]]]]] xgroup-createconsumer:s";
    check(node, NOW_MS, transcript);
    check(node, NOW_MS + 9, "XREADGROUP GROUP g c CLAIM 10 STREAMS s > => [[s [[2-0 [f 2] 0 0]]]]");
    let transcript = "XREADGROUP GROUP g c CLAIM 10 STREAMS s s > > => [[s [[1-0 [f 1] 10 1]]]]
        XREADGROUP GROUP g c CLAIM 0 MAXCOUNT 1 STREAMS s > => [[s [[2-0 [f 2] 1 1]]]]";
    check(node, NOW_MS + 10, transcript);
}

#[test]
fn a_read_is_limited_across_its_streams() {
    let node = &mut Node::new();
    for key in ["a", "b"] {
        node.ask(0, &words(&format!("XGROUP CREATE {key} g 0 MKSTREAM")));
        node.ask(0, &words(&format!("XGROUP CREATECONSUMER {key} g c")));
        (1..=2).for_each(|id| drop(node.ask(0, &words(&format!("XADD {key} {id} f v")))));
    }
    node.model.events.clear();
    // Each entry takes 31 bytes.
    let transcript = "XREAD MAXCOUNT 3 STREAMS a b 0 0 => [[a [#1 #2]] [b [#1]]]
        XREAD MAXCOUNT 2 STREAMS a b 0 0 => [[a [#1 #2]]]
        XREAD COUNT 1 MAXCOUNT 2 STREAMS a b 0 1 => [[a [#1]] [b [#2]]]
        XREAD MAXSIZE 1 STREAMS a b 2 0 => [[b [#1]]]
        XREAD MAXSIZE 62 STREAMS a b 0 0 => [[a [#1 #2]]]
        XREAD MAXSIZE 63 MAXCOUNT 9 STREAMS a b 0 0 => [[a [#1 #2]] [b [#1]]]
        XREAD COUNT 3 MAXCOUNT 2 STREAMS a 0 => ERR MAXCOUNT must be greater than or equal to COUNT
        XREAD MAXCOUNT 0 STREAMS a 0 => ERR MAXCOUNT must be a positive integer
        XREAD MAXSIZE -1 STREAMS a 0 => ERR MAXSIZE must be a positive integer
        XREADGROUP GROUP g c MAXSIZE 1 STREAMS a b > > => [[a [#1]]]
        XREADGROUP GROUP g c MAXCOUNT 2 STREAMS a b > > => [[a [#2]] [b [#1]]]
        XREADGROUP GROUP g c MAXCOUNT 1 STREAMS a b 0 0 => [[a [#1]]]
        XREADGROUP GROUP g c STREAMS a b > > => [[b [#2]]]";
    check(node, 0, &transcript.replace("#1", "[1-0 [f v]]").replace("#2", "[2-0 [f v]]"));
}

/// Keeps the fields for idempotent IDs, which the stream `s` has on both sides.
fn with_idempotence(command: &[Vec<u8>], reply: Vec<u8>) -> Vec<u8> {
    let fields = match read_reply(&reply).unwrap().0 {
        _ if !command[0].eq_ignore_ascii_case(b"XINFO")
            || command.get(2).is_none_or(|it| it != b"s") =>
        {
            Vec::new()
        }
        Value::Map(fields) => fields.into_iter().flat_map(|(name, value)| [name, value]).collect(),
        Value::Array(fields) => fields,
        _ => Vec::new(),
    };
    [format!("{:?}", fields.get(14..26)).into(), normalize(command, reply)].concat()
}

#[test]
fn an_idempotent_id_expires_and_later_additions_remove_it() {
    let node = &mut Node::new();
    let transcript = "XADD s IDMP p i * f v => 5000-0 xadd:s
        XCFGSET s IDMP-DURATION 100 => OK";
    check(node, 5000, transcript);
    check(node, 104_999, "XADD s IDMP p i * f v => 5000-0");
    let info = node.ask(105_000, &words("XINFO STREAM s")).escape_ascii().to_string();
    assert!(info.contains(r"pids-tracked\r\n:0\r\n$12\r\niids-tracked\r\n:0"), "{info}");
    check(node, 105_000, "XADD s IDMP p i * f v => 105000-0 xadd:s");
    let stores_id = |node: &mut Node| {
        node.ask(205_000, &words("DUMP s")).windows(5).any(|it| it == b"\x01p\x01\x01i")
    };
    assert!(stores_id(node));
    check(node, 205_000, "XADD s * f v => 205000-0 xadd:s");
    assert!(!stores_id(node));
}

#[test]
fn a_forced_id_follows_the_verdict_of_another_server() {
    let transcript = "XADD s IDMP p i FORCE 5-0 f v => 5-0 xadd:s
        XADD s IDMP p i FORCE 5-0 f v => 5-0
        XADD s IDMP p i FORCE MAXLEN 0 6-0 f v => 6-0 xadd:s xtrim:s
        XADD s IDMP p i * f v => 6-0
        XIDMPRECORD s p i 2-0 FORCE => OK
        XADD s IDMP p i * f v => 2-0
        XADD s IDMP p # * f v => ERR producer or idempotent ID is over the limit of 4096";
    check(&mut Node::new(), 0, &transcript.replace('#', &"x".repeat(4097)));
}

mod slow {
    use super::*;

    /// Redis keeps the deliveries of one millisecond in their order, and kvorum in that of their
    /// ids. So only entries with distinct times become idle here.
    #[test]
    fn claiming_reads() {
        let patterns = [
            "XCLAIM s <group> <consumer> 0 1 TIME 40 FORCE JUSTID",
            "XCLAIM s <group> <consumer> 0 2 TIME 10 FORCE RETRYCOUNT 7",
            "XCLAIM s <group> <consumer> 0 3 TIME 30 FORCE",
            "XNACK s <group> FAIL IDS 1 4 FORCE",
            "XREADGROUP GROUP <group> <consumer> CLAIM 100000000 [COUNT <small>|NOACK]* \
             STREAMS s >",
            "XREADGROUP GROUP <group> <consumer> CLAIM 100000000 STREAMS <stream> t > [>|0]",
            "XREADGROUP GROUP <group> <consumer> CLAIM [-1|x|100000000] STREAMS s <id>",
            "XREAD CLAIM 100000000 STREAMS s 0",
            "XDEL s <id>",
            "XACK s <group> <id>",
            "XINFO STREAM s FULL",
        ];
        compare_with_redis_8("claiming reads", &patterns, |random| with_groups(&[5, 6], random));
    }

    #[test]
    fn idempotent_additions() {
        let Some(program) = kvorum_test_support::program("redis8", "redis-server") else { return };
        // After an entry in the future, both sides generate the same ids, and none expires.
        let set_up = |_: &mut SmallRng| {
            ["XADD s 99999999999999-0 f v", "XCFGSET s IDMP-DURATION 50", "SET string 1"]
                .map(words)
                .into()
        };
        let additions = [
            "XADD s [NOMKSTREAM] IDMP <consumer> <group> [MAXLEN <small>] * f <value>",
            "XADD s IDMP c <small> * f v",
            "XADD s IDMPAUTO <consumer> * [a 1|b 2|a 2]*",
            "XADD s [IDMP c g|IDMPAUTO c|LIMIT 1]* [<new-id>|*] f v",
            "XCFGSET <stream> [IDMP-DURATION 50|IDMP-DURATION <integer>|IDMP-MAXSIZE <small>]*",
            "XINFO STREAM s [FULL]",
        ];
        let records = [
            "XADD s IDMP c <group> * f v",
            "XIDMPRECORD <stream> <consumer> <group> [99999999999999-0|99999999999999-1|<id>]",
            "XINFO STREAM s",
        ];
        for patterns in [&additions[..], &records] {
            let hooks = Hooks { set_up, normalize: with_idempotence };
            compare_at(Redis::start_program(&program), "idempotent additions", patterns, hooks);
        }
    }
}
