//! A session's connection in the binary protocol: its watches, and the queries that RESP lacks.
//!
//! Only a request of the page reads the connection. Meanwhile the node buffers a bounded number of
//! events. If a poll finds too many, it starts new watches and reports a *reset*, after which the
//! page reloads what it shows. A busy prefix therefore costs a fixed amount per request.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::net::UnixStream;

use kvorum_protocol::binary::{
    CONNECTION_ID, PREFACE, RequestHead, ResponseFrame, decode_response, encode_request,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{self, Shape, Version};
use kvorum_protocol::{ChangeKind, Password, Quorum, Read, Request, Response, Watch};

use super::error::Error;
use super::node::open_socket;
use super::reply::{Budget, Reply};
use crate::node::Connector;

/// The most keys, and bytes of events, that one poll reports or reads without a reset.
const KEYS_MAX: usize = 128;
const BYTES_MAX: usize = 128 << 10;

/// The size of one read, and of the buffer between polls.
const READ_BYTES: usize = 32 << 10;

/// The most bytes of calls in one write, unless one call is longer. They must fit into the socket's
/// buffer, because the node stops reading while too many events are unread.
const WRITE_BYTES_MAX: usize = 32 << 10;

/// The keys to watch.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The database.
    pub database: u8,
    /// The watched prefixes.
    pub prefixes: Vec<Vec<u8>>,
    /// A watched key.
    pub key: Option<Vec<u8>>,
}

/// The changed keys, each with its type, or `None` if it was removed.
pub type Changes = BTreeMap<Vec<u8>, Option<String>>;

/// The connection.
pub struct Watches {
    socket: UnixStream,
    inbox: Vec<u8>,
    next_id: u32,
    subscription: Subscription,
    /// The request ids of the subscription's watches.
    ids: Range<u32>,
    /// Whether the node has accepted all of them.
    pub is_live: bool,
    /// The changes since the last poll, or `None` if there are too many, or some are lost.
    changes: Option<Changes>,
    /// The number of polls. The page returns it, which reveals a lost response.
    pub cursor: u64,
}

impl Watches {
    /// Opens the connection, and authenticates it if there is a user with a password.
    pub fn connect(
        connector: &dyn Connector,
        peer: SocketAddr,
        credentials: Option<(&[u8], &[u8])>,
    ) -> Result<Watches, Error> {
        let mut socket = open_socket(connector, peer)?;
        let mut preface = PREFACE;
        socket.write_all(&preface)?;
        socket.read_exact(&mut preface)?;
        if preface != PREFACE {
            return Err(Error::Unavailable("the node has reached a connection limit"));
        }
        let mut watches = Watches {
            socket,
            inbox: Vec::new(),
            next_id: 0,
            subscription: Subscription::default(),
            ids: 0..0,
            is_live: true,
            changes: Some(Changes::new()),
            cursor: 0,
        };
        let login = credentials.map(|(user, it)| Request::Auth { user, password: Password(it) });
        // With R = 1, the node keeps the connection open while it has no leader.
        let local = Request::Quorum { write: None, read: Some(Quorum::Count(1)) };
        // Otherwise `kvorum shard` would list the console as a client that a split breaks.
        let mut aware = Vec::new();
        Call::encode(0, [&b"SHARD"[..], b"AWARE"].into_iter(), &mut aware);
        let aware = Request::Read(Read::Call(Call::written(&aware)));
        match watches.execute(login.into_iter().chain([local, aware]))? {
            None => Ok(watches),
            Some(message) => Err(Error::Reply(message)),
        }
    }

    /// Returns the changes since the poll that has set `cursor`, or `None` for a reset.
    pub fn poll(&mut self, wanted: Subscription, cursor: u64) -> Result<Option<Changes>, Error> {
        let is_continued = cursor == self.cursor && wanted == self.subscription;
        self.cursor += 1;
        let changes = if is_continued { self.drain()? } else { None };
        if changes.is_none() {
            self.subscribe(wanted)?;
        }
        self.changes = Some(Changes::new());
        self.inbox.shrink_to(READ_BYTES);
        Ok(changes)
    }

    /// Whether the node has a leader. Every user may send this query.
    pub fn has_leader(&mut self) -> Result<bool, Error> {
        let mut has_leader = false;
        self.exchange([Request::WhoIsLeader], |frame| {
            has_leader |= matches!(frame.response, Response::Leader(Some(_)));
        })?;
        Ok(has_leader)
    }

    /// Returns the stamp that `WATCH` records for each key, from this node's own state.
    pub fn stamps(&mut self, database: u8, keys: &[&[u8]]) -> Result<Vec<Option<u64>>, Error> {
        let calls = Vec::from_iter(keys.iter().map(|key| {
            let mut call = Vec::new();
            Call::encode(database, [&b"WATCH"[..], key].into_iter(), &mut call);
            call
        }));
        let longest = calls.iter().map(Vec::len).max().unwrap_or(1);
        let (first, mut replies) = (self.next_id, vec![Vec::new(); keys.len()]);
        for calls in calls.chunks((WRITE_BYTES_MAX / longest).max(1)) {
            let requests = calls.iter().map(|call| Request::Read(Read::Call(Call::written(call))));
            self.exchange(requests, |frame| {
                let at = frame.id.checked_sub(first);
                if let Some(reply) = at.and_then(|at| replies.get_mut(at as usize)) {
                    resp::encode(reply, Version::Resp2, Shape::Read, &frame.response);
                }
            })?;
        }
        let replies = replies.iter().map(|it| Reply::read(&mut &it[..], &mut Budget::default()));
        replies.map(|reply| Ok(reply?.ok()?.at(0).number())).collect()
    }

    /// Reads the events that have arrived. Returns `None` if there are too many, or some are lost.
    fn drain(&mut self) -> Result<Option<Changes>, Error> {
        self.socket.set_nonblocking(true)?;
        while self.inbox.len() <= BYTES_MAX && self.fill()? {}
        self.socket.set_nonblocking(false)?;
        let is_complete = self.inbox.len() <= BYTES_MAX;
        self.each_frame(|_| {})?;
        Ok(self.changes.take().filter(|_| is_complete))
    }

    /// Replaces the watches. The reset covers the events that arrive meanwhile.
    fn subscribe(&mut self, wanted: Subscription) -> Result<(), Error> {
        self.execute(self.ids.clone().map(Request::Unwatch))?;
        let prefixes = wanted.prefixes.iter().map(|prefix| (prefix, false));
        let targets = prefixes.chain(wanted.key.iter().map(|key| (key, true)));
        let watches = targets.map(|(prefix, is_whole_key)| {
            Request::Watch(Watch { database: wanted.database, prefix, is_whole_key, from: None })
        });
        let first = self.next_id;
        self.is_live = self.execute(watches)?.is_none();
        self.ids = first..self.next_id;
        self.subscription = wanted;
        Ok(())
    }

    /// Executes requests that have no result. Returns an error's message.
    fn execute<'a>(
        &mut self,
        requests: impl Iterator<Item = Request<'a>>,
    ) -> Result<Option<String>, Error> {
        let mut failure = None;
        self.exchange(requests, |frame| {
            if let Response::Error { message, .. } = frame.response {
                failure = Some(message.to_owned());
            }
        })?;
        Ok(failure)
    }

    /// Sends requests, and passes all frames to `each` until every request has a response.
    fn exchange<'a>(
        &mut self,
        requests: impl IntoIterator<Item = Request<'a>>,
        mut each: impl FnMut(&ResponseFrame<'_>),
    ) -> Result<(), Error> {
        let (mut out, mut pending) = (Vec::new(), Vec::new());
        for request in requests {
            let (id, with_collections) = (self.next_id, matches!(request, Request::Watch(_)));
            if id == CONNECTION_ID {
                return Err(Error::Disconnected);
            }
            let head = RequestHead { id, with_collections, ..RequestHead::default() };
            encode_request(&mut out, &head, &request);
            pending.push(id);
            self.next_id += 1;
        }
        self.socket.write_all(&out)?;
        while !pending.is_empty() {
            if !self.fill()? {
                return Err(Error::Disconnected);
            }
            self.each_frame(|frame| {
                pending.retain(|id| *id != frame.id);
                each(frame);
            })?;
        }
        Ok(())
    }

    /// Reads once. Returns false if that would block or has timed out.
    fn fill(&mut self) -> Result<bool, Error> {
        let mut buffer = [0; READ_BYTES];
        match self.socket.read(&mut buffer) {
            Ok(count @ 1..) => self.inbox.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return Err(Error::Disconnected),
        }
        Ok(true)
    }

    /// Removes the complete frames from the inbox, and keeps their events for the next poll.
    fn each_frame(&mut self, mut each: impl FnMut(&ResponseFrame<'_>)) -> Result<(), Error> {
        let mut start = 0;
        while let Some((frame, length)) =
            decode_response(&self.inbox[start..]).map_err(|_| Error::Disconnected)?
        {
            if self.ids.contains(&frame.id) {
                self.changes = self.changes.take().and_then(|it| with_event(it, &frame));
            }
            each(&frame);
            start += length;
        }
        self.inbox.drain(..start);
        Ok(())
    }
}

/// Adds the event of a watch to the changes. Returns `None` if it requires a reset.
fn with_event(mut changes: Changes, frame: &ResponseFrame<'_>) -> Option<Changes> {
    match frame.response {
        Response::Changed(change) => {
            let kind = if frame.is_collection { change.value } else { b"string" };
            let kind = (change.kind == ChangeKind::Set).then(|| String::from_utf8_lossy(kind));
            changes.insert(change.key.to_vec(), kind.map(Into::into));
        }
        // A move of slots sends a reply or ends the watch, and has no event for its keys.
        Response::Behind { .. } | Response::Reply { .. } | Response::Error { .. } => return None,
        _ => {}
    }
    let bytes: usize = changes.keys().map(Vec::len).sum();
    (changes.len() <= KEYS_MAX && bytes <= BYTES_MAX).then_some(changes)
}
