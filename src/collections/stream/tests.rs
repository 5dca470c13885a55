//! Compares streams with a model, and feeds them damaged pieces.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{Collection, Kind, Large, Piece, Summary};

const ALL: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

type Bytes = Vec<u8>;
type OwnedFields = Vec<(Bytes, Bytes)>;

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: BTreeMap<StreamId, OwnedFields>,
    groups: BTreeMap<Bytes, ModelGroup>,
    /// The entry and the name of each idempotent ID of a producer.
    producers: BTreeMap<Bytes, BTreeSet<(StreamId, Bytes)>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct ModelGroup {
    progress: Progress,
    consumers: BTreeMap<Bytes, Activity>,
    /// The owner and the number of deliveries.
    pending: BTreeMap<StreamId, (Bytes, u64)>,
}

fn id(ms: u64) -> StreamId {
    StreamId { ms, seq: 0 }
}

fn borrowed(fields: &OwnedFields) -> impl Fields<'_> {
    fields.iter().map(|(name, value)| (&name[..], &value[..]))
}

fn owned(entry: Entry<'_>) -> (StreamId, OwnedFields) {
    let fields: Vec<_> =
        entry.fields().map(|(name, value)| (name.into(), value.to_vec())).collect();
    assert_eq!(fields.len(), entry.field_count());
    (entry.id, fields)
}

/// Reads everything, and asserts that the indexes agree with the records.
fn read(stream: &Stream) -> Model {
    let group = |group: Group<'_>| {
        let pending = stream.pending(group.key, ALL);
        let consumers = stream.consumers(group.key).map(|consumer| {
            let own = pending.clone().filter(|pending| pending.consumer == consumer.key);
            assert!(stream.pending_of(consumer.key, ALL).eq(own));
            assert_eq!(stream.consumer(group.key, consumer.name), Some(consumer));
            (consumer.name.to_vec(), consumer.activity)
        });
        let consumers = consumers.collect();
        let ordered = pending.clone().filter(|_| stream.orders_deliveries());
        let ordered: BTreeSet<_> = ordered.map(|it| (it.delivered_at, it.id)).collect();
        assert!(stream.by_delivery(group.key).eq(ordered));
        let owner =
            |it: Pending| (it.id, (stream.consumer_name(it.consumer).into(), it.deliveries));
        let (progress, pending) = (group.progress, pending.map(owner).collect());
        (group.name.to_vec(), ModelGroup { progress, consumers, pending })
    };
    let entries: Vec<_> = stream.entries(ALL).map(owned).collect();
    assert!(entries.is_sorted_by(|one, other| one.0 < other.0));
    assert_eq!(entries.len(), stream.len());
    assert_eq!(stream.blocks().map(Block::entry_count).sum::<usize>(), stream.len());
    assert_eq!(stream.members.len(), stream.serials.len());
    assert_eq!(stream.pending.len(), stream.owned.len());
    assert!(stream.deliveries().is_none_or(|index| index.len() == stream.pending.len()));
    let named = |id: IdempotentId<'_>| {
        assert_eq!(stream.entry_named(id.producer, id.name, 0), Some(id.entry));
        (id.entry, id.name.to_vec())
    };
    let producers = stream.producers(StreamId::MIN);
    let producers =
        producers.map(|(name, ids)| (name.to_vec(), ids.map(named).collect())).collect();
    let (entries, groups) = (entries.into_iter().collect(), stream.groups().map(group).collect());
    Model { entries, groups, producers }
}

fn large(stream: &Stream) -> Large {
    Collection::from(stream.clone()).make_large().clone()
}

fn pieces(stream: &Stream, bytes_max: usize) -> Vec<Bytes> {
    let mut pieces = large(stream).pieces();
    let next = || {
        let mut bytes = Vec::new();
        pieces.next(bytes_max, &mut bytes).then_some(bytes)
    };
    std::iter::from_fn(next).collect()
}

fn load(pieces: &[Bytes]) -> Result<Stream, Invalid> {
    let (mut large, mut total) = (Large::new(Kind::Stream), Summary::default());
    for bytes in pieces {
        let piece = Piece::check(Kind::Stream, bytes)?;
        total += piece.summary();
        piece.stream_parts().for_each(drop);
        large.extend(piece)?;
    }
    assert_eq!(total, large.summary());
    Ok(large.stream().unwrap().clone())
}

fn random_fields(rng: &mut SmallRng) -> OwnedFields {
    const VALUES: [&str; 9] = [
        "",
        "text",
        "0",
        "-0",
        "007",
        "-70000",
        "4611686018427387903",
        "-4611686018427387904",
        "-9223372036854775808",
    ];
    let names = *[&["a"][..], &["a"], &["a"], &["a", "a"], &["", "b"]].choose(rng).unwrap();
    let mut value = || match rng.random_range(0..300) {
        0 => vec![b'x'; 5000],
        1..5 => vec![b'y'; 200],
        _ => VALUES.choose(rng).unwrap().as_bytes().into(),
    };
    names.iter().map(|name| (name.as_bytes().into(), value())).collect()
}

fn random_name(rng: &mut SmallRng, choices: u8) -> Bytes {
    // The longest names are stored outside the leaves of a tree.
    vec![b'n'; [0, 1, 300, 2, 7, 8][usize::from(rng.random_range(0..choices))]]
}

fn random_id(rng: &mut SmallRng, stream: &Stream) -> StreamId {
    let ms = rng.random_range(0..=stream.metadata().last_id.ms + 1);
    StreamId { ms, seq: *[0, 0, 0, 1, u64::MAX].choose(rng).unwrap() }
}

fn change_entries(rng: &mut SmallRng, stream: &mut Stream, model: &mut Model) {
    let (last, some) = (stream.metadata().last_id, random_id(rng, stream));
    match rng.random_range(0..100) {
        0 => {
            let ids = some..=id(some.ms + rng.random_range(0..150));
            let removed = model.entries.extract_if(.., |id, _| ids.contains(id)).count();
            assert_eq!(stream.remove(ids), removed);
        }
        1..3 => {
            assert_eq!(stream.delete(last), model.entries.remove(&last).is_some());
            let last_id = model.entries.last_key_value().map_or(StreamId::MIN, |(id, _)| *id);
            stream.set_metadata(Metadata { last_id, ..stream.metadata() }).unwrap();
        }
        3..15 => assert_eq!(stream.delete(some), model.entries.remove(&some).is_some()),
        _ => {
            let far = StreamId { ms: last.ms + 1, seq: u64::MAX };
            let new = *[last.next().unwrap(), id(last.ms + 1), far].choose(rng).unwrap();
            let fields = random_fields(rng);
            stream.append(new, borrowed(&fields)).unwrap();
            model.entries.insert(new, fields);
        }
    }
}

fn change_groups(rng: &mut SmallRng, stream: &mut Stream, model: &mut Model) {
    let (group_name, name, id) = (random_name(rng, 3), random_name(rng, 6), random_id(rng, stream));
    let number = rng.random_range(0..5_u64);
    let progress = Progress { last_id: id, entries_read: number.checked_sub(1) };
    let key = stream.put_group(&group_name, progress);
    let group = model.groups.entry(group_name.clone()).or_default();
    group.progress = progress;
    match rng.random_range(0..500) {
        0 => {
            stream.remove_group(&group_name);
            model.groups.remove(&group_name);
        }
        1..5 => {
            stream.remove_consumer(key, &name);
            group.consumers.remove(&name);
            group.pending.retain(|_, (owner, _)| *owner != name);
        }
        5..150 => assert_eq!(stream.remove_pending(key, id), group.pending.remove(&id).is_some()),
        _ => {
            let activity = Activity { seen_at: id.ms, active_at: progress.entries_read };
            let consumer = stream.put_consumer(key, &name, activity);
            stream.put_pending(Pending {
                id,
                consumer,
                delivered_at: 9 - number,
                deliveries: number,
            });
            group.consumers.insert(name.clone(), activity);
            group.pending.insert(id, (name, number));
        }
    }
}

fn change_ids(rng: &mut SmallRng, stream: &mut Stream, model: &mut Model) {
    let (producer, name, entry) =
        (random_name(rng, 4), random_name(rng, 6), random_id(rng, stream));
    match rng.random_range(0..40) {
        0 => {
            stream.clear_idempotent_ids();
            stream.set_idempotence(Idempotence { ids_max: 3, ..Idempotence::default() });
            model.producers.clear();
        }
        1 => {
            let idempotence = stream.idempotence().unwrap_or_default();
            // The model has more IDs than one call removes.
            (0..2)
                .for_each(|_| stream.remove_expired_ids(entry.ms + 1000 * idempotence.duration_s));
            model.producers.values_mut().for_each(|ids| ids.retain(|it| it.0.ms > entry.ms));
            model.producers.retain(|_, ids| !ids.is_empty());
        }
        2..10 => stream.order_deliveries(),
        _ => {
            stream.add_idempotent_id(IdempotentId { producer: &producer, name: &name, entry });
            let ids = model.producers.entry(producer).or_default();
            let replaces = ids.extract_if(.., |it| it.1 == name).count() > 0;
            if !replaces && ids.len() as u64 >= stream.idempotence().unwrap().ids_max {
                // Names of one entry are ordered by their length first, and these differ in it.
                ids.pop_first();
            }
            ids.insert((entry, name));
        }
    }
}

fn change(seed: u64, steps: usize, stream: &mut Stream, model: &mut Model) {
    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..steps {
        change_entries(&mut rng, stream, model);
        change_groups(&mut rng, stream, model);
        if seed > 0 {
            change_ids(&mut rng, stream, model);
        }
    }
}

#[test]
fn records_must_fit_the_earlier_ones() {
    let mut stream = Stream::default();
    (1..=101).for_each(|ms| stream.append(id(ms), [(&b"f"[..], &b"v"[..])].into_iter()).unwrap());
    let group = stream.put_group(b"g", Progress::default());
    let consumer = stream.put_consumer(group, b"c", Activity::default());
    stream.put_pending(Pending { id: id(1), consumer, delivered_at: 0, deliveries: 1 });
    // The metadata, two blocks, the group, the consumer and the pending entry.
    let records = pieces(&stream, 1);
    for (order, error) in [
        (&[1][..], Invalid::ORDER),
        (&[0, 0], Invalid::DUPLICATE),
        (&[0, 2, 1], Invalid::ORDER),
        (&[0, 3, 3], Invalid::DUPLICATE),
        (&[0, 4], Invalid::REFERENCE),
        (&[0, 3, 5], Invalid::REFERENCE),
        (&[0, 3, 4, 5, 5], Invalid::DUPLICATE),
    ] {
        let pieces: Vec<_> = order.iter().map(|&at| records[at].clone()).collect();
        assert_eq!(load(&pieces).err(), Some(error), "{order:?}");
    }
    assert_eq!(crate::check_packed(Kind::Stream, b"\x02\0\x01a"), Err(Invalid::LIMIT));
}

#[test]
fn the_file_format_is_fixed() {
    let mut stream = Stream::default();
    for (seq, name, value) in [(1, "f", "ab"), (2, "f", "-3"), (4, "g", "")] {
        let fields = [(name.as_bytes(), value.as_bytes())];
        stream.append(StreamId { ms: 5, seq }, fields.into_iter()).unwrap();
    }
    let group = stream.put_group(b"g", Progress { last_id: id(6), entries_read: None });
    let consumer = stream.put_consumer(group, b"c", Activity { seen_at: 7, active_at: Some(8) });
    stream.put_pending(Pending { id: id(6), consumer, delivered_at: 8, deliveries: 9 });
    let record = |tag: u8, numbers: &[u64], rest: &[u8]| {
        let numbers: Bytes = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
        [&[u8::try_from(1 + numbers.len() + rest.len()).unwrap(), tag], &numbers[..], rest].concat()
    };
    let block = b"\x03\x03\x01\x02\x01f\0\0\x06\x04ab\0\x01\x02\x0f\0\x03\x0b\x01\x02\x01g\0";
    let records = [
        record(0, &[5, 4, 0, 0, 3, 2], b""),
        record(1, &[5, 4, 5, 1], block),
        record(2, &[0, 1, 6, 0, u64::MAX], b"g"),
        record(2, &[1, 2, 7, 8, 0], b"c"),
        record(3, &[1, 6, 0, 2, 8, 9], b""),
    ];
    assert_eq!(pieces(&stream, 1), records);
    let term =
        |record: &Bytes| xxhash_rust::xxh3::xxh3_64_with_seed(&record[2..], record[1].into());
    assert_eq!(stream.summary().digest, records.iter().map(term).fold(0, u64::wrapping_add));
}

#[test]
fn a_stream_is_freed_in_slices() {
    let mut stream = Stream::default();
    let fields = [(&b"field"[..], &b"value"[..])];
    (1..10_000).for_each(|ms| stream.append(id(ms), fields.into_iter()).unwrap());
    let Collection::Large(large) = stream.into() else { panic!("a stream is large") };
    let mut garbage = large.into_garbage();
    assert!((0..).find(|_| garbage.free(10)) >= Some(9));
}

mod slow {
    use super::*;

    #[test]
    fn a_stream_behaves_like_its_model_and_like_its_snapshot() {
        let mut rng = SmallRng::seed_from_u64(0);
        let (mut stream, mut model) = (Stream::default(), Model::default());
        for round in 0..40 {
            let (before, model_before) = (stream.clone(), model.clone());
            let mut loaded = load(&pieces(&stream, rng.random_range(1..3000))).unwrap();
            change(round, 150, &mut loaded, &mut model.clone());
            change(round, 150, &mut stream, &mut model);
            assert_eq!(read(&stream), model);
            assert_eq!(read(&before), model_before, "a clone has changed");
            assert_eq!(pieces(&loaded, usize::MAX), pieces(&stream, usize::MAX));
            assert_eq!(
                (loaded.summary(), loaded.heap_bytes()),
                (stream.summary(), stream.heap_bytes())
            );

            let (start, end) = (random_id(&mut rng, &stream), random_id(&mut rng, &stream));
            let ids = model.entries.keys().copied().filter(|id| (start..=end).contains(id));
            assert!(stream.entries(start..=end).map(|entry| entry.id).eq(ids.clone()));
            assert!(stream.entries_rev(start..=end).map(|entry| entry.id).eq(ids.rev()));
            assert_eq!(stream.entry(start).is_some(), model.entries.contains_key(&start));
            assert_eq!(stream.has_entry_after(end), model.entries.keys().any(|id| *id > end));
            for group in stream.groups() {
                let ids = model.groups[group.name].pending.keys().copied();
                let pending = stream.pending(group.key, start..=end).map(|pending| pending.id);
                assert!(pending.eq(ids.filter(|id| (start..=end).contains(id))));
            }
        }
        assert!(stream.block_count() > 10);
    }

    #[test]
    fn a_damaged_piece_is_rejected_or_gives_a_sound_stream() {
        // Any bytes are valid in a value, so the piece must consist mostly of its structure.
        let streams = (1..100).filter_map(|seed| {
            let (mut stream, mut model) = (Stream::default(), Model::default());
            change(seed, 12, &mut stream, &mut model);
            let has_pending = model.groups.values().any(|group| !group.pending.is_empty());
            (has_pending && !model.entries.is_empty() && !model.producers.is_empty())
                .then_some(stream)
        });
        let stream = streams.min_by_key(|stream| pieces(stream, usize::MAX)[0].len()).unwrap();
        let mut rejected = 0;
        let [piece] = &pieces(&stream, usize::MAX)[..] else { panic!("one piece was asked for") };
        for (at, byte) in
            (0..piece.len()).flat_map(|at| [0, 1, 3, 0x80, 0xff].map(|byte| (at, byte)))
        {
            let mut damaged = piece.clone();
            damaged[at] = byte;
            let Ok(mut stream) = load(std::slice::from_ref(&damaged)) else {
                rejected += 1;
                continue;
            };
            assert_eq!(
                damaged == *piece,
                stream.summary() == load(std::slice::from_ref(piece)).unwrap().summary()
            );
            let mut model = read(&stream);
            if stream.metadata().last_id.ms < 1 << 60 {
                change(1, 5, &mut stream, &mut model);
                assert_eq!(read(&load(&pieces(&stream, 100)).unwrap()), model);
            }
        }
        assert!(rejected > piece.len(), "{rejected} of {} bytes", piece.len());
    }

    /// The limits are the `MEMORY USAGE` of Redis 8.8 per entry, for the same entries. Long values
    /// fill equal allocations in both.
    #[test]
    fn entries_take_no_more_memory_than_in_redis() {
        type Value = fn(u64) -> String;
        let shapes: [(&[&str], Value, f64); 3] = [
            (&["field"], |n| format!("v{n:015}"), 26.7),
            (&["sensor", "temperature", "humidity", "pressure"], |n| (n % 4000).to_string(), 21.0),
            (&["payload"], |n| format!("v{n:0199}"), 216.2 * 1.002),
        ];
        for (names, value, limit) in shapes {
            let mut stream = Stream::default();
            for n in 0..20_000 {
                let (id, value) =
                    (StreamId { ms: 1_700_000_000_000 + n / 4, seq: n % 4 }, value(n));
                stream
                    .append(id, names.iter().map(|name| (name.as_bytes(), value.as_bytes())))
                    .unwrap();
            }
            let allocated = stream.sealed.verify() as f64;
            println!("{names:?}: {:.1} bytes per entry", allocated / 20_000.0);
            assert!(allocated / 20_000.0 < limit);
            assert!((0.85..1.15).contains(&(stream.heap_bytes() as f64 / allocated)), "{names:?}");
        }
    }
}
