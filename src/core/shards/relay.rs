//! Passes the messages of `PUBLISH` on to the other groups, in order and at most once.
//!
//! A leader relays only the entries of its own term. As in Redis Cluster, a message is lost to
//! the subscribers of a group that is unreachable or too slow.
//!
//! A group without an [audience](super::audience) pauses its senders, and sends them a new revision
//! of its description when it gets a subscriber. That subscriber is confirmed at once, so a paused
//! sender keeps its messages. It drops only those that the group reports as older than all its
//! subscriptions, and asks for that report with a step without messages.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::shards::{Publication, Publications, Step, StepError};
use kvorum_state::store::extension::Backlog;
use kvorum_state::store::published::{QUEUE_BYTES_MAX, size_of};

use super::audience::micros;
use super::{Backoff, Leader, Outgoing};
use crate::output::Lane;
use crate::refusal::Unread;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// A step takes messages up to this size, and at least one. A pause ends after as many.
const STEP_BYTES_SOFT: u64 = 1 << 20;

/// A pause also ends after this long for each group of the store, in case the root has failed to
/// pass on the announcement of a new leader.
const PAUSE_PER_GROUP: Duration = Duration::from_secs(2);

struct Queued {
    /// The total size of the messages before it.
    offset: u64,
    published_at: Instant,
    message: Publication,
}

/// The last step to a group.
#[derive(Clone, Copy, Default)]
struct Sent {
    at: Instant,
    /// The offsets after its messages, and after all messages at that time.
    end: u64,
    queue_end: u64,
    /// The term and the revision of the group in the map.
    description: (u64, u64),
}

#[derive(Default)]
struct Recipient {
    /// The offset of its next message.
    next: u64,
    sent: Sent,
    state: State,
    backoff: Backoff,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Sending,
    Paused,
    /// The pause has ended, and the group has yet to report on its subscribers.
    Asking,
}

/// The messages that some group may still need.
#[derive(Default)]
pub(super) struct Relay {
    queue: VecDeque<Queued>,
    /// The offset of the next message.
    end: u64,
    recipients: BTreeMap<u32, Recipient>,
}

impl Relay {
    pub(super) fn on_reply(&mut self, now: Instant, group: u32, outcome: &Result<(), StepError>) {
        let Some(Recipient { next, sent, state, backoff }) = self.recipients.get_mut(&group) else {
            return;
        };
        match outcome.as_ref().map_err(|error| Unread::parse(error.cause())) {
            Ok(()) => {
                *next = sent.end;
                *state = State::Sending;
                *backoff = Backoff::default();
            }
            Err(None) if *state == State::Asking => backoff.fail(now),
            // The group may have applied the step.
            Err(None) => *next = sent.end,
            Err(Some(Unread { age_us, pauses })) => {
                // The group has measured the age after the step was sent, so this errs on the side
                // of keeping a message.
                let is_unread = |it: &Queued| {
                    it.offset < sent.queue_end && micros(sent.at.since(it.published_at)) >= age_us
                };
                let first = self.queue.get(self.queue.partition_point(is_unread));
                *next = first.map_or(self.end, |it| it.offset).max(*next);
                *state = if pauses { State::Paused } else { State::Sending };
            }
        }
    }
}

impl Shards {
    /// Queues the new messages, and sends those whose lane is free.
    pub(super) fn relay(&mut self, replicated: &mut ReplicatedState, leader: &mut Leader) {
        let Relay { queue, end, recipients } = &mut leader.relay;
        let (now, start) = (replicated.raft.now(), *end);
        for message in replicated.state.store.published.take() {
            let offset = std::mem::replace(end, *end + size_of(&message) as u64);
            queue.push_back(Queued { offset, published_at: now, message });
        }
        if queue.is_empty() {
            return;
        }
        let map = &replicated.state.store.slots.record().expect("the store is sharded").map;
        let pause = PAUSE_PER_GROUP * map.groups.len().try_into().expect("groups are few");
        let mut needed = *end;
        for group in map.groups.iter().filter(|it| it.number != map.own && !it.members.is_empty()) {
            let new = || Recipient { next: start, ..Recipient::default() };
            let Recipient { next, sent, state, backoff } =
                recipients.entry(group.number).or_insert_with(new);
            inject_bug!(replicated, PausedRelayDrops && *state == State::Paused, {
                *next = start.max(*next)
            });
            needed = needed.min(*next);
            if *next == *end || !self.is_lane_free(group.number, Lane::Publish) {
                continue;
            }
            if now < backoff.until {
                leader.wake_at = leader.wake_at.min(backoff.until);
                continue;
            }
            let description = (group.term, group.revision);
            if *state == State::Paused {
                let is_short =
                    *end - sent.queue_end < STEP_BYTES_SOFT && now < sent.at.after(pause);
                if is_short && description == sent.description {
                    leader.wake_at = leader.wake_at.min(sent.at.after(pause));
                    continue;
                }
                *state = State::Asking;
            }
            let first = queue.partition_point(|it| it.offset < *next);
            let count = if *state == State::Asking { 0 } else { step_length(queue, first) };
            let all = queue.range(first..first + count).map(|it| it.message.clone()).collect();
            let mut step = Outgoing::from(Step::Publish(Publications { all }));
            let age_us = micros(now.since(queue[first].published_at));
            step.extra.backlog = Some(Backlog { age_us, term: group.term, sender: map.own });
            self.send_step(replicated, group.number, Lane::Publish, step, &[]);
            let step_end = queue.get(first + count).map_or(*end, |it| it.offset);
            *sent = Sent { at: now, end: step_end, queue_end: *end, description };
        }
        let kept = needed.max(end.saturating_sub(QUEUE_BYTES_MAX as u64));
        while queue.pop_front_if(|it| it.offset + size_of(&it.message) as u64 <= kept).is_some() {}
    }
}

/// Returns the number of messages for one step.
fn step_length(queue: &VecDeque<Queued>, first: usize) -> usize {
    let limit = queue[first].offset + STEP_BYTES_SOFT;
    let fits = |it: &&Queued| it.offset + size_of(&it.message) as u64 <= limit;
    queue.range(first..).take_while(fits).count().max(1)
}
