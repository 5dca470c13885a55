//! The I/O of one attempt: its lookup, its connections and its TLS. Failures have Go's wording.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use kvorum_consul::probe::{Dialogue, Progress, RESPONSE_BYTES_MAX, Verdict};
use kvorum_consul::target::Networks;
use kvorum_state::consul::Probe;
use kvorum_tls::{ClientConfig, Session, Stream, health_check_config};
use mio::net::TcpStream;
use mio::{Interest, Poll, Token};
use rustix::io::Errno;

use super::resolver::{Addresses, Resolver};

const TIMED_OUT: &str =
    "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";

/// An error is a failure of this member, which must not change the status.
pub type AttemptResult = io::Result<Verdict>;

/// Like an [`AttemptResult`], with `None` while the attempt continues.
pub type Step = io::Result<Option<Verdict>>;

/// Everything that the attempts share.
pub struct Context {
    pub poll: Poll,
    pub resolver: Resolver,
    pub networks: Networks,
    /// By `TLSSkipVerify`, and by whether it is for gRPC. Each is loaded at its first use.
    pub tls: [[Option<Arc<ClientConfig>>; 2]; 2],
}

impl Context {
    fn session(&mut self, name: &str, probe: &Probe) -> io::Result<Session> {
        let Probe { skips_verification, is_grpc, .. } = *probe;
        let config = match &mut self.tls[usize::from(skips_verification)][usize::from(is_grpc)] {
            Some(config) => config,
            none => {
                let mut config =
                    health_check_config(skips_verification).map_err(io::Error::other)?;
                Arc::make_mut(&mut config).alpn_protocols.extend(is_grpc.then(|| b"h2".to_vec()));
                none.insert(config)
            }
        };
        Ok(Session::client(config, name)?)
    }
}

enum Phase {
    Resolving,
    Connecting(TcpStream, SocketAddr),
    Connected { stream: Stream<TcpStream>, unsent: Vec<u8>, received: Vec<u8> },
}

pub struct Attempt {
    token: Token,
    dialogue: Dialogue,
    source: IpAddr,
    is_local: bool,
    is_slow: bool,
    phase: Phase,
    /// The permitted addresses that are not tried yet.
    addresses: std::vec::IntoIter<IpAddr>,
    /// The failure at the first address.
    dial_failure: Option<String>,
}

impl Attempt {
    pub fn new(token: Token, probe: &Arc<Probe>, is_local: bool, is_slow: bool) -> Option<Attempt> {
        let (dialogue, source) = (Dialogue::new(Arc::clone(probe))?, probe.source.parse().ok()?);
        let (phase, (addresses, dial_failure)) = (Phase::Resolving, Default::default());
        Some(Attempt { token, dialogue, source, is_local, is_slow, phase, addresses, dial_failure })
    }

    /// Starts with the first target, or with that of a redirect.
    pub fn start(&mut self, context: &mut Context) -> Step {
        self.phase = Phase::Resolving;
        self.dial_failure = None;
        let target = &self.dialogue.target;
        if let Some(loopback) = target.loopback().filter(|_| self.is_local) {
            self.addresses = loopback.into_iter();
            return self.dial(context);
        }
        match target.address(self.source) {
            Some(address) => self.on_resolved(context, Ok(vec![address])),
            None => context.resolver.begin(self.token, &target.host, self.is_slow).map(|()| None),
        }
    }

    pub fn on_resolved(&mut self, context: &mut Context, addresses: Addresses) -> Step {
        let host = &self.dialogue.target.host;
        let addresses = addresses.map_err(|error| format!("dial tcp: lookup {host}: {error}"));
        match addresses.and_then(|all| context.networks.select(self.source, all)) {
            Ok(permitted) => self.addresses = permitted.into_iter(),
            Err(cause) => return self.fail_unless_exhausted(&cause),
        }
        self.dial(context)
    }

    /// Fails for a cause that may hide a lack of descriptors, as the errors of `getaddrinfo` do.
    fn fail_unless_exhausted(&self, cause: &str) -> Step {
        UnixDatagram::unbound().map(|_| Some(self.dialogue.failure(cause)))
    }

    /// Connects to the next address.
    fn dial(&mut self, context: &mut Context) -> Step {
        while let Some(address) = self.addresses.next() {
            let address = SocketAddr::new(address, self.dialogue.target.port);
            match TcpStream::connect(address) {
                Ok(mut socket) => {
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    context.poll.registry().register(&mut socket, self.token, interest)?;
                    self.phase = Phase::Connecting(socket, address);
                    return Ok(None);
                }
                Err(error) => self.note_dial_failure(address, error)?,
            }
        }
        Ok(Some(self.dialogue.failure(self.dial_failure.as_deref().unwrap_or("no such host"))))
    }

    fn note_dial_failure(&mut self, address: SocketAddr, error: io::Error) -> io::Result<()> {
        match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => return Err(error),
            // No local port is free. With IPv6, the usual cause is that it is disabled.
            Some(Errno::ADDRNOTAVAIL) if address.is_ipv4() => return Err(error),
            _ => {}
        }
        self.dial_failure.get_or_insert(format!("dial tcp {address}: connect: {}", error.kind()));
        Ok(())
    }

    pub fn on_ready(&mut self, context: &mut Context) -> Step {
        match std::mem::replace(&mut self.phase, Phase::Resolving) {
            Phase::Connecting(socket, address) => match is_connected(&socket) {
                Ok(true) => return self.on_connected(context, socket),
                Ok(false) => self.phase = Phase::Connecting(socket, address),
                Err(error) => {
                    self.note_dial_failure(address, error)?;
                    return self.dial(context);
                }
            },
            phase => self.phase = phase,
        }
        self.transfer(context)
    }

    fn on_connected(&mut self, context: &mut Context, socket: TcpStream) -> Step {
        let secure = |name| context.session(name, &self.dialogue.probe);
        let stream = match self.dialogue.server_name().map(secure).transpose() {
            Ok(session) => Stream::new(socket, session),
            Err(error) => return self.fail_unless_exhausted(&error.to_string()),
        };
        let unsent = self.dialogue.request();
        self.phase = Phase::Connected { stream, unsent, received: Vec::new() };
        self.transfer(context)
    }

    fn transfer(&mut self, context: &mut Context) -> Step {
        let Phase::Connected { stream, unsent, received } = &mut self.phase else {
            return Ok(None);
        };
        // Reading comes first, because it advances the handshake. It also reports a failed write.
        let space = RESPONSE_BYTES_MAX - received.len();
        let end = match stream.take(space as u64).read_to_end(received) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Err(error) => Some(describe(&error)),
            Ok(count) if count < space => Some("EOF".into()),
            Ok(_) => Some(format!("the response headers exceed {RESPONSE_BYTES_MAX} bytes")),
        };
        while !unsent.is_empty()
            && let Ok(count @ 1..) = stream.write(unsent)
        {
            unsent.drain(..count);
        }
        let _ = stream.flush();
        if stream.session().is_some_and(Session::is_handshaking) {
            return Ok(end.map(|cause| self.dialogue.failure(&cause)));
        }
        match self.dialogue.receive(received, end.as_deref()) {
            Progress::Pending => Ok(None),
            Progress::Redirected => self.start(context),
            Progress::Done(verdict) => Ok(Some(verdict)),
        }
    }

    pub fn on_timeout(&mut self) -> Verdict {
        let dialogue = &mut self.dialogue;
        let cause = match &self.phase {
            Phase::Resolving => format!("dial tcp: lookup {}: i/o timeout", dialogue.target.host),
            Phase::Connecting(_, address) => format!("dial tcp {address}: i/o timeout"),
            Phase::Connected { stream, .. }
                if stream.session().is_some_and(Session::is_handshaking) =>
            {
                "TLS handshake timeout".into()
            }
            Phase::Connected { received, .. } => {
                match dialogue.receive(received, Some(TIMED_OUT)) {
                    Progress::Done(verdict) => return verdict,
                    _ => TIMED_OUT.into(),
                }
            }
        };
        dialogue.failure(&cause)
    }
}

fn is_connected(socket: &TcpStream) -> io::Result<bool> {
    match (socket.take_error()?, socket.peer_addr()) {
        // The target has accepted the connection, and closed it already.
        (Some(error), _) if error.kind() == ErrorKind::ConnectionReset => Ok(true),
        (Some(error), _) => Err(error),
        // A TCP self-connect: the kernel has chosen the unused target port as the source port.
        (_, Ok(peer)) if socket.local_addr()? == peer => Err(ErrorKind::ConnectionRefused.into()),
        (_, peer) => Ok(peer.is_ok()),
    }
}

/// The remedies in TLS errors name the flags of kvorum's clients, which do not apply to checks.
fn describe(error: &io::Error) -> String {
    let text = error.to_string().replace("--tls-server-name", "TLSServerName");
    text.replace("--tls-ca-cert-file", "the system's CAs or SSL_CERT_FILE on each member")
}
