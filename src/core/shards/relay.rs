//! Passes the messages of `PUBLISH` on to the other groups, in order and at most once.
//!
//! A leader relays only the entries of its own term. As in Redis Cluster, a message is lost to
//! the subscribers of a group that is unreachable or too slow.

use std::collections::BTreeMap;

use kvorum_protocol::shards::Step;
use kvorum_state::store::published::Queue;

use crate::machine::Machine;
use crate::output::Lane;
use crate::shards::Shards;

/// The messages that wait for each group.
#[derive(Default)]
pub(super) struct Relay {
    queues: BTreeMap<u32, Queue>,
}

impl Shards {
    /// Queues the new messages for all other groups, and sends those whose lane is free.
    pub(super) fn relay(&mut self, machine: &mut Machine, relay: &mut Relay) {
        let new = machine.state.store.published.take();
        let map = &machine.state.store.slots.record().expect("the store is sharded").map;
        let others = map.groups.iter().filter(|it| it.number != map.own && !it.members.is_empty());
        for group in others.take_while(|_| !new.is_empty()) {
            let queue = relay.queues.entry(group.number).or_default();
            new.iter().for_each(|message| queue.push(|| message.clone()));
        }
        relay.queues.retain(|group, queue| !queue.is_empty() && map.group(*group).is_some());
        for (group, queue) in &mut relay.queues {
            if self.is_lane_free(*group, Lane::Publish) {
                self.send_step(
                    machine,
                    *group,
                    Lane::Publish,
                    Step::Publish(queue.take_step()),
                    &[],
                );
            }
        }
    }
}
