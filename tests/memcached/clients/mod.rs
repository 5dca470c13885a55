//! Unmodified Memcached clients: their features, their credentials, and a failover.
//!
//! Each script in this directory takes the name of a library and a list of servers. It answers each
//! line of its input with `true`, or with the reason for a failure:
//!
//! - `features` checks the library's features, and may flush the servers.
//! - `set KEY` stores a value that the key determines.
//! - `get KEY` checks that value.
//!
//! With `TEST_PASSWORD`, a script authenticates as `app`. It also uses TLS if its library can, and
//! trusts `TEST_CA`.

mod programs;
mod tools;

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::{env, thread};

use crate::harness::{node, start};
use crate::support::cluster::Cluster;
use crate::support::process::Process;
use crate::support::production::Production;
use crate::support::{PATIENCE, SetOnDrop, until};

/// A client's writes before a failover, and after it. Some of them hash to each node.
const WRITES: usize = 20;

#[derive(Clone, Copy)]
struct Library<'a> {
    interpreter: &'a str,
    script: &'a str,
    name: &'a str,
}

impl Library<'_> {
    fn python(name: &str) -> Library<'_> {
        Library { interpreter: "python3", script: "client.py", name }
    }

    fn start(self, servers: &str, environment: &[(&str, String)]) -> Client {
        let variable = |name| env::var_os(name).expect("tests/environment is sourced");
        let installed = PathBuf::from(variable("TEST_PROGRAMS")).join("memcached");
        let mut python_path = variable("PYTHONPATH");
        python_path.push(format!(":{}", installed.display()));
        let mut command = Command::new(self.interpreter);
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/memcached/clients"));
        command.env("PYTHONPATH", python_path).env("NODE_PATH", installed.join("node_modules"));
        command.args([self.script, self.name, servers]).envs(environment.iter().cloned());
        let name = format!("{}-{}", self.name, servers.split(',').count());
        Client { process: Process::start(&mut command), name, acknowledged: Vec::new() }
    }
}

/// A running script.
struct Client {
    process: Process,
    /// The name of the library, and the number of its servers.
    name: String,
    acknowledged: Vec<String>,
}

impl Client {
    fn ask(&mut self, line: &str) -> String {
        self.process.send(format!("{line}\n"));
        self.process.stdout.next().unwrap_or_else(|| panic!("{} exited at `{line}`", self.name))
    }

    fn check(&mut self, line: &str) {
        assert_eq!(self.ask(line), "true", "{}: {line}", self.name);
    }

    fn retry(&mut self, line: &str) {
        until(&format!("`{line}` succeeds"), || (self.ask(line) == "true").then_some(()));
    }

    /// Writes a new key, and retries until the write is acknowledged.
    fn write(&mut self) {
        let key = format!("{}-key-{}", self.name, self.acknowledged.len());
        self.retry(&format!("set {key}"));
        self.acknowledged.push(key);
    }
}

/// Checks the libraries with a leader that is killed, and with one that is cut off.
fn check_on_cluster(libraries: &[Library<'_>]) {
    check_failover(libraries, Cluster::prepare(3, 0, &[]), Cluster::kill);
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let relays = cluster.relay_peers();
    check_failover(libraries, cluster, |_, id| relays[id - 1].cut());
}

/// Checks the features on three nodes, and then makes the leader `fail` while each library writes
/// with two clients. One has a follower's address, and the other shards its keys over all nodes.
fn check_failover(
    libraries: &[Library<'_>],
    cluster: Cluster,
    fail: impl FnOnce(&mut Cluster, usize),
) {
    let (mut cluster, addresses) = start(cluster);
    let mut clients: Vec<_> =
        libraries.iter().map(|it| it.start(&addresses.join(","), &[])).collect();
    for client in &mut clients {
        client.check("features");
    }
    let leader = cluster.leader();
    clients.extend(libraries.iter().map(|it| it.start(&addresses[leader % 3], &[])));
    for client in &mut clients {
        (0..WRITES).for_each(|_| client.write());
    }

    let (is_killed, (writing, writers)) = (AtomicBool::new(false), channel());
    thread::scope(|scope| {
        let _killed = SetOnDrop(&is_killed);
        for client in &mut clients {
            scope.spawn(|| {
                client.write();
                writing.send(()).unwrap();
                while !is_killed.load(Ordering::Relaxed) {
                    client.write();
                }
                (0..WRITES).for_each(|_| client.write());
            });
        }
        for _ in 0..2 * libraries.len() {
            writers.recv_timeout(PATIENCE).expect("every client writes");
        }
        fail(&mut cluster, leader);
    });

    let (sharding, direct) = clients.split_at_mut(libraries.len());
    for (sharding, direct) in sharding.iter_mut().zip(direct) {
        for key in [&sharding.acknowledged[..], &direct.acknowledged[..]].concat() {
            let line = format!("get {key}");
            direct.check(&line);
            // A request fails whenever the library tries the dead node again.
            sharding.retry(&line);
        }
    }
}

/// Checks the features as a user of a node whose `default` user is disabled. `tls` is its `--tls`.
fn check_with_credentials(tls: &str, libraries: &[Library<'_>]) {
    let production = Production::default();
    let flags = production.node_flags();
    let mut flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let at = flags.iter().position(|flag| *flag == "--tls").unwrap();
    flags[at + 1] = tls;
    let (server, address) = node(&flags);
    production.create_users(server.address());
    production.run("admin", server.address(), "user set app ~* +mcflush");
    let credentials =
        [("TEST_PASSWORD", Production::password("app")), ("TEST_CA", production.authority())];
    for library in libraries {
        library.start(&address, &credentials).check("features");
    }
}
