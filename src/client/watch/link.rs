//! A watch's connection to one server.
//!
//! A server sends nothing while no key changes, and neither does one that hangs or is partitioned.
//! After a silence, the client therefore sends a probe that the server can answer only while it is
//! in contact with the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_protocol::binary::{RequestHead, encode_request};
use kvorum_protocol::{KeyList, Limits, LogIndex, MembersLine, Read, Request, Response, Watch};

use super::{WatchEvent, event};
use crate::error::Error;
use crate::failure::Failure;
use crate::greeting::Home;
use crate::input::Input;
use crate::route::{End, EndReason, NodeIndex};
use crate::socket::{OPEN_TIMEOUT, Ready, Socket};

/// The silence after which a probe is sent, and the timeout of the probe.
const QUIET: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(1);

/// The request ids of the watch and of the probes. The handshake uses 0.
const WATCH_ID: u32 = 1;
const QUESTION_ID: u32 = 2;

/// A watch connection and its liveness timers.
#[derive(Debug)]
pub struct Link {
    socket: Arc<Socket>,
    input: Input,
    /// Its server.
    pub node: NodeIndex,
    heard_at: Instant,
    /// When the pending probe or watch request was sent.
    asked_at: Option<Instant>,
}

/// A message on a watch connection.
#[derive(Debug)]
pub enum Told {
    /// The watch has started after this entry.
    Begun(LogIndex),
    /// A key changed. `is_last` marks the last change of its log entry.
    Changed { event: WatchEvent, version: LogIndex, is_last: bool },
    /// All changes up to this entry have been sent.
    Progress(LogIndex),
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
    ) -> Result<(Link, MembersLine), Failure> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        let (socket, input, line) = Socket::open(address, home, deadline)?;
        let line = line.and_then(|line| MembersLine::parse(&line).ok());
        let line = line.ok_or(Failure::NotIntroduced)?;
        let mut link = Link {
            socket: Arc::new(socket),
            input,
            node,
            heard_at: Instant::now(),
            asked_at: None,
        };
        link.send(WATCH_ID, &Request::Watch(*watch), deadline)?;
        // Apply the probe timeout to the first reply.
        link.asked_at = Some(link.heard_at);
        Ok((link, line))
    }

    /// Returns the socket, so that another thread can interrupt the wait.
    pub fn socket(&self) -> &Arc<Socket> {
        &self.socket
    }

    fn send(&self, id: u32, request: &Request<'_>, deadline: Instant) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        let timeout_ms =
            u16::try_from(PATIENCE.as_millis()).expect("the timeout fits in 16 bits") / 2;
        encode_request(&mut bytes, &RequestHead { id, timeout_ms, ..Default::default() }, request);
        self.socket.send_all(&bytes, deadline)
    }

    /// Waits for the next message. Returns `None` at the deadline.
    ///
    /// # Errors
    /// The connection is unusable.
    pub fn hear(&mut self, deadline: Instant) -> Result<Option<Told>, Failure> {
        loop {
            while let Some(frame) = self.input.next_answer()? {
                self.asked_at = None;
                if let Some(told) = told(frame.id, &frame.response)? {
                    return Ok(Some(told));
                }
            }
            let now = Instant::now();
            let ends_at = match self.asked_at {
                Some(asked_at) => asked_at + PATIENCE,
                None => self.heard_at + QUIET,
            };
            let wanted = Ready { input: true, output: false };
            let wait = ends_at.min(deadline).saturating_duration_since(now);
            if self.socket.wait(wanted, wait)?.input {
                self.socket.receive_now(&mut self.input)?;
                self.heard_at = Instant::now();
                // Restart the timeout while a large reply is arriving.
                self.asked_at = self.asked_at.map(|_| self.heard_at);
                continue;
            }
            let now = Instant::now();
            if now >= ends_at && self.asked_at.is_some() {
                return Err(Failure::Silent);
            }
            if now >= ends_at {
                self.ask(now)?;
            }
            if now >= deadline {
                return Ok(None);
            }
        }
    }

    /// Sends the probe: an EXISTS without keys, which needs a read quorum like any other read.
    fn ask(&mut self, now: Instant) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let nothing = KeyList::encode(std::iter::empty(), &Limits::MAX, &mut scratch);
        let question = Request::Read(Read::Exists(nothing.expect("an empty list is valid")));
        self.send(QUESTION_ID, &question, now + PATIENCE)?;
        self.asked_at = Some(now);
        Ok(())
    }
}

/// Converts a frame. Returns `None` for a successful probe.
fn told(id: u32, response: &Response<'_>) -> Result<Option<Told>, Failure> {
    Ok(Some(match *response {
        Response::Error { code, message } => {
            let end = End { reason: EndReason::Refused(code), is_open: false };
            Told::Refused(Error::of(end, None).saying(message.to_owned()))
        }
        _ if id != WATCH_ID => return Ok(None),
        Response::Watching { from } => Told::Begun(from),
        Response::Changed(change) => {
            let (version, is_last) = (change.version, change.is_last);
            Told::Changed { event: event(&change), version, is_last }
        }
        Response::Progress { version } => Told::Progress(version),
        Response::Behind { .. } => Told::Behind,
        _ => return Err(Failure::Unasked),
    }))
}
