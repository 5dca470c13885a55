//! Carries steps and user changes to other groups, and their replies back.
//!
//! A *link* is a thread with one connection to a group's client port. Each group has a link for
//! each [`Traffic`], so neither a dead group nor a large piece delays another write. A link starts
//! with its first write, and ends when it is idle.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use std::{io, thread};

use kvorum_client::{Reply, Tls};
use kvorum_core::{Instant, Lane, Node, Now, ReplyTo, StepRequest};
use kvorum_protocol::ErrorCode;
use kvorum_protocol::shards::{Map, ROOT, StepError};
use mio::Waker;

use super::delivery::{LatestLeader, LinkClient, LinkRequest, STACK_BYTES, Undelivered, is_unread};
use super::secret::Credentials;

/// The time that a write may take, including its wait in the queue. It exceeds the default quorum
/// timeout, so that the recipient's own error usually arrives first.
const DELIVERY_MAX: Duration = Duration::from_secs(10);

/// The longest pause between two attempts at a step, for each group of the store. All groups may be
/// waiting for the same one, so this bounds the rate of the handshakes there.
const BACKOFF_PER_GROUP: Duration = Duration::from_millis(40);

/// A link ends after this long without a write.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The interval at which idle links end. It is also the idle time of a working link for which
/// no client is waiting.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The kind of the writes on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Traffic {
    Steps(Lane),
    Users,
}

impl Traffic {
    fn noun(self) -> &'static str {
        match self {
            Traffic::Steps(Lane::Announce) => "the map",
            Traffic::Steps(Lane::Move) => "slots",
            Traffic::Steps(Lane::Publish) => "pub/sub messages",
            Traffic::Steps(Lane::Upkeep) => "the secret and the outcomes of moves",
            Traffic::Users => "user changes",
        }
    }
}

/// The receiving group and the traffic of a link.
type Route = (u32, Traffic);

/// The origin of a write, which gets its reply.
#[derive(Clone, Copy)]
enum Origin {
    /// The core's step with this id.
    Step(u64),
    Client(ReplyTo),
}

/// An encoded call, and the [user](LinkRequest::delegation) for whom it is relayed.
pub(super) type Write = (Vec<u8>, Option<String>);

type Delivered = Result<Reply, Undelivered>;

struct Link {
    requests: Sender<(Origin, LinkRequest)>,
    latest_leader: LatestLeader,
    in_flight: usize,
    used_at: Instant,
    /// When the last write failed, unless one has succeeded since.
    failed_at: Option<Instant>,
    /// Whether the group has had no subscriber for the last messages.
    is_paused: bool,
}

/// All links of this node.
pub struct Links {
    links: HashMap<Route, Link>,
    tls: Option<Tls>,
    reporter: Reporter,
    results: Receiver<(Route, Origin, Delivered)>,
    /// When to end idle links next.
    sweep_at: Instant,
}

/// Passes results to the reactor.
#[derive(Clone)]
struct Reporter {
    results: Sender<(Route, Origin, Delivered)>,
    waker: Arc<Waker>,
}

impl Reporter {
    fn report(&self, route: Route, origin: Origin, result: Delivered) {
        // The reactor is gone when the process exits.
        let _ = self.results.send((route, origin, result));
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the reactor: {error}");
        }
    }
}

impl Links {
    /// Creates an empty table. `waker` interrupts the reactor's poll when there are results.
    pub fn new(tls: Option<Tls>, waker: Arc<Waker>) -> Links {
        let (sender, results) = channel();
        let reporter = Reporter { results: sender, waker };
        Links { links: HashMap::new(), tls, reporter, results, sweep_at: Instant::NEVER }
    }

    /// Returns when [`receive`](Links::receive) has work without an event.
    pub fn deadline(&self) -> Instant {
        self.sweep_at
    }

    /// Sends a step of the core.
    pub fn send_step(&mut self, now: Instant, node: &Node, step: StepRequest) {
        let route = (step.group, Traffic::Steps(step.lane));
        self.send(now, node, route, Origin::Step(step.id), (step.call, None));
    }

    /// Sends a client's user change to the root.
    pub fn send_user_change(&mut self, now: Instant, node: &Node, to: ReplyTo, write: Write) {
        self.send(now, node, (ROOT, Traffic::Users), Origin::Client(to), write);
    }

    /// Queues a write. Its result is always reported, and never before this function returns.
    fn send(&mut self, now: Instant, node: &Node, route: Route, origin: Origin, write: Write) {
        if let Err(cause) = self.try_send(now, node, route, origin, write) {
            self.reporter.report(route, origin, Err(Undelivered { cause, is_in_doubt: false }));
        }
    }

    fn try_send(
        &mut self,
        now: Instant,
        node: &Node,
        route: Route,
        origin: Origin,
        (call, delegation): Write,
    ) -> Result<(), String> {
        let record = node.store().slots.record().zip(Credentials::of(node));
        let (record, credentials) = record.ok_or("this node is loading a snapshot")?;
        let group = record.map.group(route.0).ok_or("the map does not have this group")?.clone();
        let link = match self.links.entry(route) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let link = start(route, self.tls.clone(), self.reporter.clone());
                entry.insert(link.map_err(|error| format!("cannot start a thread: {error}"))?)
            }
        };
        link.in_flight += 1;
        link.used_at = now;
        link.latest_leader.set(&group);
        self.sweep_at = self.sweep_at.min(now.after(SWEEP_INTERVAL));
        let deadline = std::time::Instant::now() + DELIVERY_MAX;
        // A user change is not repeated, and its client is waiting.
        let groups = if route.1 == Traffic::Users { 0 } else { record.map.groups.len() };
        let backoff_max = BACKOFF_PER_GROUP * groups.try_into().expect("groups are few");
        let secrets = credentials.secrets;
        let request = LinkRequest { call, delegation, group, secrets, backoff_max, deadline };
        link.requests.send((origin, request)).expect("the thread runs until its link is dropped");
        Ok(())
    }

    /// Passes the leaders of a changed map to the links that wait for a reply.
    pub fn note_map(&self, map: &Map) {
        for ((number, _), link) in self.links.iter().filter(|(_, link)| link.in_flight > 0) {
            map.group(*number).into_iter().for_each(|group| link.latest_leader.set(group));
        }
    }

    /// Whether an announcement to a group has failed since a time, and none has succeeded.
    pub(super) fn is_unreachable(&self, group: u32, since: Instant) -> bool {
        let link = self.links.get(&(group, Traffic::Steps(Lane::Announce)));
        link.is_some_and(|link| link.failed_at.is_some_and(|at| at >= since))
    }

    /// Passes the results of steps to the core, and returns those of user changes.
    pub fn receive(&mut self, now: &Now, node: &mut Node) -> Vec<(ReplyTo, Delivered)> {
        let mut user_changes = Vec::new();
        while let Ok((route, origin, result)) = self.results.try_recv() {
            match origin {
                Origin::Step(id) => {
                    let is_unread = result.as_ref().is_ok_and(is_unread);
                    let result = step_result(result);
                    let cause = result.as_ref().err().map(StepError::cause).filter(|_| !is_unread);
                    self.links.entry(route).and_modify(|it| it.is_paused = is_unread);
                    self.note_result(now.monotonic, route, cause);
                    node.step_replied(now, id, result);
                }
                Origin::Client(to) => {
                    let cause = result.as_ref().err().map(|undelivered| &*undelivered.cause);
                    self.note_result(now.monotonic, route, cause);
                    user_changes.push((to, result));
                }
            }
        }
        if now.monotonic >= self.sweep_at {
            let now = now.monotonic;
            self.links.retain(|(_, traffic), link| {
                let is_rare = link.is_paused
                    || matches!(
                        traffic,
                        Traffic::Steps(Lane::Announce | Lane::Upkeep | Lane::Move)
                    );
                let is_done = is_rare && link.failed_at.is_none();
                let idle_max = if is_done { SWEEP_INTERVAL } else { IDLE_MAX };
                link.in_flight > 0 || now.since(link.used_at) < idle_max
            });
            self.sweep_at =
                if self.links.is_empty() { Instant::NEVER } else { now.after(SWEEP_INTERVAL) };
        }
        user_changes
    }

    /// Logs the first failure of a series, and its end.
    fn note_result(&mut self, now: Instant, route: Route, failure: Option<&str>) {
        let Some(link) = self.links.get_mut(&route) else { return };
        link.in_flight = link.in_flight.saturating_sub(1);
        let (group, noun) = (route.0, route.1.noun());
        match (std::mem::replace(&mut link.failed_at, failure.map(|_| now)), failure) {
            (None, Some(cause)) => log::warn!("cannot send {noun} to group {group}: {cause:?}"),
            (Some(_), None) => log::info!("group {group} receives {noun} again"),
            _ => {}
        }
    }
}

fn start(route: Route, tls: Option<Tls>, reporter: Reporter) -> io::Result<Link> {
    let (requests, queue) = channel::<(Origin, LinkRequest)>();
    let latest_leader = LatestLeader::default();
    let mut client = LinkClient::new(tls, latest_leader.clone());
    let run = move || {
        for (origin, request) in queue {
            reporter.report(route, origin, client.deliver(&request));
        }
    };
    thread::Builder::new().name("kvorum-link".into()).stack_size(STACK_BYTES).spawn(run)?;
    let (in_flight, used_at, failed_at, is_paused) = Default::default();
    Ok(Link { requests, latest_leader, in_flight, used_at, failed_at, is_paused })
}

/// Classifies the result of a step for the core.
fn step_result(result: Delivered) -> Result<(), StepError> {
    match result.map_err(|undelivered| StepError::Retry(undelivered.cause))? {
        Reply::Value { value, .. } => match value.strip_prefix(b"-") {
            Some(error) => Err(StepError::parse(String::from_utf8_lossy(error).trim_end())),
            None => Ok(()),
        },
        Reply::Error { code, message } => Err(match code {
            ErrorCode::BadRequest | ErrorCode::TooLarge | ErrorCode::MemoryLimit => {
                StepError::parse(&message)
            }
            _ => StepError::Retry(message),
        }),
        _ => Err(StepError::Retry("the reply is not that of a step".into())),
    }
}
