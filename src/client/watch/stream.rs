//! The changes of one cluster or group, from whichever of its servers works.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::LogIndex;
use kvorum_protocol::shards::Handover;

use super::link::{Link, Message};
use super::{WatchEvent, WatchStopper, WatchedKeys};
use crate::cluster::Cluster;
use crate::error::{Cause, Error, ErrorKind};
use crate::failure::Failure;
use crate::route::{End, EndReason, Found, NodeIndex, Router, Search, Target, Tried};
use crate::socket::Socket;

/// The pause after a round of attempts to connect in which one has timed out.
const REST: Duration = Duration::from_secs(5);

/// A position in one log, and the connection that delivers the entries after it.
#[derive(Debug)]
pub struct Stream {
    cluster: Arc<Cluster>,
    router: Router,
    search: Search,
    /// Servers that belong to another cluster or reject this client.
    foreign_servers: Tried,
    link: Option<Link>,
    /// A server lacks the required history. Another that was not restarted may still have it.
    is_behind: bool,
    /// An attempt to connect has timed out in this round.
    has_timed_out: bool,
    rests_until: Option<Instant>,
    /// The last entry that was received completely. `None` starts at the server's position.
    pub position: Option<LogIndex>,
    /// Whether a server has accepted the watch, or the listing before it.
    pub has_begun: bool,
    /// The changes of the log entry that is being received.
    pub changes: Vec<WatchEvent>,
    /// The error of the last failed attempt.
    pub last_error: Option<Error>,
}

/// An element of a stream.
#[derive(Debug)]
pub enum Item {
    /// An entry has changed keys. The caller must drain [`Stream::changes`].
    Entry(LogIndex),
    /// All changes up to this entry were received.
    Progress(LogIndex),
    /// This entry has moved slots to or from the group.
    Handover(LogIndex, Box<Handover>),
    /// No server still has the next changes.
    Behind,
}

impl Stream {
    /// Creates a stream that connects when it is first read.
    pub fn new(cluster: &Arc<Cluster>, position: Option<LogIndex>) -> Stream {
        Stream {
            cluster: Arc::clone(cluster),
            router: cluster.fork_router(),
            search: Search::default(),
            foreign_servers: Tried::NONE,
            link: None,
            is_behind: false,
            has_timed_out: false,
            rests_until: None,
            position,
            has_begun: false,
            changes: Vec::new(),
            last_error: None,
        }
    }

    /// Returns the number of its group, or 0 outside a store.
    pub fn group(&self) -> u32 {
        self.cluster.number
    }

    /// Returns the socket, if the stream is connected.
    pub fn socket(&self) -> Option<&Socket> {
        self.link.as_ref().map(|link| &**link.socket())
    }

    /// Whether the stream should not be read for now, because its attempts to connect would block
    /// the streams of other groups.
    pub fn is_resting(&self) -> bool {
        self.link.is_none() && self.rests_until.is_some_and(|until| Instant::now() < until)
    }

    /// Adds the servers that the client has discovered. The stream must not be connected.
    pub fn learn_servers(&mut self) {
        self.router = self.cluster.fork_router();
        self.foreign_servers.clear();
    }

    /// Waits for the next item until `deadline`, or makes one attempt to connect.
    ///
    /// # Errors
    /// A permanent error.
    pub fn next(
        &mut self,
        keys: &WatchedKeys,
        stopper: &WatchStopper,
        deadline: Instant,
    ) -> Result<Option<Item>, Error> {
        if self.link.is_some() {
            return self.receive(deadline);
        }
        // Any member can serve a watch.
        let target = Target::Read(self.cluster.options.read_from);
        match self.search.next(&mut self.router, target, Instant::now()) {
            Found::Node(node) => self.connect(node, keys, stopper)?,
            Found::Wait(_) if std::mem::take(&mut self.is_behind) => return Ok(Some(Item::Behind)),
            Found::Wait(until) => {
                if std::mem::take(&mut self.has_timed_out) {
                    self.rests_until = Some(Instant::now() + REST);
                }
                thread::sleep(until.min(deadline).saturating_duration_since(Instant::now()));
            }
        }
        Ok(None)
    }

    /// Waits for a message until `deadline`. If it completes no item, as when an entry changes
    /// several keys, continues with the messages that have already arrived.
    fn receive(&mut self, mut deadline: Instant) -> Result<Option<Item>, Error> {
        while let Some(link) = &mut self.link {
            match link.receive(deadline) {
                Ok(Some(message)) => {
                    if let Some(item) = self.take(message)? {
                        return Ok(Some(item));
                    }
                }
                Ok(None) => break,
                Err(failure) => self.leave(Error::new(ErrorKind::NotApplied, Cause::Lost(failure))),
            }
            deadline = Instant::now();
        }
        Ok(None)
    }

    fn connect(
        &mut self,
        node: NodeIndex,
        keys: &WatchedKeys,
        stopper: &WatchStopper,
    ) -> Result<(), Error> {
        self.router.sent(node);
        let address = self.router.address(node).to_owned();
        let (home, request) = (&self.cluster.home, keys.request(self.position));
        match Link::open(&address, home, node, &request, keys.with_collections) {
            Ok((link, line)) => {
                stopper.interrupts(link.socket());
                self.router.met(node, line.id);
                self.router.learn_members(&line, Instant::now());
                self.link = Some(link);
                self.has_timed_out = false;
                self.foreign_servers.clear();
            }
            Err(failure) => {
                self.router.failed(node, Instant::now());
                self.has_timed_out |= matches!(failure, Failure::Silent | Failure::NoTls);
                if failure.is_lasting() {
                    self.foreign_servers.insert(node);
                }
                let end = End { reason: EndReason::Unreachable, is_open: false };
                let error = Error::of(end, Some(failure)).at(&address);
                if self.router.knows_only(&self.foreign_servers) {
                    return Err(error);
                }
                self.last_error = Some(error);
            }
        }
        Ok(())
    }

    /// Drops the connection, so that the next step tries another server.
    fn leave(&mut self, error: Error) {
        let Some(link) = self.link.take() else { return };
        self.last_error = Some(error.at(self.router.address(link.node)));
        self.router.failed(link.node, Instant::now());
        // The next server resends the whole entry.
        self.changes.clear();
    }

    /// Processes a message from the server.
    fn take(&mut self, message: Message) -> Result<Option<Item>, Error> {
        match message {
            Message::Begun(from) => {
                self.position.get_or_insert(from);
                self.has_begun = true;
            }
            Message::Changed { event, version, is_last } => {
                self.changes.push(event);
                if is_last {
                    return Ok(Some(Item::Entry(self.advance_to(version))));
                }
            }
            Message::Progress(version) => {
                return Ok(Some(Item::Progress(self.advance_to(version))));
            }
            Message::Handover(version, handover) => {
                return Ok(Some(Item::Handover(self.advance_to(version), handover)));
            }
            Message::Behind => {
                let link = self.link.take().expect("the message came from the link");
                self.router.answered(link.node, None);
                self.changes.clear();
                self.is_behind = true;
            }
            Message::Refused(error) if error.kind() == ErrorKind::WrongUsage => return Err(error),
            Message::Refused(error) => self.leave(error),
        }
        Ok(None)
    }

    /// Records that all changes up to this entry were received.
    fn advance_to(&mut self, version: LogIndex) -> LogIndex {
        self.search.succeeded();
        self.is_behind = false;
        *self.position.insert(version)
    }
}
