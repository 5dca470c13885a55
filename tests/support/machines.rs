//! The machines of a store, as processes on the loopback interface.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kvorum_client::{Client, Options};
use rustix::process::{Pid, Signal};
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::ports::{RANGE_PORTS, free_ranges};
use crate::process::{Process, Run as _, succeeds};
use crate::server::{kvorum, kvorum_at};
use crate::{PATIENCE, poll};

/// The most machines, including those that a test adds.
const MACHINES_MAX: usize = 5;

/// A store of machines with the ids from 1 on. Each can have [`RANGE_PORTS`] groups.
pub struct Machines {
    /// The flags of the next start of any machine, besides its id, directory and addresses.
    pub flags: Vec<String>,
    /// Further variables of the client commands.
    pub environment: Vec<(String, String)>,
    /// Further variables of the next start of any machine.
    pub own_environment: Vec<(String, String)>,
    /// The program of the next start of any machine, if it is another release.
    pub binary: Option<PathBuf>,
    /// The cluster secret of the machines that start from now on.
    pub secret_file: PathBuf,
    founders: usize,
    processes: [Option<Process>; MACHINES_MAX],
    host: fn(usize) -> String,
    first_ports: [u16; MACHINES_MAX],
    directory: TempDir,
}

impl Machines {
    /// Chooses the ports and directories. `founders` machines are in the member list.
    pub fn prepare(founders: usize, flags: &str) -> Machines {
        let directory = tempfile::tempdir().unwrap();
        let secret_file = directory.path().join("secret");
        fs::write(&secret_file, "the secret of the machines").unwrap();
        fs::set_permissions(&secret_file, Permissions::from_mode(0o600)).unwrap();
        let (processes, environment, own_environment) = Default::default();
        let first_ports = std::array::from_fn(|_| free_ranges());
        let (flags, host) = (words(flags), |_| "127.0.0.1".to_owned());
        Machines {
            flags,
            environment,
            own_environment,
            binary: None,
            secret_file,
            founders,
            processes,
            host,
            first_ports,
            directory,
        }
    }

    /// Starts the founders, and waits until the store has settled.
    pub fn start(founders: usize, flags: &str) -> Machines {
        let mut machines = Machines::prepare(founders, flags);
        (1..=founders).for_each(|id| machines.launch(id, ""));
        machines.settle();
        machines
    }

    pub fn set_flags(&mut self, flags: &str) {
        self.flags = words(flags);
    }

    /// Gives all machines other ports for their next start.
    pub fn change_addresses(&mut self) {
        self.first_ports = std::array::from_fn(|_| free_ranges());
    }

    /// Gives each machine its own host, and all the same ports.
    pub fn use_hosts(&mut self, host: fn(usize) -> String, first_port: u16) {
        (self.host, self.first_ports) = (host, [first_port; MACHINES_MAX]);
    }

    fn port(&self, id: usize, offset: u16) -> String {
        format!("{}:{}", (self.host)(id), self.first_ports[id - 1] + offset)
    }

    /// Returns the client address of a group on a machine.
    pub fn address(&self, id: usize, group: u16) -> String {
        self.port(id, group - 1)
    }

    /// Returns the start of a machine's unused range, for `--cluster-listen`.
    pub fn spare_range(&self, id: usize) -> String {
        self.port(id, 2 * RANGE_PORTS)
    }

    /// Returns `ID=CLIENT/PEER`.
    pub fn entry(&self, id: usize) -> String {
        format!("{id}={}/{}", self.port(id, 0), self.port(id, RANGE_PORTS))
    }

    pub fn data(&self, id: usize) -> PathBuf {
        self.directory.path().join(format!("machine-{id}"))
    }

    /// Returns the settings of a machine, followed by the words of `more`.
    pub fn arguments(&self, id: usize, more: &str) -> Vec<String> {
        let (data, secret) = (self.data(id), &self.secret_file);
        let members: Vec<String> = (1..=self.founders).map(|id| self.entry(id)).collect();
        let own = vec![
            format!("--id={id}"),
            format!("--data={}", data.display()),
            format!("--member={}", members.join(",")),
            format!("--cluster-secret-file={}", secret.display()),
        ];
        [own, self.flags.clone(), words(more)].concat()
    }

    /// Starts a machine with the further flags in `more`, without waiting for it.
    pub fn launch(&mut self, id: usize, more: &str) {
        assert!(self.processes[id - 1].is_none(), "machine {id} is stopped");
        let mut program = self.binary.as_deref().map_or_else(kvorum, kvorum_at);
        program.envs(self.own_environment.clone());
        self.processes[id - 1] = Some(Process::start(program.args(self.arguments(id, more))));
    }

    /// Like `launch`, and waits for the ready line.
    pub fn run_machine(&mut self, id: usize, more: &str) {
        self.launch(id, more);
        self.process(id).stdout.wait_for("kvorum ready");
    }

    pub fn process(&mut self, id: usize) -> &mut Process {
        self.processes[id - 1].as_mut().expect("the machine has been started")
    }

    /// Takes the process of a machine, which counts as stopped from now on.
    pub fn take(&mut self, id: usize) -> Process {
        self.processes[id - 1].take().expect("the machine has been started")
    }

    /// Returns the process of a group's member on a machine, if it runs.
    pub fn member(&mut self, id: usize, group: u32) -> Option<Pid> {
        let (parent, flag) = (self.process(id).id(), format!("--machine-group={group}\0"));
        fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
            let has = |name, text: &str| {
                fs::read_to_string(entry.path().join(name)).is_ok_and(|it| it.contains(text))
            };
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            (has("status", &format!("PPid:\t{parent}\n")) && has("cmdline", &flag)).then_some(pid)
        })
    }

    /// Kills a machine, and waits until its members have closed its log.
    pub fn kill(&mut self, id: usize) {
        let mut process = self.take(id);
        process.kill();
        process.output();
    }

    #[track_caller]
    pub fn terminate(&mut self, id: usize) {
        let mut process = self.take(id);
        assert_eq!(process.stop(Signal::TERM).code(), Some(0));
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (1..=MACHINES_MAX).filter(|id| self.processes[id - 1].is_some())
    }

    /// Returns the first client address of each running machine.
    pub fn servers(&self) -> Vec<String> {
        self.running().map(|id| self.address(id, 1)).collect()
    }

    pub fn client(&self) -> Client {
        Client::new(self.servers(), Options { timeout: PATIENCE, ..Options::default() }).unwrap()
    }

    /// Returns `kvorum` with the words of `line`, for the running machines.
    pub fn command(&self, line: &str) -> Command {
        let mut command = kvorum();
        command.env("KVORUM_SERVERS", self.servers().join(",")).envs(self.environment.clone());
        command.args(words(line)).arg(format!("--timeout-ms={}", PATIENCE.as_millis()));
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        succeeds(&mut self.command(line))
    }

    /// Waits until `kvorum machine list --json` satisfies a condition, and returns that list.
    #[track_caller]
    pub fn wait_for(&self, what: &str, condition: impl Fn(&Json) -> bool) -> Json {
        let mut last = Vec::new();
        // Each attempt starts a process and queries all groups.
        poll(Duration::from_millis(150), what, || {
            let output = self.command("machine list --json").run();
            let list = serde_json::from_slice(&output.stdout).ok().filter(&condition);
            if std::mem::replace(&mut last, output.stderr) != last {
                eprint!("{}", String::from_utf8_lossy(&last));
            }
            list
        })
    }

    /// Waits until the store has no work left, and all members of the running machines respond.
    #[track_caller]
    pub fn settle(&self) -> Json {
        self.wait_for("the store has settled", |list| {
            let machines = list["machines"].as_array().expect("a list has machines");
            let is_seen = |it: &Json| it["reachable"] == self.running().any(|id| it["id"] == id);
            list["settled"] == true
                && machines.iter().all(is_seen)
                && !list["warnings"].to_string().contains("does not respond")
        })
    }
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}
