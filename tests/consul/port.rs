//! HTTP on the Consul port: framing, bad input, TLS, outages and metrics.

use std::io::Read;
use std::net::Shutdown;
use std::process::Command;

use serde_json::json;

use crate::harness::{monitored, node};
use crate::support::certificates::Certificates;
use crate::support::process::output_of;
use crate::support::resources::resident_bytes_max;
use crate::support::resp::{Resp, ask};

const GET: &str = "GET /v1/kv/k?raw HTTP/1.1\r\n\r\n";
const CHUNKED: &str = "Transfer-Encoding: chunked";

fn put(headers: &str, body: &str) -> String {
    format!("PUT /v1/kv/k HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

#[test]
fn pipelined_requests_are_answered_in_order_however_they_are_split() {
    let (_server, api) = node(&[]);
    let exchanges: [(&str, _, _); 7] = [
        (&put("Content-Length: 5", "plain"), 200, "true"),
        (GET, 200, "plain"),
        ("POST /v1/kv/k HTTP/1.1\r\n\r\n", 405, "POST"),
        ("GET /v1/session/list?index=1&wait=1ms HTTP/1.1\r\n\r\n", 200, "[]"),
        (&put(CHUNKED, "2;x=y\r\nch\r\n4\r\nunks\r\n0\r\nTrailer: x\r\n\r\n"), 200, "true"),
        ("PUT /v1/txn HTTP/1.1\r\nContent-Length: 1\r\n\r\n[", 400, ""),
        (GET, 200, "chunks"),
    ];
    let input = exchanges.map(|it| it.0).concat();
    for length in [input.len(), 1] {
        let mut client = api.open("").unwrap();
        client.0.get_ref().set_nodelay(true).unwrap();
        for start in (0..input.len()).step_by(length) {
            client.send(&input[start..][..length]);
            // This round trip lets the server read the part.
            api.get("status/leader");
        }
        client.0.get_ref().shutdown(Shutdown::Write).unwrap();
        exchanges.iter().for_each(|(_, status, part)| client.assert_next(*status, part));
        client.assert_closed();
    }
}

#[test]
fn a_body_is_requested_with_100_continue_and_applied_only_when_complete() {
    const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
    let (_server, api) = node(&[]);
    let [mut slow, truncated] = [(); 2].map(|()| {
        let mut client = api.open(&put("Expect: 100-continue\r\nContent-Length: 4", "")).unwrap();
        let mut interim = [0; CONTINUE.len()];
        client.0.read_exact(&mut interim).unwrap();
        assert_eq!(interim, CONTINUE);
        client.send("sl");
        client
    });
    truncated.0.get_ref().shutdown(Shutdown::Write).unwrap();
    truncated.assert_closed();
    assert_eq!(api.get("kv/k").status, 404);
    slow.send(&format!("ow{GET}"));
    slow.assert_next(200, "true");
    slow.assert_next(200, "slow");
}

#[test]
fn bad_input_gets_an_error_closes_the_connection_and_changes_nothing() {
    let (_server, api) = node(&["--value-bytes-max=1000"]);
    let long = "x".repeat(20_000);
    for (input, status, part) in [
        ("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n".into(), 400, "--consul-listen"),
        ("SET k v\r\n".into(), 400, "--consul-listen"),
        ("\0\u{1}\u{ff}".into(), 400, "malformed"),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".into(), 400, "malformed"),
        (put(CHUNKED, "1\r\nv\r\nnonsense\r\n"), 400, "malformed"),
        (put(&format!("{CHUNKED}\r\nContent-Length: 5"), "0\r\n\r\n"), 400, "malformed"),
        (put(&format!("Cookie: {long}"), ""), 413, "16 KiB"),
        (format!("GET /v1/kv/k?{} HTTP/1.0\r\n\r\n", "a&".repeat(257)), 413, "256 parameters"),
        (put("Content-Length: 1001\r\nExpect: 100-continue", ""), 413, "--value-bytes-max"),
        (put("Content-Length: 9999999999", &long.repeat(50)), 413, "--value-bytes-max"),
        (put(CHUNKED, &format!("ffffffff\r\n{long}")), 413, "--value-bytes-max"),
        (put("Origin: null\r\nContent-Length: 1", ""), 403, "web pages"),
        (put("Sec-Fetch-Site: same-origin\r\nConnection: close", ""), 403, "web pages"),
    ] {
        let mut client = api.open(&input).unwrap();
        client.assert_next(status, part);
        client.assert_closed();
    }
    // The body of a refused request is not a request.
    let inner = put("Content-Length: 0", "");
    let outer = put(&format!("Origin: null\r\nContent-Length: {}", inner.len()), &inner);
    let mut client = api.open(&(outer + GET)).unwrap();
    client.assert_next(403, "web pages");
    client.assert_next(404, "");
}

#[test]
fn a_client_is_paused_until_it_reads_its_responses() {
    let (server, api) = node(&[]);
    api.put("kv/k", "v".repeat(1 << 20));
    let before = resident_bytes_max(server.pid());
    let mut client = api.open(&GET.replace("raw", "raw&stale").repeat(300)).unwrap();
    for _ in 0..30 {
        client.assert_next(200, "v");
        assert_eq!(api.get("kv/other").status, 404);
    }
    assert!(resident_bytes_max(server.pid()) < before + (100 << 20));
}

#[test]
fn incomplete_bodies_count_against_the_memory_quota() {
    let (_server, api) = node(&["--memory-per-address-max=1mb"]);
    let mut client = api.open(&put("Content-Length: 4000000", &"v".repeat(3_000_000))).unwrap();
    client.assert_next(429, "memory limit");
}

#[test]
fn tls_serves_a_client_that_offers_http_2_as_the_user_of_its_certificate() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let start = |mode| node(&flags.iter().map(String::as_str).chain([mode]).collect::<Vec<_>>());
    let (_server, api) = start("--tls=required");
    api.open(GET).unwrap().assert_next(400, "requires TLS");

    let (server, api) = start("--tls=optional");
    let mut admin = Resp::connect(server.address());
    for rules in ["ada on ~ada +@all", "bob on nopass ~bob +@all", "default -@all"] {
        assert_eq!(ask(&mut admin, &format!("ACL SETUSER {rules}")), "+OK");
    }
    // The three requests share a connection.
    let statuses = |identity: &[&str]| {
        let mut curl = Command::new("curl");
        curl.current_dir(certificates.path("")).args(["--cacert", "ca.crt"]).args(identity);
        curl.args(["--noproxy", "*", "--http2", "-s", "-o", "body", "-w", "%{http_code},"]);
        output_of(curl.arg(format!("https://{}/v1/kv/{{bob,bob?token=bob:x,ada}}", api.address)))
    };
    assert_eq!(statuses(&[]), "403,404,403,");
    assert_eq!(statuses(&["--cert", "ada.crt", "--key", "ada.key"]), "403,404,404,");
}

#[test]
fn a_leader_without_a_majority_returns_500_except_for_stale_reads() {
    let (mut cluster, members) = monitored::<3>(&[]);
    let member = &members[cluster.leader() - 1];
    let api = &member.api;
    api.put("kv/k", "v");
    let [mut query, _stale] = member.block(["kv/k?", "kv/k?stale"]);
    cluster.followers().into_iter().for_each(|id| cluster.kill(id));
    let requests = || ["GET", "PUT"].map(|method| api.begin(method, "kv/k", "").unwrap());
    requests().iter_mut().for_each(|it| it.assert_next(500, ""));
    query.assert_next(500, "No cluster leader");
    requests().iter_mut().for_each(|it| it.assert_next(500, "No cluster leader"));

    let stale = api.get("kv/k?raw&stale");
    assert!(stale.body == "v" && stale.head.contains("KnownLeader: false"), "{stale:?}");
    assert_eq!(api.get("status/leader").json(), "");
    member.await_metric("blocking_queries", 1);
}

#[test]
fn a_planned_shutdown_answers_the_blocking_queries() {
    let (mut cluster, members) = monitored::<3>(&[]);
    let leader = cluster.leader();
    let member = &members[leader - 1];
    member.api.put("kv/k", "v");
    let mut idle = member.api.open(GET).unwrap();
    let index = idle.answer().unwrap().index;
    let [mut query] = member.block(["kv/k?raw"]);
    assert_eq!(cluster.terminate(leader).code, Some(0));
    let answer = query.answer().unwrap();
    assert_eq!((answer.status, answer.index), (200, index), "{answer:?}");
    idle.assert_closed();
}

#[test]
fn metrics_count_requests_by_route_and_the_records_by_kind() {
    let (_cluster, [member]) = monitored(&[]);
    member.api.put("agent/service/register", json!({ "Name": "web", "Check": { "TTL": "1h" } }));
    member.api.session("");
    member.api.get("kv/k");
    member.api.call("UNKNOWN", "unknown", "");
    for name in [
        r#"requests_total{method="GET",route="kv",code="404"}"#,
        r#"requests_total{method="",route="",code="501"}"#,
        r#"checks{status="critical"}"#,
        "instances",
        "sessions",
    ] {
        member.await_metric(name, 1);
    }
}
