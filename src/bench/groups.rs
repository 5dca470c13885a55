//! Routes requests in a sharded store. Each connection goes to the leader of one group, and sends
//! only the keys of that group.

use std::collections::{BTreeSet, VecDeque};

use kvorum_protocol::shards::{Group, Map, SLOTS, hash_slot};

use super::commands::KeyName;
use super::keys::KeyChooser;
use super::workload::Workload;

/// A group that owns none of this many first keys gets no connection.
const SEARCHED_KEYS_MAX: u32 = 1 << 20;

/// Further random keys of a group are dropped, so that a slow group does not delay the others.
const QUEUED_KEYS_MAX: usize = 4096;

/// Sorts the keys of a workload by group.
#[derive(Debug)]
pub(crate) struct Router {
    /// The groups that own a key.
    pub(crate) groups: Vec<Group>,
    /// The index of each slot's group, which is out of range if that has no connection.
    owners: Vec<u16>,
    /// The keys that are drawn and not yet sent, by group.
    queues: Vec<VecDeque<u32>>,
    name: KeyName,
    key_space: u32,
}

impl Router {
    pub(crate) fn new(map: &Map, mut name: KeyName, key_space: u32) -> Router {
        let mut owners = BTreeSet::new();
        for key in 0..key_space.min(SEARCHED_KEYS_MAX) {
            if owners.insert(map.owner(hash_slot(name.of(key))))
                && map.claims.iter().all(|claim| owners.contains(&claim.group))
            {
                break;
            }
        }
        let mut groups = map.groups.clone();
        groups.retain(|group| owners.contains(&group.number));
        let index_of = |slot| {
            let owner = map.owner(slot);
            (0..).zip(&groups).find(|(_, it)| it.number == owner).map_or(u16::MAX, |it| it.0)
        };
        let owners = (0..SLOTS).map(index_of).collect();
        Router { queues: vec![VecDeque::new(); groups.len()], groups, owners, name, key_space }
    }

    /// Drops the keys of an earlier run.
    pub(crate) fn clear(&mut self) {
        self.queues.iter_mut().for_each(VecDeque::clear);
    }

    /// Returns the queue of a group, with at least `count` keys unless the workload has no more.
    pub(crate) fn keys(
        &mut self,
        group: usize,
        count: usize,
        workload: &mut Workload,
    ) -> &mut VecDeque<u32> {
        let is_preload = matches!(workload.keys, KeyChooser::Sequential { .. });
        while self.queues[group].len() < count {
            let key = workload.draw_key();
            if key >= self.key_space {
                break;
            }
            let owner = self.owners[usize::from(hash_slot(self.name.of(key)))];
            // A key without a known owner ends the run with MOVED.
            let owner = Some(usize::from(owner)).filter(|it| *it < self.queues.len());
            let queue = &mut self.queues[owner.unwrap_or(group)];
            if is_preload || queue.len() < QUEUED_KEYS_MAX.max(count) {
                queue.push_back(key);
            }
        }
        &mut self.queues[group]
    }
}
