//! The demo's nodes: their ports, processes and cleanup.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use kvorum_config::ServeFlags;
use kvorum_server::new_secret;
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};

use super::NODES;
use crate::servers::invalid;
use crate::{Error, serve};

/// Where the first node serves clients, when that port and the next ones are free: easy to type.
const CLIENT_PORT: u16 = 6381;

/// The offset from a node's client port to its peer port.
const PEER_PORTS_ABOVE: u16 = 1000;

/// The offset from a node's client port to its HTTP port.
const PAGE_PORTS_ABOVE: u16 = 2000;

/// The offset from a node's client port to its cluster port, which only a sharded demo opens.
const CLUSTER_PORTS_ABOVE: u16 = 3000;

/// The highest first port for which all derived ports of one group are valid.
pub(super) const PORT_MAX: u16 = u16::MAX - PAGE_PORTS_ABOVE - NODES + 1;

/// The number of random first ports that are tried if the usual ones are taken.
const PORT_ATTEMPTS: usize = 100;

/// The file with the secret of the machines, next to their data directories.
const SECRET_NAME: &str = "secret";

/// The flags of a demo node process.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeFlags {
    /// Exit when this process exits
    #[arg(long, value_name = "PID")]
    parent: i32,
    #[command(flatten)]
    serve: ServeFlags,
}

/// Runs a node that ends when the demo does, however that ends.
pub(crate) fn run(flags: &NodeFlags) -> Result<(), Error> {
    let tied = set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from);
    tied.map_err(Error::system("tie the node to the demo"))?;
    // The parent may have exited before the death signal was set.
    if getppid().map(Pid::as_raw_pid) != Some(flags.parent) {
        return Ok(());
    }
    serve::run(&flags.serve)
}

/// One node and its process. With several groups, it is a machine with a member of each.
#[derive(Debug)]
pub(super) struct Node {
    pub id: u16,
    groups: u16,
    /// Its first client port.
    port: u16,
    /// Where its log lines go.
    pub log: PathBuf,
    data: PathBuf,
    process: Option<Child>,
}

/// Creates the nodes, with data below `directory`, at free addresses or from this port on.
pub(super) fn nodes(groups: u16, port: Option<u16>, directory: &Path) -> Result<Vec<Node>, Error> {
    let mut first = check_ports(groups, port.unwrap_or(CLIENT_PORT));
    for _ in 0..if port.is_none() { PORT_ATTEMPTS } else { 0 } {
        first = first.or_else(|_| check_ports(groups, rand::random_range(32_768..PORT_MAX)));
    }
    let (first, secret) = (first?, directory.join(SECRET_NAME));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&secret);
    let written = file.and_then(|mut file| file.write_all(new_secret().as_bytes()));
    written.map_err(Error::system(format!("write {}", secret.display())))?;
    let node = |id| Node {
        id,
        groups,
        port: first + (id - 1) * groups,
        log: directory.join(format!("node{id}.log")),
        data: directory.join(format!("node{id}")),
        process: None,
    };
    Ok((1..=NODES).map(node).collect())
}

/// Returns `first` if all ports that derive from it can be bound.
fn check_ports(groups: u16, first: u16) -> Result<u16, Error> {
    let offsets = [0, PEER_PORTS_ABOVE, PAGE_PORTS_ABOVE, CLUSTER_PORTS_ABOVE];
    let offsets = &offsets[..if groups > 1 { 4 } else { 3 }];
    for above in (0..groups * NODES).flat_map(|at| offsets.iter().map(move |offset| at + offset)) {
        let reason = "the ports of the other nodes would exceed 65535; choose a lower one";
        let port =
            first.checked_add(above).ok_or_else(|| Error::Usage(invalid("--port", reason)))?;
        TcpListener::bind(("127.0.0.1", port)).map_err(|source| Error::Port { port, source })?;
    }
    Ok(first)
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns a command that runs this program without the user's settings and terminal.
pub(super) fn own_program() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("KVORUM_") || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    // A separate process group: Ctrl-C reaches only the demo, which then stops its nodes.
    command.stdin(Stdio::null()).process_group(0);
    Ok(command)
}

impl Node {
    pub(super) fn client(&self, group: u16) -> String {
        address(self.port + group - 1)
    }

    pub(super) fn peer(&self) -> String {
        address(self.port + PEER_PORTS_ABOVE)
    }

    pub(super) fn page(&self) -> String {
        address(self.port + PAGE_PORTS_ABOVE)
    }

    pub(super) fn cluster_port(&self) -> u16 {
        self.port + CLUSTER_PORTS_ABOVE
    }

    /// Starts its process, again or for the first time. The process ends with the **thread** that
    /// calls this.
    pub(super) fn start(&mut self, members: &[String]) -> io::Result<u32> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = own_program()?;
        command.args(["demo-node", "--parent", &std::process::id().to_string()]);
        command.args(["--id", &self.id.to_string(), "--data"]).arg(&self.data);
        command.args(["--http-listen", &self.page()]);
        for member in members {
            command.args(["--member", member]);
        }
        if self.groups > 1 {
            command.args(["--groups", &self.groups.to_string()]);
            command.args(["--cluster-listen", &address(self.cluster_port())]);
            command.arg("--machine-secret-file").arg(self.data.with_file_name(SECRET_NAME));
        }
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let pid = child.id();
        self.process = Some(child);
        Ok(pid)
    }

    /// Returns the node's `--member` argument.
    pub(super) fn member(&self) -> String {
        format!("{}={}/{}", self.id, self.client(1), self.peer())
    }

    /// Returns the exit status once, after the process has exited.
    pub(super) fn take_exit(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(process) = &mut self.process else { return Ok(None) };
        let status = process.try_wait()?;
        if status.is_some() {
            self.process = None;
        }
        Ok(status)
    }

    /// Its process, if there is one.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Sends a signal to its process.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            // Ignore a process that has already exited.
            let _ = kill_process(Pid::from_child(process), signal);
        }
    }

    /// Kills and reaps the process, if any.
    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Returns the last line of the node's log, which usually explains its exit.
    pub(super) fn last_line(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.lines().last().unwrap_or("its log is empty").to_owned()
    }
}

/// Describes an exit status.
pub(super) fn how(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (_, Some(9)) => "was killed (signal 9)".to_owned(),
        (_, Some(signal)) => format!("was terminated by signal {signal}"),
        (Some(0), _) => "shut down".to_owned(),
        (code, _) => format!("exited with code {}", code.unwrap_or_default()),
    }
}

/// A new directory that is removed, with all that is in it, when this is dropped.
#[derive(Debug)]
pub(super) struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    pub(super) fn new() -> io::Result<TemporaryDirectory> {
        // A killed demo leaves its directory, and in a container the next one has its process id.
        let name = format!("kvorum-demo-{:08x}", rand::random::<u32>());
        let path = std::env::temp_dir().join(name);
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(TemporaryDirectory(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // Best effort: leftovers stay in the system's temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::TemporaryDirectory;

    #[test]
    fn a_remaining_directory_of_the_same_process_id_does_not_prevent_a_start() {
        let remaining = TemporaryDirectory::new().unwrap();
        assert_ne!(TemporaryDirectory::new().unwrap().path(), remaining.path());
    }
}
