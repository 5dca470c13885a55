use kvorum_commands::keyspace::KeyUsage::{Frequency, IdleSeconds};
use kvorum_protocol::LogTimeMs;

use super::*;

/// The first second of a minute.
const START: u64 = 1_800_000_000;

fn empty_store(policy: EvictionPolicy) -> Store {
    let (mut store, mut measures) = (Store::new(1), Measures::default());
    measures.add(1, policy);
    store.usage.configure(measures, true);
    store
}

fn fill(store: &mut Store, keys: u32) {
    (0..keys).for_each(|key| store.set(LogIndex(1), &key.to_le_bytes(), b"v"));
}

fn store_of(keys: u32, policy: EvictionPolicy) -> Store {
    let mut store = empty_store(policy);
    pass(&store, 0);
    store.usage.configure(store.usage.measures, true);
    fill(&mut store, keys);
    store
}

fn pass(store: &Store, seconds: u64) {
    store.usage.advance(&store.table, START + seconds);
}

fn read(store: &Store, key: u32) {
    let key = key.to_le_bytes();
    assert!(store.read(store.table.hash(&key), 0, &key).is_some());
}

fn usage(store: &Store, key: u32) -> KeyUsage {
    store.usage.of(store.item(0, &key.to_le_bytes()).unwrap())
}

#[test]
fn each_key_has_its_own_idle_time_while_the_table_grows() {
    let mut store = store_of(1000, EvictionPolicy::None);
    for key in 0..1000 {
        pass(&store, key.into());
        read(&store, key);
    }
    (1000..100_000u32).for_each(|key| store.set(LogIndex(2), &key.to_le_bytes(), b"v"));
    pass(&store, 5000);
    assert!((0..1000).all(|key| usage(&store, key) == IdleSeconds(5000 - u64::from(key))));
}

#[test]
fn an_idle_time_does_not_wrap() {
    for step in [1, 700, 86_400] {
        let store = store_of(100, EvictionPolicy::Lru);
        (0..=86_400 / step).for_each(|count| pass(&store, count * step));
        pass(&store, 86_400);
        assert!((0..100).all(|key| matches!(usage(&store, key), IdleSeconds(85_000..=86_400))));
    }
}

#[test]
fn a_count_grows_and_decays_as_in_redis() {
    let store = store_of(1, EvictionPolicy::Lfu);
    assert_eq!(usage(&store, 0), Frequency(5));
    let mut reads = 0;
    for (total, counts) in [(1, 6..=6), (1000, 14..=26), (100_000, 130..=160), (1 << 20, 255..=255)]
    {
        (reads..total).for_each(|_| read(&store, 0));
        reads = total;
        std::assert_matches!(usage(&store, 0), Frequency(count) if counts.contains(&count));
    }
    (0..=200 * 60).for_each(|second| pass(&store, second));
    assert_eq!(usage(&store, 0), Frequency(55));
}

#[test]
fn a_count_survives_every_change_of_its_item() {
    let mut store = store_of(1, EvictionPolicy::Lfu);
    (0..1 << 20).for_each(|_| read(&store, 0));
    let (key, far) = (0u32.to_le_bytes(), Some(LogTimeMs(u64::MAX)));
    for (deadline, len) in [(None, 1), (None, 100), (None, 9000), (far, 9000), (far, 1), (None, 1)]
    {
        store.put(LogIndex(2), 0, &key, deadline, &vec![0; len]);
        store.patch(store.table.hash(&key), LogIndex(3), 0, &key, &[(len + 99, b"x")], &|it| it);
        store.update_fields(LogIndex(4), 0, &key, |it| it.deadline = deadline.xor(far));
        assert_eq!(usage(&store, 0), Frequency(255), "{deadline:?}, {len}");
    }
}

#[test]
fn muted_reads_and_reads_under_lrm_do_not_count() {
    let store = store_of(1, EvictionPolicy::Lru);
    pass(&store, 9);
    let muted = store.usage.mute();
    read(&store, 0);
    drop(muted);
    assert_eq!(usage(&store, 0), IdleSeconds(9));
    let mut store = store_of(1, EvictionPolicy::Lrm);
    pass(&store, 9);
    read(&store, 0);
    assert_eq!(usage(&store, 0), IdleSeconds(9));
    fill(&mut store, 1);
    assert_eq!(usage(&store, 0), IdleSeconds(0));
}

#[test]
fn a_report_has_each_changed_mark_once_and_only_raises_the_use() {
    let [mut one, other] = [0; 2].map(|_| store_of(50_000, EvictionPolicy::Lru));
    assert_eq!(one.usage.take_report(1), None, "every node applies the writes");
    pass(&one, 3);
    (0..3).for_each(|_| (0..25_000).for_each(|key| read(&one, key)));
    let report = one.usage.take_report(1).unwrap();
    assert_eq!(report.len(), 25_000 * 10);
    pass(&other, 5);
    read(&other, 0);
    UsageRecords(&other).merge(&report);
    let idle = |key| [0, 2, 5][usize::from(key > 0) + usize::from(key >= 25_000)];
    assert!((0..50_000).all(|key| usage(&other, key) == IdleSeconds(idle(key))));
}

#[test]
fn restored_marks_include_the_time_for_which_the_node_was_stopped() {
    for (policy, expected) in
        [(EvictionPolicy::Lru, IdleSeconds(7020)), (EvictionPolicy::Lfu, Frequency(255 - 117))]
    {
        let (stopped, mut records) = (store_of(1, policy), Vec::new());
        (0..1 << 20).for_each(|_| read(&stopped, 0));
        (0..BUCKETS).for_each(|number| UsageRecords(&stopped).write_bucket(number, &mut records));
        let mut started = Store::new(1);
        fill(&mut started, 1);
        UsageRecords(&started).restore(START, &records);
        started.usage.configure(stopped.usage.measures, false);
        pass(&started, 7020);
        assert_eq!(usage(&started, 0), expected);
    }
}

#[test]
fn a_key_without_a_mark_stays_idle_across_restarts() {
    let mut records = Vec::new();
    for second in [0, 1000, 2000] {
        let mut store = Store::new(1);
        fill(&mut store, 1);
        UsageRecords(&store).restore(START + second, &std::mem::take(&mut records));
        assert_eq!(usage(&store, 0), IdleSeconds(second));
        (0..BUCKETS).for_each(|number| UsageRecords(&store).write_bucket(number, &mut records));
    }
}

proptest::proptest! {
    #[test]
    fn damaged_records_cause_no_panic(second in 0..u64::MAX / 1000, mark: u16, records: Vec<u8>) {
        let mut store = empty_store(EvictionPolicy::Lfu);
        fill(&mut store, 1);
        let mut own = Vec::new();
        records::put_record(store.table.hash(&[0; 4]), Mark(mark), &mut own);
        UsageRecords(&store).restore(second, &[own, records].concat());
        pass(&store, 0);
        std::assert_matches!(usage(&store, 0), Frequency(_));
    }
}
