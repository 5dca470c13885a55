//! `kvorum lock`: runs a command while this machine holds a lock.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{Client, Lock, LockOptions, WatchEvent, WatchFrom};
use kvorum_machine::polling::pause;
use kvorum_server::{self as server, Tone};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level::emulate_default_handler;

use crate::Error;
use crate::client::{LOCK_DATABASE, LOCK_NAME, LOCK_TOKEN, time};
use crate::servers::{ClientError, KeyFlags};
use crate::supervisor::{self, GraceFlag, Order, Report, Supervisor};

/// The offset that a shell adds to a signal's number to form the exit code.
const SIGNAL_CODE: i32 = 128;

/// The command gets SIGTERM when one fifth of the TTL is left. One third is left when the first
/// renewal times out, so a second one can still succeed at another node.
const TERMINATE_DIVISOR: u32 = 5;

/// The command gets SIGKILL when one twentieth of the TTL is left, so that it is gone before the
/// lock can have another holder.
const KILL_DIVISOR: u32 = 20;

/// The supervisor receives new deadlines this often per TTL, and at least once per second.
const UPDATES_PER_TTL: u32 = 50;

#[derive(Debug, clap::Args)]
pub(super) struct LockFlags {
    #[command(flatten)]
    client: KeyFlags,
    /// The lock expires if it is not renewed for this long
    ///
    /// If renewals fail, the command gets SIGTERM when 20% of the TTL is left, and SIGKILL at 5%.
    /// It survives an outage of up to about 45% of the TTL.
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    ttl: Duration,
    /// Maximum time to wait for the lock; 0 does not wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = time_or_zero)]
    wait: Option<Duration>,
    /// Hold the lock for this long even if the command exits sooner, so that a short cron job does
    /// not run again on a machine that starts it a little later
    ///
    /// Choose a time above the clock skew between the machines and below the interval of the job.
    /// It counts from when the lock is acquired. SIGTERM and SIGINT end it.
    #[arg(long, value_name = "TIME", value_parser = time_or_zero)]
    hold_at_least: Option<Duration>,
    #[command(flatten)]
    grace: GraceFlag,
    /// The name of the lock, which is a key
    name: OsString,
    /// The command, with its arguments
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn time_or_zero(word: &str) -> Result<Duration, String> {
    if word == "0" { Ok(Duration::ZERO) } else { time(word) }
}

pub(super) fn run(flags: &LockFlags) -> Result<(), Error> {
    let client = flags.client.client()?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let holder = format!("{host} process {}", std::process::id());
    let mut options = LockOptions::default().ttl(flags.ttl).value(holder);
    if let Some(wait) = flags.wait {
        options = options.wait(wait);
    }
    let failed = |source| Error::Start { program: flags.command[0].clone(), source };
    let supervisor = Supervisor::start(&flags.grace, |command| {
        command.env(LOCK_DATABASE, flags.client.database.to_string());
    });
    let supervisor = supervisor.map_err(failed)?;
    let waiting = Arc::new(Mutex::new(Some(client.clone())));
    let terminations = handle_signals(&supervisor, Arc::clone(&waiting)).map_err(failed)?;
    let name = flags.name.as_bytes();
    let Some(lock) = client.lock_with(name, options).map_err(ClientError::Call)? else {
        let holder = client.elected(name).ok().flatten().map(|found| found.value);
        return Err(Error::Locked(holder));
    };
    let acquired_at = Instant::now();
    let is_removed = watch_for_removal(client, &lock).map_err(failed)?;
    // Acquiring the lock may have used most of its TTL, for example during an election.
    let deadline = flags.client.deadline();
    while lock.left() < flags.ttl / 2 && Instant::now() < deadline {
        pause();
    }
    supervisor::lock(&waiting).take();
    let holder = Holder { flags, lock, is_removed, supervisor };
    let RunResult { status, mut is_lost } = holder.run_command().map_err(failed)?;
    if let Some(time) = flags.hold_at_least.filter(|_| !is_lost) {
        // SIGTERM or SIGINT, now or while the command ran, ends the wait.
        let _ = terminations.recv_timeout(time.saturating_sub(acquired_at.elapsed()));
        is_lost = holder.lock.is_lost() || holder.is_removed.load(Ordering::Relaxed);
        if is_lost {
            let line = "the lock was lost before --hold-at-least was over; the job may run again";
            server::say_event(Tone::Error, line);
        }
    }
    drop(holder);
    let code = status.and_then(|it| it.code().or(it.signal().map(|signal| SIGNAL_CODE + signal)));
    match code {
        Some(0) if !is_lost => Ok(()),
        code => {
            Err(Error::Exited(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1).max(1)))
        }
    }
}

/// While `waiting` holds a client, a signal takes it out of the lock's queue and terminates this
/// process. Later signals go to the command. Returns a receiver of the requests to terminate.
fn handle_signals(
    supervisor: &Arc<Supervisor>,
    waiting: Arc<Mutex<Option<Client>>>,
) -> io::Result<Receiver<()>> {
    let (sender, terminations) = channel();
    supervisor.handle_signals(move |supervisor, signal| {
        // The mutex stays locked, so the command cannot start any more.
        if let Some(client) = &*supervisor::lock(&waiting) {
            client.end_leases();
            let _ = emulate_default_handler(signal);
        }
        if matches!(signal, SIGTERM | SIGINT) {
            supervisor.send(Order::Terminate(signal));
            let _ = sender.send(());
        } else {
            supervisor.send(Order::Signal(signal));
        }
    })?;
    Ok(terminations)
}

/// Returns a flag that is set when the lock's key is removed, as by `DEL` or `FLUSHALL`. Renewals
/// do not show that, because the lease outlives the key.
fn watch_for_removal(client: Client, lock: &Lock) -> io::Result<Arc<AtomicBool>> {
    let is_removed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_removed);
    let (name, from) = (lock.name().to_vec(), WatchFrom::Version(lock.token()));
    let is_held = [lock.check()];
    thread::Builder::new().name("kvorum-lock-key".into()).spawn(move || {
        // A user who may not read the key relies on renewals alone.
        let Ok(mut watch) = client.watch_key(name, from) else { return };
        while let Ok(Some(event)) = watch.wait(Duration::MAX) {
            let is_gone = match event {
                WatchEvent::Progress { .. } => false,
                WatchEvent::Set { .. } | WatchEvent::Reset => {
                    matches!(client.transaction(&is_held, &[]), Ok(None))
                }
                _ => true,
            };
            flag.fetch_or(is_gone, Ordering::Relaxed);
        }
    })?;
    Ok(is_removed)
}

/// A held lock and the supervisor of its command. Dropping it releases the lock.
struct Holder<'a> {
    flags: &'a LockFlags,
    lock: Lock,
    is_removed: Arc<AtomicBool>,
    supervisor: Arc<Supervisor>,
}

#[derive(Default)]
struct RunResult {
    /// `None` if a signal or the loss of the lock came before the command started.
    status: Option<ExitStatus>,
    is_lost: bool,
}

impl Holder<'_> {
    /// Runs the command until all its processes have exited.
    fn run_command(&self) -> io::Result<RunResult> {
        let Holder { flags, lock, supervisor, .. } = self;
        let token = lock.token().to_string();
        self.send_deadlines();
        let variables = [(LOCK_NAME, lock.name()), (LOCK_TOKEN, token.as_bytes())];
        supervisor.run(&flags.command, &variables, io::stdin().as_fd());
        supervisor.send(Order::Finish);
        let interval = (flags.ttl / UPDATES_PER_TTL).min(Duration::from_secs(1));
        let mut outcome = RunResult::default();
        loop {
            match supervisor.receive(Some(interval)) {
                None => self.send_deadlines(),
                Some(Report::NotStarted(error)) => return Err(error),
                Some(Report::Exited(status)) => {
                    outcome.status = Some(status);
                    // A command that a signal has killed cannot clean up after itself.
                    if status.signal().is_some() {
                        supervisor.send(Order::Terminate(SIGTERM));
                    }
                }
                Some(Report::DeadlineMissed) => {
                    outcome.is_lost = true;
                    self.log_loss();
                }
                Some(Report::Closed) => break,
            }
        }
        supervisor.wait()?;
        if !outcome.is_lost && self.is_removed.load(Ordering::Relaxed) {
            outcome.is_lost = true;
            self.log_loss();
        }
        Ok(outcome)
    }

    fn send_deadlines(&self) {
        self.supervisor.send(Order::deadlines(|| {
            let is_removed = self.is_removed.load(Ordering::Relaxed);
            let left = if is_removed { Duration::ZERO } else { self.lock.left() };
            let before_expiry = |divisor| left.saturating_sub(self.flags.ttl / divisor);
            (before_expiry(TERMINATE_DIVISOR), before_expiry(KILL_DIVISOR))
        }));
    }

    fn log_loss(&self) {
        let name = String::from_utf8_lossy(self.lock.name());
        let cause = match self.is_removed.load(Ordering::Relaxed) {
            true => "its key was removed",
            false => "it could not be renewed in time",
        };
        let line = format!("the lock {name} is lost because {cause}; terminating the command");
        server::say_event(Tone::Error, &line);
    }
}
