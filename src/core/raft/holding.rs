//! A member's side of the [grants](super::grants): it requests, uses and releases them.
//!
//! A member that has reads sends a request after each of its promises. That needs no timer, and the
//! leader's lease is then at its longest.

use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Grant, GrantRefusal, GrantStep, Message};
use kvorum_protocol::{LogIndex, LogTimeMs, NodeId};
use rand::RngExt;

use crate::raft::Raft;
use crate::raft::grants::GRANT_MAX;
use crate::raft::local::Local;
use crate::raft::read_lease::{age, with_drift};
use crate::time::{Instant, Now};

/// A member releases its grant this long after its last read, so that writes no longer wait for it.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The shortest interval of the requests. Heartbeats also announce commits, and can be frequent.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The latest grant.
#[derive(Clone, Copy, Debug)]
struct Held {
    request: u64,
    requested_at: Now,
    duration: Duration,
    floor: LogIndex,
    time: LogTimeMs,
}

/// The state of a member's grant in one term.
#[derive(Debug, Default)]
pub(super) struct Holding {
    /// See [`Grant::process`]. It is drawn for the first request.
    process: Option<u64>,
    /// The number of the latest request.
    request: u64,
    /// The clocks from before that request, unless it has been released.
    requested_at: Option<Now>,
    held: Option<Held>,
    /// The leader's last refusal, unless a grant has followed.
    refusal: Option<GrantRefusal>,
    wanted_until: Instant,
}

impl Holding {
    /// Whether the leader may be waiting until this member has received its entries.
    #[inline]
    pub(super) fn may_hold(&self) -> bool {
        self.requested_at.is_some()
    }

    /// Requests or releases a grant, as the reads require.
    pub(super) fn renew(&mut self, local: &mut Local, leader: NodeId, now: &Now) {
        if self.wanted_until <= now.monotonic || local.is_stopping || !local.gives_grants(leader) {
            self.refusal = None;
            return self.release(local, leader);
        }
        // A further request would outdate the reply to the last one, unless that is lost.
        let is_answered = self.held.is_some_and(|it| it.request == self.request);
        let interval = if is_answered { REQUEST_INTERVAL_MIN } else { GRANT_MAX };
        if self.requested_at.is_none_or(|at| age(&at, now) >= interval) {
            self.request += 1;
            self.requested_at = Some(*now);
            self.send(local, leader, GrantStep::Request);
        }
    }

    fn release(&mut self, local: &mut Local, leader: NodeId) {
        self.held = None;
        if self.requested_at.take().is_some() {
            self.send(local, leader, GrantStep::Release);
        }
    }

    fn send(&mut self, local: &mut Local, leader: NodeId, step: GrantStep) {
        let process = *self.process.get_or_insert_with(|| local.rng.random());
        let (term, request) = (local.election.term(), self.request);
        local.send(leader, Message::Grant(Grant { term, process, request, step }));
    }

    /// Handles the leader's grant or refusal.
    pub(super) fn on_grant(&mut self, local: &mut Local, leader: NodeId, grant: Grant) {
        if self.process != Some(grant.process) {
            return;
        }
        let is_latest = grant.request == self.request;
        inject_bug!(local, OldGrantCountsAsNew, is_latest = true);
        match (grant.step, self.requested_at) {
            (GrantStep::Granted { duration, floor, time }, Some(requested_at)) if is_latest => {
                let duration = duration.min(GRANT_MAX);
                self.held =
                    Some(Held { request: self.request, requested_at, duration, floor, time });
                self.refusal = None;
            }
            (GrantStep::Refused(reason), Some(_)) => {
                self.refusal = Some(reason);
                self.release(local, leader);
            }
            _ => {}
        }
    }
}

/// The bounds on the committed state that a valid grant guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// No later entry is committed.
    pub received: LogIndex,
    /// The log time of the leader, and that of any committed entry, is not later than this.
    pub time: LogTimeMs,
}

impl Raft {
    /// Returns the guarantee of this member's grant, if that is valid at `now`.
    #[inline]
    #[must_use]
    pub fn coverage(&self, now: &Now) -> Option<Coverage> {
        let Held { requested_at, duration, floor, time, .. } = self.following.holding.held?;
        let (received, age) = (self.following.matched, age(&requested_at, now));
        inject_bug!(
            self.local,
            GrantIgnoresSuspension,
            age = now.monotonic.since(requested_at.monotonic)
        );
        inject_bug!(self.local, GrantBeforeFloor, floor = LogIndex(0));
        (age < duration && received >= floor).then(|| {
            // Both log times are rounded down to milliseconds.
            let age_ms = u64::try_from(with_drift(age).as_millis()).expect("a grant is short") + 2;
            let time = LogTimeMs(time.0.saturating_add(age_ms)).max(self.local.log.end().time);
            Coverage { received, time }
        })
    }

    /// Returns one word that explains why this member has no valid grant.
    #[must_use]
    pub fn lack_of_grant(&self) -> &'static str {
        let Holding { refusal, wanted_until, .. } = self.following.holding;
        match (self.leader(), refusal) {
            (None, _) => "no_leader",
            (Some(leader), _) if !self.local.gives_grants(leader) => "old_leader",
            _ if wanted_until <= self.local.now => "no_reads",
            (_, Some(reason)) => reason.name(),
            // Only a leader with the setting requests promises.
            (_, None) if !self.following.holding.may_hold() => GrantRefusal::NoLease.name(),
            (_, None) => "pending",
        }
    }

    /// Notes a read, for which this member requests grants for a while.
    #[inline]
    pub(crate) fn want_grant(&mut self) {
        self.following.holding.wanted_until = self.local.now.after(IDLE_MAX);
    }

    /// Releases the grant and requests no other, because the process is stopping.
    pub(crate) fn stop_holding(&mut self) {
        self.local.is_stopping = true;
        if let Some(leader) = self.leader() {
            self.following.holding.release(&mut self.local, leader);
        }
    }

    /// Whether the process is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        self.local.is_stopping
    }

    /// Handles a GRANT frame of the current term.
    pub(super) fn on_grant(&mut self, from: NodeId, grant: Grant) {
        match &mut self.leading {
            Some(leading) => leading.on_grant(&self.local, from, grant),
            None => self.following.holding.on_grant(&mut self.local, from, grant),
        }
    }
}
