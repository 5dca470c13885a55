use kvorum_protocol::shards::Group;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Returns a layout in which the root has all slots.
fn layout(groups: u32, mut bytes: impl FnMut(u16) -> u64) -> Layout {
    let mut map = Map::new(7, Group::default());
    map.groups.extend((2..=groups).map(|number| Group { number, ..Group::default() }));
    let mut layout = Layout::new(&map, [].into_iter());
    let totals = (0..SLOTS).map(|slot| Totals { bytes: bytes(slot), ..Totals::default() });
    let (slots, totals) = (SlotSet::all(), totals.collect());
    layout.measure(&SlotUsage { slots, totals, ..SlotUsage::default() });
    layout
}

/// Balances, executes the moves, and returns them.
fn balance(layout: &mut Layout) -> Vec<Move> {
    layout.balance();
    let moves = layout.moves();
    layout.slots.iter_mut().for_each(|slot| slot.source = slot.target);
    moves
}

fn percentages(layout: &Layout) -> Vec<u64> {
    let total = layout.totals(&SlotSet::all()).bytes;
    let bytes = layout.groups.iter().map(|group| layout.totals(&layout.slots_of(*group)).bytes);
    bytes.map(|bytes| (100 * bytes + total / 2) / total).collect()
}

#[test]
fn an_empty_store_gets_equal_ranges_in_group_order() {
    let mut layout = layout(3, |_| 0);
    assert_eq!(balance(&mut layout).len(), 2);
    let ranges = [1, 2, 3].map(|group| layout.slots_of(group).to_string());
    assert_eq!(ranges, ["0-5461", "5462-10922", "10923-16383"]);
}

#[test]
fn a_few_keys_do_not_skew_the_slots() {
    let mut layout = layout(2, |slot| if slot > 16_380 { 100 } else { 0 });
    balance(&mut layout);
    assert!((8100..8200).contains(&layout.slots_of(2).len()));
}

#[test]
fn a_new_group_receives_its_share_and_nothing_else_moves() {
    let mut random = StdRng::seed_from_u64(1);
    let mut layout = layout(3, |slot| random.random_range(0..20 * u64::from(slot) + 1));
    balance(&mut layout);
    assert_eq!(percentages(&layout), [33, 33, 33]);
    layout.groups.push(4);
    assert!(balance(&mut layout).iter().all(|order| order.target == 4));
    assert_eq!(percentages(&layout), [25; 4]);
    let ranges = (1..=4).map(|group| layout.slots_of(group).ranges().count());
    assert!(ranges.sum::<usize>() <= 6);
    assert_eq!(balance(&mut layout), []);
}

#[test]
fn sparse_data_does_not_fragment_the_ranges() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut layout = layout(4, |_| if random.random_ratio(1, 80) { 7000 } else { 0 });
        let ranges = |moves: Vec<Move>| moves.iter().flat_map(|it| it.slots.ranges()).count();
        assert!(ranges(balance(&mut layout)) <= 5, "{seed}");
        layout.drain(2);
        assert!(ranges(layout.moves()) <= 7, "{seed}");
    }
}

#[test]
fn large_slots_are_separated_and_the_rest_is_even() {
    let mut one = layout(3, |slot| if slot == 16_000 { 24_576_000 } else { 1000 });
    balance(&mut one);
    assert_eq!(percentages(&one), [60, 20, 20]);
    let mut two = layout(3, |slot| if slot < 2 { 32_768_000 } else { 1000 });
    balance(&mut two);
    assert_eq!(percentages(&two), [40, 40, 20]);
    assert_eq!((balance(&mut one), balance(&mut two)), (vec![], vec![]));
}

#[test]
fn balancing_never_makes_the_heaviest_group_heavier() {
    // The first store is within the tolerance, and the second is not.
    for small in [13_400_000, 12_500_000] {
        let mut layout = layout(2, |slot| match slot {
            0 => 20_800_000,
            1 => 20_400_000,
            9000..9003 => small,
            _ => 0,
        });
        layout.assign(&"8192-16383".parse().unwrap(), 2);
        layout.slots.iter_mut().for_each(|slot| slot.source = slot.target);
        assert_eq!(balance(&mut layout), [], "{small}");
    }
}

#[test]
fn the_other_groups_are_balanced_if_the_heaviest_cannot_become_lighter() {
    let mut layout = layout(2, |slot| if slot == 16_000 { 24_576_000 } else { 1000 });
    balance(&mut layout);
    layout.groups.push(3);
    balance(&mut layout);
    assert_eq!(percentages(&layout), [60, 20, 20]);
}

#[test]
fn pinned_slots_stay() {
    let mut layout = layout(2, |_| 1000);
    let pinned: SlotSet = "16000-16383".parse().unwrap();
    layout.measure(&SlotUsage { pinned: pinned.clone(), ..SlotUsage::default() });
    balance(&mut layout);
    assert_eq!(layout.slots_of(2).to_string(), "7808-15999");
    layout.assign(&pinned, 2);
    assert_eq!((layout.moves(), layout.pinned()), (vec![], pinned));
}

#[test]
fn a_move_has_at_most_a_gibibyte_or_one_slot() {
    let mut layout = layout(2, |slot| if slot == 9000 { 3 << 29 } else { 1 << 20 });
    layout.assign(&"8000-11999".parse().unwrap(), 2);
    let moves = layout.moves();
    let slots: Vec<usize> = moves.iter().map(|order| order.slots.len()).collect();
    assert_eq!(slots, [1000, 1, 1023, 1023, 953]);
}

#[test]
fn draining_moves_all_slots_of_one_group_and_no_others() {
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut layout = layout(5, |_| 1 << random.random_range(0..10 + 4 * seed));
        balance(&mut layout);
        layout.drain(3);
        assert!(layout.slots_of(3).is_empty());
        assert!(layout.moves().iter().all(|order| order.source == 3));
        assert_eq!(percentages(&layout).iter().filter(|it| (24..=26).contains(*it)).count(), 4);
    }
}

#[test]
fn a_new_group_among_many_receives_slots() {
    let mut layout = layout(200, |_| 0);
    balance(&mut layout);
    layout.groups.push(201);
    balance(&mut layout);
    assert!((80..=83).contains(&layout.slots_of(201).len()));
}

#[test]
fn moves_fit_into_the_memory_of_a_machine_and_into_one_plan() {
    for (memory_max, moves) in [(u64::MAX, 8), (1 << 30, 128), (0, 512)] {
        let mut layout = layout(2, |_| (1 << 20) - SLOT_WEIGHT);
        layout.fit_moves_into(memory_max);
        layout.assign(&(0..SLOTS / 2).collect(), 2);
        assert_eq!(layout.moves().len(), moves);
    }
}
