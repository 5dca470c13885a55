//! Uncommitted writes to large strings, and the indexes for `LIST`, `SCAN` and `RANDOMKEY`.

use kvorum_protocol::cluster_version::{NEWEST, SHARDS};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::node::Node;

/// Runs each argument as a command, and returns the replies.
const RUN: &str = "local replies = {}
    for i, command in ipairs(ARGV) do
        if command == 'ABORT' then string.rep('x', 2e8) end
        local words = {}
        for word in command:gmatch('%S+') do words[#words + 1] = word end
        replies[i] = redis.pcall(unpack(words))
    end
    return replies";

fn run(node: &mut Node, commands: &[String]) -> String {
    let words = ["EVAL", RUN, "0"].into_iter().chain(commands.iter().map(String::as_str));
    node.call(&words.collect::<Vec<_>>())
}

/// Draws commands, in which `K` stands for a key and `N` for a number.
fn draw(rng: &mut StdRng, patterns: &[&str], keys: u32) -> Vec<String> {
    let count = rng.random_range(1..30);
    let command = |_| {
        let words = patterns.choose(rng).unwrap().split(' ').map(|word| match word {
            "K" => format!("k{}", rng.random_range(0..keys)),
            "N" => (rng.random_range(0..3) * 4100 + rng.random_range(0..9)).to_string(),
            _ => word.to_owned(),
        });
        words.collect::<Vec<_>>().join(" ")
    };
    (0..count).map(command).collect()
}

#[test]
fn large_strings_change_as_with_single_commands_or_not_at_all() {
    let edits = [
        "SETRANGE K N N",
        "APPEND K N",
        "SETBIT K N 1",
        "BITFIELD K INCRBY u16 N 77",
        "PEXPIREAT K 1800000000000",
        "PERSIST K",
        "DIGEST K",
        "PEXPIRETIME K",
    ];
    change_as_with_single_commands_or_not_at_all(&edits);
}

fn change_as_with_single_commands_or_not_at_all(edits: &[&str]) {
    let others =
        ["RENAME K K", "COPY K K REPLACE", "MOVE K 1", "SWAPDB 0 1", "DEL K", "FLUSHDB", "SET K N"];
    let patterns = [&edits.repeat(4)[..], &others].concat();
    let (mut scripted, mut plain, mut rng) = (Node::new(1), Node::new(2), StdRng::seed_from_u64(1));
    run(&mut scripted, &[]);
    for _ in 0..400 {
        let commands = draw(&mut rng, &patterns, 2);
        let hash = scripted.state.hash();
        let aborted = run(&mut scripted, &[&commands[..], &["ABORT".into()]].concat());
        assert!(aborted.contains("over the limits"), "{aborted}");
        assert_eq!(scripted.state.hash(), hash);

        let replies = commands.iter().map(|it| plain.call(&it.split(' ').collect::<Vec<_>>()));
        let expected = format!(r"*{}\r\n{}", commands.len(), replies.collect::<String>());
        // A script gets the replies of RESP2, which has no booleans.
        let expected = expected.replace("#t", ":1").replace("#f", ":0");
        assert_eq!(run(&mut scripted, &commands), expected, "{commands:?}");
        for key in ["k0", "k1"] {
            assert_eq!(scripted.call(&["DUMP", key]), plain.call(&["DUMP", key]));
        }
    }
    assert_eq!(scripted.state.hash(), scripted.state.hash_from_scratch());
    assert_eq!(scripted.state.store.bytes(), scripted.state.store.bytes_from_scratch());
}

#[test]
fn a_script_does_not_copy_a_large_string() {
    let mut node = Node::new(1);
    node.call(&["SETRANGE", "k", "1000000", "x"]);
    node.call(&["APPEND", "k", "x"]);
    let address = |node: &Node, key| node.state.store.item(0, key).unwrap().value().as_ptr();
    let before = address(&node, b"k");
    run(&mut node, &["EXPIRE k 99", "SETBIT k 7 1", "APPEND k y", "GETBIT k 7"].map(String::from));
    assert_eq!(address(&node, b"k"), before);
    run(&mut node, &["RENAME k a", "PERSIST a", "STRLEN a"].map(String::from));
    assert_eq!(address(&node, b"a"), before);
}

#[test]
fn a_script_does_not_copy_a_large_filter() {
    let mut node = Node::new(1);
    node.call(&["BF.RESERVE", "k", "0.01", "1000000"]);
    let address = |node: &Node| node.state.store.item(0, b"k").unwrap().value().as_ptr();
    let before = address(&node);
    assert_eq!(run(&mut node, &["BF.ADD k a"; 2].map(String::from)), r"*2\r\n:1\r\n:0\r\n");
    assert_eq!(address(&node), before);
}

#[test]
fn a_script_pays_for_the_copies_of_a_json_command_that_fails() {
    let (mut node, long) = (Node::new(1), format!("{:?}", "x".repeat(4 << 20)));
    node.call(&["JSON.MSET", "long", "$", &long, "wide", "$", &format!("{:?}", [0; 3000])]);
    node.set_steps_max(200_000);
    let multiplying = format!("JSON.SET wide $[*] {:?}", "x".repeat(23_000));
    for command in ["JSON.GET long . .absent".to_owned(), multiplying] {
        let reply = run(&mut node, &[command]);
        assert!(reply.starts_with('-'), "{reply}");
    }
}

/// Before cluster version 9, each script sorts all keys itself.
#[test]
fn the_index_of_the_state_gives_the_pages_of_a_full_sort() {
    let common = [
        "MSET K 1 K 1 K 1",
        "SET K 1 PX 3",
        "DEL K",
        "SCAN 0 COUNT 99",
        "SCAN 600000000000",
        "KEYS k1*",
    ];
    let patterns = [&common.repeat(20)[..], &["FLUSHDB", "SWAPDB 0 1", "SELECT 1"]].concat();
    let [mut old, mut new] = [SHARDS, NEWEST].map(|version| Node::of_version(version, 1));
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..200 {
        let commands = draw(&mut rng, &patterns, 150);
        assert_eq!(run(&mut new, &commands), run(&mut old, &commands), "{commands:?}");
    }
}

#[test]
fn scan_and_randomkey_pay_only_for_the_keys_that_they_visit() {
    let mut node = Node::new(1);
    let mut steps = |script: &str| {
        let before = node.state.script_steps();
        assert_eq!(node.call(&["EVAL", script, "0"]), r"$-1\r\n");
        node.state.script_steps() - before
    };
    steps("for i = 1, 5000 do redis.call('SET', i, i) end");
    assert!(steps("redis.call('DEL', redis.call('RANDOMKEY')) redis.call('SCAN', 0)") < 3000);
    // Each page starts with all the keys that the script has removed.
    steps("for i = 1, 4999 do redis.call('DEL', redis.call('SCAN', 0, 'COUNT', 1)[2][1]) end");
    assert_eq!(node.call(&["DBSIZE"]), r":0\r\n");
}

#[test]
fn list_has_the_same_pages_and_steps_with_and_without_an_index() {
    let common = ["MSET K 1 K 2", "DEL K", "LIST k1", "LIST k LIMIT 3 AFTER K", "LIST k AFTER K"];
    let patterns = [&common.repeat(20)[..], &["FLUSHDB", "SWAPDB 0 1"]].concat();
    let [mut plain, mut indexed, mut unindexed] = [1, 2, 3].map(Node::new);
    let (mut old, mut rng) = (Node::of_version(SHARDS, 4), StdRng::seed_from_u64(1));
    // The integers include the version of a page, which differs outside a script.
    let without_integers = |reply: &str| -> String {
        reply.split(r"\r\n").filter(|line| !line.starts_with(':')).collect()
    };
    for _ in 0..100 {
        let commands = draw(&mut rng, &patterns, 40);
        let replies = commands.iter().map(|it| plain.call(&it.split(' ').collect::<Vec<_>>()));
        let expected = format!(r"*{}\r\n{}", commands.len(), replies.collect::<String>());
        let reply = run(&mut indexed, &commands);
        assert_eq!(without_integers(&reply), without_integers(&expected), "{commands:?}");
        assert_eq!(reply, run(&mut unindexed, &commands));
        assert_eq!(reply, run(&mut old, &commands));
        assert_eq!(indexed.state.script_steps(), unindexed.state.script_steps());
        while indexed.state.store.needs_maintenance() {
            indexed.state.store.do_maintenance();
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn filters_and_documents_change_as_with_single_commands_or_not_at_all() {
        // The first layer is long enough for a draft, and full after a few commands.
        change_as_with_single_commands_or_not_at_all(&[
            "BF.INSERT K CAPACITY 24 ERROR 1e-300 EXPANSION 1 ITEMS N N N N N N N N N",
            "BF.INSERT K CAPACITY 20000 ITEMS N",
            "BF.LOADCHUNK K N N",
            "BF.MEXISTS K N N",
            "PEXPIREAT K 1800000000000",
            "JSON.SET K $ []",
            "JSON.ARRAPPEND K . N",
        ]);
    }
}
