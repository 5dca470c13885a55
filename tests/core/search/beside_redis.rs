//! Random searches beside [`RedisStack`]. The test overwrites the index `search:index` and the keys
//! that start with `search:`.

use kvorum_protocol::resp::Version;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;

use super::{Node, compact, seeds, words};
use crate::support::redis_stack::RedisStack;
use crate::support::resp::Reply;

const DOCUMENTS: usize = 30;
const SEARCHES: usize = 400;

/// Hashes and JSON, each in both versions of RESP.
const RECORDED_SEEDS: std::ops::Range<u64> = 0..4;

/// Replaces each `<name>` with one of its alternatives in the grammar.
fn expand(pattern: &str, grammar: &str, rng: &mut SmallRng) -> String {
    let Some((before, rest)) = pattern.split_once('<') else { return pattern.into() };
    let Some((name, after)) = rest.split_once('>') else { return pattern.into() };
    let rules = grammar.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let chosen = rules.flat_map(|rule| rule.split(';')).choose(rng).expect(name);
    [before, &expand(chosen, grammar, rng), &expand(after, grammar, rng)].concat()
}

/// Scores and distances may differ in their last digits.
fn agree(ours: &str, theirs: &str) -> bool {
    let number = |word: &str| word.trim_start_matches(',').parse::<f64>().unwrap_or(f64::NAN);
    let is_close = |one: f64, other: f64| (one - other).abs() < 1e-6;
    let [ours, theirs] = [ours, theirs].map(|it| Vec::from_iter(it.split(' ')));
    ours.len() == theirs.len()
        && ours.iter().zip(&theirs).all(|it| it.0 == it.1 || is_close(number(it.0), number(it.1)))
}

#[test]
fn searches_have_the_replies_of_redis() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/core/search/grammar.txt");
    let grammar = std::fs::read_to_string(path).unwrap().replace("\\0", "\0");
    let (mut redis, mut differences) = (RedisStack::open("search"), Vec::new());
    let seeds = if redis.is_live() { seeds(8) } else { RECORDED_SEEDS };
    let mut ask =
        |line: &str| compact(&Reply::read(&mut &redis.ask(&words(line))[..]).unwrap().flattened());
    for seed in seeds {
        let (mut node, mut rng) = (Node::new(), SmallRng::seed_from_u64(seed));
        let mut draw = |name: &str| expand(&format!("<{name}>"), &grammar, &mut rng);
        node.version = if seed % 2 == 0 { Version::Resp2 } else { Version::Resp3 };
        ask(&format!("HELLO {}", 2 + seed % 2));
        ask("FT.DROPINDEX search:index DD");
        let kind = if seed % 4 < 2 { "hash" } else { "json" };
        let index = draw(&format!("{kind} index"));
        let documents = (0..DOCUMENTS).map(|id| draw(kind).replace('#', &id.to_string()));
        for line in [index].into_iter().chain(documents) {
            assert_eq!(node.write(&line), ask(&line), "{line}");
        }
        for line in (0..SEARCHES).map(|_| draw("request")) {
            let (ours, theirs) = (node.ask(&line), ask(&line));
            if !agree(&ours, &theirs) {
                differences
                    .push((line.len(), format!("seed {seed}: {line:?}\n  {ours}\n  {theirs}\n")));
            }
        }
    }
    ask("FT.DROPINDEX search:index DD");
    differences.sort();
    let shortest = String::from_iter(differences.iter().take(20).map(|it| &*it.1));
    assert!(differences.is_empty(), "{} differ; kvorum is first:\n{shortest}", differences.len());
}
