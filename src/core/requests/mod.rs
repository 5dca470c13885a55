//! Client requests, from admission to reply.
//!
//! - `writes` takes and answers writes. `admission` lets them into the log, and they wait in the
//!   `write_queue`. `replica_wait` implements `WAIT` and `WAITAOF`.
//! - `reads` answers or defers reads. A leader confirms its leadership with a heartbeat round
//!   (`read_rounds`). A follower requests a read index (`read_index`) and waits until that is
//!   applied (`read_queue`). `read_time` hides expired keys, and `lookup` executes the read.
//! - `local_reads` spares a member with a grant that request, for all but the `unapplied_keys`.
//! - `runs` lets the plain commands of a pipeline share the checks of its first write.
//! - `dry_runs` answers a write that changes nothing as a read.
//! - `forwarding` serves writes on a follower, and keeps requests alive during an election.
//! - `authorization` keeps a request from passing a change of its user.

pub(crate) mod admission;
pub(crate) mod authorization;
mod dry_runs;
pub(crate) mod forwarding;
mod kept_replies;
pub(crate) mod local_reads;
pub(crate) mod lookup;
mod read_index;
mod read_queue;
mod read_rounds;
mod read_time;
mod reads;
pub(crate) mod replica_wait;
pub(crate) mod runs;
mod unapplied_keys;
mod write_queue;
mod writes;

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_crash::inject_bug;
use kvorum_protocol::LogIndex;

use crate::output::{Replies, ReplyTo};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::admission::Admission;
use crate::requests::dry_runs::DryRuns;
use crate::requests::forwarding::{Forwarding, Origins};
use crate::requests::kept_replies::KeptReplies;
use crate::requests::local_reads::LocalReads;
use crate::requests::read_index::ReadQueries;
use crate::requests::read_queue::PendingReads;
use crate::requests::read_rounds::HeldReads;
use crate::requests::read_time::WatchTimes;
use crate::requests::replica_wait::Waits;
use crate::requests::write_queue::PendingWrites;
use crate::time::Instant;

/// The requests that wait for a reply, in one queue per kind.
pub(crate) struct Requests {
    pub(crate) writes: PendingWrites,
    kept_replies: KeptReplies,
    pub(crate) reads: PendingReads,
    pub(crate) queries: ReadQueries,
    rounds: HeldReads,
    pub(crate) local_reads: LocalReads,
    times: WatchTimes,
    /// On a leader, the first read that is pinned to each recent entry, and that entry.
    pins: VecDeque<(ReplyTo, LogIndex)>,
    dry_runs: DryRuns,
    origins: Origins,
    pub(crate) waits: Waits,
    pub(crate) forwarding: Forwarding,
    /// No read or write times out before this.
    timeouts_resume_at: Instant,
    pub(crate) admission: Admission,
    pub(crate) replies: Replies,
    /// Reads from an earlier leadership, kept only by `ReadsSurviveLeadership`.
    #[cfg(feature = "seeded-bugs")]
    kept_rounds: HeldReads,
}

impl Requests {
    /// Creates empty queues for a cluster whose majority is `majority`.
    pub(crate) fn new(majority: usize, first_query_id: u64) -> Requests {
        Requests {
            writes: PendingWrites::new(majority),
            kept_replies: KeptReplies::default(),
            reads: PendingReads::default(),
            queries: ReadQueries::new(first_query_id),
            rounds: HeldReads::default(),
            local_reads: LocalReads::default(),
            times: WatchTimes::default(),
            pins: VecDeque::new(),
            dry_runs: DryRuns::default(),
            origins: Origins::default(),
            waits: Waits::default(),
            forwarding: Forwarding::new(first_query_id),
            timeouts_resume_at: Instant::default(),
            admission: Admission::default(),
            replies: Replies::default(),
            #[cfg(feature = "seeded-bugs")]
            kept_rounds: HeldReads::default(),
        }
    }

    /// Keeps reads and writes from timing out before `until`.
    pub(crate) fn suspend_timeouts(&mut self, until: Instant) {
        self.timeouts_resume_at = self.timeouts_resume_at.max(until);
    }

    /// Fails the reads and writes that have exceeded their timeout, the writes with `refusal`.
    #[inline]
    pub(crate) fn time_out(&mut self, replicated: &ReplicatedState, refusal: Refusal) {
        let now = replicated.raft.now();
        if now < self.timeouts_resume_at {
            return;
        }
        let replies = &mut self.replies;
        self.writes.time_out(now, |to| replies.refuse(to, refusal));
        self.reads.time_out(now, |to| replies.refuse(to, Refusal::ReadTimeout));
        self.queries.time_out(now, |to| replies.refuse(to, Refusal::ReadTimeout));
        self.forwarding.time_out(replicated, replies);
        self.rounds.time_out(now, |to| replies.refuse(to, Refusal::ReadTimeout));
    }

    /// Returns the time of the next timeout or retry. `query_timeout` is the initial retry timeout
    /// of a follower's query.
    #[inline]
    pub(crate) fn deadline(&self, is_leader: bool, query_timeout: Duration) -> Instant {
        let unconfirmed =
            if is_leader { self.rounds.deadline() } else { self.queries.deadline(query_timeout) };
        let first = self.writes.deadline().min(self.reads.deadline()).min(unconfirmed);
        let first = first.min(self.forwarding.deadline());
        let first = first.max(self.timeouts_resume_at).min(self.dry_runs.deadline());
        first.min(self.waits.deadline())
    }

    /// Prepares for the requests of a new leadership.
    pub(crate) fn begin_leadership(&mut self, replicated: &ReplicatedState) {
        self.times = WatchTimes::default();
        self.admission.find_user_changes(replicated);
        self.admission.find_last_import(replicated);
        // A read still waiting for the previous leader's read index could observe this leader's
        // writes.
        self.queries.fail_all(|to| self.replies.refuse(to, Refusal::NoLeader));
        self.forwarding
            .fail_reads_with_own_quorum(replicated.config.barrier_quorum(), &mut self.replies);
        inject_bug!(
            replicated,
            ReadsSurviveLeadership,
            self.rounds = std::mem::take(&mut self.kept_rounds)
        );
    }
}
