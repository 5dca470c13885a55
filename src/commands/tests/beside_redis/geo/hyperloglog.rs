//! HyperLogLog values and estimates.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};

use super::outcome;
use crate::draw::Command;
use crate::node::Node;
use crate::redis::Redis;
use crate::{Hooks, compare_with, difference, words};

const SPARSE: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
const DENSE: &[u8] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";

/// Returns up to 20 random bytes, so that the hash function sees all lengths of a last word.
pub fn element(random: &mut SmallRng) -> Vec<u8> {
    (0..random.random_range(0..=20)).map(|_| random.random()).collect()
}

fn pfadd(key: &str, count: usize, random: &mut SmallRng) -> Command {
    ["PFADD".into(), key.into()].into_iter().chain((0..count).map(|_| element(random))).collect()
}

fn set(key: &str, value: Vec<u8>) -> Command {
    vec!["SET".into(), key.into(), value]
}

/// Clears the estimate that Redis's `PFCOUNT` caches in a value.
fn without_cache(_: &[Vec<u8>], mut reply: Vec<u8>) -> Vec<u8> {
    if let Some(at) = reply.windows(4).position(|bytes| bytes == b"HYLL") {
        reply.iter_mut().skip(at + 8).take(8).for_each(|byte| *byte = 0);
    }
    reply
}

#[track_caller]
fn assert_same(redis: &mut Redis, commands: &[Command], hooks: Hooks) {
    if let Some(found) = difference(redis, "2", commands, hooks) {
        panic!("{}\n{found}", crate::shown(&found.command[..found.command.len().min(4)]));
    }
}

#[test]
fn hyperloglog() {
    let patterns = [
        "PFADD <key> [<counted>|<value>]*",
        "PFADD <key> [<counted>|<value>]*",
        "PFCOUNT <key> [<key>]*",
        "PFMERGE <key> [<key>]*",
        "GET <key>",
        "EXPIRE <key> 1000",
        "TTL <key>",
    ];
    let set_up = |random: &mut SmallRng| {
        let [a, b] = ["a", "b"].map(|key| pfadd(key, random.random_range(0..40), random));
        vec![a, b, words(["SET c text", "LPUSH c x", "PFADD c"].choose(random).unwrap())]
    };
    compare_with("hyperloglog", &patterns, Hooks { set_up, normalize: without_cache });
}

/// Only `PFCOUNT` of one key caches, so all bytes must be equal here.
#[test]
fn values_are_those_of_redis_before_and_after_they_become_dense() {
    let random = &mut SmallRng::seed_from_u64(1);
    let mut commands = Vec::new();
    for count in [800, 700].into_iter().chain([10; 50]).chain([50_000]) {
        commands.extend([pfadd("a", count, random), words("GET a"), words("PFCOUNT a a")]);
        if count > 10 {
            commands.push(pfadd("b", 500, random));
            commands.extend(["PFMERGE b a", "GET b", "PFMERGE c a", "GET c", "DEL c"].map(words));
        }
    }
    assert_same(&mut Redis::start(), &commands, Hooks::NONE);
    let mut node = Node::new();
    let sizes = commands.iter().filter(|command| command[..2] == words("PFADD a")).map(|command| {
        node.ask(0, command);
        outcome(&mut node, "STRLEN a").starts_with(":12304 ")
    });
    let are_dense: Vec<bool> = sizes.take(52).collect();
    assert!(!are_dense[2] && are_dense[51], "the small steps must include the conversion");
}

/// Real elements rarely hit adjacent registers, so this merges values that have many.
#[test]
fn adjacent_runs_are_split_and_joined_as_in_redis() {
    let (mut redis, random) = (Redis::start(), &mut SmallRng::seed_from_u64(2));
    for _ in 0..30 {
        let mut commands = Vec::new();
        for _ in 0..3 {
            let runs = [0x00, 0x01, 0x80, 0x80, 0x81, 0x83, 0x84, 0x86, 0xFC];
            let runs: Vec<u8> = (0..40).map(|_| *runs.choose(random).unwrap()).collect();
            let covered: u16 = runs.iter().map(|run| u16::from(run & 3) + 1).sum();
            commands.push(set("b", [SPARSE, &runs, &(0x7FFF - covered).to_be_bytes()].concat()));
            commands.extend(["PFMERGE a b", "GET a"].map(words));
        }
        assert_same(&mut redis, &commands, Hooks::NONE);
    }
}

#[test]
fn foreign_and_corrupt_values_get_the_replies_of_redis() {
    let (mut redis, random) = (Redis::start(), &mut SmallRng::seed_from_u64(3));
    let mut noise = |bytes| {
        let mut noise = vec![0; bytes];
        random.fill_bytes(&mut noise);
        noise
    };
    let cached = b"HYLL\x01\0\0\0\x2A\0\0\0\0\0\0\0";
    let mut values = vec![
        Vec::new(),
        SPARSE[..15].to_vec(),
        SPARSE.to_vec(),
        DENSE.to_vec(),
        [b"hyll", &SPARSE[4..], b"\x7F\xFF"].concat(),
        [b"HYLL\x02", &SPARSE[5..], b"\x7F\xFF"].concat(),
        [SPARSE, b"\x7F\xFE"].concat(),
        [SPARSE, b"\x7F\xFF\x80"].concat(),
        [SPARSE, b"\x7F\xFE\x83"].concat(),
        [SPARSE, &b"\x7F\xFF".repeat(1000)].concat(),
        [SPARSE, &b"\x40\0".repeat(16_384)].concat(),
        [SPARSE, &[0xFF; 4096]].concat(),
        [SPARSE, &[0xFF; 4097]].concat(),
        [&cached[..], b"\x7F\xFF"].concat(),
        [&cached[..], b"corrupt\0"].concat(),
        [DENSE, &noise(12_287)].concat(),
        [DENSE, &noise(12_288)].concat(),
        [DENSE, &noise(12_289)].concat(),
    ];
    // Redis reads beyond a value that ends within a run, which the last byte here prevents.
    values.extend((1..30).map(|bytes| [SPARSE, &noise(bytes), b"\0"].concat()));
    for value in values {
        let mut commands = vec![set("a", value)];
        let probes = "PFCOUNT a,PFCOUNT a a,PFMERGE b a,GET b,PFADD a x,GET a,PFMERGE a,GET a";
        commands.extend(probes.split(',').map(words));
        assert_same(&mut redis, &commands, Hooks { normalize: without_cache, ..Hooks::NONE });
    }
}

#[test]
fn a_failed_pfadd_and_any_pfcount_change_nothing() {
    let (mut node, random) = (Node::new(), &mut SmallRng::seed_from_u64(4));
    for (runs, command, expected) in [
        (&b"\x7F\x00"[..], pfadd("a", 1000, random), "-INVALIDOBJ"),
        (b"\x7F", pfadd("a", 1, random), "-INVALIDOBJ"),
        (&[0; 40_000], pfadd("a", 1, random), "-INVALIDOBJ"),
        (b"\x80\x7F\xFE", words("PFCOUNT a"), ":1\r\n"),
    ] {
        node.ask(0, &set("a", [SPARSE, runs].concat()));
        let before = node.ask(0, &words("GET a"));
        assert!(node.ask(0, &command).starts_with(expected.as_bytes()));
        assert_eq!(node.ask(0, &words("GET a")), before);
    }
}

#[test]
fn a_union_of_too_many_keys_is_refused() {
    let reply = outcome(&mut Node::new(), &format!("PFMERGE a{}", " b".repeat(65_536)));
    assert!(reply.starts_with("-ERR") && reply.contains("1073741824"), "{reply}");
}
