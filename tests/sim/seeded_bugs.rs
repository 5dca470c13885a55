//! Mutation tests for the simulator. Real bugs from other systems are injected one at a time, and
//! each must be found quickly. A missed bug indicates a missing fault or invariant.

use std::collections::BTreeMap;

use kvorum::core::injected_bugs::Bug;

use crate::etcd::ETCD_SEEDS;
use crate::{number, runner, shards, variable};

/// Every bug has to be found within so many seeds.
const SEEDS_MAX: u64 = 500;

/// Between the seeds where two searches for one bug begin.
const STRIDE: u64 = 100_000;

/// How often each bug is searched for.
fn searches() -> u64 {
    variable("KVORUM_SIM_SEARCHES").map_or(1, |searches| number(&searches))
}

/// What the searches for one bug have found.
struct Found {
    /// How many seeds each search took; `None` where it found nothing.
    seeds: Vec<Option<u64>>,
    /// Which rules were broken, how often.
    rules: BTreeMap<&'static str, usize>,
}

fn search(bug: Bug) -> Found {
    let mut found = Found { seeds: Vec::new(), rules: BTreeMap::new() };
    let first = match bug {
        Bug::EtcdIndexLostAtInstall | Bug::EtcdReadIsLocal => ETCD_SEEDS,
        _ if Bug::OF_SHARDS.contains(&bug) => shards::RANDOM_SEEDS.start,
        _ => 0,
    };
    for start in (0..searches()).map(|search| first + search * STRIDE) {
        match runner::run(start..start + SEEDS_MAX, Some(bug), |_| {}) {
            Err(failed) => {
                found.seeds.push(Some(failed.seed - start + 1));
                *found.rules.entry(failed.violation.rule).or_default() += 1;
            }
            Ok(_) => found.seeds.push(None),
        }
    }
    found
}

impl Found {
    fn median(&self) -> Option<u64> {
        let mut seeds: Vec<u64> =
            self.seeds.iter().map(|seeds| seeds.unwrap_or(u64::MAX)).collect();
        seeds.sort_unstable();
        Some(seeds[seeds.len() / 2]).filter(|median| *median < u64::MAX)
    }
}

#[test]
fn every_seeded_bug_is_found() {
    search_for(&Bug::ALL);
}

#[test]
fn every_seeded_bug_of_sharding_is_found() {
    search_for(&Bug::OF_SHARDS);
}

fn search_for(bugs: &[Bug]) {
    let mut missed = Vec::new();
    println!("| bug | seeds to find it (median of {}) | broken rule |", searches());
    println!("|---|---|---|");
    for &bug in bugs {
        let found = search(bug);
        let rules: Vec<&str> = found.rules.keys().copied().collect();
        let median = found.median().map_or("not found".to_owned(), |median| median.to_string());
        println!("| {bug:?} | {median} | {} |", rules.join("; "));
        if found.seeds.contains(&None) {
            missed.push(bug);
        }
    }
    assert!(missed.is_empty(), "not found within {SEEDS_MAX} seeds: {missed:?}");
}

/// A node that applies wrongly is found by the nodes themselves, not only by an observer who sees
/// all states.
#[test]
fn the_nodes_find_a_state_that_differs() {
    const RULE: &str = "nobody is found to have another state";
    let is_found = |seed| {
        let run = runner::run(seed..seed + 1, Some(Bug::DeleteSkipped), |_| {});
        run.is_err_and(|failed| failed.violation.rule == RULE)
    };
    assert!((0..100).any(is_found), "nobody has noticed");
}
