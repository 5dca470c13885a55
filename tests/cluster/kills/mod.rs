//! `kill -9` during long operations: writing a snapshot, compacting the log, transferring a
//! snapshot and changing the membership. Clients write throughout, no request may fail, and every
//! node must end up with exactly their writes.
//!
//! The tests detect each phase from the files on disk, then kill after a random delay.
//! `KVORUM_KILL_ROUNDS` sets the number of kills per test; the default is small.

mod changes;
mod installs;
pub mod ledger;
mod snapshots;

use std::path::Path;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::server::kvorum;
use crate::support::until;

/// Frequent snapshots and a short election timeout, which also limits how long the log is retained
/// for an offline node.
const ARGUMENTS: [&str; 4] = ["--snapshot-log-bytes-min", "1mb", "--election-timeout-ms", "200"];

/// Enough keys that a snapshot can be interrupted.
const BALLAST_KEYS: usize = 2_000;
const BALLAST_VALUE_BYTES: usize = 8_000;

fn rounds() -> u64 {
    let rounds = std::env::var("KVORUM_KILL_ROUNDS");
    rounds.map_or(3, |rounds| rounds.parse().expect("a number"))
}

/// Writes or overwrites the ballast, which advances the log.
fn write_ballast(cluster: &Cluster) {
    // With the short election timeout, a busy machine can change the leader at any time.
    const ELECTION_REPLIES: [&str; 3] =
        ["ERROR LEADER_CHANGED ", "ERROR NO_LEADER ", "NOT_LEADER "];
    let value = "x".repeat(BALLAST_VALUE_BYTES);
    for keys in (0..BALLAST_KEYS).collect::<Vec<_>>().chunks(100) {
        let lines: Vec<String> =
            keys.iter().map(|key| format!("SET ballast{key} {value}\n")).collect();
        until("the ballast is written", || {
            let mut leader = cluster.text(cluster.leader());
            leader.raw().send(lines.concat().as_bytes());
            let Some(error) = keys.iter().map(|_| leader.reply()).find(|it| it != "OK") else {
                return Some(());
            };
            assert!(ELECTION_REPLIES.iter().any(|it| error.starts_with(it)), "{error}");
            None
        });
    }
}

/// Length of a file; 0 when there is none.
fn file_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| file.len())
}

/// Returns a random length below that of a snapshot.
fn part_of_a_snapshot(chance: &mut SmallRng) -> u64 {
    let bytes = (BALLAST_KEYS * BALLAST_VALUE_BYTES) as u64;
    chance.random_range(1..bytes * 3 / 4)
}

/// Runs a membership command, which must succeed despite kills.
fn change(servers: &str, words: &[&str]) {
    let mut command = kvorum();
    command.arg("member").args(words).args(["--servers", servers, "--timeout-ms", "30000"]);
    let output = command.run();
    assert!(output.status.success(), "{words:?}: {output:?}");
}

/// Returns the client addresses of the running nodes.
fn servers(cluster: &Cluster) -> String {
    let servers: Vec<&str> = cluster.running().map(|id| cluster.address(id)).collect();
    servers.join(",")
}
