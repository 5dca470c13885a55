//! Runtime control by RESP commands: killing and pausing clients, settings, and statistics.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use kvorum_commands::{LocalSettings, LogLevel, Mode, ServerEffect, Setting, SlowLog};
use kvorum_core::{Instant, Node, NodeConfig, Now};
use kvorum_replica::blocking::End;
use log::LevelFilter;
use rustix::process::{Signal, getpid, getppid, kill_process};

use super::client::ClientState;
use super::context::ServerContext;
use super::group_limits::GroupLimits;
use super::turn::{Pause, TurnContext};
use crate::logging;
use crate::memory_pool::Update;
use crate::pubsub::PubSub;

/// Counters as they were at `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Baseline {
    /// Connections accepted.
    pub connections: u64,
    /// Connections refused.
    pub rejected: u64,
    /// Requests served.
    pub requests: u64,
    /// Reads that found their key, and those that did not.
    pub reads: [u64; 2],
    /// Bytes received from clients, and sent to them.
    pub traffic_bytes: [u64; 2],
    /// Large collections freed.
    pub lazy_freed: u64,
}

/// The server state that clients change at runtime.
#[derive(Debug, Default)]
pub struct Control {
    /// The entries of `SLOWLOG` and `COMMANDLOG`.
    pub slow_log: SlowLog,
    /// The counters that `INFO stats` subtracts.
    pub baseline: Baseline,
    /// Connections to be closed in this turn.
    pub killed: Vec<u64>,
    /// The settings that have no flag.
    pub settings: LocalSettings,
    /// This node's `--consul-database`.
    pub shared_consul_database: Option<u8>,
    /// The database of the Consul port, for the console.
    pub published_consul_database: Arc<OnceLock<u8>>,
    /// The limits that this node has taken from the log.
    pub(super) group_limits: GroupLimits,
    /// The RESP connections that wait for the end of a `CLIENT PAUSE`.
    delayed: HashSet<u64>,
}

impl Control {
    /// Lets a connection wait for the end of the pause, without a timeout.
    #[cold]
    pub fn delay(&mut self, client: &mut ClientState) -> Pause {
        client.admission_deadline = None;
        self.delayed.insert(client.id);
        Pause::Backlog
    }

    /// Returns the number of connections that wait for the end of the pause.
    pub fn delayed(&self, node: &Node) -> usize {
        if node.replicated().client_pause().is_some() { self.delayed.len() } else { 0 }
    }

    /// Forgets a closed connection.
    pub fn remove(&mut self, connection: u64) {
        self.delayed.remove(&connection);
    }
}

/// Applies a command's effect on the server.
///
/// # Errors
/// [`Pause::Close`] if the command kills its own connection.
pub fn apply_effect(
    client: &mut ClientState,
    mode: Mode,
    turn: &mut TurnContext<'_>,
    effect: ServerEffect,
) -> Result<(), Pause> {
    let changes_counts =
        matches!(effect, ServerEffect::Subscribe(..) | ServerEffect::Unsubscribe(..));
    match effect {
        ServerEffect::Kill(numbers) => {
            let others = turn.clients.others();
            let killed = others.filter(|other| numbers.contains(&other.client.number));
            turn.server.control.killed.extend(killed.map(|other| other.client.id));
            if numbers.contains(&client.number) {
                return Err(Pause::Close);
            }
        }
        ServerEffect::Unblock { id, with_error } => {
            if let Some(other) = turn.clients.others().find(|other| other.client.number == id) {
                let end = if with_error { End::Unblocked } else { End::Timeout };
                turn.waiters.end(other.client.id, &end);
            }
        }
        ServerEffect::Shutdown => {
            log::info!("{}: SHUTDOWN by user {}", client.peer, client.user());
            let machine = getppid().filter(|_| turn.server.shards.logins.is_run_by_machine());
            if let Err(error) = kill_process(machine.unwrap_or_else(getpid), Signal::TERM) {
                log::error!("cannot raise SIGTERM for SHUTDOWN: {error}; send the signal instead");
            }
            return Err(Pause::Close);
        }
        ServerEffect::ResetLatency => turn.server.control.slow_log.latency.clear(),
        ServerEffect::Configure(settings) => {
            settings.into_iter().for_each(|setting| configure(turn, setting));
            turn.server.refresh_settings(turn.now.monotonic, turn.node);
        }
        ServerEffect::ResetStatistics => reset_statistics(turn),
        ServerEffect::ForgetDenials => turn.server.users.denials.clear(),
        ServerEffect::ResetLog(kind) => turn.server.control.slow_log.clear(kind),
        ServerEffect::Subscribe(kind, names) => {
            turn.pubsub.hold_history(turn.node);
            let subscribers = &mut turn.pubsub.subscribers;
            names.into_iter().for_each(|name| subscribers.add(client.id, mode, kind, name));
        }
        ServerEffect::Unsubscribe(kind, names) => {
            let subscribers = &mut turn.pubsub.subscribers;
            names.into_iter().for_each(|name| subscribers.remove(client.id, kind, name));
        }
        ServerEffect::Track(Some(tracking)) => {
            turn.pubsub.hold_history(turn.node);
            let others = turn.clients.others();
            let clients = others.map(|other| other.client).chain([&*client]);
            let redirect = clients.filter(|other| Some(other.number) == tracking.redirect);
            let redirect = redirect.map(|other| other.id).next();
            turn.pubsub.trackers.add(client.id, tracking, redirect);
            turn.node.clients().script_trace().keeps_calls = true;
        }
        ServerEffect::Track(None) => turn.pubsub.trackers.disable(client.id),
        ServerEffect::Monitor => {
            turn.server.observers.monitors.add(client.id);
            turn.server.observers.reschedule();
            turn.node.clients().script_trace().keeps_calls = true;
        }
        ServerEffect::StopPushes => {
            turn.server.observers.remove_monitor(client.id);
            turn.pubsub.subscribers.remove_all(client.id);
            turn.pubsub.trackers.disable(client.id);
        }
    }
    turn.pubsub.subscribers.presence.report_subscribers(turn.node);
    // In a store, the leader accepts the messages of other groups once it knows of the subscriber.
    let is_in_store = mode == Mode::Cluster && turn.server.shards.is_sharded();
    if changes_counts && (mode == Mode::Standalone || is_in_store) {
        client.await_members(turn, false);
    }
    Ok(())
}

/// Executes `CONFIG RESETSTAT`.
fn reset_statistics(turn: &mut TurnContext<'_>) {
    let (server, status) = (&mut *turn.server, turn.node.status());
    server.control.baseline = Baseline {
        connections: server.counters.connections,
        rejected: server.counters.rejected_connections,
        requests: server.counters.requests,
        reads: [status.reads_found, status.reads_missed],
        traffic_bytes: [server.counters.input_bytes, server.counters.output_bytes],
        lazy_freed: turn.node.store().discarded.counts()[1],
    };
    server.observers.reset(turn.now.monotonic);
}

/// Passes the commands that scripts have called to the statistics, the monitors and the tracking
/// table. It must run before the invalidations of later entries are sent.
#[inline]
pub fn collect_script_calls(
    now: &Now,
    node: &mut Node,
    server: &mut ServerContext,
    pubsub: &mut PubSub,
) {
    let (trace, observers) = (node.clients().script_trace(), &mut server.observers);
    if trace.is_empty() {
        return;
    }
    trace.keeps_calls = !observers.monitors.is_empty() || !pubsub.trackers.is_empty();
    for (connection, calls) in trace.collect(&mut observers.commands) {
        observers.monitors.observe_script(now.wall_ms, &calls);
        pubsub.trackers.track_script_reads(connection, &calls);
    }
}

impl ServerContext {
    /// Reports the database of the Consul port in `INFO`, to the console and to the other members.
    pub fn set_consul_database(&mut self, node: &Node, database: u8) {
        log::info!("Consul's keys are in database {database}");
        let NodeConfig { evict, database_limits, .. } = node.config();
        let is_reserved = node.store().reserved_database() == Some(database);
        let policy = database_limits.get(database).map(|it| it.policy);
        if policy.map_or(evict.evicts_any() && !is_reserved, |it| it.evicts_any()) {
            log::warn!(
                "eviction can delete the keys of Consul clients, such as Vault's data; set \
                 --database-limits {database}=none"
            );
        }
        self.discovery.own.consul_database = Some(database);
        self.control.settings.consul_database = Some(database);
        self.control.published_consul_database.get_or_init(|| database);
    }

    /// Applies the limits of the group, and the settings that the node shares with its machine.
    #[inline]
    pub fn refresh_settings(&mut self, now: Instant, node: &mut Node) {
        if node.replicated().client_pause().is_none() {
            self.control.delayed.clear();
        }
        self.control.settings.reserved_database = node.store().reserved_database();
        for setting in self.take_group_limits(node) {
            share_and_apply(self, node, setting);
        }
        while let Some(update) = self.memory_pool.as_mut().and_then(|it| it.refresh(now, node)) {
            match update {
                Update::Settings(all) => all.into_iter().for_each(|it| apply(self, node, it)),
                Update::Memory(own, machine) => {
                    self.config.memory_bytes_max = own;
                    self.control.settings.machine_memory = Some(machine);
                }
            }
        }
    }
}

fn configure(turn: &mut TurnContext<'_>, setting: Setting) {
    let effect = match setting {
        Setting::Tuning(..) => "accepted, but without effect in kvorum",
        _ if turn.server.memory_pool.is_some() => "in effect until this machine restarts",
        _ => "in effect until this node restarts",
    };
    let message = format!("CONFIG SET {setting}: {effect}");
    share_and_apply(turn.server, turn.node, setting);
    log::info!("{message}");
}

fn share_and_apply(server: &mut ServerContext, node: &mut Node, setting: Setting) {
    if let Some(pool) = &mut server.memory_pool {
        pool.share(&setting);
    }
    apply(server, node, setting);
}

fn apply(server: &mut ServerContext, node: &mut Node, setting: Setting) {
    match setting {
        Setting::ClientOutputMax(bytes) => server.buffers.output_max = bytes,
        Setting::MemoryMax(bytes) => {
            if server.memory_pool.is_none() {
                server.config.memory_bytes_max = bytes;
                node.settings().set_memory_max(bytes);
            }
        }
        Setting::Notices(notices) => node.settings().set_notices(notices),
        Setting::ScriptStepsMax(_) => unreachable!("this setting changes only through the log"),
        Setting::ConnectionsMax(count) => {
            server.admission.connections_max = count.min(server.admission.connections_ceiling());
        }
        Setting::LogThreshold(kind, threshold) => {
            server.control.slow_log.set_threshold(kind, threshold);
            node.settings().set_slow_threshold(server.control.slow_log.threshold());
        }
        Setting::LatencyThreshold(ms) => server.control.slow_log.latency.threshold_ms = ms,
        Setting::TrackedKeysMax(count) => server.control.settings.tracked_keys_max = count,
        Setting::Tuning(name, value) => _ = server.control.settings.tuning.insert(name, value),
        Setting::EvictionPolicy(policy) => node.settings().set_eviction(policy),
        Setting::DatabaseLimits(limits) => node.settings().set_database_limits(limits),
        Setting::LogLevel(level) => logging::set_level(match level {
            LogLevel::Debug => LevelFilter::Trace,
            LogLevel::Verbose => LevelFilter::Debug,
            LogLevel::Notice => LevelFilter::Info,
            LogLevel::Warning => LevelFilter::Warn,
        }),
        Setting::LogLength(kind, length) => server.control.slow_log.set_length_max(kind, length),
    }
}
