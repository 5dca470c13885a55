//! Tests of the deterministic core, scripted and randomized, and the linearizability tests.

mod collections;
mod database_limits;
mod documents;
mod etcd;
mod features;
mod floor;
mod freeing;
mod golden;
mod key_indexes;
mod leases;
mod linearizability;
mod local_reads;
mod long_strings;
mod memory;
mod model;
mod one_state;
mod runs;
mod scripts;
mod search;
mod tiering;
mod versions;

use kvorum_test_support as support;
