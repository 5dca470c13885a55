//! The log lines for elections, lost and restored quorums, and unreachable members.

use serde_json::Value;

use crate::monitoring::start;
use crate::support::http::get;
use crate::support::until;

/// Waits until `name` is the latest event about the quorum on the node at `http`. There may be
/// earlier ones, because the nodes start one after another.
fn wait_for_quorum_event(http: &str, name: &str) {
    until(name, || {
        let status: Value = serde_json::from_str(&get(http, "/status.json").body).expect("JSON");
        let mut names = status["events"].as_array()?.iter().filter_map(|it| it["event"].as_str());
        (names.rfind(|name| name.starts_with("quorum_"))? == name).then_some(())
    });
}

mod slow {
    use super::*;

    #[test]
    fn a_failover_and_a_lost_quorum_are_logged_with_term_and_reason() {
        let (mut cluster, http) = start(&["--log-format", "json", "--election-timeout-ms", "1000"]);
        let old = cluster.leader();
        let is_connected =
            |http: &String| !get(http, "/status.json").body.contains("\"reachable\":false");
        until("all nodes are connected", || http.iter().all(is_connected).then_some(()));
        cluster.kill(old);
        let (new, follower) = (cluster.leader(), cluster.followers()[0]);
        cluster.kill(follower);
        wait_for_quorum_event(&http[new - 1], "quorum_lost");
        cluster.start_node(old);
        wait_for_quorum_event(&http[new - 1], "quorum_restored");

        let log = cluster.terminate(new).stderr;
        let lines =
            log.lines().map(|line| serde_json::from_str::<Value>(line).expect("a JSON line"));
        let events: Vec<Value> = lines.filter(|line| line["target"] == "kvorum::cluster").collect();
        for event in &events {
            let (message, reason) = (event["message"].as_str().unwrap(), &event["reason"]);
            assert!(message.starts_with(&format!("term {}: ", event["term"])), "{event}");
            assert!(message.ends_with(reason.as_str().expect("a reason")), "{event}");
        }
        let assert_logged = |expected: &[(&str, &str, &str)]| {
            let mut rest = events.iter();
            for (level, name, text) in expected {
                let is_it = |event: &Value| {
                    let message = event["message"].as_str().unwrap();
                    event["level"] == *level && event["event"] == *name && message.contains(text)
                };
                assert!(rest.any(is_it), "no {name} with {text:?} in this order:\n{log}");
            }
        };
        assert_logged(&[
            ("WARN", "leader_lost", &format!("lost the leader, node {old}: ")),
            ("INFO", "election_started", "started an election as a candidate: "),
            ("INFO", "election_won", "became the leader: 2 of 3 votes"),
            ("WARN", "member_unreachable", &format!("node {follower} is unreachable: ")),
            ("INFO", "quorum_restored", "quorum restored: "),
        ]);
        assert_logged(&[
            ("WARN", "member_unreachable", &format!("node {old} is unreachable: ")),
            ("WARN", "quorum_lost", "no quorum: only 1 of 3 voters reachable"),
            ("INFO", "stepped_down", "only 1 of 3 voters reachable"),
        ]);
    }
}
