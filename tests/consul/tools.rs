//! Consul's data in exports, backups, the log and sharded stores, and the settings of its ports.

use std::process::Output;

use serde_json::json;

use crate::harness::{Api, node};
use crate::support::client::Raw;
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::resp::{self, Resp};
use crate::support::server::{Server, kvorum};
use crate::support::store::{Group, Store};

/// Checks the exit code and parts of the output, and returns all of it.
#[track_caller]
pub fn check(output: Output, code: i32, parts: &[&str]) -> String {
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    let is_complete = parts.iter().all(|part| text.contains(part));
    assert!(
        output.status.code() == Some(code) && is_complete,
        "{}, {parts:?}: {text}",
        output.status
    );
    text
}

#[track_caller]
pub fn run(server: &Server, line: &str, code: i32, parts: &[&str]) -> String {
    check(kvorum().env("KVORUM_SERVERS", server.address()).args(line.split(' ')).run(), code, parts)
}

/// Runs commands that are separated by `|`, and must succeed.
#[track_caller]
pub fn redis(server: &Server, commands: &str) {
    let mut client = Resp::connect(server.address());
    for command in commands.split('|') {
        let reply = resp::ask(&mut client, command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

fn register(api: &Api) {
    let check = json!({ "TTL": "1h", "Notes": "secret" });
    api.put("agent/service/register", json!({ "Name": "web", "Check": check }));
}

#[test]
fn memcached_clients_see_half_of_the_flags_and_keep_all() {
    let address = free_address();
    let (_server, api) =
        node(&["--memcached-listen", &address, "--memcached-database", "0", "--consul-database=0"]);
    let (mut client, flags) = (Raw::connect(&address), 1_u64 << 63 | 7);
    api.put(&format!("kv/k?flags={flags}"), "1");
    for (request, reply) in [
        ("touch k 900", "TOUCHED"),
        ("append k 0 0 1\r\n0", "STORED"),
        ("incr k 1", "11"),
        ("mg k f T800", "HD f7"),
    ] {
        client.send(format!("{request}\r\n").as_bytes());
        assert_eq!(client.line().unwrap().trim_end(), reply);
        assert_eq!(api.get("kv/k").json()[0]["Flags"], flags, "{request}");
    }
}

#[test]
fn a_deleted_tree_is_found_in_the_log_and_recovered() {
    let (api, temp) = (Api::at(&free_address()), tempfile::tempdir().unwrap());
    let (server, data) =
        (Server::start_in(temp.path(), &["--consul-listen", &api.address]), temp.path().display());
    register(&api);
    api.session(json!({ "TTL": "1h" }));
    api.put("kv/app/k?flags=4294967296", "v");
    api.call("DELETE", "kv/?recurse", "").json();
    api.put("agent/service/deregister/web", "");
    let dump =
        run(&server, &format!("wal dump {data}"), 0, &["CALL CATALOG REGISTER 127.0.0.1 web"]);
    assert!(!dump.contains("secret"), "{dump}");
    let find = |flags, part| run(&server, &format!("wal find {data} {flags}"), 0, &[part]);
    find("--key web", "database=none keys=RemoveService,127.0.0.1,web");
    find("--command consul|create", "database=none");
    let found = find("--key app/k --command consul|remove", "range_end");
    let version = found.split(' ').find_map(|it| it.strip_prefix("to_version=")).unwrap();
    run(&server, &format!("recover {data} --key app/* --to-version {version}"), 0, &[]);
    assert_eq!(api.get("kv/app/k").json()[0]["Flags"], 1_u64 << 32);
}

#[test]
fn the_write_category_denies_catalog_writes_and_does_not_grant_them() {
    let (server, api) = node(&[]);
    for (rules, status) in
        [("+@all -@write", 403), ("-@all +acl +@write", 403), ("-@write +catalog", 200)]
    {
        redis(&server, &format!("ACL SETUSER default {rules}"));
        for path in ["catalog/register", "catalog/deregister"] {
            let answer = api.call("PUT", path, json!({ "Node": "a", "Address": "a.test" }));
            assert_eq!(answer.status, status, "{rules}: {answer:?}");
        }
    }
}

#[test]
fn invalid_settings_are_refused() {
    let (temp, listen, port) = (tempfile::tempdir().unwrap(), free_address(), free_address());
    for (flags, part) in [
        (&*format!("--consul-listen {listen}"), "already used"),
        (&format!("--consul-listen {port} --dns-listen {port}"), "already used"),
        (&format!("--consul-listen {port} --groups 2"), "Consul clients cannot follow redirects"),
        ("--consul-database 16", "a number from 0 to 15"),
        ("--consul-datacenter a.b", "letters, digits"),
        ("--consul-check-networks 127.0.0.0/33", "--consul-check-networks"),
    ] {
        let mut serve = kvorum();
        serve.args(["serve", "--listen", &listen, "--data"]).arg(temp.path());
        check(serve.args(flags.split(' ')).run(), 2, &[part]);
    }
    let (_server, api) = node(&["--consul-datacenter", "West"]);
    assert_eq!(api.get("catalog/datacenters").json(), json!(["west"]));
}

#[test]
fn settings_that_differ_between_members_cause_a_warning() {
    let mut cluster = Cluster::prepare(2, 0, &[]);
    let (datacenter, networks) =
        ("--consul-datacenter=west", "--consul-check-networks=127.0.0.0/8");
    cluster.start_node_with(1, &["--consul-listen", &free_address(), datacenter, networks]);
    let mut command = kvorum();
    command.args(["serve", "--id=2", "--consul-listen", &free_address(), "--data"]);
    let member = |id| format!("--member={id}={}/{}", cluster.address(id), cluster.peer_address(id));
    let mut second = Process::start(command.arg(cluster.data(2)).args([1, 2].map(member)));
    second.stderr.wait_for("node 1 has --consul-datacenter west and this node has dc1");
    second.stderr.wait_for("--consul-check-networks 127.0.0.0/8 and this node has none");
    let status = kvorum().args(["--servers", cluster.address(1), "status"]).run();
    check(status, 0, &["has --consul-datacenter west and", "has none; use the same value"]);
}

#[test]
fn a_change_of_a_check_is_logged() {
    let (mut server, api) = node(&[]);
    register(&api);
    api.put("agent/check/pass/service:web", "");
    api.put("agent/check/fail/service:web?note=two%0Alines", "");
    api.get("agent/checks");
    let log = server.terminate().stderr;
    assert_eq!(
        log.matches(r#"the check "service:web" on "ip-127-0-0-1" is now"#).count(),
        2,
        "{log}"
    );
    assert!(log.contains(r#"critical, with the output "two\nlines""#), "{log}");
}

#[test]
fn an_export_does_not_warn_about_sessions_that_have_ended() {
    let ((server, api), temp) = (node(&[]), tempfile::tempdir().unwrap());
    let (at, session) = (temp.path().display(), api.session(""));
    api.put(&format!("kv/k?acquire={session}"), "v");
    api.put(&format!("session/destroy/{session}"), "");
    for line in [format!("backup {at}/b"), format!("export --from {at}/b -"), "export -".into()] {
        let output = kvorum().args(["--servers", server.address()]).args(line.split(' ')).run();
        let text = format!("{output:?}");
        assert!(
            output.status.success() && !text.contains("Consul") && !text.contains("consul_records"),
            "{text}"
        );
    }
}

mod slow {
    use super::*;

    #[test]
    fn exports_have_the_flags_and_backups_have_everything() {
        let ((server, api), temp) = (node(&["--consul-database=0"]), tempfile::tempdir().unwrap());
        let (at, session) = (temp.path().display(), api.session(json!({ "TTL": "1h" })));
        api.put(&format!("kv/k?flags={}&acquire={session}", u64::MAX), "v");
        register(&api);
        let state =
            |api: &Api| ["kv/k", "session/list", "health/service/web"].map(|it| api.get(it).json());
        let (before, omits) = (state(&api), "Consul's catalog");
        run(&server, &format!("backup {at}/backup"), 0, &["keys=1 ", "consul_records="]);
        run(&server, &format!("export --include-leased {at}/lines"), 1, &[omits]);
        let export = "export --skip-unsupported";
        run(&server, &format!("{export} --include-leased {at}/lines"), 0, &[omits]);
        redis(&server, "ACL SETUSER nightly on >pw %R~* +export");
        let mut named = kvorum();
        named.env("KVORUM_PASSWORD", "pw").args([
            "--servers",
            server.address(),
            "--user",
            "nightly",
        ]);
        check(named.args(["export", "--skip-unsupported", "-"]).run(), 0, &[omits, r#""key":"k""#]);
        run(&server, &format!("{export} --from {at}/backup -"), 0, &[omits]);
        run(&server, &format!("{export} --format rdb {at}/rdb"), 0, &[omits, "lose their flags"]);
        run(&server, &format!("recover {at}/backup"), 1, &[omits]);
        for (line, part) in [
            (format!("import {at}/lines"), ""),
            (format!("recover --skip-unsupported {at}/backup"), "Consul's catalog"),
        ] {
            redis(&server, "FLUSHALL");
            run(&server, &line, 0, &[part]);
            assert_eq!(api.get("kv/k").json()[0]["Flags"], u64::MAX);
        }
        run(&server, &format!("restore {at}/backup --data {at}/data"), 0, &[]);
        let api = Api::at(&free_address());
        let _copy = Server::start_in(
            &temp.path().join("data"),
            &["--consul-listen", &api.address, "--consul-database=0"],
        );
        assert_eq!(state(&api), before);
    }

    #[test]
    fn only_a_forced_move_divides_the_keys_and_it_leaves_the_catalog() {
        let [api, other] = [(); 2].map(|()| Api::at(&free_address()));
        let mut store = Store::start_with(&[1], &["--consul-listen", &api.address]);
        let used = Group::launch(1, &["--consul-listen", &other.address]);
        used.leader();
        other.put("catalog/register", json!({ "Node": "a", "Address": "a.test" }));
        assert!(used.shard_status(1).holds_data);
        let second = store.push(Group::launch(1, &[]));
        store.group(second).leader();
        store.join(second);
        api.put("kv/k", "v");
        check(store.try_shard(&["balance", "--yes"]), 2, &["--consul-listen"]);
        store.move_slots("0", second);
        for (method, path) in
            [("GET", "kv/k"), ("GET", "kv/?keys"), ("PUT", "kv/k"), ("DELETE", "kv/?recurse")]
        {
            let answer = api.call(method, path, "");
            assert!(answer.body.contains("cannot be divided"), "{method} {path}: {answer:?}");
        }
        let moved = crate::support::store::keys_in("0", "k").next().unwrap();
        let answer = api.call("PUT", &format!("kv/{moved}"), "");
        assert!(answer.body.contains("cannot be divided"), "{answer:?}");
        register(&api);
        assert_eq!(api.get("catalog/services").json(), json!({ "web": [] }));
        store.move_slots("0", 1);
        assert_eq!(api.get("kv/k?raw").body, "v");
        check(store.try_shard(&["move", "0", "--to", "2", "--yes"]), 2, &["--consul-listen"]);
    }
}
