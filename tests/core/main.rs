//! The pure core, driven by scripts, by chance and beside another Raft; and what clients see of it.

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
