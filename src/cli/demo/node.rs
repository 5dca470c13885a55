//! The demo's nodes: their ports, processes and cleanup.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};

use crate::cli::Error;
use crate::cli::serve;
use crate::config::ServeFlags;

/// Where the first node serves clients, when that port and the next ones are free: easy to type.
const CLIENT_PORT: u16 = 6381;

/// The offset from a node's client port to its peer port.
const PEER_PORTS_ABOVE: u16 = 1000;

/// The offset from a node's client port to its HTTP port.
const PAGE_PORTS_ABOVE: u16 = 2000;

/// The highest first port for which all derived ports are valid.
pub(super) const PORT_MAX: u16 = u16::MAX - PAGE_PORTS_ABOVE - super::NODES + 1;

/// The flags of a demo node process.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct NodeFlags {
    /// Exit when this process exits
    #[arg(long, value_name = "PID")]
    parent: i32,
    #[command(flatten)]
    serve: ServeFlags,
}

/// Runs a node that ends when the demo does, however that ends.
pub(in crate::cli) fn run(flags: &NodeFlags) -> Result<(), Error> {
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
    pub id: u16,
    /// Its address for clients.
    pub client: String,
    /// Its address for peers.
    pub peer: String,
    /// Its HTTP address.
    pub page: String,
    /// Where its log lines go.
    pub log: PathBuf,
    data: PathBuf,
    process: Option<Child>,
}

/// Makes `count` nodes with data below `directory`, at free addresses or from this port on.
pub(super) fn nodes(count: u16, port: Option<u16>, directory: &Path) -> Result<Vec<Node>, Error> {
    let ports = match port {
        Some(port) => {
            ports_from(count, port).map_err(|(port, source)| Error::Port { port, source })?
        }
        None => match ports_from(count, CLIENT_PORT) {
            Ok(ports) => ports,
            Err(_) => free_ports(usize::from(count))?,
        },
    };
    let nodes = (1..=count).zip(ports).map(|(id, [client, peer, page])| Node {
        id,
        client: format!("127.0.0.1:{client}"),
        peer: format!("127.0.0.1:{peer}"),
        page: format!("127.0.0.1:{page}"),
        log: directory.join(format!("node{id}.log")),
        data: directory.join(format!("node{id}")),
        process: None,
    });
    Ok(nodes.collect())
}

/// Returns each node's client, peer and HTTP ports, or the first port that cannot be bound.
fn ports_from(count: u16, first: u16) -> Result<Vec<[u16; 3]>, (u16, io::Error)> {
    let ports = (first..first + count)
        .map(|client| [client, client + PEER_PORTS_ABOVE, client + PAGE_PORTS_ABOVE]);
    let ports: Vec<[u16; 3]> = ports.collect();
    for port in ports.iter().flatten() {
        TcpListener::bind(("127.0.0.1", *port)).map_err(|error| (*port, error))?;
    }
    Ok(ports)
}

/// Returns free ports. All are bound at once, so that they are distinct.
fn free_ports(count: usize) -> io::Result<Vec<[u16; 3]>> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listeners: Vec<TcpListener> = (0..3 * count).map(|_| bind()).collect::<Result<_, _>>()?;
    let ports = listeners.iter().map(|listener| Ok(listener.local_addr()?.port()));
    let ports: Vec<u16> = ports.collect::<io::Result<_>>()?;
    Ok(ports.as_chunks().0.to_vec())
}

impl Node {
    /// Starts its process, again or for the first time. The process ends with the **thread** that
    /// calls this.
    pub(super) fn start(&mut self, members: &[String]) -> io::Result<u32> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["demo-node", "--parent", &std::process::id().to_string()]);
        command.args(["--id", &self.id.to_string(), "--data"]).arg(&self.data);
        command.args(["--http-listen", &self.page]);
        for member in members {
            command.args(["--member", member]);
        }
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("KVORUM_") || name == "NOTIFY_SOCKET" {
                command.env_remove(name);
            }
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // A separate process group: Ctrl-C reaches only the demo, which then stops its nodes.
        let child = command.process_group(0).spawn()?;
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

    /// Asks its process to stop.
    pub(super) fn terminate(&self) {
        if let Some(process) = &self.process {
            // Ignore a process that has already exited.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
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
