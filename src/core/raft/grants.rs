//! Grants: a leader lends parts of its [read lease](super::read_lease) to other members, which then
//! answer linearizable reads by themselves. This follows Bodega (OSDI 2026).
//!
//! A member with a grant is a *holder*. While its grant is valid, it has received every committed
//! entry, and no later leader exists. These rules ensure that:
//!
//! 1. A grant ends with the lease at the latest. The leader gives none before it has committed an
//!    entry of its term, or while the leadership or the member list is changing.
//! 2. A member that is slow to receive entries gets no grant, and so cannot delay writes for long.
//! 3. The leader counts a grant longer than its holder. Until then it neither votes nor campaigns.
//! 4. No entry is committed or announced before each holder has received it. Entries that precede
//!    a member's first grant are exempt, and the grant names the last one as its *floor*.
//! 5. A member uses only a reply to its latest request, and only once it has reached the floor.
//! 6. A holder answers no read that an unapplied entry or a TTL may affect
//!    (`requests/local_reads.rs`).
//! 7. A release counts only if no later request has been granted.
//! 8. All grants end before `TimeoutNow` is sent, and before a new member list is committed. One
//!    uncommitted list is safe, because its majorities overlap those that have promised the lease.
//!
//! This file has the leader's side, and [`holding`](super::holding) has the member's.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Grant, GrantRefusal, GrantStep, Message};
use kvorum_protocol::{LogIndex, NodeId};

use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::read_lease::with_drift;
use crate::raft::role::RaftRole;
use crate::time::{Instant, Now};

/// The longest grant. The leader counts 150 ms, so with [`LAG_MAX`] a holder pauses the writes for
/// less than 200 ms.
pub(super) const GRANT_MAX: Duration = Duration::from_millis(135);

/// The time within which a holder must receive an entry.
const LAG_MAX: Duration = Duration::from_millis(40);

/// The longest round trip of a learner that gets grants. Zones are nearer, and regions are farther.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(10);

/// One such round trip counts for this long, because the load delays some replies.
const NEAR_PERIOD: Duration = Duration::from_secs(1);

/// The time for which a holder that has lagged gets no grant. It doubles if the member lags again
/// within [`REPETITION_MAX`]. Rare delays, such as those of a large entry, do not add up.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(64);
const REPETITION_MAX: Duration = Duration::from_secs(10);

/// The facts by which the leader decides on a member's grants.
#[derive(Debug, Default)]
pub(super) struct Eligibility {
    /// The member's unanswered request.
    request: Option<Grant>,
    near_until: Instant,
    refused_until: Instant,
    backoff: Duration,
}

impl Eligibility {
    /// Notes the round trip of a promise.
    pub(super) fn note_round_trip(&mut self, round_trip: Duration, now: Instant) {
        if round_trip <= NEAR_ROUND_TRIP {
            self.near_until = now.after(NEAR_PERIOD);
        }
    }

    fn back_off(&mut self, now: Instant) {
        let repeats = now.since(self.refused_until) < REPETITION_MAX;
        let doubled = if repeats { self.backoff * 2 } else { Duration::ZERO };
        self.backoff = doubled.clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.refused_until = now.after(self.backoff);
    }
}

/// The times at which the leader has appended its latest batches.
///
/// They show whether a member is late. Its lag behind the commit index would not, because a holder
/// holds that index back.
#[derive(Debug)]
pub(super) struct Appends {
    /// The end of each batch that is younger than [`LAG_MAX`], and its time.
    recent: VecDeque<(LogIndex, Instant)>,
    /// The end of the last older batch.
    due: LogIndex,
}

impl Appends {
    /// Creates the record of a leader whose log ends at `due`.
    pub(super) fn after(due: LogIndex) -> Appends {
        Appends { recent: VecDeque::new(), due }
    }

    fn note(&mut self, end: LogIndex, now: Instant) {
        if end > self.recent.back().map_or(self.due, |(last, _)| *last) {
            self.recent.push_back((end, now));
        }
    }

    fn advance(&mut self, now: Instant) {
        while let Some((end, _)) = self.recent.pop_front_if(|(_, at)| now.since(*at) > LAG_MAX) {
            self.due = end;
        }
    }
}

/// A process that may have a valid grant. It can outlive its member's entry in the list.
#[derive(Debug)]
struct Holder {
    member: NodeId,
    process: u64,
    /// The latest request that was granted.
    request: u64,
    /// The floor, or the member's highest acknowledgement since. A reconnection does not lower it.
    received: LogIndex,
    ends_at: Instant,
    is_recalled: bool,
}

/// The holders of one leadership.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<Holder>);

impl Holders {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns when the next grant ends.
    pub(super) fn deadline(&self) -> Instant {
        self.0.iter().map(|it| it.ends_at).min().unwrap_or(Instant::NEVER)
    }

    /// Notes that a member has received the entries up to `matched`.
    pub(super) fn acknowledge(&mut self, member: NodeId, matched: LogIndex) {
        for holder in self.0.iter_mut().filter(|it| it.member == member) {
            holder.received = holder.received.max(matched);
        }
    }

    /// Limits an index that the leader would commit, or announce to the member `except`.
    #[inline]
    pub(super) fn limit(&self, local: &Local, index: LogIndex, except: Option<NodeId>) -> LogIndex {
        if self.is_empty() {
            return index;
        }
        inject_bug!(local, CommitPassesHolder && except.is_none(), return index);
        inject_bug!(local, AnnouncementPassesHolder && except.is_some(), return index);
        let others = self.0.iter().filter(|it| Some(it.member) != except);
        let before_list =
            (!local.membership.is_settled()).then(|| LogIndex(local.membership.index().0 - 1));
        others.map(|it| it.received).chain(before_list).fold(index, Ord::min)
    }
}

impl Leading {
    /// Handles a member's request or release.
    #[cfg_attr(not(feature = "seeded-bugs"), expect(unused_variables))]
    pub(super) fn on_grant(&mut self, local: &Local, from: NodeId, grant: Grant) {
        let last = grant.request;
        inject_bug!(local, LateReleaseEndsGrant, last = u64::MAX);
        let is_covered = |process, request| process == grant.process && request <= last;
        let eligibility = self.member_mut(from).map(|it| &mut it.eligibility);
        match (grant.step, eligibility) {
            (GrantStep::Request, Some(eligibility)) => eligibility.request = Some(grant),
            (GrantStep::Release, eligibility) => {
                if let Some(eligibility) = eligibility {
                    eligibility.request.take_if(|it| is_covered(it.process, it.request));
                }
                self.holders
                    .0
                    .retain(|it| it.member != from || !is_covered(it.process, it.request));
            }
            _ => {}
        }
    }

    /// Returns why a member may have no grant now, apart from the lease.
    fn obstacle(&self, local: &Local, member: NodeId) -> Option<GrantRefusal> {
        let RaftRole::Leader { first_index } = local.election.role() else {
            unreachable!("only a leader has this state")
        };
        let is_stable = local.log.committed() >= first_index
            && local.membership.is_settled()
            && local.election.is_voter()
            && self.transfer.is_none();
        match self.members.iter().find(|it| it.id == member).filter(|_| is_stable) {
            None => Some(GrantRefusal::Changing),
            Some(it) if !it.is_voter && it.eligibility.near_until <= local.now => {
                Some(GrantRefusal::Distant)
            }
            Some(it) => (local.now < it.eligibility.refused_until).then_some(GrantRefusal::Lagging),
        }
    }

    /// Answers the requests for grants. `now` must have been read after their arrival.
    pub(super) fn answer_grant_requests(&mut self, local: &mut Local, now: &Now) {
        for at in 0..self.members.len() {
            let Some(request) = self.members[at].eligibility.request.take() else { continue };
            let member = &self.members[at];
            let (id, duration) = (member.id, self.lease_left(local, now).min(GRANT_MAX));
            inject_bug!(local, GrantOutlastsLease, duration = GRANT_MAX);
            let refusal = (self.obstacle(local, id))
                .or((member.matched < self.appends.due).then_some(GrantRefusal::Lagging))
                .or(duration.is_zero().then_some(GrantRefusal::NoLease));
            let step = match refusal {
                Some(reason) => GrantStep::Refused(reason),
                None => self.grant(local, now, (id, request), duration),
            };
            local.send(id, Message::Grant(Grant { step, ..request }));
        }
    }

    fn grant(
        &mut self,
        local: &mut Local,
        now: &Now,
        (member, Grant { process, request, .. }): (NodeId, Grant),
        duration: Duration,
    ) -> GrantStep {
        let ends_at = now.monotonic.after(with_drift(duration));
        inject_bug!(local, LeaderEndsGrantEarly, ends_at = now.monotonic.after(duration / 2));
        local.promise_end = local.promise_end.max(Some(ends_at));
        let holders = &mut self.holders.0;
        let known = holders.iter().position(|it| (it.member, it.process) == (member, process));
        let at = known.unwrap_or_else(|| {
            let received = local.log.end().index;
            holders.push(Holder {
                member,
                process,
                request,
                received,
                ends_at,
                is_recalled: false,
            });
            holders.len() - 1
        });
        let holder = &mut holders[at];
        holder.request = holder.request.max(request);
        holder.ends_at = holder.ends_at.max(ends_at);
        holder.is_recalled = false;
        GrantStep::Granted { duration, floor: holder.received, time: local.log_time(now) }
    }

    /// Penalizes the holders that are late, and forgets the grants that have ended. It runs after
    /// the turn's messages, so that a busy leader blames no member for its own delay.
    pub(super) fn tick_grants(&mut self, local: &Local) {
        self.appends.advance(local.now);
        inject_bug!(local, LaggingHolderKeepsGrant, self.appends.due = LogIndex(0));
        for holder in self.holders.0.iter().filter(|it| it.received < self.appends.due) {
            if let Some(member) = self.members.iter_mut().find(|it| it.id == holder.member)
                && member.eligibility.refused_until <= local.now
            {
                member.eligibility.back_off(local.now);
            }
        }
        self.holders.0.retain(|it| local.now < it.ends_at);
    }

    /// Notes the time of the entries that were just sent, and recalls the grants that must end.
    pub(super) fn supervise_holders(&mut self, local: &mut Local) {
        self.appends.note(local.log.end().index, local.now);
        for at in 0..self.holders.0.len() {
            let Holder { member, process, request, is_recalled, .. } = self.holders.0[at];
            if !is_recalled && let Some(reason) = self.obstacle(local, member) {
                self.holders.0[at].is_recalled = true;
                let (term, step) = (local.election.term(), GrantStep::Refused(reason));
                local.send(member, Message::Grant(Grant { term, process, request, step }));
            }
        }
    }
}
