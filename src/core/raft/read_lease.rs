//! The read lease (Raft thesis, section 6.4.1): the leader confirms reads without a round while no
//! successor can exist.
//!
//! With each heartbeat to all, the leader asks the members for a *promise*: not to vote and not
//! to campaign for a duration. The leader holds the lease while a majority of the voters, including
//! itself, is bound. It counts each promise from before its request, and a member counts it from
//! after the arrival, so delays only shorten the lease.
//!
//! | event | rule |
//! |---|---|
//! | clocks drift | the leader uses [`USED_PERCENT`] of a promise |
//! | a machine is suspended, which stops its monotonic clock | the wall clock must agree too |
//! | a thread is descheduled within a turn | [`ReadLease::check`] gets a new clock reading |
//! | a member restarts | it is bound from its start on, as it may have promised just before |
//! | the leader's port refuses connections | the promise holds, because a firewall can cause that |
//! | leadership is transferred | the voters ignore their promises, so `TimeoutNow` ends the lease |
//!
//! `TimeoutNow` can arrive at any later time, so the lease does not return in that term, even if
//! the transfer is aborted. Without the lease, reads wait for a round as usual.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::NodeId;
use kvorum_protocol::peer::{Lease, Message};

use crate::raft::Raft;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::quorum::{majority, reached_by};
use crate::time::{Instant, Now};

/// The part of a promise on which the leader relies. It allows each clock to be 5 % fast or slow.
const USED_PERCENT: u32 = 90;

/// The leader sends this many requests within the duration, so that one late promise does no harm.
const REQUESTS_PER_DURATION: u32 = 3;

/// The longest interval of the requests. A [grant](super::grants) is renewed with each.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// A member's promise, as its leader counts it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    requested_at: Now,
    duration: Duration,
}

/// The leader's side of the lease.
#[derive(Debug, Default)]
pub(super) struct LeaderLease {
    /// The number of checks in this term.
    pub(super) checks: u64,
    /// The last check at which the lease was held.
    pub(super) held_at_check: u64,
    /// Whether heartbeats were sent since the last check.
    pub(super) is_due: bool,
    /// Whether `TimeoutNow` was sent in this term.
    pub(super) is_ended: bool,
}

fn milliseconds(setting: Duration) -> u64 {
    u64::try_from(setting.as_millis()).expect("the setting is small")
}

/// Returns the time since an earlier reading, by the clock that has advanced more.
#[inline]
pub(super) fn age(since: &Now, now: &Now) -> Duration {
    let wall = Duration::from_millis(now.wall_ms.wrapping_sub(since.wall_ms));
    now.monotonic.since(since.monotonic).max(wall)
}

/// Returns the most that another member's clock can advance while this one does by `duration`.
#[inline]
pub(super) fn with_drift(duration: Duration) -> Duration {
    duration * 100 / USED_PERCENT
}

impl Local {
    /// Returns the interval of the heartbeats, which also renew the lease.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        let Some(lease) = self.config.read_lease else { return self.config.heartbeat };
        self.config.heartbeat.min(lease / REQUESTS_PER_DURATION).min(REQUEST_INTERVAL_MAX)
    }

    /// Returns the end of this member's promise, unless that has passed. The first call starts the
    /// promise that the previous process may have made.
    pub(super) fn promised_until(&mut self) -> Option<Instant> {
        let duration = self.config.read_lease?;
        inject_bug!(self, RestartForgetsPromise, duration = Duration::ZERO);
        let until = *self.promise_end.get_or_insert(self.now.after(duration));
        (self.now < until).then_some(until)
    }
}

impl Leading {
    pub(super) fn holds_lease(&self, local: &Local, now: &Now) -> bool {
        !self.lease_left(local, now).is_zero()
    }

    /// Returns how much longer the leader holds the lease, without further promises.
    pub(super) fn lease_left(&self, local: &Local, now: &Now) -> Duration {
        let is_ended = self.lease.is_ended;
        inject_bug!(local, LeaseSurvivesTransfer, is_ended = false);
        let Some(own) = local.config.read_lease.filter(|_| !is_ended) else {
            return Duration::ZERO;
        };
        let usable = |duration: Duration| duration * USED_PERCENT / 100;
        let left = |Promise { requested_at, duration }| {
            let age = age(&requested_at, now);
            inject_bug!(
                local,
                LeaseIgnoresSuspension,
                age = now.monotonic.since(requested_at.monotonic)
            );
            usable(duration).saturating_sub(age)
        };
        let voters = self.members.iter().filter(|member| member.is_voter);
        let others = voters.filter_map(|member| member.promise.map(left));
        let own = std::iter::repeat_n(usable(own), local.own_votes());
        reached_by(majority(local.election.voters().len()), others.chain(own)).unwrap_or_default()
    }

    fn request_promises(&self, local: &mut Local, now: &Now, duration: Duration) {
        let request = Lease {
            is_promise: false,
            term: local.election.term(),
            monotonic_ns: now.monotonic.0,
            wall_ms: now.wall_ms,
            duration_ms: milliseconds(duration),
        };
        // A learner's promise does not count, but shows its round trip.
        let requests = self.members.iter().map(|member| (member.id, Message::Lease(request)));
        local.outbox.ready.messages.extend(requests);
    }
}

/// The read lease of a member that has the setting.
pub struct ReadLease<'a> {
    raft: &'a mut Raft,
    duration: Duration,
}

impl Raft {
    /// Returns the read lease, if this member has the setting.
    #[inline]
    pub fn read_lease(&mut self) -> Option<ReadLease<'_>> {
        Some(ReadLease { duration: self.local.config.read_lease?, raft: self })
    }
}

impl ReadLease<'_> {
    /// On a leader that holds the lease, confirms the reads that have arrived so far, and gives
    /// grants. On a follower, makes the requested promise, and requests a grant.
    ///
    /// The caller must have read `now` after those reads and that request had arrived. The time of
    /// the turn is too early: the thread may have been stopped before it read the sockets.
    pub fn check(self, now: &Now) {
        let ReadLease { raft, duration } = self;
        if let Some(leading) = &mut raft.leading {
            leading.lease.checks += 1;
            if leading.holds_lease(&raft.local, now) {
                leading.lease.held_at_check = leading.lease.checks;
            }
            leading.answer_grant_requests(&mut raft.local, now);
            let is_due = std::mem::take(&mut leading.lease.is_due);
            if is_due && !leading.lease.is_ended {
                leading.request_promises(&mut raft.local, now, duration);
            }
        } else if let Some(request) = raft.following.lease_request.take()
            && let Some(leader) = raft.local.election.leader()
        {
            // The own setting is the limit, because a restart is bound only for that long.
            raft.local.promise_end = Some(now.monotonic.after(duration));
            let duration_ms = request.duration_ms.min(milliseconds(duration));
            let promise = Lease { is_promise: true, duration_ms, ..request };
            raft.local.outbox.ready.messages.push((leader, Message::Lease(promise)));
            raft.following.holding.renew(&mut raft.local, leader, now);
        }
    }

    /// Handles a LEASE frame. It changes neither the term nor the leader: the heartbeat before it
    /// does that.
    pub(crate) fn receive(self, now: &Now, from: NodeId, lease: Lease) {
        let ReadLease { raft, duration: own } = self;
        if lease.term != raft.term() {
            return;
        }
        if !lease.is_promise {
            if raft.leader() == Some(from) && raft.leading.is_none() {
                raft.following.lease_request = Some(lease);
            }
        } else if let Some(member) = raft.leading.as_mut().and_then(|it| it.member_mut(from)) {
            let requested_at =
                Now { monotonic: Instant(lease.monotonic_ns), wall_ms: lease.wall_ms };
            member.eligibility.note_round_trip(age(&requested_at, now), now.monotonic);
            let duration = Duration::from_millis(lease.duration_ms).min(own);
            if member.promise.is_none_or(|it| it.requested_at.monotonic <= requested_at.monotonic) {
                member.promise = Some(Promise { requested_at, duration });
            }
        }
    }
}
