//! Sends the same requests to kvorum and to a real etcd, and compares the responses, including
//! revisions and error texts.
//!
//! Each request reaches a random node of three. Each side uses gRPC or JSON at random, so etcd also
//! checks kvorum's field numbers and JSON names. `KVORUM_ETCD_SEEDS` sets the number of seeds.
//!
//! # Intended differences
//!
//! The generator avoids these cases, or [`pair`] removes them from the responses.
//!
//! | case | etcd 3.4 | kvorum | reason |
//! |---|---|---|---|
//! | cluster id, member id, term | its own | its own | They identify the server. |
//! | remaining TTL, generated lease id | by its clock | by its clock | They depend on the time. |
//! | order of leases | by expiry | by expiry | Close expiry times depend on each server's clock. |
//! | order of the keys of a lease | unspecified | sorted | etcd iterates over a Go map. |
//! | HTTP status of gRPC code 9 | 412 | 400 | As in etcd 3.6. |
//! | Unlock without a key | code 2 | code 3 | It is an invalid argument, as for a delete. |
//! | Campaign again with a new value | header before the write | after it | As for any write. |
//! | text of a JSON syntax error | Go's | serde's | Clients do not match it. |
//! | sort option out of range | ignored, or a crash | an error | As in etcd 3.6. |
//! | Txn with a bad Range before a bad Put | the Put's error | the first | As in etcd 3.6. |
//! | `sort_target` and `limit`, no order | sorts `limit` + 1 keys | sorts all | A bug in etcd. |
//! | Txn that puts and deletes a key | sometimes accepted | refused | A bug in etcd. |
//! | watch from the compacted revision | loses deletes, `prev_kv` | complete | A bug in etcd. |
//! | id of a compacted watch | in use until canceled | free | The watch has ended. |
//! | revisions in one watch response | up to 1,000 | limited by size | Clients accept any number. |
//! | header of a watch response | current revision | may be earlier | Clients resume after it. |

mod events;
mod generator;
mod pair;
mod watches;

use kvorum_etcd::messages::*;

use self::generator::Generator;
use self::pair::Pair;
use crate::harness::{bytes, delete, get, get_from, put, txn, watch_from};

/// Each round has its own watches, and may end with a compaction.
const ROUNDS: usize = 16;
const REQUESTS_PER_ROUND: usize = 60;
const WATCHES_PER_ROUND: usize = 6;

fn limits(pair: &mut Pair) {
    let reads = |count| vec![Operation::Range(get("a")); count];
    for count in [128, 129] {
        pair.compare(&txn(reads(count)));
        // A nested transaction shares the limit with its parent.
        pair.compare(&txn([reads(99), vec![Operation::Txn(txn(reads(count - 100)))]].concat()));
    }
    pair.compare(&TxnRequest { success: vec![RequestOp::default()], ..TxnRequest::default() });
    pair.compare(&TxnRequest::default());
    for length in [1_500_000, 1_600_000] {
        pair.compare_grpc(&put("large", &"v".repeat(length)));
    }
    pair.compare(&delete("large"));
    for (id, ttl) in [(1, 9_000_000_000), (2, 9_000_000_001), (3, -1)] {
        pair.compare(&LeaseGrantRequest { id, ttl });
    }
    pair.compare(&AuthenticateRequest { name: "ada".into(), password: "secret".into() });
}

fn locks(pair: &mut Pair) {
    pair.compare(&LeaseGrantRequest { id: 0xab, ttl: 3600 });
    for lease in [0xab, 0xab, 0xcd] {
        pair.compare(&LockRequest { name: bytes("lock"), lease });
    }
    pair.compare(&get_from("lock"));
    for key in ["lock/ab", "lock/ab"] {
        pair.compare(&UnlockRequest { key: bytes(key) });
    }
}

fn elections(pair: &mut Pair) {
    let (name, lease) = (bytes("election"), 0xef);
    let leader = LeaderRequest { name: name.clone() };
    pair.compare(&LeaseGrantRequest { id: lease, ttl: 3600 });
    pair.compare(&leader);
    let rev = pair.revision + 1;
    for _ in 0..2 {
        pair.compare(&CampaignRequest { name: name.clone(), lease, value: bytes("first") });
        pair.compare(&leader);
    }
    let key = |rev| Some(LeaderKey { name: name.clone(), key: bytes("election/ef"), rev, lease });
    for key in [None, key(rev + 1), key(rev), key(rev)] {
        pair.compare(&ProclaimRequest { leader: key.clone(), value: bytes("second") });
        pair.compare(&leader);
        pair.compare(&ResignRequest { leader: key });
        pair.compare(&leader);
    }
}

/// One revision whose events exceed the size of a message.
fn fragments(pair: &mut Pair) {
    for key in ["x1", "x2", "x3"] {
        pair.compare_grpc(&put(key, &"v".repeat(800_000)));
    }
    let watch = WatchCreateRequest { prev_kv: true, fragment: true, ..watch_from("x", 0) };
    let watches = pair.watch_grpc(vec![watch]);
    pair.compare(&DeleteRangeRequest { range_end: bytes("y"), ..delete("x") });
    assert!(pair.compare_watches(watches) > 0, "kvorum sent no fragment");
}

/// The keys of an expired lease are deleted in one revision.
fn expiry(pair: &mut Pair) {
    let watches = pair.watch(vec![WatchCreateRequest { prev_kv: true, ..watch_from("y", 0) }]);
    let attach = |key| Operation::Put(PutRequest { lease: 9, ..put(key, "leased") });
    pair.send_and_await_expiry(9, &txn([attach("y2"), attach("y1")]));
    pair.compare(&get_from("y"));
    pair.compare_watches(watches);
}

mod slow {
    use super::*;

    #[test]
    fn random_requests_get_equal_responses() {
        let seeds = std::env::var("KVORUM_ETCD_SEEDS").map_or(1, |count| count.parse().unwrap());
        for seed in 0..seeds {
            println!("seed {seed}");
            let (mut pair, mut generator) = (Pair::start(seed), Generator::new(seed));
            for _ in 0..ROUNDS {
                let watches = pair.watch(generator.watches(WATCHES_PER_ROUND, pair.revision));
                (0..REQUESTS_PER_ROUND).for_each(|_| generator.send_request(&mut pair));
                pair.compare_watches(watches);
                generator.compact(&mut pair);
            }
            // A generator whose requests all fail would prove nothing.
            assert!(pair.revision > 200 && pair.errors.len() >= 9, "{:?}", pair.errors);
        }
    }

    #[test]
    fn limits_locks_and_expiry_are_equal() {
        let mut pair = Pair::start(0);
        limits(&mut pair);
        locks(&mut pair);
        elections(&mut pair);
        fragments(&mut pair);
        expiry(&mut pair);
    }
}
