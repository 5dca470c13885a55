//! Tests of the deterministic core: scripted, randomized and against another Raft implementation.
//! Also the linearizability tests.

#[path = "../support/mod.rs"]
mod support;

mod features;
mod golden;
mod leases;
mod linearizability;
mod memory;
mod model;
mod one_state;
mod raft_rs;
mod scripts;
