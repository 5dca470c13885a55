//! The thread of a [link](super::links): sends one write at a time to the leader of a group.
//!
//! A write goes to another member only if the previous one has certainly not applied it. So it is
//! applied at most once, and needs no session.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{Connection, ConnectionError, Identity, Link, Login, Options, Reply, Tls};
use kvorum_core::shards::Unread;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{GROUP_USER, Group};
use kvorum_protocol::{Command, ErrorCode, Op, Password, Request};

use super::pacing::{Attempt, TURN_INTERVAL, jittered};
use super::secret::USER_CHANGED;
use super::verifier::denial_in;
use kvorum_config::{Config, TlsMode};

/// The time for a connection and its authentication, after which the next member is tried.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(1);

/// That time doubles up to this one while deliveries time out, because the servers may be busy.
const SLOW_CONNECT_MAX: Duration = Duration::from_secs(4);

/// The pause after the second failed delivery in a row. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(5);

/// The stack of a thread that talks to another group.
pub(super) const STACK_BYTES: usize = 512 << 10;

/// A connection that was idle for this long is pinged before use.
const TRUSTED_IDLE_MAX: Duration = Duration::from_secs(1);

/// A write for another group.
pub struct LinkRequest {
    /// The encoded [`Call`].
    pub call: Vec<u8>,
    /// The [user](crate::auth::Access::delegation) of a relayed write.
    pub delegation: Option<String>,
    /// The recipient, as the map describes it.
    pub group: Group,
    /// The passwords of [`GROUP_USER`] to try, the latest first.
    pub secrets: Vec<String>,
    /// The longest pause after a failure, before its sender may try again.
    pub backoff_max: Duration,
    /// The time at which the attempt is abandoned.
    pub deadline: Instant,
}

/// The reason why a write has no reply from a leader.
#[derive(Clone, Debug)]
pub struct Undelivered {
    /// The address and the error.
    pub cause: String,
    /// Whether the write may have been applied.
    pub is_in_doubt: bool,
}

/// The client address of a group's leader in the latest map. The reactor updates it, so that a
/// thread stops waiting for a leader that hangs and has been replaced.
#[derive(Clone, Default)]
pub struct LatestLeader(Arc<Mutex<String>>);

impl LatestLeader {
    /// Records the leader of a group.
    pub fn set(&self, group: &Group) {
        leader_of(group).clone_into(&mut self.lock());
    }

    /// Whether the map has named a new leader since the request was made, at another address.
    fn is_replaced(&self, address: &str, request: &LinkRequest) -> bool {
        let latest = self.lock();
        *latest != leader_of(&request.group) && *latest != address
    }

    fn lock(&self) -> MutexGuard<'_, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a group has refused pub/sub messages for lack of a subscriber, which is no failure.
pub(super) fn is_unread(reply: &Reply) -> bool {
    matches!(reply, Reply::Error { message, .. } if Unread::parse(message).is_some())
}

fn leader_of(group: &Group) -> &str {
    group.leader().map_or("", |leader| &leader.client)
}

/// Returns the TLS settings of the connections to other groups.
pub fn tls_of(config: &Config) -> Option<Tls> {
    let files = config.tls_cert_file.clone().zip(config.tls_key_file.clone());
    files.filter(|_| config.client_tls != TlsMode::Off).map(|(certificate, key)| Tls {
        authority: config.tls_ca_cert_file.clone(),
        identity: Some(Identity { certificate, key }),
        server_name: None,
    })
}

/// Connects as a group, with the first of the secrets that the server accepts.
fn log_in(
    address: &str,
    tls: Option<&Tls>,
    secrets: &[String],
    deadline: Instant,
) -> Result<Connection, ConnectionError> {
    let (secret, others) = secrets.split_first().expect("a store has a secret");
    let login = Some(Login::new(GROUP_USER, &**secret));
    let options = Options { tls: tls.cloned(), login, ..Options::default() };
    match Connection::open_with(address, &options, deadline) {
        Err(ConnectionError::Unreachable { reason, .. })
            if denial_in(&reason).is_some() && !others.is_empty() =>
        {
            log_in(address, tls, others, deadline)
        }
        result => result,
    }
}

/// Makes a connection act for the user of a request. Returns the denial if the server has other
/// rules for that user. Release 0.1.2 denies it as a wrong password, and checks no user.
fn delegate(
    connection: &mut Connection,
    request: &LinkRequest,
) -> Result<Option<Reply>, ConnectionError> {
    let Some(delegation) = &request.delegation else { return Ok(None) };
    let auth =
        Request::Auth { user: GROUP_USER.as_bytes(), password: Password(delegation.as_bytes()) };
    match connection.call(
        RequestHead::default(),
        &auth,
        request.deadline.min(Instant::now() + CONNECT_MAX),
    ) {
        // The write is not sent yet.
        Err(ConnectionError::Lost { address, reason }) => {
            Err(ConnectionError::Unreachable { address, reason })
        }
        reply => {
            let is_denial =
                |it: &Reply| matches!(it, Reply::Error { message, .. } if message == USER_CHANGED);
            Ok(Some(reply?).filter(is_denial))
        }
    }
}

/// The state of one thread.
pub struct LinkClient {
    tls: Option<Tls>,
    latest_leader: LatestLeader,
    /// The connection to the leader.
    link: Link,
    /// The group's term and the secrets of the last request. A change closes the connection.
    term: u64,
    secrets: Vec<String>,
    connect_max: Duration,
    backoff: Duration,
}

impl LinkClient {
    /// Creates a client without a connection.
    pub fn new(tls: Option<Tls>, latest_leader: LatestLeader) -> LinkClient {
        let (link, term, secrets, backoff) = Default::default();
        LinkClient { tls, latest_leader, link, term, secrets, connect_max: CONNECT_MAX, backoff }
    }

    /// Tries each member at most once, the leader first, and follows their redirects.
    ///
    /// # Errors
    /// No member has replied as the leader.
    pub fn deliver(&mut self, request: &LinkRequest) -> Result<Reply, Undelivered> {
        if (self.term, &self.secrets) != (request.group.term, &request.secrets) {
            self.term = request.group.term;
            self.secrets = request.secrets.clone();
            self.link.close();
        }
        let (start, result) = (Instant::now(), self.try_members(request));
        // A refusal also closes the connection.
        if self.link.address().is_some() {
            self.connect_max = CONNECT_MAX;
            self.backoff = Duration::ZERO;
            return result;
        }
        if start.elapsed() >= self.connect_max {
            self.connect_max = SLOW_CONNECT_MAX.min(2 * self.connect_max);
        }
        thread::park_timeout(jittered(self.backoff));
        self.backoff = BACKOFF_MIN.max(2 * self.backoff).min(request.backoff_max);
        result
    }

    fn try_members(&mut self, request: &LinkRequest) -> Result<Reply, Undelivered> {
        let mut members: Vec<_> = request.group.members.iter().collect();
        members.sort_by_key(|it| (it.id != request.group.leader, !it.is_reachable, !it.is_voter));
        self.link.probe(TRUSTED_IDLE_MAX, Instant::now() + self.connect_max);
        let addresses = self.link.address().into_iter();
        let addresses = addresses.chain(members.iter().map(|member| &*member.client));
        let mut addresses: VecDeque<String> = addresses.map(str::to_owned).collect();
        // A redirect may name a leader that the map does not have yet.
        let tries_max = 2 * addresses.len();
        let (mut tried, mut cause, mut denial) = (Vec::new(), None, None);
        while let Some(address) = addresses.pop_front().filter(|_| tried.len() < tries_max) {
            if tried.contains(&address) || Instant::now() >= request.deadline {
                continue;
            }
            match self.send(&address, request) {
                Ok(Reply::NotLeader { leader }) => addresses.push_front(leader),
                Ok(Reply::Error { code: ErrorCode::NoLeader, .. }) => {}
                // The member may be one that lags.
                Ok(Reply::Error { code, message }) if message == USER_CHANGED => {
                    denial = Some(Reply::Error { code, message });
                }
                Ok(reply) => return Ok(reply),
                Err(error) if error.outcome_is_open() => {
                    return Err(Undelivered { cause: error.to_string(), is_in_doubt: true });
                }
                Err(error) => cause = cause.or_else(|| Some(error.to_string())),
            }
            tried.push(address);
        }
        let cause = cause.unwrap_or_else(|| "no leader is known".to_owned());
        denial.ok_or(Undelivered { cause, is_in_doubt: false })
    }

    /// Sends the write, and waits for its reply. Keeps the connection if it is to the leader.
    fn send(&mut self, address: &str, request: &LinkRequest) -> Result<Reply, ConnectionError> {
        let open = || loop {
            if let Some(_attempt) = Attempt::begin() {
                let connect_by = request.deadline.min(Instant::now() + self.connect_max);
                break log_in(address, self.tls.as_ref(), &request.secrets, connect_by);
            }
            thread::park_timeout(jittered(TURN_INTERVAL));
        };
        let reply = self.link.call(address, open, |connection| {
            if let Some(denial) = delegate(connection, request)? {
                return Ok(denial);
            }
            let write = Request::Write(Command::new(Op::Call(Call::trusted(&request.call))));
            connection.call_cancellable(RequestHead::default(), &write, request.deadline, || {
                self.latest_leader.is_replaced(address, request)
            })
        })?;
        if !matches!(reply, Reply::Value { .. }) && !is_unread(&reply) {
            self.link.close();
        }
        Ok(reply)
    }
}
