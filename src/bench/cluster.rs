//! Tracks a cluster's leader and live servers, and replaces broken connections.
//!
//! One thread per server polls its STATUS, and another opens connections, so the engine's thread
//! never blocks on an unreachable server.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::greeting::Home;
use kvorum_client::{self as client, Link, Reply};
use kvorum_protocol::Request;
use kvorum_protocol::binary::RequestHead;

use super::connection::{Assignment, Connection};
use super::workload::Part;
use super::{BenchError, Protocol};

/// The interval between STATUS requests to a server.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

/// A server that does not reply within this time is considered down.
const WATCH_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a new connection may take.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the cluster may take to have a leader before the run.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that reports itself as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    /// Its number on the command line.
    pub(crate) server: usize,
    /// Its term.
    pub(crate) term: u64,
}

/// The latest status of all servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// By their number on the command line.
    servers: Vec<Server>,
}

/// The latest status of one server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Server {
    is_alive: bool,
    /// Its term, if it is the leader.
    leads_in: Option<u64>,
}

impl View {
    /// Returns the leader with the highest term, since a partitioned leader may be stale.
    pub(crate) fn leader(&self) -> Option<Leader> {
        let leaders = self.servers.iter().enumerate().filter(|(_, received)| received.is_alive);
        let leaders = leaders
            .filter_map(|(server, received)| Some(Leader { server, term: received.leads_in? }));
        // For a node with two addresses, prefer the one from the command line.
        leaders.rev().max_by_key(|leader| leader.term)
    }

    /// Whether the server answers.
    pub(crate) fn is_alive(&self, server: usize) -> bool {
        self.servers[server].is_alive
    }

    /// Returns the server that a connection should use, or `None` if none is available.
    pub(crate) fn target(&self, assignment: Assignment) -> Option<usize> {
        match assignment.part {
            Part::All | Part::Writes => self.leader().map(|leader| leader.server),
            Part::Reads => {
                let count = self.servers.len();
                let from_home =
                    (assignment.home..assignment.home + count).map(|number| number % count);
                from_home.into_iter().find(|&server| self.is_alive(server))
            }
        }
    }
}

/// The result of a connection attempt.
pub(crate) struct Opened {
    /// The index of the engine's connection to replace.
    pub(crate) index: usize,
    /// The index of the server.
    pub(crate) server: usize,
    pub(crate) connection: Result<Connection, BenchError>,
}

/// A handle to the threads that monitor a cluster. They exit when it is dropped.
#[derive(Debug)]
pub(crate) struct Cluster {
    addresses: Vec<SocketAddr>,
    view: Arc<Mutex<View>>,
    requests: Sender<(usize, usize)>,
    opened: Receiver<Opened>,
}

impl Cluster {
    /// Starts monitoring, and waits until there is a leader.
    ///
    /// # Errors
    /// [`BenchError::NoLeader`].
    pub(crate) fn watch(addresses: Vec<SocketAddr>, home: &Home) -> Result<Cluster, BenchError> {
        let view = View { servers: vec![Server::default(); addresses.len()] };
        let view = Arc::new(Mutex::new(view));
        for (server, address) in addresses.iter().enumerate() {
            let (view, address) = (Arc::downgrade(&view), address.to_string());
            let home = home.clone();
            thread::spawn(move || watch(&view, server, &address, &home));
        }
        let (requests, pending) = mpsc::channel();
        let (done, opened) = mpsc::channel();
        let (to_open, home) = (addresses.clone(), home.clone());
        thread::spawn(move || open_on_request(&to_open, &home, &pending, &done));
        let cluster = Cluster { addresses, view, requests, opened };
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while cluster.view().leader().is_none() {
            if Instant::now() >= deadline {
                return Err(BenchError::NoLeader);
            }
            // The view is not updated more often than this.
            pause();
        }
        Ok(cluster)
    }

    /// Returns a copy of the current view.
    pub(crate) fn view(&self) -> View {
        lock(&self.view).clone()
    }

    /// Where all servers listen.
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Where a server listens.
    pub(crate) fn address(&self, server: usize) -> SocketAddr {
        self.addresses[server]
    }

    /// Requests a new connection, which [`opened`](Cluster::opened) later returns.
    pub(crate) fn request_connection(&self, index: usize, server: usize) {
        self.requests.send((index, server)).expect("the thread runs until this is dropped");
    }

    /// The next connection that is ready, or has failed.
    pub(crate) fn opened(&self) -> Option<Opened> {
        self.opened.try_recv().ok()
    }
}

fn open_on_request(
    addresses: &[SocketAddr],
    home: &Home,
    requests: &Receiver<(usize, usize)>,
    done: &Sender<Opened>,
) {
    for (index, server) in requests {
        let address = addresses[server];
        let connection = Connection::open(address, home, Protocol::Binary, OPEN_TIMEOUT);
        if done.send(Opened { index, server, connection }).is_err() {
            return;
        }
    }
}

/// Polls one server's status until the view is dropped.
fn watch(view: &Weak<Mutex<View>>, server: usize, address: &str, home: &Home) {
    let mut link = Link::default();
    loop {
        let received = status(&mut link, address, home);
        let Some(view) = view.upgrade() else { return };
        lock(&view).servers[server] = received;
        drop(view);
        pause();
    }
}

fn status(link: &mut Link, address: &str, home: &Home) -> Server {
    let deadline = Instant::now() + WATCH_TIMEOUT;
    let open = || client::Connection::open_at_home(address, home, deadline).map_err(drop);
    let server = link.call(address, open, |connection| {
        match connection.call(RequestHead::default(), &Request::Status, deadline) {
            Ok(Reply::Status(line)) => Ok(Server { is_alive: true, leads_in: leads_in(&line) }),
            _ => Err(()),
        }
    });
    server.unwrap_or_default()
}

/// Returns the term from a STATUS line, if the node is the leader.
fn leads_in(status: &str) -> Option<u64> {
    let value = |name| {
        let pairs = status.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.into_iter().find_map(|(this, value)| (this == name).then_some(value))
    };
    if value("role") == Some("leader") { value("term")?.parse().ok() } else { None }
}

/// Locks the view, ignoring poisoning: a panic cannot leave it inconsistent.
fn lock(view: &Mutex<View>) -> MutexGuard<'_, View> {
    view.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits before a server is asked again, because it does not announce a new leader.
pub(crate) fn pause() {
    thread::sleep(WATCH_INTERVAL);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(servers: &[(bool, Option<u64>)]) -> View {
        let server = |&(is_alive, leads_in)| Server { is_alive, leads_in };
        View { servers: servers.iter().map(server).collect() }
    }

    #[test]
    fn the_leader_is_the_live_one_with_the_highest_term() {
        assert_eq!(leads_in("id=1 role=leader term=5 leader=1"), Some(5));
        assert_eq!(leads_in("id=1 role=follower term=5 leader=2"), None);
        let leader = |servers: &[_]| view(servers).leader();
        let latest = Leader { server: 2, term: 7 };
        assert_eq!(leader(&[(true, Some(5)), (true, None), (true, Some(7))]), Some(latest));
        assert_eq!(leader(&[(false, Some(7)), (true, None)]), None);
    }

    #[test]
    fn reads_stay_at_their_server_and_writes_go_to_the_leader() {
        let view = view(&[(true, Some(5)), (false, None), (true, None)]);
        let target = |part, home| view.target(Assignment { part, home });
        assert_eq!((target(Part::Reads, 2), target(Part::Reads, 1)), (Some(2), Some(2)));
        assert_eq!((target(Part::Writes, 2), target(Part::All, 1)), (Some(0), Some(0)));
        let nobody = View { servers: vec![Server::default(); 2] };
        assert_eq!(nobody.target(Assignment { part: Part::Reads, home: 0 }), None);
    }
}
