//! Refuses the [relayed](super::relay) messages that no subscriber of this group can be waiting
//! for, before they reach the log.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_state::store::extension::Backlog;

use crate::refusal::Unread;
use crate::replicated::ReplicatedState;
use crate::shards::Shards;
use crate::time::Instant;

/// The senders pause only after this long without a subscriber, because ending their pause costs a
/// write in every group.
const PAUSE_AFTER: Duration = Duration::from_secs(1);

pub(super) fn micros(age: Duration) -> u64 {
    age.as_micros().try_into().unwrap_or(u64::MAX)
}

/// This node's knowledge of the subscribers of its group.
#[derive(Default)]
pub(super) struct Audience {
    /// The last time at which no member had any; `None` until the shell has reported one.
    empty_at: Option<Instant>,
    /// The end of [`PAUSE_AFTER`].
    pauses_from: Instant,
    /// The groups that wait for a change of the description.
    paused: BTreeSet<u32>,
}

impl Shards {
    /// Reports the last time at which the group is known to have had no subscriber, or `None` if it
    /// has one.
    #[inline]
    pub(crate) fn note_audience(
        &mut self,
        replicated: &ReplicatedState,
        now: Instant,
        empty_at: Option<Instant>,
    ) {
        let audience = &mut self.audience;
        audience.empty_at = audience.empty_at.max(empty_at);
        if empty_at.is_none() {
            audience.pauses_from = now.after(PAUSE_AFTER);
            inject_bug!(replicated, SubscriberNotAnnounced, return);
            if !audience.paused.is_empty() {
                self.description.renew(replicated, std::mem::take(&mut audience.paused));
            }
        }
    }

    /// Returns the refusal of a sender's messages, unless the oldest one may have a subscriber.
    pub(super) fn unread(
        &mut self,
        replicated: &ReplicatedState,
        now: Instant,
        backlog: Backlog,
    ) -> Option<Unread> {
        // A deposed leader could not end the pause.
        let may_refuse = backlog.term <= replicated.raft.term().0;
        let age_us = micros(now.since(self.audience.empty_at.filter(|_| may_refuse)?));
        let pauses = now >= self.audience.pauses_from;
        let sender = replicated.state.store.slots.record()?.map.group(backlog.sender)?;
        self.audience.paused.extend(pauses.then_some(sender.number));
        (pauses || backlog.age_us >= age_us).then_some(Unread { age_us, pauses })
    }
}
