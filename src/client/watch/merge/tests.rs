//! Random histories of writes and moves, read in random interleavings.

use kvorum_protocol::shards::{Group, Move};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const GROUPS: u32 = 4;
const SLOTS: u16 = 3;

#[derive(Clone, Debug)]
enum Entry {
    Write(u16),
    Handover(Handover),
}

/// The logs of a store, and its writes in real-time order.
#[derive(Clone)]
struct History {
    map: Map,
    logs: BTreeMap<u32, BTreeMap<u64, Entry>>,
    writes: Vec<(u16, u64)>,
}

impl History {
    fn new() -> History {
        let logs = (1..=GROUPS).map(|group| (group, BTreeMap::new())).collect();
        History { map: Map::new(7, Group::default()), logs, writes: Vec::new() }
    }

    fn last(&self, group: u32) -> u64 {
        self.logs[&group].keys().next_back().copied().unwrap_or(0)
    }

    fn append(&mut self, group: u32, above: u64, entry: Entry) -> u64 {
        let index = self.last(group).max(above) + 1;
        self.logs.get_mut(&group).unwrap().insert(index, entry);
        index
    }

    fn relocate(&mut self, slot: u16, target: u32) -> Handover {
        let (source, number) = (self.map.owner(slot), self.map.epoch() + 1);
        let slots = [slot].into_iter().collect();
        self.map.assign(&slots, target, number);
        let order = Move { number, source, target, slots, ..Move::default() };
        let handover = Handover { order, index: self.last(source) + 1, time_ms: 0 };
        self.append(source, 0, Entry::Handover(handover.clone()));
        self.append(target, handover.index, Entry::Handover(handover.clone()));
        handover
    }

    fn grow(&mut self, rng: &mut SmallRng, steps: usize) {
        for _ in 0..steps {
            let (slot, target) = (rng.random_range(0..SLOTS), rng.random_range(1..=GROUPS));
            let owner = self.map.owner(slot);
            if owner != target && rng.random_ratio(1, 3) {
                self.relocate(slot, target);
            } else {
                let version = self.append(owner, 0, Entry::Write(slot));
                self.writes.push((slot, version));
            }
        }
    }

    fn next(&self, group: u32, after: LogIndex) -> Option<(LogIndex, Entry)> {
        let (index, entry) = self.logs[&group].range(after.0 + 1..).next()?;
        Some((LogIndex(*index), entry.clone()))
    }

    fn positions(&self) -> BTreeMap<u32, LogIndex> {
        self.map.claims.iter().map(|it| (it.group, LogIndex(self.last(it.group)))).collect()
    }
}

#[test]
fn a_prefix_watch_delivers_the_writes_of_each_slot_once_and_in_order() {
    for seed in 0..20 {
        let (mut rng, mut history) = (SmallRng::seed_from_u64(seed), History::new());
        history.grow(&mut rng, 12);
        let (mut streams, old) = (history.positions(), history.writes.len());
        let mut merge = Merge::new(history.map.clone(), &streams);
        history.grow(&mut rng, 40);
        let mut delivered = Vec::new();
        loop {
            let mut ready = Vec::new();
            for (group, position) in &streams {
                let gate = merge.gate(*group);
                assert_ne!(gate, Gate::Gap, "seed {seed}");
                let next = history.next(*group, *position).filter(|_| gate == Gate::Open);
                ready.extend(next.map(|next| (*group, next)));
            }
            if ready.is_empty() {
                break;
            }
            let (group, (version, entry)) = ready.remove(rng.random_range(0..ready.len()));
            streams.insert(group, version);
            match entry {
                Entry::Write(slot) if merge.pass(group, version) => {
                    delivered.push((slot, version.0))
                }
                Entry::Write(_) => {}
                Entry::Handover(it) => streams.extend(merge.hand_over(group, version, it)),
            }
        }
        let mut expected = history.writes.split_off(old);
        expected.sort_by_key(|(slot, _)| *slot);
        delivered.sort_by_key(|(slot, _)| *slot);
        assert_eq!(delivered, expected, "seed {seed}");
    }
}

#[test]
fn a_key_watch_finds_all_writes_after_any_version() {
    let (mut rng, mut history) = (SmallRng::seed_from_u64(1), History::new());
    history.grow(&mut rng, 120);
    let owner = history.map.owner(0);
    let owned_at = LogIndex(history.last(owner));
    for from in (0..owned_at.0).map(LogIndex) {
        let mut position = KeyPosition::new(0, from, owned_at);
        let (mut at, mut delivered) = ((owner, from), Vec::new());
        while let Some((version, entry)) = history.next(at.0, at.1) {
            // A lagging server reports its progress before it has the next entry.
            position.progress(LogIndex(version.0 - 1));
            at.1 = version;
            match entry {
                Entry::Write(0) => {
                    position.change(version);
                    delivered.push((0, version.0));
                }
                Entry::Write(_) => {}
                Entry::Handover(it) => at = position.hand_over(at.0, &it).unwrap_or(at),
            }
        }
        let expected = history.writes.iter().filter(|(slot, at)| *slot == 0 && *at > from.0);
        assert_eq!(delivered, expected.copied().collect::<Vec<_>>(), "from {from}");
    }
}

#[test]
fn missing_changes_are_detected() {
    let mut history = History::new();
    let begin = || Merge::new(History::new().map, &[(1, LogIndex(0))].into());
    let (away, back) = (history.relocate(0, 2), history.relocate(0, 1));

    // The watch has begun between the two moves, with a map from before both.
    let mut merge = begin();
    assert_eq!(merge.hand_over(1, LogIndex(4), back.clone()), Some((2, LogIndex(0))));
    assert_eq!(merge.gate(1), Gate::Held);
    merge.hand_over(2, LogIndex(3), back.clone());
    assert_eq!(merge.gate(1), Gate::Gap);

    for has_given in [false, true] {
        let mut merge = begin();
        merge.hand_over(1, LogIndex(1), away.clone());
        merge.hand_over(2, LogIndex(2), away.clone());
        assert_eq!(merge.gate(2), Gate::Open);
        if has_given {
            merge.hand_over(2, LogIndex(3), back.clone());
        }
        assert_eq!(merge.remove(2), has_given);
    }
}
