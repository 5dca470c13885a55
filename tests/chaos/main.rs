//! Chaos tests on clusters of real processes: killed and paused nodes, network partitions, slow and
//! corrupting links, and failing, stalled or full disks.
//!
//! Clients record a history throughout. After each scenario, the history must be linearizable, all
//! nodes must have the same state, and every acknowledged write must be in every log ([`verdict`]).
//! Scenarios advance on completed requests rather than on time, so a stuck cluster cannot pass.
//!
//! Each scenario prints one line. Scenarios that need unavailable features (network namespaces,
//! loop mounts) are skipped, and each line shows the number skipped. `KVORUM_CHAOS_SECONDS=600
//! cargo test --test chaos` repeats each scenario for ten minutes.
//!
//! [`machines`] tests a store of several groups, and runs once with its own clients.

mod anything;
mod balancer;
mod crashes;
mod cuts;
mod disks;
mod learners;
mod links;
mod machines;
mod network;
mod proxy;
mod rebuild;
mod stop;
mod traffic;
mod trial;
mod verdict;
mod watches;

use kvorum_test_support as support;
