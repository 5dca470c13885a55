//! The archive, and point-in-time recovery.

mod clocks;
mod cluster;
mod etcd;
mod faults;
mod node;
mod rig;
mod steps;

use std::path::Path;
use std::process::Output;

use serde_json::Value;

use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn run(arguments: &[&str]) -> Output {
    kvorum().args(arguments).run()
}

#[track_caller]
fn succeeds(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Returns the error message.
#[track_caller]
fn fails(arguments: &[&str], code: i32) -> String {
    let output = run(arguments);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stderr).expect("UTF-8")
}

/// Runs a subcommand of `kvorum wal`, and returns its lines.
#[track_caller]
fn wal(arguments: &[&str]) -> Vec<Value> {
    let output = succeeds(&[&["wal"], arguments, &["--json"]].concat());
    output.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Waits until the archive has every entry that the server has committed, and returns the last.
fn wait_until_archived(server: &Server) -> u64 {
    let commit = server.status_number("commit");
    server.wait_for_status("archived", |archived| archived >= commit);
    commit
}

fn version(server: &Server, key: &str) -> u64 {
    let reply = server.text().ask(&format!("VERSION {key}"));
    reply.strip_prefix("VERSION ").expect("a version").parse().expect("a number")
}
