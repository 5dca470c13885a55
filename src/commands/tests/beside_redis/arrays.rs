//! Arrays, beside Redis 8.8.

use kvorum_protocol::cluster_version::SHARDS;
use kvorum_test_support::program;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;

use crate::draw::Command;
use crate::node::Node;
use crate::redis::Redis;
use crate::resp_support::{Value, read_reply};
use crate::{Hooks, compare_at, words};

/// Draws a word for the patterns of this family.
pub fn drawn(word: &str, random: &mut SmallRng) -> Option<Vec<u8>> {
    let list = match word {
        "<index>" if random.random_bool(0.8) => {
            return Some(random.random_range(0..9).to_string().into());
        }
        "<index>" => {
            "127,140,4096,9223372036854775808,18446744073709551613,18446744073709551614,\
            18446744073709551615,18446744073709551616,-1,-0,-02,+1,01, 1,1 ,1\0x,-+1,x,"
        }
        "<slot>" => {
            "a,b,Ab,abc,,7,-3,12,1.5,-0.0,2.0,0.1,1e3,0x10,1e-5,1e30,9223372036854775807,\
            inf,-inf,nan,\u{ff}\n,\
            a value that is too long for the packed form of an array to hold it"
        }
        "<regex>" => "a,^a.?$,B|7,[[:digit:]]+$,\\d\\.,(ab)+c,a{2},\u{ff}.,^$,[^a-c]",
        _ => return None,
    };
    Some((*list.split(',').collect::<Vec<_>>().choose(random)?).into())
}

/// Fills `a`, sometimes beyond the packed form.
fn set_up(random: &mut SmallRng) -> Vec<Command> {
    let len = *[1, 5, 5, 128, 400].choose(random).unwrap();
    let values: String = (0..len).map(|number| format!(" {number}")).collect();
    vec![words(&format!("ARINSERT a{values}"))]
}

fn compare(family: &str, patterns: &[&str]) {
    let Some(program) = program("redis8", "redis-server") else { return };
    // The rest of the reply describes the memory layout.
    let normalize = |command: &[Vec<u8>], mut reply: Vec<u8>| {
        if command[0].eq_ignore_ascii_case(b"ARINFO") {
            reply.truncate(reply.windows(6).position(|it| it == b"slices").unwrap_or(usize::MAX));
        }
        reply
    };
    compare_at(Redis::start_program(&program), family, patterns, Hooks { set_up, normalize });
}

#[test]
fn writes_and_reads() {
    compare(
        "arrays",
        &[
            "ARSET <key> <index> <slot> [<slot>]*",
            "ARMSET <key> <index> <slot> [<index> <slot>]*",
            "ARINSERT <key> <slot> [<slot>]*",
            "ARRING <key> <integer> <slot>",
            "ARSEEK <key> <index>",
            "ARDEL <key> <index> [<index>]*",
            "ARDELRANGE <key> <index> <index> [<index> <index>]",
            "ARGET <key> <index>",
            "ARMGET <key> <index> [<index>]*",
            "ARGETRANGE <key> <index> <index>",
            "ARSCAN <key> <index> <index> [LIMIT <integer>]",
            "ARLASTITEMS <key> <integer> [REV]",
            "ARLEN <key>",
            "ARCOUNT <key>",
            "ARNEXT <key>",
            "ARINFO <key> [FULL]",
            "SADD c 1",
            "TYPE <key>",
            "OBJECT ENCODING a",
            "SORT a [BY nosort] [STORE b]",
            "COPY a b REPLACE",
        ],
    );
}

#[test]
fn rings() {
    compare(
        "rings",
        &[
            "ARRING a <index> <slot> [<slot>]*",
            "ARRING a <small> <slot> [<slot>]*",
            "ARSEEK a <index>",
            "ARSET a <index> <slot>",
            "ARDEL a <index>",
            "ARSCAN a 0 18446744073709551614",
            "ARLASTITEMS a <small> [REV]",
        ],
    );
}

#[test]
fn payloads_travel_in_both_directions() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let (mut redis, mut node) = (Redis::start_program(&program), Node::new());
    let values = "1 -7 9223372036854775807 1.5 -0.0 1.0 100000000000000000.0 0.3 0.0009765625 \
        9.5367431640625e-7 0.00000095367431640625 1e+30 1.50  abc abcdefghijk";
    let sevenths: String = (1..900).map(|it| format!(" {}", f64::from(it).powi(3) / 7e4)).collect();
    let restore = |payload: Vec<u8>| {
        let Some((Value::Bulk(payload), _)) = read_reply(&payload) else { panic!("no payload") };
        [words("RESTORE k 0"), vec![payload], words("REPLACE")].concat()
    };
    let reads = ["ARSCAN k 0 18446744073709551614", "ARNEXT k"].map(words);
    for write in [
        format!("ARSET k 3 {values}"),
        format!("ARINSERT k{sevenths}"),
        "ARSET k 18446744073709551614 last".into(),
        "ARSEEK k 18446744073709551615".into(),
    ] {
        redis.ask(&words(&write));
        let expected = reads.each_ref().map(|read| redis.ask(read).escape_ascii().to_string());
        assert_eq!(node.ask(0, &restore(redis.ask(&words("DUMP k")))), b"+OK\r\n");
        assert_eq!(reads.each_ref().map(|it| node.ask(0, it).escape_ascii().to_string()), expected);
        let ours = restore(node.ask(0, &words("DUMP k")));
        assert_eq!(redis.ask(&ours), b"+OK\r\n");
        assert_eq!(reads.each_ref().map(|it| redis.ask(it).escape_ascii().to_string()), expected);

        let mut older = Node::new();
        older.model.cluster_version = SHARDS;
        assert!(older.ask(0, &ours).starts_with(b"-ERR the payload holds an array"));
    }
}

#[test]
fn regular_expressions_are_checked_and_bounded() {
    let mut node = Node::new();
    for (pattern, error) in [
        ("", "is empty"),
        ("(", "invalid"),
        ("(a)\\1", "invalid"),
        (&"(".repeat(2000), "invalid"),
        (&"a".repeat(2049), "too long"),
        ("((a{255}){255}){255}", "too complex"),
        ("[acegikmo]{4000}", "too complex"),
        ("(?u:.){1000}", "too complex"),
        ("a{5000} RE b{5000}", "too complex"),
    ] {
        let reply = node.ask(0, &words(&format!("ARGREP a - + RE {pattern}")));
        assert!(reply.escape_ascii().to_string().contains(error), "{pattern}");
    }
}

#[test]
fn the_work_of_arithmetic_is_bounded() {
    let mut node = Node::new();
    let mut sum = |value: &str| {
        node.ask(0, &words(&format!("ARSET a 0{}", format!(" {value}").repeat(4000))));
        node.ask(0, &words("AROP a 0 9999 SUM")).escape_ascii().to_string()
    };
    for costly in ["1e-4900", "1E+04900", &format!("0.{}", "1".repeat(4000))] {
        assert!(sum(costly).contains("data to process"), "{costly:.9}");
    }
    assert!(sum("2.5e-1").contains("1000"));
}

#[test]
fn sort_refuses_them() {
    let mut node = Node::new();
    node.ask(0, &words("ARSET a 0 x"));
    assert!(node.ask(0, &words("SORT a BY nosort STORE b")).starts_with(b"-WRONGTYPE"));
}

#[test]
fn scan_selects_them_by_type() {
    let mut node = Node::new();
    node.ask(0, &words("ARSET a 5 x"));
    node.ask(0, &words("RPUSH l x"));
    assert_eq!(node.ask(0, &words("SCAN 0 TYPE array")), b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n");
}

#[test]
fn the_class_of_their_events_needs_version_9() {
    let (mut node, command) = (Node::new(), words("CONFIG REPLICATE notify-keyspace-events Ka"));
    assert_eq!(node.ask(0, &command), b"+OK\r\n");
    node.model.cluster_version = SHARDS;
    assert!(node.ask(0, &command).starts_with(b"-ERR"));
}

mod slow {
    use super::*;

    #[test]
    fn searches_and_aggregates() {
        compare(
            "searches",
            &[
                "ARSET a <index> <slot> <slot> <slot> [<slot>]*",
                "AROP <key> <index> <index> [SUM|MIN|MAX|AND|OR|XOR|USED|MATCH <slot>]",
                "AROP a <index> <index> [SUM|MIN|MAX|AND|OR|XOR]",
                "ARGREP <key> [-|+|<index>] + MATCH <slot> \
                 [EXACT <slot>|NOCASE|AND|OR|LIMIT <integer>]*",
                "ARGREP a <index> - GLOB <pattern> [MATCH <slot>|NOCASE|AND|WITHVALUES]*",
                "ARGREP a - + RE <regex> [NOCASE] [WITHVALUES]",
            ],
        );
    }
}
