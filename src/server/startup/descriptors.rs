//! Raises the file descriptor limit to fit the log, the peers and the clients.

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::config::Config;
use crate::reactor::SURPLUS_MAX;
use crate::{console, peer};

/// Descriptors for everything but connections: log, listeners, poll and spares.
const RESERVED: u64 = 64;

// Connections that are being refused must leave enough for the log to open its next segment.
const _: () = assert!(SURPLUS_MAX as u64 + 32 <= RESERVED);

/// Raises the descriptor limit to fit the clients, `others` peers and the log. Returns how many
/// client connections the limit allows.
pub fn raise_limit(config: &Config, others: usize) -> usize {
    let connections_max = config.connections_max;
    let http = config.http_listen.as_ref().map_or(0, |_| kvorum_http::CONNECTIONS_MAX as u64);
    let console = config.console_listen.as_ref().map_or(0, |_| console::DESCRIPTORS as u64);
    let reserved = RESERVED + peer::descriptors(others) + http + console;
    let wanted = connections_max as u64 + reserved;
    let mut limit = getrlimit(Resource::Nofile);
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
    log::warn!(
        "--connections-max {connections_max} needs {wanted} file descriptors, but the limit is \
         {reached} (ulimit -n); accepting at most {served} connections"
    );
    usize::try_from(served).unwrap_or(connections_max)
}
