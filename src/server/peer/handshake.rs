//! Establishes peer connections: dialing, accepting and the handshake.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use kvorum_core::{Instant, Node, Now};
use kvorum_protocol::cluster_version::ACCEPTED_MIN;
use kvorum_protocol::limits::MEMBERS_MAX;
use kvorum_protocol::peer::handshake::{Acceptor, Dialer, Failure, Step};
use kvorum_protocol::peer::{Introduction, Lane, Reason, Rejection, VERSION, wire};
use kvorum_protocol::{LogIndex, NodeId, Term};
use mio::net::TcpStream;
use mio::{Interest, Token};
use socket2::{SockRef, TcpKeepalive};

use super::link::{Caller, End, Link, Origin, Stage};
use super::peers::{PENDING_HANDSHAKES_MAX, Peers};
use super::resolve::Resolver;
use super::route::{DialState, LANES, Route, lane_index};
use crate::listener::Accepted;

/// The connect timeout. The kernel retransmits a SYN after one second and then backs off, so
/// redialing recovers sooner.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The handshake timeout.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// How long a reachable member may take to connect back. It retries twice a second.
const CALL_BACK_MAX: Duration = Duration::from_secs(3);

/// Connections accepted in one turn.
const ACCEPTS_PER_TURN: usize = 16;

/// Delay before accepting again after an error.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Neither node can tell which of them has the data that the operator wants.
const OTHER_RESTORE: &str = "the two nodes are from different restores of one backup; stop the \
    nodes of the earlier one, and restore them anew";

impl Peers {
    // Dialing

    /// Dials the lanes whose backoff has elapsed.
    pub(super) fn dial_due(&mut self, now: &Now, node: &mut Node) {
        let is_due = |route: &&Route| route.deadline() <= now.monotonic;
        let due: Vec<NodeId> = self.routes.values().filter(is_due).map(|r| r.member).collect();
        for member in due {
            for lane in LANES {
                let Some(route) = self.routes.get_mut(&member) else { continue };
                let state = route.dial(lane).state;
                if matches!(state, DialState::Waiting(due) if due <= now.monotonic) {
                    self.dial(member, lane, now, node);
                }
            }
        }
    }

    /// Warns about reachable members that do not connect back, and so cannot send to this node.
    pub(super) fn warn_one_way_members(&mut self, now: &Now) {
        for route in self.routes.values_mut() {
            if route.expected_at > now.monotonic {
                continue;
            }
            route.expected_at = Instant::NEVER;
            if route.is_open() && !route.has_incoming() {
                log::warn!(
                    "member {} accepts connections but does not connect back to this node at {}; \
                     if that address is wrong, restart this node with the correct --member \
                     {}=CLIENT/PEER",
                    route.member,
                    self.own.peer,
                    self.id
                );
            }
        }
    }

    fn dial(&mut self, member: NodeId, lane: Lane, now: &Now, node: &mut Node) {
        let Some(route) = self.routes.get_mut(&member) else { return };
        let address = route.next_address(lane);
        if let Some(number) = Resolver::number(&address) {
            return self.connect(member, lane, number, now, node);
        }
        match self.resolver.begin(member, lane, &address) {
            Ok(()) => route.dial(lane).state = DialState::Resolving,
            Err(error) => self.dial_failed(member, lane, error, now, node),
        }
    }

    /// Connects to the members whose names are resolved.
    pub(super) fn dial_resolved(&mut self, now: &Now, node: &mut Node) {
        for resolved in self.resolver.take() {
            let (member, lane) = (resolved.member, resolved.lane);
            let Some(route) = self.routes.get_mut(&member) else { continue };
            match resolved.addresses {
                Ok(addresses) => {
                    let turn = route.turn(lane, addresses.len());
                    self.connect(member, lane, addresses[turn], now, node);
                }
                Err(error) => self.dial_failed(member, lane, error, now, node),
            }
        }
    }

    fn connect(
        &mut self,
        member: NodeId,
        lane: Lane,
        address: SocketAddr,
        now: &Now,
        node: &mut Node,
    ) {
        let connected = TcpStream::connect(address).and_then(|mut stream| {
            prepare(&stream)?;
            let id = self.next_id();
            self.register(&mut stream, id)?;
            Ok((stream, id))
        });
        match connected {
            Ok((stream, id)) => {
                let origin = Origin::Dialed { member, lane, boot: None };
                let deadline = now.monotonic.after(CONNECT_MAX);
                let stage = Stage::Connecting;
                let link = Link::new(stream, id, address.to_string(), origin, stage, deadline);
                self.links.insert(id, Box::new(link));
                let route = self.routes.get_mut(&member).expect("the route was found above");
                route.dial(lane).state = DialState::Busy(id);
            }
            Err(error) => self.dial_failed(member, lane, error, now, node),
        }
    }

    fn dial_failed(
        &mut self,
        member: NodeId,
        lane: Lane,
        error: io::Error,
        now: &Now,
        node: &mut Node,
    ) {
        self.dial_ended(member, lane, false, &End::Broken(error), now, node);
    }

    fn register(&self, stream: &mut TcpStream, id: u64) -> io::Result<()> {
        const { assert!(usize::BITS == 64, "a token is two 32-bit halves") };
        #[allow(clippy::cast_possible_truncation)]
        let token = Token(id as usize);
        self.registry.register(stream, token, Interest::READABLE | Interest::WRITABLE)
    }

    /// Sends HELLO on a newly connected link.
    pub(super) fn send_hello(&mut self, link: &mut Link, now: &Now, node: &Node) {
        let Origin::Dialed { member, lane, .. } = link.origin else {
            unreachable!("only dialed links have a connect stage")
        };
        self.epoch += 1;
        let Some(route) = self.routes.get(&member) else { return };
        let dial = &route.dials[lane_index(lane)];
        let own = self.introduction(member, lane, node);
        let secret = self.authentication.offered(dial.refused_secrets);
        link.stage = Stage::Dialing(link.outbox.append(|out| Dialer::new(own, secret, out)));
        link.deadline = now.monotonic.after(HANDSHAKE_MAX);
    }

    // Accepting

    /// Accepts pending connections, and starts their handshakes.
    pub(super) fn accept(&mut self, now: &Now, node: &mut Node) {
        if self.accept_at.is_none_or(|at| at > now.monotonic) {
            return;
        }
        for _ in 0..ACCEPTS_PER_TURN {
            match self.listener.accept(drop) {
                Ok(Accepted::Connection(stream, address)) => {
                    if let Err(error) = self.adopt(stream, address, now, node) {
                        log::warn!(
                            "peer port: cannot set up the connection from {address}: {error}"
                        );
                    }
                }
                Ok(Accepted::Rejected) => {
                    log::warn!("peer port: out of file descriptors; raise the limit (ulimit -n)");
                }
                Ok(Accepted::Empty) => {
                    self.accept_at = None;
                    return;
                }
                Err(error) => {
                    log::warn!("peer port: cannot accept a connection: {error}");
                    self.accept_at = Some(now.monotonic.after(ACCEPT_RETRY));
                    return;
                }
            }
        }
    }

    fn adopt(
        &mut self,
        mut stream: TcpStream,
        address: SocketAddr,
        now: &Now,
        node: &mut Node,
    ) -> io::Result<()> {
        prepare(&stream)?;
        let is_pending = |link: &Link| matches!(link.origin, Origin::Accepted(None));
        let pending = self.links.values().filter(|link| is_pending(link));
        if pending.clone().count() >= PENDING_HANDSHAKES_MAX
            && let Some(victim) = pending.min_by_key(|link| (link.auth_progress(), link.deadline))
        {
            self.end(victim.id, End::TooManyHandshakes, now, node);
        }
        let id = self.next_id();
        self.register(&mut stream, id)?;
        // The acceptor learns the actual peer and lane from the caller.
        let own = self.introduction(self.id, Lane::Control, node);
        let mut acceptor = Acceptor::new(own, self.authentication.expected());
        if self.authentication.is_optional() {
            acceptor.make_secret_optional();
        }
        let stage = Stage::Accepting(acceptor);
        let deadline = now.monotonic.after(HANDSHAKE_MAX);
        let origin = Origin::Accepted(None);
        let link = Link::new(stream, id, address.to_string(), origin, stage, deadline);
        self.links.insert(id, Box::new(link));
        Ok(())
    }

    // The handshake

    fn introduction(&self, to: NodeId, lane: Lane, node: &Node) -> Introduction {
        let (members_index, members) = self.roster.committed();
        Introduction {
            version: VERSION,
            cluster_version: node.replicated().versions().accepted(),
            http_port: self.http_port,
            from: self.id,
            to,
            lane,
            cluster: self.cluster,
            incarnation: self.incarnation,
            boot: self.boot,
            epoch: self.epoch,
            members: members.fingerprint(),
            members_index,
            address: self.advertised_address(),
            term: self.durable.term,
            durable: self.durable.last,
            // The handshake sets it.
            has_secret: false,
            nonce: rand::random(),
            known: self.known.incarnations(),
        }
    }

    /// Processes one handshake frame.
    pub(super) fn on_handshake_frame(
        &mut self,
        link: &mut Link,
        frame: &Bytes,
        now: &Now,
        node: &mut Node,
    ) -> Result<(), End> {
        if self.lacks_tls(link)
            && let Stage::Accepting(acceptor) = &mut link.stage
        {
            let refusal = Rejection::needs_tls(self.id);
            link.outbox.append(|out| acceptor.refuse(&refusal, out));
            return Err(End::Refuses(refusal));
        }
        let Link { stage, outbox, .. } = link;
        let step = match stage {
            Stage::Dialing(dialer) => outbox.append(|out| dialer.receive(frame, out)),
            Stage::Accepting(acceptor) => {
                outbox.append(|out| acceptor.receive(frame, self.roster.list(), out))
            }
            Stage::Connecting | Stage::Open => unreachable!("not in a handshake"),
        };
        match step {
            Ok(Step::Wait) => Ok(()),
            Ok(Step::Judge(theirs)) => self.authorize(link, theirs, now, node),
            Ok(Step::Ready) => self.joined(link, now, node),
            Err(Failure::Malformed(error)) => Err(End::Malformed(error)),
            Err(Failure::Refuses(refusal)) => Err(End::Refuses(refusal)),
            Err(Failure::Refused { mut refusal, is_authentic }) => {
                let theirs = match stage {
                    Stage::Dialing(dialer) => dialer.theirs(),
                    Stage::Accepting(acceptor) => acceptor.theirs(),
                    Stage::Connecting | Stage::Open => None,
                };
                // The rejection may come from an identically configured cluster at the member's old
                // address.
                let mut is_another = theirs.as_ref().is_some_and(|it| self.known.is_another(it));
                // A restored node that has stored no entry yet has none to lose.
                let raft = node.raft();
                let is_restored = self.roster.committed().0 == LogIndex(0)
                    && raft.log().committed_end().term > Term(0);
                if refusal.reason == Reason::Amnesia
                    && is_restored
                    && (raft.skipped_since_restore().is_some()
                        || theirs.is_some_and(|it| self.known.contradicts(&it)))
                {
                    is_another = true;
                    refusal.sentence = OTHER_RESTORE.into();
                }
                Err(End::Refused { refusal, is_authentic: is_authentic && !is_another })
            }
        }
    }

    /// Decides whether to admit an authenticated peer. Admission waits until the peer's incarnation
    /// and term are durable here, so that a restart cannot lose them after its votes have counted.
    fn authorize(
        &mut self,
        link: &mut Link,
        theirs: Introduction,
        now: &Now,
        node: &mut Node,
    ) -> Result<(), End> {
        // Before its first term, this node has counted no vote or entry of the former directory,
        // which may have been an empty one in the place of a volume.
        if node.raft().term() == Term(0) && self.known.is_another(&theirs) {
            self.known.forget(theirs.from);
        }
        // A rebuild cannot retire the ids that its log has never seen. The list is that of the
        // rebuild only once this node has committed an entry after it.
        let is_lost = self.roster.list().get(theirs.from).is_none()
            && theirs.predates_rebuild(node.raft().log().committed_end().term);
        // Such a peer is about to reject this node, which must not adopt its records.
        let is_of_other_restore = node.raft().skipped_since_restore().is_some()
            && theirs.known.iter().any(|&(id, it)| id == self.id && it != self.incarnation);
        let authorized = match is_lost || self.roster.is_removed(theirs.from) {
            true => Err(Rejection::removed(self.id, theirs.from)),
            false if is_of_other_restore => {
                Err(Rejection { reason: Reason::Cluster, sentence: OTHER_RESTORE.into() })
            }
            false => self.known.authorize(self.id, &theirs, self.roster.list()),
        };
        let authorized = self.authentication.check_user(&theirs, link.source()).and(authorized);
        if let Err(refusal) = authorized.and_then(|()| check_cluster_version(&theirs, node)) {
            let Link { stage, outbox, .. } = link;
            outbox.append(|out| match stage {
                Stage::Dialing(dialer) => dialer.refuse(&refusal, out),
                Stage::Accepting(acceptor) => acceptor.refuse(&refusal, out),
                Stage::Connecting | Stage::Open => unreachable!("not in a handshake"),
            });
            return Err(End::Refuses(refusal));
        }
        self.check_own_log(&theirs, node)?;
        let has_changed = self.known.learn(self.id, &theirs, self.roster.list());
        // Learners are not persisted. Only this peer's own record must be durable first.
        let is_safe = !self.known.holds(&theirs) || self.known_file.holds(&theirs);
        if has_changed || !is_safe {
            self.known_file.submit(&self.known);
        }
        if is_safe {
            return self.admit(link, &theirs, now, node);
        }
        link.authorized = Some(theirs);
        Ok(())
    }

    /// Admits the peers whose records have become durable.
    pub(super) fn admit_persisted(&mut self, now: &Now, node: &mut Node) {
        let is_safe = |link: &&Link| {
            link.authorized.as_ref().is_some_and(|theirs| self.known_file.holds(theirs))
        };
        let links = self.links.values().map(Box::as_ref);
        let ids: Vec<u64> = links.filter(is_safe).map(|link| link.id).collect();
        for id in ids {
            // Admitting one link may have closed another.
            let Some(mut link) = self.links.remove(&id) else { continue };
            let theirs = link.authorized.take().expect("filtered above");
            let admit = self.admit(&mut link, &theirs, now, node).and_then(|()| link.send());
            self.links.insert(id, link);
            if let Err(end) = admit {
                self.end(id, end, now, node);
            }
        }
    }

    fn admit(
        &mut self,
        link: &mut Link,
        theirs: &Introduction,
        now: &Now,
        node: &mut Node,
    ) -> Result<(), End> {
        let Stage::Dialing(dialer) = &mut link.stage else {
            return self.welcome(link, theirs, now, node);
        };
        link.outbox.append(|out| dialer.accept(out));
        if let Origin::Dialed { boot, .. } = &mut link.origin {
            *boot = Some(theirs.boot);
        }
        Ok(())
    }

    /// Opens an accepted connection for messages.
    fn welcome(
        &mut self,
        link: &mut Link,
        theirs: &Introduction,
        now: &Now,
        node: &mut Node,
    ) -> Result<(), End> {
        let Stage::Accepting(acceptor) = &mut link.stage else {
            unreachable!("only accepted links are welcomed")
        };
        let Introduction { from: member, lane, boot, epoch, .. } = *theirs;
        let caller = Caller { member, lane, boot, epoch };
        // An unknown peer may be in a newer member list; use the address that it advertises.
        if !self.routes.contains_key(&member) && self.routes.len() >= MEMBERS_MAX {
            return Err(End::TooManyHandshakes);
        }
        let route = self.routes.entry(member).or_insert_with(|| {
            log::info!(
                "node {member} ({}) has a newer member list that includes it; accepting it",
                theirs.address
            );
            Route::at(member, theirs.places().1.to_owned())
        });
        let before = route.incoming[lane_index(caller.lane)];
        if let Some(before) = before {
            if self.is_newer(before, &caller) {
                let refusal = Rejection::replaced(self.id, theirs.from);
                link.outbox.append(|out| acceptor.refuse(&refusal, out));
                return Err(End::Refuses(refusal));
            }
            self.end(before, End::Replaced, now, node);
        }
        link.outbox.append(|out| acceptor.accept(out));
        link.stage = Stage::Open;
        link.deadline = Instant::NEVER;
        link.origin = Origin::Accepted(Some(caller));
        self.end_older(&caller, now, node);
        node.cluster().set_version_of(member, theirs.cluster_version);
        let route = self.routes.get_mut(&member).expect("the route was inserted above");
        route.incoming[lane_index(caller.lane)] = Some(link.id);
        route.http_port = theirs.http_port;
        self.on_advertised(theirs, now, node);
        let route = self.routes.get_mut(&member).expect("the route was inserted above");
        route.redial_now(now.monotonic);
        Ok(())
    }

    /// Whether the existing link is at least as new as that of `caller`.
    fn is_newer(&self, standing: u64, caller: &Caller) -> bool {
        let origin = self.links.get(&standing).map(|link| &link.origin);
        matches!(
            origin,
            Some(Origin::Accepted(Some(before)))
                if before.boot == caller.boot && before.epoch >= caller.epoch
        )
    }

    /// Closes the links to a member's previous process after a new one has called.
    fn end_older(&mut self, caller: &Caller, now: &Now, node: &mut Node) {
        let is_older = |link: &Link| match link.origin {
            Origin::Dialed { member, boot: Some(boot), .. } => {
                member == caller.member && boot != caller.boot
            }
            Origin::Accepted(Some(before)) => {
                before.member == caller.member && before.boot != caller.boot
            }
            _ => false,
        };
        while let Some(older) = self.links.values().find(|link| is_older(link)) {
            self.end(older.id, End::Replaced, now, node);
        }
    }

    /// Opens a dialed connection for messages.
    fn joined(&mut self, link: &mut Link, now: &Now, node: &mut Node) -> Result<(), End> {
        let (&Origin::Dialed { member, lane, .. }, Stage::Dialing(dialer)) =
            (&link.origin, &link.stage)
        else {
            unreachable!("only dialed links wait for WELCOME")
        };
        let theirs = dialer.theirs().expect("WELCOME was received");
        link.stage = Stage::Open;
        link.deadline = Instant::NEVER;
        if lane == Lane::Control {
            // The durable term may have grown since HELLO.
            let term = self.durable.term;
            link.outbox.append(|out| wire::encode_durable(term, LogIndex(0), out));
        }
        node.cluster().set_version_of(member, theirs.cluster_version);
        let Some(route) = self.routes.get_mut(&member) else { return Ok(()) };
        route.sent_durable = LogIndex(0);
        route.http_port = theirs.http_port;
        let dial = route.dial(lane);
        dial.state = DialState::Open(link.id);
        dial.failures = 0;
        self.authentication.confirm(dial.refused_secrets);
        let address = dial.address.clone();
        route.reached = Some(address.clone());
        self.moved = None;
        self.is_cluster_unverified = false;
        if route.is_open() {
            route.is_joined = true;
            route.expected_at = now.monotonic.after(CALL_BACK_MAX);
            route.last_error = None;
            let tls = if link.is_secured() { " over TLS" } else { "" };
            log::info!("member {member} ({address}) is connected{tls}");
            node.member_connected(now, route.member);
        }
        Ok(())
    }
}

/// Refuses a peer that could not apply the log, or the first entry of this node as a leader. Its
/// version is still recorded, for the status.
fn check_cluster_version(theirs: &Introduction, node: &mut Node) -> Result<(), Rejection> {
    let in_effect = node.cluster_version();
    if theirs.cluster_version >= in_effect.max(ACCEPTED_MIN) {
        return Ok(());
    }
    node.cluster().set_version_of(theirs.from, theirs.cluster_version);
    Err(match in_effect > ACCEPTED_MIN {
        true => Rejection::cluster_version(theirs, in_effect),
        false => Rejection::below_minimum(theirs),
    })
}

/// `TCP_USER_TIMEOUT`: how long sent bytes may stay unacknowledged. Without it, a connection would
/// wait after a partition for TCP's retransmission backoff, which grows to minutes, while a new
/// connection works at once.
///
/// It also overrides the keepalive probe count: an idle connection ends once this time has passed
/// and one probe is unanswered (tcp(7)). So it must leave time for several probes.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(4);

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// Unanswered probes after which an idle connection is dropped.
const PROBES: u32 = 3;

const _: () = assert!(UNACKNOWLEDGED_MAX.as_secs() >= KEEPALIVE.as_secs() * (1 + PROBES as u64));

/// Configures a peer socket to send small messages at once, and to detect a dead connection.
///
/// # Errors
/// setsockopt(2) fails.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    let probes = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES))
}
