//! Confirms that this node was still the leader when a read arrived (Raft thesis, section 6.4).
//!
//! Any of three events after the arrival proves that:
//!
//! - enough voters acknowledge a heartbeat *round*;
//! - an entry is committed that was not yet sent at the arrival;
//! - the leader finds that it holds the [read lease](super::read_lease).
//!
//! A follower's query needs none of them if that follower and the leader are a majority. A read
//! also waits for the entries that the leader has [announced](super::announcing).
//!
//! A round goes to just enough voters, those that have responded best. All others are asked only if
//! the reads still wait after [`BROADCAST_DELAY`], or at once if the last round took that long.

use std::cmp::Reverse;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::Message;
use kvorum_protocol::{LogIndex, NodeId};

use crate::raft::Raft;
use crate::raft::leading::Leading;
use crate::raft::local::Local;
use crate::raft::progress::Progress;
use crate::raft::quorum::{Needed, majority, reached_by};
use crate::time::{Instant, Now};

/// The most that a late follower, or a slow write, adds to the latency of a read.
const BROADCAST_DELAY: Duration = Duration::from_millis(2);

/// The first events that can confirm a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The first round that begins after its arrival.
    pub round: u64,
    /// The first entry that is sent after its arrival.
    entry: LogIndex,
    /// The first check of the lease after its arrival.
    lease_check: u64,
    /// How many voters must confirm it. Only a round confirms a number other than the majority.
    pub voters: Needed,
    /// The last entry that a follower may have committed, if the read does not wait for it anyway;
    /// otherwise 0.
    pub announced: LogIndex,
}

impl Condition {
    /// Returns the condition of a read that has waited for the announced entries.
    pub(crate) fn without_announced(self) -> Condition {
        Condition { announced: LogIndex(0), ..self }
    }
}

/// The work that the unconfirmed reads need. Of two values, the greater one serves both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoundDemand {
    /// No read waits.
    None,
    /// Their round has begun.
    Begun,
    /// A new round without messages, because their client also waits for the open batch.
    Silent,
    /// A new round of a majority.
    Majority,
    /// A new round of all members.
    All,
}

/// The heartbeat rounds of one leadership.
#[derive(Debug)]
pub(super) struct Rounds {
    /// The last round that has begun.
    pub(super) last: u64,
    /// The last round that was sent to all members.
    broadcast: u64,
    /// When to send the last round to all members.
    pub(super) broadcast_at: Instant,
    /// A round whose duration is being measured, and when it was sent.
    timed: Option<(u64, Instant)>,
    /// Whether the last measured round took longer than [`BROADCAST_DELAY`].
    is_slow: bool,
}

impl Default for Rounds {
    fn default() -> Rounds {
        Rounds { last: 0, broadcast: 0, broadcast_at: Instant::NEVER, timed: None, is_slow: false }
    }
}

impl Rounds {
    /// Returns a heartbeat with the commit index and the last round.
    pub(super) fn heartbeat(&self, local: &Local, to: NodeId) -> Message {
        let (term, commit) = (local.election.term(), local.commit_for(to));
        Message::Heartbeat { term, commit, round: self.last }
    }

    /// Notes that all members are sent the last round.
    pub(super) fn note_broadcast(&mut self) {
        self.broadcast = self.last;
        self.broadcast_at = Instant::NEVER;
    }

    pub(super) fn note_acknowledged(&mut self, round: u64, now: Instant) {
        if let Some((_, sent_at)) = self.timed.take_if(|(timed, _)| *timed <= round) {
            self.is_slow = now.since(sent_at) > BROADCAST_DELAY;
        }
    }
}

impl Leading {
    /// Sends the last round to the voters that complete a majority. It prefers those that have
    /// acknowledged the newest round, and have done so first.
    fn ask_majority(&mut self, local: &mut Local) {
        self.rounds.timed.get_or_insert((self.rounds.last, local.now));
        let needed = majority(local.election.voters().len()) - local.own_votes();
        let is_live =
            |it: &&mut Progress| it.is_voter && it.last_contact.is_some() && !it.is_disconnected;
        let mut voters = Vec::from_iter(self.members.iter_mut().filter(is_live));
        if voters.len() < needed || self.rounds.is_slow {
            return self.send_heartbeats(local);
        }
        voters.sort_by_key(|it| (Reverse(it.round), it.round_at));
        voters.truncate(needed);
        for voter in voters {
            voter.sent_commit = local.log.committed();
            local.send(voter.id, self.rounds.heartbeat(local, voter.id));
        }
    }
}

/// A view of the evidence that this node is the leader.
#[derive(Clone, Copy)]
pub struct Leadership<'a>(&'a Raft);

impl Leadership<'_> {
    /// Returns the last entry that a follower may have committed before this leader, or 0.
    #[inline]
    #[must_use]
    pub fn announced(self) -> LogIndex {
        inject_bug!(self.0.local, ReadMissesAnnouncedWrite, return LogIndex(0));
        let announced = self.0.leading.as_ref().map(|it| it.announced);
        announced.filter(|it| *it > self.0.local.log.committed()).unwrap_or_default()
    }

    /// Returns the condition for a query that arrives from a follower of this term now.
    pub(crate) fn condition_of_query(self, from: NodeId, after: LogIndex) -> Condition {
        let (Raft { leading, local, .. }, condition) =
            (self.0, self.condition(Needed::Majority, after));
        // Both were in this term after the read began, which is all that a round would show.
        match leading.as_ref().is_some_and(|it| it.is_majority_with(local, from)) {
            true => Condition { entry: LogIndex(0), ..condition },
            false => condition,
        }
    }

    /// Returns the condition for a read that arrives at this leader now, and waits for the entry
    /// `after`.
    #[inline]
    pub(crate) fn condition(self, voters: Needed, after: LogIndex) -> Condition {
        let (round, check) =
            self.0.leading.as_ref().map_or((0, 0), |it| (it.rounds.last, it.lease.checks));
        let entry = self.0.local.log.end().index.next();
        inject_bug!(
            self.0.local,
            SentEntryConfirmsRead,
            entry = self.0.local.log.committed().next()
        );
        let announced = Some(self.announced()).filter(|it| *it > after).unwrap_or_default();
        Condition { round: round + 1, entry, lease_check: check + 1, voters, announced }
    }

    /// Whether a read with this condition may be answered. The leader itself counts for every round
    /// that it has begun.
    pub(crate) fn is_confirmed(self, condition: Condition) -> bool {
        let Some(leading) = &self.0.leading else { return false };
        let needed = match condition.voters {
            _ if !leading.knows_commits(&self.0.local, condition) => return false,
            Needed::Majority
                if condition.entry <= self.0.local.log.committed()
                    || condition.lease_check <= leading.lease.held_at_check =>
            {
                return true;
            }
            Needed::Majority => majority(self.0.local.election.voters().len()),
            Needed::Count(count) => count,
        };
        let others = leading.members.iter().filter(|member| member.is_voter);
        let own = std::iter::repeat_n(leading.rounds.last, self.0.local.own_votes());
        let rounds = others.map(|member| member.round).chain(own);
        reached_by(needed, rounds).is_some_and(|confirmed| confirmed >= condition.round)
    }

    /// Returns the last heartbeat round that this leader has begun.
    #[inline]
    pub(crate) fn round(self) -> u64 {
        self.0.leading.as_ref().map_or(0, |leading| leading.rounds.last)
    }

    /// Whether this node is the only voter, and will lead once the promise of its start has ended.
    #[must_use]
    pub fn awaits_end_of_promise(self) -> bool {
        let Raft { leading, local, .. } = self.0;
        let is_next = local.election.is_lone_voter() && local.may_campaign();
        local.config.read_lease.is_some() && leading.is_none() && is_next
    }

    /// Whether this node holds the read lease, so that no successor can exist at `now`.
    #[must_use]
    pub fn holds_lease(self, now: &Now) -> bool {
        let Raft { leading, local, .. } = self.0;
        leading.as_ref().is_some_and(|it| it.holds_lease(local, now))
    }
}

impl Raft {
    /// Returns the evidence that this node is the leader.
    #[inline]
    #[must_use]
    pub fn leadership(&self) -> Leadership<'_> {
        Leadership(self)
    }

    /// Begins a round if the reads need one, and times the broadcast of the last round.
    pub(crate) fn confirm_reads(&mut self, demand: RoundDemand) {
        let Some(leading) = &mut self.leading else { return };
        leading.rounds.last += u64::from(demand > RoundDemand::Begun);
        match demand {
            RoundDemand::None => return leading.rounds.broadcast_at = Instant::NEVER,
            RoundDemand::Begun | RoundDemand::Silent => {}
            RoundDemand::Majority => leading.ask_majority(&mut self.local),
            RoundDemand::All => leading.send_heartbeats(&mut self.local),
        }
        let rounds = &mut leading.rounds;
        if rounds.broadcast < rounds.last {
            rounds.broadcast_at = rounds.broadcast_at.min(self.local.now.after(BROADCAST_DELAY));
        }
    }
}
