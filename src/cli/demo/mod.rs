//! `kvorum demo`: runs three local nodes and reports cluster events live.
//!
//! The nodes are separate processes, so killing one is a real crash. They exit with the demo,
//! however it ends; see [`node`].

mod node;
mod story;
mod watch;

use std::io::{self, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::Error;
use node::{Node, TemporaryDirectory, how};
pub(super) use node::{NodeFlags, run as run_node};
use story::{Seen, Story};

const NODES: u16 = 3;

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
}

/// An event for the main thread.
enum Event {
    /// A node's status changed; `None` if it stopped answering.
    Status(u16, Option<Seen>),
    /// [`SIGCHLD`], or one that ends the demo: [`SIGHUP`] when its terminal closes.
    Signal(i32),
}

struct Demo {
    nodes: Vec<Node>,
    members: Vec<String>,
    story: Story,
    start: Instant,
    /// Event lines held back until the introduction is printed.
    pending: Option<String>,
    /// The time and node id of each pending restart.
    restarts: Vec<(Instant, u16)>,
    events: Receiver<Event>,
}

pub(super) fn run(flags: &DemoFlags) -> Result<(), Error> {
    let directory = TemporaryDirectory::new()?;
    let (sender, events) = channel();
    forward_signals(sender.clone())?;
    let nodes = node::nodes(NODES, flags.port, directory.path())?;
    let members = nodes.iter().map(Node::member).collect();
    let story = Story::new(usize::from(NODES));
    let start = Instant::now();
    let (pending, restarts) = (Some(String::new()), Vec::new());
    let mut demo = Demo { nodes, members, story, start, pending, restarts, events };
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

impl Demo {
    fn run(&mut self, sender: &Sender<Event>) -> Result<(), Error> {
        for id in 1..=NODES {
            self.start_node(id)?;
        }
        for node in &self.nodes {
            watch::watch(node.id, node.client.clone(), sender.clone());
        }
        loop {
            match self.next_event() {
                Some(Event::Status(id, seen)) => {
                    let lines = self.story.on_status(self.start.elapsed(), id, seen);
                    lines.iter().try_for_each(|line| self.print_event(line))?;
                    if self.story.leader().is_some() {
                        self.introduce()?;
                    }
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

    fn node(&mut self, id: u16) -> &mut Node {
        &mut self.nodes[usize::from(id) - 1]
    }

    fn start_node(&mut self, id: u16) -> io::Result<u32> {
        let members = self.members.clone();
        let pid = self.node(id).start(&members)?;
        self.story.started(id, pid);
        Ok(pid)
    }

    /// Reports the nodes that have exited and schedules their restart.
    fn reap(&mut self) -> Result<(), Error> {
        for id in 1..=NODES {
            let Some(status) = self.node(id).take_exit()? else { continue };
            if !self.story.has_answered(id) {
                return Err(Error::Demo { id, last_line: self.node(id).last_line() });
            }
            let now = self.start.elapsed();
            let line = self.story.ended(now, id, &how(status), RESTART_AFTER);
            self.print_event(&line)?;
            if let Some(line) = self.story.majority() {
                self.print_event(&line)?;
            }
            self.restarts.push((Instant::now() + RESTART_AFTER, id));
        }
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Error> {
        let (_, id) = self.restarts.remove(0);
        let pid = self.start_node(id)?;
        self.print_event(&format!("node {id} restarted (pid {pid})"))?;
        self.story.majority();
        Ok(())
    }

    fn print_event(&mut self, line: &str) -> io::Result<()> {
        let line = format!("[{:8.3} s] {line}\n", self.start.elapsed().as_secs_f64());
        if let Some(pending) = &mut self.pending {
            pending.push_str(&line);
            return Ok(());
        }
        let mut out = io::stdout().lock();
        out.write_all(line.as_bytes())?;
        out.flush()
    }

    /// Prints the nodes and example commands, once. The examples use the leader, which accepts
    /// writes.
    fn introduce(&mut self) -> io::Result<()> {
        let Some(pending) = self.pending.take() else { return Ok(()) };
        let mut out = io::stdout().lock();
        writeln!(out, "Started three nodes on this machine. Their data is deleted on exit.\n")?;
        for node in &self.nodes {
            writeln!(
                out,
                "  node {}  pid {}  clients {}  peers {}  log {}",
                node.id,
                node.pid().unwrap_or_default(),
                node.client,
                node.peer,
                node.log.display()
            )?;
        }
        let leader = self.story.leader();
        let address = &self.nodes[usize::from(leader.unwrap_or(1)) - 1].client;
        let (host, port) = address.rsplit_once(':').expect("host:port");
        let leader_note =
            leader.map(|leader| format!(" (node {leader} is the leader)")).unwrap_or_default();
        let servers: Vec<&str> = self.nodes.iter().map(|node| node.client.as_str()).collect();
        let servers = servers.join(",");
        let kvorum = std::env::args().next().unwrap_or_else(|| "kvorum".to_owned());
        writeln!(out, "\nStatus page: http://{}/", self.nodes[0].page)?;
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

Every node serves reads. A follower rejects a write with the leader's address.
Kill the leader (its pid is below): another node is elected, and no acknowledged
write is lost. Press Ctrl-C to stop the demo.\n\n{pending}"
        )?;
        out.flush()
    }

    /// Stops all nodes; those that do not stop are killed.
    fn stop(&mut self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        self.nodes.iter().for_each(Node::terminate);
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
