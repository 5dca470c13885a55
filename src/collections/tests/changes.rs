//! Changes: any pair of collections, damaged chunks, and the work for a small change.

use super::formats::mutate;
use super::*;
use crate::stream::{Activity, IdempotentId, Pending, Progress, Stream, StreamId};

const ALL_KINDS: [Kind; 6] =
    [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream, Kind::Array];

pub(super) fn chunks(base: &Large, target: &Large, bytes_max: usize) -> Vec<Vec<u8>> {
    let mut changes = target.changes_since(base);
    let next = || {
        let mut chunk = Vec::new();
        let has_chunk = changes.next(bytes_max, &mut chunk);
        assert!(has_chunk || chunk.is_empty());
        has_chunk.then_some(chunk)
    };
    std::iter::from_fn(next).collect()
}

pub(super) fn contents(large: &Large) -> (Summary, Vec<u8>) {
    let mut bytes = Vec::new();
    let mut pieces = large.pieces();
    while pieces.next(usize::MAX, &mut bytes) {}
    (large.summary(), bytes)
}

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

pub(super) fn append(stream: &mut Stream, value: &[u8]) -> StreamId {
    let id = id(stream.metadata().last_id.ms + 1);
    stream.append(id, [(&b"f"[..], value)].into_iter()).unwrap();
    id
}

fn deliver(stream: &mut Stream, group: &[u8], consumer: &[u8], id: StreamId) {
    let group = stream.put_group(group, Progress { last_id: id, entries_read: None });
    let activity = Activity { seen_at: id.ms, active_at: None };
    let consumer = stream.put_consumer(group, consumer, activity);
    stream.put_pending(Pending { id, consumer, delivered_at: 1, deliveries: 1 });
}

fn write_stream(rng: &mut SmallRng, stream: &mut Stream, value: &[u8]) {
    let some = id(rng.random_range(0..=stream.metadata().last_id.ms));
    let (group, consumer) = ([rng.random_range(0..3)], [rng.random_range(0..3)]);
    match (rng.random_range(0..40), stream.group(&group).map(|group| group.key)) {
        (0, _) => stream.remove_group(&group),
        (1, Some(group)) => stream.remove_consumer(group, &consumer),
        (2, _) => _ = stream.remove(id(some.ms.saturating_sub(20))..=some),
        (3..6, _) => _ = stream.delete(some),
        (6..12, Some(group)) => _ = stream.remove_pending(group, some),
        (12..22, _) => deliver(stream, &group, &consumer, some),
        (22, _) => stream.order_deliveries(),
        (23, _) => stream.clear_idempotent_ids(),
        (24..28, _) => {
            stream.add_idempotent_id(IdempotentId {
                producer: &group,
                name: &consumer,
                entry: some,
            });
        }
        _ => _ = append(stream, value),
    }
}

/// Returns a later version of `large`.
pub(super) fn write(rng: &mut SmallRng, large: &Large, writes: usize) -> Large {
    let mut collection = Collection::Large(large.clone());
    for _ in 0..writes {
        let number = rng.random_range(0..200);
        let name = number.to_string().repeat([0, 1, 1, 20, 20, 20, 150][number % 7]).into_bytes();
        let (len, removed) = (collection.as_ref().len(), pick(rng, &[1, 1, 1, 1, 9]));
        let anywhere = rng.random_range(0..=len);
        let rank = pick(rng, &[0, anywhere, len.saturating_sub(1), len]);
        match (large.kind(), rng.random_range(0..6)) {
            (Kind::Stream, _) => write_stream(rng, collection.stream_mut(), &name),
            (_, 0) => collection.remove_range(rank..rank + removed),
            (Kind::List, _) => collection.list_mut().insert(rank, &name),
            _ => add(&mut collection, &name, rng.random_range(0..5)),
        }
    }
    collection.make_large().clone()
}

/// Returns the next version: mostly a successor of the last one, but also any other.
fn next_target(rng: &mut SmallRng, versions: &[Large]) -> Large {
    let (last, writes) = (versions.last().unwrap(), pick(rng, &[0, 1, 5, 40, 200]));
    match rng.random_range(0..8) {
        0 => write(rng, &Large::new(last.kind()), writes),
        1 => rebuild(last, 500),
        2 => {
            let earlier = &versions[rng.random_range(0..versions.len())];
            write(rng, earlier, writes)
        }
        _ => write(rng, last, writes),
    }
}

#[test]
fn a_stream_replaces_one_whose_serial_numbers_identify_other_members() {
    let [base, target] = [b"old", b"new"].map(|group| {
        let mut large = Large::new(Kind::Stream);
        deliver(large.stream_mut(), group, b"consumer", id(1));
        large
    });
    let mut copy = base.clone();
    for chunk in chunks(&base, &target, 0) {
        copy.apply_changes(&chunk).unwrap();
        copy = rebuild(&copy, 1000);
    }
    assert_eq!(contents(&copy), contents(&target));
}

#[test]
fn damaged_and_reordered_chunks_leave_a_valid_collection() {
    for kind in ALL_KINDS {
        let (mut rng, mut results) = (seeded(kind as u64), [0, 0]);
        for _ in 0..40 {
            let mut copy = write(&mut rng, &Large::new(kind), 20);
            let target = next_target(&mut rng, &[copy.clone()]);
            let mut chunks = chunks(&copy, &target, 0);
            chunks.retain(|chunk| !chunk.is_empty());
            for _ in 0..chunks.len().min(30) {
                let chunk = &chunks[rng.random_range(0..chunks.len())];
                for chunk in [&mutate(&mut rng, chunk), chunk] {
                    results[usize::from(copy.apply_changes(chunk).is_ok())] += 1;
                }
                rebuild(&copy, 1000);
            }
            copy.verify();
            write(&mut rng, &copy, 20);
        }
        assert!(results.iter().all(|&count| count > 100), "{kind:?}: {results:?}");
    }
}

#[test]
fn the_format_is_stable() {
    let encoded = |kind, old: &[u8], new: &[u8]| {
        let [base, target] = [old, new].map(|name| {
            let mut collection = Collection::new(kind);
            add(&mut collection, name, 2);
            collection.make_large().clone()
        });
        chunks(&base, &target, usize::MAX).concat()
    };
    assert_eq!(encoded(Kind::List, b"a", b"bc"), b"\x01\x01\0\0\x03\0bc");
    assert_eq!(encoded(Kind::Set, b"7", b"-10"), b"\x01\x017\0\x03-10");
    assert_eq!(encoded(Kind::SortedSet, b"b", b"a"), b"\x01\x01b\0\x02\x04a");
}

/// Asserts that the changes take at most `steps_max` steps and 5 KB.
fn assert_cheap(base: &Large, target: &Large, steps_max: usize) {
    let chunks = chunks(base, target, 0);
    let (kind, steps, bytes) = (base.kind(), chunks.len(), chunks.concat().len());
    assert!(steps <= steps_max && bytes <= 5000, "{kind:?}: {steps} steps, {bytes} bytes");
    let mut copy = base.clone();
    chunks.iter().for_each(|chunk| copy.apply_changes(chunk).unwrap());
    assert_eq!(copy.summary(), target.summary());
}

#[test]
fn a_queue_sends_neither_its_equal_nor_its_long_elements_again() {
    for (len, item) in [(20_000, &[b'x'; 190][..]), (20_000, b""), (50, &[b'x'; 3000])] {
        let mut list = Collection::Large(Large::new(Kind::List));
        (0..len).for_each(|_| list.list_mut().insert(0, item));
        let base = list.make_large().clone();
        list.list_mut().insert(0, item);
        list.remove_range(len..len + 1);
        assert_cheap(&base, list.make_large(), 250);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_copy_follows_any_sequence_of_versions_and_can_restart_after_every_chunk() {
        for kind in ALL_KINDS {
            let mut rng = seeded(kind as u64);
            let (mut versions, mut copy) = (vec![Large::new(kind)], Large::new(kind));
            for _ in 0..100 {
                let target = next_target(&mut rng, &versions);
                let bytes_max = pick(&mut rng, &[0, 600, 5000, usize::MAX]);
                for chunk in chunks(versions.last().unwrap(), &target, bytes_max) {
                    assert!(chunk.len() <= bytes_max.max(4200));
                    copy.apply_changes(&chunk).unwrap();
                    if !chunk.is_empty() && (bytes_max > 0 || rng.random_ratio(1, 20)) {
                        copy = rebuild(&copy, 1000);
                    }
                }
                assert_eq!(contents(&copy), contents(&target), "{kind:?}");
                versions.push(target);
            }
        }
    }

    #[test]
    fn a_small_change_to_a_big_collection_takes_few_steps() {
        // A leaf holds 10 of these elements, so reading all of them would take 2,000 steps.
        const LEN: u32 = 20_000;
        let prefix = "x".repeat(190);
        for kind in KINDS {
            let mut collection = numbered(kind, &prefix, LEN);
            let base = collection.make_large().clone();
            assert_cheap(&base, &base, 1);
            add(&mut collection, b"new", 1);
            collection.remove_range(5000..5001);
            assert_cheap(&base, collection.make_large(), 250);
        }
        let mut large = Large::new(Kind::Stream);
        for _ in 0..LEN {
            let id = append(large.stream_mut(), prefix.as_bytes());
            deliver(large.stream_mut(), b"group", b"consumer", id);
        }
        let (base, stream) = (large.clone(), large.stream_mut());
        let group = stream.group(b"group").unwrap().key;
        stream.remove(id(0)..=id(20));
        stream.remove_pending(group, id(1));
        deliver(stream, b"group", b"other", id(7));
        assert_cheap(&base, &large, 500);
    }
}
