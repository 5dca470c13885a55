//! The life cycle of a node, from configuration to shutdown.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;
use std::{panic, thread};

use kvorum_protocol::peer::Reason;
use kvorum_protocol::{Member, NodeId};
use kvorum_storage::disk::Disk;
use rustix::process::{Resource, getrlimit, setrlimit};

use super::addresses::Addresses;
use super::assembly::{Credentials, Prepared, Shared};
use super::data::join::AskMembers;
use super::data::{self, directory, outvoted, rejected, removed};
use super::error::ServeError;
use super::ports::EarlyPorts;
use super::secrets::SecretWatch;
use crate::frontends::{consul, dns};
use crate::logging::AuditFile;
use crate::reactor::{Fatal, Reactor, SURPLUS_MAX};
use crate::service_manager::ServiceManager;
use crate::{peer, signals, threads};
use kvorum_config::{Config, LogFormat, Relaxed};

/// Descriptors are reserved for at least this many peers, since a cluster may grow at runtime.
const OTHERS_EXPECTED: usize = 8;

/// The node thread's stack size, equal to that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// How long the node waits for its ready line to be written.
const ANNOUNCE_MAX: Duration = Duration::from_millis(250);

/// Runs a node until a signal stops it. Call it on the main thread, which then handles signals
/// while the node runs on another.
///
/// # Errors
/// A one-line message with the failure, its location and the remedy.
pub fn serve(config: &Config, ask: AskMembers<'_>) -> Result<(), ServeError> {
    if config.is_memory_tight() {
        crate::allocator::save_memory();
    }
    if config.supervised.is_none() {
        config.log_memory_plan();
    }
    let manager = match config.supervised {
        Some(_) => ServiceManager::of_member(),
        None => ServiceManager::from_environment(),
    };
    // A signal must still end the process while this waits for a file system.
    let secrets = SecretWatch::all(config);
    let (signals, controls) = signals::register(manager.clone())
        .map_err(ServeError::system("install the signal handlers"))?;
    let secrets = Vec::from_iter(secrets.into_iter().map(|it| it.start(signals.control_sender())));
    let audit = config.audit_log_file.as_deref().map(|path| {
        AuditFile::open(path).map_err(|source| ServeError::File { path: path.to_owned(), source })
    });
    let audit = audit.transpose()?;
    let shutdown_delay = Duration::from_millis(config.shutdown_delay_ms);
    let certificates = Arc::default();
    let check = config.tls_cert_file.as_ref().map(|_| Arc::clone(&certificates));
    let control_sender = signals.control_sender();
    let shared = Shared { controls, certificates, control_sender, audit: audit.clone() };
    thread::scope(|scope| {
        let node = thread::Builder::new().name("kvorum-node".into()).stack_size(STACK_BYTES);
        let node = node.spawn_scoped(scope, || run(config, ask, shared, &manager));
        let node = node.map_err(ServeError::system("start the node thread"))?;
        signals.watch(shutdown_delay, &secrets, check.as_deref(), audit.as_ref());
        let result = node.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
        manager.stopping();
        audit.iter().for_each(AuditFile::finish);
        result
    })
}

/// Runs the startup stages, then the node.
fn run(
    config: &Config,
    ask: AskMembers<'_>,
    shared: Shared,
    manager: &ServiceManager,
) -> Result<(), ServeError> {
    kvorum_crash::install(config.log_format == LogFormat::Json);
    let credentials = Credentials::read(config)?;
    let ports = EarlyPorts::bind(config, credentials.certificates.as_ref())?;
    let opened = data::open(config, ask, manager)?;
    if config.supervised.is_none() {
        data::first_members::warn_if_outdated(config, &opened.start);
    }
    let (members, recovery) = (&opened.start.members, &opened.data.recovery);
    let addresses = Addresses::find(config, members, recovery)?;
    let others = match addresses.has_peer_address() {
        true => members.members().len().max(OTHERS_EXPECTED),
        false => 0,
    };
    let connections_max = raise_descriptor_limit(config, others);
    let ports = ports.complete(config, &addresses)?;
    let service = Service {
        id: config.id,
        listen: ports.clients.local_addr().map_err(ServeError::system("read the client port"))?,
        moved_to: addresses.has_moved.then(|| addresses.advertised.clone()),
        relaxed: config.relaxed(members.voters().count()),
        directory: config.data.clone(),
        disk: Arc::clone(&opened.disk),
        incarnation: opened.data.writer.identity().incarnation,
    };
    // A repair may have emptied the log, which has its own message.
    if recovery.former_end().is_none() {
        log::info!("{}", directory::describe_contents(&config.data, recovery.last_index()));
    }
    let prepared = Prepared { credentials, opened, addresses, ports, connections_max };
    let probe = shared.controls.probe(shared.control_sender.clone());
    let reactor = prepared.assemble(config, shared)?;
    let feeder = manager.feed_watchdog(move || probe.is_alive());
    let _feeder = feeder.map_err(ServeError::system("start the thread that notifies systemd"))?;
    service.run(reactor, manager)
}

/// The details that a running node logs, or records when it must stop.
struct Service {
    id: NodeId,
    /// The client address.
    listen: SocketAddr,
    /// The new advertised addresses, if they differ from the member list.
    moved_to: Option<Member>,
    /// The guarantees that the configuration relaxes.
    relaxed: Vec<Relaxed>,
    directory: PathBuf,
    disk: Arc<dyn Disk>,
    incarnation: u64,
}

impl Service {
    /// Serves until a stop signal or a fatal error.
    fn run(self, mut reactor: Reactor, manager: &ServiceManager) -> Result<(), ServeError> {
        let served = reactor.run_until_ready().and_then(|is_ready| {
            for relaxed in &self.relaxed {
                log::warn!("relaxed: {}", relaxed.words());
            }
            reactor.warn_about_access();
            crate::allocator::start();
            if is_ready {
                self.moved_to
                    .iter()
                    .try_for_each(|addresses| reactor.update_own_addresses(addresses))?;
                announce(self.id, self.listen);
                manager.ready(&format!("node {} is listening on {}", self.id, self.listen));
            }
            reactor.run()
        });
        let marked = match &served {
            Err(Fatal::Outvoted(disagreement)) => {
                outvoted::note(&*self.disk, &disagreement.to_string())
            }
            Err(Fatal::DataLost(refusal)) if refusal.reason == Reason::Amnesia => {
                let (incarnation, end) = (self.incarnation, reactor.log_end());
                rejected::note(&*self.disk, rejected::Position { incarnation, end }, refusal)
            }
            Err(Fatal::Removed) => removed::note(&*self.disk, self.incarnation),
            _ => Ok(()),
        };
        if let Err(error) = marked {
            let directory = self.directory.display();
            log::error!("cannot mark {directory} as unusable: {error}; do not restart this node");
        }
        served.map_err(|fatal| ServeError::new(fatal, self.id, &self.directory))
    }
}

/// Prints the ready line that scripts and tests wait for. Uses a separate thread, so that a parent
/// that does not read stdout cannot block the node.
fn announce(id: NodeId, listen: SocketAddr) {
    let line = format!("kvorum ready id={id} listen={listen}\n");
    let (done, written) = channel::<()>();
    let write = move || {
        let mut out = io::stdout().lock();
        let _ = out.write_all(line.as_bytes()).and_then(|()| out.flush());
        drop(done);
    };
    match threads::spawn("kvorum-ready", write) {
        Ok(_) => _ = written.recv_timeout(ANNOUNCE_MAX),
        Err(error) => log::error!("cannot print the ready line: {error}"),
    }
}

/// Descriptors for everything but connections: log, listeners, poll and the spare.
const RESERVED_DESCRIPTORS: u64 = 64;

/// The most value files that are open, with several terabytes of data. They get at most this
/// fraction of a low limit, so that clients can still connect.
const VALUE_FILES_MAX: u64 = 1024;
const VALUE_FILES_PART: u64 = 4;

// Connections that are being refused must leave enough for the log to open its next segment.
const _: () = assert!(SURPLUS_MAX as u64 + 32 <= RESERVED_DESCRIPTORS);

/// Raises the descriptor limit to fit the clients, `others` peers and the log. Returns how many
/// client connections the limit allows.
fn raise_descriptor_limit(config: &Config, others: usize) -> usize {
    let connections_max = config.connections_max;
    let http = config.http_listen.as_ref().map_or(0, |_| kvorum_http::CONNECTIONS_MAX as u64);
    let console = config.console_listen.as_ref().map_or(0, |_| kvorum_console::DESCRIPTORS as u64);
    let checks = config.consul.listen.as_ref().map_or(0, |_| consul::descriptors() as u64);
    let dns = config.consul.dns_listen.as_ref().map_or(0, |_| dns::CONNECTIONS_MAX as u64);
    let mut limit = getrlimit(Resource::Nofile);
    let values = VALUE_FILES_MAX.min(limit.maximum.unwrap_or(u64::MAX) / VALUE_FILES_PART);
    let values = config.resident_max.map_or(0, |_| values);
    let reserved =
        RESERVED_DESCRIPTORS + values + peer::descriptors(others) + http + console + checks + dns;
    let wanted = connections_max as u64 + reserved;
    let current = limit.current.unwrap_or(u64::MAX);
    if current >= wanted {
        return connections_max;
    }
    let allowed = wanted.min(limit.maximum.unwrap_or(u64::MAX));
    limit.current = Some(allowed);
    let reached = setrlimit(Resource::Nofile, limit).map_or(current, |()| allowed);
    if reached >= wanted {
        return connections_max;
    }
    let served = reached.saturating_sub(reserved).max(1);
    let noun = if served == 1 { "connection" } else { "connections" };
    log::warn!(
        "--connections-max {connections_max} needs {wanted} file descriptors, but the limit is \
         {reached} (ulimit -n); accepting at most {served} {noun}"
    );
    usize::try_from(served).unwrap_or(connections_max)
}
