//! Allocated bytes per element, for names and values of 16 bytes.

use super::*;

fn insert(collection: &mut Collection, id: u32, rng: &mut SmallRng) {
    let name = format!("{id:016}").into_bytes();
    match collection.as_ref().kind() {
        Kind::Hash => _ = collection.hash_mut().insert(&name, &name, None),
        Kind::Set => _ = collection.set_mut().insert(&name),
        Kind::SortedSet => _ = collection.sorted_set_mut().insert(&name, rng.random()),
        Kind::List => collection.list_mut().insert(pick(rng, &[0, usize::MAX]), &name),
        _ => unreachable!("the other kinds have their own tests"),
    }
}

#[test]
fn removing_elements_returns_memory() {
    let mut collection = numbered(Kind::Set, "member", 20_000);
    let full = collection.make_large().verify();
    for id in (0..20_000).filter(|id| id % 10 != 0) {
        assert!(collection.set_mut().remove(format!("member{id}").as_bytes()));
    }
    assert!(collection.make_large().verify() < full / 7);
}

#[test]
fn relocation_moves_every_record_in_steps_and_changes_none() {
    for (kind, prefix) in KINDS.into_iter().zip([1, 300, 1, 300].map(|len| "m".repeat(len))) {
        let build = || numbered(kind, &prefix, 5000).make_large().clone();
        let places = |it: &Large| Vec::from_iter(it.elements(0..5000).map(|it| it.name().as_ptr()));
        let (mut moved, mut from, mut steps) = (build(), Some(Relocation::default()), 0);
        let (before, shared) = (places(&moved), moved.clone());
        assert_eq!(moved.relocate(Relocation::default(), &mut 8192), None);
        assert_eq!(places(&moved), before, "a shared collection stays in place");
        drop(shared);
        while let Some(position) = from {
            from = moved.relocate(position, &mut 8192);
            steps += 1;
        }
        moved.verify();
        assert!(moved == build() && steps > 3, "{kind:?}: {steps}");
        assert!(places(&moved).iter().zip(before).all(|(new, old)| *new != old), "{kind:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn large_collections_meet_their_targets() {
        let mut rng = seeded(1);
        for (kind, target) in KINDS.into_iter().zip([50.0, 30.0, 72.0, 18.4]) {
            let mut collection = Collection::new(kind);
            // Leaves split in waves, so the sizes sample one doubling.
            for len in 1..=40_000 {
                insert(&mut collection, len, &mut rng);
                if len > 20_000 && len % 5000 == 0 {
                    let large = collection.make_large();
                    let (allocated, estimate) = (large.verify() as f64, large.heap_bytes() as f64);
                    assert!(allocated / f64::from(len) < target, "{kind:?}: {allocated} / {len}");
                    assert!((0.9..1.1).contains(&(estimate / allocated)), "{kind:?}: {estimate}");
                }
            }
        }
    }
}
