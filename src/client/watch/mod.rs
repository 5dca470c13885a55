//! Watches that survive server failures.
//!
//! A watch has its own connection ([`link`]) and tracks the last log entry that it received
//! completely. If the connection breaks or the server loses contact with the cluster, the watch
//! resumes from that entry on another server. Only if no server still has the next changes does it
//! resynchronize: it yields [`WatchEvent::Reset`], then all pairs ([`pages`]), then changes.
//!
//! In a sharded store, a watch has one such [`stream`] for each group that it reads ([`groups`]),
//! and [`merge`] orders them.

mod arrival;
mod groups;
mod link;
mod merge;
mod pages;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::{ChangeKind, KeyChange, LogIndex, Request};

use self::arrival::Arrival;
use self::merge::{KeyPosition, Merge};
use self::pages::{Page, Pages};
use self::stream::{Item, Stream};
use super::check::check;
use super::client::Client;
use super::error::{Cause, Error, ErrorKind};
use super::socket::Socket;

/// The delay before a failed request is retried.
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
    /// After this log entry. Once a store has moved slots, one version cannot give the position of
    /// a prefix in all groups, so such a watch begins as with [`AllKeys`](WatchFrom::AllKeys).
    Version(LogIndex),
    /// With a [`Reset`](WatchEvent::Reset) and all existing keys.
    AllKeys,
}

/// A blocking iterator over key changes, from [`Client::watch`]. It ends when it is
/// [stopped](Watch::stopper) or after an error. Only permanent errors are reported.
///
/// # Sharded stores
///
/// A watch merges the changes of all groups, including groups that are added later. The changes of
/// each key stay in order across moves, and a move itself causes no event.
///
/// - A watch of one key reads only the key's group, and can resume from any of its versions.
/// - The `Progress` of a prefix watch has the lowest version of all groups, so it may repeat.
/// - To start, a prefix watch needs all groups that have slots. If the source of a move is down,
///   the later changes of the target wait for it.
/// - A group that does not respond delays the changes of the others by up to a second for each of
///   its members, with 5 seconds between rounds.
/// - A move causes `Reset` and all keys, never a silent gap, if the watch has to join the target
///   late. That can happen only if the target's history (`--history-bytes`) no longer reaches back
///   to the watch's position, and one of these holds: the move is not in the newer half of that
///   history, the slots have already moved on, the target does not answer, or the watch reads two
///   moves to that target out of order.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    keys: WatchedKeys,
    order: Order,
    streams: Vec<Stream>,
    /// The groups that need a stream, each with its starting position.
    unopened: Vec<(u32, LogIndex)>,
    /// The moves for which streams were opened, by target.
    arrivals: BTreeMap<u32, Arrival>,
    /// When the map was last fetched because a group was unreachable.
    refreshed_at: Option<Instant>,
    /// Set while all pairs are being listed.
    pages: Option<Pages>,
    /// Pages that are more recent than the stream of their group.
    ahead: Vec<Page>,
    events: VecDeque<WatchEvent>,
    stopper: WatchStopper,
    /// The error of the last failed request.
    last_error: Option<Error>,
}

/// The streams that a watch reads, and their order.
#[derive(Debug)]
enum Order {
    /// One cluster's stream.
    Single,
    /// The single stream has found a store after this entry, and must be replaced.
    Entering(LogIndex),
    /// The streams of a store are yet to be found.
    Starting(WatchFrom),
    Prefix(Box<Merge>),
    Key(KeyPosition),
}

/// The keys that a watch reports.
#[derive(Debug)]
struct WatchedKeys {
    database: u8,
    prefix: Vec<u8>,
    is_whole_key: bool,
    with_collections: bool,
}

impl WatchedKeys {
    fn strings(client: &Client, prefix: &[u8]) -> WatchedKeys {
        let (database, prefix) = (client.cluster.database(), prefix.to_vec());
        WatchedKeys { database, prefix, is_whole_key: false, with_collections: false }
    }

    fn request(&self, from: Option<LogIndex>) -> kvorum_protocol::Watch<'_> {
        let (prefix, is_whole_key) = (&self.prefix[..], self.is_whole_key);
        kvorum_protocol::Watch { database: self.database, prefix, is_whole_key, from }
    }
}

/// Ends a [`Watch`] from another thread.
#[derive(Clone, Debug, Default)]
pub struct WatchStopper(Arc<Stop>);

#[derive(Debug, Default)]
struct Stop {
    is_stopped: AtomicBool,
    /// The sockets on which the watch may be blocked.
    sockets: Mutex<Vec<Weak<Socket>>>,
}

impl WatchStopper {
    /// Stops the watch. A blocked caller returns immediately, or after its current request to a
    /// server.
    pub fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::SeqCst);
        self.sockets().iter().filter_map(Weak::upgrade).for_each(|socket| socket.shut_down());
    }

    /// Whether the watch was stopped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::SeqCst)
    }

    /// Registers a new socket of the watch.
    fn interrupts(&self, socket: &Arc<Socket>) {
        let mut sockets = self.sockets();
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(socket));
        if self.is_stopped() {
            socket.shut_down();
        }
    }

    fn sockets(&self) -> MutexGuard<'_, Vec<Weak<Socket>>> {
        // Ignore poisoning: no update can be left half done.
        self.0.sockets.lock().unwrap_or_else(PoisonError::into_inner)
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
        Watch::begin(self, WatchedKeys::strings(self, prefix.as_ref()), from)
    }

    /// Like `watch_from`, for keys of all types. A collection is reported without its elements, as
    /// [`WatchEvent::CollectionChanged`].
    ///
    /// # Errors
    /// As [`watch`](Client::watch).
    pub fn watch_all_types(
        &self,
        prefix: impl AsRef<[u8]>,
        from: WatchFrom,
    ) -> Result<Watch, Error> {
        let keys =
            WatchedKeys { with_collections: true, ..WatchedKeys::strings(self, prefix.as_ref()) };
        Watch::begin(self, keys, from)
    }

    /// Watches a single key.
    ///
    /// # Errors
    /// As [`watch`](Client::watch).
    pub fn watch_key(&self, key: impl AsRef<[u8]>, from: WatchFrom) -> Result<Watch, Error> {
        let keys = WatchedKeys { is_whole_key: true, ..WatchedKeys::strings(self, key.as_ref()) };
        Watch::begin(self, keys, from)
    }
}

impl Watch {
    fn begin(client: &Client, keys: WatchedKeys, from: WatchFrom) -> Result<Watch, Error> {
        check(&Request::Watch(keys.request(None)))?;
        let mut watch = Watch {
            client: client.clone(),
            keys,
            order: Order::Single,
            streams: Vec::new(),
            unopened: Vec::new(),
            arrivals: BTreeMap::new(),
            refreshed_at: None,
            pages: None,
            ahead: Vec::new(),
            events: VecDeque::new(),
            stopper: WatchStopper::default(),
            last_error: None,
        };
        if client.calls().is_sharded() {
            watch.restart(from);
        } else {
            let position = if let WatchFrom::Version(at) = from { Some(at) } else { None };
            watch.streams.push(Stream::new(&client.cluster, position));
        }
        match from {
            WatchFrom::Now => watch.find_now()?,
            WatchFrom::Version(_) => {}
            WatchFrom::AllKeys => watch.reset(),
        }
        Ok(watch)
    }

    /// Obtains the starting indexes from the servers.
    fn find_now(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + self.client.calls().timeout();
        while matches!(self.order, Order::Starting(_))
            || self.streams.iter().any(|stream| stream.position.is_none())
        {
            if Instant::now() >= deadline {
                let late = Error::new(ErrorKind::NotApplied, Cause::Timeout);
                let last = self.streams.first().and_then(|stream| stream.last_error.clone());
                return Err(last.or(self.last_error.take()).unwrap_or(late));
            }
            self.step(deadline)?;
        }
        Ok(())
    }

    /// Returns the next event, or `None` on timeout or if the watch was stopped. A zero timeout
    /// polls: it returns an event that has already arrived. Reconnecting or listing the keys may
    /// overrun the timeout.
    ///
    /// # Errors
    /// A permanent error, such as a missing permission. Unreachable servers are retried.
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

    /// Makes one step of progress: receives, lists a page, or connects.
    fn step(&mut self, deadline: Instant) -> Result<(), Error> {
        // A connection that is not aware would keep the operator from splitting the store.
        let is_single = matches!(self.order, Order::Single);
        if is_single && self.pages.is_none() && self.client.calls().is_sharded() {
            self.enter_store();
        }
        let result = match (&self.order, self.unopened.last()) {
            (Order::Entering(_) | Order::Starting(_), _) => self.start(),
            (_, Some(&(group, from))) => self.open_stream(group, from),
            _ if self.pages.is_some() => self.list(),
            (Order::Single, _) => match self.receive(deadline) {
                Err(error) if !self.client.calls().is_redirected(&error) => return Err(error),
                result => result,
            },
            (Order::Prefix(_) | Order::Key(_), _) => return self.step_streams(deadline),
        };
        let Err(error) = result else { return Ok(()) };
        if matches!(self.order, Order::Single) && self.client.calls().is_redirected(&error) {
            self.enter_store();
        } else if error.kind() == ErrorKind::WrongUsage || error.is_of_another_cluster() {
            return Err(error);
        } else {
            self.last_error = Some(error);
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Waits for an item of the single stream until `deadline`. If it yields no event, continues
    /// with those that have already arrived.
    fn receive(&mut self, mut deadline: Instant) -> Result<(), Error> {
        while self.events.is_empty()
            && let Some(item) = self.streams[0].next(&self.keys, &self.stopper, deadline)?
        {
            self.take(0, item);
            deadline = Instant::now();
        }
        Ok(())
    }

    /// Processes an item of the stream at `at`.
    fn take(&mut self, at: usize, item: Item) {
        let stream = &mut self.streams[at];
        let group = stream.group();
        let is_ahead = |page: &Page, version| page.group != group || page.version > version;
        match item {
            Item::Entry(version) => {
                let is_new = match &mut self.order {
                    Order::Prefix(merge) => merge.pass(group, version),
                    Order::Key(position) => {
                        position.change(version);
                        true
                    }
                    _ => true,
                };
                self.events.extend(stream.changes.drain(..).filter(|event| {
                    let key = key_of(event).expect("a change has a key");
                    is_new && !self.ahead.iter().any(|page| page.shows(key, version))
                }));
                self.ahead.retain(|page| is_ahead(page, version));
            }
            Item::Progress(version) => {
                self.ahead.retain(|page| is_ahead(page, version));
                let version = match &mut self.order {
                    Order::Prefix(merge) => {
                        merge.pass(group, version);
                        Some(merge.version())
                    }
                    Order::Key(position) => position.progress(version).then_some(version),
                    _ => Some(version),
                };
                // While a page is ahead of the stream, the keys are not from one consistent point.
                let version = version.filter(|_| self.ahead.is_empty());
                self.events.extend(version.map(|version| WatchEvent::Progress { version }));
            }
            Item::Handover(version, handover) => {
                // This may be the last item of a group that leaves the store. At a `Take`, a page
                // must still hide the changes that the source's stream has yet to deliver.
                if handover.order.source == group {
                    self.ahead.retain(|page| is_ahead(page, version));
                }
                self.hand_over(at, version, *handover);
            }
            Item::Behind => self.reset(),
        }
    }

    /// Starts a full resynchronization.
    fn reset(&mut self) {
        if !matches!(self.order, Order::Single) {
            return self.reset_in_store();
        }
        self.ahead.clear();
        self.streams[0].position = None;
        self.pages = Some(Pages::new(None));
        self.events.push_back(WatchEvent::Reset);
    }

    /// Fetches the next page of keys.
    fn list(&mut self) -> Result<(), Error> {
        let calls = self.client.with(self.options());
        let pages = self.pages.as_mut().expect("checked by the caller");
        let page = pages.next(calls, &self.keys, &mut self.events)?;
        // Resume from the first page's index, to replay changes made while later pages are read.
        self.streams[0].position.get_or_insert(page.version);
        self.streams[0].has_begun = true;
        if pages.is_done() {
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
