//! Sets, and the commands that return random elements or scan a collection.

use std::collections::{BTreeMap, BTreeSet};

use crate::hashes::{drawn, filled, split, two_keys, unordered};
use crate::node::Node;
use crate::table::names;
use crate::{Hooks, compare_with, words};

/// The two sides pop different members, so only sizes are compared.
#[test]
fn random_pops() {
    let patterns = ["SPOP <key> [<picks>]", "SPOP <key>", "SCARD <key>", "EXISTS <key>"];
    let set_up = |random: &mut _| two_keys("SADD", "m#", &[0, 1, 2, 8, 129, 205], random);
    compare_with("random pops", &patterns, Hooks { set_up, normalize: unordered });
}

/// The command that fills each type, and the spelling of an element.
const TYPES: [(&str, &str); 3] = [("HSET h", "# #"), ("SADD s", "#"), ("ZADD z", "# #")];

fn node_with(len: usize) -> Node {
    let mut node = Node::new();
    for (command, element) in TYPES {
        assert_eq!(node.ask(0, &filled(command, element, len)), format!(":{len}\r\n").as_bytes());
    }
    node
}

fn ask(node: &mut Node, command: &str) -> Vec<String> {
    names(&node.ask(0, &words(command)))
}

/// The model's random numbers are fixed, so the bounds hold or fail in every run.
#[test]
fn random_elements_are_uniform_and_distinct_unless_the_count_is_negative() {
    const LEN: usize = 64;
    let mut node = node_with(LEN);
    for command in ["HRANDFIELD h", "SRANDMEMBER s", "ZRANDMEMBER z"] {
        // These counts take each of the algorithms.
        for count in [1_isize, 2, 32, -32] {
            let mut seen = BTreeMap::new();
            for _ in 0..100 * LEN / count.unsigned_abs() {
                let picks = ask(&mut node, &format!("{command} {count}"));
                assert_eq!(picks.len(), count.unsigned_abs());
                assert!(count < 0 || BTreeSet::from_iter(&picks).len() == picks.len());
                picks.into_iter().for_each(|pick| *seen.entry(pick).or_insert(0) += 1);
            }
            assert_eq!(seen.len(), LEN, "{command} {count}");
            assert!(seen.values().all(|times| (55..150).contains(times)), "{command}: {seen:?}");
        }
    }
    for command in ["HRANDFIELD h -50 WITHVALUES", "ZRANDMEMBER z 50 WITHSCORES"] {
        assert!(ask(&mut node, command).chunks(2).all(|pair| pair[0] == pair[1]), "{command}");
    }
}

#[test]
fn a_pop_removes_exactly_the_members_that_it_returns() {
    for len in [100, 1000] {
        let mut node = node_with(len);
        let mut left = BTreeSet::from_iter(ask(&mut node, "SMEMBERS s"));
        for count in [1, 3, 40, 1000] {
            assert!(ask(&mut node, &format!("SPOP s {count}")).iter().all(|pop| left.remove(pop)));
            assert_eq!(BTreeSet::from_iter(ask(&mut node, "SMEMBERS s")), left);
        }
        assert!(left.is_empty());
    }
}

#[test]
fn a_scan_returns_every_lasting_element_while_others_come_and_go() {
    let mut node = node_with(1000);
    for (scan, width, add, remove) in [
        ("HSCAN h # NOVALUES", 1, "HSET h new# 1", "HDEL h new#"),
        ("SSCAN s #", 1, "SADD s new#", "SREM s new#"),
        ("ZSCAN z #", 2, "ZADD z 1 new#", "ZREM z new#"),
    ] {
        let (mut cursor, mut seen, mut pages) = ("0".to_owned(), BTreeSet::new(), 0_usize);
        while pages == 0 || cursor != "0" {
            let reply = node.ask(0, &words(&format!("{} COUNT 20", scan.replace('#', &cursor))));
            let (_, parts) = split(&reply).unwrap();
            cursor = names(&[b"*1\r\n", parts[0]].concat()).remove(0);
            assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
            seen.extend(names(parts[1]).into_iter().step_by(width));
            pages += 1;
            node.ask(0, &words(&add.replace('#', &pages.to_string())));
            node.ask(0, &words(&remove.replace('#', &(pages / 2).to_string())));
        }
        assert!((0..1000).all(|number| seen.contains(&number.to_string())), "{scan}");
        assert!((45..60).contains(&pages), "{scan} took {pages} pages");
    }
}

#[test]
fn too_many_random_elements_are_refused() {
    let mut node = node_with(1);
    for command in [
        "SRANDMEMBER s -9223372036854775807",
        "SRANDMEMBER s -1048577",
        "HRANDFIELD h -4611686018427387903 WITHVALUES",
        "ZRANDMEMBER z -9223372036854775807",
    ] {
        let refusal = b"-ERR the number of random elements is over the limit of 1048576\r\n";
        assert_eq!(node.ask(0, &words(command)), refusal, "{command}");
    }
    assert_eq!(node.ask(0, &words("SRANDMEMBER absent -9223372036854775807")), b"*0\r\n");
}

#[test]
fn a_difference_with_many_small_sets_leaves_the_other_members() {
    let mut node = node_with(1000);
    for number in 3..1000 {
        node.ask(0, &words(&format!("SADD k{number} {number} other")));
    }
    assert_eq!(names(&node.ask(0, &filled("SDIFF s", "k#", 1000))), ["0", "1", "2"]);
}

/// Copies share their memory, so a small dataset can describe a huge computation.
#[test]
fn an_operation_on_too_many_members_is_refused() {
    let mut node = Node::new();
    node.ask(0, &filled("SADD s", "#", 1 << 15));
    for number in 0..1100 {
        node.ask(0, &words(&format!("COPY s k{number}")));
    }
    for command in ["SUNION", "SUNIONSTORE d", "SINTER", "SINTERCARD 1100", "SDIFFSTORE d"] {
        let refusal = b"-ERR the command is over the limit of 16777216 elements to process\r\n";
        assert_eq!(node.ask(0, &filled(command, "k#", 1100)), refusal, "{command}");
    }
    // A key that is named many times counts once, and a limit ends the search early.
    assert_eq!(node.ask(0, &filled("SINTERCARD 1100", "s", 1100)), b":32768\r\n");
    let limited = [filled("SINTERCARD 1100", "k#", 1100), words("LIMIT 5")].concat();
    assert_eq!(node.ask(0, &limited), b":5\r\n");
}

mod slow {
    use super::*;

    #[test]
    fn sets() {
        let patterns = [
            "SADD <key> <any-name> [<any-name>|<set-integer>]*",
            "SREM <key> <any-name> [<any-name>]*",
            "SISMEMBER <key> <any-name>",
            "SMISMEMBER <key> <any-name> [<any-name>]*",
            "SMEMBERS <key>",
            "SCARD <key>",
            "SMOVE <key> <key> <any-name>",
            "SINTER <key> [<key>]*",
            "SUNION <key> [<key>]*",
            "SDIFF <key> [<key>]*",
            "SINTERSTORE <key> <key> [<key>]*",
            "SUNIONSTORE <key> <key> [<key>]*",
            "SDIFFSTORE <key> <key> [<key>]*",
            "SINTERCARD 2 <key> <key> [LIMIT <integer>]*",
            "SINTERCARD <integer> <key> [<key>]*",
            "SSCAN <key> 0 COUNT 10000 MATCH 1*",
            "SRANDMEMBER <key> [<picks>]",
            "EXPIRE <key> 1000",
            "TTL <key>",
        ];
        let set_up = |random: &mut _| {
            two_keys("SADD", "#", &[0, 1, 2, 3, 127, 128, 129, 511, 512, 513], random)
        };
        compare_with("sets", &patterns, Hooks { set_up, normalize: unordered });
    }

    /// Small sets of integers are sorted, so their replies are compared exactly.
    #[test]
    fn sets_of_integers() {
        let patterns = [
            "SREM <key> <set-integer> [<set-integer>]*",
            "SMOVE <key> <key> <set-integer>",
            "SMEMBERS <key>",
            "SINTER <key> [<key>]*",
            "SUNION <key> [<key>]*",
            "SDIFF <key> [<key>]*",
            "SINTERSTORE <key> <key> [<key>]*",
            "SUNIONSTORE <key> <key> [<key>]*",
            "SDIFFSTORE <key> <key> [<key>]*",
            "SSCAN <key> <cursor> [MATCH <pattern>|MATCH 1*|COUNT <integer>|TYPE set]*",
        ];
        // SADD is not among the patterns, because a generated mistake could add another word.
        let set_up = |random: &mut _| {
            let mut commands = two_keys("SADD", "#", &[0, 1, 3, 12, 200], random);
            for key in ["a", "a", "a", "b", "b", "c", "c", "c"] {
                commands.push(vec![
                    "SADD".into(),
                    key.into(),
                    drawn("<set-integer>", random).unwrap(),
                ]);
            }
            commands
        };
        compare_with("sets of integers", &patterns, Hooks { set_up, ..Hooks::NONE });
    }

    #[test]
    fn samples_of_sorted_sets() {
        let patterns = [
            "ZRANDMEMBER <key> [<picks>|<picks> WITHSCORES]",
            "ZSCAN <key> 0 COUNT 10000 MATCH 1*",
            "ZSCAN c <cursor> [MATCH <pattern>|COUNT <integer>]*",
            "ZADD c <small> <name> [-inf <name>|0.25 <name>]",
        ];
        let set_up = |random: &mut _| two_keys("ZADD", "#.5 #", &[0, 1, 3, 128, 129], random);
        compare_with("samples of sorted sets", &patterns, Hooks { set_up, normalize: unordered });
    }
}
