//! Watches that survive server failures.
//!
//! A watch has its own connection ([`link`]) and tracks the last log entry that it received
//! completely. If the connection breaks or the server loses contact with the cluster, the watch
//! resumes from that entry on another server. Only if no server still has the next changes does it
//! resynchronize: it yields [`WatchEvent::Reset`], then all pairs ([`pages`]), then changes.

mod link;
mod pages;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::{ChangeKind, KeyChange, LogIndex, Request};

use self::link::{Link, Message};
use self::pages::{Page, Pages};
use super::check::check;
use super::client::Client;
use super::error::{Cause, Error, ErrorKind};
use super::route::{End, EndReason, Found, NodeIndex, Router, Search, Target, Tried};
use super::socket::Socket;

/// The delay before a failed page request is retried.
const PAUSE: Duration = Duration::from_millis(20);

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A key was written.
    Set {
        /// The key.
        key: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
        /// The entry that wrote it.
        version: LogIndex,
    },
    /// A hash, set, sorted set, list or stream was written. Only
    /// [`watch_all_types`](Client::watch_all_types) reports it.
    CollectionChanged {
        /// The key.
        key: Vec<u8>,
        /// Its type, as the `TYPE` command names it.
        type_name: String,
        /// The entry that wrote it.
        version: LogIndex,
    },
    /// A key was deleted.
    Deleted {
        /// The key.
        key: Vec<u8>,
        /// The entry that deleted it.
        version: LogIndex,
    },
    /// A key expired.
    Expired {
        /// The key.
        key: Vec<u8>,
        /// The entry that removed it.
        version: LogIndex,
    },
    /// A key was evicted to free memory (`--evict`).
    Evicted {
        /// The key.
        key: Vec<u8>,
        /// The entry that removed it.
        version: LogIndex,
    },
    /// Discard all cached keys, because the individual changes are unavailable. The current keys
    /// follow as [`Set`](WatchEvent::Set) events, up to the next
    /// [`Progress`](WatchEvent::Progress).
    Reset,
    /// All changes up to this entry were delivered, so a later watch can resume here. Sent about
    /// once a second while there are writes.
    Progress {
        /// The entry.
        version: LogIndex,
    },
}

/// Where a watch begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchFrom {
    /// With the next change.
    #[default]
    Now,
    /// After this log entry.
    Version(LogIndex),
    /// With a [`Reset`](WatchEvent::Reset) and all existing keys.
    AllKeys,
}

/// A blocking iterator over key changes, from [`Client::watch`]. It ends when it is
/// [stopped](Watch::stopper) or after an error. Only permanent errors are reported.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    router: Router,
    search: Search,
    /// Servers that belong to another cluster or reject this client.
    foreign_servers: Tried,
    keys: WatchedKeys,
    /// The last entry whose changes were queued in `events`. `None` starts at the server's
    /// position.
    position: Option<LogIndex>,
    link: Option<Link>,
    /// A server lacks the required history. Another that was not restarted may still have it.
    is_behind: bool,
    /// Set while all pairs are being listed.
    pages: Option<Pages>,
    /// Pages that are more recent than `position`.
    ahead: Vec<Page>,
    /// The changes of the log entry that is being received.
    entry: Vec<WatchEvent>,
    events: VecDeque<WatchEvent>,
    stopper: WatchStopper,
    /// The error of the last failed attempt.
    last_error: Option<Error>,
}

/// The keys that a watch reports.
#[derive(Debug)]
struct WatchedKeys {
    prefix: Vec<u8>,
    is_whole_key: bool,
    with_collections: bool,
}

impl WatchedKeys {
    fn strings(prefix: &[u8]) -> WatchedKeys {
        WatchedKeys { prefix: prefix.to_vec(), is_whole_key: false, with_collections: false }
    }
}

/// Ends a [`Watch`] from another thread.
#[derive(Clone, Debug, Default)]
pub struct WatchStopper(Arc<Stop>);

#[derive(Debug, Default)]
struct Stop {
    is_stopped: AtomicBool,
    /// The socket on which the watch may be blocked.
    socket: Mutex<Option<Arc<Socket>>>,
}

impl WatchStopper {
    /// Stops the watch. A blocked caller returns immediately, or after its current request to a
    /// server.
    pub fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::SeqCst);
        if let Some(socket) = &*self.socket() {
            socket.shut_down();
        }
    }

    /// Whether the watch was stopped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::SeqCst)
    }

    fn socket(&self) -> MutexGuard<'_, Option<Arc<Socket>>> {
        // Ignore poisoning: no update can be left half done.
        self.0.socket.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Watches the strings whose keys start with `prefix`, from now on:
    ///
    /// ```no_run
    /// # use kvorum_client::{Client, WatchEvent};
    /// # fn main() -> Result<(), kvorum_client::Error> {
    /// # let client = Client::connect(["127.0.0.1:6379"], Default::default())?;
    /// for event in client.watch("config/")? {
    ///     if let WatchEvent::Set { key, value, .. } = event? {
    ///         println!("{} = {}", key.escape_ascii(), value.escape_ascii());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// No server answered in time, or the prefix was rejected.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, Error> {
        self.watch_from(prefix, WatchFrom::Now)
    }

    /// Like `watch`, from the given starting point.
    ///
    /// # Errors
    /// As [`watch`](Client::watch).
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, from: WatchFrom) -> Result<Watch, Error> {
        Watch::begin(self, WatchedKeys::strings(prefix.as_ref()), from)
    }

    /// Like `watch_from`, for keys of all types. A collection is reported without its elements, as
    /// [`WatchEvent::CollectionChanged`].
    ///
    /// # Errors
    /// As [`watch`](Client::watch), or the server is too old.
    pub fn watch_all_types(
        &self,
        prefix: impl AsRef<[u8]>,
        from: WatchFrom,
    ) -> Result<Watch, Error> {
        let keys = WatchedKeys { with_collections: true, ..WatchedKeys::strings(prefix.as_ref()) };
        Watch::begin(self, keys, from)
    }

    /// Watches a single key.
    ///
    /// # Errors
    /// As [`watch`](Client::watch).
    pub fn watch_key(&self, key: impl AsRef<[u8]>, from: WatchFrom) -> Result<Watch, Error> {
        let keys = WatchedKeys { is_whole_key: true, ..WatchedKeys::strings(key.as_ref()) };
        Watch::begin(self, keys, from)
    }
}

impl Watch {
    fn begin(client: &Client, keys: WatchedKeys, from: WatchFrom) -> Result<Watch, Error> {
        let mut watch = Watch {
            client: client.clone(),
            router: client.cluster.fork_router(),
            search: Search::default(),
            foreign_servers: Tried::NONE,
            keys,
            position: None,
            link: None,
            is_behind: false,
            pages: None,
            ahead: Vec::new(),
            entry: Vec::new(),
            events: VecDeque::new(),
            stopper: WatchStopper::default(),
            last_error: None,
        };
        check(&Request::Watch(watch.request()))?;
        match from {
            WatchFrom::Now => watch.find_now()?,
            WatchFrom::Version(version) => watch.position = Some(version),
            WatchFrom::AllKeys => watch.reset(),
        }
        Ok(watch)
    }

    /// Obtains the starting index from a server.
    fn find_now(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + self.client.calls().timeout();
        while self.position.is_none() {
            if Instant::now() >= deadline {
                let late = Error::new(ErrorKind::NotApplied, Cause::Timeout);
                return Err(self.last_error.take().unwrap_or(late));
            }
            self.step(deadline)?;
        }
        Ok(())
    }

    fn request(&self) -> kvorum_protocol::Watch<'_> {
        let (prefix, is_whole_key) = (&self.keys.prefix[..], self.keys.is_whole_key);
        kvorum_protocol::Watch { database: 0, prefix, is_whole_key, from: self.position }
    }

    /// Returns the next event, or `None` on timeout or if the watch was stopped. A zero timeout
    /// polls: it returns an event that has already arrived. Reconnecting or listing the keys may
    /// overrun the timeout.
    ///
    /// # Errors
    /// A permanent error, such as a server that is too old. Unreachable servers are retried.
    pub fn wait(&mut self, timeout: Duration) -> Result<Option<WatchEvent>, Error> {
        let now = Instant::now();
        // On overflow, wait practically forever.
        let deadline =
            now.checked_add(timeout).unwrap_or(now + Duration::from_secs(u32::MAX.into()));
        let mut is_timed_out = false;
        loop {
            if self.stopper.is_stopped() {
                return Ok(None);
            }
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            if is_timed_out {
                return Ok(None);
            }
            // Check the deadline after the step, so that even a zero timeout reads the socket.
            self.step(deadline).inspect_err(|_| self.stopper.stop())?;
            is_timed_out = Instant::now() >= deadline;
        }
    }

    /// Returns a handle with which another thread can stop the watch.
    #[must_use]
    pub fn stopper(&self) -> WatchStopper {
        self.stopper.clone()
    }

    /// Makes one step of progress: receives, lists a page, or reconnects.
    fn step(&mut self, deadline: Instant) -> Result<(), Error> {
        if self.link.is_some() {
            return self.receive(deadline);
        }
        if self.pages.is_some() {
            return self.list();
        }
        // Any member can serve a watch.
        let target = Target::Read(self.client.cluster.options.read_from);
        match self.search.next(&mut self.router, target, Instant::now()) {
            Found::Node(node) => return self.connect(node),
            // No server still has the required history.
            Found::Wait(_) if self.is_behind => self.reset(),
            Found::Wait(until) => {
                thread::sleep(until.min(deadline).saturating_duration_since(Instant::now()));
            }
        }
        Ok(())
    }

    /// Waits for a message until `deadline`. If it yields no event, as when an entry changes
    /// several keys, continues with the messages that have already arrived.
    fn receive(&mut self, mut deadline: Instant) -> Result<(), Error> {
        while let Some(link) = self.link.as_mut().filter(|_| self.events.is_empty()) {
            match link.receive(deadline) {
                Ok(Some(message)) => self.take(message)?,
                Ok(None) => break,
                Err(failure) => self.leave(Error::new(ErrorKind::NotApplied, Cause::Lost(failure))),
            }
            deadline = Instant::now();
        }
        Ok(())
    }

    fn connect(&mut self, node: NodeIndex) -> Result<(), Error> {
        self.router.sent(node);
        let address = self.router.address(node).to_owned();
        let (home, request) = (&self.client.cluster.home, self.request());
        match Link::open(&address, home, node, &request, self.keys.with_collections) {
            Ok((link, line)) => {
                *self.stopper.socket() = Some(Arc::clone(link.socket()));
                self.router.met(node, line.id);
                self.router.learn_members(&line, Instant::now());
                self.link = Some(link);
                self.foreign_servers.clear();
                if self.stopper.is_stopped() {
                    // The watch was stopped before this socket was registered.
                    self.stopper.stop();
                }
            }
            Err(failure) => {
                self.router.failed(node, Instant::now());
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
        self.entry.clear();
    }

    /// Processes a message from the server.
    fn take(&mut self, message: Message) -> Result<(), Error> {
        match message {
            Message::Begun(from) => {
                self.position.get_or_insert(from);
            }
            Message::Changed { event, version, is_last } => {
                let key = key_of(&event).expect("a change has a key");
                if !self.ahead.iter().any(|page| page.shows(key, version)) {
                    self.entry.push(event);
                }
                if is_last {
                    self.advance_to(version);
                    self.events.extend(self.entry.drain(..));
                }
            }
            Message::Progress(version) => {
                self.advance_to(version);
                // While a page is ahead of the stream, the keys are not from one consistent point.
                if self.ahead.is_empty() {
                    self.events.push_back(WatchEvent::Progress { version });
                }
            }
            Message::Behind => {
                let link = self.link.take().expect("the message came from the link");
                self.router.answered(link.node, None);
                self.is_behind = true;
            }
            Message::Refused(error) if error.kind() == ErrorKind::WrongUsage => return Err(error),
            Message::Refused(error) => self.leave(error),
        }
        Ok(())
    }

    /// Records that all changes up to this entry were received.
    fn advance_to(&mut self, version: LogIndex) {
        self.search.succeeded();
        self.is_behind = false;
        self.position = Some(version);
        self.ahead.retain(|page| page.version > version);
    }

    /// Starts a full resynchronization.
    fn reset(&mut self) {
        self.is_behind = false;
        self.entry.clear();
        self.ahead.clear();
        self.position = None;
        self.pages = Some(Pages::default());
        self.events.push_back(WatchEvent::Reset);
    }

    /// Asks for the next page of keys.
    fn list(&mut self) -> Result<(), Error> {
        let pages = self.pages.as_mut().expect("checked by the caller");
        let calls = self.client.calls();
        let page = match pages.next(calls, &self.keys, &mut self.events) {
            Ok(page) => page,
            Err(error) if error.kind() == ErrorKind::WrongUsage => return Err(error),
            Err(error) if *error.cause() == Cause::CommandFailed => return Err(error),
            Err(error) if error.is_of_another_cluster() => return Err(error),
            Err(_) => {
                thread::sleep(PAUSE);
                return Ok(());
            }
        };
        // Resume from the first page's index, to replay changes made while later pages are read.
        self.position.get_or_insert(page.version);
        if page.is_last() {
            self.pages = None;
        }
        self.ahead.push(page);
        Ok(())
    }
}

impl Iterator for Watch {
    type Item = Result<WatchEvent, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.wait(Duration::MAX).transpose()
    }
}

/// Converts a protocol change into a public event.
fn event(change: &KeyChange<'_>, is_collection: bool) -> WatchEvent {
    let (key, version) = (change.key.to_vec(), change.version);
    match change.kind {
        ChangeKind::Set if is_collection => {
            let type_name = String::from_utf8_lossy(change.value).into_owned();
            WatchEvent::CollectionChanged { key, type_name, version }
        }
        ChangeKind::Set => WatchEvent::Set { key, value: change.value.to_vec(), version },
        ChangeKind::Deleted => WatchEvent::Deleted { key, version },
        ChangeKind::Expired => WatchEvent::Expired { key, version },
        ChangeKind::Evicted => WatchEvent::Evicted { key, version },
    }
}

fn key_of(event: &WatchEvent) -> Option<&[u8]> {
    match event {
        WatchEvent::Set { key, .. } | WatchEvent::Deleted { key, .. } => Some(key),
        WatchEvent::Expired { key, .. } | WatchEvent::Evicted { key, .. } => Some(key),
        WatchEvent::CollectionChanged { key, .. } => Some(key),
        WatchEvent::Reset | WatchEvent::Progress { .. } => None,
    }
}
