//! Signal handling. The main thread does nothing else, so a node stops in time even while other
//! threads wait for a disk or a large snapshot.
//!
//! SIGTERM and SIGINT stop the node. During startup it exits at once, because it has acknowledged
//! nothing and its files are always crash-safe. Later the node first keeps serving for
//! `--shutdown-delay`, and the reactor then finishes its pending work.
//! SIGHUP, which log rotation and closed terminals send, does not stop it: the node reloads the
//! cluster secret, the password file and the certificate, and reopens the audit log.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_protocol::peer::Secret;
use kvorum_storage::OnDemand;
use kvorum_tls::ServerConfig;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::logging::{AuditFile, Tone, finish, say_event};
use crate::peer::Security;
use crate::service_manager::{Reload, ServiceManager};
use crate::workers::watchdog::Activity;

/// The shutdown time limit, even with a stuck disk. With the final log flush it makes two seconds.
const STOP_MAX: Duration = Duration::from_millis(1750);

/// The reactor's part of the shutdown time. The rest is for error reporting and destructors.
pub const FINISH_MAX: Duration = Duration::from_millis(1500);

/// A second signal at least this long after the first exits without waiting for the disk. An
/// earlier one is probably a duplicate, from both a terminal and a supervisor.
const SECOND_AFTER: Duration = Duration::from_secs(1);

/// The interval at which the files of secrets and certificates are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A command from the signal thread to the reactor.
pub enum Control {
    /// Fail the readiness check, but keep serving.
    AnnounceStop,
    /// Shut down gracefully.
    Stop,
    /// The cluster secret for new peer connections.
    UseSecret(Secret),
    /// The accepted forms of the new password of the `default` user.
    UsePassword(crate::auth::OwnPassword),
    /// The new password of the machines.
    UseMachinePassword(String),
    /// The certificates and CAs for new TLS connections.
    UseCertificates(Loaded),
}

/// Reloads files if they have changed, or for a SIGHUP. It has a thread, which may block on the
/// disk.
pub type FileCheck = OnDemand<Option<Reload>>;

/// The check of the certificate. It is set once a node with TLS runs.
pub type CertificateCheck = OnceLock<FileCheck>;

/// The TLS configurations for new connections.
#[derive(Default)]
pub struct Loaded {
    /// For clients; `None` if client TLS is off.
    pub clients: Option<Arc<ServerConfig>>,
    /// For peers; `None` if peer TLS is off.
    pub peers: Option<Security>,
}

/// The progress of a shutdown.
#[derive(Clone, Copy)]
enum Phase {
    Serving,
    /// The node keeps serving until this time.
    Delaying(Instant),
    /// The reactor has been shutting down since this time.
    Stopping(Instant),
}

/// The signal thread's side of the channel.
pub struct Signals {
    stop: UnixStream,
    reload: UnixStream,
    node: ControlSender,
    manager: ServiceManager,
    is_serving: Arc<AtomicBool>,
    activity: Arc<Activity>,
}

/// Sends commands to the reactor.
#[derive(Clone)]
pub struct ControlSender {
    controls: Sender<Control>,
    /// Closed by the node when it has ended.
    wake_pipe: Arc<UnixStream>,
}

impl ControlSender {
    /// Queues a command and wakes the reactor.
    pub fn send(&self, control: Control) {
        // Errors mean that the node is already stopping.
        let _ = self.controls.send(control);
        self.wake();
    }

    fn wake(&self) {
        let _ = (&*self.wake_pipe).write_all(&[0]);
    }
}

/// The reactor's side of the channel.
pub struct ControlReceiver {
    controls: Receiver<Control>,
    /// Readable when commands are pending.
    wake_pipe: UnixStream,
    /// Set whenever the reactor takes its commands, and cleared by a [`Probe`].
    has_answered: Arc<AtomicBool>,
    is_serving: Arc<AtomicBool>,
    activity: Arc<Activity>,
}

/// Checks the reactor's progress from another thread. An idle reactor sleeps and looks like a stuck
/// one, so the probe wakes it.
pub struct Probe {
    node: ControlSender,
    has_answered: Arc<AtomicBool>,
    activity: Arc<Activity>,
}

impl Probe {
    /// Returns whether the reactor has answered the previous call, or is executing a long command.
    pub fn is_alive(&self) -> bool {
        // At most one wake-up is outstanding, so a stuck reactor's pipe does not fill up.
        let has_answered = self.has_answered.swap(false, Ordering::AcqRel);
        if has_answered {
            self.node.wake();
        }
        has_answered || self.activity.is_busy()
    }
}

/// Installs the signal handlers, which replace the default actions.
///
/// # Errors
/// A system call fails.
pub fn register(manager: ServiceManager) -> io::Result<(Signals, ControlReceiver)> {
    let pipe = |signals: &[i32]| {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        for signal in signals {
            signal_hook::low_level::pipe::register(*signal, theirs.try_clone()?)?;
        }
        io::Result::Ok(ours)
    };
    let (stop, reload) = (pipe(&[SIGTERM, SIGINT])?, pipe(&[SIGHUP])?);
    let (ours, wake_pipe) = UnixStream::pair()?;
    wake_pipe.set_nonblocking(true)?;
    let (sender, controls) = channel();
    let is_serving = Arc::new(AtomicBool::new(false));
    let node = ControlSender { controls: sender, wake_pipe: Arc::new(ours) };
    let activity = Arc::<Activity>::default();
    let controls = ControlReceiver {
        controls,
        wake_pipe,
        has_answered: Arc::new(AtomicBool::new(true)),
        is_serving: is_serving.clone(),
        activity: activity.clone(),
    };
    Ok((Signals { stop, reload, node, manager, is_serving, activity }, controls))
}

impl Signals {
    /// Returns a sender for other threads.
    pub fn control_sender(&self) -> ControlSender {
        self.node.clone()
    }

    /// Forwards signals to the node until it has stopped. Also starts the checks of files.
    pub fn watch(
        mut self,
        shutdown_delay: Duration,
        secrets: &[FileCheck],
        certificates: Option<&CertificateCheck>,
        audit: Option<&AuditFile>,
    ) {
        let mut phase = Phase::Serving;
        loop {
            let left = match phase {
                Phase::Serving => {
                    (certificates.is_some() || !secrets.is_empty()).then_some(CHECK_INTERVAL)
                }
                Phase::Delaying(end) => Some(end.saturating_duration_since(Instant::now())),
                Phase::Stopping(since) => Some(self.time_left(since)),
            };
            if self.wait(left) {
                return;
            }
            let (mut signals, mut request) = ([0; 16], None);
            if self.reload.read(&mut signals).is_ok() {
                log::info!(
                    "received SIGHUP: reloading credentials and reopening the audit log, if \
                     configured"
                );
                request = Some(self.manager.reload());
                audit.inspect(|audit| audit.reopen());
            }
            let checks = secrets.iter().chain(certificates.and_then(OnceLock::get));
            checks.for_each(|check| check.submit(request.clone()));
            drop(request);
            let has_signal = self.stop.read(&mut signals).is_ok();
            if has_signal {
                self.manager.stopping();
            }
            phase = self.next_phase(phase, has_signal, shutdown_delay);
        }
    }

    /// Advances the shutdown after a wait, which a stop signal has ended if `has_signal`.
    fn next_phase(&self, phase: Phase, has_signal: bool, delay: Duration) -> Phase {
        let now = Instant::now();
        let stop = || {
            self.node.send(Control::Stop);
            Phase::Stopping(now)
        };
        // A supervisor may signal all processes of a machine, which passes the signal on as well.
        let is_duplicate = |end| self.manager.is_of_member() && now + delay < end + SECOND_AFTER;
        match phase {
            Phase::Delaying(end) if has_signal && !is_duplicate(end) || now >= end => stop(),
            _ if !has_signal => phase,
            _ if !self.is_serving.load(Ordering::Acquire) => end(0, "stopped while starting"),
            Phase::Serving if delay.is_zero() => stop(),
            Phase::Serving => {
                log::info!("stopping in {delay:?} (--shutdown-delay); /readyz fails from now on");
                self.node.send(Control::AnnounceStop);
                Phase::Delaying(now + delay)
            }
            Phase::Stopping(since) if now - since >= SECOND_AFTER => {
                end(1, "stopped by a second signal, without waiting for the log")
            }
            Phase::Delaying(_) | Phase::Stopping(_) => phase,
        }
    }

    /// Returns how long to wait for a node that was asked to stop at `stop_requested_at`, or ends
    /// the process if its time is over.
    fn time_left(&self, stop_requested_at: Instant) -> Duration {
        let left = |since: Instant| STOP_MAX.checked_sub(since.elapsed());
        if let Some(left) = left(stop_requested_at) {
            return left;
        }
        if self.activity.is_busy() {
            // Nothing is lost: the log has every acknowledged write, and is replayed at the start.
            end(0, "stopped during a long command");
        }
        // The time that the reactor spent in a long command is not the disk's fault.
        let left = self.activity.busy_at().and_then(left);
        left.unwrap_or_else(|| {
            end(1, "stopped before the last log writes completed: the disk is not responding")
        })
    }

    /// Waits for a signal, at most for `left`. Returns whether the node has stopped.
    fn wait(&self, left: Option<Duration>) -> bool {
        let left = left.map(|left| Timespec::try_from(left).expect("the timeout is at most a day"));
        let [stop, reload, node] = [&self.stop, &self.reload, &*self.node.wake_pipe];
        let mut descriptors = [stop, reload, node].map(|pipe| PollFd::new(pipe, PollFlags::IN));
        // EINTR does not matter: the caller checks the pipes.
        let _ = poll(&mut descriptors, left.as_ref());
        !descriptors[2].revents().is_empty()
    }
}

/// Exits without waiting for other threads.
fn end(code: i32, why: &str) -> ! {
    match code {
        0 => log::info!("{why}"),
        _ => say_event(Tone::Error, why),
    }
    finish();
    signal_hook::low_level::exit(code)
}

impl ControlReceiver {
    /// Marks the end of startup. From now on a stop signal waits for pending work.
    pub fn begin(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    /// The reactor's activity, which the signal thread reads.
    pub fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.activity)
    }

    /// Returns a probe of the reactor, to which `node` sends its commands.
    pub fn probe(&self, node: ControlSender) -> Probe {
        Probe { node, has_answered: Arc::clone(&self.has_answered), activity: self.activity() }
    }

    /// Returns a descriptor that is readable when commands are pending.
    pub fn descriptor(&self) -> RawFd {
        self.wake_pipe.as_raw_fd()
    }

    /// Takes the pending commands.
    pub fn take(&mut self) -> Vec<Control> {
        // Drain the pipe first: the sender writes to it after queueing, so no wake-up is lost.
        while self.wake_pipe.read(&mut [0; 16]).is_ok_and(|count| count > 0) {}
        self.has_answered.store(true, Ordering::Release);
        self.controls.try_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_fails_until_the_reactor_answers() {
        let (ours, wake_pipe) = UnixStream::pair().unwrap();
        wake_pipe.set_nonblocking(true).unwrap();
        let (sender, controls) = channel();
        let (has_answered, is_serving, activity) = Default::default();
        let mut reactor =
            ControlReceiver { controls, wake_pipe, has_answered, is_serving, activity };
        let probe = reactor.probe(ControlSender { controls: sender, wake_pipe: Arc::new(ours) });
        reactor.take();
        assert_eq!([probe.is_alive(), probe.is_alive(), probe.is_alive()], [true, false, false]);
        assert_eq!(reactor.wake_pipe.read(&mut [0; 16]).unwrap(), 1, "one wake-up");
        reactor.take();
        assert!(probe.is_alive());
    }
}
