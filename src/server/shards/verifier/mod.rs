//! Checks which server responds at the addresses of the other groups.
//!
//! One task for each address logs in as a group, asks for the server's map, and holds the
//! connection, whose end shows that the process has ended. The core learns which addresses it may
//! name, and what the other groups know about this one.
//!
//! A machine has members of many groups, so the number of checks between two machines is quadratic
//! in the groups. Its members therefore ping less often, at random times: each sends and receives
//! as many pings as in a store of two groups.

mod tasks;

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use kvorum_client::{Failure, Login, Probe, Reason, Reply, Tls, Value};
use kvorum_console::PublishedMap;
use kvorum_core::shards::{Rejection, StatusExtension, Trust};
use kvorum_core::{self as core, Node};
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{GROUP_USER, Group, Map, Message as _, ROOT, Status};
use kvorum_protocol::{ErrorCode, LogIndex, Read, Request};
use mio::Waker;

use super::delivery::CONNECT_MAX;
use super::secret::{Credentials, parse_answer};
use tasks::{Task, Tasks};

/// The interval between two pings. They find a host that has vanished without closing anything.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The delay before the next check of an address at which the member does not respond.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The longest time for which a node that has started holds requests back for the first answers.
const ASKING_MAX: Duration = Duration::from_millis(300);

/// That time for the only voter of a group, whose old copy no peer would reject.
const LONE_ASKING_MAX: Duration = Duration::from_secs(2);

/// The time in which a new voter may still be applying the entry with the store's secret.
const JOINING_MAX: Duration = Duration::from_secs(5);

/// A member according to the map.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Expected {
    store: u64,
    cluster: u64,
    group: u32,
    address: String,
}

/// The report of a server in a sharded store.
struct Sharded {
    cluster: u64,
    map: Map,
    users_version: LogIndex,
}

/// The result of a check.
enum Finding {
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

/// The reactor's side of a task, which ends once this is dropped.
struct Check {
    credentials: Arc<Mutex<Credentials>>,
    has_answered: bool,
    /// Whether any finding was not silence. Until then, the core trusts the address by default.
    is_conclusive: bool,
    /// Until this time, the member may lack the secret without a warning, because it is joining.
    joins_until: core::Instant,
    /// Whether the last message about the address was a warning.
    has_warned: bool,
}

/// The checks of all members of the other groups.
pub struct Verifier {
    checks: HashMap<Expected, Check>,
    /// Started with the first check.
    tasks: Option<Tasks>,
    tls: Option<Tls>,
    waker: Arc<Waker>,
    sender: Sender<(Expected, Finding)>,
    findings: Receiver<(Expected, Finding)>,
    /// The end of the wait for the first answers; `None` before it begins.
    asking_until: Option<core::Instant>,
    published: Option<PublishedMap>,
    /// The mean interval between two pings, in units of [`PING_INTERVAL`].
    spacing: Arc<AtomicU32>,
}

impl Verifier {
    /// Creates an empty table. `waker` interrupts the reactor's poll when there are findings.
    pub fn new(tls: Option<Tls>, waker: Arc<Waker>, published: Option<PublishedMap>) -> Verifier {
        let (sender, findings) = channel();
        let (checks, tasks, asking_until, spacing) = (HashMap::new(), None, None, Arc::default());
        Verifier { checks, tasks, tls, waker, sender, findings, asking_until, published, spacing }
    }

    /// Returns when [`receive`](Verifier::receive) has work without an event.
    pub fn deadline(&self) -> core::Instant {
        self.asking_until.unwrap_or(core::Instant::NEVER)
    }

    /// Starts and ends the checks as the record requires. A machine's member `shares_hosts`.
    pub fn follow(&mut self, now: core::Instant, node: &mut Node, shares_hosts: bool) {
        let Some((credentials, record)) = Credentials::of(node).zip(node.store().slots.record())
        else {
            return;
        };
        let map = &record.map;
        let others = map.groups.iter().filter(|group| group.number != map.own);
        let spacing = if shares_hosts { others.clone().count().max(1) } else { 1 };
        self.spacing.store(spacing.try_into().expect("groups are few"), Relaxed);
        let members = others.flat_map(|it| it.members.iter().map(move |member| (it, member)));
        let mut former = std::mem::take(&mut self.checks);
        for (group, member) in members {
            let (store, cluster, address) = (map.store, group.cluster, member.client.clone());
            let expected = Expected { store, cluster, group: group.number, address };
            let Some(mut check) =
                former.remove(&expected).or_else(|| self.start(&expected, &credentials))
            else {
                continue;
            };
            if member.is_voter {
                let end = if self.asking_until.is_some() { now.after(JOINING_MAX) } else { now };
                check.joins_until = check.joins_until.min(end);
            }
            let mut shared = check.credentials.lock().unwrap_or_else(PoisonError::into_inner);
            shared.clone_from(&credentials);
            drop(shared);
            self.checks.insert(expected, check);
        }
        former.keys().for_each(|it| node.set_trust(it.group, &it.address, Trust::Member));
        self.publish(node);
        if self.asking_until.is_none() {
            let is_lone = node.raft().election().is_lone_voter();
            self.asking_until = Some(now.after(if is_lone { LONE_ASKING_MAX } else { ASKING_MAX }));
            node.set_asking(!self.checks.is_empty());
        }
    }

    #[cold]
    fn publish(&self, node: &Node) {
        let Some(published) = &self.published else { return };
        let Some(mut map) = node.store().slots.record().map(|it| it.map.clone()) else { return };
        for Group { number, cluster, members, .. } in &mut map.groups {
            let (store, cluster, group) = (map.store, *cluster, *number);
            members.retain(|member| {
                let expected = Expected { store, cluster, group, address: member.client.clone() };
                self.checks.get(&expected).is_some_and(|check| check.is_conclusive)
                    && node.trust(group, &member.client) == Trust::Member
            });
        }
        published.set(map);
    }

    fn tasks(&mut self) -> io::Result<&Tasks> {
        let tasks = self.tasks.take().map_or_else(|| Tasks::start(self.tls.clone()), Ok)?;
        Ok(self.tasks.insert(tasks))
    }

    fn start(&mut self, expected: &Expected, credentials: &Credentials) -> Option<Check> {
        let credentials = Arc::new(Mutex::new(credentials.clone()));
        let checker = Checker {
            expected: expected.clone(),
            credentials: Arc::downgrade(&credentials),
            sender: self.sender.clone(),
            waker: Arc::clone(&self.waker),
            spacing: Arc::clone(&self.spacing),
        };
        self.tasks()
            .and_then(|tasks| tasks.add(checker))
            .inspect_err(|error| log::error!("cannot check {}: {error}", expected.address))
            .ok()?;
        Some(Check {
            credentials,
            has_answered: false,
            is_conclusive: false,
            joins_until: core::Instant::NEVER,
            has_warned: false,
        })
    }

    /// Passes the findings to the core.
    #[inline]
    pub fn receive(&mut self, now: core::Instant, node: &mut Node) {
        while let Ok((expected, finding)) = self.findings.try_recv() {
            let Some(check) = self.checks.get_mut(&expected) else { continue };
            check.has_answered = true;
            check.is_conclusive |= !matches!(finding, Finding::Silent);
            note(node, &expected, finding, check, now);
            self.publish(node);
        }
        let Some(until) = self.asking_until.filter(|it| *it != core::Instant::NEVER) else {
            return;
        };
        if until <= now || self.checks.values().all(|check| check.has_answered) {
            self.asking_until = Some(core::Instant::NEVER);
            node.set_asking(false);
        }
    }
}

#[cold]
fn note(
    node: &mut Node,
    Expected { store, group, address, .. }: &Expected,
    finding: Finding,
    check: &mut Check,
    now: core::Instant,
) {
    let is_excused = now < check.joins_until && !matches!(finding, Finding::Answer(_));
    let before = node.trust(*group, address);
    let mut cause = "another group responds there; check its --data".to_owned();
    let trust = match finding {
        Finding::Answer(found) => {
            let trust = node.answers().witness(
                *group,
                address,
                found.as_ref().map(|it| (it.cluster, &it.map)),
            );
            if let Some(member) = found.filter(|_| trust == Trust::Member) {
                node.answers().witness_users(member.users_version);
            }
            trust
        }
        Finding::Denial(rejection, version) => {
            rejection
                .into_iter()
                .for_each(|it| node.answers().note_rejection(address, it, (*store, version)));
            Trust::Member
        }
        Finding::Foreign(own) => {
            cause = own;
            Trust::Foreign
        }
        Finding::Down => Trust::Down,
        Finding::Silent => before,
    };
    match (check.has_warned, trust) {
        (true, Trust::Member) => log::info!("group {group} responds at {address} again"),
        (false, Trust::Foreign) if !is_excused => {
            log::warn!("no client is sent to {address}, an address of group {group}: {cause}");
        }
        _ => {}
    }
    check.has_warned = trust == Trust::Foreign && (check.has_warned || !is_excused);
    node.set_trust(*group, address, trust);
}

/// The state of one task.
struct Checker {
    expected: Expected,
    credentials: Weak<Mutex<Credentials>>,
    sender: Sender<(Expected, Finding)>,
    waker: Arc<Waker>,
    spacing: Arc<AtomicU32>,
}

impl Checker {
    fn credentials(&self) -> Option<Credentials> {
        Some(self.credentials.upgrade()?.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    async fn run(self, task: Task<'_>) {
        let (mut delay, mut was_down) = (Duration::ZERO, false);
        while let Some(credentials) = self.credentials() {
            let began = Instant::now();
            let (finding, connection) = match self.check(&task, &credentials).await {
                Ok((map, connection)) => (Finding::Answer(map), Some(connection)),
                Err(finding) => (finding, None),
            };
            let involves_root = [credentials.group, self.expected.group].contains(&ROOT);
            delay = match finding {
                // Each failed login is an entry in the member's ACL LOG. Any other server may
                // restart as an empty node, which must be found before it opens its cluster port.
                Finding::Denial(..) => 2 * delay,
                // Among a machine's many checks, those from and to the root are enough for that.
                Finding::Down if !involves_root && self.spacing.load(Relaxed) > 1 => {
                    delay + delay / 32
                }
                _ => Duration::ZERO,
            }
            .clamp(RETRY_INTERVAL, PING_INTERVAL);
            let is_down = matches!(finding, Finding::Down);
            if !(std::mem::replace(&mut was_down, is_down) && is_down) {
                // The reactor is gone when the process exits.
                let _ = self.sender.send((self.expected.clone(), finding));
                let _ = self.waker.wake();
            }
            if let Some(connection) = connection {
                self.hold(&task, connection).await;
            }
            task.sleep_until(began + delay).await;
        }
    }

    async fn check(
        &self,
        task: &Task<'_>,
        credentials: &Credentials,
    ) -> Result<(Option<Sharded>, Probe<'_>), Finding> {
        let deadline = Instant::now() + CONNECT_MAX;
        let mut connection = self.log_in(task, credentials, deadline).await?;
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
        deadline: Instant,
    ) -> Result<Probe<'_>, Finding> {
        let open = |secret: &str| {
            task.open(&self.expected.address, Login::new(GROUP_USER, secret), deadline)
        };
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

    /// Returns when the connection or the check has ended.
    async fn hold(&self, task: &Task<'_>, mut connection: Probe<'_>) {
        let pause = || PING_INTERVAL * rand::random_range(1..2 * self.spacing.load(Relaxed));
        while let Err(Failure::Silent) =
            task.until(Instant::now() + pause(), || connection.receive()).await
        {
            let deadline = Instant::now() + CONNECT_MAX;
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
pub(super) fn denial_in(reason: &Reason) -> Option<&str> {
    let Reason::Refused(message) = reason else { return None };
    message.strip_prefix("DENIED ")
}
