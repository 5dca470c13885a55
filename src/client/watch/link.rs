//! A watch's connection to one server.
//!
//! A server sends nothing while no key changes, and neither does one that hangs or is partitioned.
//! After a silence, the client therefore sends a probe that the server can answer only while it is
//! in contact with the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::{RequestHead, ResponseFrame, encode_request};
use kvorum_protocol::shards::{Handover, Message as _};
use kvorum_protocol::{KeyList, Limits, LogIndex, MembersLine, Read, Request, Response, Watch};

use super::{WatchEvent, event};
use crate::error::Error;
use crate::failure::Failure;
use crate::greeting::Home;
use crate::input::Input;
use crate::route::{End, EndReason, NodeIndex};
use crate::socket::{OPEN_TIMEOUT, Ready, Socket};
use crate::value::Value;

/// The silence after which a probe is sent, and the timeout of the probe.
const PROBE_AFTER: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The request ids of the watch and of the probes. The handshake is over before they are used.
const WATCH_ID: u32 = 1;
const PROBE_ID: u32 = 2;

/// A watch connection and its liveness timers.
#[derive(Debug)]
pub struct Link {
    socket: Arc<Socket>,
    input: Input,
    /// Its server.
    pub node: NodeIndex,
    received_at: Instant,
    /// When the pending probe or watch request was sent.
    probed_at: Option<Instant>,
}

/// A message on a watch connection.
#[derive(Debug)]
pub enum Message {
    /// The watch has started after this entry.
    Begun(LogIndex),
    /// A key changed. `is_last` marks the last change of its log entry.
    Changed { event: WatchEvent, version: LogIndex, is_last: bool },
    /// All changes up to this entry have been sent.
    Progress(LogIndex),
    /// This entry has moved slots to or from the group.
    Handover(LogIndex, Box<Handover>),
    /// The server's history no longer contains the next changes.
    Behind,
    /// The server rejected the watch, or has lost contact with the cluster.
    Refused(Error),
}

impl Link {
    /// Connects to a server and starts the watch there.
    ///
    /// # Errors
    /// The server is unreachable or belongs to another cluster.
    pub fn open(
        address: &str,
        home: &Home,
        node: NodeIndex,
        watch: &Watch<'_>,
        with_collections: bool,
    ) -> Result<(Link, MembersLine), Failure> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        let (socket, input, line) = Socket::open(address, home, deadline)?;
        let line = line.and_then(|line| MembersLine::parse(&line).ok());
        let line = line.ok_or(Failure::NotIntroduced)?;
        let mut link = Link {
            socket: Arc::new(socket),
            input,
            node,
            received_at: Instant::now(),
            probed_at: None,
        };
        let head = RequestHead { id: WATCH_ID, with_collections, ..RequestHead::default() };
        link.send(head, &Request::Watch(*watch), deadline)?;
        // Apply the probe timeout to the first reply.
        link.probed_at = Some(link.received_at);
        Ok((link, line))
    }

    /// Returns the socket, so that another thread can interrupt the wait.
    pub fn socket(&self) -> &Arc<Socket> {
        &self.socket
    }

    fn send(
        &self,
        head: RequestHead,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        let timeout_ms =
            u16::try_from(PROBE_TIMEOUT.as_millis()).expect("the timeout fits in 16 bits") / 2;
        encode_request(&mut bytes, &RequestHead { timeout_ms, ..head }, request);
        self.socket.send_all(&bytes, deadline)
    }

    /// Waits for the next message. Returns `None` at the deadline.
    ///
    /// # Errors
    /// The connection is unusable.
    pub fn receive(&mut self, deadline: Instant) -> Result<Option<Message>, Failure> {
        loop {
            while let Some(frame) = self.input.next_answer()? {
                self.probed_at = None;
                if let Some(message) = message(&frame)? {
                    return Ok(Some(message));
                }
            }
            let now = Instant::now();
            let ends_at = match self.probed_at {
                Some(probed_at) => probed_at + PROBE_TIMEOUT,
                None => self.received_at + PROBE_AFTER,
            };
            let wanted = Ready { input: true, output: false };
            let wait = ends_at.min(deadline).saturating_duration_since(now);
            if self.socket.wait(wanted, wait)?.input {
                self.socket.receive_now(&mut self.input)?;
                self.received_at = Instant::now();
                // Restart the timeout while a large reply is arriving.
                self.probed_at = self.probed_at.map(|_| self.received_at);
                continue;
            }
            let now = Instant::now();
            if now >= ends_at && self.probed_at.is_some() {
                return Err(Failure::Silent);
            }
            if now >= ends_at {
                self.send_probe(now)?;
            }
            if now >= deadline {
                return Ok(None);
            }
        }
    }

    /// Sends the probe: an EXISTS without keys, which needs a read quorum like any other read.
    fn send_probe(&mut self, now: Instant) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let nothing = KeyList::encode(std::iter::empty(), &Limits::MAX, &mut scratch);
        let probe = Request::Read(Read::Exists(nothing.expect("an empty list is valid")));
        let head = RequestHead { id: PROBE_ID, ..RequestHead::default() };
        self.send(head, &probe, now + PROBE_TIMEOUT)?;
        self.probed_at = Some(now);
        Ok(())
    }
}

/// Converts a frame. Returns `None` for a successful probe.
fn message(frame: &ResponseFrame<'_>) -> Result<Option<Message>, Failure> {
    Ok(Some(match frame.response {
        Response::Error { code, message } => {
            let end = End { reason: EndReason::Refused(code), is_open: false };
            Message::Refused(Error::of(end, None).with_message(message.to_owned()))
        }
        _ if frame.id != WATCH_ID => return Ok(None),
        Response::Watching { from } => Message::Begun(from),
        Response::Changed(change) => {
            let (version, is_last) = (change.version, change.is_last);
            Message::Changed { event: event(&change, frame.is_collection), version, is_last }
        }
        Response::Progress { version } => Message::Progress(version),
        Response::Reply { version, reply } => {
            let handover =
                Value::decode(reply).and_then(|it| Handover::decode(it.as_bytes()?).ok());
            Message::Handover(version, Box::new(handover.ok_or(Failure::Unasked)?))
        }
        Response::Behind { .. } => Message::Behind,
        _ => return Err(Failure::Unasked),
    }))
}
