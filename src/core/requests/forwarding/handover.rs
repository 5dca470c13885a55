//! Takes over the unanswered requests of a leader that steps down.
//!
//! Its writes count as sent in its term. Their indexes identify them, so a leader needs to keep
//! nothing but its log for this.

use kvorum_crash::inject_bug;
use kvorum_protocol::{Batch, Command, LogIndex, Quorum, SessionSequence, Term};

use super::reads::HeldRead;
use crate::output::ReplyTo;
use crate::raft::{Condition, Needed};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::requests::Requests;
use crate::requests::authorization::Principal;
use crate::requests::forwarding::leader::Origins;
use crate::requests::read_queue::OwnedRead;
use crate::requests::write_queue::PendingWrite;
use crate::time::Instant;

/// Returns the quorum of a barrier that replaces a leader's confirmation. It is never local. A read
/// with the default quorum gets it again, so that later reads of its connection cannot pass it.
fn quorum_of(condition: Option<Condition>, default: Quorum) -> Quorum {
    match condition.map(|it| it.voters) {
        None => default,
        Some(Needed::Majority) => Quorum::Majority,
        Some(Needed::Count(count @ 2..)) if default != Quorum::All => {
            Quorum::Count(count.try_into().expect("bounded by VOTERS_MAX"))
        }
        Some(Needed::Count(_)) => Quorum::All,
    }
}

/// A read that a leader has not confirmed.
#[derive(Debug)]
pub(crate) struct UnansweredRead {
    pub(crate) to: ReplyTo,
    pub(crate) read: OwnedRead,
    pub(crate) deadline: Instant,
    /// The index of the first entry that was appended after it arrived.
    pub(crate) arrival: LogIndex,
    /// The confirmation that it lacks, if any.
    pub(crate) condition: Option<Condition>,
}

impl Requests {
    /// Holds the requests of forwarding connections, and fails the others, because another leader
    /// may replace their entries. `open` is the batch of `term` that was not sealed.
    pub(crate) fn hand_over_requests(
        &mut self,
        replicated: &ReplicatedState,
        term: Term,
        open: Option<Batch>,
    ) {
        self.origins = Origins::default();
        let rounds = std::mem::take(&mut self.rounds);
        inject_bug!(
            replicated,
            ReadsSurviveLeadership,
            rounds = std::mem::replace(&mut self.kept_rounds, rounds)
        );
        let first_number = self.forwarding.writes.next_number();
        let indexes = self.hand_over_writes(replicated, term, open);
        let number_from = |index| first_number + indexes.partition_point(|it| *it < index) as u64;
        let mut reads = rounds.end(replicated.raft.log().applied(), &mut self.replies);
        self.reads.end_leadership(&mut reads, &mut self.replies);
        reads.sort_by_key(|read| read.arrival);
        for (first, index) in std::mem::take(&mut self.pins) {
            inject_bug!(replicated, PinnedWriteResent, continue);
            // A write whose pinned reads are answered is valid only at its own index.
            let is_first = |to: ReplyTo| (to.connection, to.tag) == (first.connection, first.tag);
            if indexes.binary_search(&index).is_ok() && !reads.iter().any(|it| is_first(it.to)) {
                self.forwarding.writes.forbid_resending(number_from(index), first.connection);
            }
        }
        for UnansweredRead { to, read, deadline, arrival, condition } in reads {
            let before = number_from(arrival);
            let held = HeldRead { to, read, deadline, after: before - 1, before };
            let quorum = quorum_of(condition, replicated.config.barrier_quorum());
            // It may be a `WATCH` that has let its `EXEC` go ahead.
            match self.forwarding.writes.connection_of(before) == Some(to.connection) {
                true => self.forwarding.reads.push_pinned(held, quorum),
                false => self.forwarding.reads.push(held, Some(quorum)),
            }
            self.forwarding.timeouts.note(deadline);
        }
        let (committed, replies) = (replicated.raft.log().committed(), &mut self.replies);
        let number_at = |index| indexes.binary_search(&index).ok().map(|_| number_from(index));
        self.waits.end_leadership(committed, number_at, replies);
    }

    /// Returns the indexes of the writes that now wait to be applied or sent again.
    fn hand_over_writes(
        &mut self,
        replicated: &ReplicatedState,
        term: Term,
        open: Option<Batch>,
    ) -> Vec<LogIndex> {
        inject_bug!(replicated, WaitersSurviveLeadership, return Vec::new());
        let mut unapplied: Vec<PendingWrite> = Vec::new();
        for write in self.writes.drain().collect::<Vec<_>>() {
            match (write.answer, write.voters) {
                _ if !write.to.forwards => self.replies.refuse(write.to, Refusal::LeaderChanged),
                (Some(answer), Some(voters)) => {
                    let mut reply = Vec::new();
                    let answer = self.kept_replies.release(answer, &mut reply);
                    let entry = (write.index, voters);
                    self.forwarding.await_replication(
                        replicated,
                        write.to,
                        write.deadline,
                        entry,
                        answer,
                        reply,
                    );
                }
                _ => unapplied.push(write),
            }
        }
        unapplied.sort_unstable_by_key(|write| write.index);
        // The log has no user names. It has no unapplied user change before a client's write
        // either, so these are the users that have permitted all the writes.
        let principal = Some(Principal::unknown(replicated.users_print()));
        let batches =
            replicated.raft.log().batches_from(replicated.raft.log().applied().next()).chain(&open);
        let mut entries = batches.flat_map(Batch::entries);
        let forwarding = &mut self.forwarding;
        for write in &unapplied {
            let (_, command) = entries.find(|it| it.0 == write.index).expect("it is not applied");
            // The write was not answered early after all.
            let session = command.session.filter(|it| *it != SessionSequence::ACKNOWLEDGED);
            let command = Command { session, ..command };
            forwarding.writes.push(write.to, write.deadline, &command, principal, write.voters);
            forwarding.writes.mark_appended(term, write.index);
            forwarding.timeouts.note(write.deadline);
        }
        unapplied.iter().map(|write| write.index).collect()
    }
}
