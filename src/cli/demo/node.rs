//! The demo's nodes: their ports, processes and cleanup.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use kvorum_server::config::SettingFlags;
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

/// The flags of a demo node process.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeFlags {
    /// Exit when this process exits
    #[arg(long, value_name = "PID")]
    parent: i32,
    #[command(flatten)]
    serve: SettingFlags,
}

/// Runs a node that ends when the demo does, however that ends.
pub(crate) fn run(flags: &NodeFlags) -> Result<(), Error> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
    // The parent may have exited before the death signal was set.
    if getppid().map(Pid::as_raw_pid) != Some(flags.parent) {
        return Ok(());
    }
    serve::run(&flags.serve)
}

/// One node and its process.
#[derive(Debug)]
pub(super) struct Node {
    /// The number of its group.
    pub group: u16,
    pub id: u16,
    /// Its address for clients.
    pub client: String,
    /// Its address for peers.
    pub peer: String,
    /// Its HTTP address.
    pub page: String,
    /// The address of its cluster port, if there are several groups.
    pub cluster: Option<String>,
    /// Where its log lines go.
    pub log: PathBuf,
    data: PathBuf,
    process: Option<Child>,
}

/// Creates the nodes of all groups, with data below `directory`, at free addresses or from this
/// port on.
pub(super) fn nodes(groups: u16, port: Option<u16>, directory: &Path) -> Result<Vec<Node>, Error> {
    let offsets = [0, PEER_PORTS_ABOVE, PAGE_PORTS_ABOVE, CLUSTER_PORTS_ABOVE];
    let (count, offsets) = (groups * NODES, &offsets[..if groups > 1 { 4 } else { 3 }]);
    let ports = match (ports_from(count, port.unwrap_or(CLIENT_PORT), offsets), port) {
        (Err(_), None) => free_ports(usize::from(count) * offsets.len())?,
        (ports, _) => ports?,
    };
    let nodes = (0..).zip(ports.chunks(offsets.len())).map(|(at, ports): (u16, _)| {
        let (group, id) = (at / NODES + 1, at % NODES + 1);
        let name = if groups > 1 { format!("group{group}-node{id}") } else { format!("node{id}") };
        let address = |port: &u16| format!("127.0.0.1:{port}");
        Node {
            group,
            id,
            client: address(&ports[0]),
            peer: address(&ports[1]),
            page: address(&ports[2]),
            cluster: ports.get(3).map(address),
            log: directory.join(format!("{name}.log")),
            data: directory.join(name),
            process: None,
        }
    });
    Ok(nodes.collect())
}

/// Returns the ports at these offsets for each node, if all can be bound.
fn ports_from(count: u16, first: u16, offsets: &[u16]) -> Result<Vec<u16>, Error> {
    let ports = (0..count).flat_map(|node| offsets.iter().map(move |offset| node + offset));
    let bind = |above: u16| {
        let reason = "the ports of the other nodes would exceed 65535; choose a lower one";
        let port =
            first.checked_add(above).ok_or_else(|| Error::Usage(invalid("--port", reason)))?;
        TcpListener::bind(("127.0.0.1", port)).map_err(|source| Error::Port { port, source })?;
        Ok(port)
    };
    ports.map(bind).collect()
}

/// Returns free ports. All are bound at once, so that they are distinct.
fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let bind = |_| TcpListener::bind("127.0.0.1:0");
    let listeners: Vec<TcpListener> = (0..count).map(bind).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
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
    /// Starts its process, again or for the first time. The process ends with the **thread** that
    /// calls this.
    pub(super) fn start(&mut self, members: &[String]) -> io::Result<u32> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = own_program()?;
        command.args(["demo-node", "--parent", &std::process::id().to_string()]);
        command.args(["--id", &self.id.to_string(), "--data"]).arg(&self.data);
        command.args(["--http-listen", &self.page]);
        for member in members {
            command.args(["--member", member]);
        }
        command.args(self.cluster.iter().flat_map(|address| ["--cluster-listen", address]));
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let pid = child.id();
        self.process = Some(child);
        Ok(pid)
    }

    /// Returns the node's `--member` argument.
    pub(super) fn member(&self) -> String {
        format!("{}={}/{}", self.id, self.client, self.peer)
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
        let path = std::env::temp_dir().join(format!("kvorum-demo-{}", std::process::id()));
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
