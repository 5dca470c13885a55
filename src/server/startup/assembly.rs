//! Builds the reactor from the results of the earlier startup stages.

use std::sync::Arc;
use std::time::Duration;

use kvorum_core::{Evict, Node, NodeConfig, SyncSetting};
use kvorum_protocol::limits::INCREMENTAL_LOG_BYTES_MIN;
use kvorum_protocol::peer::Secret;
use kvorum_protocol::shards::ROOT;
use kvorum_replica::snapshots::{
    IncrementalConfig, SnapshotSizes, SnapshotsConfig, Trigger, log_bytes_min,
};
use kvorum_storage::LogTail;
use kvorum_storage::archive::{ArchiveConfig, ArchiveSizes};
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot::SnapshotInfo;

use super::addresses::Addresses;
use super::certificates::Certificates;
use super::data::Opened;
use super::data::first_members::{self, Start};
use super::endpoints;
use super::error::ServeError;
use super::ports::Ports;
use super::stored_limits::check_stored_limits;
use crate::admission::ClientTls;
use crate::auth::{OwnPassword, Protection, Users, is_remote};
use crate::clock;
use crate::disks::Disks;
use crate::logging::{AuditFile, AuditLog};
use crate::memory_pool::PoolMember;
use crate::peer::{
    Authentication, PeersConfig, load_known, read_password, read_password_variable, read_secret,
};
use crate::reactor::{GroupParts, Parts, Reactor, has_formed};
use crate::request::ServerContext;
use crate::shards::machine_password;
use crate::signals::{CertificateCheck, ControlReceiver, ControlSender, Loaded};
use crate::workers::archive::ArchiveSettings;
use kvorum_config::{Config, TlsMode};

/// An open connection loses no messages, so resending can wait.
const RESEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The results of the earlier stages.
pub struct Prepared {
    /// The node's credentials.
    pub credentials: Credentials,
    /// Its data and members.
    pub opened: Opened,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its bound ports.
    pub ports: Ports,
    /// The number of clients for which it has file descriptors.
    pub connections_max: usize,
}

/// The channels between the node and the main thread, which handles signals.
pub struct Shared {
    /// Commands from the signal thread.
    pub controls: ControlReceiver,
    /// Takes the check of the certificates.
    pub certificates: Arc<CertificateCheck>,
    /// Sends reloaded certificates to the reactor.
    pub control_sender: ControlSender,
    /// The audit log.
    pub audit: Option<AuditFile>,
}

impl Prepared {
    /// Builds the reactor and starts its threads. Serves nothing yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn assemble(mut self, config: &Config, shared: Shared) -> Result<Reactor, ServeError> {
        let disks = Disks::open(config).map_err(ServeError::system("measure the disk"))?;
        warn_of_tiny_memory(config);
        let address = self.client_address(config)?;
        let advertised = self.ports.advertised(config, &address);
        let advertised = advertised.map_err(ServeError::system("read the additional ports"))?;
        let guesses = config.supervised.as_ref().map(|it| it.peers.clone()).unwrap_or_default();
        let mut peers = self.peers_config(config, &address, guesses)?;
        let Prepared { credentials, opened, mut ports, connections_max, .. } = self;
        let Opened { disk, data, start, values } = opened;
        let undecided = data.recovery.undecided_users();
        warn_of_shared_eviction(config);
        let mut node = Node::new(node_config(config, start), data.recovery, data.writer.room());
        warn_of_bootstrap(config, &node);
        check_stored_limits(&node).map_err(ServeError::system("start"))?;
        configure(&mut node, config);
        let snapshots = snapshots_config(config, &*disk, data.snapshots, data.log_bytes);
        let (identity, retention) = (*data.writer.identity(), config.archive_retention);
        let archive = ArchiveConfig { identity, retention, sizes: ArchiveSizes::default() };
        let interval = config.archive_interval;
        let archive = config.archive_dir.clone().map(|path| ArchiveSettings {
            path,
            config: archive,
            interval,
        });
        if archive.is_none() {
            crate::workers::archive_location::warn_if_abandoned(&*disk);
        }
        let fsync = config.fsync;
        let is_tls_required = config.client_tls == TlsMode::Required;
        if let Some(file) = &shared.audit {
            values.audit.get_or_init(|| file.clone());
        }
        let audit = shared.audit.map(|file| AuditLog::new(file, config.audit_reads));
        let users = Users::new(config.require_login, credentials.password, undecided);
        let mut server = ServerContext::new(config.clone(), address, connections_max, audit, users);
        protect(&mut server, config, &ports, &node)?;
        if let Some(peers) = &mut peers {
            peers.authentication.follow(&server.users);
        }
        server.values = values;
        server.control.settings.resident_max = config.resident_max;
        server.memory_pool = join_memory_pool(config, &node)?;
        server.shards.logins.machine_password = credentials.machine_password;
        let (responder, console) =
            ports.http.take().map(|http| (http.responder, http.console)).unzip();
        let console = console.flatten();
        server.users.published = console.as_ref().map(|console| console.users.clone());
        server.shards.published = console.as_ref().map(|console| console.map.clone());
        server.control.published_consul_database =
            console.as_ref().map(|console| console.consul_database.clone()).unwrap_or_default();
        server.discovery.own = advertised;
        server.discovery.own.password = server.users.own_password().map(|it| it.hash.to_string());
        server.tls = credentials.tls.clients.map(|tls| ClientTls::new(tls, is_tls_required));
        if let Some(certificates) = credentials.certificates {
            let check = certificates.watch(server.address.clone(), shared.control_sender);
            // The files may have changed during a long start.
            shared.certificates.get_or_init(|| check).submit(None);
        }
        let endpoints = endpoints::assign(ports, console, config, &mut server)?;
        let group =
            GroupParts { node, writer: data.writer, fsync, peers, snapshots, disk, disks, archive };
        Reactor::new(Parts { endpoints, server, group, signals: shared.controls, responder })
            .map_err(ServeError::system("set up the event loop"))
    }

    /// Returns the listen address of a single node, or the advertised address of a member.
    fn client_address(&self, config: &Config) -> Result<String, ServeError> {
        if config.advertise.is_some() || self.addresses.has_peer_address() {
            return Ok(self.addresses.advertised.client.clone());
        }
        self.ports.single_node_address().map_err(ServeError::system("read the client port"))
    }

    /// Builds the peer configuration, or `None` without a peer port. `address` is this node's
    /// client address.
    fn peers_config(
        &mut self,
        config: &Config,
        address: &str,
        guesses: Vec<String>,
    ) -> Result<Option<PeersConfig>, ServeError> {
        let Some(listener) = self.ports.peers.take() else { return Ok(None) };
        let Opened { disk, data, start, .. } = &self.opened;
        let identity = data.writer.identity();
        let (owner, is_new) =
            ((config.id, identity.incarnation), data.recovery.members().is_none());
        let known = load_known(&**disk, owner, is_new).map_err(ServeError::Known)?;
        Ok(Some(PeersConfig {
            id: config.id,
            members: start.members.clone(),
            join_index: start.join_index,
            own: self.addresses.advertised.clone(),
            configured: config.members.clone(),
            guesses,
            is_cluster_unverified: first_members::is_cluster_unverified(
                config,
                &start.members,
                identity.cluster,
            ),
            cluster: identity.cluster,
            incarnation: identity.incarnation,
            durable: LogTail { term: data.recovery.term(), last: data.recovery.claimed_index() },
            listener,
            known,
            authentication: Authentication::new(
                config,
                self.credentials.cluster_secret.take(),
                self.credentials.join_password.take().map(|it| it.hash),
                is_new,
            ),
            security: self.credentials.tls.peers.take(),
            trace: config.trace_peers,
            http_port: self.ports.http.as_ref().map_or(0, |http| http.advertised(address)),
            disk: Arc::clone(disk),
        }))
    }
}

/// Applies the settings for clients without a password. Refuses an upgrade that would lock clients
/// out, before this node lets the cluster version rise.
fn protect(
    server: &mut ServerContext,
    config: &Config,
    ports: &Ports,
    node: &Node,
) -> Result<(), ServeError> {
    let is_dns_exposed = ports.dns.as_ref().is_some_and(|dns| is_remote(dns.address));
    server.users.protection = Protection {
        mode: config.protected_mode,
        is_exposed: ports.are_exposed(),
        refuses_dns_clients: is_dns_exposed && config.protects_dns(),
        ignores_certificates: !config.tls_cert_login,
    };
    server.control.settings.is_protected = server.users.protection.is_on();
    server.users.reload(node);
    match server.users.former_clients_problem(node) {
        Some(problem) => Err(ServeError::system("start")(std::io::Error::other(problem))),
        None => Ok(()),
    }
}

/// Applies the settings that are not part of `NodeConfig`.
fn configure(node: &mut Node, config: &Config) {
    match &config.supervised {
        Some(member) if member.group != ROOT => node.await_store(),
        Some(member) if !member.is_adopted && node.raft().voters().len() > 1 => {
            node.set_awaits_machines(!has_formed(node));
        }
        _ => {}
    }
    if config.reduces_history {
        node.state().history.reduce();
    }
    node.settings().set_notices(config.notices);
    node.settings().time_writes(clock::monotonic);
}

/// Joins the memory pool of the node's machine, if it has one.
fn join_memory_pool(config: &Config, node: &Node) -> Result<Option<Box<PoolMember>>, ServeError> {
    let Some(member) = &config.supervised else { return Ok(None) };
    let pool = PoolMember::join(member, config.resident_max, node);
    Ok(Some(Box::new(pool.map_err(ServeError::system("open the machine's memory table"))?)))
}

fn warn_of_bootstrap(config: &Config, node: &Node) {
    if config.bootstrap_majority && node.raft().has_data() {
        log::warn!(
            "--bootstrap-majority is still set, so this node could form an empty cluster if its \
             volume is missing at a later start; remove the setting"
        );
    }
}

fn warn_of_tiny_memory(config: &Config) {
    // memcached's `-m 64` means megabytes.
    if let Some(bytes @ ..65_536) = config.memory_bytes_max {
        log::warn!("--memory-max is only {bytes} bytes; for megabytes, write {bytes}mb");
    }
}

/// Warns if eviction starts late, or can delete data that is unlikely to be a cache.
fn warn_of_shared_eviction(config: &Config) {
    let limits = &config.database_limits;
    let memcached = config.memcached.as_ref();
    let evicts_all = config.evict.evicts_any();
    let is_unbounded = limits.iter().any(|(_, it)| it.evicts() && it.bytes_max.is_none());
    if (is_unbounded || config.evict != Evict::None)
        && config.memory_bytes_max.is_none()
        && config.resident_max.is_none()
    {
        log::warn!(
            "without --memory-max, keys are evicted only at the disk limit; set it, unless the \
             disk is the smaller resource"
        );
    }
    if let Some(it) = memcached.filter(|_| evicts_all && limits.is_empty()) {
        log::warn!(
            "with --evict, Memcached's items displace the keys of all databases; to evict only \
             items, replace it with --database-limits {}=lru",
            it.database
        );
    }
}

/// Returns when the log is synced. The archive copies only synced entries, so it needs an interval.
fn sync_setting(config: &Config) -> SyncSetting {
    let setting = config.fsync.setting();
    let for_archive = config.archive_dir.as_ref().map(|_| Duration::from_secs(1));
    SyncSetting { interval: setting.interval.into_iter().chain(for_archive).min(), ..setting }
}

/// Builds the core's configuration.
fn node_config(config: &Config, start: Start) -> NodeConfig {
    NodeConfig {
        held_version: config.hold_cluster_version,
        database_limits: config.database_limits.clone(),
        read_lease: config.read_lease,
        fsync: sync_setting(config),
        joins: start.joins,
        // A root of machines needs a leader to register them, and serves no keys until all have.
        bootstraps_with_majority: config.bootstrap_majority
            || config.supervised.as_ref().is_some_and(|it| it.group == ROOT),
        write_quorum: config.write_quorum,
        read_quorum: config.read_quorum,
        quorum_timeout: Duration::from_millis(config.quorum_timeout_ms),
        memory_max: config.memory_bytes_max,
        physical_bytes: config.physical_share(),
        evict: config.evict,
        history_bytes: config.history_bytes,
        history_ms: config.history_ms,
        etcd_retention: config.etcd_compaction_retention,
        log_cache_bytes: config.log_cache_bytes,
        heartbeat: Duration::from_millis(config.heartbeat_ms),
        election_timeout: Duration::from_millis(config.election_timeout_ms),
        resend_timeout: RESEND_TIMEOUT,
        seed: rand::random(),
        ..NodeConfig::new(config.id, start.members)
    }
}

/// Builds the snapshot configuration.
fn snapshots_config(
    config: &Config,
    disk: &dyn Disk,
    kept: Vec<SnapshotInfo>,
    log_bytes: u64,
) -> SnapshotsConfig {
    let suits_disk = || log_bytes_min(disk.free_bytes().unwrap_or(0));
    let trigger = Trigger {
        log_percent: config.snapshot_log_percent,
        log_bytes_min: config.snapshot_log_bytes_min.unwrap_or_else(suits_disk),
    };
    // A start replays the log, which should not take much longer than loading the keys.
    let log_bytes_min = config.snapshot_log_bytes_min.unwrap_or(INCREMENTAL_LOG_BYTES_MIN);
    let incremental = IncrementalConfig { is_enabled: config.incremental_snapshots, log_bytes_min };
    SnapshotsConfig { trigger, sizes: SnapshotSizes::default(), incremental, kept, log_bytes }
}

/// The contents of the configured credential files.
///
/// They are read before anything is opened.
pub struct Credentials {
    /// The secret with which members authenticate.
    pub cluster_secret: Option<Secret>,
    /// The password with which machines authenticate.
    pub machine_password: Option<String>,
    /// This node's password for `default`.
    pub password: Option<OwnPassword>,
    /// The password of `default` with which it joins. It sets nothing, because it may be old.
    pub join_password: Option<OwnPassword>,
    /// The TLS files, to be watched for changes.
    pub certificates: Option<Certificates>,
    /// The current TLS configurations.
    pub tls: Loaded,
}

impl Credentials {
    /// Reads the credential files.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn read(config: &Config) -> Result<Credentials, ServeError> {
        let machine = config.supervised.as_ref().map(|it| machine_password(&it.secret_file));
        let machine_password = machine.transpose().map_err(ServeError::Secret)?;
        let secret = config.cluster_secret_file.as_deref().map(read_secret).transpose();
        let cluster_secret = secret.map_err(ServeError::Secret)?;
        let mut certificates = Certificates::new(config);
        let tls = certificates.as_mut().map(Certificates::load).transpose();
        let tls = tls.map_err(ServeError::Tls)?.unwrap_or_default();
        let password = match &config.password_file {
            Some(file) => read_password(file).map(Some),
            None => read_password_variable(),
        };
        let mut password = password.map_err(ServeError::Secret)?;
        let joins = !config.join.is_empty() && config.supervised.is_none();
        let join_password = password.take_if(|_| joins && config.password_file.is_none());
        Ok(Credentials {
            cluster_secret,
            machine_password,
            password,
            join_password,
            certificates,
            tls,
        })
    }
}
