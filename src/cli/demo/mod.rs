//! `kvorum demo`: runs three local nodes and reports cluster events live. With `--shards`, they
//! are machines with several groups, and the demo begins with a [`tour`].
//!
//! The nodes are separate processes, so killing one is a real crash. They exit with the demo,
//! however it ends; see [`node`].

mod node;
mod story;
mod tour;

use std::io;
use std::iter::repeat;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{Connection, ConnectionError, Reason, Reply};
use kvorum_machine::polling::pause;
use kvorum_machine::replies::pairs;
use kvorum_protocol::Request;
use kvorum_protocol::binary::RequestHead;
use rustix::process::Signal;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Error;
use crate::output::Listing;
use node::{Node, TemporaryDirectory, how};
use story::{Seen, Story};

pub(super) use node::{NodeFlags, run as run_node};

/// The number of nodes.
const NODES: u16 = 3;

/// The most groups.
const GROUPS_MAX: i64 = 8;

/// The delay before a dead node restarts, long enough to watch the failover.
const RESTART_AFTER: Duration = Duration::from_secs(5);

/// How long the nodes may take to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the introduction waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(super) struct DemoFlags {
    /// Client port of the first node; the others use the next two ports. Each node's peer port is
    /// 1000 higher, and its HTTP port 2000 higher [default: 6381, or any free ports]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(node::PORT_MAX)))]
    port: Option<u16>,
    /// Run a sharded store with this many groups on three machines. Each machine has one client
    /// port for each group, and its cluster ports are 3000 higher
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(2..=GROUPS_MAX))]
    shards: Option<u16>,
}

/// An event for the main thread.
enum Event {
    /// The status of a group's member changed; `None` if it stopped answering.
    Status { group: u16, id: u16, seen: Option<Seen> },
    /// [`SIGCHLD`], or one that ends the demo: [`SIGHUP`] when its terminal closes.
    Signal(i32),
    /// A line of the tour.
    Line(String),
    /// The tour asks to kill the leader of this group, and waits until the sender is dropped.
    KillLeader(u16, Sender<()>),
    /// The tour has ended.
    Toured(Result<(), Error>),
}

struct Demo {
    nodes: Vec<Node>,
    /// One for each group.
    stories: Vec<Story>,
    /// The tour's request to kill a leader, while that group has none.
    victim: Option<(u16, Sender<()>)>,
    /// The tour's request while the killed leader has not exited.
    dying: Option<Sender<()>>,
    start: Instant,
    /// Event lines held back until the introduction is printed.
    pending: Option<String>,
    /// The time and the node's position of each pending restart.
    restarts: Vec<(Instant, usize)>,
    events: Receiver<Event>,
}

pub(super) fn run(flags: &DemoFlags) -> Result<(), Error> {
    let parent = std::env::temp_dir();
    let directory = TemporaryDirectory::new().map_err(|error| {
        let problem = format!("cannot create a directory in {}: {error}", parent.display());
        Error::Command(format!("{problem}; set TMPDIR to a writable one").into())
    })?;
    let (sender, events) = channel();
    forward_signals(sender.clone()).map_err(Error::system("install the signal handlers"))?;
    let groups = flags.shards.unwrap_or(1);
    let nodes = node::nodes(groups, flags.port, directory.path())?;
    let stories = (0..groups).map(|_| Story::new(usize::from(NODES))).collect();
    let start = Instant::now();
    let (pending, restarts) = ((groups == 1).then(String::new), Vec::new());
    let mut demo =
        Demo { nodes, stories, victim: None, dying: None, start, pending, restarts, events };
    let result = demo.run(&sender);
    demo.stop();
    result
}

fn forward_signals(events: Sender<Event>) -> io::Result<()> {
    let mut signals = Signals::new([SIGCHLD, SIGHUP, SIGINT, SIGTERM])?;
    thread::spawn(move || {
        for signal in signals.forever() {
            if events.send(Event::Signal(signal)).is_err() {
                return;
            }
        }
    });
    Ok(())
}

fn program_name() -> String {
    std::env::args().next().unwrap_or_else(|| "kvorum".to_owned())
}

impl Demo {
    fn run(&mut self, sender: &Sender<Event>) -> Result<(), Error> {
        for at in 0..self.nodes.len() {
            self.start_node(at)?;
        }
        for group in self.groups() {
            self.nodes.iter().for_each(|node| watch(group, node, sender.clone()));
        }
        if self.stories.len() > 1 {
            tour::start(self.groups().map(|group| self.servers(group)).collect(), sender.clone());
        }
        loop {
            self.kill_victim()?;
            match self.next_event() {
                Some(Event::Status { group, id, seen }) => {
                    let now = self.start.elapsed();
                    let lines = self.story(group).on_status(now, id, seen);
                    lines.iter().try_for_each(|line| self.print_about(group, line))?;
                    if self.story(group).leader().is_some() {
                        self.introduce()?;
                    }
                }
                Some(Event::Line(line)) => self.print_event(&line)?,
                Some(Event::KillLeader(group, waiting)) => self.victim = Some((group, waiting)),
                Some(Event::Toured(result)) => {
                    result?;
                    self.introduce_store()?;
                }
                Some(Event::Signal(SIGCHLD)) => self.reap()?,
                Some(Event::Signal(_)) => return Ok(()),
                None if self.pending.is_some() => self.introduce()?,
                None => self.restart()?,
            }
        }
    }

    /// Waits for an event. Returns `None` when a timer fires: first for the introduction, later for
    /// a restart.
    fn next_event(&self) -> Option<Event> {
        let at = match &self.pending {
            Some(_) => Some(self.start + LEADER_TIMEOUT),
            None => self.restarts.first().map(|(at, _)| *at),
        };
        let Some(at) = at else {
            return Some(self.events.recv().expect("the signal thread never exits"));
        };
        match self.events.recv_timeout(at.saturating_duration_since(Instant::now())) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => unreachable!("the signal thread never exits"),
        }
    }

    fn story(&mut self, group: u16) -> &mut Story {
        &mut self.stories[usize::from(group) - 1]
    }

    fn groups(&self) -> impl Iterator<Item = u16> + use<> {
        (1..).take(self.stories.len())
    }

    /// Returns the client addresses of a group, separated by commas.
    fn servers(&self, group: u16) -> String {
        self.nodes.iter().map(|node| node.client(group)).collect::<Vec<_>>().join(",")
    }

    fn start_node(&mut self, at: usize) -> Result<u32, Error> {
        let members: Vec<String> = self.nodes.iter().map(Node::member).collect();
        let id = self.nodes[at].id;
        let pid =
            self.nodes[at].start(&members).map_err(Error::system(format!("start node {id}")))?;
        self.stories.iter_mut().for_each(|story| story.started(id, pid));
        Ok(pid)
    }

    /// Kills the leader that the tour has asked for, once there is one.
    fn kill_victim(&mut self) -> Result<(), Error> {
        let Some((group, _)) = self.victim else { return Ok(()) };
        let leader = self.story(group).leader();
        let Some(node) = self.nodes.iter().find(|node| Some(node.id) == leader) else {
            return Ok(());
        };
        node.signal(Signal::KILL);
        self.dying = self.victim.take().map(|(_, waiting)| waiting);
        self.print_event(&format!("killing the leader of group {group}"))
    }

    /// Reports the nodes that have exited and schedules their restart.
    fn reap(&mut self) -> Result<(), Error> {
        for at in 0..self.nodes.len() {
            let exit = self.nodes[at].take_exit().map_err(Error::system("wait for a node"))?;
            let Some(status) = exit else { continue };
            let (now, id) = (self.start.elapsed(), self.nodes[at].id);
            if !self.story(1).has_answered(id) {
                return Err(Error::Demo { id, last_line: self.nodes[at].last_line() });
            }
            for group in self.groups() {
                let line = self.story(group).ended(now, id, &how(status), RESTART_AFTER);
                self.print_about(group, &line)?;
                if let Some(line) = self.story(group).majority() {
                    self.print_about(group, &line)?;
                }
            }
            self.restarts.push((Instant::now() + RESTART_AFTER, at));
            self.dying = None;
        }
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Error> {
        let (_, at) = self.restarts.remove(0);
        let pid = self.start_node(at)?;
        for group in self.groups() {
            self.print_about(group, &format!("node {} restarted (pid {pid})", self.nodes[at].id))?;
            self.story(group).majority();
        }
        Ok(())
    }

    fn print_about(&mut self, group: u16, line: &str) -> Result<(), Error> {
        match self.stories.len() {
            1 => self.print_event(line),
            _ => self.print_event(&format!("group {group}: {line}")),
        }
    }

    fn print_event(&mut self, line: &str) -> Result<(), Error> {
        let line = format!("[{:8.3} s] {line}\n", self.start.elapsed().as_secs_f64());
        if let Some(pending) = &mut self.pending {
            pending.push_str(&line);
            return Ok(());
        }
        let mut out = Listing::new();
        out.write_all(line.as_bytes())?;
        out.flush()
    }

    /// Prints the nodes and example commands, once. The examples use the leader, because a follower
    /// does not forward the writes of the text protocol.
    fn introduce(&mut self) -> Result<(), Error> {
        let Some(pending) = self.pending.take() else { return Ok(()) };
        let mut out = Listing::new();
        writeln!(out, "Started three nodes on this machine. Their data is deleted on exit.\n")?;
        for node in &self.nodes {
            writeln!(
                out,
                "  node {}  pid {}  clients {}  peers {}  log {}",
                node.id,
                node.pid().unwrap_or_default(),
                node.client(1),
                node.peer(),
                node.log.display()
            )?;
        }
        let leader = self.stories[0].leader();
        let address = self.nodes[usize::from(leader.unwrap_or(1)) - 1].client(1);
        let (host, port) = address.rsplit_once(':').expect("host:port");
        let leader_note =
            leader.map(|leader| format!(" (node {leader} is the leader)")).unwrap_or_default();
        let (servers, kvorum) = (self.servers(1), program_name());
        writeln!(out, "\nStatus page: http://{}/", self.nodes[0].page())?;
        write!(
            out,
            "\nConnect from another terminal{leader_note}:\n
  nc {host} {port}        then: SET greeting hello, GET greeting, WHO_IS_LEADER, STATUS, HELP
  redis-cli -p {port}        then: SET greeting hello, GET greeting, INFO replication

  export KVORUM_SERVERS={servers}
  {kvorum} set greeting hello
  {kvorum} get greeting
  {kvorum} status
  {kvorum} transfer

redis-cli and kvorum can read and write through any node. With nc, write to the
leader: a follower replies with the leader's address.

Kill the leader (its pid is below): another node is elected, and no acknowledged
write is lost. Press Ctrl-C to stop the demo.\n\n{pending}"
        )?;
        out.flush()
    }

    /// Prints the nodes of a sharded store and example commands.
    fn introduce_store(&self) -> Result<(), Error> {
        let mut out = Listing::new();
        writeln!(out, "\nThe store keeps running. Its data is deleted on exit.\n")?;
        for (group, node) in self.groups().flat_map(|group| repeat(group).zip(&self.nodes)) {
            let pid = node.pid().map_or("-".to_owned(), |pid| pid.to_string());
            let (id, client, log) = (node.id, node.client(group), node.log.display());
            writeln!(out, "  group {group}  node {id}  pid {pid}  clients {client}  log {log}")?;
        }
        let (page, port) = (self.nodes[0].page(), self.nodes[0].cluster_port());
        let (servers, kvorum) = (self.servers(1), program_name());
        writeln!(
            out,
            "\nStatus page: http://{page}/

Connect from another terminal:

  redis-cli -c -p {port}        then: SET greeting hello, CLUSTER SHARDS

  export KVORUM_SERVERS={servers}
  {kvorum} status
  {kvorum} machine list
  {kvorum} shard move 0-999 --to 2
  {kvorum} shard balance

Press Ctrl-C to stop the demo.\n"
        )?;
        out.flush()
    }

    /// Stops all nodes; those that do not stop are killed.
    fn stop(&mut self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        self.nodes.iter().for_each(|node| node.signal(Signal::TERM));
        // Each exit arrives as a SIGCHLD event.
        while self.any_is_left() {
            let left = deadline.saturating_duration_since(Instant::now());
            if self.events.recv_timeout(left).is_err() {
                break;
            }
        }
        self.nodes.iter_mut().for_each(Node::kill);
    }

    /// Whether a node is still running. An error counts as false, because all are killed
    /// afterwards.
    fn any_is_left(&mut self) -> bool {
        let mut exits = self.nodes.iter_mut().map(Node::take_exit);
        exits.all(|exit| exit.is_ok()) && self.nodes.iter().any(|node| node.pid().is_some())
    }
}

/// A node that takes longer to answer is silent.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// Polls a group's member and sends its status changes, until the receiver is dropped.
fn watch(group: u16, node: &Node, events: Sender<Event>) {
    let (id, address) = (node.id, node.client(group));
    thread::spawn(move || {
        let mut connection = None;
        let mut reported = None;
        loop {
            match request_status(&mut connection, &address) {
                Ok(seen) => {
                    let event = Event::Status { group, id, seen: seen.clone() };
                    if seen != reported && events.send(event).is_err() {
                        return;
                    }
                    reported = seen;
                }
                Err(Gone) => reported = None,
            }
            pause();
        }
    });
}

/// The node is unreachable: it does not listen yet, or has exited, which SIGCHLD reports.
struct Gone;

/// Requests the status, reconnecting if necessary. Returns `None` on timeout.
fn request_status(
    connection: &mut Option<Connection>,
    address: &str,
) -> Result<Option<Seen>, Gone> {
    let deadline = Instant::now() + STATUS_TIMEOUT;
    let open = connection.take().map_or_else(|| Connection::open(address, deadline), Ok);
    let answer = open.and_then(|mut open| {
        let reply = open.call(RequestHead::default(), &Request::Status, deadline)?;
        *connection = Some(open);
        Ok(reply)
    });
    match answer {
        Ok(Reply::Status(line)) => Ok(seen(&line)),
        Err(error) if is_late(&error) => Ok(None),
        _ => Err(Gone),
    }
}

fn is_late(error: &ConnectionError) -> bool {
    use ConnectionError::{Lost, Unreachable};
    matches!(
        error,
        Unreachable { reason: Reason::Deadline, .. } | Lost { reason: Reason::Deadline, .. }
    )
}

fn seen(line: &str) -> Option<Seen> {
    let pairs = pairs(line);
    let value = |name| pairs.iter().find(|(this, _)| *this == name).map(|(_, value)| *value);
    Some(Seen {
        role: value("role")?.to_owned(),
        term: value("term")?.parse().ok()?,
        leader: value("leader")?.parse().ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_line_is_understood() {
        let line = "id=2 role=candidate term=7 leader=none commit=1";
        let expected = Seen { role: "candidate".into(), term: 7, leader: None };
        assert_eq!(seen(line), Some(expected));
        assert_eq!(seen("id=2"), None);
    }
}
