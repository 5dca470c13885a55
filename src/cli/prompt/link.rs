//! The prompt's connection and failover.
//!
//! The prompt stays with one server, so that node-specific commands reach that node, until the
//! server redirects to the leader or stops answering. A write with an unknown outcome is never
//! retried. In a sharded store, only the request that gets `MOVED` goes to the other group, so
//! commands such as `MEMBER` always act on the group of `--servers`.

use std::fmt;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::shards::{CROSS_SLOT, parse_moved};
use kvorum_protocol::{ErrorCode, MembersLine, NodeId, Quorum, Request};

use super::interrupt::Interrupt;
use super::table::wait_of;
use crate::servers::{ClientError, ClientFlags, pause_until};
use kvorum_client::greeting::Home;
use kvorum_client::route::{Course, End, EndReason, Heard, Kind, NodeIndex, ReadFrom, Step};
use kvorum_client::route::{Router, Verdict};
use kvorum_client::{self as client, Connection, ConnectionError, Login, Options, Reason, Reply};

/// The timeout for connecting and for a liveness check.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that was idle for this long is pinged before use. The server may have died
/// meanwhile, which would leave a write's outcome unknown.
const IDLE_MAX: Duration = Duration::from_millis(500);

/// How often a waiting command checks for Ctrl-C.
const INTERRUPT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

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
    /// The links to the other groups of a sharded store.
    others: Vec<Link>,
    /// The server that has answered last: the next request goes there.
    at: Option<NodeIndex>,
    open: Option<Open>,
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

struct Open {
    node: NodeIndex,
    connection: Connection,
    used_at: Instant,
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
        Ok(Link::to(&flags.seeds()?, flags.options()?)?)
    }

    fn to(servers: &[String], options: Options) -> Result<Link, client::Error> {
        Ok(Link {
            interrupt: Interrupt::default(),
            router: Router::new(servers.iter().map(String::as_str), rand::random()),
            home: Home::new(&options)?,
            options,
            others: Vec::new(),
            at: None,
            open: None,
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
            if failure.words.starts_with("SHARDED this request needs all keys") {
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
        (link.write_quorum, link.read_quorum) = (self.write_quorum, self.read_quorum);
        Ok(link)
    }

    fn ask_group(&mut self, request: &Request<'_>) -> Result<Reply, Failure> {
        let mut deadline = Instant::now() + self.options.timeout;
        let (kind, level) = match request {
            Request::Write(_) => (Kind::Write { may_repeat: false }, self.write_quorum),
            Request::Read(_) => (Kind::Read(ReadFrom::Leader), self.read_quorum),
            // A retry would make the new leader transfer leadership again.
            Request::Transfer { to: None } | Request::ChangeMembers { .. } => {
                (Kind::Write { may_repeat: false }, None)
            }
            _ => (Kind::Read(ReadFrom::Leader), None),
        };
        // The router prefers the leader, so mark the current server as the leader to stay with it.
        if let Some(node) = self.at {
            self.router.leads(node);
        }
        let head = RequestHead { level, ..RequestHead::default() };
        let mut course = Course::new(kind, deadline);
        loop {
            let node = match course.next(&mut self.router, Instant::now()) {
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
                course.extend_to(deadline);
            }
            if let Some(result) = self.evaluate(&mut course, node, answer) {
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
        let connection = self.open.take();
        let answer = self.ask(&Request::Ping);
        if answer.is_err() {
            (self.home, self.open) = (before, connection);
        } else {
            self.options.login = Some(login);
            self.others.clear();
        }
        answer
    }

    /// Evaluates an attempt. Returns the final result, or `None` to retry.
    fn evaluate(
        &mut self,
        course: &mut Course,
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
                course.heard(&mut self.router, node, &Heard::from(reply), None, now)
            }
            Err(Missed::Unreachable(failure)) => {
                self.refused = failure.refused_login();
                self.last_failure = format!("{}: {failure}", self.router.address(node));
                match failure.is_lasting() {
                    true => course.met_stranger(&mut self.router, node, now),
                    false => course.lost(&mut self.router, node, false, now),
                }
            }
            Err(Missed::Lost(ConnectionError::WrongUsage(error))) => {
                return Some(Err(Failure { code: error.code().word(), words: error.to_string() }));
            }
            Err(Missed::Interrupted) => {
                let end = course.late(&mut self.router, node);
                let open =
                    if end.is_open { "; an element that was popped just then is lost" } else { "" };
                let words = format!("the wait was cancelled{open}");
                return Some(Err(Failure { code: "INTERRUPTED", words }));
            }
            Err(Missed::Lost(error)) => {
                self.last_failure = error.to_string();
                if let ConnectionError::Lost { reason: Reason::Deadline, .. } = error {
                    Verdict::Fail(course.late(&mut self.router, node))
                } else {
                    course.lost(&mut self.router, node, error.outcome_is_open(), now)
                }
            }
        };
        match verdict {
            Verdict::Again => None,
            Verdict::Done => {
                self.stay_with(node, course.deadline());
                answer.ok().map(Ok)
            }
            Verdict::Fail(end) => {
                let is_answered = answer.is_ok();
                let failure = self.failure(end);
                if is_answered {
                    self.stay_with(node, course.deadline());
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
        self.learn_members(deadline);
    }

    /// Discovers the other members. A failure is ignored and not retried.
    fn learn_members(&mut self, deadline: Instant) {
        let Some(open) = &mut self.open else { return };
        let now = Instant::now();
        let deadline = deadline.min(now + GREETING_TIMEOUT);
        match open.connection.call(RequestHead::default(), &Request::Members, deadline) {
            Ok(Reply::Members(line)) => {
                let Ok(line) = MembersLine::parse(&line) else { return };
                self.router.met(open.node, line.id);
                self.router.learn_members(&line, now);
                self.voters = line.members.voters().map(|member| member.id).collect();
            }
            Ok(_) => {}
            Err(_) => self.open = None,
        }
    }

    fn send(
        &mut self,
        node: NodeIndex,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Reply, Missed> {
        let greeting = deadline.min(Instant::now() + GREETING_TIMEOUT);
        let kept = self.open.take().filter(|open| open.node == node);
        let alive = kept.and_then(|mut open| open.is_alive(greeting).then_some(open));
        let mut open = match alive {
            Some(open) => open,
            None => {
                let address = self.router.address(node);
                let connection = Connection::open_at_home(address, &self.home, greeting)
                    .map_err(Missed::Unreachable)?;
                Open { node, connection, used_at: Instant::now() }
            }
        };
        let reply = match wait_of(request) {
            None => open.connection.call(head, request, deadline).map_err(Missed::Lost)?,
            Some(wait) => {
                self.interrupt.set_waiting(true);
                let reply = open.wait(head, request, deadline + wait, &self.interrupt);
                self.interrupt.set_waiting(false);
                reply?
            }
        };
        open.used_at = Instant::now();
        self.open = Some(open);
        Ok(reply)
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

impl Open {
    /// Sends a blocking command, and waits for its reply, the deadline or Ctrl-C.
    fn wait(
        &mut self,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
        interrupt: &Interrupt,
    ) -> Result<Reply, Missed> {
        let id = self.connection.send(head, request, deadline).map_err(Missed::Lost)?;
        while !interrupt.has_occurred() {
            let check = deadline.min(Instant::now() + INTERRUPT_CHECK_INTERVAL);
            match self.connection.receive_for(id, check) {
                Err(ConnectionError::Lost { reason: Reason::Deadline, .. }) if check < deadline => {
                }
                reply => return reply.map_err(Missed::Lost),
            }
        }
        Err(Missed::Interrupted)
    }

    /// Whether the connection is alive. Pings the server only if the connection was idle.
    fn is_alive(&mut self, deadline: Instant) -> bool {
        let head = RequestHead::default();
        self.used_at.elapsed() < IDLE_MAX
            || matches!(self.connection.call(head, &Request::Ping, deadline), Ok(Reply::Ok))
    }
}
