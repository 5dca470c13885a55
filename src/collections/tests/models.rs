//! Random operations on each kind, compared with a vector.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::*;

const SCORES: [f64; 16] = [
    f64::NEG_INFINITY,
    f64::MIN,
    -9_223_372_036_854_775_808.0,
    -9_007_199_254_740_992.0,
    -1.0,
    -5e-324,
    -0.0,
    0.0,
    f64::MIN_POSITIVE,
    0.1,
    32.0,
    9_007_199_254_740_992.0,
    9_007_199_254_740_994.0,
    9_223_372_036_854_775_808.0,
    f64::MAX,
    f64::INFINITY,
];

/// The names and values that a run draws from.
#[derive(Clone, Copy)]
enum Alphabet {
    Integers,
    /// Binary strings that may be packed, and near misses of integers.
    Short,
    /// Also lengths around the limits of packing and of inline records, and 64 KiB.
    Any,
}

struct Random {
    rng: SmallRng,
    alphabet: Alphabet,
    names: u16,
}

impl Random {
    fn bytes(&mut self) -> Vec<u8> {
        let id = self.rng.random_range(0..self.names);
        let filled = |len| id.to_le_bytes().into_iter().cycle().take(len).collect();
        let near_misses = ["", "-0", "+1", "01", "-", " 1", "1 ", "9223372036854775808"];
        match (self.alphabet, usize::from(id)) {
            (Alphabet::Integers, 0) => i64::MIN.to_string().into(),
            (Alphabet::Integers, 1) => i64::MAX.to_string().into(),
            (Alphabet::Any, 13) => filled(64 << 10),
            (Alphabet::Any, id) if id % 4 == 0 => filled(65 + id / 4 % 2 * (170 + id / 8 % 25)),
            (Alphabet::Short | Alphabet::Any, id @ 0..8) => near_misses[id].into(),
            (Alphabet::Short | Alphabet::Any, id) if id % 2 == 1 => filled(2 + id % 63),
            _ => (i32::from(id) - 100).to_string().into(),
        }
    }

    /// Returns a rank up to and including `len`, often at an end.
    fn rank(&mut self, len: usize) -> usize {
        let any = self.rng.random_range(0..=len);
        pick(&mut self.rng, &[0, len.saturating_sub(1), len, any, any])
    }

    fn ranks(&mut self, len: usize) -> Range<usize> {
        let start = self.rank(len);
        let count_max = if self.rng.random_ratio(1, 200) { len } else { 2 };
        start..len.min(start + self.rng.random_range(0..=count_max))
    }
}

/// The expected contents, in the expected order.
#[derive(Clone, Default)]
struct Model {
    entries: Vec<Entry>,
    is_large: bool,
    /// Whether a set has held something other than an integer since it was last empty.
    is_mixed: bool,
}

#[derive(Clone, Default)]
struct Entry {
    name: Vec<u8>,
    value: Vec<u8>,
    deadline: Option<u64>,
    score: f64,
}

impl Entry {
    fn field(&self) -> Field<'_> {
        Field { name: &self.name, value: &self.value, deadline: self.deadline }
    }

    fn integer(&self) -> Option<i64> {
        let number: i64 = str::from_utf8(&self.name).ok()?.parse().ok()?;
        (number.to_string().as_bytes() == self.name).then_some(number)
    }

    fn scored(&self) -> (&[u8], u64) {
        (&self.name, self.score.to_bits())
    }
}

fn bits((member, score): (&[u8], f64)) -> (&[u8], u64) {
    (member, score.to_bits())
}

impl Model {
    fn rank(&self, name: &[u8]) -> Option<usize> {
        self.entries.iter().position(|entry| entry.name == name)
    }

    fn remove(&mut self, name: &[u8]) -> Option<Entry> {
        self.rank(name).map(|rank| self.entries.remove(rank))
    }

    /// Inserts at `rank`, unless the kind and the representation prescribe another order.
    fn insert(&mut self, kind: Kind, rank: usize, entry: Entry) {
        self.is_mixed = self.is_mixed && !self.entries.is_empty() || entry.integer().is_none();
        let is_numeric = kind == Kind::Set && !self.is_mixed;
        let name_order = |entry: &Entry| (xxh3_64(&entry.name) >> 32, entry.name.clone());
        let is_hashed = matches!(kind, Kind::Hash | Kind::Set);
        if !self.is_large {
            let len_max = if is_numeric || kind == Kind::Hash { 512 } else { 128 };
            self.is_large =
                self.entries.len() >= len_max || entry.name.len().max(entry.value.len()) > 64;
            if self.is_large && is_hashed {
                self.entries.sort_by_cached_key(name_order);
            }
        }
        let entries = &mut self.entries;
        let rank = if kind == Kind::SortedSet {
            entries.partition_point(|other| (other.score, &other.name) < (entry.score, &entry.name))
        } else if is_hashed && self.is_large {
            entries.partition_point(|other| name_order(other) < name_order(&entry))
        } else if is_numeric {
            entries.partition_point(|other| other.integer() < entry.integer())
        } else {
            rank
        };
        entries.insert(rank, entry);
    }

    fn encoding(&self, kind: Kind) -> &'static str {
        match (kind, self.is_large) {
            (Kind::Hash | Kind::Set, true) => "hashtable",
            (Kind::SortedSet, true) => "skiplist",
            (Kind::List, true) => "quicklist",
            (Kind::Set, _) if !self.is_mixed && !self.entries.is_empty() => "intset",
            _ if self.first_deadline().is_some() => "listpackex",
            _ => "listpack",
        }
    }

    fn first_deadline(&self) -> Option<u64> {
        self.entries.iter().filter_map(|entry| entry.deadline).min()
    }

    fn assert_matches(&self, collection: &Collection) {
        verify(collection);
        let (view, entries) = (collection.as_ref(), self.entries.iter());
        let names = entries.clone().map(|entry| entry.name.as_slice());
        assert_eq!(view.first_deadline(), self.first_deadline());
        assert!(view.elements().rev().map(Element::name).eq(names.clone().rev()));
        assert!(match view.kind() {
            Kind::Hash => view.hash().unwrap().iter().eq(entries.map(Entry::field)),
            Kind::Set => view.set().unwrap().iter().eq(names),
            Kind::SortedSet => {
                let members = view.sorted_set().unwrap().range(0..view.len());
                members.map(bits).eq(entries.map(Entry::scored))
            }
            Kind::List => view.list().unwrap().range(0..view.len()).eq(names),
            _ => unreachable!("the other kinds have their own tests"),
        });
    }
}

/// Runs `step`, which inserts if its last argument is true and removes otherwise, while the
/// collection grows and shrinks. The numbers of names put the peak around each limit of packing.
fn run(kind: Kind, step: fn(&mut Random, &mut Collection, &mut Model, bool)) {
    let alphabets = [Alphabet::Integers, Alphabet::Short, Alphabet::Any];
    let runs = [3, 20, 150, 600, 1500].into_iter().flat_map(|n| alphabets.map(|each| (n, each)));
    for (seed, (names, alphabet)) in (0..).zip(runs) {
        let mut random = Random { rng: seeded(seed), alphabet, names };
        let (mut collection, mut model) = (Collection::new(kind), Model::default());
        for round in 0..12 {
            let before = (collection.clone(), model.clone());
            for _ in 0..(names / 2).max(30) {
                let inserts = random.rng.random_bool(if round < 7 { 0.92 } else { 0.2 });
                step(&mut random, &mut collection, &mut model, inserts);
                assert_eq!(collection.as_ref().len(), model.entries.len());
                assert_eq!(collection.as_ref().encoding(), model.encoding(kind));
                if model.entries.len() < 20 {
                    model.assert_matches(&collection);
                }
            }
            model.assert_matches(&collection);
            before.1.assert_matches(&before.0);
            if let Collection::Large(large) = &mut collection
                && round % 3 == 2
            {
                *large = rebuild(large, pick(&mut random.rng, &[0, 100, 1 << 20]));
            }
        }
    }
}

#[test]
fn a_member_that_was_located_is_written_to_a_clone() {
    let mut rng = seeded(1);
    let [mut set, mut sorted] = [Kind::Set, Kind::SortedSet].map(Collection::new);
    let mut scores = std::collections::BTreeMap::new();
    for score in (0..3000).map(f64::from) {
        let repeats = if score < 200.0 { 1 } else { pick(&mut rng, &[1, 20, 100]) };
        let name = format!("m{}", rng.random_range(0..1000)).repeat(repeats).into_bytes();
        let (former, originals) =
            (scores.insert(name.clone(), score), (set.clone(), sorted.clone()));

        let new = originals.0.as_ref().set().unwrap().locate_new(&name);
        assert_eq!(new.map(|new| set.set_mut().insert_new(new)).is_some(), former.is_none());
        let (member, found) = originals.1.as_ref().sorted_set().unwrap().locate(&name);
        assert_eq!([found, sorted.sorted_set_mut().insert_located(member, score)], [former; 2]);
    }
    for collection in [set, sorted] {
        assert_eq!(collection.as_ref().len(), scores.len());
        verify(&collection);
    }
}

#[test]
fn a_set_of_integers_that_gains_a_string_stays_packed_only_if_it_is_short() {
    for (len, encoding) in [(127, "listpack"), (128, "hashtable"), (512, "hashtable")] {
        let mut collection = numbered(Kind::Set, "", len);
        assert_eq!(collection.as_ref().encoding(), "intset");
        assert!(collection.set_mut().insert(b"x"));
        assert_eq!(collection.as_ref().encoding(), encoding);
        verify(&collection);
    }
    assert_eq!(numbered(Kind::Set, "", 513).as_ref().encoding(), "hashtable");
}

#[test]
fn an_inconsistent_predicate_gives_the_same_rank_in_trees_of_any_shape() {
    let mut rng = seeded(1);
    let mut collection = Collection::new(Kind::SortedSet);
    (0..3000).for_each(|id: u32| add(&mut collection, &id.to_le_bytes(), rng.random()));
    let copy = Collection::Large(rebuild(collection.make_large(), 1000));
    for limit in 0..=u8::MAX {
        let rank = |collection: &Collection| {
            collection.as_ref().sorted_set().unwrap().partition_point(|name, _| name[0] < limit)
        };
        assert_eq!(rank(&collection), rank(&copy));
    }
}

#[test]
fn arguments_out_of_range_are_tolerated() {
    let reversed = Range { start: 2, end: 1 };
    for len in [0, 3, 300] {
        let mut collection = numbered(Kind::List, "", len);
        let (before, len) = (collection.clone(), len as usize);
        let mut list = collection.list_mut();
        assert_eq!(list.view().nth(len), b"");
        assert_eq!(list.view().range(reversed.clone()).len(), 0);
        assert_eq!(list.view().range(0..usize::MAX).len(), len);
        list.replace(usize::MAX, b"x");
        list.remove_range(reversed.clone());
        list.remove_range(len..usize::MAX);
        assert_eq!(collection, before);
    }
    let mut collection = Collection::new(Kind::SortedSet);
    collection.sorted_set_mut().insert(b"x", f64::NAN);
    assert_eq!(collection.sorted_set_mut().view().score(b"x"), Some(0.0));
}

mod slow {
    use super::*;

    #[test]
    fn hashes_match_the_model() {
        run(Kind::Hash, |random, collection, model, inserts| {
            let (mut hash, name) = (collection.hash_mut(), random.bytes());
            let found = model.rank(&name);
            assert_eq!(hash.view().get(&name), found.map(|rank| model.entries[rank].field()));
            if let Some(rank) = found {
                assert_eq!(hash.view().nth(rank), model.entries[rank].field());
            }
            let time = random.rng.random_range(0..50);
            if inserts {
                let deadline =
                    pick(&mut random.rng, &[None, None, None, Some(time), Some(u64::MAX)]);
                let entry = Entry { name, value: random.bytes(), deadline, score: 0.0 };
                assert_eq!(hash.insert(&entry.name, &entry.value, deadline), found.is_none());
                model.remove(&entry.name);
                model.insert(Kind::Hash, found.unwrap_or(model.entries.len()), entry);
            } else if random.rng.random_ratio(1, 10) {
                let is_expired = |entry: &mut Entry| entry.deadline.is_some_and(|at| at <= time);
                assert_eq!(
                    hash.remove_expired(time),
                    model.entries.extract_if(.., is_expired).count()
                );
            } else {
                assert_eq!(hash.remove(&name), model.remove(&name).is_some());
            }
        });
    }

    #[test]
    fn sets_match_the_model() {
        run(Kind::Set, |random, collection, model, inserts| {
            let (mut set, name) = (collection.set_mut(), random.bytes());
            let found = model.rank(&name);
            assert_eq!(set.view().contains(&name), found.is_some());
            assert!(found.is_none_or(|rank| set.view().nth(rank) == name));
            if inserts {
                assert_eq!(set.insert(&name), found.is_none());
                if found.is_none() {
                    model.insert(
                        Kind::Set,
                        model.entries.len(),
                        Entry { name, ..Entry::default() },
                    );
                }
            } else {
                assert_eq!(set.remove(&name), model.remove(&name).is_some());
            }
        });
    }

    #[test]
    fn sorted_sets_match_the_model() {
        run(Kind::SortedSet, |random, collection, model, inserts| {
            let (mut set, name) = (collection.sorted_set_mut(), random.bytes());
            let (view, found) = (set.view(), model.rank(&name));
            let scores = [pick(&mut random.rng, &SCORES), random.rng.random_range(-9.0..9.0)];
            let (score, ranks) = (pick(&mut random.rng, &scores), random.ranks(view.len()));
            assert_eq!(view.rank(&name), found);
            assert_eq!(
                view.score(&name).map(|score| bits((&name, score))),
                found.map(|rank| bits(view.nth(rank)))
            );
            assert_eq!(
                view.partition_point(|member, other| (other, member) < (score, &name)),
                model.entries.partition_point(|other| (other.score, &other.name) < (score, &name))
            );
            let below = model.entries.partition_point(|other| other.score < score);
            let up_to = model.entries.partition_point(|other| other.score <= score);
            assert_eq!(
                [false, true].map(|or_equal| view.count_below(score, or_equal)),
                [below, up_to]
            );
            let expected = model.entries[ranks.clone()].iter().map(Entry::scored);
            assert!(view.range(ranks.clone()).map(bits).eq(expected));
            if inserts {
                let former = model.remove(&name).map(|entry| entry.score.to_bits());
                assert_eq!(set.insert(&name, score).map(f64::to_bits), former);
                model.insert(Kind::SortedSet, 0, Entry { name, score, ..Entry::default() });
            } else if random.rng.random() {
                set.remove_range(ranks.clone());
                model.entries.drain(ranks);
            } else {
                assert_eq!(set.remove(&name), model.remove(&name).is_some());
            }
        });
    }

    #[test]
    fn lists_match_the_model() {
        run(Kind::List, |random, collection, model, inserts| {
            let (mut list, len) = (collection.list_mut(), model.entries.len());
            let (rank, ranks) = (random.rank(len), random.ranks(len));
            let expected = model.entries[ranks.clone()].iter().map(|entry| &entry.name);
            assert!(list.view().range(ranks.clone()).eq(expected));
            assert!(
                model.entries.get(rank).is_none_or(|entry| entry.name == list.view().nth(rank))
            );
            if inserts {
                let name = random.bytes();
                if rank < len && random.rng.random_ratio(1, 2) {
                    list.replace(rank, &name);
                    model.entries.remove(rank);
                } else {
                    list.insert(rank, &name);
                }
                model.insert(Kind::List, rank, Entry { name, ..Entry::default() });
            } else {
                list.remove_range(ranks.clone());
                model.entries.drain(ranks);
            }
        });
    }
}
