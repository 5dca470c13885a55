//! The process of a machine. It serves no client, and runs each member as a child process.
//!
//! Processes are simpler than threads here: a member is an ordinary node with its own allocator and
//! signal handling, and a fatal error ends only that member.
//!
//! | thread | work |
//! |---|---|
//! | main | forwards signals, and never waits for the disk or the network |
//! | `agent` | reads the placement, and starts and deletes members to match it |
//! | `controller` | plans for the whole store, while this machine has the root's leader |
//! | `archives` | deletes the expired archives of removed members |
//! | one in `processes` for each member | reads the member's messages until it exits |
//!
//! `layout` derives the addresses and flags of the members. `stateful_set` lets the machines follow
//! the pods of Kubernetes.

mod agent;
mod archives;
mod controller;
mod failures;
mod layout;
mod processes;
mod stateful_set;

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{Login, Options};
use kvorum_config::{Config, MachineSettings, Supervised};
use kvorum_protocol::shards::GROUP_USER;
use kvorum_server::{
    MemoryTable, ServeError, ServiceManager, machine_password, set_log_group, tls_of,
};
use kvorum_tls::trust_own_certificate;
use rustix::process::{Signal, set_parent_process_death_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Error;
use crate::connection::GROUP_TIMEOUT;
use processes::Processes;
use stateful_set::StatefulSet;

pub use agent::VOTERS_DEFAULT;

/// The exit code of a member that its group has removed.
pub const REMOVED: u8 = 3;

/// The time after `--shutdown-delay` at which the members that still run are killed. A member
/// exits within two seconds by itself, or within four after a long command.
const STOP_MAX: Duration = Duration::from_millis(4500);

/// An event for the main thread.
enum Event {
    Signal(i32),
    /// A member has exited.
    Exit,
    /// The machine must stop.
    End(Result<(), Error>),
}

/// Runs a machine until a signal stops it.
pub fn run(settings: MachineSettings) -> Result<(), Error> {
    trust_own_certificate();
    let (manager, (sender, events)) = (ServiceManager::from_environment(), channel());
    settings.base.log_memory_plan();
    let memory = MemoryTable::create(settings.base.memory_bytes_max);
    let memory = memory.map_err(system("create the memory table"))?;
    let processes = Arc::new(Processes::new(manager.clone(), sender.clone(), memory));
    let delay = Duration::from_millis(settings.base.shutdown_delay_ms);
    // A member that hangs is restarted alone, so the machine itself always counts as alive.
    let _feeder = manager.feed_watchdog(|| true).map_err(system("start a thread"))?;

    let signals = Signals::new([SIGTERM, SIGINT, SIGHUP]);
    let (mut signals, to_main) = (signals.map_err(system("handle signals"))?, sender.clone());
    spawn("kvorum-signals", move || {
        signals.forever().for_each(|signal| _ = to_main.send(Event::Signal(signal)));
    })?;
    let (to_controller, rounds) = sync_channel(1);
    let monitor = processes.monitor.clone();
    let mut set = StatefulSet::of(&settings);
    let followed = set.clone();
    spawn("kvorum-control", move || controller::run(&rounds, &monitor, followed))?;
    let (data, measured) = (settings.base.data.clone(), Arc::clone(&processes));
    spawn("kvorum-files", move || measured.measure_disks(&data))?;
    let (members, for_agent) = (Arc::clone(&processes), manager.clone());
    let (data, to_main) = (settings.base.data.clone(), sender.clone());
    spawn("kvorum-agent", move || {
        _ = sender.send(Event::End(agent::run(settings, members, for_agent, to_controller)));
    })?;

    let result = loop {
        match events.recv().expect("the processes have a sender") {
            Event::Signal(SIGHUP) => processes.reload(),
            Event::Signal(_) => {
                let Some(set) = set.take() else { break Ok(()) };
                let (data, to_main) = (data.clone(), to_main.clone());
                spawn("kvorum-leave", move || {
                    set.await_removal(&data);
                    _ = to_main.send(Event::End(Ok(())));
                })?;
            }
            Event::End(result) => break result,
            Event::Exit => {}
        }
    };
    manager.stopping();
    result.and(stop(&processes, &events, delay))
}

/// Stops all members. Further signals reach them too.
fn stop(processes: &Processes, events: &Receiver<Event>, delay: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + delay + STOP_MAX;
    processes.terminate();
    loop {
        if let Some(is_clean) = processes.have_stopped() {
            return if is_clean { Ok(()) } else { Err(Error::MemberExited(1)) };
        }
        match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Event::Signal(SIGTERM | SIGINT)) => processes.terminate(),
            Ok(_) => {}
            Err(_) => {
                let message = "a member has not stopped in time, and is killed; check the disk";
                return Err(Error::Failed(message.to_owned()));
            }
        }
    }
}

/// Ties this process to the machine that has started it. Returns its options for joining a group.
pub fn become_member(config: &Config, supervised: &Supervised) -> Result<Options, Error> {
    trust_own_certificate();
    set_log_group(supervised.group);
    kvorum_storage::replacement::set_machine_group(supervised.group);
    // The name would otherwise be that of /proc/self/exe.
    _ = rustix::thread::set_name(c"kvorum");
    let tied = set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from);
    // The write fails if the machine has died before the call above.
    tied.and_then(|()| writeln!(io::stdout())).map_err(system("reach the machine's process"))?;
    access(config, &supervised.secret_file)
}

/// Returns the client options with which a machine reaches all groups, whatever their users.
fn access(config: &Config, secret_file: &Path) -> Result<Options, Error> {
    let password = machine_password(secret_file).map_err(ServeError::Secret)?;
    Ok(Options {
        tls: tls_of(config),
        login: Some(Login::new(GROUP_USER, password)),
        // A request must outlast an election.
        timeout: GROUP_TIMEOUT.max(Duration::from_millis(2 * config.election_timeout_ms)),
        ..Options::default()
    })
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    thread::Builder::new().name(name.into()).spawn(run).map(drop).map_err(system("start a thread"))
}

fn system(action: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |source| ServeError::System { action, source }.into()
}
