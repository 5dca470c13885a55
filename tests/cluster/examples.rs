//! Runs each example against a cluster, and checks that it exits with the expected output.

use std::path::PathBuf;
use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::process::Run as _;
use crate::support::server::built;

/// Cargo builds the examples with the tests.
fn example(name: &str) -> PathBuf {
    let example = built(&format!("examples/{name}"));
    assert!(example.is_file(), "{example:?} is missing: cargo build --examples --profile test");
    example
}

fn run(name: &str) {
    let cluster = Cluster::start(3);
    let output = Command::new(example(name)).env("KVORUM_SERVERS", cluster.servers()).run();
    let printed = String::from_utf8_lossy(&output.stdout);
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}{complaint}");
    assert!(printed.lines().count() >= 3, "{printed}");
    assert_eq!(complaint, "");
}

mod long {
    use super::*;

    #[test]
    fn session_cache_runs() {
        run("session_cache");
    }

    #[test]
    fn configuration_runs() {
        run("configuration");
    }

    #[test]
    fn service_registry_runs() {
        run("service_registry");
    }

    #[test]
    fn cron_lock_runs() {
        run("cron_lock");
    }

    #[test]
    fn job_queue_runs() {
        run("job_queue");
    }

    #[test]
    fn feature_flags_runs() {
        run("feature_flags");
    }
}
