//! The Prometheus metrics endpoint.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Read, Request};

use super::start;
use crate::support::certificates::Certificates;
use crate::support::http::{get, metric};
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::{deadline, until};

/// Runs promtool, which must accept the input.
fn promtool(arguments: &[&str], input: &str) {
    let output = Command::new("promtool").args(arguments).run_with_input(input);
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    assert!(output.status.success() && printed.is_empty(), "promtool {arguments:?}: {printed}");
}

#[test]
fn requests_are_counted_by_kind() {
    let (server, http) = start(&[]);
    let mut resp = redis::Client::open(format!("redis://{}", server.address()))
        .and_then(|client| client.get_connection())
        .expect("it speaks RESP");
    let before = |group: &str| {
        let name = format!("kvorum_request_duration_seconds_count{{group=\"{group}\"}}");
        metric(&http, &name).expect("it is there from the beginning")
    };
    let groups = ["read", "write", "script", "other"];
    let old = groups.map(before);
    let mut run = |words: &[&str]| {
        let mut command = redis::cmd(words[0]);
        words[1..].iter().for_each(|word| _ = command.arg(word));
        command.query::<redis::Value>(&mut resp).expect("it is carried out");
    };
    for _ in 0..3 {
        run(&["SET", "key", "1"]);
        run(&["INCR", "key"]);
        run(&["ACL", "SETUSER", "ada"]);
        run(&["GET", "key"]);
        run(&["EVAL", "return 1", "0"]);
        run(&["PING"]);
    }
    // The turn that has answered the last one may not be over.
    until("all are counted", || {
        let new = groups.map(before);
        let grown: Vec<f64> = new.iter().zip(old).map(|(new, old)| new - old).collect();
        (grown == [3.0, 9.0, 3.0, 3.0]).then_some(())
    });
    let sum = metric(&http, "kvorum_request_duration_seconds_sum{group=\"write\"}").unwrap();
    assert!(sum > 0.0, "a write waits for the disk");
    assert!(metric(&http, "kvorum_log_sync_duration_seconds_count").unwrap() >= 6.0);
}

#[test]
fn refusals_are_counted_by_reason() {
    let (server, http) = start(&["--memory-max", "1kb"]);
    assert!(server.text().ask(&format!("SET key {}", "v".repeat(2000))).contains("MEMORY_LIMIT"));
    let name = "kvorum_requests_refused_total{reason=\"memory_limit\"}";
    assert_eq!(metric(&http, name), Some(1.0));
}

#[test]
fn the_certificate_expiry_time_is_exported() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let (_server, http) = start(&flags);
    let ends_s =
        until("the file is read", || metric(&http, "kvorum_certificate_expiry_timestamp_seconds"));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later").as_secs_f64();
    let days = (ends_s - now) / 86_400.0;
    assert!((89.0..91.0).contains(&days), "{days}");
}

#[test]
fn an_expired_certificate_is_reported() {
    let certificates = Certificates::new();
    certificates.expire_node();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let (_server, http) = start(&flags);
    let status = until("the file is read", || {
        Some(get(&http, "/status.json").body).filter(|body| body.contains("certificate"))
    });
    assert!(status.contains("The certificate of this node has expired"), "{status}");
}

#[test]
fn relaxed_guarantees_are_reported() {
    let (_server, http) = start(&["--fsync", "never"]);
    assert_eq!(metric(&http, "kvorum_relaxed{promise=\"fsync\"}"), Some(1.0));
    assert_eq!(metric(&http, "kvorum_relaxed{promise=\"w\"}"), Some(0.0));
    assert!(get(&http, "/status.json").body.contains("Start without --fsync"));
}

mod programs {
    use super::*;

    #[test]
    fn promtool_accepts_the_metrics() {
        let (server, http) = start(&["--memory-max", "1gb"]);
        assert_eq!(server.text().ask("SET a b"), "OK");
        promtool(&["check", "metrics"], &get(&http, "/metrics").body);
    }

    #[test]
    fn each_index_has_its_own_series_and_info_line() {
        let (server, http) = start(&[]);
        let mut client = Resp::connect(server.address());
        client.ask(&["HSET", "good", "n", "1"]);
        client.ask(&["HSET", "bad", "n", "text"]);
        let long = ["a", "b"].map(|end| "x".repeat(1000) + end);
        for name in ["idx:a", "\"\\\n,é", "%22%5C%0A%2C%C3%A9", &long[0], &long[1]] {
            client.ask(&["FT.CREATE", name, "SCHEMA", "n", "NUMERIC"]);
            client.ask(&["FT.SEARCH", name, "*"]);
        }
        let info = client.ask(&["INFO", "search"]).concat();
        assert!(info.contains("search_number_of_indexes:5"), "{info}");
        assert_eq!(info.matches("progress=1,pending=0,failures=1,paused=0").count(), 5, "{info}");
        let labels =
            BTreeSet::from_iter(info.split("name=").skip(1).flat_map(|it| it.split(',').next()));
        assert!(labels.len() == 5 && labels.contains("idx:a") && info.len() < 1000, "{info}");
        for label in labels {
            let name = format!("kvorum_search_documents{{index=\"{label}\"}}");
            until(&name, || metric(&http, &name).filter(|it| *it == 1.0));
        }
        promtool(&["check", "metrics"], &get(&http, "/metrics").body);
    }
}

mod slow {
    use super::*;

    /// This includes input that fails to parse.
    #[test]
    fn invalid_and_forbidden_requests_are_counted_in_each_protocol() {
        let (server, http) = start(&[]);
        let refused = |reason: &str| {
            metric(&http, &format!("kvorum_requests_refused_total{{reason=\"{reason}\"}}")).unwrap()
        };
        let grown = |by: [f64; 4]| {
            until(&format!("{by:?} are counted"), || {
                let reasons = ["unknown_command", "bad_request", "denied", "login_required"];
                (reasons.map(refused) == by).then_some(())
            });
        };
        let (mut text, mut resp) = (server.text(), Resp::connect(server.address()));
        for line in ["NOSUCH", "GET", "HELP"] {
            text.ask(line);
        }
        grown([1.0, 1.0, 0.0, 0.0]);
        for words in [&["NOSUCH"][..], &["CONFIG", "NOSUCH"], &["GET"], &["AUTH", "ada", "wrong"]] {
            resp.ask(words);
        }
        grown([3.0, 2.0, 1.0, 0.0]);
        resp.ask(&["ACL", "SETUSER", "ada", "on", ">secret", "~a", "+get", "+ping"]);
        resp.ask(&["AUTH", "ada", "secret"]);
        resp.ask(&["GET", "b"]);
        grown([3.0, 2.0, 2.0, 0.0]);
        let mut admin = Resp::connect(server.address());
        admin.ask(&["ACL", "SETUSER", "root", "on", ">secret", "~*", "&*", "+@all"]);
        admin.ask(&["AUTH", "root", "secret"]);
        admin.send(&["ACL", "SETUSER", "default", "resetpass"]);
        assert_eq!(admin.next(), "+OK ");
        let mut anonymous = Resp::connect(server.address());
        anonymous.send(&["GET", "a"]);
        assert!(anonymous.next().starts_with("-NOAUTH "));
        let mut binary = server.binary();
        let read = Request::Read(Read::Get(b"a"));
        binary.call(RequestHead::default(), &read, deadline()).expect("an answer");
        grown([3.0, 2.0, 2.0, 2.0]);
    }
}
