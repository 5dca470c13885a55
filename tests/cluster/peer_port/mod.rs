//! The peer port of real processes: which connections are accepted, which errors rejected ones
//! receive, and that none harms the cluster. `protocol/src/peer/PEER.md` is the specification.

mod amnesia;
mod caller;
mod directories;
mod non_members;
mod replaced;
mod secrets;

use crate::support::cluster::Cluster;
use crate::support::server::Exit;

/// Asserts that a write succeeds and can be read back.
fn assert_works(cluster: &Cluster) {
    let mut client = cluster.text(cluster.leader());
    assert_eq!(client.ask("SET still works"), "OK");
    assert_eq!(client.ask("GET still"), "VALUE works");
}

/// The lines of a node's log that contain `words`.
fn lines<'a>(exit: &'a Exit, words: &str) -> Vec<&'a str> {
    exit.stderr.lines().filter(|line| line.contains(words)).collect()
}

#[track_caller]
fn assert_logged_once(exit: &Exit, words: &str) {
    assert_eq!(
        lines(exit, words).len(),
        1,
        "{words:?} is not logged exactly once:\n{}",
        exit.stderr
    );
}
