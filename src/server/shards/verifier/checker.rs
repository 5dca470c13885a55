//! The check of one address. It logs in as a group, asks for the server's map, and holds the
//! connection, whose end shows that the process has ended.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use kvorum_client::{Failure, Login, Probe, Reason, Reply, Value};
use kvorum_core::shards::{Rejection, StatusExtension};
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{GROUP_USER, Map, Message as _, ROOT, Status};
use kvorum_protocol::{ErrorCode, LogIndex, Read, Request};
use mio::Waker;

use super::tasks::{HANDSHAKE_MAX, Task};
use crate::shards::pacing::{Attempt, TURN_INTERVAL, jittered};
use crate::shards::secret::{Credentials, parse_answer};

/// The interval between two pings, and the time for the reply. They find a host that has vanished
/// without closing anything.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_MAX: Duration = Duration::from_secs(3);

/// The delay before the next check of an address at which the member does not respond.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The duration of a check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// It follows the address.
    Follow,
    /// It follows one of the many addresses of a machine, and therefore pings less often.
    FollowForMachine,
    /// It ends with its first [final](Finding::is_final) finding.
    Once,
}

/// A member according to the map.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Expected {
    pub store: u64,
    pub cluster: u64,
    pub group: u32,
    pub address: String,
}

/// The report of a server in a sharded store.
pub(super) struct Sharded {
    pub cluster: u64,
    pub map: Map,
    pub users_version: LogIndex,
}

/// The result of a check.
pub(super) enum Finding {
    /// A server accepts the secret, and may be sharded.
    Answer(Option<Sharded>),
    /// The member denies the secret with this version, for good if there is a rejection.
    Denial(Option<Rejection>, u64),
    /// Another server responds.
    Foreign(String),
    /// Nothing listens.
    Down,
    /// There is no answer in time.
    Silent,
}

impl Finding {
    /// Whether another attempt would find the same, as long as the server does not change.
    pub(super) fn is_final(&self) -> bool {
        !matches!(self, Finding::Silent | Finding::Denial(None, _))
    }
}

/// The state of one task.
pub(super) struct Checker {
    pub expected: Expected,
    pub credentials: Weak<Mutex<Credentials>>,
    pub sender: Sender<(Expected, Finding)>,
    pub waker: Arc<Waker>,
    pub mode: Mode,
}

impl Checker {
    fn credentials(&self) -> Option<Credentials> {
        Some(self.credentials.upgrade()?.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(super) async fn run(self, task: Task<'_>) {
        let (mut delay, mut was_down) = (Duration::ZERO, false);
        while let Some(credentials) = self.credentials() {
            let Some(attempt) = Attempt::begin() else {
                task.sleep_until(Instant::now() + TURN_INTERVAL).await;
                continue;
            };
            let (finding, connection) = match self.check(&task, &credentials).await {
                Ok((map, connection)) => (Finding::Answer(map), Some(connection)),
                Err(finding) => (finding, None),
            };
            drop(attempt);
            delay = match finding {
                // Each failed login is an entry in the member's ACL LOG. Any other server may
                // restart as an empty node, which must be found before it opens its cluster port.
                Finding::Denial(..) => 2 * delay,
                _ if self.is_frequent() => Duration::ZERO,
                Finding::Answer(_) => Duration::ZERO,
                Finding::Down => delay + delay / 32,
                Finding::Foreign(_) | Finding::Silent => 2 * delay,
            }
            .clamp(RETRY_INTERVAL, PING_INTERVAL);
            let retry_at = Instant::now() + jittered(delay);
            let (is_down, is_final) = (matches!(finding, Finding::Down), finding.is_final());
            let is_repeated = std::mem::replace(&mut was_down, is_down) && is_down;
            if !is_repeated && self.credentials.strong_count() > 0 {
                // The reactor is gone when the process exits.
                let _ = self.sender.send((self.expected.clone(), finding));
                let _ = self.waker.wake();
            }
            if self.mode == Mode::Once && is_final {
                return;
            }
            if let Some(connection) = connection {
                self.hold(&task, connection).await;
            }
            task.sleep_until(retry_at).await;
        }
    }

    async fn check(
        &self,
        task: &Task<'_>,
        credentials: &Credentials,
    ) -> Result<(Option<Sharded>, Probe<'_>), Finding> {
        let mut connection = self.log_in(task, credentials).await?;
        let deadline = Instant::now() + HANDSHAKE_MAX;
        let mut call = Vec::new();
        Call::encode(0, [&b"SHARD"[..], b"STATUS"].into_iter(), &mut call);
        let request = Request::Read(Read::Call(Call::trusted(&call)));
        let reply = ask(task, &mut connection, &request, deadline).await;
        let Reply::Value { value, .. } = reply.map_err(|it| self.finding_of(&it.into()))? else {
            return Err(Finding::Silent);
        };
        let sharded = Value::decode(&value).and_then(|reply| {
            let Status { group, map, .. } = Status::decode(reply.as_bytes()?).ok()?;
            let users_version =
                LogIndex(StatusExtension::decode(reply.as_bytes()?).ok()?.users_version);
            Some(Sharded { cluster: group.cluster, map: map?, users_version })
        });
        Ok((sharded, connection))
    }

    /// Connects with the first secret that the server accepts, or finds out why it accepts none.
    async fn log_in(
        &self,
        task: &Task<'_>,
        credentials: &Credentials,
    ) -> Result<Probe<'_>, Finding> {
        let open = |secret: &str| task.open(&self.expected.address, Login::new(GROUP_USER, secret));
        let mut denial = String::new();
        for secret in &credentials.secrets {
            let reason = match open(secret).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => Reason::from(failure),
            };
            denial_in(&reason).ok_or_else(|| self.finding_of(&reason))?.clone_into(&mut denial);
        }
        let answer = open(&credentials.query(self.expected.cluster)).await.err().map(Reason::from);
        Err(match answer.as_ref().and_then(denial_in).and_then(parse_answer) {
            Some(rejection) => Finding::Denial(rejection, credentials.version),
            None => Finding::Foreign(format!(
                "the server there does not have the store's secret ({denial}); check its --data"
            )),
        })
    }

    /// Whether the check never backs off. A machine that restarts as a single node has only the
    /// root's port.
    fn is_frequent(&self) -> bool {
        self.mode == Mode::Follow || self.expected.group == ROOT
    }

    /// Returns when the connection or the check has ended.
    async fn hold(&self, task: &Task<'_>, mut connection: Probe<'_>) {
        let pause =
            || if self.is_frequent() { PING_INTERVAL } else { jittered(10 * PING_INTERVAL) };
        while let Err(Failure::Silent) =
            task.until(Instant::now() + pause(), || connection.receive()).await
        {
            let deadline = Instant::now() + PING_MAX;
            if self.credentials.strong_count() == 0
                || ask(task, &mut connection, &Request::Ping, deadline).await.is_err()
            {
                return;
            }
        }
    }

    fn finding_of(&self, reason: &Reason) -> Finding {
        match reason {
            Reason::Io(_) | Reason::Closed => Finding::Down,
            Reason::Deadline => Finding::Silent,
            Reason::Refused(text) if text.starts_with(ErrorCode::Busy.word()) => Finding::Silent,
            Reason::Preface(_) | Reason::Frame(_) | Reason::Refused(_) => {
                Finding::Foreign(format!("{}: {reason}", self.expected.address))
            }
        }
    }
}

async fn ask(
    task: &Task<'_>,
    connection: &mut Probe<'_>,
    request: &Request<'_>,
    deadline: Instant,
) -> Result<Reply, Failure> {
    connection.send(request)?;
    task.until(deadline, || connection.receive()).await
}

/// Returns the message with which a server has refused a login.
pub fn denial_in(reason: &Reason) -> Option<&str> {
    let Reason::Refused(message) = reason else { return None };
    message.strip_prefix("DENIED ")
}
