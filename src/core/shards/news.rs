//! The changes of the root's map, which its leader passes on to all groups.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_protocol::shards::{Claim, Group, Map};

use crate::time::Instant;

/// The longest time for which changes are collected.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Identifies the description of a group, or a claim.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Group { number: u32, term: u64, revision: u64 },
    Claim { first: u32, last: u32, epoch: u64 },
}

impl From<&Group> for Fact {
    fn from(&Group { number, term, revision, .. }: &Group) -> Fact {
        Fact::Group { number, term, revision }
    }
}

impl From<&Claim> for Fact {
    fn from(&Claim { first, last, epoch, .. }: &Claim) -> Fact {
        Fact::Claim { first, last, epoch }
    }
}

/// Numbers the changes in *rounds*, so that a group receives only those that it lacks.
#[derive(Default)]
pub(super) struct News {
    /// The round in which each fact has appeared.
    facts: BTreeMap<Fact, u64>,
    pub(super) round: u64,
    next_round_at: Instant,
}

impl News {
    /// Starts a round if the map has changed. Returns when to call again for a delayed round.
    pub(super) fn follow(&mut self, now: Instant, map: &Map) -> Instant {
        let others = map.groups.iter().filter(|group| group.number != map.own);
        let facts = others.map(Fact::from).chain(map.claims.iter().map(Fact::from));
        if facts.clone().all(|fact| self.facts.contains_key(&fact)) {
            return Instant::NEVER;
        }
        if now < self.next_round_at {
            return self.next_round_at;
        }
        self.round += 1;
        let numbered = |fact| (self.facts.get(&fact).copied().unwrap_or(self.round), fact);
        self.facts = facts.map(numbered).map(|(round, fact)| (fact, round)).collect();
        // In a round, every group rewrites a record of all groups. After a power cut, a round for
        // each election would starve the heartbeats, and so cause more elections.
        let cost = Duration::from_micros(250 * (map.groups.len() as u64).pow(2));
        self.next_round_at = now.after(cost.min(INTERVAL_MAX));
        Instant::NEVER
    }

    /// Whether a fact is from after a round.
    fn is_after(&self, round: u64, fact: Fact) -> bool {
        self.facts.get(&fact).is_none_or(|since| *since > round)
    }

    /// Returns the own claims in a map, and its changes after a round if any are passed on.
    pub(super) fn after(&self, round: u64, map: &Map) -> Map {
        let is_new = |fact| round < self.round && self.is_after(round, fact);
        let groups = map.groups.iter().filter(|it| is_new(Fact::from(*it)));
        let claims = map.claims.iter().filter(|it| it.group == map.own || is_new(Fact::from(*it)));
        let (groups, claims) = (groups.cloned().collect(), claims.copied().collect());
        Map { store: map.store, own: map.own, groups, claims, ..Map::default() }
    }
}
