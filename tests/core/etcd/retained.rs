//! Reads and watches that are in progress while their revision is compacted and purged.

use kvorum_etcd::Scan;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Writes and deletes random keys, whose values are long enough for several slices.
fn change(replica: &mut Replica, random: &mut StdRng) {
    for _ in 0..150 {
        let key = format!("k{}", random.random_range(0..60));
        match random.random_bool(0.3) {
            true => _ = replica.send(&Write::DeleteRange(delete(&key, ""))),
            false => _ = replica.put(&key, &random.random::<u32>().to_string().repeat(9000)),
        }
    }
}

fn compact_all(replica: &mut Replica) {
    replica.compact(replica.state.etcd().revision()).unwrap();
    replica.purge();
}

fn events(replica: &Replica, first: i64) -> Result<Vec<Event>, Error> {
    let (view, mut events) = (replica.state.etcd(), Vec::new());
    for revision in first..=view.revision() {
        events.extend(view.changes(revision, 0)?.map(|change| view.event(&change, true)));
    }
    Ok(events)
}

#[test]
fn a_scan_returns_its_revision_in_any_order() {
    let mut random = StdRng::seed_from_u64(1);
    for (sort_target, sort_order) in [(0, 0), (0, 2), (3, 1), (4, 2)] {
        let mut replica = replica();
        change(&mut replica, &mut random);
        let request = RangeRequest { sort_target, sort_order, ..all_keys() };
        let expected = replica.state.etcd().range(&request).unwrap().kvs;
        let mut scan = Scan::new(replica.state.etcd(), request).unwrap();
        replica.state.store.etcd.retain(scan.revision(), usize::MAX);
        let (mut kvs, mut slices) = (Vec::new(), 0);
        while !scan.is_done() {
            change(&mut replica, &mut random);
            compact_all(&mut replica);
            kvs.extend(scan.next(replica.state.etcd()).unwrap().kvs);
            slices += 1;
        }
        assert!(slices > 2 && kvs == expected, "{sort_target} {sort_order}");
    }
}

#[test]
fn a_watch_has_all_events_within_the_memory_limit_and_the_state_is_unaffected() {
    let [mut whole, mut retaining, mut limited, mut plain] = [(); 4].map(|()| replica());
    retaining.state.store.etcd.retain(50, usize::MAX);
    limited.state.store.etcd.retain(50, 1 << 20);
    for replica in [&mut whole, &mut retaining, &mut limited, &mut plain] {
        change(replica, &mut StdRng::seed_from_u64(2));
    }
    [&mut retaining, &mut limited, &mut plain].into_iter().for_each(compact_all);
    assert!(events(&retaining, 50) == Ok(events(&whole, 50).unwrap()));
    assert_eq!(retaining.state.bytes(), plain.state.bytes());
    assert_eq!(retaining.state.hash_from_scratch(), plain.state.hash_from_scratch());

    let oldest = limited.state.etcd().oldest();
    assert!(limited.state.etcd().retained_bytes() <= 1 << 20);
    assert!(oldest < plain.state.etcd().oldest());
    assert!(events(&limited, oldest) == events(&whole, oldest));
    assert_eq!(events(&limited, oldest - 1).err(), Some(Error::Compacted));

    assert!(!retaining.state.store.etcd.retain(i64::MAX, usize::MAX));
    assert_eq!(retaining.state.etcd().retained_bytes(), 0);
    assert_eq!(events(&retaining, 50).err(), Some(Error::Compacted));
}
