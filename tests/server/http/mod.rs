//! The monitoring endpoints of one server: health checks, metrics and the web page.

mod hostile;
mod metrics;

use crate::support::cluster::Place;
use crate::support::http::{get, try_get};
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::strace::{self, DISK_SYNCS, Strace};
use crate::support::{http, until};

/// Starts a server. Returns it and the address of its monitoring endpoint.
fn start(arguments: &[&str]) -> (Server, String) {
    let http = Place::free().client;
    let server = Server::start(&[arguments, &["--http-listen", &http]].concat());
    (server, http)
}

#[test]
fn a_server_is_live_and_ready() {
    let (_server, http) = start(&[]);
    for path in ["/livez", "/readyz"] {
        let answer = get(&http, path);
        assert_eq!((answer.status, answer.body.as_str()), (200, "ok\n"), "{path}");
    }
    let verbose = get(&http, "/readyz?verbose").body;
    for line in ["[+] leader: node 1 is the leader", "[+] read: served", "readyz passed"] {
        assert!(verbose.contains(line), "{line}: {verbose}");
    }
    assert_eq!(get(&http, "/nothing").status, 404);
}

#[test]
fn a_restarted_server_is_ready_once_its_indexes_are_built() {
    let (mut server, http) = start(&[]);
    let client = &mut Resp::connect(server.address());
    let load = "for key = 1, 300 do redis.call('HSET', key, 't', string.rep('word ', 500)) end";
    client.ask(&["EVAL", load, "0"]);
    assert_eq!(ask(client, "FT.CREATE i SCHEMA t TEXT"), "+OK");
    server.kill();
    server.start_again();
    until("the server is ready", || (get(&http, "/readyz").status == 200).then_some(()));
    let client = &mut Resp::connect(server.address());
    let info = ask(client, "INFO search");
    assert!(info.contains("documents=300,"), "{info}");

    assert_eq!(ask(client, "FT.ALTER i SCHEMA ADD a TAG"), "+OK");
    assert!(!get(&http, "/readyz?verbose").body.contains("indexes"));
}

#[test]
fn the_endpoint_is_off_by_default() {
    let mut server = Server::start(&[]);
    let log = server.terminate().stderr;
    assert!(!log.contains("http://"), "{log}");
}

/// A hung disk blocks no read, so the node stays live and ready.
#[test]
fn a_hung_disk_is_reported_and_fails_no_check() {
    if !strace::is_allowed() {
        return;
    }
    let (server, http) = start(&[]);
    let delay = Strace::inject(server.pid(), DISK_SYNCS, "delay_enter=60000000");
    let mut text = server.text();
    text.send("SET key value");
    let pending = "kvorum_log_write_pending_seconds";
    until("the write is seen to hang", || http::metric(&http, pending).filter(|busy| *busy > 1.0));
    assert_eq!([get(&http, "/livez").status, get(&http, "/readyz").status], [200, 200]);
    until("the page has a warning", || {
        get(&http, "/status.json").body.contains("The disk of the log has stalled").then_some(())
    });
    delay.detach();
    assert_eq!(text.reply(), "OK");
}

/// The endpoint has no authentication.
#[test]
fn no_path_exposes_keys_values_or_clients() {
    let (server, http) = start(&["--resp-listen", &Place::free().client]);
    let mut text = server.text();
    assert_eq!(text.ask("SET classifiedkey classifiedvalue"), "OK");
    assert_eq!(text.ask("GET classifiedkey"), "VALUE classifiedvalue");
    assert!(text.ask("GET classifiedkey classified").starts_with("ERROR"));
    let own = text.raw().local_port();
    for path in
        ["/", "/metrics", "/status.json", "/history.json", "/readyz?verbose", "/classifiedkey"]
    {
        let answer = get(&http, path);
        let printed = format!("{}{}", answer.head, answer.body);
        assert!(!printed.contains("classified"), "{path}: {printed}");
        assert!(!printed.contains(&format!(":{own}")), "{path}: {printed}");
        assert!(answer.head.contains("Cache-Control: no-store"), "{path}: {}", answer.head);
    }
}

#[test]
fn the_page_loads_no_external_resources() {
    let (_server, http) = start(&[]);
    let page = get(&http, "/");
    let policy = page.head.lines().find(|line| line.starts_with("Content-Security-Policy: "));
    let policy = policy.expect("it has one");
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert!(policy.contains("script-src 'self';"), "{policy}");
    assert!(!page.body.contains("://"), "{}", page.body);
    assert_eq!(get(&http, "/status.js").status, 200);
    assert_eq!([get(&http, "/main.js").status, get(&http, "/api/session").status], [404, 404]);
}

/// An orchestrator probes before the event loop runs, and must not restart the node then.
#[test]
fn a_node_that_waits_to_join_is_live_but_not_ready() {
    let http = Place::free().client;
    let unreachable = Place::free().client;
    let data = tempfile::tempdir().expect("a temporary directory can be made");
    let arguments = ["--id", "2", "--join", &unreachable, "--http-listen", &http];
    let look = || {
        let live = try_get(&http, "/livez")?;
        let ready = get(&http, "/readyz");
        let metrics = get(&http, "/metrics").body;
        assert!(metrics.contains("\nprocess_resident_memory_bytes "), "{metrics}");
        Some((live.status, ready.status, ready.body))
    };
    let mut seen = None;
    Server::start_without_listen_and_kill(data.path(), &arguments, || {
        seen = look();
        seen.is_some()
    });
    let (live, ready, why) = seen.expect("it was killed after that");
    assert_eq!((live, ready), (200, 503));
    assert!(why.contains("starting"), "{why}");
}
