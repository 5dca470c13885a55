//! The decoder of `RESTORE`. The input is a payload without its checksum.
//!
//! A payload is rejected, or yields a value that `DUMP` and `RESTORE` reproduce exactly.
#![no_main]

use kvorum_fuzz::cluster::{Cluster, words};
use kvorum_fuzz::{bounded, with_crc64};
use kvorum_protocol::cluster_version::NEWEST;
use libfuzzer_sys::fuzz_target;

/// Leaves space for decompression, but not for a length that the input merely claims.
const MEMORY_BYTES_MAX: usize = 128 << 20;

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let mut cluster = Cluster::new(NEWEST);
    if let Some(payload) = restore_and_dump(&mut cluster, "first", with_crc64(input)) {
        assert_eq!(restore_and_dump(&mut cluster, "second", payload.clone()), Some(payload));
        // The headers of a filter come from the payload, and decide which bytes a command reads.
        cluster.call(0, &words(&["BF.MEXISTS", "first", "a", "b"]));
        cluster.call(0, &words(&["JSON.DEL", "first", "$..[0]"]));
        cluster.compare_contents();
    }
}));

fn restore_and_dump(cluster: &mut Cluster, key: &str, payload: Vec<u8>) -> Option<Vec<u8>> {
    cluster.call(0, &[words(&["RESTORE", key, "0"]), vec![payload]].concat());
    cluster.read_string(&words(&["DUMP", key]))
}
