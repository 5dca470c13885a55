//! `MONITOR`: connections that receive every command.
//!
//! A turn's lines are formatted once, and sent to all monitors at its end. A monitor that does not
//! read misses lines, and later receives their count. So it uses no more memory than any other
//! stalled client, and never slows the others.

use std::net::SocketAddr;

use kvorum_commands::{Observed, ScriptCalls};
use kvorum_protocol::resp::Args;

use super::Executed;

/// The limit on monitor output per turn.
const TURN_BYTES_MAX: usize = 1 << 20;

/// The monitors, and this turn's output for them.
#[derive(Debug, Default)]
pub struct Monitors {
    connections: Vec<Monitor>,
    /// Whole lines.
    lines: Vec<u8>,
    /// The number of lines in `lines`.
    shown: u64,
    /// Lines of this turn that exceeded the limit.
    lost: u64,
}

#[derive(Debug)]
struct Monitor {
    connection: u64,
    /// Lines missed since the last delivery.
    lost: u64,
}

impl Monitors {
    /// Whether there are no monitors.
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Makes a connection a monitor.
    pub fn add(&mut self, connection: u64) {
        if self.connections.iter().all(|monitor| monitor.connection != connection) {
            self.connections.push(Monitor { connection, lost: 0 });
        }
    }

    /// Removes a monitor.
    pub fn remove(&mut self, connection: u64) {
        self.connections.retain(|monitor| monitor.connection != connection);
    }

    /// Buffers a command until the end of the turn.
    pub(super) fn observe(&mut self, at_ms: u64, address: SocketAddr, executed: &Executed<'_>) {
        if !self.is_empty() {
            self.add_line(at_ms, executed.command, executed.database, &address.to_string());
        }
    }

    /// Buffers the commands that a script has called. Their address is `lua`, as in Redis.
    pub fn observe_script(&mut self, at_ms: u64, calls: &ScriptCalls) {
        if self.is_empty() {
            return;
        }
        for call in calls.iter() {
            self.add_line(at_ms, Observed::new(Args::new().load(call)), call.database(), "lua");
        }
        self.lost += u64::from(calls.is_truncated());
    }

    fn add_line(&mut self, at_ms: u64, command: Observed<'_>, database: u8, address: &str) {
        if self.lines.len() > TURN_BYTES_MAX {
            self.lost += 1;
            return;
        }
        let start = self.lines.len();
        self.lines.push(b'+');
        command.monitor_line(at_ms * 1000, database, address, &mut self.lines);
        if self.lines.len() == start + 1 {
            self.lines.truncate(start);
            return;
        }
        self.lines.extend_from_slice(b"\r\n");
        self.shown += 1;
    }

    /// Sends the turn's lines. `send` writes them to a connection, or returns false if its buffer
    /// is full.
    pub fn send(&mut self, at_ms: u64, mut send: impl FnMut(u64, &[&[u8]]) -> bool) {
        if self.lines.is_empty() {
            return;
        }
        for monitor in &mut self.connections {
            let missed = match monitor.lost {
                0 => String::new(),
                // Use the usual line format, because clients parse every line.
                lost => format!("+{}.000000 [0 monitor] \"LOST\" \"{lost}\"\r\n", at_ms / 1000),
            };
            if send(monitor.connection, &[missed.as_bytes(), &self.lines]) {
                monitor.lost = self.lost;
            } else {
                monitor.lost += self.shown + self.lost;
            }
        }
        self.shown = 0;
        self.lost = 0;
        self.lines.clear();
        self.lines.shrink_to(TURN_BYTES_MAX / 16);
    }
}
