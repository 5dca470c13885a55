//! Builders and lookups give the same results as single operations.

use super::*;
use crate::keys::Name;
use crate::stream::{Stream, StreamBuilder, StreamId};

#[test]
fn a_builder_equals_single_inserts() {
    let mut rng = seeded(1);
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        // The round at which the first name other than an integer comes.
        let first_words = [0, 50, 200, 1000].into_iter();
        for (first_word, span) in first_words.flat_map(|it| [(it, 600), (it, i32::MAX)]) {
            let (mut builder, mut single) = (Builder::new(kind), Collection::new(kind));
            for round in 0..first_word + 70 {
                let number = rng.random_range(-span..span);
                let name = format!("{number}{}", if round == first_word { "x" } else { "" });
                let (name, deadline) = (name.as_bytes(), (round == 60).then_some(5));
                // A repeated name or a NaN ends the batch, so the wide span has neither.
                let odd = if span == 600 { f64::NAN } else { 0.0 };
                let score = pick(&mut rng, &[odd, -0.0, 0.5, f64::from(round)]);
                let (element, is_new) = match kind {
                    Kind::Hash => (
                        Element::Field(Field { name, value: b"v", deadline }),
                        single.hash_mut().insert(name, b"v", deadline),
                    ),
                    Kind::Set => (Element::Member(name), single.set_mut().insert(name)),
                    _ => (
                        Element::Scored(name, score),
                        single.sorted_set_mut().insert(name, score).is_none(),
                    ),
                };
                assert_eq!(builder.insert(element), is_new);
            }
            verify(&single);
            assert_eq!(builder.finish(), single);
        }
    }
}

#[test]
fn a_builder_copies_a_collection_and_detects_a_repeated_last_name() {
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        for len in [100, 2000] {
            let (original, mut builder) = (numbered(kind, "name", len), Builder::new(kind));
            assert!(original.as_ref().elements().all(|element| builder.insert(element)));
            assert!(!builder.insert(original.as_ref().elements().next_back().unwrap()));
            let copy = builder.finish();
            verify(&copy);
            assert_eq!(copy, original);
        }
    }
}

#[test]
fn a_built_list_or_stream_equals_single_appends() {
    let mut rng = seeded(1);
    for (len, bytes_max) in [(1, 0), (128, 64), (129, 64), (5000, 1), (5000, 65), (500, 300)] {
        let (mut list_builder, mut list) = (Builder::new(Kind::List), Collection::new(Kind::List));
        let (mut stream_builder, mut stream) = (StreamBuilder::default(), Stream::default());
        for ms in 1..=len {
            let item = vec![rng.random::<u8>(); rng.random_range(0..=bytes_max)];
            assert!(list_builder.insert(Element::Item(&item)));
            list.list_mut().insert(usize::MAX, &item);
            let fields = [(&b"name"[..item.len() % 2], &item[..])].into_iter();
            stream_builder.entry(StreamId { ms, seq: 0 }, fields.clone()).unwrap();
            stream.append(StreamId { ms, seq: 0 }, fields).unwrap();
        }
        let built = list_builder.finish();
        verify(&built);
        assert_eq!(built, list);
        let built = stream_builder.finish(stream.metadata()).unwrap();
        assert_eq!(Collection::from(built), Collection::from(stream));
    }
}

#[test]
fn a_lookup_finds_all_names_even_if_their_hashes_are_close() {
    for hash_min in [0, 0xf800_0000] {
        let names = (0..).map(|id| format!("{id}").into_bytes());
        let names = names.filter(|name| Name::new(Kind::Set, name).hash >= hash_min);
        let names = Vec::from_iter(names.take(700));
        for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
            for len in [0, 100, 600] {
                let mut collection = Collection::new(kind);
                (0..).zip(&names[..len]).for_each(|(id, name)| add(&mut collection, name, id));
                for lookups in [1, 700] {
                    let lookup = &Lookup::each([collection.as_ref()].into_iter(), lookups)[0];
                    assert!(
                        collection.as_ref().elements().all(|it| lookup.get(it.name()) == Some(it))
                    );
                    assert!(names[len..].iter().all(|name| lookup.get(name).is_none()));
                }
            }
        }
    }
}

#[test]
fn visiting_a_range_equals_iterating_over_it() {
    for kind in KINDS {
        for (len, ranks) in [(0, 0..5), (20, 3..9), (900, 100..usize::MAX)] {
            let (collection, mut visited) = (numbered(kind, "name", len), Vec::new());
            let visit = |element| {
                visited.push(element);
                Ok::<(), ()>(())
            };
            collection.as_ref().try_for_each(ranks.clone(), visit).unwrap();
            assert!(collection.as_ref().range(ranks).eq(visited));
        }
    }
}

#[test]
fn only_canonical_integers_are_parsed() {
    let words = "0 -0 00 01 -01 +1 - --1 1- 1a 7 -7 9223372036854775807 9223372036854775808 \
        -9223372036854775808 -9223372036854775809 9999999999999999999 18446744073709551617 ";
    for word in words.split(' ') {
        let expected = word.parse().ok().filter(|number: &i64| number.to_string() == word);
        assert_eq!(packed::integer(word.as_bytes()), expected, "{word}");
    }
}
