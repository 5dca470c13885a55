//! Patroni's etcd driver, and the client libraries of Python and Node.js.
//!
//! Each script in this directory takes the endpoints as arguments, the leader's last. It prints
//! `ready for a failover`, waits for a line while the leader is killed, and finally prints `done`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::Kvorum;
use crate::support::process::Process;
use crate::support::skipped;

fn run(interpreter: &mut Command, script: &str) {
    let mut kvorum = Kvorum::start(3);
    let mut endpoints = kvorum.endpoints.clone();
    endpoints.rotate_left(kvorum.cluster.leader() % 3);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/programs").join(script);
    let mut process = Process::start(interpreter.arg(script).args(&endpoints));
    assert_eq!(process.line(), "ready for a failover");
    let last = kvorum.endpoints.iter().position(|it| *it == endpoints[2]).unwrap();
    kvorum.cluster.kill(last + 1);
    kvorum.cluster.leader();
    process.send("\n");
    assert_eq!(process.line(), "done");
}

/// Returns a directory below `TEST_PROGRAMS` if it contains this library.
fn installed(directory: &str, library: &str) -> Option<PathBuf> {
    let path = env::var_os("TEST_PROGRAMS").map(|programs| Path::new(&programs).join(directory));
    let path = path.filter(|path| path.join(library).exists());
    if path.is_none() {
        skipped(library, &format!("it is not installed in $TEST_PROGRAMS/{directory}"));
    }
    path
}

fn python(program: &str) -> Command {
    let mut command = Command::new(program);
    command.args(["-B", "-u"]).env("no_proxy", "*").env("no_grpc_proxy", "127.0.0.1");
    command
}

#[test]
fn patronis_leader_lock_moves() {
    // Debian installs Patroni for its own interpreter.
    run(python("/usr/bin/python3").env_remove("PYTHONPATH"), "leader_lock.py");
}

#[test]
fn python_clients_survive_a_failover() {
    let Some(libraries) = installed("python", "etcd3gw") else { return };
    run(python("python3").env("PYTHONPATH", libraries), "clients.py");
}

#[test]
fn the_node_client_survives_a_failover() {
    let Some(libraries) = installed("node/node_modules", "etcd3") else { return };
    run(Command::new("node").env("NODE_PATH", libraries).env("no_proxy", "127.0.0.1"), "client.js");
}
