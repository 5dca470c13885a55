//! The thread of a [link](super::links): sends one write at a time to the leader of a group.
//!
//! A write goes to another member only if the previous one has certainly not applied it. So it is
//! applied at most once, and needs no session.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{GROUP_USER, Group};
use kvorum_protocol::{Command, ErrorCode, Op, Request};

use crate::client::{Connection, ConnectionError, Login, Options, Reason, Reply, Tls};

/// The time for a connection and its authentication, after which the next member is tried.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// A connection that was idle for this long is tested first, because a write on a broken one has an
/// unknown outcome.
const TRUSTED_IDLE_MAX: Duration = Duration::from_secs(1);

/// The interval at which a thread that waits for a reply checks whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A write for another group.
pub struct LinkRequest {
    /// The encoded [`Call`].
    pub call: Vec<u8>,
    /// The recipient, as the map describes it.
    pub group: Group,
    /// The password of [`GROUP_USER`].
    pub secret: String,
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

    fn lock(&self) -> MutexGuard<'_, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn leader_of(group: &Group) -> &str {
    group.leader().map_or("", |leader| &leader.client)
}

/// The state of one thread.
pub struct LinkClient {
    tls: Option<Tls>,
    latest_leader: LatestLeader,
    /// The connection of the last reply, the group's term in the map then, and the time.
    kept: Option<(Connection, u64, Instant)>,
}

impl LinkClient {
    /// Creates a client without a connection.
    pub fn new(tls: Option<Tls>, latest_leader: LatestLeader) -> LinkClient {
        LinkClient { tls, latest_leader, kept: None }
    }

    /// Tries each member at most once, the leader first, and follows their redirects.
    ///
    /// # Errors
    /// No member has replied as the leader.
    pub fn deliver(&mut self, request: &LinkRequest) -> Result<Reply, Undelivered> {
        let mut members: Vec<_> = request.group.members.iter().collect();
        members.sort_by_key(|it| (it.id != request.group.leader, !it.is_reachable, !it.is_voter));
        let mut kept = self.take_connection(request.group.term);
        let addresses = kept.iter().map(Connection::address);
        let addresses = addresses.chain(members.iter().map(|member| &*member.client));
        let mut addresses: VecDeque<String> = addresses.map(str::to_owned).collect();
        // A redirect may name a leader that the map does not have yet.
        let tries_max = 2 * addresses.len();
        let (mut tried, mut cause) = (Vec::new(), None);
        while let Some(address) = addresses.pop_front().filter(|_| tried.len() < tries_max) {
            if tried.contains(&address) || Instant::now() >= request.deadline {
                continue;
            }
            let connection = kept.take().map_or_else(|| self.connect(&address, request), Ok);
            match connection.and_then(|connection| self.exchange(connection, request)) {
                Ok(Reply::NotLeader { leader }) => addresses.push_front(leader),
                Ok(Reply::Error { code: ErrorCode::NoLeader, .. }) => {}
                Ok(reply) => return Ok(reply),
                Err(error) if error.outcome_is_open() => {
                    return Err(Undelivered { cause: error.to_string(), is_in_doubt: true });
                }
                Err(error) => cause = cause.or_else(|| Some(error.to_string())),
            }
            tried.push(address);
        }
        let cause = cause.unwrap_or_else(|| "no leader is known".to_owned());
        Err(Undelivered { cause, is_in_doubt: false })
    }

    /// Returns the last connection, unless the group has had an election or it is broken.
    fn take_connection(&mut self, term: u64) -> Option<Connection> {
        let (mut connection, _, used_at) = self.kept.take().filter(|kept| kept.1 == term)?;
        if used_at.elapsed() > TRUSTED_IDLE_MAX {
            let deadline = Instant::now() + CONNECT_MAX;
            connection.call(RequestHead::default(), &Request::Ping, deadline).ok()?;
        }
        Some(connection)
    }

    fn connect(&self, address: &str, request: &LinkRequest) -> Result<Connection, ConnectionError> {
        let login = Some(Login::new(GROUP_USER, &*request.secret));
        let options = Options { tls: self.tls.clone(), login, ..Options::default() };
        Connection::open_with(address, &options, request.deadline.min(Instant::now() + CONNECT_MAX))
    }

    /// Sends the write, and waits for its reply. Keeps the connection if it is to the leader.
    fn exchange(
        &mut self,
        mut connection: Connection,
        request: &LinkRequest,
    ) -> Result<Reply, ConnectionError> {
        let write = Request::Write(Command::new(Op::Call(Call::trusted(&request.call))));
        let id = connection.send(RequestHead::default(), &write, request.deadline)?;
        let reply = loop {
            let check_at = request.deadline.min(Instant::now() + LEADER_CHECK_INTERVAL);
            match connection.receive_for(id, check_at) {
                Err(ConnectionError::Lost { reason: Reason::Deadline, address })
                    if check_at < request.deadline && !self.is_replaced(&address, request) => {}
                reply => break reply?,
            }
        };
        if matches!(reply, Reply::Value { .. }) {
            self.kept = Some((connection, request.group.term, Instant::now()));
        }
        Ok(reply)
    }

    /// Whether the map has named a new leader since the request was made, at another address.
    fn is_replaced(&self, address: &str, request: &LinkRequest) -> bool {
        let latest = self.latest_leader.lock();
        *latest != leader_of(&request.group) && *latest != address
    }
}
