//! State shared by all clones of a client: routing information and connection pools.

mod store;

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::shards::parse_moved;
use kvorum_protocol::{LogIndex, MembersLine, Request};

use super::database;
use super::error::{Cause, Error};
use super::failure::Failure;
use super::greeting::Home;
use super::keeper::Keeper;
use super::options::Options;
use super::pool::{Answer, Call, Miss, Pool};
use super::reply::Reply;
use super::route::{End, EndReason, Heard, NodeIndex, RetryState, Router, Step, Verdict};
use super::session::{PopSessions, Session};

pub(crate) use store::{Store, View};

/// The server's timeout is shorter than the call's, so that its error arrives in time. The margin
/// is the remaining time divided by this, within the bounds below.
const HEAD_START_PART: u32 = 8;
const HEAD_START_MIN: Duration = Duration::from_millis(1);
const HEAD_START_MAX: Duration = Duration::from_millis(100);

/// The servers of one cluster, shared by all threads.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) session: Session,
    pub(super) pop_sessions: PopSessions,
    pub(super) home: Home,
    pub(super) keeper: Arc<Keeper>,
    /// Whether calls follow their keys to other groups. False for the client of one group.
    pub(super) routes: bool,
    /// The store, once a client that routes has its map.
    pub(super) store: OnceLock<Store>,
    /// The number of this group in a store's view; 0 outside of one.
    pub(super) number: u32,
    /// The database of all requests.
    pub(super) database: AtomicU8,
    /// The highest version in a reply to a routed call.
    reached: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    router: Router,
    /// One pool per server, indexed like the router and created on first use.
    pools: Vec<Option<Arc<Pool>>>,
}

/// The result of a call.
#[derive(Debug)]
pub(super) enum CallResult {
    /// The server's answer.
    Reply(Reply),
    /// Nothing was applied because the session expired. Retry in a new session.
    NewSession,
}

/// The last failure of each kind during a call, kept for its error.
#[derive(Debug, Default)]
struct FailedAttempts {
    /// An attempt with an unknown outcome.
    open: Option<FailedAttempt>,
    /// A refusal.
    refusal: Option<FailedAttempt>,
    /// An unreachable server, the least informative kind.
    absence: Option<FailedAttempt>,
}

/// An error reply or a connection failure from one server.
#[derive(Debug)]
struct FailedAttempt {
    at: Arc<Pool>,
    failure: Option<Failure>,
    message: Option<String>,
    /// The address to which the server redirected the call.
    redirect: Option<String>,
}

impl Cluster {
    /// Creates the state from seed addresses, without contacting a server.
    ///
    /// # Errors
    /// The TLS files are unusable.
    pub(super) fn new(router: Router, options: Options) -> Result<Cluster, Error> {
        Ok(Cluster::with_home(router, Home::new(&options)?, options))
    }

    fn with_home(router: Router, home: Home, options: Options) -> Cluster {
        Cluster {
            options,
            session: Session::new(),
            pop_sessions: PopSessions::default(),
            home,
            keeper: Arc::default(),
            routes: true,
            store: OnceLock::new(),
            number: 0,
            database: AtomicU8::new(0),
            reached: AtomicU64::new(0),
            state: Mutex::new(State { router, pools: Vec::new() }),
        }
    }

    /// Creates the state of one group, with the options of this client.
    pub(super) fn pinned(&self, number: u32, router: Router, home: Home) -> Cluster {
        let group = Cluster::with_home(router, home, self.options.clone());
        group.session.narrow(self.session.window());
        Cluster { routes: false, number, database: self.database().into(), ..group }
    }

    pub(super) fn database(&self) -> u8 {
        self.database.load(Ordering::Relaxed)
    }

    /// Returns a log index that this group is known to have reached.
    pub(super) fn reached(&self) -> LogIndex {
        LogIndex(self.reached.load(Ordering::Relaxed))
    }

    /// Records the version in a reply of this group.
    pub(super) fn observe(&self, reply: &Reply) {
        if let Reply::Written { version }
        | Reply::Deleted { version, .. }
        | Reply::Value { version, .. } = reply
        {
            self.reached.fetch_max(version.0, Ordering::Relaxed);
        }
    }

    /// Executes a request with redirects and retries, starting at `now`.
    ///
    /// # Errors
    /// The request failed permanently or timed out.
    #[inline]
    pub(super) fn run(
        &self,
        retry: &mut RetryState,
        head: RequestHead,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<CallResult, Error> {
        let number @ 1.. = self.database() else { return self.send(retry, head, request, now) };
        match self.send(retry, head, &database::moved(request, number, &mut Vec::new()), now)? {
            CallResult::Reply(reply) => match database::converted(request, reply) {
                Ok(reply) => Ok(CallResult::Reply(reply)),
                Err(message) => Err(Error::failed(&message)),
            },
            CallResult::NewSession => Ok(CallResult::NewSession),
        }
    }

    fn send(
        &self,
        retry: &mut RetryState,
        mut head: RequestHead,
        request: &Request<'_>,
        mut now: Instant,
    ) -> Result<CallResult, Error> {
        let deadline = retry.deadline();
        let (mut failures, mut abandoned_at) = (FailedAttempts::default(), None);
        loop {
            let mut state = self.lock();
            let node = match retry.next(&mut state.router, now) {
                Step::Send(node) => node,
                Step::Wait(until) => {
                    drop(state);
                    // Every server was tried and none sends notifications, so back off.
                    thread::sleep(until.saturating_duration_since(Instant::now()));
                    now = Instant::now();
                    continue;
                }
                Step::Fail(end) => return Err(failures.error(end)),
            };
            let pool = state.pool(node, &self.home, &self.options);
            let asks_members = state.router.asks_members(node, now);
            drop(state);
            head.timeout_ms = timeout_ms(deadline.saturating_duration_since(now));
            let along = asks_members.then_some(&Request::Members);
            let call = Call { head, request, along, deadline, abandoned_at };
            let missed = match ask(&pool, call, now) {
                Ok(Answer { reply, came_at, news }) => {
                    let is_read = matches!(request, Request::Read(_));
                    let round_trip = (is_read && !asks_members).then(|| came_at - now);
                    now = came_at;
                    let mut state = self.lock();
                    state.learn(node, news, &self.home, now);
                    let heard = Heard::from(&reply);
                    let router = &mut state.router;
                    let verdict = retry.heard(router, node, &heard, round_trip, now);
                    drop(state);
                    match verdict {
                        Verdict::Done => return Ok(CallResult::Reply(reply)),
                        Verdict::NewSession => return Ok(CallResult::NewSession),
                        Verdict::Again => failures.error_reply(pool, reply),
                        Verdict::Fail(end) => {
                            return Err(FailedAttempt::error_reply(pool, reply).error(end));
                        }
                    }
                    continue;
                }
                Err(missed) => missed,
            };
            now = Instant::now();
            let mut state = self.lock();
            match missed {
                Miss::Late => {
                    let end = retry.late(&mut state.router, node);
                    return Err(match end.reason {
                        EndReason::Late => Error::of(end, None).at(pool.address()),
                        _ => failures.error(end),
                    });
                }
                Miss::Lost { failure, may_have_arrived } => {
                    if may_have_arrived && failure == Failure::Silent {
                        abandoned_at = Some(now);
                    }
                    let router = &mut state.router;
                    let verdict = match failure.is_lasting() {
                        true => retry.met_stranger(router, node, now),
                        false => retry.lost(router, node, may_have_arrived, now),
                    };
                    drop(state);
                    let attempt = FailedAttempt {
                        at: pool,
                        failure: Some(failure),
                        message: None,
                        redirect: None,
                    };
                    match may_have_arrived {
                        true => failures.open = Some(attempt),
                        false => failures.absent(attempt),
                    }
                    if let Verdict::Fail(end) = verdict {
                        return Err(failures.error(end));
                    }
                }
            }
        }
    }

    /// Sends a request to this server only.
    ///
    /// # Errors
    /// The server did not answer. The request must be read-only, so the outcome is never unknown.
    pub(super) fn ask(
        &self,
        server: &str,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        self.ask_at(&self.pool_of(server), request, deadline)
    }

    /// Like `ask`, but the server may belong to any cluster.
    ///
    /// # Errors
    /// As `ask`.
    pub(super) fn ask_any_cluster(
        &self,
        server: &str,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let asked = self.ask(server, request, deadline);
        match asked.as_ref().map_err(Error::cause) {
            Err(Cause::NoServer(Failure::OtherCluster { .. } | Failure::NotIntroduced)) => {
                let home = self.home.elsewhere();
                let pool = Pool::new(server, &home, 1, self.options.idle_timeout);
                self.ask_at(&pool, request, deadline)
            }
            _ => asked,
        }
    }

    fn ask_at(
        &self,
        pool: &Pool,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let server = pool.address();
        let mut is_second = false;
        loop {
            let now = Instant::now();
            let left = deadline.saturating_duration_since(now);
            let head = RequestHead { timeout_ms: timeout_ms(left), ..Default::default() };
            let end = |reason| End { reason, is_open: false };
            match ask(pool, Call { head, request, along: None, deadline, abandoned_at: None }, now)
            {
                Ok(Answer { reply: Reply::Error { code, message }, .. }) => {
                    let end = end(EndReason::Refused(code));
                    return Err(Error::of(end, None).at(server).with_message(message));
                }
                Ok(answer) => return Ok(answer.reply),
                // A reused connection may have been broken: retry once on a new one.
                Err(Miss::Lost { may_have_arrived: true, .. }) if !is_second => is_second = true,
                Err(Miss::Lost { failure, .. }) => {
                    return Err(Error::of(end(EndReason::Unreachable), Some(failure)).at(server));
                }
                Err(Miss::Late) => return Err(Error::of(end(EndReason::Late), None).at(server)),
            }
        }
    }

    /// Runs `act` with the router locked.
    pub(super) fn with_router<T>(&self, act: impl FnOnce(&mut Router) -> T) -> T {
        act(&mut self.lock().router)
    }

    /// Returns the pool for a server. Pools for servers outside the cluster are not cached.
    fn pool_of(&self, server: &str) -> Arc<Pool> {
        let mut state = self.lock();
        match state.router.find(server) {
            Some(node) => state.pool(node, &self.home, &self.options),
            None => Arc::new(Pool::new(server, &self.home, 1, self.options.idle_timeout)),
        }
    }

    /// Returns an independent copy of the router.
    pub(super) fn fork_router(&self) -> Router {
        self.lock().router.fork()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pool(&mut self, node: NodeIndex, home: &Home, options: &Options) -> Arc<Pool> {
        if self.pools.len() <= node.0 {
            self.pools.resize(node.0 + 1, None);
        }
        let pool = self.pools[node.0].get_or_insert_with(|| {
            let address = self.router.address(node);
            Arc::new(Pool::new(address, home, options.connections_max, options.idle_timeout))
        });
        Arc::clone(pool)
    }

    /// Processes the reply to a MEMBERS request.
    fn learn(&mut self, node: NodeIndex, news: Option<Reply>, home: &Home, now: Instant) {
        let Some(Reply::Members(line)) = news else { return };
        // Record new members, so that the cluster is recognized after the old ones leave.
        let _ = home.admit(self.router.address(node), &line);
        if let Ok(line) = MembersLine::parse(&line) {
            self.router.met(node, line.id);
            self.router.learn_members(&line, now);
        }
    }
}

fn ask(pool: &Pool, call: Call<'_>, now: Instant) -> Result<Answer, Miss> {
    let taken = pool.take(now, call.deadline);
    let taken = taken.map_err(|failure| Miss::Lost { failure, may_have_arrived: false })?;
    let result = taken.call(&call, now);
    let is_unfinished = match &result {
        Ok(Answer { reply: Reply::Error { code, .. }, .. }) => code.outcome_is_open(),
        Ok(_) | Err(Miss::Lost { .. }) => false,
        Err(Miss::Late) => true,
    };
    if is_unfinished && matches!(call.request, Request::Write(_)) {
        taken.retire();
    }
    result
}

/// Returns the server-side quorum timeout for a call with `left` time remaining.
fn timeout_ms(left: Duration) -> u16 {
    let head_start = (left / HEAD_START_PART).clamp(HEAD_START_MIN, HEAD_START_MAX);
    // 0 would select the server's default timeout.
    let ms = left.saturating_sub(head_start).as_millis().max(1);
    u16::try_from(ms).unwrap_or(u16::MAX)
}

impl FailedAttempts {
    /// Records an unreachable server, without replacing a more informative failure.
    fn absent(&mut self, attempt: FailedAttempt) {
        let earlier = self.absence.as_ref().and_then(|it| it.failure.as_ref());
        let keeps_earlier = match (earlier, &attempt.failure) {
            (_, Some(failure)) if failure.is_lasting() => false,
            // The call's deadline can interrupt the last handshake.
            (Some(Failure::Preface(_)), Some(Failure::Silent)) => true,
            _ => earlier.is_some_and(Failure::is_lasting),
        };
        if !keeps_earlier {
            self.absence = Some(attempt);
        }
    }

    fn error_reply(&mut self, at: Arc<Pool>, reply: Reply) {
        let is_open = matches!(&reply, Reply::Error { code, .. } if code.outcome_is_open());
        let kept = if is_open { &mut self.open } else { &mut self.refusal };
        *kept = Some(FailedAttempt::error_reply(at, reply));
    }

    /// Builds the call's error from the recorded failure that matches `end`.
    fn error(self, end: End) -> Error {
        let FailedAttempts { open, refusal, absence } = self;
        let attempt = match end.reason {
            EndReason::Unreachable => absence,
            EndReason::Lost => open,
            EndReason::Refused(code) if code.outcome_is_open() => open,
            _ => refusal.map(|refusal| refusal.explained_by(absence)),
        };
        match attempt {
            Some(attempt) => attempt.error(end),
            None => Error::of(end, None),
        }
    }
}

impl FailedAttempt {
    fn error_reply(at: Arc<Pool>, reply: Reply) -> FailedAttempt {
        let (message, redirect) = match reply {
            Reply::Error { message, .. } => (Some(message), None),
            Reply::NotLeader { leader } => {
                (Some(format!("the last redirect was to {leader}")), Some(leader))
            }
            _ => (None, None),
        };
        FailedAttempt { at, failure: None, message, redirect }
    }

    /// Adds the reason why a redirect failed, such as a certificate for another host.
    fn explained_by(mut self, absence: Option<FailedAttempt>) -> FailedAttempt {
        if let Some(FailedAttempt { at, failure: Some(failure), .. }) = absence
            && failure.is_lasting()
            && let Some(message) = &mut self.message
            && self.redirect.as_deref() == Some(at.address())
        {
            *message = format!("{message}: {failure}");
        }
        self
    }

    fn error(self, mut end: End) -> Error {
        let FailedAttempt { at, failure, message, .. } = self;
        // `MOVED` is the outcome of all attempts in a session, and only those are repeated.
        end.is_open &= message.as_deref().and_then(parse_moved).is_none();
        let error = Error::of(end, failure).at(at.address());
        match message {
            Some(message) => error.with_message(message),
            None => error,
        }
    }
}
