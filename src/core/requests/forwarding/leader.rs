//! The leader's side: appends each forwarded write at most once, in the order of its origin.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kvorum_commands::pause::ends_pause;
use kvorum_crash::inject_bug;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::limits::{FORWARDING_BYTES_SOFT, Limits};
use kvorum_protocol::peer::{Forward, ForwardReport, Message};
use kvorum_protocol::{Command, LogIndex, NodeId, Op, SessionSequence};

use crate::delays::Delay;
use crate::raft::RaftRole;
use crate::refusal::{DocumentBound, NotAdmitted, Refusal, Verdict};
use crate::replicated::ReplicatedState;
use crate::replicated::limits::admission::Sender;
use crate::requests::Requests;
use crate::requests::admission::Admission;
use crate::requests::authorization::Principal;
use crate::requests::forwarding::replication::durable_at_leader;
use crate::requests::read_time::time_for_any;
use crate::shards::{LOST, OUTDATED, REBUILT, REMOVED, RESTORED, Shards};
use crate::time::{Instant, Now};

/// The reasons that a report can give, by their codes.
const REFUSALS: [Refusal; 17] = [
    Refusal::Busy,
    Refusal::MemoryLimit,
    Refusal::DiskFull,
    Refusal::OldMembers,
    Refusal::Denied,
    Refusal::Sharded(RESTORED),
    Refusal::Sharded(REMOVED),
    Refusal::Sharded(OUTDATED),
    Refusal::Sharded(LOST),
    Refusal::ResidentLimit,
    Refusal::Sharded(REBUILT),
    Refusal::DatabaseLimit,
    Refusal::IndexBuild,
    Refusal::LargerThanDisk,
    Refusal::DocumentTooLarge(DocumentBound::MemoryMax),
    Refusal::DocumentTooLarge(DocumentBound::ResidentMax),
    Refusal::DocumentTooLarge(DocumentBound::FreeMemory),
];

/// Returns the refusal that a report's code stands for.
pub(super) fn refusal_of(code: u8) -> Refusal {
    REFUSALS.get(usize::from(code)).copied().unwrap_or(Refusal::Busy)
}

/// The processes that have forwarded writes in this term. None is forgotten, because its messages
/// may still arrive again.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    by_id: BTreeMap<u64, Origin>,
    /// The bytes of all queues.
    queued_bytes: usize,
    /// The origin of the last user change, which holds the writes after it. It is served last.
    last_change: Option<u64>,
}

#[derive(Debug)]
struct Origin {
    member: NodeId,
    /// The number of its writes that are appended or refused.
    processed: u64,
    /// The writes after those, for which the log has no capacity yet.
    queue: VecDeque<Bytes>,
    /// The index of its last appended write, or the applied index at a later denial.
    last_index: LogIndex,
    /// The code of its latest refusal.
    refusal: u8,
    /// The number of its writes that are processed, or known to wait for a `CLIENT PAUSE`.
    paused: u64,
    space_wait: SpaceWait,
}

/// Delays the refusal of a write at a limit until the earlier writes of its origin are applied.
///
/// One of them may be from the same pipeline, and free the space. A member waits for that itself,
/// unless it lags and so does not see the limit. This wait holds up all its clients, and ends its
/// lag, so it happens only once in an interval.
#[derive(Debug, Default)]
struct SpaceWait {
    until: LogIndex,
    next_at: Instant,
}

impl SpaceWait {
    /// Whether a write must wait, if the last one of its origin has the index `last`.
    fn holds(
        &mut self,
        last: LogIndex,
        applied: LogIndex,
        now: Instant,
        interval: Duration,
    ) -> bool {
        if last > applied && now >= self.next_at {
            *self = SpaceWait { until: last, next_at: now.after(interval) };
        }
        self.until > applied
    }
}

impl Origin {
    fn received(&self) -> u64 {
        self.processed + self.queue.len() as u64
    }

    /// Decides on the first write in the queue during a `CLIENT PAUSE`.
    ///
    /// The writes of an origin keep their order, so one that waits would block a later command that
    /// the pause permits. It is refused then, or passes if that command is `CLIENT UNPAUSE`.
    #[cold]
    fn check_pause(&mut self, replicated: &ReplicatedState, admission: &Admission) -> Verdict<()> {
        self.paused = self.paused.max(self.processed);
        let examined = usize::try_from(self.paused - self.processed).expect("they are queued");
        for bytes in self.queue.range(examined..) {
            let command = Principal::split(bytes).and_then(|(_, it)| Command::decode(it).ok());
            match command.filter(|it| !admission.pauses(replicated, it)) {
                None => self.paused += 1,
                Some(it) if self.paused == self.processed || ends_pause(&it.op) => return Ok(()),
                Some(_) if admission.awaits_pause_change(replicated) => break,
                Some(_) => return Err(Refusal::Busy.into()),
            }
        }
        Err(Delay::ClientPause.into())
    }
}

impl Origins {
    /// Whether a write waits for capacity.
    #[inline]
    pub(super) fn has_queued(&self) -> bool {
        self.queued_bytes > 0
    }

    /// Appends the queued writes of all origins, as far as the log has capacity.
    pub(super) fn append_forwarded_writes(
        &mut self,
        replicated: &mut ReplicatedState,
        shards: &mut Shards,
        admission: &mut Admission,
        now: &Now,
    ) {
        // A read that precedes one of these writes is executed right before its entry, and must
        // not see an expired key there.
        if replicated.raft.is_transferring() || time_for_any(replicated).is_none() {
            return;
        }
        let applied = replicated.raft.log().applied();
        let interval = replicated.config.election_timeout;
        let mut refused = Vec::new();
        let first = self.by_id.keys().take_while(|id| Some(**id) <= self.last_change).count();
        let mut in_turn: Vec<_> = self.by_id.iter_mut().collect();
        in_turn.rotate_left(first);
        for (&id, origin) in in_turn {
            let last_change = admission.last_user_change();
            while !origin.queue.is_empty() {
                let name = SessionSequence { session: id, sequence: origin.processed };
                let is_paused = admission.may_pause(replicated);
                let verdict =
                    if is_paused { origin.check_pause(replicated, admission) } else { Ok(()) };
                let bytes = &origin.queue[0];
                match verdict.and_then(|()| {
                    append_forwarded(replicated, shards, admission, now, name, bytes)
                }) {
                    Ok(index) => origin.last_index = index,
                    Err(NotAdmitted::Delayed(delay)) => {
                        replicated.delay(delay);
                        break;
                    }
                    Err(NotAdmitted::Refuse(
                        Refusal::MemoryLimit
                        | Refusal::ResidentLimit
                        | Refusal::DatabaseLimit
                        | Refusal::DiskFull,
                    )) if origin.space_wait.holds(
                        origin.last_index,
                        applied,
                        now.monotonic,
                        interval,
                    ) =>
                    {
                        replicated.delay(Delay::Replication);
                        break;
                    }
                    Err(NotAdmitted::Refuse(refusal)) => {
                        if refusal == Refusal::Denied {
                            // The member must have the new users when it answers its client.
                            origin.last_index =
                                origin.last_index.max(replicated.raft.log().applied());
                        }
                        let refusal = match refusal {
                            // The member finds that cause in the voters' conditions.
                            Refusal::NoInodes => Refusal::DiskFull,
                            other => other,
                        };
                        let code = (0..).zip(REFUSALS).find(|(_, known)| *known == refusal);
                        let (code, is_first) =
                            (code.map_or(0, |it| it.0), refused.last() != Some(&id));
                        // One code stands for all refusals in a report.
                        origin.refusal = if is_first || origin.refusal == code { code } else { 0 };
                        refused.extend(is_first.then_some(id));
                    }
                }
                self.queued_bytes -= bytes.len();
                origin.queue.pop_front();
                origin.processed += 1;
            }
            if admission.last_user_change() != last_change {
                self.last_change = Some(id);
            }
            replicated.raft.await_commit(Some(origin.member), origin.last_index);
        }
        refused.into_iter().for_each(|id| self.report_to(replicated, id, None));
    }

    fn report_to(&self, replicated: &mut ReplicatedState, origin: u64, resend_from: Option<u64>) {
        let &Origin { member, processed, last_index, refusal, .. } = &self.by_id[&origin];
        let (term, durable) = (replicated.raft.term(), durable_at_leader(replicated));
        let report =
            ForwardReport { term, origin, resend_from, processed, last_index, refusal, durable };
        replicated.raft.send(member, Message::ForwardReport(report));
    }
}

/// Whether a command is one that a client could have sent to this node.
fn is_valid(command: &Command<'_>) -> bool {
    let is_of_client = match command.op {
        Op::Set { .. } | Op::Delete { .. } | Op::SetMany(_) | Op::DeleteMany(_) => true,
        Op::Call(_) | Op::Transaction(_) => true,
        Op::Noop | Op::OpenSession { .. } | Op::Remove(_) => false,
        Op::Membership(_) | Op::Raise { .. } => false,
    };
    // A call of an internal database is checked where it is applied.
    let is_internal = matches!(command.op, Op::Call(call) if call.database() >= DATABASES);
    is_of_client && command.fits_in_entry() && (is_internal || command.check(&Limits::MAX).is_ok())
}

impl Requests {
    /// Queues a member's writes for the next poll, or answers its probe.
    pub(crate) fn on_forward(
        &mut self,
        replicated: &mut ReplicatedState,
        now: &Now,
        from: NodeId,
        forward: Forward,
    ) {
        let Forward { origin: id, first, commands, .. } = forward;
        let RaftRole::Leader { first_index } = replicated.raft.election().role() else { return };
        let queued_bytes_max = replicated.raft.progress().count() * FORWARDING_BYTES_SOFT;
        if !replicated.raft.progress().any(|member| member.id == from) {
            return;
        }
        // The member may wait for the first entry of this term, to learn which writes to resend.
        replicated.raft.await_commit(Some(from), first_index);
        let Origins { by_id, queued_bytes, .. } = &mut self.origins;
        let origin = by_id.entry(id).or_insert_with(|| Origin {
            member: from,
            processed: 0,
            queue: VecDeque::new(),
            last_index: LogIndex(0),
            refusal: 0,
            paused: 0,
            space_wait: SpaceWait::default(),
        });
        let received = origin.received();
        if commands.is_empty() {
            return self.origins.report_to(replicated, id, (first > received).then_some(received));
        }
        // A later probe reveals the dropped writes, and the member transmits them again.
        if first > received || *queued_bytes > queued_bytes_max {
            return;
        }
        let repeated = usize::try_from(received - first).unwrap_or(usize::MAX);
        inject_bug!(replicated, AppendsRepeatedForward, repeated = 0);
        for command in commands.into_iter().skip(repeated) {
            *queued_bytes += command.len();
            origin.queue.push_back(command);
        }
        replicated.update_read_time(now);
        self.forwarding.retry_now(replicated);
    }
}

/// Appends one forwarded write, with its origin, like `append_write`.
fn append_forwarded(
    replicated: &mut ReplicatedState,
    shards: &mut Shards,
    admission: &mut Admission,
    now: &Now,
    name: SessionSequence,
    bytes: &[u8],
) -> Verdict<LogIndex> {
    let (principal, bytes) = Principal::split(bytes).ok_or(Refusal::Busy)?;
    inject_bug!(replicated, TrustsLaggingMember, principal = None);
    let command = Command::decode(bytes).map(|it| Command { session: Some(name), ..it });
    let command = command.ok().filter(is_valid).ok_or(Refusal::Busy)?;
    admission.append_write(replicated, shards, now, &command, principal, Sender::Queue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_waits_for_space_once_in_an_interval() {
        let mut wait = SpaceWait::default();
        let mut holds = |last, applied, seconds| {
            let now = Instant::default().after(Duration::from_secs(seconds));
            wait.holds(LogIndex(last), LogIndex(applied), now, Duration::from_secs(10))
        };
        assert!(!holds(4, 4, 0), "nothing is pending");
        assert!(holds(5, 4, 1) && holds(5, 4, 2));
        assert!(!holds(5, 5, 3) && !holds(6, 5, 4));
        assert!(holds(6, 5, 11));
    }
}
