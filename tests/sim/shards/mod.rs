//! The test of a sharded store: several groups that move slots among them under client load.
//!
//! # Layout
//! - [`store`]: the hooks into the event loop, and faults; [`requests`]: client requests, and the
//!   steps between groups; [`options`]: the configuration of a seed.
//! - [`operator`]: builds the store, plans moves and waits for their end.
//! - [`disasters`]: groups that are down for long, lost, empty or restored, and the remedies.
//! - [`rebuild`]: groups that lose their majority; [`subscribers`]: messages between groups.
//! - [`clients`]: routing, retries and sessions; [`workload`]: their commands.
//! - [`observer`]: the invariants; [`contents`]: comparisons of the keys of a slot.
//! - [`map`]: the cost of keeping the slot map of many groups up to date.
//! - [`mutations`]: replays the logs of a store with damaged steps.
//!
//! # Running it
//! The seed selects the test, so the variables of the [crate](crate) apply here too:
//! - [`RANDOM_SEEDS`] have random plans and faults. For a long search, run
//!   `KVORUM_SIM_SEEDS=3000000000..3000100000 cargo test --test sim whole_clusters`.
//! - [`CRASH_POINT_SEEDS`] crash a leader at each step entry of a move in turn. The short form
//!   runs two of the eight variants; `KVORUM_SIM_SEEDS=4000000000..4000000008` runs all.
//! - [`DISASTER_SEEDS`] harm a whole group in the middle of a move.
//! - [`REBUILD_SEEDS`] take the majority of some groups away.
//! - `KVORUM_SIM_GROUPS=333 cargo test --test sim -- --nocapture shards::map` measures the map.

mod clients;
mod contents;
mod disasters;
mod map;
mod mutations;
mod observer;
mod operator;
mod options;
mod rebuild;
mod requests;
mod store;
mod subscribers;
mod workload;

use std::ops::Range;

use crate::runner;

pub use store::Store;

pub const RANDOM_SEEDS: Range<u64> = 3_000_000_000..4_000_000_000;

/// The three lowest bits select the size of the groups, the moment of the crash, and whether the
/// moves are cancelled.
pub const CRASH_POINT_SEEDS: Range<u64> = 4_000_000_000..4_100_000_000;

/// The seed modulo 8 selects the disaster.
pub const DISASTER_SEEDS: Range<u64> = 4_100_000_000..4_200_000_000;

/// The seed modulo 16 selects the step after which the operator's command is interrupted.
pub const REBUILD_SEEDS: Range<u64> = 4_200_000_000..4_290_000_000;

/// Whether a seed belongs to this test.
pub fn has_seed(seed: u64) -> bool {
    [RANDOM_SEEDS, CRASH_POINT_SEEDS, DISASTER_SEEDS, REBUILD_SEEDS]
        .iter()
        .any(|seeds| seeds.contains(&seed))
}

#[test]
fn moves_survive_a_crash_at_each_step() {
    crate::run(CRASH_POINT_SEEDS.start + 3..CRASH_POINT_SEEDS.start + 5, |_| {});
}

#[test]
fn a_store_survives_the_failure_of_a_whole_group() {
    crate::run(DISASTER_SEEDS.start..DISASTER_SEEDS.start + 16, |_| {});
}

#[test]
fn a_rebuild_survives_a_crash_at_each_step() {
    crate::run(REBUILD_SEEDS.start..REBUILD_SEEDS.start + 32, |_| {});
}

#[test]
fn a_seed_determines_all_events() {
    let hash = || runner::replay(RANDOM_SEEDS.start, None, 1).hash;
    assert_eq!(hash(), hash());
}

mod long {
    use super::*;

    #[test]
    fn slots_move_under_load_and_faults() {
        crate::run(RANDOM_SEEDS.start..RANDOM_SEEDS.start + 8, |_| {});
        assert!(crate::world::requests::has_waited_for(kvorum_core::delays::Delay::SlotMove));
    }
}
