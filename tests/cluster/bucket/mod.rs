//! Archives and backups in a bucket.

mod archive;
mod commands;
mod credentials;
mod disaster;
mod uploads;

use std::process::Command;
use std::time::Duration;

use crate::support::bucket::Bucket;
use crate::support::cluster::Cluster;
use crate::support::poll;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::{Resp, ask};

const ARCHIVE: &str = "s3://backups/store";

/// Configures nodes that archive often.
fn prepare(bucket: &Bucket, nodes: usize, flags: &[&str]) -> Cluster {
    let own = ["--archive-dir", ARCHIVE, "--archive-interval=100ms"];
    Cluster::prepare_at(
        (0..nodes).map(|_| bucket.place()).collect(),
        nodes,
        &[&own, flags].concat(),
    )
}

fn start(bucket: &Bucket, nodes: usize, flags: &[&str]) -> Cluster {
    let mut cluster = prepare(bucket, nodes, flags);
    (1..=nodes).for_each(|id| cluster.start_node(id));
    cluster.leader();
    cluster
}

/// Sends a command to the leader.
fn run(cluster: &Cluster, line: &str) -> String {
    ask(&mut Resp::connect(cluster.address(cluster.leader())), line)
}

/// Waits until the leader has archived all that it has committed.
fn await_archive(cluster: &Cluster) {
    let leader = cluster.node(cluster.leader());
    let commit = leader.status_number("commit");
    leader.wait_for_status("archived", |index| index >= commit);
}

/// Writes until a condition holds.
fn write_until(cluster: &Cluster, what: &str, mut is_done: impl FnMut() -> bool) {
    poll(Duration::from_millis(30), what, || {
        run(cluster, "INCR count");
        is_done().then_some(())
    });
}

/// Restores one node that does not archive, and starts it.
#[track_caller]
fn restored(bucket: &Bucket, source: &str, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(1, 0, &[]);
    cluster.restore(bucket.command(""), source.as_ref(), flags);
    cluster
}

/// Returns the line that a dry run prints for the archive.
#[track_caller]
fn verified(bucket: &Bucket) -> String {
    succeeds(&mut bucket.command(&format!("restore {ARCHIVE} --dry-run")))
}

/// Returns the standard error of a command that must fail.
#[track_caller]
fn error_of(command: &mut Command) -> String {
    let output = command.run();
    assert!(!output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text}");
}
