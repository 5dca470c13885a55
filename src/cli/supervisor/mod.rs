//! Runs the commands of `kvorum lock` and `kvorum watch` so that none of their processes is left
//! behind.
//!
//! ```text
//! kvorum lock         the owner: talks to the cluster and forwards signals
//! └ kvorum supervise  the supervisor, in a process group of its own
//!   └ COMMAND         in a third process group
//! ```
//!
//! The supervisor is a separate process because the owner can be killed or stopped by signals that
//! it cannot catch. The supervisor kills the command when its socket to the owner closes, or when
//! the owner does not extend a deadline in time. If the supervisor is killed, the owner kills the
//! command.

mod message;
mod processes;
mod supervise;
mod terminal;

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use kvorum_machine::polling::pause;
use rustix::process::{Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use signal_hook::consts::{
    SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH,
};
use signal_hook::iterator::Signals;

use crate::client::time;

pub(super) use message::{Order, Report};
pub(super) use supervise::{SuperviseFlags, run};

/// The signals that terminate a process by default, and that users send.
const TERMINATING: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The flag that `lock` and `watch` share.
#[derive(Debug, clap::Args)]
pub(super) struct GraceFlag {
    /// How long the command may take to exit after SIGTERM or SIGINT, before it gets SIGKILL
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    grace: Duration,
}

/// The owner's handle to a supervisor process.
pub(super) struct Supervisor {
    socket: UnixStream,
    /// Held while an order is written, because two threads send orders.
    sending: Mutex<()>,
    process: Mutex<Child>,
}

impl Supervisor {
    /// Starts a supervisor. `prepare` sets the environment that its commands inherit.
    pub(super) fn start(
        flag: &GraceFlag,
        prepare: impl FnOnce(&mut Command),
    ) -> io::Result<Arc<Supervisor>> {
        // The command's processes become children of this process if the supervisor is killed.
        set_child_subreaper(Some(getpid()))?;
        let (socket, theirs) = UnixStream::pair()?;
        // This path stays valid when an upgrade replaces the binary.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("kvorum").arg("supervise");
        command.arg(format!("--grace={}ms", flag.grace.as_millis()));
        let group = processes::this().map_err(io::Error::other)?.pgrp;
        command.arg(format!("--owner-group={group}"));
        prepare(&mut command);
        let process = command.stdin(OwnedFd::from(theirs)).process_group(0).spawn()?;
        Ok(Arc::new(Supervisor { socket, sending: Mutex::new(()), process: Mutex::new(process) }))
    }

    /// Forwards job control signals to the command from now on, and calls `on_signal`, on another
    /// thread, for each signal that would terminate this process.
    pub(super) fn handle_signals(
        self: &Arc<Supervisor>,
        on_signal: impl Fn(&Supervisor, i32) + Send + 'static,
    ) -> io::Result<()> {
        let mut signals = Signals::new(terminating_signals().chain([SIGTSTP, SIGCONT, SIGWINCH]))?;
        let supervisor = Arc::clone(self);
        thread::Builder::new().name("kvorum-signals".into()).spawn(move || {
            for signal in signals.forever() {
                match signal {
                    SIGCONT | SIGWINCH => supervisor.send(Order::Signal(signal)),
                    SIGTSTP => supervisor.suspend(),
                    _ => on_signal(&supervisor, signal),
                }
            }
        })?;
        Ok(())
    }

    /// Stops the command and this process, as Ctrl-Z stops a job.
    fn suspend(&self) {
        // No shell would continue an orphaned group, so POSIX has it discard SIGTSTP.
        if processes::is_own_group_orphaned() {
            return self.send(Order::Signal(SIGCONT));
        }
        self.send(Order::Signal(SIGTSTP));
        let _ = kill_process(getpid(), Signal::STOP);
    }

    /// Starts a command with additional environment variables. The previous one must have exited.
    pub(super) fn run(
        &self,
        command: &[OsString],
        variables: &[(&str, &[u8])],
        stdin: BorrowedFd<'_>,
    ) {
        let _sending = lock(&self.sending);
        // `receive` reports a supervisor that has exited.
        let _ = message::send_run(&self.socket, command, variables, stdin);
    }

    pub(super) fn send(&self, order: Order) {
        let _sending = lock(&self.sending);
        // `receive` reports a supervisor that has exited.
        let _ = order.send(&self.socket);
    }

    /// Returns the next report, or `None` after `timeout`.
    pub(super) fn receive(&self, timeout: Option<Duration>) -> Option<Report> {
        let set = self.socket.set_read_timeout(timeout);
        match set.and_then(|()| Report::receive(&self.socket)) {
            Ok(report) => Some(report),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Err(_) => Some(Report::Closed),
        }
    }

    /// Waits until the supervisor and all processes of its commands have exited.
    ///
    /// # Errors
    /// The supervisor was killed. The processes are gone in that case too.
    pub(super) fn wait(&self) -> io::Result<()> {
        let mut process = lock(&self.process);
        let status = process.wait()?;
        if status.success() {
            return Ok(());
        }
        loop {
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            let groups = processes::descendant_groups();
            if groups.is_empty() {
                return Err(io::Error::other(format!("its supervisor failed ({status})")));
            }
            groups.into_iter().for_each(|group| processes::signal_group(group, Signal::KILL));
            pause();
        }
    }
}

/// Returns [`TERMINATING`], without SIGHUP under `nohup`: a command inherits an ignored signal only
/// if no handler is installed for it.
fn terminating_signals() -> impl Iterator<Item = i32> {
    TERMINATING.into_iter().filter(|signal| *signal != SIGHUP || !processes::is_ignored(SIGHUP))
}

/// Locks a mutex whose data no panic can leave inconsistent.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
