//! Permissions, tokens and certificates.

use std::fs;

use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Client, Options};
use kvorum_tls::{ClientFiles, Identity};

use super::{Node, code, redis, watch};
use crate::harness::{Kvorum, Unary as _, bytes, get, get_from, put, txn};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::{PATIENCE, until};

/// The rule for the password `secret`, as a hash that is quick to check.
const SECRET: &str = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

fn log_in(node: &Node, name: &str, rules: &str) -> Client {
    assert_eq!(node.redis(&format!("ACL SETUSER {name} on {SECRET} {rules}")), "+OK");
    let mut client = node.client();
    client.authenticate(name, "secret").unwrap();
    client
}

#[test]
fn only_etcd_rules_grant_the_keyspace() {
    let directory = tempfile::tempdir().unwrap();
    let audit = directory.path().join("audit");
    let node = Node::start(&["--audit-log-file", audit.to_str().unwrap()]);
    let error = node.client().authenticate("app", "secret").unwrap_err();
    assert_eq!(error.status(), Some((9, "etcdserver: authentication is not enabled")));
    let (admin, app) = (log_in(&node, "admin", "~* &* +@all"), log_in(&node, "app", "etcd~a/*"));
    assert_eq!(code(node.client().authenticate("app", "wrong")), 3);
    let mut monitor = Resp::connect(node.server.address());
    monitor.send(&["MONITOR"]);
    monitor.next();

    put("a/1", "v").send(&app);
    assert_eq!(code(get("a/1").try_send(&admin)), 7);
    assert_eq!(code(RangeRequest { range_end: bytes("a0"), ..get("a/") }.try_send(&app)), 0);
    assert_eq!(code(get_from("a/").try_send(&app)), 7);
    assert_eq!(code(txn([Operation::Txn(txn([Operation::Put(put("b", ""))]))]).try_send(&app)), 7);
    assert_eq!(code(CompactionRequest { revision: 2, physical: false }.try_send(&app)), 7);
    let lease = LeaseGrantRequest { ttl: 600, id: 0 }.send(&app).id;
    let leased = PutRequest { lease, ..put("a/2", "") };
    leased.clone().send(&app);
    PutRequest { lease, ..put("b", "") }.send(&node.client());
    assert_eq!(code(txn([Operation::Put(leased.clone())]).try_send(&app)), 7);
    assert_eq!(code(leased.try_send(&app)), 7);
    assert_eq!(code(LeaseRevokeRequest { id: lease }.try_send(&app)), 7);
    assert_eq!(code(LeaseTimeToLiveRequest { id: lease, keys: true }.try_send(&app)), 7);
    node.redis("GET marker");
    assert!(monitor.next().contains("marker"));
    let denied = r#""protocol":"etcd","command":"Txn","keys":["b"],"outcome":"DENIED""#;
    until("the denial is audited", || {
        fs::read_to_string(&audit).ok().filter(|it| it.contains(denied))
    });

    let (mut stream, _) =
        watch(&app, WatchCreateRequest { key: bytes("a/1"), ..Default::default() });
    node.redis("ACL SETUSER app resetetcd");
    let response = stream.receive().unwrap().unwrap();
    assert!(response.canceled && response.cancel_reason.ends_with("permission denied"));
}

#[test]
fn a_backup_needs_the_keyspace_once_that_is_used() {
    let (node, directory) = (Node::start(&[]), tempfile::tempdir().unwrap());
    let backup = |name: &str| {
        let mut command = kvorum();
        command.arg("backup").arg(directory.path().join(name));
        command.args(["--servers", node.server.address()]).run()
    };
    let writer = log_in(&node, "app", "etcd~*");
    node.redis("ACL SETUSER default resetetcd");
    assert!(backup("unused").status.success());
    put("k", "v").send(&writer);
    assert!(String::from_utf8_lossy(&backup("denied").stderr).contains("etcd%R~*"));
    node.redis("ACL SETUSER default etcd%R~*");
    assert!(backup("granted").status.success());
}

#[test]
fn changing_the_default_user_keeps_its_etcd_access() {
    let node = Node::start(&[]);
    let anonymous = Client::connect(&node.endpoint, &Options::default()).unwrap();
    assert_eq!(node.redis("ACL SETUSER default -flushall"), "+OK");
    assert_eq!(code(put("k", "v").try_send(&anonymous)), 0);
    // A later change does not bring a removed permission back.
    for rule in ["resetetcd", "+flushall"] {
        assert_eq!(node.redis(&format!("ACL SETUSER default {rule}")), "+OK");
        assert_eq!(code(put("k", "v").try_send(&anonymous)), 7, "{rule}");
    }
}

#[test]
fn a_token_is_valid_everywhere_until_the_password_changes() {
    let mut kvorum = Kvorum::start(3);
    let address = kvorum.cluster.address(1).to_owned();
    assert_eq!(redis(&address, &format!("ACL SETUSER app on {SECRET} etcd~*")), "+OK");
    let token = kvorum.client(2).authenticate("app", "secret").unwrap();
    let try_token = |kvorum: &Kvorum, token: &str| {
        let mut client = kvorum.client(3);
        client.set_metadata("token", token).unwrap();
        code(get("k").try_send(&client))
    };
    assert_eq!((try_token(&kvorum, &token), try_token(&kvorum, &format!("{token}A"))), (0, 16));
    (1..=3).for_each(|id| kvorum.cluster.kill(id));
    kvorum.start_all();
    assert_eq!(try_token(&kvorum, &token), 0);
    let change = format!("ACL SETUSER app resetpass #{}", "0".repeat(64));
    assert_eq!(redis(kvorum.cluster.address(3), &change), "+OK");
    assert_eq!(try_token(&kvorum, &token), 16);
}

#[test]
fn a_certificate_selects_the_user() {
    let certificates = Certificates::new();
    let mut flags = certificates.flags("node");
    flags.push("--tls=optional".into());
    let node = Node::start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let mut admin = Resp::connect(node.server.address());
    let mut change = |command: &str| {
        admin.send(&command.split(' ').collect::<Vec<_>>());
        assert!(!admin.next().starts_with('-'), "{command}");
    };
    change(&format!("ACL SETUSER admin on {SECRET} ~* +@all"));
    change("AUTH admin secret");
    change("ACL SETUSER default resetpass");
    let [certificate, key, ca] = ["ada.crt", "ada.key", "ca.crt"].map(|it| certificates.path(it));
    let tls =
        Some(ClientFiles { authority: Some(ca), identity: Some(Identity { certificate, key }) });
    let options = Options { tls, timeout: PATIENCE, ..Options::default() };
    let ada = Client::connect(&node.endpoint, &options).unwrap();
    // The connection is older than its user, and follows each change of it.
    assert_eq!(code(put("ada", "").try_send(&ada)), 7);
    change("ACL SETUSER ada on etcd~ada*");
    let (mut stream, _) =
        watch(&ada, WatchCreateRequest { key: bytes("ada"), ..Default::default() });
    change("ACL DELUSER ada");
    assert_eq!((code(stream.receive()), code(put("ada", "").try_send(&ada))), (14, 7));
    change("ACL SETUSER ada on etcd~ada*");
    assert_eq!((code(put("ada", "").try_send(&ada)), code(put("b", "").try_send(&ada))), (0, 7));
    let path = "/etcdserverpb.Cluster/MemberList";
    let list: MemberListResponse = ada.call(path, &MemberListRequest::default()).unwrap();
    assert_eq!(list.members[0].client_urls, [format!("https://{}", node.endpoint)]);
    let error = get("ada").try_send(&node.client()).unwrap_err();
    assert_eq!(error.status(), Some((3, "etcdserver: user name is empty")));
}

#[test]
fn an_anonymous_client_cannot_reopen_the_keyspace_at_the_client_port() {
    for rule in ["etcdlogin", "resetetcd"] {
        let node = Node::start(&[]);
        let admin = log_in(&node, "admin", "~* &* +@all etcd~*");
        assert_eq!(node.redis(&format!("ACL SETUSER default {rule}")), "+OK");
        put("secret", "v").send(&admin);
        for command in ["ACL SETUSER default etcdnologin", "ACL SETUSER eve on", "ACL LIST"] {
            assert!(node.redis(command).starts_with("-NOPERM"), "{rule}: {command}");
        }
        let mut client = Resp::connect(node.server.address());
        let replies = client.pipeline(&["AUTH default any", "ACL SETUSER eve on"]);
        assert!(replies[1].starts_with("-NOPERM"), "{rule}: {replies:?}");
        let backup = kvorum().args(["backup", "-", "--servers", node.server.address()]).run();
        assert!(!backup.status.success() && backup.stdout.is_empty(), "{rule}");
        for command in ["SET k v", "EVAL return(1) 0", "CONFIG GET port", "CLIENT LIST", "ROLE"] {
            assert!(!node.redis(command).starts_with('-'), "{rule}: {command}");
        }
        let reopen = ["AUTH admin secret", "ACL SETUSER default resetetcd etcd~*"];
        assert_eq!(client.pipeline(&reopen), ["+OK "; 2]);
        assert_eq!(node.redis("ACL SETUSER eve on"), "+OK");
    }
}

#[test]
fn the_default_user_loses_the_keyspace_with_the_redis_keys() {
    let node = Node::start(&[]);
    log_in(&node, "admin", "~* &* +@all");
    let mut admin = Resp::connect(node.server.address());
    admin.pipeline(&["AUTH admin secret"]);
    for (rules, may_read, may_write) in [
        ("-flushall -set -get", true, true),
        ("-@all +@read +@write", true, true),
        ("resetkeys -@all etcd~*", true, true),
        ("resetkeys -@all etcd%R~*", true, false),
        ("resetkeys -@all etcd%W~*", false, true),
        ("resetkeys -@all etcd~a~*", false, false),
        ("-@write", true, false),
        ("resetkeys ~cache:*", false, false),
        ("-@all etcd~public/*", false, false),
    ] {
        let change = format!("ACL SETUSER default {rules}");
        let changes = ["ACL SETUSER default reset on nopass ~* +@all etcd~*", &change];
        assert_eq!(admin.pipeline(&changes), ["+OK "; 2]);
        assert_eq!(get("k").try_send(&node.client()).is_ok(), may_read, "{rules}");
        assert_eq!(put("k", "v").try_send(&node.client()).is_ok(), may_write, "{rules}");
    }
}

#[test]
fn the_default_user_keeps_the_keyspace_below_cluster_version_12() {
    let node = Node::start(&["--hold-cluster-version=11"]);
    assert_eq!(node.redis("ACL SETUSER default resetkeys"), "+OK");
    put("k", "v").send(&node.client());
}

#[test]
fn a_default_user_from_an_earlier_version_is_reported_and_can_be_narrowed() {
    let (data, port) = (tempfile::tempdir().unwrap(), format!("--etcd-listen={}", free_address()));
    let mut server = Server::start_in(data.path(), &[&port, "--hold-cluster-version=11"]);
    let admin = format!("ACL SETUSER admin on {SECRET} ~* +@all");
    let changes = [&admin, "ACL SETUSER default resetkeys -@all"];
    assert_eq!(Resp::connect(server.address()).pipeline(&changes), ["+OK "; 2]);
    assert!(!server.terminate().stderr.contains("resetetcd"));

    let mut server = Server::start_in(data.path(), &[&port]);
    server.wait_for_log("kvorum user set default resetetcd");
    let mut admin = Resp::connect(server.address());
    admin.pipeline(&["AUTH admin secret"]);
    assert!(ask(&mut admin, "ACL GETUSER default").contains("etcd~*"));
    until("the rule is removed at cluster version 12", || {
        assert_eq!(ask(&mut admin, "ACL SETUSER default resetkeys -@all"), "+OK");
        (!ask(&mut admin, "ACL GETUSER default").contains("etcd~*")).then_some(())
    });
}

#[test]
fn authentication_for_etcd_leaves_an_administrator() {
    let node = Node::start(&[]);
    let is_refused = |reply: String| reply.contains("nobody could change users");
    assert!(is_refused(node.redis("ACL SETUSER default etcdlogin")));
    log_in(&node, "root", "~* &* +@all");
    assert_eq!(node.redis("ACL SETUSER default etcdlogin"), "+OK");
    let mut root = Resp::connect(node.server.address());
    root.pipeline(&["AUTH root secret"]);
    for change in ["ACL DELUSER root", "ACL SETUSER root off"] {
        assert!(is_refused(ask(&mut root, change)), "{change}");
    }
    assert_eq!(ask(&mut root, &format!("ACL SETUSER default {SECRET}")), "+OK");
    assert_eq!(ask(&mut root, "ACL SETUSER root -@admin"), "+OK");
}
