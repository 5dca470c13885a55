//! Tokens and permissions.

use kvorum_core::state::consul::{Check, Probe, Registration, Session};
use kvorum_protocol::binary::{PREFACE, RequestHead, encode_request};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::CONSUL;
use kvorum_protocol::{Command, Op, Request};
use prost::Message;
use serde_json::json;

use crate::harness::{Api, cluster, monitored, node};
use crate::support::resp::{Resp, ask};

#[track_caller]
fn set_user(admin: &mut Resp, rules: &str) {
    assert_eq!(ask(admin, &format!("ACL SETUSER {rules}")), "+OK");
}

/// Creates a user that accepts any password, which saves the hashing, and returns its client.
fn add_user(admin: &mut Resp, api: &Api, name: &str, rules: &str) -> Api {
    set_user(admin, &format!("{name} on nopass {rules}"));
    api.with(&format!("X-Consul-Token: {name}:any"))
}

#[test]
fn a_rejected_token_is_checked_once_if_no_authentication_is_required() {
    let (server, api) = node(&[]);
    let mut admin = Resp::connect(server.address());
    set_user(&mut admin, "app off");
    let mut client = api.open(&"GET /v1/kv/k?token=app:wrong HTTP/1.1\r\n\r\n".repeat(2)).unwrap();
    (0..2).for_each(|_| client.assert_next(404, ""));
    let denials = ask(&mut admin, "ACL LOG");
    assert!(denials.contains("count :1 "), "{denials}");
}

#[test]
fn key_patterns_limit_reads_listings_and_writes() {
    let (server, api) = node(&["--consul-database=0"]);
    let mut admin = Resp::connect(server.address());
    ask(&mut admin, "MSET app/a 1 app/b 1 apple 1 private/a 1 shared/a 1");
    let app = add_user(&mut admin, &api, "app", "~app/* %R~shared/* +@read +@write");
    assert_eq!(app.get("kv/?keys").json(), json!(["app/a", "app/b", "shared/a"]));
    assert_eq!(app.get("kv/?keys&separator=/").json(), json!(["app/", "shared/"]));
    assert_eq!(app.get("kv/app?recurse").json(), api.get("kv/app/?recurse").json());
    for (method, key) in [
        ("GET", "apple"),
        ("GET", "private/?recurse"),
        ("PUT", "shared/a"),
        ("DELETE", "app?recurse"),
        ("DELETE", "shared/?recurse"),
        ("DELETE", "?recurse"),
    ] {
        assert_eq!(app.call(method, &format!("kv/{key}"), "").status, 403, "{method} {key}");
    }
    for (verb, key, status) in [
        ("get-tree", "shared/", 200),
        ("get-tree", "app", 403),
        ("get", "apple", 403),
        ("check-not-exists", "apple", 403),
        ("delete-tree", "app", 403),
    ] {
        // A transaction that only reads takes another path.
        for first in ["get", "set"] {
            let operations = [(first, "app/a"), (verb, key)]
                .map(|(verb, key)| json!({ "KV": { "Verb": verb, "Key": key } }));
            assert_eq!(app.call("PUT", "txn", json!(operations)).status, status, "{operations:?}");
        }
    }
    assert_eq!(app.call("DELETE", "kv/app/?recurse", "").json(), true);
    assert_eq!(api.get("kv/?keys").json(), json!(["apple", "private/a", "shared/a"]));
}

#[test]
fn a_transaction_that_writes_needs_the_permissions_for_its_reads() {
    let (server, api) = node(&[]);
    api.put("kv/secret", "v");
    let mut admin = Resp::connect(server.address());
    for (rules, statuses) in
        [("~* +@write", [403; 3]), ("+get", [200, 200, 403]), ("+list", [200; 3])]
    {
        let app = add_user(&mut admin, &api, "app", rules);
        let status = |verb| {
            let operations = [("set", "k"), (verb, "secret")]
                .map(|(verb, key)| json!({ "KV": { "Verb": verb, "Key": key } }));
            app.call("PUT", "txn", json!(operations)).status
        };
        assert_eq!(["get", "get-or-empty", "get-tree"].map(status), statuses, "{rules}");
    }
}

#[test]
fn the_catalog_has_its_own_permission_and_its_keys_protect_a_session() {
    let (server, api) = node(&[]);
    let mut admin = Resp::connect(server.address());
    let [reader, app, agent] =
        [("reader", "~* +@read"), ("app", "~app +@write"), ("agent", "+catalog")]
            .map(|(name, rules)| add_user(&mut admin, &api, name, rules));
    for (method, path, statuses) in [
        ("PUT", "agent/service/register", [403, 403, 200]),
        ("GET", "health/service/web", [200, 403, 200]),
        ("PUT", "agent/service/deregister/web", [403, 403, 200]),
        ("PUT", "session/create", [403, 200, 403]),
        ("GET", "session/list", [200, 403, 200]),
    ] {
        let status = |user: &Api| user.call(method, path, json!({ "Name": "web" })).status;
        assert_eq!([&reader, &app, &agent].map(status), statuses, "{path}");
    }
    let peer = add_user(&mut admin, &api, "peer", "~app +@write");
    for (owner, key, status) in [(&peer, "foreign", 403), (&peer, "app", 200), (&api, "app", 403)] {
        let session = owner.session(json!({ "LockDelay": "0s" }));
        api.put(&format!("kv/{key}?acquire={session}"), "");
        assert_eq!(app.call("PUT", &format!("session/destroy/{session}"), "").status, status);
        assert_eq!(api.get(&format!("kv/{key}")).body.contains(&session), status == 403);
    }
}

#[test]
fn a_revocation_ends_the_blocking_queries_of_its_user() {
    let (cluster, [member]) = monitored(&[]);
    let mut admin = Resp::connect(cluster.address(1));
    set_user(&mut admin, "other on nopass ~* +@all");
    set_user(&mut admin, "default resetkeys");
    for change in ["SETUSER app resetkeys", "SETUSER app resetpass", "DELUSER app"] {
        set_user(&mut admin, "app on nopass ~* +@all");
        let [mut revoked, mut other] =
            member.block(["kv/?recurse&token=app:any", "kv/k?raw&token=other:any"]);
        ask(&mut admin, &format!("ACL {change}"));
        revoked.assert_next(403, "");
        member.api.put("kv/k?token=other:any", change);
        other.assert_next(200, change);
    }
}

#[test]
fn a_follower_applies_the_user_changes_that_precede_a_request() {
    let (cluster, apis) = cluster(&[]);
    let (mut admin, follower) =
        (Resp::connect(cluster.address(cluster.leader())), cluster.followers()[0]);
    set_user(&mut admin, "default resetkeys");
    for round in 0..10 {
        let (name, method) = (format!("app{round}"), ["GET", "PUT"][round % 2]);
        let user = add_user(&mut admin, &apis[follower - 1], &name, "~* +@all");
        assert_ne!(user.call(method, "kv/k", "").status, 403);
        set_user(&mut admin, &format!("{name} resetkeys"));
        assert_eq!(user.call(method, "kv/k", "").status, 403);
    }
}

#[test]
fn the_client_port_creates_neither_probes_nor_sessions() {
    let (server, api) = node(&[]);
    let check = Check { id: "probe".into(), probe: Some(Probe::default()), ..Check::default() };
    let registration =
        Registration { caller: "127.0.0.1".into(), checks: vec![check], ..Registration::default() };
    let session = Session { id: "session".into(), ..Session::default() };
    let [registration, session] = [registration.encode_to_vec(), session.encode_to_vec()]
        .map(|it| String::from_utf8(it).unwrap());
    let mut redis = Resp::connect(server.address());
    assert!(ask(&mut redis, &format!("SELECT {CONSUL}")).starts_with('-'));
    let commands: [&[&str]; 3] = [
        &["CATALOG", "REGISTER", &registration],
        &["CONSUL", "CREATE", &session, "127.0.0.1"],
        &["CONSUL", "DESTROY", "session", "default"],
    ];
    for words in commands {
        assert!(redis.ask(words)[0].contains("--consul-listen"), "{words:?}");
        let script = [&["EVAL", "return redis.call(unpack(ARGV))", "0"], words].concat();
        assert!(redis.ask(&script)[0].contains("not allowed from script"), "{words:?}");

        let call = Call::encode_consul(&words.iter().map(|it| it.as_bytes()).collect::<Vec<_>>());
        let request = Request::Write(Command::new(Op::Call(Call::trusted(&call))));
        let (mut binary, mut input) = (server.raw(), PREFACE.to_vec());
        encode_request(&mut input, &RequestHead::default(), &request);
        binary.send(&input);
        binary.finish();
        let reply = binary.rest().escape_ascii().to_string();
        assert!(reply.contains("database"), "{reply}");
    }
    assert_eq!(["session/list", "health/state/any"].map(|it| api.get(it).body), ["[]"; 2]);
}

#[test]
fn no_change_of_the_catalog_ends_the_lock_of_another_user() {
    let (server, api) = node(&[]);
    let mut admin = Resp::connect(server.address());
    let [app, vault] =
        ["app", "vault"].map(|it| add_user(&mut admin, &api, it, &format!("~{it}* +@all -@admin")));
    vault.put(
        "agent/service/register",
        json!({ "Name": "vault", "Check": { "TTL": "1h", "Status": "passing" } }),
    );
    let checks = json!({ "Checks": ["serfHealth", "service:vault"] });
    let (session, node) = (vault.session(&checks), "ip-127-0-0-1");
    assert_eq!(app.put(&format!("kv/app1?acquire={session}"), ""), true);
    assert_eq!(app.call("PUT", &format!("session/destroy/{session}"), "").status, 403);
    assert_eq!(vault.put(&format!("kv/vault?acquire={session}"), ""), true);
    for (path, body) in [
        ("catalog/deregister", json!({ "Node": node })),
        ("catalog/deregister", json!({ "Node": node, "CheckID": "serfHealth" })),
        (
            "catalog/register",
            json!({ "Node": node, "SkipNodeUpdate": true, "Check": { "CheckID": "serfHealth" } }),
        ),
        ("agent/check/fail/service:vault", json!(null)),
        ("agent/check/register", json!({ "Name": "c", "ServiceID": "vault", "TTL": "1s" })),
        ("agent/service/register?replace-existing-checks", json!({ "Name": "vault" })),
        ("agent/service/deregister/vault", json!(null)),
        (&format!("session/renew/{session}"), json!(null)),
    ] {
        assert_eq!(app.call("PUT", path, &body).status, 403, "{path} {body}");
    }
    // Neither a key on its session nor a session on its check obstructs the owner.
    assert_eq!(app.put(&format!("kv/app2?acquire={}", app.session(&checks)), ""), true);
    assert_eq!(vault.put(&format!("session/destroy/{session}"), ""), true);
    vault.put("agent/service/deregister/vault", "");
}

mod slow {
    use super::*;

    #[test]
    fn a_token_authenticates_one_request_and_appears_in_no_log() {
        let directory = tempfile::tempdir().unwrap();
        let audit = directory.path().join("audit");
        let (mut server, api) = node(&[
            "--log-level=debug",
            "--audit-reads",
            "--audit-log-file",
            audit.to_str().unwrap(),
        ]);
        assert_eq!(api.put("kv/other?token=s3cret:unused", ""), true);
        let mut admin = Resp::connect(server.address());
        set_user(&mut admin, "admin on nopass +@all");
        assert_eq!(ask(&mut admin, "AUTH admin any"), "+OK");
        set_user(&mut admin, "app on >s3cret:app ~app +@all");
        set_user(&mut admin, "default >s3cret:default");

        let mut client = api.open("").unwrap();
        for (target, header, status, part) in [
            ("app", "X-Consul-Token: app:s3cret:app", 200, "true"),
            ("app", "Accept: */*", 403, "USER:PASSWORD"),
            ("other", "X-Consul-Token: s3cret:default", 200, "true"),
            ("other", "Authorization: Bearer app:s3cret:app", 403, "this use of \"other\""),
            ("app", "Authorization: Bearer app:s3cret:app", 200, "true"),
            ("app?token=app%3As3cret:app", "Accept: */*", 200, "true"),
            ("app?token=app:s3cret", "Accept: */*", 403, "ACL not found"),
            ("app", "X-Consul-Token: s3cret:wrong", 403, "ACL not found"),
        ] {
            client.send(&format!("PUT /v1/kv/{target} HTTP/1.1\r\n{header}\r\n\r\n"));
            client.assert_next(status, part);
        }
        assert_eq!(api.put("kv/app?token=app:s3cret:app", "v".repeat(100_000)), true);
        assert_eq!(
            ["status/leader", "acl/tokens", "agent/self"].map(|it| api.get(it).status),
            [200, 401, 403]
        );

        api.call(
            "PUT",
            "txn?token=app:s3cret:app",
            json!([{ "KV": { "Verb": "get", "Key": "private" } }]),
        );
        let denials = ask(&mut admin, "ACL LOG");
        let (log, audit) = (server.terminate().stderr, std::fs::read_to_string(audit).unwrap());
        for words in [
            ["app", "token", "DENIED"],
            ["app", "other", "DENIED"],
            ["txn", "private", "DENIED"],
            ["default", "other", "consul"],
        ] {
            assert!(audit.lines().any(|line| words.iter().all(|it| line.contains(it))), "{audit}");
        }
        for text in [denials, log, audit] {
            assert!(text.contains("app") && !text.contains("s3cret"), "{text}");
        }
    }
}
