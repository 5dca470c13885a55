//! `kvorum supervise`: the supervisor process. Its standard input is the socket to the owner.

use std::io::{self, IsTerminal as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpgid, getpid, set_child_subreaper, wait};
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGINT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU};
use signal_hook::iterator::Signals;

use super::message::{Order, Received, Report, now};
use super::processes::{descendant_groups, is_group_empty, signal_group};
use super::terminal::Terminal;
use super::{GraceFlag, terminating_signals};
use crate::Error;

/// How often the supervisor looks for remaining processes. No event reports a call of `setsid`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time between SIGTERM and SIGKILL when both deadlines have already passed, for example
/// because a lock was deleted.
const LATE_GRACE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct SuperviseFlags {
    #[command(flatten)]
    grace: GraceFlag,
    /// The process group of the owner
    #[arg(long, value_name = "PGID", value_parser = clap::value_parser!(i32).range(0..))]
    owner_group: i32,
}

enum Event {
    Received(Received),
    OwnerExited,
    Signal,
}

pub(crate) fn run(flags: &SuperviseFlags) -> Result<(), Error> {
    let start = |source| Error::Start { program: "kvorum supervise".into(), source };
    let (socket, events) = listen().map_err(start)?;
    let mut supervision = Supervision {
        socket,
        terminal: Terminal::open(flags.owner_group),
        owner_group: flags.owner_group,
        grace: flags.grace.grace,
        command: None,
        group: None,
        is_interactive: false,
        is_finishing: false,
        deadlines: None,
        has_missed_deadline: false,
        kill_at: None,
    };
    supervision.run(&events);
    Ok(())
}

fn listen() -> io::Result<(UnixStream, Receiver<Event>)> {
    set_child_subreaper(Some(getpid()))?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (sender, events) = channel();
    // A service manager signals all processes at once. The supervisor survives that, and the owner
    // decides what the signal means.
    let mut signals = Signals::new(terminating_signals().chain([SIGCHLD, SIGTSTP]))?;
    let signal_sender = sender.clone();
    thread::Builder::new().spawn(move || {
        signals.forever().try_for_each(|_| signal_sender.send(Event::Signal)).ok();
    })?;
    let orders = socket.try_clone()?;
    thread::Builder::new().spawn(move || {
        while let Ok(received) = Received::receive(&orders) {
            let _ = sender.send(Event::Received(received));
        }
        let _ = sender.send(Event::OwnerExited);
    })?;
    Ok((socket, events))
}

/// The state of the supervisor. Times are those of [`now`].
struct Supervision {
    socket: UnixStream,
    terminal: Terminal,
    owner_group: i32,
    grace: Duration,
    /// The process id of the command, while it runs.
    command: Option<Pid>,
    /// The command's process group, until it is empty and its id can be reused.
    group: Option<i32>,
    /// Whether the command gets the terminal before it tries to use it.
    is_interactive: bool,
    is_finishing: bool,
    /// The last [`Order::Deadlines`]: when to terminate, and when to kill.
    deadlines: Option<(Duration, Duration)>,
    has_missed_deadline: bool,
    /// The end of the grace period, once it has begun.
    kill_at: Option<Duration>,
}

impl Supervision {
    fn run(&mut self, events: &Receiver<Event>) {
        loop {
            let now = now();
            self.enforce_deadlines(now);
            let event = events.recv_timeout(self.timeout(now));
            event.into_iter().chain(events.try_iter()).for_each(|event| self.handle(event));
            let has_children = self.reap();
            self.group = self.group.filter(|group| !is_group_empty(*group));
            if self.is_finishing
                && self.command.is_none()
                && self.group.is_none()
                && (!has_children || descendant_groups().is_empty())
            {
                self.terminal.take_from(None);
                return;
            }
        }
    }

    /// Returns how long to wait for the next event, if deadlines were enforced at `now`.
    fn timeout(&self, now: Duration) -> Duration {
        let deadlines = self.deadlines.into_iter().flat_map(<[Duration; 2]>::from);
        let waits = deadlines.chain(self.kill_at).filter_map(|at| at.checked_sub(now));
        let poll = self.is_finishing.then_some(POLL_INTERVAL);
        waits.chain(poll).min().unwrap_or(Duration::MAX)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Signal => {}
            Event::OwnerExited => {
                self.is_finishing = true;
                self.kill_at = Some(now());
            }
            Event::Received(Received::Run(command, stdin)) => self.start(*command, stdin),
            Event::Received(Received::Order(order)) => match order {
                Order::Signal(SIGCONT) => self.resume(),
                Order::Signal(signal) => self.signal(signal),
                Order::Terminate(signal) => self.terminate(signal),
                Order::Deadlines { terminate_at, kill_at } => {
                    self.deadlines = Some((terminate_at, kill_at));
                }
                Order::Finish => self.is_finishing = true,
            },
        }
    }

    fn start(&mut self, mut command: Command, stdin: OwnedFd) {
        self.enforce_deadlines(now());
        if self.is_finishing {
            return;
        }
        // In a pipeline, another program of the owner's group may need the terminal, as `less`
        // does. Then the command gets the terminal only when it is stopped for using it.
        self.is_interactive = stdin.is_terminal() && io::stdout().is_terminal();
        match command.stdin(stdin).process_group(0).spawn() {
            Ok(child) => {
                let id = Pid::from_child(&child);
                self.command = Some(id);
                self.group = Some(id.as_raw_pid());
                if self.is_interactive {
                    self.terminal.give_to(id.as_raw_pid());
                }
            }
            Err(error) => self.report(&Report::NotStarted(error)),
        }
    }

    /// Continues the command after `fg` or `bg`.
    fn resume(&mut self) {
        self.enforce_deadlines(now());
        if let Some(command) = self.command.filter(|_| self.is_interactive) {
            self.terminal.give_to(command.as_raw_pid());
        }
        self.signal(SIGCONT);
    }

    /// Handles the children that have exited or stopped. Returns whether any child is left.
    fn reap(&mut self) -> bool {
        loop {
            let (child, status) = match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some(changed)) => changed,
                other => return other.err() != Some(Errno::CHILD),
            };
            if let Some(signal) = status.stopping_signal() {
                self.on_stopped(child, signal);
            } else if self.command == Some(child) {
                self.on_exited(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    /// Passes a stop by the terminal on to the owner's group, because the shell sees only that one.
    fn on_stopped(&self, child: Pid, signal: i32) {
        let Ok(group) = getpgid(Some(child)).map(Pid::as_raw_pid) else { return };
        match signal {
            SIGTTIN | SIGTTOU if self.terminal.give_to(group) => signal_group(group, Signal::CONT),
            SIGTTIN | SIGTTOU => self.signal_owner(signal),
            _ if self.terminal.take_from(Some(group)) => self.signal_owner(SIGTSTP),
            _ => {}
        }
    }

    fn on_exited(&mut self, status: ExitStatus) {
        self.command = None;
        let had_terminal = self.terminal.take_from(self.group);
        // Ctrl-C must also interrupt a script that runs the owner.
        if status.signal() == Some(SIGINT) && had_terminal && self.kill_at.is_none() {
            self.signal_owner(SIGINT);
        }
        self.report(&Report::Exited(status));
    }

    fn enforce_deadlines(&mut self, now: Duration) {
        if let Some((terminate_at, kill_at)) = self.deadlines
            && terminate_at <= now
        {
            if !self.has_missed_deadline {
                self.has_missed_deadline = true;
                self.report(&Report::DeadlineMissed);
                self.terminate(SIGTERM);
                if kill_at <= now {
                    self.deadlines = None;
                    self.kill_by(now + LATE_GRACE);
                }
            } else if kill_at <= now {
                self.kill_by(now);
            }
        }
        if self.kill_at.is_some_and(|at| at <= now) {
            self.signal(Signal::KILL.as_raw());
        }
    }

    fn terminate(&mut self, signal: i32) {
        self.is_finishing = true;
        self.kill_by(now().saturating_add(self.grace));
        self.signal(signal);
        // A stopped process handles no signal.
        self.signal(SIGCONT);
    }

    fn kill_by(&mut self, at: Duration) {
        self.kill_at = Some(self.kill_at.map_or(at, |before| before.min(at)));
    }

    /// Sends a signal to all processes of the commands.
    fn signal(&self, signal: i32) {
        let Some(signal) = Signal::from_named_raw(signal) else { return };
        // The command's own group comes first, because the scan for others takes time.
        self.group.into_iter().for_each(|group| signal_group(group, signal));
        let is_other = |group: &i32| Some(*group) != self.group && *group != self.owner_group;
        descendant_groups().into_iter().filter(is_other).for_each(|it| signal_group(it, signal));
    }

    fn signal_owner(&self, signal: i32) {
        if let Some(signal) = Signal::from_named_raw(signal) {
            signal_group(self.owner_group, signal);
        }
    }

    fn report(&self, report: &Report) {
        // The thread that reads orders reports an owner that has exited.
        let _ = report.send(&self.socket);
    }
}
