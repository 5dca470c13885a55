//! The policies and the bounds of a store with `--resident-max`.

mod collections;
mod space_lock;

use std::ops::Range;
use std::sync::Arc;
use std::{fs, thread};

use kvorum_core::state::store::ColdItems;
use kvorum_core::state::store::tier::{self, Pressure, STEP_BYTES, Tier, Waiter};
use kvorum_protocol::{Op, Read, Request, cluster_version};
use kvorum_values::{FREE_SPACE, Sizes, ValueFiles};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::memory_volume::{Fault, MemoryVolume, spill};
use crate::support::replica::Replica;
use crate::support::until;

const RESIDENT_MAX: usize = 2 << 20;
const SIZES: Sizes = Sizes { block_bytes: 128 << 10, segment_bytes_min: 512 << 10 };
const VALUE_BYTES: usize = 8000;
/// The values of these keys take four times the limit.
const KEYS: usize = 1000;

fn value(key: usize) -> Vec<u8> {
    format!("{key:08}").repeat(VALUE_BYTES / 8).into_bytes()
}

struct Node {
    replica: Replica,
    volume: MemoryVolume,
    files: Arc<ValueFiles>,
    /// The number of entries that have waited for a value.
    waits: usize,
}

impl Node {
    fn empty() -> Node {
        let (mut replica, volume) =
            (Replica::at_version(cluster_version::NEWEST), MemoryVolume::default());
        let tiering = volume.tiering(RESIDENT_MAX, SIZES);
        tier::enable(&mut replica.state.store, Some(tiering.clone()));
        replica.state.history.reduce();
        Node { replica, volume, files: tiering.files, waits: 0 }
    }

    fn loaded() -> Node {
        let mut node = Node::empty();
        node.set(0..KEYS);
        node
    }

    fn tier(&self) -> Tier<'_> {
        Tier::of(&self.replica.state.store).unwrap()
    }

    fn resident_bytes(&self) -> usize {
        self.tier().resident_bytes()
    }

    /// Runs turns and jobs until a reactor would sleep.
    fn settle(&mut self) {
        let store = &mut self.replica.state.store;
        for _ in 0..10_000 {
            store.do_maintenance();
            spill(store);
            let is_woken = self.volume.take_wake_up() && !self.files.has_failed();
            let has_work = Tier::of(store).is_some_and(Tier::has_work);
            if !(is_woken || has_work || store.needs_maintenance()) {
                return;
            }
        }
        panic!("the store is in a busy loop");
    }

    fn set(&mut self, keys: impl IntoIterator<Item = usize>) {
        for key in keys {
            self.replica.apply(Op::Set { key: key.to_string().as_bytes(), value: &value(key) });
            self.settle();
        }
    }

    fn fetch(&self, connection: u64, key: usize) -> bool {
        let (waiter, key) = (Waiter::Connection(connection), key.to_string());
        self.replica.state.fetch(waiter, &Request::Read(Read::Get(key.as_bytes())))
    }

    /// Checks values as a client would, and returns the number of reads from the files.
    fn get(&mut self, keys: Range<usize>) -> u64 {
        let before = self.files.statistics().reads;
        for key in keys {
            if !self.fetch(0, key) {
                while self.files.run_job(0) {}
                self.settle();
                assert!(self.fetch(0, key), "a fetched value stays until it is used");
            }
            let (state, name) = (&self.replica.state, key.to_string().into_bytes());
            assert!(
                state.found(state.store.table.hash(&name), &name).unwrap().value() == value(key)
            );
        }
        self.files.statistics().reads - before
    }

    /// Returns keys whose values are only in the files.
    fn absent<const N: usize>(&self) -> [usize; N] {
        let item = |key: &usize| self.replica.state.store.item(0, key.to_string().as_bytes());
        let mut keys = (0..KEYS).filter(|key| item(key).is_some_and(|it| it.is_absent()));
        [(); N].map(|()| keys.next().unwrap())
    }
}

#[test]
fn the_floor_follows_each_write() {
    let mut node = Node::loaded();
    let floor = |node: &Node| node.tier().floor_bytes();
    let (before, key) = (floor(&node), "k".repeat(10_000));
    node.replica.call(&format!("SET {key} v"));
    assert!(floor(&node) > before + key.len());
    node.replica.call(&format!("DEL {key}"));
    assert!(floor(&node) < before + key.len() / 2);
}

#[test]
fn the_accounting_returns_to_zero() {
    let changes = [
        "GET K",
        "DEL K",
        "SET K short",
        "APPEND K x",
        "SETRANGE K 100000 x",
        "SETBIT K 1 1",
        "EXPIRE K 100",
        "PERSIST K",
        "RENAME K a-longer-name-of-K",
        "COPY K copy-K",
        "MOVE K 1",
    ];
    let (mut node, mut rng) = (Node::loaded(), SmallRng::seed_from_u64(0));
    for change in changes.iter().cycle().take(KEYS) {
        node.replica.call(&change.replace('K', &rng.random_range(0..KEYS / 2).to_string()));
        node.settle();
    }
    let store = &node.replica.state.store;
    assert_eq!(store.bytes(), store.bytes_from_scratch());
    assert_eq!(node.replica.call("FLUSHALL"), "+OK");
    node.settle();
    assert_eq!((node.files.accounted(), node.files.statistics().live_bytes), ((0, 0), 0));
    assert!(node.volume.bytes() <= SIZES.segment_bytes_min, "only the open segment remains");
}

#[test]
fn overwrites_keep_the_memory_and_the_files_bounded() {
    let (mut node, mut rng) = (Node::loaded(), SmallRng::seed_from_u64(0));
    for _ in 0..5 * KEYS {
        node.set([rng.random_range(0..KEYS)]);
        assert!(node.resident_bytes() <= RESIDENT_MAX);
        assert!(node.volume.bytes() <= 2 * (KEYS * VALUE_BYTES + SIZES.segment_bytes_min));
    }
    let (statistics, stored_bytes) = (node.files.statistics(), 6 * KEYS * VALUE_BYTES);
    assert!(statistics.written_bytes < 2 * stored_bytes as u64, "{statistics:?}");
    assert_eq!(statistics.reads, 0);
    node.get(0..KEYS);
}

#[test]
fn neither_a_scan_nor_a_bulk_load_displaces_a_hot_value() {
    let (mut node, hot) = (Node::loaded(), || 0..KEYS / 20);
    assert_eq!([(); 8].map(|()| node.get(hot()))[6..], [0, 0]);
    assert!(node.get(hot().end..KEYS) > 0);
    assert_eq!(node.get(hot()), 0, "after a scan");
    node.set(KEYS..2 * KEYS);
    assert_eq!(node.get(hot()), 0, "after a bulk load");
}

#[test]
fn a_new_hot_set_replaces_the_old_one() {
    let (mut node, count) = (Node::loaded(), RESIDENT_MAX / 2 / VALUE_BYTES);
    for first in [0, count] {
        let reads = [(); 100].map(|()| node.get(first..first + count));
        assert!(reads.ends_with(&[0]), "{reads:?}");
    }
}

#[test]
fn an_unchanged_value_is_written_once() {
    let mut node = Node::loaded();
    assert!(node.get(0..KEYS) > 0 && node.get(0..KEYS) > 0);
    assert!(node.files.statistics().written_bytes < (KEYS * (VALUE_BYTES + 8)) as u64);
}

#[test]
fn a_snapshot_writes_a_value_back_without_reallocating_it() {
    let mut node = Node::loaded();
    node.replica.apply(Op::Set { key: b"short", value: &[7; 1000] });
    let store = &mut node.replica.state.store;
    let address = store.item(0, b"short").unwrap().value().as_ptr();
    store.begin_walk(store.applied());
    ColdItems::write_back(store);
    while !store.walk(usize::MAX, usize::MAX, &mut Vec::new()).is_last {
        while ColdItems::take(store).is_some() {}
    }
    let item = store.item(0, b"short").unwrap();
    assert_eq!((item.is_cold(), item.value().as_ptr()), (true, address));
}

#[test]
fn the_sweep_gives_a_snapshot_no_more_cold_keys_than_its_disk_takes() {
    const MANY: u32 = 120_000;
    let mut node = Node::empty();
    for key in 0..MANY {
        node.replica.apply(Op::Set { key: format!("{key:0100}").as_bytes(), value: &[7; 600] });
        if key % 1000 == 0 {
            node.settle();
        }
    }
    let store = &mut node.replica.state.store;
    store.begin_walk(store.applied());
    node.replica.call("FLUSHALL");
    node.settle();
    let store = &mut node.replica.state.store;
    assert!(store.is_flushing() && store.stray_bytes() < 2 * STEP_BYTES, "{}", store.stray_bytes());
    let mut saved = 0;
    while store.is_flushing() {
        let before = saved;
        saved += store.take_strays().map_or(0, |(keys, _)| keys);
        saved += ColdItems::take(store).map_or(0, |items| items.keys());
        assert!(saved > before || store.needs_maintenance(), "the sweep needs only the disk");
        store.do_maintenance();
    }
    assert!(saved > MANY / 2, "{saved}");
}

#[test]
fn a_stalled_read_delays_only_its_client() {
    let mut node = Node::loaded();
    let [stalled, other] = node.absent();
    assert!(!node.fetch(1, stalled) && !node.fetch(2, other));
    assert!(node.files.run_job(1));
    tier::maintain(&mut node.replica.state.store, |_| Vec::new());
    assert_eq!(*node.tier().ready_waiters(), [Waiter::Connection(2)]);
    assert!(!node.fetch(1, stalled) && node.fetch(2, other));

    // The late result must not replace a newer value.
    node.replica.call(&format!("SET {stalled} newer"));
    node.settle();
    assert!(node.fetch(1, stalled));
    assert_eq!(node.replica.call(&format!("GET {stalled}")), "$5 newer");
    assert_eq!(node.files.statistics().blocking_reads, 0);
}

#[test]
fn a_damaged_value_is_reported_and_never_loaded() {
    for fault in [Fault::Unreadable, Fault::FlippedBit] {
        let mut node = Node::loaded();
        let [key] = node.absent();
        node.volume.set_fault(Some(fault));
        assert!(!node.fetch(1, key));
        node.settle();
        assert!(node.files.damage().is_some() && !node.fetch(1, key));
        assert_eq!(node.absent(), [key]);
    }
}

#[test]
fn reads_keep_the_memory_bounded_while_the_disk_is_full() {
    let mut node = Node::loaded();
    node.set(KEYS..4 * KEYS);
    node.volume.set_fault(Some(Fault::Full));
    node.set(4 * KEYS..11 * KEYS / 2);
    assert_eq!(node.tier().pressure(), Some(Pressure::DiskFull));
    node.get(0..11 * KEYS / 2);
    assert!(node.resident_bytes() <= RESIDENT_MAX + 4 * STEP_BYTES);

    node.volume.set_fault(None);
    node.settle();
    assert_eq!(node.tier().pressure(), None);
    assert!(node.resident_bytes() <= RESIDENT_MAX);
}

#[test]
fn a_refused_block_is_not_retried_while_the_free_space_is_claimed() {
    let mut node = Node::empty();
    node.volume.set_fault(Some(Fault::Full));
    node.set(0..KEYS / 2);
    assert!(node.files.has_failed());
    node.volume.set_fault(None);
    let files = &node.files;
    thread::scope(|scope| {
        let pending = FREE_SPACE.begin_allocation();
        let retry = thread::Builder::new().name(RETRY_THREAD.into());
        let retry = retry.spawn_scoped(scope, || files.write_block()).unwrap();
        until("the retry waits or ends", || {
            (retry.is_finished() || is_blocked(RETRY_THREAD)).then_some(())
        });
        assert_eq!(files.statistics().written_bytes, 0);
        drop(pending);
        assert!(retry.join().unwrap());
    });
}

const RETRY_THREAD: &str = "block-retry";

/// Whether the thread of this name is waiting in the kernel.
fn is_blocked(name: &str) -> bool {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let mut states = threads.filter_map(|it| fs::read_to_string(it.path().join("stat")).ok());
    states.any(|stat| stat.contains(&format!("({name}) S ")))
}

#[test]
fn the_free_space_cannot_be_claimed_during_the_write_of_a_block_or_its_retry() {
    let mut node = Node::empty();
    node.volume.set_fault(Some(Fault::Full));
    node.set(0..KEYS / 2);
    assert!(node.files.has_failed());
    node.volume.set_fault(None);
    assert!(node.files.write_block(), "the retry");
    assert!(node.files.write_block(), "the next block");
    assert_eq!(node.volume.unprotected_writes(), 0);
}
