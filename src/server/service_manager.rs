//! Reports the node's state to systemd, or to another service manager that sets `NOTIFY_SOCKET`.
//! See sd_notify(3).
//!
//! | message | sent when |
//! |---|---|
//! | `EXTEND_TIMEOUT_USEC` | recovery has loaded another snapshot chunk or log record |
//! | `READY` | the node prints its ready line, or starts to wait for `kvorum member add` |
//! | `WATCHDOG` | the reactor has answered a probe, or a long command is making progress |
//! | `RELOADING`, `READY` | SIGHUP has arrived, and the files have been read again |
//! | `STOPPING` | the first stop signal has arrived, or the node must stop |
//!
//! `READY` never depends on other nodes. Otherwise the first `systemctl start` of a cluster would
//! wait for the second, and an outage would become a restart loop. `/readyz` reports the quorum.
//!
//! A machine's members send the same messages to their machine, as lines on standard output.
//!
//! The reactor sends nothing while it serves, because a send can block.

use std::io;
use std::io::Write as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kvorum_protocol::limits::LONG_COMMAND_MAX;
use sd_notify::NotifyState;

use crate::threads;

/// The time that each report of progress adds to the start. One log entry must fit into it.
const EXTENSION_US: u32 = 90_000_000;

const _: () = assert!(EXTENSION_US as u128 > LONG_COMMAND_MAX.as_micros());

/// The shortest time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The number of probes in a watchdog period. A node survives two that are answered late.
const PROBES_PER_PERIOD: u32 = 4;

/// The longest time for which a full socket delays the sender.
const SEND_MAX: Duration = Duration::from_secs(1);

/// The connection to the service manager. Without a service manager, every method does nothing.
#[derive(Clone, Default)]
pub struct ServiceManager(Option<Arc<Mutex<Connection>>>);

/// The crate's `notify` function is not used: it cannot reach an abstract address, has no timeout,
/// and opens a socket for each message, which fails when the process is out of descriptors.
struct Connection {
    /// `None` for standard output.
    socket: Option<(UnixDatagram, SocketAddr)>,
    phase: Phase,
    /// The time of the last report of progress in the current step of the start.
    progress_at: Option<Instant>,
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Ready,
    Stopping,
}

/// A reload in progress. It ends when the last clone is dropped.
#[derive(Clone, Default)]
pub struct Reload {
    _end: Option<Arc<EndOfReload>>,
}

struct EndOfReload(ServiceManager);

/// The thread that feeds the watchdog. It ends when this is dropped.
pub struct Feeder {
    _running: Option<Sender<()>>,
}

impl ServiceManager {
    /// Opens a socket for the address in `NOTIFY_SOCKET`, if that is set.
    pub fn from_environment() -> ServiceManager {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return ServiceManager::default();
        };
        let address = match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
            _ => SocketAddr::from_pathname(&name),
        };
        address.and_then(ServiceManager::at).unwrap_or_else(|error| {
            warn(&error);
            ServiceManager::default()
        })
    }

    fn at(address: SocketAddr) -> io::Result<ServiceManager> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_MAX))?;
        Ok(ServiceManager::new(Some((socket, address))))
    }

    /// Returns the connection of a member to its machine.
    pub(crate) fn of_member() -> ServiceManager {
        ServiceManager::new(None)
    }

    fn new(socket: Option<(UnixDatagram, SocketAddr)>) -> ServiceManager {
        let phase = Phase::Starting;
        let connection = Connection { socket, phase, progress_at: None, has_failed: false };
        ServiceManager(Some(Arc::new(Mutex::new(connection))))
    }

    /// Returns the period of the watchdog, if `WATCHDOG_USEC` enables it.
    pub fn watchdog_period(&self) -> Option<Duration> {
        sd_notify::watchdog_enabled().filter(|period| self.0.is_some() && !period.is_zero())
    }

    /// Sets the line that `systemctl status` shows during the start.
    pub fn status(&self, status: &str) {
        self.with(|connection| {
            connection.progress_at = None;
            connection.send(&[NotifyState::Status(status)]);
        });
    }

    /// Reports that the start has advanced. A joining node is already ready, so its watchdog runs.
    pub fn progress(&self) {
        self.with(|connection| {
            if connection.progress_at.is_some_and(|at| at.elapsed() < PROGRESS_INTERVAL) {
                return;
            }
            connection.progress_at = Some(Instant::now());
            match connection.phase {
                Phase::Starting => connection.send(&[NotifyState::ExtendTimeoutUsec(EXTENSION_US)]),
                Phase::Ready => connection.send(&[NotifyState::Watchdog]),
                Phase::Stopping => {}
            }
        });
    }

    /// Reports the end of the start.
    pub fn ready(&self, status: &str) {
        self.with(|connection| {
            if connection.phase != Phase::Stopping {
                connection.phase = Phase::Ready;
                connection.send(&[NotifyState::Ready, NotifyState::Status(status)]);
            }
        });
    }

    /// Reports the start of a reload.
    pub fn reload(&self) -> Reload {
        let mut end = None;
        self.with(|connection| {
            if let (Phase::Ready, Ok(now)) = (connection.phase, NotifyState::monotonic_usec_now()) {
                connection.send(&[NotifyState::Reloading, now]);
                end = Some(Arc::new(EndOfReload(self.clone())));
            }
        });
        Reload { _end: end }
    }

    /// Whether this is the connection of a member to its machine.
    pub(crate) fn is_of_member(&self) -> bool {
        let mut is_of_member = false;
        self.with(|connection| is_of_member = connection.socket.is_none());
        is_of_member
    }

    /// Reports the start of the shutdown, once.
    pub fn stopping(&self) {
        self.with(|connection| {
            if std::mem::replace(&mut connection.phase, Phase::Stopping) != Phase::Stopping {
                connection.send(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
            }
        });
    }

    /// Starts to feed the watchdog, if `WATCHDOG_USEC` enables it. `is_alive` returns whether the
    /// reactor has made progress since the previous call.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn feed_watchdog(
        &self,
        is_alive: impl FnMut() -> bool + Send + 'static,
    ) -> io::Result<Feeder> {
        match self.watchdog_period() {
            Some(period) => self.feed(period, is_alive),
            None => Ok(Feeder { _running: None }),
        }
    }

    fn feed(
        &self,
        period: Duration,
        mut is_alive: impl FnMut() -> bool + Send + 'static,
    ) -> io::Result<Feeder> {
        let (manager, (running, stopped)) = (self.clone(), channel());
        let feed = move || loop {
            if is_alive() {
                manager.while_ready(NotifyState::Watchdog);
            }
            if stopped.recv_timeout(period / PROBES_PER_PERIOD) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        };
        threads::spawn("kvorum-notify", feed)?;
        Ok(Feeder { _running: Some(running) })
    }

    fn while_ready(&self, state: NotifyState<'_>) {
        self.with(|connection| {
            if connection.phase == Phase::Ready {
                connection.send(&[state]);
            }
        });
    }

    fn with(&self, action: impl FnOnce(&mut Connection)) {
        if let Some(connection) = &self.0 {
            action(&mut connection.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

impl Drop for EndOfReload {
    fn drop(&mut self) {
        self.0.while_ready(NotifyState::Ready);
    }
}

impl Connection {
    /// Sends one datagram. Logs the first of consecutive failures.
    fn send(&mut self, states: &[NotifyState<'_>]) {
        // A status can quote another server's error, in which a newline would start an assignment.
        let line =
            |state: &NotifyState<'_>| state.to_string().replace(char::is_control, " ") + "\n";
        let message: String = states.iter().map(line).collect();
        let error = match &self.socket {
            Some((socket, address)) => socket.send_to_addr(message.as_bytes(), address).err(),
            None => io::stdout().write_all(message.as_bytes()).err(),
        };
        let had_failed = std::mem::replace(&mut self.has_failed, error.is_some());
        error.iter().filter(|_| !had_failed).for_each(warn);
    }
}

fn warn(error: &io::Error) {
    log::warn!("cannot notify the service manager: {error}; check NOTIFY_SOCKET");
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    /// Returns a service manager, and a function that takes the messages sent to it so far.
    fn manager() -> (ServiceManager, impl Fn() -> Vec<String>) {
        let name = format!("kvorum-test-{}", rand::random::<u64>());
        let address = SocketAddr::from_abstract_name(name).unwrap();
        let socket = UnixDatagram::bind_addr(&address).unwrap();
        socket.set_nonblocking(true).unwrap();
        let take = move || {
            let mut buffer = [0; 256];
            let next = || {
                let length = socket.recv(&mut buffer).ok()?;
                Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
            };
            std::iter::from_fn(next).collect()
        };
        (ServiceManager::at(address).unwrap(), take)
    }

    #[test]
    fn the_watchdog_is_fed_only_after_progress() {
        let (manager, take) = manager();
        manager.ready("serving");
        take();
        // The channel has no buffer, so each send waits until the previous answer has been handled.
        let (answers, answered) = sync_channel(0);
        let is_alive = move || answered.recv().unwrap_or(false);
        let _feeder = manager.feed(Duration::from_millis(1), is_alive).unwrap();
        [false, false, false].into_iter().for_each(|answer| answers.send(answer).unwrap());
        assert!(take().is_empty());
        [true, false].into_iter().for_each(|answer| answers.send(answer).unwrap());
        assert_eq!(take(), ["WATCHDOG=1\n"]);
    }

    #[test]
    fn a_reload_ends_with_its_last_clone_and_never_makes_a_node_ready() {
        let (manager, take) = manager();
        drop(manager.reload());
        assert!(take().is_empty(), "the node is starting");
        manager.ready("two\nMAINPID=1");
        assert_eq!(take(), ["READY=1\nSTATUS=two MAINPID=1\n"]);
        let reload = manager.reload();
        drop(reload.clone());
        assert_eq!(take().len(), 1);
        drop(reload);
        assert_eq!(take(), ["READY=1\n"]);
        let reload = manager.reload();
        manager.stopping();
        drop(reload);
        assert_eq!(take().last().unwrap(), "STOPPING=1\nSTATUS=stopping\n");
    }
}
