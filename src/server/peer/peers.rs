//! The reactor's interface to the other members. Each turn calls [`Peers::receive`] for incoming
//! messages, [`Peers::send`] for the core's messages, and finally [`Peers::flush`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::peer::wire::{self, Frame};
use kvorum_protocol::peer::{Lane, Message, Presence, Reason, Rejection};
use kvorum_protocol::{ClusterId, LogIndex, Member, MemberList, NodeId};
use kvorum_storage::LogTail;
use kvorum_storage::disk::Disk;
use kvorum_tls::Handshakes;
use mio::event::Event;
use mio::{Registry, Token, Waker};

use super::authentication::Authentication;
use super::keepalive::SharedLinks;
use super::known::Known;
use super::known_file::KnownFile;
use super::link::{End, Link, Origin, Stage};
use super::log_throttle::LogThrottle;
use super::resolve::Resolver;
use super::roster::Roster;
use super::round_trips::RoundTrips;
use super::route::{DialState, Route, lane_index};
use super::security::{Security, refine_end};
use crate::listener::Listener;
use crate::logging::{Tone, say_event};

/// The bit that marks a peer token. A client token has its slot in the lower half, which never
/// reaches this bit.
const PEER_TOKEN: u64 = 1 << 31;

/// Bytes read from one link per turn.
const READ_BUDGET_BYTES: usize = 4 << 20;

/// The most accepted connections in their handshake. Beyond that the least advanced, oldest one is
/// closed; a real member finishes long before.
pub(super) const PENDING_HANDSHAKES_MAX: usize = 16;

/// Returns the descriptors needed for `others` members, plus pending handshakes.
pub fn descriptors(others: usize) -> u64 {
    (4 * others + PENDING_HANDSHAKES_MAX + 2) as u64
}

/// Whether a token belongs to a peer connection.
pub fn is_peer(token: u64) -> bool {
    token & PEER_TOKEN != 0
}

/// The initial peer configuration.
pub struct PeersConfig {
    /// This node.
    pub id: NodeId,
    /// All members.
    pub members: MemberList,
    /// The log index of that list, if this node is joining; otherwise 0.
    pub join_index: LogIndex,
    /// This node, with its advertised addresses.
    pub own: Member,
    /// The configured members, whose addresses may be newer than those in the log.
    pub configured: Option<MemberList>,
    /// Further peer addresses, each of which may belong to any member.
    pub guesses: Vec<String>,
    /// Whether the configuration and the log share no address, so that the data directory may
    /// belong to another cluster.
    pub is_cluster_unverified: bool,
    /// The cluster that the data directory belongs to.
    pub cluster: ClusterId,
    /// The incarnation of the data directory.
    pub incarnation: u64,
    /// The durable log tail.
    pub durable: LogTail,
    /// The table of known voters.
    pub known: Known,
    /// The secrets of the peers.
    pub authentication: Authentication,
    /// Peer TLS, if enabled.
    pub security: Option<Security>,
    /// The peer port.
    pub listener: Listener,
    /// Whether to print each message.
    pub trace: bool,
    /// This node's HTTP port; 0 for none.
    pub http_port: u16,
    /// The data directory.
    pub disk: Arc<dyn Disk>,
}

/// All peer connections, including those that are not yet authenticated.
#[derive(Debug)]
pub struct Peers {
    pub(super) id: NodeId,
    pub(super) roster: Roster,
    /// This node, with its advertised addresses.
    pub(super) own: Member,
    /// See [`PeersConfig::is_cluster_unverified`]. Cleared by the first connection to a member.
    pub(super) is_cluster_unverified: bool,
    /// The cached member list with new addresses that the leader must log, if any. The outer `None`
    /// means that it must be recomputed.
    pub(super) moved: Option<Option<MemberList>>,
    pub(super) cluster: ClusterId,
    pub(super) incarnation: u64,
    /// A random id of this process.
    pub(super) boot: u64,
    /// The number of connections that this process has dialed.
    pub(super) epoch: u64,
    /// The durable log tail.
    pub(super) durable: LogTail,
    pub authentication: Authentication,
    pub(super) security: Option<Security>,
    pub(super) handshakes: Handshakes,
    /// See [`PeersConfig::http_port`].
    pub(super) http_port: u16,
    /// The cluster version that the open links were checked against.
    pub(super) checked_version: u16,
    pub(super) known: Known,
    pub(super) known_file: KnownFile,
    /// A fatal rejection: this node has lost data, was removed, or belongs to another cluster.
    fatal_rejection: Option<Rejection>,
    /// The end of the [delay](Peers::delay_election) of this node's first election.
    pub(super) election_at: Option<Instant>,
    trace: bool,
    pub(super) registry: Registry,
    pub(super) listener: Listener,
    /// When to accept next; `None` while no connection is known to be pending.
    pub(super) accept_at: Option<Instant>,
    pub(super) resolver: Resolver,
    /// One for each other member.
    pub(super) routes: BTreeMap<NodeId, Route>,
    pub(super) links: BTreeMap<u64, Box<Link>>,
    /// Holds `links` while they are lent to the watchdog.
    pub(super) shared_links: SharedLinks,
    /// Removed members, which stay connected while they are still the leader.
    pub(super) leaving: Vec<NodeId>,
    links_made: u32,
    /// Links with pending events, each at most once.
    queue: VecDeque<u64>,
    /// Links with unsent output, each at most once.
    pub(super) dirty: Vec<u64>,
    /// The presence frames of this turn, each with its sender and its link.
    pub(super) presence: Vec<(NodeId, u64, Presence)>,
    pub(super) log_throttle: LogThrottle,
    pub round_trips: RoundTrips,
}

impl Peers {
    /// Starts listening and dialing. `listener` is the token of the listening socket; `waker`
    /// interrupts the poll.
    ///
    /// # Errors
    /// A system call fails.
    pub fn start(
        config: PeersConfig,
        registry: Registry,
        listener: Token,
        waker: Arc<Waker>,
    ) -> std::io::Result<Peers> {
        config.listener.register(&registry, listener)?;
        let roster = Roster::new(config.id, config.members, config.join_index);
        let configured = |id| config.configured.as_ref().and_then(|list| list.get(id));
        let routes = roster.others().map(|member| {
            let configured = configured(member.id).map(|member| member.peer.clone());
            (member.id, Route { configured, guesses: config.guesses.clone(), ..Route::new(member) })
        });
        Ok(Peers {
            id: config.id,
            routes: routes.collect(),
            roster,
            own: config.own,
            is_cluster_unverified: config.is_cluster_unverified,
            moved: None,
            cluster: config.cluster,
            incarnation: config.incarnation,
            boot: rand::random(),
            epoch: 0,
            durable: config.durable,
            authentication: config.authentication,
            security: config.security,
            handshakes: Handshakes::default(),
            http_port: config.http_port,
            checked_version: 0,
            known: config.known,
            known_file: KnownFile::start(
                config.disk,
                (config.id, config.incarnation),
                Arc::clone(&waker),
            ),
            fatal_rejection: None,
            election_at: None,
            trace: config.trace,
            registry,
            listener: config.listener,
            accept_at: None,
            resolver: Resolver::new(waker),
            links: BTreeMap::new(),
            shared_links: SharedLinks::default(),
            leaving: Vec::new(),
            links_made: 0,
            queue: VecDeque::new(),
            dirty: Vec::new(),
            presence: Vec::new(),
            log_throttle: LogThrottle::default(),
            round_trips: RoundTrips::default(),
        })
    }

    /// Returns the known incarnations of current and former voters.
    pub fn incarnations(&self) -> BTreeMap<NodeId, u64> {
        self.known.all_incarnations()
    }

    /// Whether this node has a connection to a member.
    pub fn is_connected(&self, member: NodeId) -> bool {
        self.routes.get(&member).is_some_and(Route::is_open)
    }

    /// Returns a member's HTTP port, which is on the host of its client address.
    pub fn http_port(&self, member: NodeId) -> Option<u16> {
        self.routes.get(&member).map(|route| route.http_port).filter(|port| *port != 0)
    }

    // Readiness events

    /// Records that a connection is pending on the peer port.
    pub fn on_pending_connection(&mut self, now: &Now) {
        self.accept_at = Some(now.monotonic);
    }

    /// Records a readiness event for the link `token`.
    pub fn on_event(&mut self, token: u64, event: &Event) {
        let Some(link) = self.links.get_mut(&token) else { return };
        link.on_event(event);
        if !link.queued {
            link.queued = true;
            self.queue.push_back(token);
        }
    }

    /// Whether the poll must not sleep.
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the next timer deadline.
    pub fn deadline(&self) -> Instant {
        let routes = self.routes.values().map(Route::deadline);
        let links = self.links.values().map(|link| link.deadline);
        let accept = self.accept_at.unwrap_or(Instant::NEVER);
        routes.chain(links).fold(accept, Instant::min)
    }

    // The turn

    /// Passes received messages to the core, and maintains the connections.
    pub fn receive(&mut self, now: &Now, node: &mut Node) {
        self.follow_members(now, node);
        self.follow_version(now, node);
        self.handshakes.begin_turn();
        for _ in 0..self.queue.len() {
            let Some(id) = self.queue.pop_front() else { break };
            self.serve(id, now, node);
        }
        self.admit_persisted(now, node);
        self.accept(now, node);
        self.dial_resolved(now, node);
        self.end_timed_out(now, node);
        self.dial_due(now, node);
        self.warn_one_way_members(now);
        self.log_moves(now, node);
        self.end_election_delay(now, node);
        for (to, probe) in self.round_trips.probes(now.monotonic, node) {
            self.send(now, to, &probe);
        }
    }

    /// Queues a message, or drops it if the member is not connected.
    pub fn send(&mut self, now: &Now, to: NodeId, message: &Message) {
        // The use of keys may be lost, and must not delay the entries for a slow member.
        if matches!(message, Message::Usage { .. }) && !self.has_bulk_capacity(to) {
            return;
        }
        let Some(route) = self.routes.get_mut(&to) else { return };
        let Some(id) = route.open_link(message.lane()) else { return };
        if self.trace {
            trace(now, self.id, to, message);
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        link.outbox.push(message);
        mark_dirty(link, &mut self.dirty);
        // A leader sends no acknowledgements, so it reports its durable index with the heartbeat.
        let LogTail { term, last } = self.durable;
        let sent = &mut route.sent_durable;
        if matches!(message, Message::Heartbeat { term: led, .. } if *led == term) && *sent < last {
            *sent = last;
            link.outbox.append(|out| wire::encode_durable(term, last, out));
        }
    }

    /// Records the durable log tail, and reports a higher term to the other members.
    pub fn set_durable(&mut self, durable: LogTail) {
        let has_term = durable.term > self.durable.term;
        self.durable = durable;
        if !has_term {
            return;
        }
        for route in self.routes.values_mut() {
            route.sent_durable = LogIndex(0);
            let Some(id) = route.open_link(Lane::Control) else { continue };
            let Some(link) = self.links.get_mut(&id) else { continue };
            link.outbox.append(|out| wire::encode_durable(durable.term, LogIndex(0), out));
            mark_dirty(link, &mut self.dirty);
        }
    }

    /// Sends the queued messages, with one write per connection.
    pub fn flush(&mut self, now: &Now, node: &mut Node) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            let Some(link) = self.links.get_mut(&id) else { continue };
            link.dirty = false;
            if let Err(end) = link.send() {
                self.end(id, end, now, node);
            }
        }
        self.dirty = dirty;
    }

    /// Yields the members that are not connected because their secret differs.
    pub fn with_other_secret(&self) -> impl Iterator<Item = NodeId> {
        self.routes.values().filter(|it| it.has_other_secret && !it.is_joined).map(|it| it.member)
    }

    /// Takes a rejection that must stop this node: it has lost data, was removed, or belongs to
    /// another cluster.
    pub fn take_fatal_rejection(&mut self) -> Option<Rejection> {
        self.fatal_rejection.take()
    }

    // Links

    /// Returns a new link id.
    pub(super) fn next_id(&mut self) -> u64 {
        self.links_made = self.links_made.wrapping_add(1);
        u64::from(self.links_made) << 32 | PEER_TOKEN
    }

    fn serve(&mut self, id: u64, now: &Now, node: &mut Node) {
        let Some(mut link) = self.links.remove(&id) else { return };
        link.queued = false;
        let advanced = self.advance(&mut link, now, node);
        if advanced.is_ok() && link.is_readable() {
            link.queued = true;
            self.queue.push_back(id);
        }
        self.links.insert(id, link);
        if let Err(end) = advanced {
            self.end(id, end, now, node);
        }
    }

    /// Advances a link: connects, sends and reads.
    fn advance(&mut self, link: &mut Link, now: &Now, node: &mut Node) -> Result<(), End> {
        if matches!(link.stage, Stage::Connecting) {
            if !link.is_connected()? {
                return Ok(());
            }
            self.secure_dialed(link)?;
            self.send_hello(link, now, node);
        }
        if link.is_new && !self.detect_tls(link)? {
            return Ok(());
        }
        link.send()?;
        // The TLS handshake budget is spent; read in the next turn.
        if link.is_readable() && !self.has_handshake_budget(link) {
            return Ok(());
        }
        let mut bytes = 0;
        while link.is_readable() && bytes < READ_BUDGET_BYTES {
            bytes += link.fill()?;
            while let Some(frame) = link.next_frame()? {
                match link.stage {
                    Stage::Open => self.on_message(link, &frame, now, node)?,
                    _ => self.on_handshake_frame(link, &frame, now, node)?,
                }
            }
        }
        if bytes > 0 && link.is_unfinished() {
            self.on_partial_frame(link, now, node);
        }
        link.send()
    }

    fn on_message(
        &mut self,
        link: &Link,
        frame: &bytes::Bytes,
        now: &Now,
        node: &mut Node,
    ) -> Result<(), End> {
        let Origin::Accepted(Some(caller)) = link.origin else {
            // A member sends only on connections that it has dialed.
            return Err(End::Malformed(kvorum_protocol::DecodeError::Invalid("direction")));
        };
        let from = caller.member;
        if let Some(presence) = Presence::decode_frame(frame)? {
            self.presence.push((from, link.id, presence));
            return Ok(());
        }
        match wire::decode(frame)? {
            Frame::Message(message) => {
                if self.trace {
                    trace(now, from, self.id, &message);
                }
                if self.round_trips.take(now.monotonic, from, &message) {
                    return Ok(());
                }
                let acknowledged = match message {
                    Message::Ack { term, durable, .. } => Some((term, durable)),
                    _ => None,
                };
                let is_log = matches!(message, Message::Append(_) | Message::SnapshotChunk(_));
                if let Err(violation) = node.receive(now, from, message) {
                    if is_log {
                        self.reject_if_lone(from, now, node);
                    }
                    return Err(violation.into());
                }
                if let Some((term, durable)) = acknowledged {
                    self.known.learn_durable(from, term, durable);
                }
            }
            Frame::Durable { term, last } => {
                self.known.learn_durable(from, term, last);
                if self.known.learn_term(from, term) {
                    self.known_file.submit(&self.known);
                }
            }
        }
        Ok(())
    }

    /// Counts a partly received message as a sign that its sender is alive.
    fn on_partial_frame(&self, link: &Link, now: &Now, node: &mut Node) {
        if let (Stage::Open, Origin::Accepted(Some(caller))) = (&link.stage, &link.origin) {
            node.cluster().note_contact(now, caller.member);
        }
    }

    fn end_timed_out(&mut self, now: &Now, node: &mut Node) {
        loop {
            let late = self.links.values().find(|link| link.deadline <= now.monotonic);
            let Some(id) = late.map(|link| link.id) else { return };
            self.end(id, End::TimedOut, now, node);
        }
    }

    /// Closes a link, updates its route, and logs the reason.
    pub(super) fn end(&mut self, id: u64, end: End, now: &Now, node: &mut Node) {
        let Some(mut link) = self.links.remove(&id) else { return };
        let end = refine_end(end, &link);
        if matches!(end, End::Refuses(_)) {
            link.shut_down();
        }
        // Errors are harmless: closing the descriptor also deregisters it.
        let _ = self.registry.deregister(link.source());
        match &end {
            // A learner has no votes or acknowledgements to lose.
            End::Refused { refusal, is_authentic: true }
                if refusal.reason == Reason::Amnesia && self.roster.is_voter()
                    || refusal.reason == Reason::Removed =>
            {
                self.fatal_rejection = Some(refusal.clone());
                return;
            }
            _ => {}
        }
        match link.origin {
            Origin::Dialed { member, lane, .. } => {
                if self.is_of_another_cluster(member, &end)
                    && let End::Refused { refusal, .. } | End::Refuses(refusal) = &end
                {
                    self.fatal_rejection = Some(refusal.clone());
                    return;
                }
                let was_open = matches!(link.stage, Stage::Open);
                self.dial_ended(member, lane, was_open, &end, now, node);
            }
            Origin::Accepted(Some(caller)) => {
                let Some(route) = self.routes.get_mut(&caller.member) else { return };
                let incoming = &mut route.incoming[lane_index(caller.lane)];
                if *incoming == Some(id) {
                    *incoming = None;
                    // Redial now, to detect quickly whether its process is gone.
                    route.redial_now(now.monotonic);
                }
                match end {
                    End::Malformed(_) | End::Violation(_) => {
                        log::warn!("member {}: {end}", route.member)
                    }
                    _ => log::debug!("member {}: {end}", route.member),
                }
            }
            Origin::Accepted(None) => self.unauthenticated_ended(&link.address, &end, now),
        }
    }

    pub(super) fn dial_ended(
        &mut self,
        member: NodeId,
        lane: Lane,
        was_open: bool,
        end: &End,
        now: &Now,
        node: &mut Node,
    ) {
        let Some(route) = self.routes.get_mut(&member) else { return };
        let has_other_secret = matches!(
            end,
            End::Refused { refusal, .. } | End::Refuses(refusal) if refusal.reason == Reason::Secret
        );
        let dial = route.dial(lane);
        dial.refused_secrets += usize::from(has_other_secret);
        if has_other_secret && self.authentication.has_another(dial.refused_secrets) {
            dial.state = DialState::Waiting(now.monotonic);
            return;
        }
        route.has_other_secret = has_other_secret;
        let dial = route.dial(lane);
        let is_optional = self.security.as_ref().is_some_and(|security| !security.is_required);
        if matches!(end, End::NoTls) && is_optional {
            dial.fall_back_to_plaintext(now.monotonic);
            log::debug!("member {member}: no TLS yet, retrying in plaintext");
            return;
        }
        if was_open {
            dial.broke(now.monotonic);
        } else {
            dial.failed(now.monotonic);
        }
        let is_only_address = route.is_only_address(lane);
        let address = &route.dials[lane_index(lane)].address;
        let line = match end {
            End::Broken(_) | End::Closed | End::TimedOut if !was_open => "unreachable".into(),
            _ => end.to_string(),
        };
        if std::mem::take(&mut route.is_joined) {
            node.cluster().member_disconnected(member);
            log::warn!("member {member} ({address}): connection lost: {end}; reconnecting");
            // Do not also log the failed redials that follow.
            route.last_error = Some("unreachable".into());
        } else if !was_open && !route.is_guess(address) && route.last_error.as_ref() != Some(&line)
        {
            log::warn!("cannot connect to member {member} ({address}): {end}; retrying");
            route.last_error = Some(line);
        }
        let is_refused = matches!(
            end,
            End::Broken(error) if error.kind() == std::io::ErrorKind::ConnectionRefused
        );
        if is_refused && is_only_address && !route.has_incoming() {
            node.member_lost(now, member);
        }
    }

    fn unauthenticated_ended(&mut self, address: &str, end: &End, now: &Now) {
        match end {
            // A port probe, or an abandoned attempt.
            End::Broken(_) | End::Closed => log::debug!("peer port: {address}: {end}"),
            // Expected during a migration to TLS: the peer redials in plaintext.
            End::UnexpectedTls => log::info!("peer port: {address}: {end}"),
            _ => {
                let line = end.to_string();
                if self.log_throttle.is_new(&line, now.monotonic) {
                    log::warn!("peer port: connection from {address} closed: {line}");
                }
            }
        }
    }
}

pub(super) fn mark_dirty(link: &mut Link, dirty: &mut Vec<u64>) {
    if !link.dirty {
        link.dirty = true;
        dirty.push(link.id);
    }
}

/// Prints a message as one line: uptime in seconds, sender, receiver, and the message in the Raft
/// paper's terms.
fn trace(now: &Now, from: NodeId, to: NodeId, message: &Message) {
    let since_start: Duration = now.monotonic.since(Instant::default());
    let (seconds, micros) = (since_start.as_secs(), since_start.subsec_micros());
    let line = message.trace(from);
    say_event(Tone::Trace, &format!("{seconds}.{micros:06} {from}->{to} {line}"));
}
