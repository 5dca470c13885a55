//! Messages reach the groups that have a subscriber, and no others.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_crash::injected_bugs::Bug;
use kvorum_protocol::Op;
use kvorum_protocol::shards::{Envelope, Message as _, ROOT, Step};

use super::options::Options;
use super::store::Store;
use super::workload::{Operation, encode_call};
use crate::world::chance::Chance;
use crate::world::time::{MILLISECOND, SECOND};
use crate::world::{Checked, Input, ensure};

const PUBLISHER: u32 = 2;

#[derive(Default)]
pub struct Subscribers {
    /// The groups that have a subscriber.
    pub groups: BTreeSet<u32>,
    received: BTreeMap<u32, Vec<u32>>,
}

impl Subscribers {
    /// Records the messages in a write that a group has applied.
    pub fn note_write(&mut self, group: u32, operation: &Operation) {
        let Op::Call(call) = operation.as_write() else { return };
        let envelope = call.iter().nth(2).and_then(|it| Envelope::decode(it).ok());
        if let Some(Step::Publish(messages)) = envelope.and_then(|it| it.step) {
            let numbers =
                messages.all.iter().map(|it| str::from_utf8(&it.message).unwrap().parse::<u32>());
            self.received.entry(group).or_default().extend(numbers.map(Result::unwrap));
        }
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Checked {
    let world = &mut Store::unobserved(Options::calm(vec![1, 3, 3, 1]), Chance::new(seed), bug);
    world.build_store()?;
    world.test.subscribers = Some(Subscribers::default());
    for round in 0..12 {
        let groups = BTreeSet::from_iter([3, 4].into_iter().filter(|_| world.chance.happens(0.4)));
        // A real node has a turn before and after each change of its subscribers.
        for groups in [BTreeSet::new(), groups.clone()] {
            world.run_for(MILLISECOND)?;
            world.test.subscribers = Some(Subscribers { groups, ..Subscribers::default() });
            (0..world.machines.len()).for_each(|place| world.wake(place));
        }
        if round == 8 {
            world.stop_group(ROOT);
        }
        let published = Vec::from_iter(100 * round..100 * round + 30);
        for number in &published {
            world.call(PUBLISHER, &encode_call(0, &["PUBLISH", "c", &number.to_string()]))?;
        }
        // Without the root, the first messages must not wait for a slow announcement either.
        world.run_for(20 * MILLISECOND)?;
        let expected = BTreeMap::from_iter(groups.iter().map(|it| (*it, published.clone())));
        let received = &world.test.subscribers.as_ref().expect("it was set").received;
        ensure(*received == expected, "a group gets the messages of its subscription", || {
            format!("round {round} of seed {seed}: {received:?} for {groups:?}")
        })?;
        if world.chance.happens(0.3) {
            world.give(world.leader(3).expect("it has one"), Input::Transfer(None));
        }
        world.run_for(SECOND)?;
    }
    Ok(())
}

#[test]
fn a_group_gets_exactly_the_messages_of_its_subscriptions() {
    (0..20).for_each(|seed| run(seed, None).unwrap());
    for bug in [Bug::SubscriberNotAnnounced, Bug::PausedRelayDrops] {
        assert!((0..20).any(|seed| run(seed, Some(bug)).is_err()), "{bug:?} is not found");
    }
}
