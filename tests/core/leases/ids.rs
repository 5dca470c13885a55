//! The ids of leases that belong to a slot.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, SHARDS};
use kvorum_protocol::shards::{hash_slot, lease_id};
use kvorum_protocol::{LogIndex, LogTimeMs};

use crate::support::replica::Replica;

/// The log index at which the ids first wrap around.
const WRAP: u64 = (1 << 39) - (1 << 34);

/// Grants a lease in the entry at `index`.
fn grant_at(replica: &mut Replica, index: u64) -> u64 {
    replica.state.store.clock.advance(LogIndex(index - 1), LogTimeMs(replica.time_ms));
    replica.call("LEASE GRANTFOR k 60000")[1..].parse().unwrap()
}

fn id(index: u64) -> u64 {
    lease_id(LogIndex(index), hash_slot(b"k")).0
}

#[test]
fn ids_wrap_below_2_to_the_53_and_skip_existing_leases() {
    let mut replica = Replica::at_version(RELEASE_0_1_3);
    let indexes = [WRAP - 1, WRAP, 2 * WRAP - 1, 2 * WRAP, 500 * WRAP + 7];
    let ids = indexes.map(|index| grant_at(&mut replica, index));
    assert_eq!(ids, [WRAP - 1, 0, 1, 2, 7].map(id));
    assert_eq!(lease_id(LogIndex(WRAP - 1), 16_383).0, (1 << 53) - 1);
}

#[test]
fn a_large_id_of_version_8_stays_valid() {
    let mut replica = Replica::at_version(SHARDS);
    let large = grant_at(&mut replica, WRAP);
    assert_eq!(large, id(WRAP));
    replica.raise(RELEASE_0_1_3);
    assert_eq!(replica.call(&format!("LEASE KEEPALIVE {large}")), "*1 :60000");
}
