//! Servers, clients and requests for the tests of etcd's API.

pub mod gateway;
mod requests;

use std::process::{Command, Stdio};

use kvorum_etcd::messages::{RangeRequest, RangeResponse};
use kvorum_migrate::etcd::{Client, Options};
use tempfile::TempDir;

pub use self::requests::*;
use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::{PATIENCE, until};

/// Connects without TLS.
pub fn connect(address: &str) -> Client {
    Client::connect(address, &Options { timeout: PATIENCE, ..Options::default() }).unwrap()
}

/// Waits until a server executes linearizable reads.
pub fn wait_until_serving(address: &str) {
    until("the etcd port serves", || {
        let client = Client::connect(address, &Options::default()).ok()?;
        client.call::<_, RangeResponse>(RangeRequest::PATH, &get("health")).ok()
    });
}

/// A cluster whose nodes have etcd ports.
pub struct Kvorum {
    pub cluster: Cluster,
    /// The addresses of those ports, in the order of the node ids.
    pub endpoints: Vec<String>,
}

impl Kvorum {
    /// Starts the nodes, and waits until each of them serves.
    pub fn start(voters: usize) -> Kvorum {
        let mut kvorum = Kvorum::prepare(voters, &[]);
        kvorum.start_all();
        kvorum
    }

    /// Chooses the addresses, but starts no node.
    pub fn prepare(voters: usize, arguments: &[&str]) -> Kvorum {
        let endpoints: Vec<String> = (0..voters).map(|_| free_address()).collect();
        let places = endpoints.iter().map(|endpoint| Place {
            arguments: vec![format!("--etcd-listen={endpoint}")],
            ..Place::free()
        });
        Kvorum { cluster: Cluster::prepare_at(places.collect(), voters, arguments), endpoints }
    }

    /// Starts all nodes, for the first time or again.
    pub fn start_all(&mut self) {
        (1..=self.endpoints.len()).for_each(|id| self.cluster.start_node(id));
        self.endpoints.iter().for_each(|endpoint| wait_until_serving(endpoint));
    }

    /// Kills the leader, waits for its successor, and returns the id of the killed node.
    pub fn kill_leader(&mut self) -> usize {
        let leader = self.cluster.leader();
        self.cluster.kill(leader);
        self.cluster.leader();
        leader
    }

    pub fn endpoint(&self, id: usize) -> &str {
        &self.endpoints[id - 1]
    }

    pub fn client(&self, id: usize) -> Client {
        connect(self.endpoint(id))
    }

    /// Returns the endpoints as a comma-separated list of URLs.
    pub fn urls(&self) -> String {
        let urls = self.endpoints.iter().map(|endpoint| format!("http://{endpoint}"));
        urls.collect::<Vec<_>>().join(",")
    }
}

/// A real etcd with one member.
pub struct Etcd {
    pub endpoint: String,
    command: Command,
    process: Option<Process>,
    _data: TempDir,
}

impl Etcd {
    pub fn start() -> Etcd {
        Etcd::start_with(|_| Vec::new())
    }

    /// Starts etcd with more flags, which may replace the defaults and depend on its endpoint.
    /// The endpoint always serves plaintext.
    pub fn start_with(flags: impl FnOnce(&str) -> Vec<String>) -> Etcd {
        let (endpoint, peer, data) = (free_address(), free_address(), TempDir::new().unwrap());
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(data.path().join("etcd")).args([
            format!("--listen-client-urls=http://{endpoint}"),
            format!("--advertise-client-urls=http://{endpoint}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster=default=http://{peer}"),
        ]);
        command.args(["--unsafe-no-fsync", "--bcrypt-cost=4"]);
        command.args(["--logger=zap", "--log-level=error"]);
        command.args(flags(&endpoint));
        let mut etcd = Etcd { endpoint, command, process: None, _data: data };
        etcd.restart();
        etcd
    }

    /// Kills etcd if it runs, starts it with its data, and waits until it serves.
    pub fn restart(&mut self) {
        self.process = None;
        self.process = Some(Process::start(&mut self.command));
        wait_until_serving(&self.endpoint);
    }

    pub fn client(&self) -> Client {
        connect(&self.endpoint)
    }
}

/// Runs a program that must succeed, and returns its standard output and standard error.
#[track_caller]
pub fn output(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).run();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    text
}
