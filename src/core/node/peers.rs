//! Passes the messages of other members to their handlers, and reacts to Raft's transitions.

use kvorum_crash::inject_bug;
use kvorum_protocol::peer::{Append, Message};
use kvorum_protocol::{Batch, NodeId};
use kvorum_state::State;

use crate::duties::documents::DocumentDeleter;
use crate::node::Node;
use crate::raft::{ANNOUNCEMENT_ID, Raft, Transition, Violation};
use crate::snapshot::SnapshotHead;
use crate::time::Now;

impl Node {
    /// Replaces the state and the log with a snapshot whose file is durable. Returns the old state,
    /// which must be dropped before loading the snapshot, or `None` if the snapshot is obsolete.
    pub fn install(&mut self, now: &Now, head: SnapshotHead) -> Option<State> {
        self.replicated.raft.set_now(now);
        let terms = head.log_terms();
        let SnapshotHead { end, members, members_index, .. } = head;
        if !self.replicated.raft.install(end, terms, members_index, members) {
            inject_bug!(
                self.replicated,
                LateSnapshotReplacesState
                    && end.term <= self.replicated.raft.term()
                    && !self.replicated.raft.is_leader(),
                return Some(self.replicated.unload())
            );
            return None;
        }
        self.follow_raft();
        self.requests.forwarding.fail_overtaken(&mut self.requests.replies, end.term);
        Some(self.replicated.unload())
    }

    /// Reports that the process of `member` is dead: its connection broke and reconnecting was
    /// refused. Must not be called for possible network failures.
    pub fn member_lost(&mut self, now: &Now, member: NodeId) {
        self.replicated.raft.member_lost(now, member);
        self.follow_raft();
    }

    /// Reports a new connection to `member`. Messages sent earlier may have been lost.
    pub fn member_connected(&mut self, now: &Now, member: NodeId) {
        self.replicated.raft.member_connected(now, member);
        self.follow_raft();
    }

    /// Handles a peer message. The shell has validated it and identified the sender. The sender may
    /// be missing from this node's member list, or be listed as a learner although it has become a
    /// voter (Raft thesis, section 4.1).
    ///
    /// # Errors
    /// When no correct node would send the message. The shell must close the connection.
    pub fn receive(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        let raft = &mut self.replicated.raft;
        match message {
            Message::Lease(lease) => {
                if let Some(read_lease) = raft.read_lease() {
                    read_lease.receive(now, from, lease);
                }
            }
            Message::Durability(frame) => raft.sync_state_mut().receive_durability(from, frame),
            Message::Time { term, time } => raft.receive_log_time(now, from, term, time),
            other => return self.accept(now, from, other),
        }
        Ok(())
    }

    /// Handles a message that may change the term or the leader.
    fn accept(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        let is_current = self.replicated.raft.accept(now, from, &message)?;
        self.follow_raft();
        if !is_current {
            return Ok(());
        }
        let result = self.dispatch(now, from, message);
        self.follow_raft();
        result
    }

    /// Handles a message of the current term.
    fn dispatch(&mut self, now: &Now, from: NodeId, message: Message) -> Result<(), Violation> {
        match message {
            Message::ReadIndexRequest { id, .. } => {
                // The read index depends on the log time, and the last tick may be long ago.
                self.replicated.update_read_time(now);
                self.requests.on_read_index_request(&mut self.replicated, from, id);
            }
            Message::ReadIndexReply { term, id, index, time } => {
                time.inspect(|time| self.replicated.raft.receive_log_time(now, from, term, *time));
                self.requests.queries.answer(id, from, term, index)
            }
            Message::DurableReply { id, last, last_term, .. } if id != ANNOUNCEMENT_ID => {
                self.requests.queries.answer(id, from, last_term, last);
            }
            Message::StateHashRequest { index, .. } => {
                self.replicated.raft.follow(from)?;
                self.hashes.on_state_hash_request(index);
            }
            Message::StateHashReply { index, hash, .. } => {
                self.hashes.on_state_hash_reply(&mut self.replicated, from, index, hash);
            }
            Message::StateDiffers { index, hash, is_majority, .. } => {
                self.replicated.raft.follow(from)?;
                self.hashes.on_state_differs(index, hash, is_majority)?;
            }
            Message::Usage { step, records, .. } => {
                self.evictor.sharing.receive(&mut self.replicated, from, step, &records);
            }
            Message::Forward(forward) => {
                self.requests.on_forward(&mut self.replicated, now, from, forward)
            }
            Message::ForwardReport(report) => {
                self.requests.forwarding.on_forward_report(&mut self.replicated, from, report)
            }
            Message::Append(append) if is_fork(&self.replicated.raft, &append) => {
                self.replicated.raft.follow(from)?;
                // If the leader is the only voter, it is the old copy, and the shell rejects it.
                if self.replicated.raft.voters() != [from] {
                    self.hashes.on_fork(from);
                }
                return Err(Violation("it contradicts entries that may be committed"));
            }
            other => self.replicated.raft.step(from, other)?,
        }
        Ok(())
    }

    /// Reacts to the transitions that the last call of Raft has made.
    #[inline]
    pub(super) fn follow_raft(&mut self) {
        while let Some(transition) = self.replicated.raft.next_transition() {
            self.on_transition(transition);
        }
    }

    #[cold]
    fn on_transition(&mut self, transition: Transition) {
        match transition {
            Transition::NewTerm => {
                self.hashes.begin_term();
                self.requests.forwarding.report = None;
                self.requests.queries.repeat();
            }
            Transition::LeaderLost => self.requests.queries.repeat(),
            Transition::Connected => {
                self.requests.forwarding.probe_now(&self.replicated);
                self.requests.queries.repeat();
            }
            Transition::Elected => {
                let first_index = self.replicated.push_first_entry();
                self.replicated.subscribers.begin_leadership();
                self.expiry.begin_leadership();
                self.evictor.begin_leadership(&mut self.replicated);
                self.compactor.begin_leadership();
                self.documents = DocumentDeleter::default();
                self.shards.begin_leadership(&mut self.replicated, first_index);
                self.requests.begin_leadership(&self.replicated);
            }
            Transition::SteppedDown { term, open } => {
                self.hashes.end_leadership();
                self.requests.hand_over_requests(&self.replicated, term, open);
            }
            Transition::Members { majority } => self.requests.writes.set_majority(majority),
        }
    }
}

/// Whether the leader contradicts a committed entry, or has other entries of the same term. Raft
/// rules out both, unless a voter has lost data while no member could notice it. Such a voter can
/// reuse a term, so even this node's uncommitted entries may have been acknowledged.
fn is_fork(raft: &Raft, append: &Append) -> bool {
    let log = raft.log();
    let contradicts = |index, term, crc: Option<u32>| match log.terms().term_at(index) {
        own if own != Some(term) => index <= log.committed(),
        _ => crc.zip(log.crc_at(index)).is_some_and(|(theirs, own)| theirs != own),
    };
    let mut headers = append.batches.iter().map(Batch::header);
    let prev_crc = append.prev_crc.or(headers.clone().next().map(|first| first.prev_crc));
    let term_crcs = append.term_crc.zip(log.terms().crc_of(append.prev_term));
    term_crcs.is_some_and(|(theirs, own)| theirs != own)
        || contradicts(append.prev, append.prev_term, prev_crc)
        || headers.any(|it| {
            // The log has the checksum of its last committed batch, even if no longer the batch.
            let committed = log.committed().clamp(it.first_index, it.last_index());
            [it.first_index, committed].iter().any(|at| contradicts(*at, it.term, Some(it.crc)))
        })
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Member, MemberList, Op, Role, Term};

    use super::*;
    use crate::{Disagreement, Instant, LogEnd, NodeConfig, Recovery};

    /// Returns a batch with one SET for each value, and the end of its log.
    fn batch_after(end: LogEnd, term: u64, values: &[&[u8]]) -> (Batch, LogEnd) {
        let mut builder = BatchBuilder::new(end.index.next());
        for value in values {
            builder.push(&Command::new(Op::Set { key: b"k", value }));
        }
        let batch = builder.seal(Term(term), LogTimeMs(1), end.crc).unwrap();
        let end = LogEnd::of(batch.header());
        (batch, end)
    }

    fn new() -> Node {
        let member = |id| Member::parse(&format!("{id}=a:{id}/b:{id}"), Role::Voter).unwrap();
        let members = MemberList::new((1..=3).map(member).collect()).unwrap();
        Node::new(NodeConfig::new(NodeId(1), members), Recovery::new(7), 1 << 30)
    }

    #[test]
    fn a_fork_beyond_the_commit_index_is_detected_before_a_commit() {
        [false, true].into_iter().for_each(detects_forks_beyond_the_commit_index);
    }

    fn detects_forks_beyond_the_commit_index(is_compacted: bool) {
        let now = Now { monotonic: Instant::default(), wall_ms: 1 };
        let start = *new().raft().log().end();
        let (paid, own) = batch_after(start, 2, &[b"paid"]);
        let append = |term, prev: LogEnd, crc, commit, batches| {
            let (prev_crc, term_crc) = if is_compacted { (None, crc) } else { (crc, None) };
            let (term, prev, prev_term) = (Term(term), prev.index, prev.term);
            Message::Append(Append { term, prev, prev_term, prev_crc, term_crc, commit, batches })
        };
        let (open, other) = batch_after(start, 2, &[b"open"]);
        let (longer, longer_end) = batch_after(start, 2, &[b"paid", b"returned"]);
        let next = |end| vec![batch_after(end, 3, &[b"closed"]).0];
        // Where the next leader continues, what it sends, and whether that is a fork.
        let cases = [
            (own, Some(own.crc), Vec::new(), false),
            (own, None, next(own), false),
            (start, None, vec![paid.clone()], false),
            (start, None, next(start), false),
            (other, Some(other.crc), Vec::new(), true),
            (own, Some(longer_end.crc), Vec::new(), true),
            (other, None, next(other), true),
            (start, None, vec![open], true),
            (start, None, vec![longer], true),
        ];
        for (at, (prev, crc, batches, is_fork)) in cases.into_iter().enumerate() {
            let mut node = new();
            let first = append(2, start, None, start.index, vec![paid.clone()]);
            node.receive(&now, NodeId(2), first).unwrap();
            let result = node.receive(&now, NodeId(3), append(3, prev, crc, own.index, batches));
            let stops = matches!(node.take_disagreement(), Some(Disagreement::Forked { .. }));
            assert_eq!((result.is_err(), stops), (is_fork, is_fork), "case {at}");
            assert_eq!(node.raft().log().committed() == start.index, is_fork, "case {at}");
        }
    }

    #[test]
    fn a_fork_with_a_reused_term_is_detected() {
        let now = Now { monotonic: Instant::default(), wall_ms: 1 };
        let start = *new().raft().log().end();
        let (paid, committed) = batch_after(start, 2, &[b"paid"]);
        let append = |term, prev: LogEnd, batches| {
            let (term, prev, prev_term) = (Term(term), prev.index, prev.term);
            let commit = committed.index;
            Message::Append(Append {
                term,
                prev,
                prev_term,
                prev_crc: None,
                term_crc: None,
                commit,
                batches,
            })
        };
        let (_, other) = batch_after(start, 2, &[b"open"]);
        // Where the next leader continues, its batch's term and values, and whether that is a fork.
        let cases: [(LogEnd, u64, &[&[u8]], bool); 3] = [
            (other, 2, &[b"closed"], true),
            (start, 2, &[b"open", b"closed"], true),
            (committed, 3, &[b"returned"], false),
        ];
        for (prev, term, values, is_fork) in cases {
            for uncommitted in [None, Some(batch_after(committed, 2, &[b"shipped"]).0)] {
                let mut node = new();
                let batches = [paid.clone()].into_iter().chain(uncommitted).collect();
                node.receive(&now, NodeId(2), append(2, start, batches)).unwrap();
                assert_eq!(node.raft().log().committed(), committed.index);

                let next = append(3, prev, vec![batch_after(prev, term, values).0]);
                assert_eq!(node.receive(&now, NodeId(3), next).is_err(), is_fork);
                let stops = matches!(node.take_disagreement(), Some(Disagreement::Forked { .. }));
                assert_eq!(stops, is_fork, "{values:?}");
            }
        }
    }
}
