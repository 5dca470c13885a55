//! Keeps a node in its cluster while the reactor executes one long command.
//!
//! A script or a command on a million keys can occupy the reactor for seconds. Clients wait, as
//! they do with Redis, but the other members must not conclude that the node is dead. So the
//! reactor marks the sections in which it executes commands ([`Activity`]), and a thread samples
//! the mark once per heartbeat interval, or twice during commands. If a turn has lasted for half
//! an interval, and so at most one interval after a command has started, the thread sends
//! [keepalives](kvorum_core::Keepalive) on the reactor's behalf. It never touches the state.
//!
//! The progress counter is the reactor's CPU time, which covers every command without its
//! cooperation. Keepalives stop, and a leader is replaced, in three cases:
//!
//! - the reactor is stuck outside a marked section;
//! - it is blocked or stopped, so that its CPU time stands still, unless it waits for value files
//!   that have made progress within the quorum timeout;
//! - it has computed for [`LONG_COMMAND_MAX`], and is taken to be in an endless loop.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvorum_core as core;
use kvorum_protocol::limits::LONG_COMMAND_MAX;
use kvorum_values::ValueFiles;

use crate::clock;
use crate::peer::SharedLinks;
use crate::stats::process::ThreadProbe;
use crate::threads;

/// The reactor counts as busy for this long after the last sample that found it so.
const BUSY_FOR: Duration = Duration::from_millis(500);

/// The longest time between two samples during commands. It must stay below [`BUSY_FOR`].
const INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The lowest bit of [`Activity::mark`]. The other bits are the start of the turn.
const IN_COMMANDS: u64 = 1;

/// The reactor's activity, as other threads see it.
#[derive(Debug, Default)]
pub struct Activity {
    /// Written by the reactor only.
    mark: AtomicU64,
    /// Set by the watchdog when it finds a long command, and cleared by the reactor.
    is_long: AtomicBool,
    /// The last sample that found a long command making progress.
    busy_at: Mutex<Option<Instant>>,
}

impl Activity {
    /// Marks the start of a turn.
    #[inline]
    pub fn begin_turn(&self, now: core::Instant) {
        self.set_mark(|_| now.0 << 1);
    }

    /// Marks the start or the end of a section that executes commands.
    #[inline]
    pub fn set_in_commands(&self, is_inside: bool) {
        self.set_mark(|mark| mark & !IN_COMMANDS | u64::from(is_inside));
    }

    #[inline]
    fn set_mark(&self, change: impl FnOnce(u64) -> u64) {
        self.mark.store(change(self.mark.load(Ordering::Relaxed)), Ordering::Relaxed);
    }

    /// Returns how long the turn has lasted, if the reactor is executing commands.
    fn in_commands(&self, now: core::Instant) -> Option<Duration> {
        let mark = self.mark.load(Ordering::Relaxed);
        (mark & IN_COMMANDS != 0).then(|| now.since(core::Instant(mark >> 1)))
    }

    /// Whether the watchdog has found a long command since the last [`take_long`](Self::take_long).
    #[inline]
    pub fn is_long(&self) -> bool {
        self.is_long.load(Ordering::Relaxed)
    }

    /// Returns and clears [`is_long`](Self::is_long).
    #[inline]
    pub fn take_long(&self) -> bool {
        self.is_long() && self.is_long.swap(false, Ordering::Relaxed)
    }

    /// The last time at which a long command was seen to make progress.
    pub fn busy_at(&self) -> Option<Instant> {
        *self.busy_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a long command is making progress now.
    pub fn is_busy(&self) -> bool {
        self.busy_at().is_some_and(|at| at.elapsed() < BUSY_FOR)
    }
}

/// Distinguishes a reactor that waits for slow value files from one that waits for stalled ones.
struct ValueProbe {
    files: Arc<ValueFiles>,
    stall_max: Duration,
    /// The completed reads and writes, and since when the reactor has waited without more of them.
    progress: ([u64; 2], Instant),
}

impl ValueProbe {
    fn new(files: Arc<ValueFiles>, stall_max: Duration) -> ValueProbe {
        ValueProbe { files, stall_max, progress: ([0; 2], Instant::now()) }
    }

    fn awaits_working_disk(&mut self, now: Instant) -> bool {
        let (is_blocked, completed) = (self.files.is_blocked(), self.files.progress());
        if !is_blocked || completed != self.progress.0 {
            self.progress = (completed, now);
        }
        is_blocked && now - self.progress.1 < self.stall_max
    }
}

/// The watchdog thread. It ends when this is dropped.
pub struct Watchdog {
    _running: Sender<()>,
}

impl Watchdog {
    /// Starts to watch the calling thread. `links` is `None` for a node without a peer port.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        activity: Arc<Activity>,
        links: Option<SharedLinks>,
        config: &core::NodeConfig,
        values: Option<Arc<ValueFiles>>,
    ) -> io::Result<Watchdog> {
        let (mut probe, heartbeat) = (ThreadProbe::current(), config.heartbeat);
        let mut values = values.map(|files| ValueProbe::new(files, config.quorum_timeout));
        // Only keepalives need frequent samples, which are most of an idle node's work.
        let interval =
            if links.is_some() { (heartbeat / 2).min(INTERVAL_MAX) } else { INTERVAL_MAX };
        let (running, stopped) = channel();
        let watch = move || {
            let mut pause = interval;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let (took, now) = (activity.in_commands(clock::monotonic()), Instant::now());
                pause = if took.is_some() || activity.is_busy() { interval } else { 2 * interval };
                let awaits_value = values.as_mut().is_some_and(|it| it.awaits_working_disk(now));
                let Some(took) = took.filter(|took| *took >= interval) else { continue };
                activity.is_long.store(true, Ordering::Relaxed);
                if took < LONG_COMMAND_MAX && (probe.is_running() || awaits_value) {
                    *activity.busy_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
                    links.iter().for_each(SharedLinks::send_keepalives);
                }
            }
        };
        threads::spawn("kvorum-watchdog", watch)?;
        Ok(Watchdog { _running: running })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_are_timed_and_from_the_start_of_their_turn() {
        let activity = Activity::default();
        let at = |seconds| core::Instant::default().after(Duration::from_secs(seconds));
        let sample = |seconds| activity.in_commands(at(seconds)).map(|took| took.as_secs());
        activity.begin_turn(at(1));
        assert_eq!([sample(1), sample(2)], [None, None], "stuck outside of commands");
        activity.set_in_commands(true);
        assert_eq!([sample(3), sample(4)], [Some(2), Some(3)]);
        activity.set_in_commands(false);
        assert_eq!(sample(5), None);
        activity.begin_turn(at(6));
        activity.set_in_commands(true);
        assert_eq!([sample(6), sample(7)], [Some(0), Some(1)]);
    }
}
