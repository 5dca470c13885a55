//! The retry state machine of one call.

use std::time::{Duration, Instant};

use kvorum_protocol::ErrorCode;

use super::router::{NodeIndex, Router};
use super::tried::Tried;
use crate::read_from::ReadFrom;

/// The type of a call, which determines its routing and retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It may be sent any number of times, to any member.
    Read(ReadFrom),
    /// Only the leader accepts it.
    Write {
        /// A retry is harmless: the write is numbered in a session, or has no visible effect.
        may_repeat: bool,
    },
}

/// The next action of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the request to this server, then report the result.
    Send(NodeIndex),
    /// Call `next` again at this time.
    Wait(Instant),
    /// Give up.
    Fail(End),
}

/// A server's reply, as far as it affects retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard<'a> {
    /// A successful reply.
    Answer,
    /// The server is not the leader. Holds the leader's client address.
    NotLeader(&'a str),
    /// An error reply.
    Refused(ErrorCode),
}

/// The decision after a reply or a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The call succeeded.
    Done,
    /// Go on with [`RetryState::next`].
    Again,
    /// The session expired and nothing was applied: retry with a number from a new session. Only
    /// for writes that may be repeated.
    NewSession,
    /// Give up.
    Fail(End),
}

/// How a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// Why it could not go on.
    pub reason: EndReason,
    /// True if a write may have been applied, or may still be. False if it certainly was not.
    pub is_open: bool,
}

/// Why a call could not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// No server was reachable before the deadline.
    Unreachable,
    /// The servers redirect to a leader that denies leadership or does not answer.
    NoLeaderFound,
    /// A server rejected the request, and the error was permanent or time ran out.
    Refused(ErrorCode),
    /// The connection broke before the answer came.
    Lost,
    /// The answer did not come in time.
    Late,
}

/// The retry state of one call.
///
/// Invariant: at most one attempt is in flight, and `next` is called only while none is. Each
/// [`Step::Send`] is followed by exactly one of `heard`, `lost`, `met_stranger` and `late`.
#[derive(Debug)]
pub struct RetryState {
    kind: Kind,
    /// The time of the first step.
    start: Option<Instant>,
    /// Whether it skips a retry for which it [is too late](is_too_late).
    pub(crate) reserves_time: bool,
    deadline: Instant,
    /// From this time on, the call fails instead of waiting for a leader, if it can still be sent
    /// to another group.
    gives_up_at: Option<Instant>,
    search: Search,
    /// Servers that belong to another cluster or reject this client.
    foreign_servers: Tried,
    /// Set if an attempt of a write may have been applied: the reason that it has no reply.
    open: Option<EndReason>,
    /// The reason that the last attempt failed.
    reason: EndReason,
}

impl RetryState {
    /// A call that has to end by `deadline`.
    #[must_use]
    pub fn new(kind: Kind, deadline: Instant) -> RetryState {
        RetryState {
            kind,
            start: None,
            reserves_time: matches!(kind, Kind::Write { .. }),
            deadline,
            gives_up_at: None,
            search: Search::default(),
            foreign_servers: Tried::NONE,
            open: None,
            reason: EndReason::Unreachable,
        }
    }

    /// Returns the call's deadline.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Moves the deadline, for a call that has waited at a server on purpose.
    pub fn extend_to(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Stops waiting for a server or a leader at this time, unless an attempt may have been
    /// applied.
    pub(crate) fn give_up_at(&mut self, time: Instant) {
        self.gives_up_at = Some(time);
    }

    fn gives_up(&self, now: Instant) -> bool {
        use EndReason::{Lost, NoLeaderFound, Refused, Unreachable};
        self.gives_up_at.is_some_and(|time| time <= now)
            && self.open.is_none()
            && matches!(
                self.reason,
                Unreachable | Lost | NoLeaderFound | Refused(ErrorCode::NoLeader)
            )
    }

    /// Returns the next action. After [`Step::Send`] the router counts a request in flight.
    pub fn next(&mut self, router: &mut Router, now: Instant) -> Step {
        if now >= self.deadline {
            // The cause of an unknown outcome is more informative than later rejections.
            return Step::Fail(self.end(self.open.unwrap_or(self.reason)));
        }
        let start = *self.start.get_or_insert(now);
        if self.search.has_backed_off()
            && self.reserves_time
            && self.open.is_none()
            && is_too_late(self.deadline - now, self.deadline - start)
        {
            return Step::Wait(self.deadline);
        }
        let target = match self.kind {
            Kind::Write { .. } => Target::Leader,
            Kind::Read(from) => Target::Read(from),
        };
        let node = match self.search.next(router, target, now) {
            Found::Node(node) => node,
            Found::Wait(_) if self.gives_up(now) => return Step::Fail(self.end(self.reason)),
            Found::Wait(until) => return Step::Wait(until.min(self.deadline)),
        };
        router.sent(node);
        Step::Send(node)
    }

    /// The server has answered; `round_trip` as for [`Router::answered`].
    pub fn heard(
        &mut self,
        router: &mut Router,
        node: NodeIndex,
        heard: &Heard<'_>,
        round_trip: Option<Duration>,
        now: Instant,
    ) -> Verdict {
        router.answered(node, round_trip);
        match *heard {
            Heard::Answer => {
                if self.is_write() {
                    router.leads(node);
                }
                Verdict::Done
            }
            Heard::NotLeader(address) => {
                router.leads_not(node);
                router.learn_leader(address);
                self.reason = EndReason::NoLeaderFound;
                Verdict::Again
            }
            Heard::Refused(code) => self.refused(router, node, code, now),
        }
    }

    fn refused(
        &mut self,
        router: &mut Router,
        node: NodeIndex,
        code: ErrorCode,
        now: Instant,
    ) -> Verdict {
        self.reason = EndReason::Refused(code);
        match Advice::from(code) {
            Advice::NoLeader => {
                router.leads_not(node);
                Verdict::Again
            }
            Advice::Busy => {
                self.search.end_round(router, now);
                Verdict::Again
            }
            Advice::Open { leads_not } => {
                if leads_not {
                    router.leads_not(node);
                }
                self.sent_in_vain()
            }
            // Retry on the same server in a new session, unless an earlier attempt in the expired
            // session may have been applied.
            Advice::SessionOver if self.may_be_numbered() && self.open.is_none() => {
                self.search.succeeded();
                Verdict::NewSession
            }
            Advice::SessionOver | Advice::Final => Verdict::Fail(self.end(self.reason)),
        }
    }

    /// Handles a connection failure. `was_sent` is true if the request may have arrived.
    pub fn lost(
        &mut self,
        router: &mut Router,
        node: NodeIndex,
        was_sent: bool,
        now: Instant,
    ) -> Verdict {
        router.failed(node, now);
        if !was_sent {
            return Verdict::Again;
        }
        self.reason = EndReason::Lost;
        self.sent_in_vain()
    }

    /// Handles a server that belongs to another cluster or rejects this client, and was sent no
    /// request. If that is true of all known servers, the call fails immediately.
    pub fn met_stranger(&mut self, router: &mut Router, node: NodeIndex, now: Instant) -> Verdict {
        self.foreign_servers.insert(node);
        let verdict = self.lost(router, node, false, now);
        if !router.knows_only(&self.foreign_servers) {
            return verdict;
        }
        Verdict::Fail(self.end(self.open.unwrap_or(EndReason::Unreachable)))
    }

    /// Handles a deadline that passed before the reply.
    pub fn late(&mut self, router: &mut Router, node: NodeIndex) -> End {
        router.abandoned(node);
        let reason = timeout_reason(self.reason, self.open, self.is_write());
        if self.is_write() {
            self.open = Some(reason);
        }
        self.end(reason)
    }

    /// Handles an attempt that may have been applied: retries if that is safe.
    fn sent_in_vain(&mut self) -> Verdict {
        if self.is_write() {
            self.open = Some(self.reason);
        }
        match self.kind {
            Kind::Write { may_repeat: false } => Verdict::Fail(self.end(self.reason)),
            Kind::Write { may_repeat: true } | Kind::Read(_) => Verdict::Again,
        }
    }

    fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Write { .. })
    }

    /// Whether the call can have a session. A server may send SESSION_EXPIRED even if it has none.
    fn may_be_numbered(&self) -> bool {
        self.kind == Kind::Write { may_repeat: true }
    }

    fn end(&self, reason: EndReason) -> End {
        End { reason, is_open: self.open.is_some() }
    }
}

/// The retry policy for a server's error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Not applied. Another server may have the leader's address.
    NoLeader,
    /// Not applied. Retry on the same server after a backoff.
    Busy,
    /// A write may have been applied, or may yet be.
    Open {
        /// The server is no longer the leader.
        leads_not: bool,
    },
    /// Not applied, because the session expired. No other write in it will be applied.
    SessionOver,
    /// Not applied. Retrying would not help.
    Final,
}

impl From<ErrorCode> for Advice {
    fn from(code: ErrorCode) -> Advice {
        match code {
            ErrorCode::NoLeader => Advice::NoLeader,
            ErrorCode::Busy => Advice::Busy,
            ErrorCode::QuorumTimeout => Advice::Open { leads_not: false },
            ErrorCode::LeaderChanged => Advice::Open { leads_not: true },
            ErrorCode::SessionExpired => Advice::SessionOver,
            ErrorCode::UnknownCommand
            | ErrorCode::BadRequest
            | ErrorCode::TooLarge
            | ErrorCode::MemoryLimit
            | ErrorCode::DiskFull
            | ErrorCode::Denied
            | ErrorCode::LoginRequired => Advice::Final,
        }
    }
}

/// The backoff after all servers were tried, doubled with each round. An election takes a few
/// milliseconds after a crash, and 300 to 600 ms after a leader goes silent.
const ROUND_WAIT: Duration = Duration::from_millis(2);
const ROUND_WAIT_MAX: Duration = Duration::from_millis(50);

/// The most time that a call reserves for the reply to its last retry.
const REPLY_RESERVE_MAX: Duration = Duration::from_millis(250);

/// Whether too little of a timeout is left to retry a write. A late reply would replace a clear
/// rejection with an unknown outcome.
pub(crate) fn is_too_late(left: Duration, timeout: Duration) -> bool {
    left < (timeout / 4).min(REPLY_RESERVE_MAX)
}

/// Returns the reason for an attempt that has timed out, given those of the earlier attempts. A
/// quorum timeout is more informative, and so is any rejection of a read.
pub(crate) fn timeout_reason(
    last: EndReason,
    open: Option<EndReason>,
    is_write: bool,
) -> EndReason {
    let no_quorum = EndReason::Refused(ErrorCode::QuorumTimeout);
    match last {
        _ if last == no_quorum || open == Some(no_quorum) => no_quorum,
        EndReason::Refused(_) if !is_write => last,
        _ => EndReason::Late,
    }
}

/// The server that a search looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader, or a server that may redirect to it.
    Leader,
    /// A server for a read.
    Read(ReadFrom),
}

/// The result of a search step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// Try this server. It is not returned again in the same round.
    Node(NodeIndex),
    /// No server is available. Search again at this time.
    Wait(Instant),
}

/// Tries each server at most once per round and backs off between rounds, so that circular
/// redirects do not cause a busy loop.
#[derive(Debug, Default)]
pub struct Search {
    /// Servers that were found in this round.
    tried: Tried,
    /// The number of unsuccessful rounds.
    rounds: u32,
    /// The end of the current backoff.
    waits_until: Option<Instant>,
}

impl Search {
    /// The next server to try.
    pub fn next(&mut self, router: &mut Router, target: Target, now: Instant) -> Found {
        if let Some(until) = self.waits_until.filter(|until| *until > now) {
            return Found::Wait(until);
        }
        self.waits_until = None;
        let node = match target {
            Target::Leader => router.for_write(&self.tried, now),
            Target::Read(from) => router.for_read(from, &self.tried, now),
        };
        match node {
            Some(node) => {
                self.tried.insert(node);
                Found::Node(node)
            }
            None => Found::Wait(self.end_round(router, now)),
        }
    }

    /// Ends the round and returns the end of the backoff, after which all servers are candidates
    /// again.
    pub fn end_round(&mut self, router: &mut Router, now: Instant) -> Instant {
        let longest = (ROUND_WAIT * (1 << self.rounds.min(16))).min(ROUND_WAIT_MAX);
        let until = now + router.jitter(longest);
        self.rounds += 1;
        self.tried.clear();
        self.waits_until = Some(until);
        until
    }

    #[inline]
    pub(crate) fn has_backed_off(&self) -> bool {
        self.rounds > 0
    }

    /// Resets the search after a server accepted the request.
    #[inline]
    pub fn succeeded(&mut self) {
        self.tried.clear();
        self.rounds = 0;
        self.waits_until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: [&str; 3] = ["a:1", "b:1", "c:1"];
    const WRITE: Kind = Kind::Write { may_repeat: true };
    const LATER: Duration = Duration::from_secs(5);

    struct Call {
        router: Router,
        retry: RetryState,
        now: Instant,
    }

    impl Call {
        fn new(kind: Kind) -> Call {
            let now = Instant::now();
            let router = Router::new(SERVERS, 1);
            Call { router, retry: RetryState::new(kind, now + LATER), now }
        }

        fn next(&mut self) -> Step {
            self.retry.next(&mut self.router, self.now)
        }

        /// Waits for the end of the backoff, and sends.
        fn send(&mut self) -> NodeIndex {
            loop {
                match self.next() {
                    Step::Send(node) => return node,
                    Step::Wait(until) => {
                        assert!(until > self.now, "it would spin");
                        self.now = until;
                    }
                    Step::Fail(end) => panic!("{end:?}"),
                }
            }
        }

        fn receive(&mut self, node: NodeIndex, heard: Heard<'_>) -> Verdict {
            self.retry.heard(&mut self.router, node, &heard, None, self.now)
        }

        fn lose(&mut self, node: NodeIndex, was_sent: bool) -> Verdict {
            self.retry.lost(&mut self.router, node, was_sent, self.now)
        }
    }

    #[test]
    fn a_write_follows_a_redirect() {
        let mut call = Call::new(WRITE);
        let first = call.send();
        let leader = NodeIndex((first.0 + 1) % 3);
        let hint = Heard::NotLeader(SERVERS[leader.0]);
        assert_eq!(call.receive(first, hint), Verdict::Again);
        assert_eq!(call.next(), Step::Send(leader), "at once");
        assert_eq!(call.receive(leader, Heard::Answer), Verdict::Done);
        assert_eq!(call.router.leader(), Some(leader));
    }

    /// Each of two servers takes the other for the leader.
    #[test]
    fn circular_redirects_cause_a_backoff() {
        let mut call = Call::new(WRITE);
        let (mut sendings, began) = (0, call.now);
        let end = loop {
            match call.next() {
                Step::Send(node) => {
                    sendings += 1;
                    let other = SERVERS[(node.0 + 1) % 2];
                    assert_eq!(call.receive(node, Heard::NotLeader(other)), Verdict::Again);
                }
                Step::Wait(until) => call.now = until,
                Step::Fail(end) => break end,
            }
        };
        assert_eq!(end, End { reason: EndReason::NoLeaderFound, is_open: false });
        assert_eq!(call.now, began + LATER);
        assert!((60..600).contains(&sendings), "{sendings} in {LATER:?}");
    }

    #[test]
    fn an_unknown_outcome_stays_unknown_after_later_failures() {
        let mut call = Call::new(WRITE);
        let first = call.send();
        assert_eq!(call.lose(first, true), Verdict::Again);
        let second = call.send();
        assert_ne!(second, first);
        let verdict = call.receive(second, Heard::Refused(ErrorCode::DiskFull));
        let reason = EndReason::Refused(ErrorCode::DiskFull);
        assert_eq!(verdict, Verdict::Fail(End { reason, is_open: true }));
    }

    #[test]
    fn an_expired_session_is_replaced_unless_an_outcome_is_unknown() {
        let expired = Heard::Refused(ErrorCode::SessionExpired);
        let mut call = Call::new(WRITE);
        let first = call.send();
        assert_eq!(call.receive(first, expired), Verdict::NewSession);
        let second = call.send();
        assert_eq!(call.lose(second, true), Verdict::Again);
        let third = call.send();
        let reason = EndReason::Refused(ErrorCode::SessionExpired);
        assert_eq!(call.receive(third, expired), Verdict::Fail(End { reason, is_open: true }));
    }

    #[test]
    fn session_expiry_without_a_session_is_a_final_error() {
        let reason = EndReason::Refused(ErrorCode::SessionExpired);
        for kind in [Kind::Read(ReadFrom::Leader), Kind::Write { may_repeat: false }] {
            let mut call = Call::new(kind);
            let node = call.send();
            let verdict = call.receive(node, Heard::Refused(ErrorCode::SessionExpired));
            assert_eq!(verdict, Verdict::Fail(End { reason, is_open: false }));
        }
    }

    #[test]
    fn a_missing_quorum_is_the_reason_also_when_the_last_wait_is_cut_short() {
        let mut call = Call::new(WRITE);
        let first = call.send();
        let no_quorum = Heard::Refused(ErrorCode::QuorumTimeout);
        assert_eq!(call.receive(first, no_quorum), Verdict::Again);
        let second = call.send();
        let hint = Heard::NotLeader(SERVERS[first.0]);
        assert_eq!(call.receive(second, hint), Verdict::Again);
        let third = call.send();
        let end = call.retry.late(&mut call.router, third);
        let reason = EndReason::Refused(ErrorCode::QuorumTimeout);
        assert_eq!(end, End { reason, is_open: true });
        call.now += LATER;
        assert_eq!(call.next(), Step::Fail(end));
    }

    #[test]
    fn a_write_that_may_not_be_repeated_is_sent_once() {
        for sent in [true, false] {
            let mut call = Call::new(Kind::Write { may_repeat: false });
            let first = call.send();
            let verdict = call.lose(first, sent);
            let open = End { reason: EndReason::Lost, is_open: true };
            assert_eq!(verdict, if sent { Verdict::Fail(open) } else { Verdict::Again });
        }
        let mut call = Call::new(Kind::Write { may_repeat: false });
        let first = call.send();
        let verdict = call.receive(first, Heard::Refused(ErrorCode::LeaderChanged));
        let reason = EndReason::Refused(ErrorCode::LeaderChanged);
        assert_eq!(verdict, Verdict::Fail(End { reason, is_open: true }));
    }

    #[test]
    fn a_read_is_retried_until_the_deadline_and_is_never_in_doubt() {
        let mut call = Call::new(Kind::Read(ReadFrom::Random));
        let end = loop {
            match call.next() {
                Step::Send(node) => {
                    assert_eq!(call.lose(node, true), Verdict::Again);
                }
                Step::Wait(until) => call.now = until,
                Step::Fail(end) => break end,
            }
        };
        assert_eq!(end, End { reason: EndReason::Lost, is_open: false });
    }

    #[test]
    fn a_write_gives_up_early_only_if_no_attempt_can_have_arrived() {
        for was_sent in [false, true] {
            let mut call = Call::new(WRITE);
            call.retry.give_up_at(call.now);
            let end = loop {
                match call.next() {
                    Step::Send(node) => assert_eq!(call.lose(node, was_sent), Verdict::Again),
                    Step::Wait(until) => call.now = until,
                    Step::Fail(end) => break end,
                }
            };
            assert_eq!((end.is_open, call.now == call.retry.deadline()), (was_sent, was_sent));
        }
    }

    #[test]
    fn a_call_without_a_live_server_fails_as_unreachable() {
        let mut call = Call::new(WRITE);
        let end = loop {
            match call.next() {
                Step::Send(node) => assert_eq!(call.lose(node, false), Verdict::Again),
                Step::Wait(until) => call.now = until,
                Step::Fail(end) => break end,
            }
        };
        assert_eq!(end, End { reason: EndReason::Unreachable, is_open: false });
    }

    #[test]
    fn a_call_waits_for_failed_servers_but_not_for_foreign_ones() {
        let meet = |call: &mut Call| {
            let node = call.send();
            call.retry.met_stranger(&mut call.router, node, call.now)
        };
        let mut call = Call::new(WRITE);
        let began = call.now;
        assert_eq!([meet(&mut call), meet(&mut call)], [Verdict::Again; 2]);
        let end = End { reason: EndReason::Unreachable, is_open: false };
        assert_eq!(meet(&mut call), Verdict::Fail(end));
        assert_eq!(call.now, began);
        let mut call = Call::new(WRITE);
        let down = call.send();
        assert_eq!(call.lose(down, true), Verdict::Again);
        for _ in 0..10 {
            let node = call.send();
            let verdict = match node == down {
                true => call.lose(node, false),
                false => call.retry.met_stranger(&mut call.router, node, call.now),
            };
            assert_eq!(verdict, Verdict::Again);
        }
    }

    #[test]
    fn a_rejected_write_is_not_retried_just_before_the_deadline() {
        for (kind, code, is_retried) in [
            (WRITE, ErrorCode::Busy, false),
            (WRITE, ErrorCode::NoLeader, false),
            (WRITE, ErrorCode::LeaderChanged, true),
            (Kind::Read(ReadFrom::Leader), ErrorCode::NoLeader, true),
        ] {
            let (mut call, mut left) = (Call::new(kind), LATER);
            let end = loop {
                match call.next() {
                    Step::Send(node) => {
                        left = call.retry.deadline() - call.now;
                        assert_eq!(call.receive(node, Heard::Refused(code)), Verdict::Again);
                    }
                    Step::Wait(until) => call.now = until,
                    Step::Fail(end) => break end,
                }
            };
            assert_eq!((end.reason, call.now), (EndReason::Refused(code), call.retry.deadline()));
            assert_eq!(left < Duration::from_millis(200), is_retried, "{code:?}: {left:?}");
        }
    }

    #[test]
    fn a_read_that_times_out_reports_its_last_rejection() {
        let mut call = Call::new(Kind::Read(ReadFrom::Leader));
        let first = call.send();
        call.receive(first, Heard::Refused(ErrorCode::NoLeader));
        let second = call.send();
        let reason = EndReason::Refused(ErrorCode::NoLeader);
        assert_eq!(call.retry.late(&mut call.router, second), End { reason, is_open: false });
    }

    #[test]
    fn a_timeout_leaves_the_outcome_of_a_write_unknown() {
        let mut call = Call::new(WRITE);
        let first = call.send();
        let end = call.retry.late(&mut call.router, first);
        assert_eq!(end, End { reason: EndReason::Late, is_open: true });
    }
}
