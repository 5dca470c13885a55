//! Mutation tests for the simulator. Real bugs from other systems are injected one at a time, and
//! each must be found quickly. A missed bug indicates a missing fault or invariant.

use std::collections::BTreeSet;

use kvorum_crash::injected_bugs::Bug;
use kvorum_test_support::witnesses::Witnesses;

use crate::cluster::{
    BLOCKING_SEEDS, ETCD_SEEDS, LEASE_SEEDS, PINNED_SEEDS, SICK_SEEDS, USER_SEEDS,
};
use crate::{number, runner, shards, variable};

/// Every bug has to be found within so many seeds.
const SEEDS_MAX: u64 = 500;

/// The distance between the first seeds of two searches for one bug.
const STRIDE: u64 = 100_000;

#[test]
fn every_seeded_bug_is_found() {
    find_all(&Bug::ALL, "sim/cluster/witnesses.txt");
}

#[test]
fn every_seeded_bug_of_sharding_is_found() {
    find_all(&Bug::OF_SHARDS, "sim/shards/witnesses.txt");
}

#[test]
fn every_seeded_bug_of_a_failed_group_is_found() {
    find_all(&Bug::OF_DISASTERS, "sim/shards/disaster_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_a_rebuild_is_found() {
    find_all(&Bug::OF_REBUILDS, "sim/shards/rebuild_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_health_is_found() {
    find_all(&Bug::OF_HEALTH, "sim/cluster/health_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_formation_is_found() {
    find_all(&Bug::OF_FORMATION, "sim/formation_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_limits_is_found() {
    find_all(&Bug::OF_LIMITS, "sim/limit_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_links_is_found() {
    find_all(&Bug::OF_LINKS, "sim/link_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_a_read_lease_is_found() {
    find_all(&Bug::OF_READ_LEASES, "sim/cluster/lease_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_a_grant_is_found() {
    find_all(&Bug::OF_GRANTS, "sim/cluster/grant_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_a_shortcut_is_found() {
    find_all(&Bug::OF_SHORTCUTS, "sim/cluster/shortcut_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_clocks_is_found() {
    find_all(&Bug::OF_CLOCKS, "sim/cluster/clock_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_durability_is_found() {
    find_all(&Bug::OF_DURABILITY, "sim/power_witnesses.txt");
}

#[test]
fn every_seeded_bug_of_search_is_found() {
    find_all(&Bug::OF_SEARCH, "sim/search_witnesses.txt");
}

/// Returns the seed at which the searches for a bug begin.
fn first_seed(bug: Bug) -> u64 {
    match bug {
        Bug::EtcdIndexLostAtInstall | Bug::EtcdReadIsLocal => ETCD_SEEDS,
        Bug::TrustsLaggingMember | Bug::WritesPassUserChange => USER_SEEDS,
        Bug::CommitsBeforeBarrier | Bug::PromotionCommitsUnsynced => {
            crate::power::SCRIPTED_SEEDS.start
        }
        Bug::WakeUpLost => BLOCKING_SEEDS,
        Bug::FollowerCountsInOldTerm => PINNED_SEEDS,
        Bug::ReadNotPinned | Bug::PinnedWriteResent => PINNED_SEEDS + LEASE_SEEDS,
        _ if Bug::OF_HEALTH.contains(&bug) => SICK_SEEDS,
        _ if Bug::OF_READ_LEASES.contains(&bug) || Bug::OF_GRANTS.contains(&bug) => LEASE_SEEDS,
        _ if Bug::OF_FORMATION.contains(&bug) => crate::formation::SEEDS.start,
        _ if Bug::OF_LIMITS.contains(&bug) => crate::limits::SEEDS.start,
        _ if Bug::OF_SEARCH.contains(&bug) => crate::search::SEEDS.start,
        _ if Bug::OF_LINKS.contains(&bug) => crate::links::SEEDS.start,
        _ if Bug::OF_DURABILITY.contains(&bug) => crate::power::SEEDS.start,
        _ if Bug::OF_SHARDS.contains(&bug) => shards::RANDOM_SEEDS.start,
        _ if Bug::OF_DISASTERS.contains(&bug) => shards::DISASTER_SEEDS.start,
        _ if Bug::OF_REBUILDS.contains(&bug) => shards::REBUILD_SEEDS.start,
        _ => 0,
    }
}

/// Returns the first failure among `count` seeds.
fn search(bug: Bug, start: u64, count: u64) -> Option<runner::Failed> {
    runner::run(start..start + count, Some(bug), |_| {}).err()
}

fn find_all(bugs: &[Bug], file: &str) {
    if let Some(searches) = variable("KVORUM_SIM_SEARCHES") {
        return measure_searches(bugs, number(&searches));
    }
    let mut witnesses = Witnesses::read(file);
    let is_missed = |&bug: &Bug| {
        let reveals = |seed: &u64| search(bug, *seed, 1).is_some();
        witnesses
            .find(bug, reveals, || Some(search(bug, first_seed(bug), SEEDS_MAX)?.seed))
            .is_none()
    };
    let missed: Vec<Bug> = bugs.iter().copied().filter(is_missed).collect();
    assert!(missed.is_empty(), "not found within {SEEDS_MAX} seeds: {missed:?}");
    witnesses.finish();
}

/// Searches for each bug several times, and prints how many seeds that takes.
fn measure_searches(bugs: &[Bug], searches: u64) {
    let mut missed = Vec::new();
    println!("| bug | seeds to find it (median of {searches}) | broken rule |");
    println!("|---|---|---|");
    for &bug in bugs {
        let (mut counts, mut rules) = (Vec::new(), BTreeSet::new());
        for start in (0..searches).map(|search| first_seed(bug) + search * STRIDE) {
            let failed = search(bug, start, SEEDS_MAX);
            rules.extend(failed.as_ref().map(|failed| failed.violation.rule));
            counts.push(failed.map(|failed| failed.seed - start + 1));
        }
        counts.sort_unstable_by_key(|count| count.unwrap_or(u64::MAX));
        let median = counts[counts.len() / 2].map_or("not found".to_owned(), |it| it.to_string());
        println!("| {bug:?} | {median} | {} |", Vec::from_iter(rules).join("; "));
        if counts.contains(&None) {
            missed.push(bug);
        }
    }
    assert!(missed.is_empty(), "not found within {SEEDS_MAX} seeds: {missed:?}");
}

/// The nodes detect a diverged state themselves, without the global observer.
#[test]
fn the_nodes_detect_a_diverged_state() {
    const RULE: &str = "no node detects a divergence";
    let is_found = |seed| {
        let run = runner::run(seed..seed + 1, Some(Bug::DeleteSkipped), |_| {});
        run.is_err_and(|failed| failed.violation.rule == RULE)
    };
    assert!((0..100).any(is_found), "no node has detected the divergence");
}
