//! Merges the pages of several groups into one sorted list, without I/O.
//!
//! The slots are partitioned into *runs*, each with its own position in the key order. A page
//! advances only those slots of a run that its group has shown. The other slots become a new run at
//! the old position. Each key is thus listed once, however often its slot moves.

use std::collections::VecDeque;

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::{SlotSet, hash_slot};

use crate::calls::{Versioned, split};

pub(super) type Pair = (Vec<u8>, Versioned);

/// The state of a listing of all slots.
#[derive(Clone, Debug)]
pub(super) struct Merge {
    runs: Vec<Run>,
}

/// Slots that are listed together.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) slots: SlotSet,
    /// The last key of the last page, in whichever slot.
    pub(super) after: Option<Vec<u8>>,
    /// The log index of the last page.
    pub(super) version: LogIndex,
    has_more: bool,
    pairs: VecDeque<Pair>,
}

impl Run {
    fn needs_page(&self) -> bool {
        self.has_more && self.pairs.is_empty()
    }
}

impl Merge {
    /// Starts after a key.
    pub(super) fn new(after: Option<Vec<u8>>) -> Merge {
        let (slots, version) = (SlotSet::all(), LogIndex(0));
        Merge { runs: vec![Run { slots, after, version, has_more: true, pairs: VecDeque::new() }] }
    }

    /// Returns a run that needs a page before the next key is known.
    pub(super) fn wanted(&self) -> Option<&Run> {
        self.runs.iter().find(|run| run.needs_page())
    }

    /// Adds the page for the [`wanted`](Merge::wanted) run, from a group that has shown some of its
    /// slots.
    pub(super) fn add(&mut self, shown: &SlotSet, version: LogIndex, page: Vec<Pair>, more: bool) {
        let run = self.runs.iter_mut().find(|run| run.needs_page()).expect("a page was wanted");
        let (slots, rest) = split(&run.slots, shown);
        let after = page.last().map(|(key, _)| key.clone());
        let pairs = page.into_iter().filter(|(key, _)| slots.contains(hash_slot(key))).collect();
        let old = std::mem::replace(run, Run { slots, after, version, has_more: more, pairs });
        if !rest.is_empty() {
            self.runs.push(Run { slots: rest, ..old });
        }
    }

    /// Removes the next key, once no page is wanted.
    pub(super) fn pop(&mut self) -> Option<Pair> {
        let runs = self.runs.iter_mut().filter(|run| !run.pairs.is_empty());
        runs.min_by(|one, other| one.pairs[0].0.cmp(&other.pairs[0].0))?.pairs.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::shards::Map;
    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn each_key_is_listed_once_and_in_order_while_slots_move_between_pages() {
        let keys: Vec<_> = (0..100).map(|n| format!("{n:02}").into_bytes()).collect();
        let (mut rng, mut map) = (SmallRng::seed_from_u64(1), Map::new(7, Default::default()));
        let (mut merge, mut listed) = (Merge::new(Some(keys[0].clone())), Vec::new());
        let mut moves = 0;
        loop {
            while let Some(run) = merge.wanted() {
                if moves < 8 {
                    moves += 1;
                    let first = rng.random_range(0..12_000);
                    map.assign(&(first..first + 4000).collect(), rng.random_range(1..4), moves);
                }
                let shown = map.slots_of(map.owner(run.slots.iter().next().unwrap()));
                let is_next = |key: &&Vec<u8>| Some(*key) > run.after.as_ref();
                let rest = keys.iter().filter(is_next).filter(|it| shown.contains(hash_slot(it)));
                let value = Versioned { version: LogIndex(0), value: Vec::new() };
                let page: Vec<_> = rest.take(9).map(|key| (key.clone(), value.clone())).collect();
                let has_more = page.len() == 9;
                merge.add(&shown, LogIndex(0), page, has_more);
            }
            let Some((key, _)) = merge.pop() else { break };
            listed.push(key);
        }
        assert_eq!((&listed[..], moves), (&keys[1..], 8));
    }
}
