//! Messages and replicated settings that a follower forwards to the leader. The leader appends an
//! entry for each and returns its index; the follower replies when it has applied that entry.
//!
//! Nothing is sent twice: it might be published twice. What is lost on its way, or with its leader,
//! is answered as a write whose outcome is open.

use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{FORWARDED_BYTES_MAX, Limits};
use kvorum_protocol::peer::Message;
use kvorum_protocol::resp::{check_call, is_forwardable, is_message};
use kvorum_protocol::{Command, LogIndex, NodeId, Op, Term};

use crate::core::node::{Node, Options, Violation, WriteOutcome};
use crate::core::output::{Answer, Output, Refusal, Reply, ReplyTo};
use crate::core::time::{Instant, Now};

/// How many may wait at once.
const FORWARDS_MAX: usize = 4096;

/// The answer to what another node has forwarded goes there and not to a connection: none has this
/// name.
pub(super) const NOBODY: ReplyTo = ReplyTo::new(u64::MAX, u32::MAX);

/// One of them.
#[derive(Debug)]
struct Forward {
    id: u64,
    to: ReplyTo,
    deadline: Instant,
    /// In which it was sent, and is an entry if it is one.
    term: Term,
    /// The entry; `None` until the leader has said so.
    index: Option<LogIndex>,
    /// The reply once the entry is applied.
    reply: &'static [u8],
}

/// All that wait.
#[derive(Debug, Default)]
pub struct Forwards {
    waiting: Vec<Forward>,
    next_id: u64,
}

impl Forwards {
    /// When the first of them has waited long enough.
    pub fn deadline(&self) -> Instant {
        self.waiting.iter().map(|forward| forward.deadline).min().unwrap_or(Instant::NEVER)
    }
}

impl Node {
    /// Hands a message to the leader; `None` when this is no message, or nobody would take it.
    #[cold]
    pub(in crate::core) fn forward(
        &mut self,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
    ) -> Option<WriteOutcome> {
        let leader = self.raft.leader().filter(|leader| *leader != self.config.id)?;
        let Command { session: None, op: Op::Call(call) } = *command else { return None };
        let is_known = self.versions.of(leader) >= Some(command.op.cluster_version());
        if !is_known || call.as_bytes().len() > FORWARDED_BYTES_MAX || !is_forwardable(call) {
            return None;
        }
        if self.forwards.waiting.len() >= FORWARDS_MAX {
            return Some(WriteOutcome::Later);
        }
        let (id, term) = (self.forwards.next_id, self.raft.term());
        let timeout = options.timeout.unwrap_or(self.config.quorum_timeout);
        let deadline = now.monotonic.after(timeout);
        let reply: &[u8] = if is_message(call) { b":0\r\n" } else { b"+OK\r\n" };
        self.forwards.waiting.push(Forward { id, to, deadline, term, index: None, reply });
        self.forwards.next_id += 1;
        let call = call.as_bytes().to_vec().into();
        self.send(leader, Message::PublishRequest { term, id, call });
        Some(WriteOutcome::Forwarded)
    }

    /// Another node asks this one, the leader, to publish a message.
    pub(in crate::core) fn on_publish_request(
        &mut self,
        now: &Now,
        from: NodeId,
        id: u64,
        call: &[u8],
    ) -> Result<(), Violation> {
        let call = Call::decode(call).map_err(|_| Violation("what it publishes is no call"))?;
        if !is_forwardable(call) || check_call(call, &Limits::MAX).is_err() {
            return Err(Violation("what it publishes is no message"));
        }
        let command = Command::new(Op::Call(call));
        let index = match self.write(now, NOBODY, &command, &Options::default()) {
            WriteOutcome::Waiting(index) => index,
            // Whoever led when it was sent leads no more, or has no room.
            WriteOutcome::Later | WriteOutcome::Refused(_) | WriteOutcome::Forwarded => LogIndex(0),
        };
        let term = self.raft.term();
        self.send(from, Message::PublishReply { term, id, index });
        Ok(())
    }

    /// The leader has made a message an entry, or not: then `index` is 0.
    pub(in crate::core) fn on_publish_reply(&mut self, id: u64, index: LogIndex) {
        let waiting = &mut self.forwards.waiting;
        let Ok(at) = waiting.binary_search_by_key(&id, |forward| forward.id) else { return };
        if index > LogIndex(0) {
            waiting[at].index = Some(index);
            return;
        }
        let answer = Answer::Refused(Refusal::Busy);
        self.replies.push(Reply { to: waiting.remove(at).to, answer });
    }

    /// Answers for the messages that are applied, and for those that are lost.
    pub(in crate::core) fn answer_forwards(&mut self, out: &mut Output) {
        if self.forwards.waiting.is_empty() {
            return;
        }
        let (applied, now, present) = (self.log.applied(), self.now, self.raft.term());
        let terms = self.log.terms();
        self.forwards.waiting.retain(|Forward { to, deadline, term, index, reply, .. }| {
            let answer = match index {
                Some(index) if *index <= applied => match terms.term_at(*index) == Some(*term) {
                    true => {
                        let start = out.values.bytes.len();
                        out.values.bytes.extend_from_slice(reply);
                        Answer::Reply { version: *index, start, end: out.values.bytes.len() }
                    }
                    false => Answer::Refused(Refusal::LeaderChanged),
                },
                None if *term != present => Answer::Refused(Refusal::LeaderChanged),
                _ if *deadline <= now => Answer::Refused(Refusal::QuorumTimeout),
                _ => return true,
            };
            out.replies.push(Reply { to: *to, answer });
            false
        });
    }
}
