//! The prompt's connection and failover.
//!
//! The prompt stays with one server, so that node-specific commands reach that node, until the
//! server redirects to the leader or stops answering. A write with an unknown outcome is never
//! retried. In a sharded store, only the request that gets `MOVED` goes to the other group, so
//! commands such as `MEMBER` always act on the group of `--servers`.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvorum_client::database;
use kvorum_client::greeting::Home;
use kvorum_client::route::{
    End, EndReason, Heard, Kind, NodeIndex, RetryState, Router, Step, Verdict,
};
use kvorum_client::{self as client, Connection, ConnectionError, Login, Options, Reason, Reply};
use kvorum_machine::polling::pause_until;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::detail::Detail;
use kvorum_protocol::shards::{CROSS_SLOT, parse_moved};
use kvorum_protocol::{ErrorCode, MembersLine, NodeId, Quorum, Request};
use signal_hook::consts::SIGINT;
use signal_hook::flag;

use super::table::wait_of;
use crate::servers::{ClientError, ClientFlags};

/// The timeout for connecting and for a liveness check.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that was idle for this long is pinged before use.
const IDLE_MAX: Duration = Duration::from_millis(500);

/// The most `MOVED` replies that one request follows.
const REDIRECTS_MAX: usize = 8;

/// A cluster, through one connection at a time.
pub(super) struct Link {
    /// Ends the wait of a blocking command.
    pub(super) interrupt: Interrupt,
    router: Router,
    /// The identity of the first cluster that replied.
    home: Home,
    options: Options,
    /// The database of all requests.
    pub(super) database: u8,
    /// The links to the other groups of a sharded store.
    others: Vec<Link>,
    /// The server that has answered last: the next request goes there.
    at: Option<NodeIndex>,
    server: client::Link,
    write_quorum: Option<Quorum>,
    read_quorum: Option<Quorum>,
    voters: Vec<NodeId>,
    /// A description of the last failure.
    last_failure: String,
    /// The login error, if that was the last failure.
    refused: Option<(ErrorCode, String)>,
    /// A pending notice about a change of server.
    notice: Option<String>,
}

/// The reason that a server did not reply.
enum Missed {
    /// The server was unreachable or belongs to another cluster. No request was sent.
    Unreachable(client::Failure),
    /// The connection broke or timed out.
    Lost(ConnectionError),
    /// The user has ended the wait. The connection is closed, which cancels the command.
    Interrupted,
}

/// Why a request has no answer. Prints as an error line of the text protocol.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// A code of the protocol, or one of the prompt's own: `NO_SERVER`, `CONNECTION_LOST`,
    /// `TIMEOUT` and `INTERRUPTED`.
    code: &'static str,
    words: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ERROR {} {}", self.code, self.words)
    }
}

impl Link {
    /// Creates an unconnected link.
    ///
    /// # Errors
    /// The password is missing, a TLS file is unusable, or the servers belong to several clusters.
    pub(super) fn new(flags: &ClientFlags) -> Result<Link, ClientError> {
        let link = Link::to(&flags.servers_of_group()?, flags.options()?)?;
        Ok(Link { database: flags.database, ..link })
    }

    fn to(servers: &[String], options: Options) -> Result<Link, client::Error> {
        Ok(Link {
            interrupt: Interrupt::default(),
            router: Router::new(servers.iter().map(String::as_str), rand::random()),
            home: Home::new(&options)?,
            options,
            database: 0,
            others: Vec::new(),
            at: None,
            server: client::Link::default(),
            write_quorum: None,
            read_quorum: None,
            voters: Vec::new(),
            last_failure: String::new(),
            refused: None,
            notice: None,
        })
    }

    /// The address of the server that the next request goes to; `None` before the first answer.
    pub(super) fn address(&self) -> Option<&str> {
        self.at.map(|node| self.router.address(node))
    }

    /// The ids of the voters, as far as they are known.
    pub(super) fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Takes the pending notice about a change of server.
    pub(super) fn take_notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    /// Sends a request, failing over to other servers until the timeout. The time that a blocking
    /// command waits at a server does not count.
    ///
    /// # Errors
    /// No server answered, or the request was rejected.
    pub(super) fn ask(&mut self, request: &Request<'_>) -> Result<Reply, Failure> {
        if let Request::Auth { user, password } = request {
            let [user, password] = [user, password.0].map(String::from_utf8_lossy);
            return self.authenticate(Login::new(user, password));
        }
        if self.database == 0 {
            return self.ask_owner(request);
        }
        let reply = self.ask_owner(&database::moved(request, self.database, &mut Vec::new()))?;
        database::converted(request, reply).map_err(|message| Failure {
            code: ErrorCode::BadRequest.word(),
            words: message.strip_prefix("ERR ").unwrap_or(&message).to_owned(),
        })
    }

    /// Sends a request to the group that owns its keys.
    fn ask_owner(&mut self, request: &Request<'_>) -> Result<Reply, Failure> {
        let mut result = self.ask_group(request);
        let mut first_slot = None;
        for _ in 0..REDIRECTS_MAX {
            let moved = result.as_ref().err().and_then(|failure| parse_moved(&failure.words));
            let Some((slot, address)) = moved else { break };
            if *first_slot.get_or_insert(slot) != slot {
                return Err(Failure {
                    code: ErrorCode::BadRequest.word(),
                    words: CROSS_SLOT.into(),
                });
            }
            result = self.other(address)?.ask_group(request);
        }
        result.map_err(|mut failure| {
            if Detail::of(&failure.words) == Some(Detail::NeedsAllKeys) {
                failure.words = "SHARDED this command would cover only one group of the store; \
                                 use `kvorum list`, `kvorum keys` or `kvorum shard list`"
                    .to_owned();
            }
            failure
        })
    }

    /// Returns the link to the group that has a member at this address.
    fn other(&mut self, address: &str) -> Result<&mut Link, Failure> {
        let known = self.others.iter().position(|link| link.router.find(address).is_some());
        let at = known.unwrap_or(self.others.len());
        if known.is_none() {
            let link = Link::to(&[address.to_owned()], self.options.clone());
            let link = link.map_err(|it| Failure { code: "NO_SERVER", words: it.to_string() })?;
            self.others.push(Link { interrupt: self.interrupt.clone(), ..link });
        }
        let link = &mut self.others[at];
        link.write_quorum = self.write_quorum;
        link.read_quorum = self.read_quorum;
        Ok(link)
    }

    fn ask_group(&mut self, request: &Request<'_>) -> Result<Reply, Failure> {
        let mut deadline = Instant::now() + self.options.timeout;
        let (kind, level) = match request {
            Request::Write(_) => (Kind::Write { may_repeat: false }, self.write_quorum),
            Request::Read(_) => (Kind::Read(client::ReadFrom::Leader), self.read_quorum),
            // A retry would make the new leader transfer leadership again.
            Request::Transfer { to: None } | Request::ChangeMembers { .. } => {
                (Kind::Write { may_repeat: false }, None)
            }
            _ => (Kind::Read(client::ReadFrom::Leader), None),
        };
        // The router prefers the leader, so mark the current server as the leader to stay with it.
        if let Some(node) = self.at {
            self.router.leads(node);
        }
        let head = RequestHead { level, ..RequestHead::default() };
        let mut retry = RetryState::new(kind, deadline);
        loop {
            let node = match retry.next(&mut self.router, Instant::now()) {
                Step::Send(node) => node,
                Step::Wait(until) => {
                    pause_until(until);
                    continue;
                }
                Step::Fail(end) => return Err(self.failure(end)),
            };
            let sent_at = Instant::now();
            let answer = self.send(node, head, request, deadline);
            if let (Some(wait), Ok(_) | Err(Missed::Lost(_))) = (wait_of(request), &answer) {
                deadline += sent_at.elapsed().min(wait);
                retry.extend_to(deadline);
            }
            if let Some(result) = self.evaluate(&mut retry, node, answer) {
                if let (Ok(Reply::Ok), Request::Quorum { write, read }) = (&result, request) {
                    self.write_quorum = write.or(self.write_quorum);
                    self.read_quorum = read.or(self.read_quorum);
                }
                return result;
            }
        }
    }

    /// Switches to another user on all servers. Keeps the current user if authentication fails.
    fn authenticate(&mut self, login: Login) -> Result<Reply, Failure> {
        let other = self.home.as_user(login.clone());
        let before = std::mem::replace(&mut self.home, other);
        let connection = std::mem::take(&mut self.server);
        let answer = self.ask(&Request::Ping);
        if answer.is_err() {
            self.home = before;
            self.server = connection;
        } else {
            self.options.login = Some(login);
            self.others.clear();
        }
        answer
    }

    /// Evaluates an attempt. Returns the final result, or `None` to retry.
    fn evaluate(
        &mut self,
        retry: &mut RetryState,
        node: NodeIndex,
        answer: Result<Reply, Missed>,
    ) -> Option<Result<Reply, Failure>> {
        let now = Instant::now();
        let verdict = match &answer {
            Ok(reply) => {
                match reply {
                    Reply::NotLeader { .. } => {
                        self.last_failure =
                            format!("{} is not the leader", self.router.address(node));
                    }
                    Reply::Error { message, .. } => self.last_failure.clone_from(message),
                    _ => {}
                }
                retry.heard(&mut self.router, node, &Heard::from(reply), None, now)
            }
            Err(Missed::Unreachable(failure)) => {
                self.refused = failure.refused_login();
                self.last_failure = format!("{}: {failure}", self.router.address(node));
                match failure.is_lasting() {
                    true => retry.met_stranger(&mut self.router, node, now),
                    false => retry.lost(&mut self.router, node, false, now),
                }
            }
            Err(Missed::Lost(ConnectionError::WrongUsage(error))) => {
                return Some(Err(Failure { code: error.code().word(), words: error.to_string() }));
            }
            Err(Missed::Interrupted) => {
                let end = retry.late(&mut self.router, node);
                let open =
                    if end.is_open { "; an element that was popped just then is lost" } else { "" };
                let words = format!("the wait was cancelled{open}");
                return Some(Err(Failure { code: "INTERRUPTED", words }));
            }
            Err(Missed::Lost(error)) => {
                self.last_failure = error.to_string();
                if let ConnectionError::Lost { reason: Reason::Deadline, .. } = error {
                    Verdict::Fail(retry.late(&mut self.router, node))
                } else {
                    retry.lost(&mut self.router, node, error.outcome_is_open(), now)
                }
            }
        };
        match verdict {
            Verdict::Again => None,
            Verdict::Done => {
                self.stay_with(node, retry.deadline());
                answer.ok().map(Ok)
            }
            Verdict::Fail(end) => {
                let is_answered = answer.is_ok();
                let failure = self.failure(end);
                if is_answered {
                    self.stay_with(node, retry.deadline());
                }
                Some(Err(failure))
            }
            Verdict::NewSession => unreachable!("the prompt uses no session"),
        }
    }

    /// Stays with the server that has answered.
    fn stay_with(&mut self, node: NodeIndex, deadline: Instant) {
        let before = self.at.replace(node);
        if before == Some(node) {
            return;
        }
        if before.is_some() {
            self.notice =
                Some(format!("moved to {}: {}", self.router.address(node), self.last_failure));
        }
        self.learn_members(node, deadline);
    }

    /// Discovers the other members. A failure is ignored and not retried.
    fn learn_members(&mut self, node: NodeIndex, deadline: Instant) {
        let now = Instant::now();
        let deadline = deadline.min(now + GREETING_TIMEOUT);
        let reply = self.send(node, RequestHead::default(), &Request::Members, deadline);
        let Ok(Reply::Members(line)) = reply else { return };
        let Ok(line) = MembersLine::parse(&line) else { return };
        self.router.met(node, line.id);
        self.router.learn_members(&line, now);
        self.voters = line.members.voters().map(|member| member.id).collect();
    }

    fn send(
        &mut self,
        node: NodeIndex,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, Missed> {
        let greeting = deadline.min(Instant::now() + GREETING_TIMEOUT);
        let address = self.router.address(node);
        if self.server.address() == Some(address)
            && self.server.probe(IDLE_MAX, greeting).is_some_and(|reply| reply != Reply::Ok)
        {
            self.server.close();
        }
        let open =
            || Connection::open_at_home(address, &self.home, greeting).map_err(Missed::Unreachable);
        self.server.call(address, open, |connection| {
            let Some(wait) = wait_of(request) else {
                return connection.call(head, request, deadline).map_err(Missed::Lost);
            };
            let is_interrupted = || self.interrupt.has_occurred();
            self.interrupt.set_waiting(true);
            let reply =
                match connection.call_cancellable(head, request, deadline + wait, is_interrupted) {
                    Err(ConnectionError::Lost { reason: Reason::Deadline, .. })
                        if is_interrupted() =>
                    {
                        Err(Missed::Interrupted)
                    }
                    reply => reply.map_err(Missed::Lost),
                };
            self.interrupt.set_waiting(false);
            reply
        })
    }

    fn failure(&self, end: End) -> Failure {
        let last_failure = &self.last_failure;
        let open = if end.is_open { "; the write may or may not have been applied" } else { "" };
        let (code, words) = match end.reason {
            EndReason::Refused(code) => (code.word(), last_failure.clone()),
            EndReason::NoLeaderFound => {
                ("NO_LEADER", "the servers do not agree on a leader; nothing was applied".into())
            }
            EndReason::Unreachable if self.refused.is_some() => {
                let (code, words) = self.refused.clone().expect("checked by the guard");
                (code.word(), words)
            }
            EndReason::Unreachable => (
                "NO_SERVER",
                format!("no server could be reached; nothing was applied: {last_failure}"),
            ),
            EndReason::Lost => ("CONNECTION_LOST", format!("{last_failure}{open}")),
            EndReason::Late => ("TIMEOUT", format!("{last_failure}{open}")),
        };
        Failure { code, words }
    }
}

/// Records SIGINT while a command waits. At any other time the signal ends the process.
#[derive(Clone, Default)]
pub(super) struct Interrupt {
    is_fatal: Arc<AtomicBool>,
    has_occurred: Arc<AtomicBool>,
}

impl Interrupt {
    /// Installs the signal handler.
    pub(super) fn install(&self) -> io::Result<()> {
        self.set_waiting(false);
        flag::register_conditional_default(SIGINT, Arc::clone(&self.is_fatal))?;
        flag::register(SIGINT, Arc::clone(&self.has_occurred)).map(drop)
    }

    /// Records that a wait begins or ends.
    pub(super) fn set_waiting(&self, is_waiting: bool) {
        self.has_occurred.store(false, Ordering::SeqCst);
        self.is_fatal.store(!is_waiting, Ordering::SeqCst);
    }

    /// Whether the signal has arrived during the current wait.
    pub(super) fn has_occurred(&self) -> bool {
        self.has_occurred.load(Ordering::SeqCst)
    }
}
