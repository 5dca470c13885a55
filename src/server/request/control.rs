//! Runtime control by RESP commands: killing and pausing clients, settings, and statistics.

use std::time::Duration;

use kvorum_commands::{LogLevel, ServerEffect, Setting, SlowLog};
use log::LevelFilter;

use super::blocking::End;
use super::execute::ClientState;
use super::turn::{Pause, Turn};
use crate::core::Instant;
use crate::server::connection::Connection;
use crate::server::logging;

/// An active `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug)]
struct ClientPause {
    until: Instant,
    writes_only: bool,
}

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
}

/// The server state that clients change at runtime.
#[derive(Debug, Default)]
pub struct Control {
    /// The `SLOWLOG` entries.
    pub slow_log: SlowLog,
    /// The counters that `INFO stats` subtracts.
    pub baseline: Baseline,
    /// Connections to be closed in this turn.
    pub killed: Vec<u64>,
    pause: Option<ClientPause>,
}

impl Control {
    /// Whether a command has to wait for the end of a pause.
    #[inline]
    pub fn delays(&self, now: Instant, writes: bool) -> bool {
        self.pause.is_some_and(|pause| now < pause.until && (writes || !pause.writes_only))
    }
}

/// Applies a command's effect on the server.
///
/// # Errors
/// [`Pause::Close`] if the command kills its own connection.
pub fn apply_effect(
    client: &ClientState,
    turn: &mut Turn<'_>,
    effect: ServerEffect,
) -> Result<(), Pause> {
    match effect {
        ServerEffect::Kill(numbers) => {
            let others = turn.clients.iter();
            let killed = others.filter(|other| numbers.contains(&other.client().number));
            turn.server.control.killed.extend(killed.map(|other| other.id()));
            if numbers.contains(&client.number) {
                return Err(Pause::Close);
            }
        }
        ServerEffect::Unblock { id, with_error } => {
            if let Some(other) = turn.clients.iter().find(|other| other.client().number == id) {
                let end = if with_error { End::Unblocked } else { End::Timeout };
                turn.server.waiters.end(other.id(), &end);
            }
        }
        ServerEffect::Pause { for_ms, writes_only } => {
            let until = turn.now.monotonic.after(Duration::from_millis(for_ms));
            turn.server.control.pause = Some(ClientPause { until, writes_only });
        }
        ServerEffect::Unpause => turn.server.control.pause = None,
        ServerEffect::Configure(settings) => {
            settings.into_iter().for_each(|setting| configure(turn, setting));
        }
        ServerEffect::ResetStatistics => {
            let (server, status) = (&mut *turn.server, turn.node.status());
            server.control.baseline = Baseline {
                connections: server.counters.connections,
                rejected: server.counters.rejected_connections,
                requests: server.counters.requests,
                reads: [status.reads_found, status.reads_missed],
                traffic_bytes: [server.counters.input_bytes, server.counters.output_bytes],
            };
            server.observers.reset(turn.now.monotonic);
        }
        ServerEffect::ForgetDenials => turn.server.users.denials.clear(),
        ServerEffect::ForgetSlow => turn.server.control.slow_log.clear(),
        ServerEffect::Subscribe(kind, names) => {
            turn.pubsub.hold_history(turn.node);
            let subscribers = &mut turn.pubsub.subscribers;
            names.into_iter().for_each(|name| subscribers.add(client.id, kind, name));
        }
        ServerEffect::Unsubscribe(kind, names) => {
            let subscribers = &mut turn.pubsub.subscribers;
            names.into_iter().for_each(|name| subscribers.remove(client.id, kind, name));
        }
        ServerEffect::Track(Some(tracking)) => {
            turn.pubsub.hold_history(turn.node);
            let others = turn.clients.iter();
            let clients = others.map(Connection::client).chain([client]);
            let redirect = clients.filter(|other| Some(other.number) == tracking.redirect);
            let redirect = redirect.map(|other| other.id).next();
            turn.pubsub.trackers.add(client.id, tracking, redirect);
        }
        ServerEffect::Track(None) => turn.pubsub.trackers.disable(client.id),
        ServerEffect::Monitor => {
            turn.server.observers.monitors.add(client.id);
            turn.server.observers.reschedule();
        }
        ServerEffect::StopPushes => {
            turn.server.observers.remove_monitor(client.id);
            turn.pubsub.subscribers.remove_all(client.id);
            turn.pubsub.trackers.disable(client.id);
        }
    }
    Ok(())
}

fn configure(turn: &mut Turn<'_>, setting: Setting) {
    let server = &mut *turn.server;
    match setting {
        Setting::ClientOutputMax(bytes) => server.buffers.output_max = bytes,
        Setting::MemoryMax(bytes) => {
            server.config.memory_bytes_max = bytes;
            turn.node.set_memory_max(bytes);
        }
        Setting::Notices(notices) => turn.node.set_notices(notices),
        Setting::ScriptStepsMax(_) => unreachable!("this setting changes only through the log"),
        Setting::ConnectionsMax(count) => server.admission.connections_max = count,
        Setting::SlowerThan(threshold_us) => server.control.slow_log.threshold_us = threshold_us,
        Setting::LogLevel(level) => logging::set_level(match level {
            LogLevel::Debug => LevelFilter::Trace,
            LogLevel::Verbose => LevelFilter::Debug,
            LogLevel::Notice => LevelFilter::Info,
            LogLevel::Warning => LevelFilter::Warn,
        }),
        Setting::SlowLogLength(length) => {
            server.control.slow_log.length_max = length;
            server.control.slow_log.shorten();
        }
    }
    log::info!("CONFIG SET {setting}: in effect until this node restarts");
}
