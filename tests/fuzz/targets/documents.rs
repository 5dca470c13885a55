//! Commands on documents and Bloom filters, one per line, with spaces between their arguments.
//!
//! Unlike in `applied`, the fuzzer writes the arguments itself. Two replicas must agree on every
//! write, and whatever the commands leave in the key `k` must survive `DUMP` and `RESTORE`.
#![no_main]

use kvorum_fuzz::bounded;
use kvorum_fuzz::cluster::{Cluster, Words, words};
use kvorum_protocol::cluster_version::NEWEST;
use libfuzzer_sys::fuzz_target;

/// Leaves space for the largest value in both replicas, with its payload and its copy.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// An input ends at this size of the data, because it could create any number of large values.
const STATE_BYTES_MAX: usize = 1 << 20;

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let mut cluster = Cluster::new(NEWEST);
    let lines = input.split(|byte| *byte == b'\n');
    for line in lines.filter(|it| it.starts_with(b"JSON.") || it.starts_with(b"BF.")) {
        cluster.call(0, &Words::from_iter(line.split(|byte| *byte == b' ').map(Vec::from)));
        if cluster.state().bytes() > STATE_BYTES_MAX {
            break;
        }
    }
    if let Some(payload) = cluster.read_string(&words(&["DUMP", "k"])) {
        let mut restore = words(&["RESTORE", "k", "0"]);
        restore.push(payload);
        cluster.call(1, &restore);
        assert!(cluster.read(1, &words(&["DUMP", "k"])) == cluster.read(0, &words(&["DUMP", "k"])));
    }
    cluster.compare_contents();
}));
