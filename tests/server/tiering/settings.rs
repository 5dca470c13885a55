//! The limits, messages and statistics of `--resident-max`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::Value;

use crate::support::http::{get, metric};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::until;

const LIMIT: &str = "--resident-max=16mb";

/// About 256 such values or keys fit into the limit.
fn padding() -> String {
    "x".repeat(63 << 10)
}

#[test]
fn two_nodes_do_not_share_a_directory() {
    let [shared, one, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for data in [&one, &other] {
        symlink(&shared, data.path().join("values")).unwrap();
    }
    let _first = Server::start_in(one.path(), &[LIMIT]);
    let Err(exit) = Server::try_start(other.path(), &[LIMIT]) else { panic!("it started") };
    assert!(exit.error_line().contains("another node uses"), "{exit:?}");
}

#[test]
fn confused_limits_cause_a_warning() {
    let log = Server::start(&["--resident-max=32mb", "--memory-max=16mb"]).terminate().stderr;
    assert!(log.contains("--resident-max has no effect"), "{log}");
    let log = Server::start(&["--resident-max=99999gb"]).terminate().stderr;
    assert!(log.contains("exceeds this host's memory"), "{log}");
}

#[test]
fn the_value_files_leave_descriptors_for_clients() {
    let server = Server::start_with_descriptors(1024, &[LIMIT, "--connections-max=500"]);
    assert!(ask(&mut Resp::connect(server.address()), "CONFIG GET maxclients").contains("500"));
}

#[test]
fn an_unusable_directory_stops_only_a_node_that_needs_it() {
    let mut server = Server::start(&[]);
    server.terminate();
    let (values, target) = (server.data().join("values"), server.data().with_extension("target"));
    let check = |path: &Path| {
        let Err(exit) = Server::try_start(server.data(), &[LIMIT]) else { panic!("it started") };
        assert!(exit.error_line().contains(path.to_str().unwrap()), "{exit:?}");
    };
    symlink(&target, &values).unwrap();
    check(&target);
    check(&values);
    fs::write(&target, "").unwrap();
    check(&values);
    fs::remove_file(&values).unwrap();
    fs::create_dir_all(values.join("1.values")).unwrap();
    check(&values.join("1.values"));
    Server::start_in(server.data(), &["--spill-everything=false", "--resident-max=none"]);
}

mod slow {
    use super::*;

    #[test]
    fn cold_values_appear_in_info_the_metrics_and_the_status() {
        let http = free_address();
        let server = Server::start(&[LIMIT, "--http-listen", &http]);
        let client = &mut Resp::connect(server.address());
        let exceeds = |name: &str, min| until(name, || metric(&http, name).filter(|it| *it > min));
        (0..320).for_each(|at| _ = ask(client, &format!("SET {at} {}", padding())));
        exceeds("kvorum_cold_bytes", 3e6);
        (0..320).for_each(|at| _ = ask(client, &format!("GETRANGE {at} 0 0")));
        exceeds("kvorum_cold_read_duration_seconds_count", 40.0);
        exceeds("kvorum_value_uses_total", 319.0);

        let info = ask(client, "INFO tiering");
        assert!(info.contains("resident_max:16777216") && info.contains("hit_rate:0."), "{info}");
        let status: Value = serde_json::from_str(&get(&http, "/status.json").body).unwrap();
        assert!(status["node"]["tiering"]["cold"].as_u64() > Some(0), "{status}");
        assert!(ask(client, "CONFIG SET resident-max 1gb").contains("immutable"));
    }

    #[test]
    fn a_refusal_names_the_resident_limit() {
        let http = free_address();
        let mut server = Server::start(&[LIMIT, "--memory-max=1gb", "--http-listen", &http]);
        let client = &mut Resp::connect(server.address());
        ask(client, "SET lock me");
        assert!(
            (0..400).any(|at| ask(client, &format!("SET {at}{} v", padding())).contains("OOM"))
        );
        let refusal = server.text().ask("SET key value");
        assert!(
            refusal.contains("MEMORY_LIMIT") && refusal.contains("--resident-max"),
            "{refusal}"
        );
        until("the page warns", || {
            get(&http, "/status.json").body.find("--resident-max is nearly")
        });

        until("the condition begins", || server.text().ask("STATUS").find("floor_full"));
        let status = kvorum().args(["--servers", server.address(), "status"]).output().unwrap();
        assert!(String::from_utf8_lossy(&status.stderr).contains("--resident-max"), "{status:?}");
        let refusal = ask(client, "EVAL return(redis.call('set',KEYS[1],1)) 1 key");
        assert!(refusal.starts_with("-OOM") && refusal.contains("--resident-max;"), "{refusal}");
        // As under --memory-max, a script can still release a lock.
        assert_eq!(ask(client, "EVAL return(redis.call('del',KEYS[1])) 1 lock"), ":1");

        ask(client, "FLUSHALL");
        until("writes resume", || ask(client, "SET key value").find("OK"));
        let log = server.terminate().stderr;
        assert_eq!(log.matches("exceeds --resident-max").count(), 1, "{log}");
        assert!(!log.contains("--memory-max"), "{log}");
    }
}
