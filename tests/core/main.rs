//! Tests of the deterministic core: scripted, randomized and against another Raft implementation.
//! Also the linearizability tests.

mod collections;
mod etcd;
mod features;
mod floor;
mod golden;
mod leases;
mod linearizability;
mod long_strings;
mod memory;
mod model;
mod one_state;
mod raft_rs;
mod scripts;
mod search;
mod tiering;

use kvorum_test_support as support;
