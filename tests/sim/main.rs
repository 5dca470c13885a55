//! A deterministic simulator of whole clusters. It runs the server's [`kvorum_replica::Replica`]
//! and storage code for each node, all in one thread. Clocks, network, disks and clients are
//! simulated, with fault injection. A global observer checks the invariants after every step.
//!
//! # Layout
//! - [`world`]: the machines, their processes, the network and the event loop.
//! - [`cluster`]: the clients, faults and invariants of a store of one group.
//! - [`shards`]: those of several groups that move slots.
//! - [`formation`]: those of voters with empty disks.
//! - [`limits`]: those of a group that fills its disks.
//! - [`links`]: those of a group whose links are slow, or drop large messages.
//! - [`power`]: those of a group that acknowledges writes before a sync, and loses power.
//! - [`search`]: those of a group with a search index.
//!
//! # Running it
//! `cargo test --test sim` runs a short version. Environment variables:
//! - `KVORUM_SIM_SEED=7` runs one seed and prints its options and its last events
//!   (`KVORUM_SIM_LINES` sets how many);
//! - `KVORUM_SIM_SEEDS=0..100` runs a range of seeds;
//! - `KVORUM_SIM_SEARCHES=5` searches five times for each injected bug, instead of trying its
//!   stored seed;
//! - `KVORUM_SIM_FOREVER=1` runs until interrupted, from a seed taken from the clock.
//!
//! [`seeded_bugs`] injects known bugs into the core, one at a time, and checks that each is found.
//! `KVORUM_SIM_BUG=VotesTwice` enables that bug in any of the runs above.

mod cluster;
mod formation;
mod limits;
mod links;
mod power;
mod runner;
mod search;
mod seeded_bugs;
mod shards;
mod world;

use kvorum_test_support::{history, linearizable, memory_disk, register};

use std::ops::Range;

use kvorum_crash::injected_bugs::Bug;

use crate::cluster::{
    BLOCKING_SEEDS, CONSUL_SEEDS, ETCD_SEEDS, LEASE_SEEDS, PINNED_SEEDS, SICK_SEEDS, USER_SEEDS,
};
use crate::world::COLD_SEEDS;

/// The short form.
const SEEDS: Range<u64> = 0..30;

/// The seeds of the short form that also have etcd clients.
const SEEDS_WITH_ETCD: Range<u64> = ETCD_SEEDS..ETCD_SEEDS + 30;

/// The seeds of the short form that also revoke permissions.
const SEEDS_WITH_USERS: Range<u64> = USER_SEEDS..USER_SEEDS + 12;

/// The seeds of the short form that also have Consul clients.
const SEEDS_WITH_CONSUL: Range<u64> = CONSUL_SEEDS..CONSUL_SEEDS + 8;

/// The seeds of the short form that also have blocked commands.
const SEEDS_WITH_BLOCKING: Range<u64> = BLOCKING_SEEDS..BLOCKING_SEEDS + 20;

/// How many events a failure shows.
const LINES: usize = 60;

fn number<N: std::str::FromStr>(text: &str) -> N {
    text.parse().unwrap_or_else(|_| panic!("{text} is not a number"))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn seeds(text: &str) -> Range<u64> {
    let parsed = text
        .split_once("..")
        .and_then(|(start, end)| Some(start.trim().parse().ok()?..end.trim().parse().ok()?));
    parsed.unwrap_or_else(|| panic!("KVORUM_SIM_SEEDS={text}: expected a range such as 0..100"))
}

/// The bug that the environment asks for.
fn bug() -> Option<Bug> {
    let name = variable("KVORUM_SIM_BUG")?;
    let all =
        [&Bug::ALL[..], &Bug::OF_SHARDS, &Bug::OF_HEALTH, &Bug::OF_LIMITS, &Bug::OF_LINKS].concat();
    let all = [&all[..], &Bug::OF_DISASTERS, &Bug::OF_REBUILDS, &Bug::OF_READ_LEASES].concat();
    let all = [&all[..], &Bug::OF_SHORTCUTS, &Bug::OF_DURABILITY, &Bug::OF_CLOCKS].concat();
    let all = [&all[..], &Bug::OF_FORMATION, &Bug::OF_GRANTS].concat();
    let bug = all.iter().find(|bug| format!("{bug:?}") == name);
    Some(*bug.unwrap_or_else(|| panic!("KVORUM_SIM_BUG={name}: one of {all:?}")))
}

fn run(seeds: Range<u64>, progress: impl FnMut(&runner::Total) + Send) {
    match runner::run(seeds, bug(), progress) {
        Ok(total) => println!("{total}"),
        Err(failed) => {
            let report = runner::replay(failed.seed, bug(), LINES);
            let is_same = report.result.as_ref().err() == Some(&failed.violation);
            println!("{report}");
            assert!(is_same, "it did not fail again in the same way: {failed:?}");
            panic!("seed {}: {}: {}", failed.seed, failed.violation.rule, failed.violation.what);
        }
    }
}

#[test]
fn no_write_comes_between_a_pinned_read_and_its_write() {
    for first in [PINNED_SEEDS, PINNED_SEEDS + LEASE_SEEDS] {
        run(first..first + 8, |_| {});
    }
}

#[test]
fn etcd_clients_see_every_revision_once() {
    run(SEEDS_WITH_ETCD, |_| {});
}

#[test]
fn no_write_follows_the_revocation_of_its_user() {
    run(SEEDS_WITH_USERS, |_| {});
}

#[test]
fn consuls_records_are_consistent_and_equal_on_all_nodes() {
    run(SEEDS_WITH_CONSUL, |_| {});
}

#[test]
fn blocked_pops_lose_no_element_and_no_wake_up() {
    run(SEEDS_WITH_BLOCKING, |_| {});
}

#[test]
fn cold_values_break_no_invariant() {
    for (first, count) in [(SEEDS.end, 6), (BLOCKING_SEEDS, 2), (shards::RANDOM_SEEDS.start, 1)] {
        run(COLD_SEEDS + first..COLD_SEEDS + first + count, |_| {});
    }
}

#[test]
fn a_seed_determines_all_events() {
    let replay = |seed| runner::replay(seed, None, LINES);
    for seed in (0..7).chain([COLD_SEEDS]) {
        let (once, again) = (replay(seed), replay(seed));
        assert_eq!(once.hash, again.hash, "seed {seed}");
        assert_ne!(once.hash, replay(seed + 1).hash);
    }
}

/// Prints the options and the trace of `KVORUM_SIM_SEED`.
#[test]
fn replay() {
    let Some(seed) = variable("KVORUM_SIM_SEED") else { return };
    let lines = variable("KVORUM_SIM_LINES").map_or(LINES, |lines| number(&lines));
    let report = runner::replay(number(&seed), bug(), lines);
    println!("{report}");
    assert!(report.result.is_ok(), "seed {seed} fails");
}

mod long {
    use super::*;

    #[test]
    fn whole_clusters_keep_all_invariants() {
        if variable("KVORUM_SIM_SEED").is_some() {
            return;
        }
        if variable("KVORUM_SIM_FOREVER").is_none() {
            let chosen = variable("KVORUM_SIM_SEEDS").map(|text| seeds(&text));
            return run(chosen.unwrap_or(SEEDS), |_| {});
        }
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let start = u64::from(now.expect("the clock is set").subsec_nanos()) << 20;
        println!("from seed {start} on");
        run(start..u64::MAX, |total| {
            if total.seeds.is_multiple_of(500) {
                println!("{total}");
            }
        });
    }

    #[test]
    fn a_fit_majority_writes_while_other_disks_are_full_or_stalled() {
        run(SICK_SEEDS..SICK_SEEDS + 18, |_| {});
    }

    #[test]
    fn reads_under_a_lease_are_linearizable() {
        run(LEASE_SEEDS..LEASE_SEEDS + 12, |_| {});
    }
}
