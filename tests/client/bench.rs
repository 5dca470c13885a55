//! `kvorum bench` during a leader failure, and alternating between two servers.

use serde_json::Value;

use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};
use crate::support::tool;

/// Returns the count of `kind` in each interval.
fn counts(timeline: &Value, kind: &str) -> Vec<u64> {
    let points = timeline["points"].as_array().expect("points");
    points.iter().map(|point| point[kind].as_u64().expect("a count")).collect()
}

#[test]
fn the_servers_are_read_from_the_environment() {
    let server = Server::start(&[]);
    let load = "bench --connections 1 --seconds 1 --warmup-seconds 0 --key-space 10 --quiet";
    let mut command = kvorum();
    command.args(load.split(' ')).env("KVORUM_SERVERS", server.address());
    let output = command.run();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(server.status_number("keys") > 0, "it was not this server");
}

/// The report includes the figures of each round.
#[test]
fn two_servers_are_compared_in_alternating_rounds() {
    let [a, b] = [Server::start(&[]), Server::start(&[])];
    let load = "--preload --rounds 2 --connections 2 --key-space 100 --requests 300 --check \
                --value-bytes 10:3,2000:1 --warmup-seconds 0 --quiet --json";
    let output = kvorum()
        .args(["bench", "--servers", a.address(), "--beside", b.address()])
        .args(["--beside-protocol", "resp"])
        .args(load.split_ascii_whitespace())
        .run();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(report["ratio"]["requests_per_s"]["median"].is_f64(), "{report}");
    let rounds = report["rounds"].as_array().expect("rounds");
    assert_eq!(rounds.len(), 2);
    for (side, server) in [("a", &a), ("b", &b)] {
        assert_eq!(report[side]["servers"][0], server.address());
        for round in rounds {
            let alone = &round[side];
            assert_eq!((&alone["requests"], &alone["errors"]), (&300.into(), &0.into()));
            assert!(alone["server_cpu"]["us_per_request"].is_f64(), "{alone}");
        }
    }
}

#[test]
fn the_timeline_is_printed_as_text() {
    let cluster = Cluster::start(1);
    let load = "--follow --connections 2 --key-space 100 --seconds 0.3 --warmup-seconds 0 \
                --timeline 100 --quiet --preload";
    let output = kvorum()
        .args(["bench", "--servers", &cluster.servers()])
        .args(load.split_ascii_whitespace())
        .run();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let (_, lines) = text.split_once("  time s ").expect("a timeline");
    let times: Vec<&str> = lines.lines().skip(1).map(|line| line.trim_start()).collect();
    assert!(times.len() >= 3, "{text}");
    for (line, time) in times.iter().zip(["0.000 ", "0.100 ", "0.200 "]) {
        assert!(line.starts_with(time), "{text}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_failover_appears_as_a_gap_in_the_timeline() {
        let mut cluster = Cluster::start(3);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let directory = tempfile::tempdir().unwrap();
        let picture = directory.path().join("failover.svg");
        let picture = picture.to_str().unwrap();
        let load = "--follow --spread-reads --read-quorum 1 --connections 6 --get 1 --set 1 \
                    --key-space 1000 --seconds 6 --warmup-seconds 0 --timeline 20 --json";
        let mut bench = kvorum();
        bench.args(["bench", "--servers", &cluster.servers(), "--svg", picture]);
        let mut bench = Process::start(bench.args(load.split_ascii_whitespace()));
        // A line of progress each second.
        bench.stderr.nth(1).expect("the benchmark is still running");
        // A killed leader may be replaced within one interval. Pausing it first makes the gap last
        // an election timeout.
        cluster.pause(leader);
        cluster.leader_of(&followers);
        cluster.kill(leader);
        let output = bench.output();
        assert_eq!(output.status.code(), Some(0), "{output:?}");

        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let timeline = &report["timeline"];
        let (writes, reads) = (counts(timeline, "writes"), counts(timeline, "reads"));
        let first = writes.iter().position(|count| *count > 0).expect("writes before");
        let last = writes.iter().rposition(|count| *count > 0).expect("the same");
        // Local reads continued at the other two nodes.
        let has_gap = (first..last).any(|interval| writes[interval] == 0 && reads[interval] > 0);
        assert!(has_gap, "no gap with reads in it and writes behind it: {writes:?}, {reads:?}");
        // The requests in flight at the leader failed, and the cluster has a new leader.
        assert!(report["errors"].as_u64() > Some(0), "{report}");
        assert!(report["open"].as_u64() <= report["errors"].as_u64(), "{report}");
        let marks = timeline["marks"].as_array().expect("marks");
        let words = marks.last().expect("a new leader")["words"].as_str().unwrap();
        assert!(
            words.contains(" is the leader in term ") && !words.contains(cluster.address(leader))
        );

        let well_formed = "import sys, xml.dom.minidom; xml.dom.minidom.parse(sys.argv[1])";
        tool("python3", &["-c", well_formed, picture]);
    }

    /// Followers refuse writes, so the generator must find the leader from any member.
    #[test]
    fn writes_are_routed_to_the_leader() {
        let cluster = Cluster::start(3);
        let follower = cluster.address(cluster.followers()[0]).to_owned();
        let load = "--connections 6 --get 1 --set 1 --key-space 100 --requests 600 \
                    --warmup-seconds 0 --quiet --json";
        let protocols = ["binary", "text", "resp"].into_iter();
        let ways = protocols
            .flat_map(|protocol| [(protocol, cluster.servers()), (protocol, follower.clone())]);
        for (protocol, servers) in ways {
            let output = kvorum()
                .args(["bench", "--servers", &servers, "--protocol", protocol])
                .args(load.split_ascii_whitespace())
                .run();
            assert_eq!(output.status.code(), Some(0), "{output:?}");
            let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            assert_eq!(report["errors"], 0, "{report}");
            assert!(report["server_cpu"]["us_per_request"].is_f64(), "{report}");
        }
    }

    #[test]
    fn a_request_can_consist_of_any_commands() {
        let server = Server::start(&[]);
        let bench = |flags: &str, commands: &[&str]| {
            let load =
                format!("bench -c 2 -P 4 --requests 100 --warmup-seconds 0 -q --json {flags}");
            kvorum()
                .args(load.split_ascii_whitespace())
                .args(["--servers", server.address()])
                .args(commands.iter().flat_map(|command| ["--command", command]))
                .run()
        };
        let counts = |flags, commands: &[&str]| {
            let output = bench(flags, commands);
            assert_eq!(output.status.code(), Some(0), "{output:?}");
            let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            ["requests", "absent", "errors"]
                .map(|name| report["operations"]["command"][name].clone())
        };
        assert_eq!(counts("", &["MULTI", "LPUSH jobs __data__", "EXEC"]), [100, 0, 0]);
        assert_eq!(counts("", &["LPOP jobs 2"]), [100, 50, 0]);
        assert_eq!(counts("--preload --key-space 20", &["GET key:__rand_int__"]), [100, 0, 0]);
        for (flags, commands, code, message) in [
            ("", &["MULTI", "SET k v", "LLEN k", "EXEC"][..], 1, "WRONGTYPE"),
            ("", &["GTE k"], 1, "unknown command"),
            ("", &["GET 'k"], 2, "unbalanced quotes"),
            ("--protocol binary", &["PING"], 2, "needs the protocol resp; remove --protocol"),
            ("", &["MULTI", "INCR k"], 2, "MULTI has no EXEC"),
            ("--preload --key-space 20", &["LLEN __key__"], 1, "--preload writes strings"),
            ("--set 1", &["PING"], 2, "cannot be used with"),
        ] {
            let output = bench(flags, commands);
            assert_eq!(output.status.code(), Some(code), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
        }
    }
}
