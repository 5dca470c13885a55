//! The reactor's side of the [watchdog](crate::server::workers::watchdog).

use std::time::Duration;

use super::Reactor;
use crate::core::Now;
use crate::server::clock;

/// Commands that block a turn for this long are logged.
const LOGGED_MIN: Duration = Duration::from_secs(1);

impl Reactor {
    /// Runs a section that executes commands. It must not use the peer connections.
    #[inline]
    pub(super) fn watched<R>(&mut self, section: impl FnOnce(&mut Reactor) -> R) -> R {
        if let Some(peers) = &mut self.peers {
            peers.lend_links(self.node.keepalive());
        }
        self.activity.set_in_commands(true);
        let result = section(self);
        self.activity.set_in_commands(false);
        if let Some(peers) = &mut self.peers {
            peers.reclaim_links();
        }
        result
    }

    /// Advances the turn's time if a long command has run since `now`. Otherwise the rest of the
    /// turn would give old timestamps to heartbeats, deadlines and log entries. Returns whether
    /// one has run.
    #[inline]
    pub(super) fn skip_long_command(&mut self, now: &mut Now) -> bool {
        if !self.activity.take_long() {
            return false;
        }
        let before = std::mem::replace(now, clock::now());
        let took = now.monotonic.since(before.monotonic);
        self.node.note_long_command(now, took);
        if took >= LOGGED_MIN {
            let seconds = took.as_secs_f64();
            log::warn!("long commands blocked all clients of this node for {seconds:.1} s");
        }
        true
    }
}
