//! The operator's view of Memcached clients, and the settings that cannot serve them.

use serde_json::{Value, json};

use crate::harness::{ask, node};
use crate::support::client::Raw;
use crate::support::cluster::Cluster;
use crate::support::http::{metric, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::resp::{self, Resp};
use crate::support::server::{Server, kvorum};
use crate::support::store::{Group, Store};

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part} in {text}");
}

#[test]
fn every_observer_reports_the_clients() {
    let (http, directory) = (free_address(), tempfile::tempdir().unwrap());
    let audit = directory.path().join("audit");
    let flags = ["--http-listen", &http, "--audit-log-file", audit.to_str().unwrap()];
    let (mut server, address) = node(&[&flags[..], &["--audit-reads"]].concat());
    let [mut admin, mut monitor] = [(); 2].map(|()| Resp::connect(server.address()));
    let mut admin = |line: &str| resp::ask(&mut admin, line);
    admin("CONFIG SET slowlog-log-slower-than 0");
    resp::ask(&mut monitor, "MONITOR");
    let mut client = Raw::connect(&address);
    let peer = format!("127.0.0.1:{}", client.local_port());
    let requests = [
        ("set a 0 0 6|secret", "mcset"),
        ("get a b c", "mcget"),
        ("mg a v", "mcget"),
        ("cas a 0 0 1 999|x", "mcset"),
    ];
    for (request, command) in requests {
        ask(&mut client, request);
        assert_has(&monitor.next().to_lowercase(), &format!(r#"[15 {peer}] "{command}" "a""#));
    }
    assert_eq!(admin("SLOWLOG GET").matches(&peer).count(), requests.len());
    assert_eq!(metric(&http, "kvorum_memcached_connections"), Some(1.0));
    for (command, result, count) in
        [("set", "hit", 1.0), ("get", "hit", 2.0), ("get", "miss", 2.0), ("cas", "conflict", 1.0)]
    {
        let name =
            format!("kvorum_memcached_operations_total{{command={command:?},result={result:?}}}");
        assert_eq!(metric(&http, &name), Some(count), "{name}");
    }
    assert_has(&admin("INFO commandstats"), "cmdstat_mcget:calls=2,");
    let list = admin("CLIENT LIST");
    let line = list.lines().find(|line| line.contains(&peer)).expect(&list);
    assert_has(line, &format!("laddr={address}"));
    assert!(line.contains(" db=15 ") && line.contains(" lib-name=memcached "), "{line}");
    assert_has(&admin("INFO server"), "memcached_database:15");
    assert_eq!(admin(&format!("CLIENT KILL LADDR {address}")), ":1");
    assert_eq!(client.line(), None);
    server.terminate();
    let audit = std::fs::read_to_string(audit).unwrap();
    for command in ["mcset", "mcget"] {
        let entry = format!(r#""{peer}","protocol":"memcached","command":"{command}","keys":["a""#);
        assert_eq!(audit.matches(&entry).count(), 2, "{audit}");
    }
    assert!(!audit.contains("secret"), "{audit}");
}

#[test]
fn the_console_shows_and_keeps_flags() {
    let console = free_address();
    let (server, address) = node(&["--console-listen", &console]);
    let (mut admin, mut client) = (Resp::connect(server.address()), Raw::connect(&address));
    let post = |session: &Value, name: &str, body: Value| -> Value {
        let head = format!(
            "POST /api/{name} HTTP/1.1\r\nHost: {console}\r\nContent-Type: application/json\r\n\
             Authorization: Bearer {}\r\n",
            session["token"].as_str().unwrap_or("none")
        );
        serde_json::from_str(&try_send(&console, &head, &body.to_string()).unwrap().body).unwrap()
    };
    // In base64, `a` is `YQ==`.
    let view = |session| post(session, "key", json!({ "database": 15, "key": "YQ==" }));
    let edit = |session, change: Value| {
        let stamp = view(session)["stamp"].take();
        let edit = json!({ "database": 15, "key": "YQ==", "stamp": stamp, "change": change });
        post(session, "edit", edit).to_string()
    };
    let set = |range: Value| json!({ "action": "set_string", "value": "YQ==", "range": range });
    ask(&mut client, "set a 4294967295 1000 3|old");
    resp::ask(&mut admin, "ACL SETUSER narrow on >pw ~* +@all -mcget");
    let narrow = post(&Value::Null, "login", json!({ "user": "narrow", "password": "pw" }));
    assert_has(&edit(&narrow, set(Value::Null)), "would clear the Memcached flags");

    let session = post(&Value::Null, "login", json!({}));
    resp::ask(&mut admin, "SELECT 15");
    let expiry = resp::ask(&mut admin, "PEXPIRETIME a");
    for (range, value) in [(json!([0, 1]), "VA 3|ald"), (Value::Null, "VA 1|a")] {
        assert_eq!(edit(&session, set(range)), "{}");
        assert_eq!(ask(&mut client, "mg a v"), value);
        assert_eq!(resp::ask(&mut admin, "PEXPIRETIME a"), expiry);
    }
    assert_eq!(edit(&session, json!({ "action": "expire" })), "{}");
    assert_eq!(ask(&mut client, "mg a f t"), "HD f4294967295 t-1");
    assert_eq!(view(&session)["flags"], u32::MAX.to_string());
}

#[test]
fn a_machine_has_the_port_only_with_one_group() {
    let (address, directory) = (free_address(), tempfile::tempdir().unwrap());
    let data = directory.path().join("data");
    let exit = Server::try_start(&data, &["--groups=2", "--memcached-listen", &address]).err();
    assert_has(exit.unwrap().error_line(), "not possible with --groups 2, because Memcached");
    assert!(!data.exists());
    let _machines = Machines::start(1, &format!("--groups 1 --memcached-listen {address}"));
    assert_eq!(ask(&mut Raw::connect(&address), "ms a 1|x|mg a v"), "HD|VA 1|x");
}

#[test]
fn a_split_is_refused_and_a_forced_one_is_logged() {
    let address = free_address();
    let mut store = Store::start_with(&[1], &["--memcached-listen", &address]);
    let second = store.push(Group::launch(1, &[]));
    store.group(second).leader();
    store.join(second);
    assert_eq!(ask(&mut Raw::connect(&address), "mg a v"), "EN");
    let refusal = store.try_shard(&["move", "0", "--to", "2", "--yes"]).stderr;
    for part in ["addr=127.0.0.1 name= kind=memcached", "give the Memcached clients a cluster"] {
        assert_has(&String::from_utf8_lossy(&refusal), part);
    }
    store.move_slots("0", second);
    let (root, error) = (store.group_mut(1), "--memcached-listen refuses all operations");
    assert_has(&root.terminate(1).stderr, error);
    root.start_node(1);
    root.leader();
    assert_has(&ask(&mut Raw::connect(&address), "get a"), "independent clusters");
    assert_has(&root.terminate(1).stderr, error);
}

#[test]
fn different_databases_cause_a_warning() {
    let mut cluster = Cluster::prepare(2, 0, &[]);
    cluster.start_node_with(1, &["--memcached-listen", &free_address(), "--memcached-database=0"]);
    let mut command = kvorum();
    command.args(["serve", "--id=2", "--memcached-listen", &free_address(), "--data"]);
    let member = |id| format!("--member={id}={}/{}", cluster.address(id), cluster.peer_address(id));
    let mut second = Process::start(command.arg(cluster.data(2)).args([1, 2].map(member)));
    second.stderr.wait_for("node 1 has --memcached-database 0 and this node has 15");
}
