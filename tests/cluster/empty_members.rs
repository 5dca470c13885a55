//! Members without data or without a leader: they form no cluster by themselves, and neither deny
//! nor admit a client by users that may be outdated.

use std::fs;
use std::path::PathBuf;

use kvorum::client::{Client, ErrorKind, Identity, Login, Options, Tls};

use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::cluster::{Cluster, Place};
use crate::support::http::{get, try_send};
use crate::support::ports::free_address;
use crate::support::process::{Run as _, succeeds};
use crate::support::resp::Resp;
use crate::support::server::kvorum;
use crate::support::until;

/// Returns the reply, which is empty if a change of the users has closed the connection.
fn run(cluster: &Cluster, id: usize, line: &str) -> String {
    let mut client = Resp::connect(cluster.address(id));
    client.send(&Vec::from_iter(line.split(' ')));
    client.try_next().unwrap_or_default().trim_end().to_owned()
}

/// Waits until a node has been without a leader for several elections, and awaits these voters.
fn await_founders(cluster: &Cluster, id: usize, voters: &str) {
    until("the node waits", || {
        let line = cluster.text(id).ask("STATUS");
        assert!(line.contains(" leader=none "), "{line}");
        line.find("no_leader").and(line.find(&format!(" awaited_founders={voters} ")))
    });
}

fn volume(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.data(id).with_extension("volume")
}

fn mount(cluster: &mut Cluster, id: usize) {
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::rename(volume(cluster, id), cluster.data(id)).unwrap();
    cluster.start_node(id);
}

/// Starts a cluster with a key, and restarts only its first voters, with empty directories.
fn without_volumes(voters: usize, empty: usize) -> Cluster {
    let mut cluster = Cluster::start(voters);
    assert_eq!(run(&cluster, cluster.leader(), "SET invoice paid"), "+OK");
    cluster.wait_until_applied(&Vec::from_iter(1..=voters));
    (1..=voters).for_each(|id| cluster.kill(id));
    for id in 1..=empty {
        fs::rename(cluster.data(id), volume(&cluster, id)).unwrap();
        cluster.start_node(id);
    }
    cluster
}

#[test]
fn an_empty_majority_waits_and_is_rejected_by_the_voters_with_the_data() {
    let mut cluster = without_volumes(5, 3);
    cluster.kill(2);
    cluster.start_node(2);
    (1..=3).for_each(|id| await_founders(&cluster, id, "4,5"));
    cluster.start_node(4);
    for id in 1..=3 {
        let exit = cluster.wait_for_end(id);
        assert!(exit.stderr.contains("may have lost votes and entries"), "{}", exit.stderr);
    }
    (1..=3).for_each(|id| mount(&mut cluster, id));
    assert_eq!(run(&cluster, cluster.leader(), "GET invoice"), "$4 paid");
}

#[test]
fn volumes_return_one_by_one_while_the_other_voter_waits() {
    let mut cluster = without_volumes(3, 2);
    await_founders(&cluster, 2, "3");
    cluster.kill(1);
    mount(&mut cluster, 1);
    cluster.wait_for_end(2);
    mount(&mut cluster, 2);
    assert_eq!(run(&cluster, cluster.leader(), "GET invoice"), "$4 paid");
}

#[test]
fn a_new_cluster_names_the_missing_voter_and_forms_with_it() {
    let (mut cluster, http) = (Cluster::prepare(3, 1, &[]), free_address());
    cluster.start_node_with(1, &["--http-listen", &http]);
    cluster.start_node(2);
    await_founders(&cluster, 1, "3");
    let status = kvorum().args(["status", "-u", &cluster.servers()]).run().stderr;
    let names_it = |text: &str| {
        text.lines().any(|it| it.contains("without node 3;") && it.contains("--bootstrap-majority"))
    };
    for text in [String::from_utf8(status).unwrap(), get(&http, "/readyz").body] {
        assert!(names_it(&text), "{text}");
    }
    // Such as a container that was created again.
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.wait_until_applied(&[1, 2, 3]);
    let log = cluster.terminate(1).stderr;
    assert!(names_it(&log), "{log}");
}

#[test]
fn a_flag_on_one_voter_lets_a_majority_form() {
    let (mut cluster, flag) = (Cluster::prepare(3, 0, &[]), ["--bootstrap-majority"]);
    cluster.start_node(1);
    cluster.start_node_with(2, &flag);
    assert_eq!(run(&cluster, cluster.leader(), "SET key 1"), "+OK");
    cluster.start_node(3);
    cluster.wait_until_applied(&[2, 3]);
    assert!(!cluster.terminate(2).stderr.contains("is still set"));
    cluster.start_node_with(2, &flag);
    assert!(cluster.terminate(2).stderr.contains("--bootstrap-majority is still set"));
}

/// Two members with the ports of all protocols. Node 2 is the one that is asked.
struct Ports {
    cluster: Cluster,
    memcached: String,
    consul: String,
    etcd: String,
    console: String,
}

impl Ports {
    fn start(voters: usize, flags: &[&str]) -> Ports {
        let mut second = Place::free();
        let [memcached, consul, etcd, console] =
            ["memcached", "consul", "etcd", "console"].map(|port| {
                let address = free_address();
                second.arguments.push(format!("--{port}-listen={address}"));
                address
            });
        let mut cluster = Cluster::prepare_at(vec![Place::free(), second], voters, flags);
        (1..=2).for_each(|id| cluster.start_node(id));
        Ports { cluster, memcached, consul, etcd, console }
    }

    /// Restarts node 2. It keeps its Memcached port open, because no election times out, and its
    /// requests wait only briefly for a quorum.
    fn restart_second(&mut self, flags: &[&str]) {
        let timeouts = ["--election-timeout-ms=30000", "--quorum-timeout-ms=200"];
        self.cluster.start_node_with(2, &[&timeouts, flags].concat());
    }

    fn ask_memcached(&self, request: &str) -> String {
        let mut client = Raw::connect(&self.memcached);
        client.send(request.as_bytes());
        client.line().unwrap()
    }

    fn post(address: &str, path: &str, body: &str) -> u16 {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n"
        );
        until("the port responds", || try_send(address, &head, body)).status
    }

    /// Checks that each protocol asks a client with the password of `ada` to try again.
    fn assert_logins_are_deferred(&self) {
        for line in ["AUTH ada secret", "HELLO 3 AUTH ada secret"] {
            let reply = run(&self.cluster, 2, line);
            assert!(reply.starts_with("-TRYAGAIN "), "{line}: {reply}");
        }
        let reply = self.cluster.text(2).ask("AUTH ada secret");
        assert!(reply.starts_with("ERROR NO_LEADER "), "{reply}");
        let options = Options { login: Some(Login::new("ada", "secret")), ..Options::default() };
        let address = self.cluster.address(2);
        let error =
            Client::new([address.to_owned()], options).unwrap().status(address).unwrap_err();
        assert!(error.kind() != ErrorKind::WrongUsage, "{error}");
        let reply = self.ask_memcached("set auth 0 0 10\r\nada secret\r\n");
        assert!(reply.starts_with("SERVER_ERROR cannot authenticate"), "{reply}");
        let consul = get(&self.consul, "/v1/kv/key?stale&token=ada:secret");
        assert!(consul.status == 500 && consul.body.contains("cannot authenticate"), "{consul:?}");
        let login = r#"{"name":"ada","password":"secret"}"#;
        assert_eq!(Ports::post(&self.etcd, "/v3/auth/authenticate", login), 503);
        let login = r#"{"user":"ada","password":"secret"}"#;
        assert_eq!(Ports::post(&self.console, "/api/login", login), 503);
    }
}

const ADA: &str = "ACL SETUSER ada on >secret ~* &* +@all";

#[test]
fn a_member_that_lacks_a_user_does_not_call_its_password_wrong() {
    for is_empty in [true, false] {
        let mut ports = Ports::start(1, &[]);
        until("a write", || (run(&ports.cluster, 1, "SET key 1") == "+OK").then_some(()));
        assert_eq!(run(&ports.cluster, 1, "ACL SETUSER admin on >admin ~* +@all"), "+OK");
        assert_eq!(run(&ports.cluster, 1, "ACL SETUSER default >default"), "+OK");
        until("the learner has it", || run(&ports.cluster, 2, "PING").find("NOAUTH"));
        ports.cluster.terminate(2);
        let mut admin = Resp::connect(ports.cluster.address(1));
        assert_eq!(admin.pipeline(&["AUTH default", ADA]), ["+OK "; 2]);
        ports.cluster.kill(1);
        if is_empty {
            fs::remove_dir_all(ports.cluster.data(2)).unwrap();
        }
        ports.restart_second(&[]);
        ports.assert_logins_are_deferred();
        let reply = run(&ports.cluster, 2, "AUTH default");
        assert!(reply.starts_with(if is_empty { "-TRYAGAIN " } else { "+OK" }), "{reply}");

        ports.cluster.start_node(1);
        until("the login", || (run(&ports.cluster, 2, "AUTH ada secret") == "+OK").then_some(()));
        until("the refusal", || run(&ports.cluster, 2, "AUTH ada wrong").find("-WRONGPASS "));
    }
}

#[test]
fn an_empty_member_does_not_demand_a_password_of_a_certified_user() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let mut ports = Ports::start(1, &Vec::from_iter(flags.iter().map(String::as_str)));
    until("the user", || (run(&ports.cluster, 1, ADA) == "+OK").then_some(()));
    (1..=2).for_each(|id| ports.cluster.kill(id));
    fs::remove_dir_all(ports.cluster.data(2)).unwrap();
    ports.restart_second(&["--require-login"]);
    let [certificate, key] = ["ada.crt", "ada.key"].map(|name| certificates.path(name));
    let (authority, identity) = (certificates.path("ca.crt"), Identity { certificate, key });
    let tls = Some(Tls { authority: Some(authority), identity: Some(identity), ..Tls::default() });
    let address = ports.cluster.address(2).to_owned();
    let client = Client::new([address.clone()], Options { tls, ..Options::default() }).unwrap();
    let error = client.status(&address).unwrap_err();
    assert!(error.kind() != ErrorKind::WrongUsage, "{error}");
    assert!(run(&ports.cluster, 2, "GET key").starts_with("-NOAUTH "));
    ports.cluster.start_node(1);
    until("the certificate is accepted", || client.status(&address).ok());
}

#[test]
fn consul_serves_any_invalid_token_anonymously_without_a_leader() {
    let mut ports = Ports::start(1, &["--quorum-timeout-ms=200"]);
    until("the user", || (run(&ports.cluster, 1, ADA) == "+OK").then_some(()));
    until("the login", || (run(&ports.cluster, 2, "AUTH ada secret") == "+OK").then_some(()));
    ports.cluster.kill(1);
    for token in ["", "nobody:wrong", "ada:wrong"] {
        let reply = get(&ports.consul, &format!("/v1/kv/key?stale&token={token}"));
        assert_eq!(reply.status, 404, "{token}: {reply:?}");
    }
}

/// Restarts one voter of two, with a change of the users that it does not know to be committed.
fn with_undecided(change: &str) -> Ports {
    let mut ports = Ports::start(2, &[]);
    ports.cluster.wait_until_applied(&[1, 2]);
    // The leader must outlast the pause of its follower.
    ports.cluster.terminate(2);
    ports.restart_second(&[]);
    let cluster = &mut ports.cluster;
    until("node 2 commits a write as the leader", || {
        kvorum().args(["transfer", "--to=2", "-u", &cluster.servers()]).run();
        (cluster.leader() == 2 && run(cluster, 2, "SET key 1") == "+OK").then_some(())
    });
    cluster.pause(1);
    let reply = run(cluster, 2, change);
    assert!(reply.starts_with("-INDOUBT "), "{reply}");
    let last = cluster.node(2).status_number("last");
    cluster.node(2).wait_for_status("durable", |durable| durable == last);
    (1..=2).for_each(|id| cluster.kill(id));
    ports.restart_second(&[]);
    ports
}

#[test]
fn an_undecided_change_of_another_user_leaves_the_cluster_open() {
    let mut ports = with_undecided(ADA);
    let mut client = Resp::connect(ports.cluster.address(2));
    assert_eq!(client.pipeline(&["READONLY", "GET key"]), ["+OK ", "$1 1 "]);
    assert!(run(&ports.cluster, 2, "AUTH ada secret").starts_with("-TRYAGAIN "));
    // The election after the rebuild must not wait for the long timeout.
    ports.cluster.kill(2);
    ports.cluster.start_node(2);
    succeeds(kvorum().args(["shard", "rebuild", "--yes", "-u", ports.cluster.address(2)]));
    ports.cluster.wait_for_restart(2);
    until("a write", || (run(&ports.cluster, 2, "SET key 2") == "+OK").then_some(()));
}

#[test]
fn an_undecided_restriction_applies_with_and_without_a_password() {
    let ports = with_undecided("ACL SETUSER default resetkeys ~other");
    let mut client = Resp::connect(ports.cluster.address(2));
    for line in ["READONLY", "AUTH default any"] {
        let replies = client.pipeline(&[line, "GET key"]);
        assert!(replies[0] == "+OK " && replies[1].starts_with("-NOPERM "), "{line}: {replies:?}");
    }
    assert_eq!(ports.cluster.node(2).status("leader"), "none");
}

#[test]
fn an_undecided_password_has_the_permissions_that_were_set_with_it() {
    let ports = with_undecided("ACL SETUSER default >secret resetkeys ~other");
    let mut client = Resp::connect(ports.cluster.address(2));
    let replies = client.pipeline(&["AUTH default secret", "READONLY", "GET key"]);
    assert!(replies[..2] == ["+OK "; 2] && replies[2].starts_with("-NOPERM "), "{replies:?}");
}

#[test]
fn a_password_file_admits_the_operator_if_the_default_user_may_be_disabled() {
    let mut ports = with_undecided("ACL SETUSER default off");
    assert!(run(&ports.cluster, 2, "AUTH default any").starts_with("-TRYAGAIN "));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "operator").unwrap();
    ports.cluster.kill(2);
    ports.restart_second(&["--password-file", file.path().to_str().unwrap()]);
    assert_eq!(run(&ports.cluster, 2, "AUTH operator"), "+OK");
}

#[test]
fn an_undecided_password_defers_anonymous_clients() {
    let mut ports = with_undecided("ACL SETUSER default >secret");
    let mut client = Resp::connect(ports.cluster.address(2));
    let replies = client.pipeline(&["HELLO 3", "READONLY", "GET key"]);
    assert!(replies.iter().all(|reply| reply.starts_with("-TRYAGAIN ")), "{replies:?}");
    for line in ["STATUS", "HELP", "GET key", &format!("SET key {}", "v".repeat(100_000))] {
        let reply = ports.cluster.text(2).ask(line);
        assert!(reply.starts_with("ERROR NO_LEADER "), "{reply}");
    }
    assert!(run(&ports.cluster, 2, "AUTH default wrong").starts_with("-TRYAGAIN "));
    assert_eq!(run(&ports.cluster, 2, "AUTH default secret"), "+OK");
    assert_eq!(get(&ports.consul, "/v1/kv/key?stale&token=wrong").status, 500);
    assert!(ports.ask_memcached("get key\r\n").starts_with("SERVER_ERROR "));
    assert_eq!(get(&ports.consul, "/v1/kv/key?stale").status, 500);
    let range = r#"{"key":"a2V5","serializable":true}"#;
    assert_eq!(Ports::post(&ports.etcd, "/v3/kv/range", range), 503);
    assert_eq!(Ports::post(&ports.console, "/api/login", "{}"), 503);

    ports.cluster.kill(2);
    (1..=2).for_each(|id| ports.cluster.start_node(id));
    until("the change is committed", || run(&ports.cluster, 2, "GET key").find("-NOAUTH "));
}
