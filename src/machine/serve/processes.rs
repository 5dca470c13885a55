//! The processes of a machine's members.
//!
//! A member inherits standard error, and writes the messages of sd_notify(3) to standard output.
//! The kernel kills it when the thread that has started it ends, so it never outlives its machine.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kvorum_server::disks::DiskMeter;
use kvorum_server::{MachineMonitor, MemoryTable, Reload, ServiceManager};
use rustix::process::{Pid, Signal, kill_process};

use super::{Event, REMOVED, spawn};
use crate::{Error, directory};

/// The pause before a restart. It doubles up to the maximum while the member keeps failing.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The time that a removed member gets to answer its last requests.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// The members that the machine has started, shared by its threads.
pub(super) struct Processes {
    table: Mutex<Table>,
    /// Signals that a member is ready or has exited.
    changed: Condvar,
    manager: ServiceManager,
    events: Sender<Event>,
    /// The members' standard input.
    pub memory: MemoryTable,
    pub monitor: MachineMonitor,
}

#[derive(Default)]
struct Table {
    by_group: BTreeMap<u32, Process>,
    is_stopping: bool,
    has_failed_to_stop: bool,
}

#[derive(Default)]
struct Process {
    is_running: bool,
    is_restarting: bool,
    /// When the machine has found that it must not run any more.
    removed_at: Option<Instant>,
    /// Whether it has reported readiness, which it also does while it waits to join its group.
    has_started: bool,
    /// Cleared before the process is reaped, so that a signal never reaches a reused id.
    pid: Option<Pid>,
    /// Whether it has installed its signal handlers.
    can_reload: bool,
    reload: Option<Reload>,
    /// The address in its ready line.
    listen: Option<String>,
    /// The time and the exit code of its last exit.
    exit: Option<(Instant, u8)>,
    backoff: Duration,
}

/// The outcome of the first start of all members.
pub(super) enum Startup {
    /// A member is still loading its data.
    Pending,
    /// No member is ready, or has failed.
    Idle,
    /// Each member is ready or has failed. Holds the address of the first one that is ready.
    Ready(String),
    /// All members have failed. Holds the exit code of the first.
    Failed(u8),
}

impl Process {
    fn is_starting(&self) -> bool {
        self.is_running && !self.has_started && self.exit.is_none()
    }

    fn signal(&self, signal: Signal) {
        // The process may be exiting.
        self.pid.inspect(|pid| _ = kill_process(*pid, signal));
    }
}

impl Processes {
    pub fn new(manager: ServiceManager, events: Sender<Event>, memory: MemoryTable) -> Processes {
        let (table, changed, monitor) = Default::default();
        Processes { table, changed, manager, events, memory, monitor }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Measures the file systems for all members, until the machine stops.
    pub fn measure_disks(&self, data: &Path) {
        let mut meter = DiskMeter::default();
        while !self.lock().is_stopping {
            let groups = Vec::from_iter(self.lock().by_group.keys().copied());
            let directories =
                Vec::from_iter(groups.iter().map(|it| directory::of_group(data, *it)));
            let ids = Vec::from_iter(self.lock().by_group.values().filter_map(|it| it.pid));
            let ids = Vec::from_iter(ids.iter().map(|it| it.as_raw_pid().cast_unsigned()));
            let (measurements, table) = (meter.measure(&directories, &ids), self.lock());
            for (group, measurement) in groups.into_iter().zip(measurements) {
                let measurement = measurement.filter(|_| table.by_group.contains_key(&group));
                measurement.inspect(|it| self.memory.publish_disks(group, *it));
            }
            // A member that has become ready needs its first measurement.
            drop(self.changed.wait_timeout(table, meter.interval()));
        }
    }

    /// Whether a group's member is neither running nor waiting for its restart.
    pub fn is_due(&self, group: u32) -> bool {
        self.lock().by_group.get(&group).is_none_or(|process| {
            !process.is_running
                && process.exit.is_none_or(|(at, _)| at.elapsed() >= process.backoff)
        })
    }

    pub fn is_ready(&self, group: u32) -> bool {
        self.lock().by_group.get(&group).is_some_and(|process| process.listen.is_some())
    }

    /// Whether a group's member runs for the first time, and is not ready yet.
    pub fn is_starting(&self, group: u32) -> bool {
        self.lock().by_group.get(&group).is_some_and(Process::is_starting)
    }

    /// Whether a group's member has failed several times in a row.
    pub fn keeps_failing(&self, group: u32) -> bool {
        self.lock().by_group.get(&group).is_some_and(|process| {
            process.backoff > BACKOFF_MIN && process.exit.is_some_and(|(_, code)| code != REMOVED)
        })
    }

    pub fn startup(&self) -> Startup {
        let table = self.lock();
        let mut all = table.by_group.values();
        if all.clone().any(Process::is_starting) {
            return Startup::Pending;
        }
        let ready = all.clone().find_map(|it| it.listen.clone()).map(Startup::Ready);
        let code = all.find_map(|it| it.exit.map(|(_, code)| code).filter(|it| *it != REMOVED));
        ready.or(code.map(Startup::Failed)).unwrap_or(Startup::Idle)
    }

    /// Waits until a member is ready or exits, at most for `timeout`. Returns false once the
    /// machine is stopping.
    pub fn wait(&self, timeout: Duration) -> bool {
        let waited = self.changed.wait_timeout(self.lock(), timeout);
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_stopping
    }

    /// Runs a group's member once, with these flags of `kvorum serve`.
    pub fn start(self: &Arc<Self>, group: u32, flags: Vec<String>) -> Result<(), Error> {
        let (mut table, all) = (self.lock(), Arc::clone(self));
        if !table.is_stopping {
            self.monitor.on_start(group);
            spawn("kvorum-member", move || {
                let started_at = Instant::now();
                let status = all.run(group, &flags);
                all.on_exit(group, status, started_at.elapsed());
            })?;
            table.by_group.entry(group).or_default().is_running = true;
        }
        Ok(())
    }

    /// Stops a group's member if it runs, so that it is started with new flags.
    pub fn restart(&self, group: u32) {
        if let Some(process) = self.lock().by_group.get_mut(&group).filter(|it| it.pid.is_some()) {
            process.is_restarting = true;
            process.signal(Signal::TERM);
        }
    }

    fn run(&self, group: u32, flags: &[String]) -> io::Result<ExitStatus> {
        let (messages, output) = UnixStream::pair()?;
        let input = self.memory.for_member()?.into();
        let mut child = launch(flags, input, output.into(), self.manager.watchdog_period())?;
        self.update(group, |process| process.pid = Some(Pid::from_child(&child)));
        if self.lock().is_stopping {
            self.update(group, |process| process.signal(Signal::TERM));
        }
        if self.listen(group, &messages).is_err() {
            log::error!("the member of group {group} has missed its watchdog, and is killed");
            _ = child.kill();
        }
        self.update(group, |process| process.pid = None);
        child.wait()
    }

    /// Handles a member's messages until it exits.
    fn listen(&self, group: u32, messages: &UnixStream) -> io::Result<()> {
        for line in BufReader::new(messages).lines() {
            let line = line?;
            let Some((name, value)) = line.split_once('=') else { continue };
            self.update(group, |process| process.can_reload = true);
            match name {
                "EXTEND_TIMEOUT_USEC" => self.manager.progress(),
                "HTTP" => self.monitor.on_listen(group, value),
                "READY" => {
                    self.update(group, |process| {
                        process.has_started = true;
                        process.reload = None;
                    });
                    self.changed.notify_all();
                }
                "STOPPING" => messages.set_read_timeout(None)?,
                "kvorum ready id" => {
                    let listen = value.split_once("listen=").map(|(_, address)| address.to_owned());
                    self.update(group, |process| process.listen = listen);
                    messages.set_read_timeout(self.manager.watchdog_period())?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn update(&self, group: u32, change: impl FnOnce(&mut Process)) {
        change(self.lock().by_group.entry(group).or_default());
    }

    fn on_exit(&self, group: u32, status: io::Result<ExitStatus>, uptime: Duration) {
        let code = match &status {
            // The signal has arrived before the member could handle it.
            Ok(status) if status.signal() == Some(Signal::TERM.as_raw()) => Some(0),
            status => status.as_ref().ok().and_then(|it| u8::try_from(it.code()?).ok()),
        };
        let (code, mut table) = (code.unwrap_or(1), self.lock());
        let process = table.by_group.entry(group).or_default();
        let backoff = if uptime < BACKOFF_MAX { 2 * process.backoff } else { Duration::ZERO };
        let backoff = backoff.clamp(BACKOFF_MIN, BACKOFF_MAX);
        let exit = (!process.is_restarting && process.removed_at.is_none())
            .then(|| (Instant::now(), code));
        *process = Process { exit, backoff, ..Process::default() };
        self.monitor.on_exit(group, code == REMOVED);
        match code {
            REMOVED => log::info!("group {group} has removed its member on this machine"),
            _ if table.is_stopping => table.has_failed_to_stop |= code != 0,
            _ if exit.is_none() => {}
            _ => {
                let cause = status.map_or_else(|error| error.to_string(), |it| it.to_string());
                log::error!("the member of group {group} has exited ({cause})");
            }
        }
        self.changed.notify_all();
        _ = self.events.send(Event::Exit);
    }

    /// Ends and forgets the member of a group. Returns false if it has not exited yet.
    pub fn remove(&self, group: u32) -> bool {
        self.monitor.on_exit(group, true);
        let mut table = self.lock();
        if let Some(process) = table.by_group.get_mut(&group).filter(|it| it.is_running) {
            if process.removed_at.get_or_insert_with(Instant::now).elapsed() >= REMOVAL_GRACE {
                process.signal(Signal::KILL);
            }
            return false;
        }
        table.by_group.remove(&group);
        self.memory.release(group);
        true
    }

    /// Passes SIGHUP on. The machine's reload ends with that of its last member.
    pub fn reload(&self) {
        let reload = self.manager.reload();
        for process in self.lock().by_group.values_mut().filter(|process| process.can_reload) {
            process.reload = process.listen.is_some().then(|| reload.clone());
            process.signal(Signal::HUP);
        }
    }

    /// Passes SIGTERM on, and starts no further member.
    pub fn terminate(&self) {
        let mut table = self.lock();
        table.is_stopping = true;
        self.monitor.set_stopping();
        table.by_group.values().for_each(|process| process.signal(Signal::TERM));
    }

    /// Returns whether all members have stopped cleanly, or `None` while one is running.
    pub fn have_stopped(&self) -> Option<bool> {
        let table = self.lock();
        table.by_group.values().all(|it| !it.is_running).then_some(!table.has_failed_to_stop)
    }
}

fn launch(
    flags: &[String],
    input: Stdio,
    output: OwnedFd,
    watchdog: Option<Duration>,
) -> io::Result<Child> {
    // This path leads to the running program even after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    // In a process group of its own, a member gets a terminal's Ctrl-C only through the machine.
    command.arg0("kvorum").arg("serve").args(flags).process_group(0);
    for (name, _) in std::env::vars_os() {
        let is_own = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if ["KVORUM_", "WATCHDOG_"].iter().any(is_own) {
            command.env_remove(name);
        }
    }
    command.envs(kvorum_config::default_password_variable().map(|it| ("KVORUM_PASSWORD", it)));
    command.envs(watchdog.map(|period| ("WATCHDOG_USEC", period.as_micros().to_string())));
    command.stdin(input).stdout(output).spawn()
}
