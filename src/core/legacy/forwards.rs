//! Sends pub/sub messages and replicated settings to the leader until the cluster version allows
//! [`forwarding`](crate::requests::forwarding), as earlier releases do. The leader
//! appends an entry for each and returns its index; the follower replies when it has applied that
//! entry.
//!
//! Requests are never resent, because a message could be published twice. A request lost in transit
//! or in a leader change fails like a write with an unknown outcome.

use kvorum_commands::{is_forwardable, is_message};
use kvorum_protocol::catalog::check_call;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{FORWARDED_BYTES_MAX, Limits};
use kvorum_protocol::peer::Message;
use kvorum_protocol::{Command, LogIndex, NodeId, Op, Term};

use crate::delays::Delay;
use crate::options::{Options, WriteOutcome};
use crate::output::{Answer, Output, Replies, Reply, ReplyTo};
use crate::raft::Violation;
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;
use crate::time::{Instant, Now};

/// Maximum number of pending forwarded requests.
const FORWARDS_MAX: usize = 4096;

/// The reply destination of requests that a follower has forwarded. It matches no connection.
pub(crate) const NOBODY: ReplyTo = ReplyTo::new(u64::MAX, u32::MAX);

/// A forwarded request.
#[derive(Debug)]
struct Forward {
    id: u64,
    to: ReplyTo,
    deadline: Instant,
    /// The term in which it was sent. Its entry, if any, has this term.
    term: Term,
    /// The index of its entry; `None` until the leader replies.
    index: Option<LogIndex>,
    /// The reply once the entry is applied.
    reply: &'static [u8],
}

/// The pending forwarded requests.
#[derive(Debug, Default)]
pub struct Forwards {
    waiting: Vec<Forward>,
    next_id: u64,
}

impl Forwards {
    /// Returns the earliest deadline.
    pub fn deadline(&self) -> Instant {
        self.waiting.iter().map(|forward| forward.deadline).min().unwrap_or(Instant::NEVER)
    }

    /// Forwards a command to the leader. Returns `None` if the command cannot be forwarded, or no
    /// known leader supports it.
    #[cold]
    pub(crate) fn forward(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        to: ReplyTo,
        command: &Command<'_>,
        options: &Options,
    ) -> Option<WriteOutcome> {
        let leader = replicated.raft.leader().filter(|leader| *leader != replicated.config.id)?;
        let Command { session: None, op: Op::Call(call) } = *command else { return None };
        let required = kvorum_commands::cluster_version_of(&command.op);
        let is_known =
            replicated.raft.version_of(leader).is_some_and(|it| Rules::of(it).includes(required));
        if !is_known || call.as_bytes().len() > FORWARDED_BYTES_MAX || !is_forwardable(call) {
            return None;
        }
        if self.waiting.len() >= FORWARDS_MAX {
            return Some(replicated.delay(Delay::Forwarding));
        }
        let (id, term) = (self.next_id, replicated.raft.term());
        let timeout = options.timeout.unwrap_or(replicated.config.quorum_timeout);
        let deadline = now.monotonic.after(timeout);
        let reply: &[u8] = if is_message(call) { b":0\r\n" } else { b"+OK\r\n" };
        self.waiting.push(Forward { id, to, deadline, term, index: None, reply });
        self.next_id += 1;
        let call = call.as_bytes().to_vec().into();
        replicated.raft.send(leader, Message::PublishRequest { term, id, call });
        Some(WriteOutcome::Forwarded)
    }

    /// Handles the leader's reply to a forwarded request. `index` is 0 if it was rejected.
    pub(crate) fn on_publish_reply(&mut self, replies: &mut Replies, id: u64, index: LogIndex) {
        let waiting = &mut self.waiting;
        let Ok(at) = waiting.binary_search_by_key(&id, |forward| forward.id) else { return };
        if index > LogIndex(0) {
            waiting[at].index = Some(index);
            return;
        }
        replies.refuse(waiting.remove(at).to, Refusal::Busy);
    }

    /// Replies to the forwarded requests that have been applied or lost.
    pub(crate) fn answer_forwards(&mut self, replicated: &ReplicatedState, out: &mut Output) {
        if self.waiting.is_empty() {
            return;
        }
        let (applied, now, present) =
            (replicated.raft.log().applied(), replicated.raft.now(), replicated.raft.term());
        let terms = replicated.raft.log().terms();
        self.waiting.retain(|Forward { to, deadline, term, index, reply, .. }| {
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

/// Handles a request forwarded by a follower. `write` admits its command.
pub(crate) fn on_publish_request(
    replicated: &mut ReplicatedState,
    from: NodeId,
    id: u64,
    call: &[u8],
    write: impl FnOnce(&mut ReplicatedState, &Command<'_>) -> WriteOutcome,
) -> Result<(), Violation> {
    let call = Call::decode(call).map_err(|_| Violation("the forwarded command is malformed"))?;
    if !is_forwardable(call) || check_call(call, &Limits::MAX).is_err() {
        return Err(Violation("the command may not be forwarded"));
    }
    let command = Command::new(Op::Call(call));
    let index = match write(replicated, &command) {
        WriteOutcome::Waiting(index) => index,
        // This node is no longer the leader, or has no capacity.
        WriteOutcome::Later(_) | WriteOutcome::Refused(_) | WriteOutcome::Forwarded => LogIndex(0),
    };
    let term = replicated.raft.term();
    replicated.raft.send(from, Message::PublishReply { term, id, index });
    Ok(())
}
