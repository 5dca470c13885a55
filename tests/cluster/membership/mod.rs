//! Membership changes in a running cluster.

mod growth;
mod load;
mod outvoted;
mod refusals;
mod removal;

use std::process::Output;

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::server::kvorum;

/// A long election timeout, so that a busy machine causes no election.
const CALM: [&str; 2] = ["--election-timeout-ms", "1000"];

/// Runs `kvorum member` with these arguments.
fn member(cluster: &Cluster, words: &[&str]) -> Output {
    let mut command = kvorum();
    command.arg("member").args(words).args(["--servers", &servers(cluster)]);
    command.run()
}

/// Runs a change that must succeed, and returns its output.
#[track_caller]
fn change(cluster: &Cluster, words: &[&str]) -> String {
    let output = member(cluster, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).expect("words")
}

/// Runs an invalid change, and returns its error.
#[track_caller]
fn refusal(cluster: &Cluster, words: &[&str]) -> String {
    failure(&member(cluster, words), 2)
}

/// The line of a command that has failed with this exit code.
#[track_caller]
fn failure(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let line = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(line.lines().count(), 1, "{line}");
    line
}

/// Returns the client addresses of the running nodes.
fn servers(cluster: &Cluster) -> String {
    let servers: Vec<&str> = cluster.running().map(|id| cluster.address(id)).collect();
    servers.join(",")
}

/// Formats a node as an argument of `kvorum member add`.
fn place(cluster: &Cluster, id: usize) -> String {
    format!("{id}={}/{}", cluster.address(id), cluster.peer_address(id))
}

/// A new node joins and becomes a voter.
fn grow(cluster: &mut Cluster) -> usize {
    let id = cluster.add_node();
    change(cluster, &["add", "--learner", &place(cluster, id)]);
    cluster.start_node(id);
    change(cluster, &["add", &place(cluster, id)]);
    id
}

/// Returns the voters that a node reports.
fn voters(cluster: &Cluster, id: usize) -> String {
    cluster.node(id).status("voters")
}

/// Waits until all running nodes report these voters.
#[track_caller]
fn wait_for_voters(cluster: &Cluster, expected: &str) {
    crate::support::until("everybody counts the same", || {
        cluster.running().all(|id| voters(cluster, id) == expected).then_some(())
    });
}

/// Asserts that a write is readable on every node.
fn assert_works(cluster: &Cluster) {
    assert_eq!(cluster.text(cluster.leader()).ask("SET still works"), "OK");
    for id in cluster.running() {
        assert_eq!(cluster.text(id).ask("GET still"), "VALUE works", "node {id}");
    }
}
