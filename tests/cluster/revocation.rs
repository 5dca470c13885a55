//! Requests that reach a lagging member after a change of their user is acknowledged.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::{PATIENCE, until};

/// A timeout that even a loaded machine does not reach.
const PATIENT: &[&str] = &["--quorum-timeout-ms", "60000"];

/// The rules for the passwords `secret` and `x`, as hashes that are quick to check.
const SECRET: &str = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
const OTHER: &str = "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";

fn send(client: &mut Resp, lines: &[&str]) {
    lines.iter().for_each(|line| client.send(&line.split(' ').collect::<Vec<_>>()));
}

/// Returns the first word of each of the next replies.
fn replies(client: &mut Resp, count: usize) -> String {
    let first_word = |_| client.next().split(' ').next().unwrap().to_owned();
    (0..count).map(first_word).collect::<Vec<_>>().join(" ")
}

/// Three voters, and the user `ada` with all permissions.
struct Nodes {
    cluster: Cluster,
    etcd_ports: [String; 3],
    /// A connection to the leader.
    admin: Resp,
    follower: usize,
}

impl Nodes {
    fn start() -> Nodes {
        let etcd_ports = [(); 3].map(|()| free_address());
        let places = etcd_ports.iter().map(|address| Place {
            arguments: vec![format!("--etcd-listen={address}")],
            ..Place::free()
        });
        let mut cluster = Cluster::prepare_at(places.collect(), 3, PATIENT);
        (1..=3).for_each(|id| cluster.start_node(id));
        let mut admin = Resp::connect(cluster.address(cluster.leader()));
        for line in [&format!("ACL SETUSER ada on {SECRET} ~* &* +@all etcd~*"), "SET k hidden"] {
            assert_eq!(ask(&mut admin, line), "+OK");
        }
        Nodes { follower: cluster.followers()[0], cluster, etcd_ports, admin }
    }

    fn log_in(&self, id: usize) -> Resp {
        let mut client = Resp::connect(self.cluster.address(id));
        assert_eq!(ask(&mut client, "AUTH ada secret"), "+OK");
        client
    }

    /// Makes the changes while the follower is paused, after writes by which it lags. Then sends
    /// the `requests`, and resumes the follower.
    fn change(&mut self, changes: &[&str], requests: impl FnOnce()) {
        self.cluster.pause(self.follower);
        let padding = format!("SET padding {}", "x".repeat(1 << 20));
        for line in [padding.as_str(); 8].iter().chain(changes) {
            assert!(!ask(&mut self.admin, line).starts_with('-'));
        }
        requests();
        self.cluster.resume(self.follower);
    }
}

#[test]
fn a_deleted_user_neither_writes_nor_reads() {
    check_deleted(&["ACL DELUSER ada"]);
}

#[test]
fn a_new_user_with_the_same_name_does_not_inherit_connections() {
    check_deleted(&["ACL DELUSER ada", "ACL SETUSER ada on ~* +@all"]);
}

#[test]
fn a_user_that_was_disabled_for_a_moment_loses_its_connections() {
    check_deleted(&["ACL SETUSER ada off", "ACL SETUSER ada on"]);
}

fn check_deleted(changes: &[&str]) {
    let mut nodes = Nodes::start();
    assert_eq!(ask(&mut nodes.admin, "RPUSH list hidden"), ":1");
    let pipelines = [
        &["GET k", "SET new 1", "ACL SETUSER again on nopass ~* +@all"][..],
        &["EVAL return(redis.call('SET','new',1)) 0"],
        &["MULTI", "SET new 1", "GET k", "EXEC"],
        &["BLPOP list 0"],
    ];
    let mut clients = pipelines.map(|_| nodes.log_in(nodes.follower));
    let mut text = TcpStream::connect(nodes.cluster.address(nodes.follower)).unwrap();
    text.set_read_timeout(Some(PATIENCE)).unwrap();
    text.write_all(b"AUTH ada secret\n").unwrap();
    text.read_exact(&mut [0; 3]).unwrap();
    nodes.change(changes, || {
        clients.iter_mut().zip(pipelines).for_each(|(client, lines)| send(client, lines));
        text.write_all(b"GET k\n").unwrap();
    });
    let mut received = String::new();
    _ = text.read_to_string(&mut received);
    clients.iter_mut().for_each(|it| received.extend(std::iter::from_fn(|| it.try_next())));
    assert!(!received.contains("hidden"), "{received}");
    assert_eq!(ask(&mut nodes.admin, "EXISTS new"), ":0");
    assert_eq!(ask(&mut nodes.admin, "LLEN list"), ":1");
    assert_eq!(ask(&mut nodes.admin, "ACL GETUSER again"), "$-1");
}

#[test]
fn a_narrowed_user_keeps_exactly_its_remaining_permissions() {
    let mut nodes = Nodes::start();
    let mut client = nodes.log_in(nodes.follower);
    let script = "EVAL return(redis.call('GET','k')) 0";
    nodes.change(&["ACL SETUSER ada resetkeys ~own"], || {
        send(&mut client, &["GET k", "SET own 1", "GET own", "SET k 1", "INCR own", script]);
    });
    let replies = replies(&mut client, 6).replace("TRYAGAIN", "NOPERM");
    assert!(replies.starts_with("-NOPERM +OK $1 -NOPERM :2 -"), "{replies}");
    assert_eq!(ask(&mut nodes.admin, "GET k"), "$6 hidden");
}

#[test]
fn an_old_password_is_refused_and_its_connections_stay() {
    let mut nodes = Nodes::start();
    let mut established = nodes.log_in(nodes.follower);
    let mut new = Resp::connect(nodes.cluster.address(nodes.follower));
    let mut anonymous = Resp::connect(nodes.cluster.address(nodes.follower));
    assert_eq!([ask(&mut new, "PING"), ask(&mut anonymous, "PING")], ["+PONG"; 2]);
    nodes.change(&[&format!("ACL SETUSER ada resetpass {OTHER}")], || {
        send(&mut established, &["SET a 1", "GET a"]);
        send(&mut new, &["AUTH ada secret", "AUTH ada x"]);
    });
    assert_eq!(replies(&mut established, 2), "+OK $1");
    assert_eq!(replies(&mut new, 2), "-WRONGPASS +OK");

    assert_eq!(ask(&mut nodes.admin, "AUTH ada x"), "+OK");
    nodes.change(&[&format!("ACL SETUSER default {OTHER}")], || send(&mut anonymous, &["DEL k"]));
    while anonymous.try_next().is_some() {}
    assert_eq!(ask(&mut nodes.admin, "EXISTS k"), ":1");
}

#[test]
fn a_former_leader_passes_no_write_of_a_deleted_user_on() {
    let nodes = Nodes::start();
    let (old, others) = (nodes.cluster.leader(), nodes.cluster.followers());
    let mut client = nodes.log_in(old);
    nodes.cluster.pause(old);
    let mut admin = Resp::connect(nodes.cluster.address(nodes.cluster.leader_of(&others)));
    assert_eq!(ask(&mut admin, "ACL DELUSER ada"), ":1");
    send(&mut client, &["GET k", "DEL k"]);
    nodes.cluster.resume(old);
    while let Some(reply) = client.try_next() {
        assert!(reply.starts_with('-'), "{reply}");
    }
    assert_eq!(ask(&mut admin, "EXISTS k"), ":1");
}

#[test]
fn a_login_without_a_leader_ends_if_its_password_was_outdated() {
    let mut nodes = Nodes::start();
    let (cut_off, others) = (nodes.follower, (1..=3).filter(|id| *id != nodes.follower));
    assert_eq!(ask(&mut nodes.admin, &format!("ACL SETUSER bob on {SECRET} ~* +@all")), "+OK");
    // Only the second write proves that the commit of the users is in the follower's log.
    for _ in 0..2 {
        assert_eq!(ask(&mut nodes.log_in(cut_off), "SET a 1"), "+OK");
    }
    nodes.cluster.terminate(cut_off);
    assert_eq!(ask(&mut nodes.admin, &format!("ACL SETUSER ada resetpass {OTHER}")), "+OK");
    others.clone().for_each(|id| nodes.cluster.pause(id));
    nodes.cluster.start_node(cut_off);
    let mut ada = nodes.log_in(cut_off);
    let mut bob = Resp::connect(nodes.cluster.address(cut_off));
    assert_eq!(ask(&mut bob, "AUTH bob secret"), "+OK");
    send(&mut ada, &["GET k", "DEL k"]);
    others.for_each(|id| nodes.cluster.resume(id));
    while let Some(reply) = ada.try_next() {
        assert!(reply.starts_with('-'), "{reply}");
    }
    until("a read succeeds", || (ask(&mut bob, "EXISTS k") == ":1").then_some(()));

    // This login was confirmed before its password changes.
    assert_eq!(ask(&mut bob, &format!("ACL SETUSER bob resetpass {OTHER}")), "+OK");
    assert_eq!(ask(&mut bob, "EXISTS k"), ":1");
}

/// A connection to the JSON gateway of the etcd port.
struct Gateway(BufReader<TcpStream>, String);

impl Gateway {
    fn log_in(address: &str) -> Gateway {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut gateway = Gateway(BufReader::new(socket), String::new());
        gateway.send("auth/authenticate", r#"{"name":"ada","password":"secret"}"#);
        let token = gateway.receive().unwrap()["token"].as_str().unwrap().to_owned();
        Gateway(gateway.0, format!("Authorization: {token}\r\n"))
    }

    fn send(&mut self, path: &str, body: &str) {
        let Gateway(socket, token) = self;
        let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{token}");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        socket.get_mut().write_all(request.as_bytes()).unwrap();
    }

    /// Returns the next response, unless it is an error or the connection ends.
    fn receive(&mut self) -> Option<Value> {
        let lines = (&mut self.0).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = |it: &String| it.to_lowercase().strip_prefix("content-length: ")?.parse().ok();
        let mut body = vec![0; head.iter().find_map(length)?];
        self.0.read_exact(&mut body).ok()?;
        head[0].contains(" 200 ").then(|| serde_json::from_slice(&body).unwrap())
    }
}

mod slow {
    use super::*;

    #[test]
    fn user_changes_at_one_follower_do_not_starve_the_writes_at_another() {
        let nodes = Nodes::start();
        let followers = nodes.cluster.followers();
        for (changer, writer) in [(followers[0], followers[1]), (followers[1], followers[0])] {
            let mut changers = [(); 4].map(|()| nodes.log_in(changer));
            let mut writer = nodes.log_in(writer);
            let changes: Vec<String> =
                (0..50).map(|it| format!("ACL SETUSER other ~{it}")).collect();
            let mut changes: Vec<&str> = changes.iter().map(String::as_str).collect();
            changes.push("SET finished 1");
            assert!(ask(&mut writer, "DEL finished").starts_with(':'));
            changers.iter_mut().for_each(|changer| send(changer, &changes));
            assert_eq!(ask(&mut writer, "SET k 1"), "+OK");
            send(&mut writer, &["MULTI", "SET k 2", "EXISTS finished", "EXEC"]);
            assert_eq!(replies(&mut writer, 3), "+OK +QUEUED +QUEUED");
            assert_eq!(writer.next(), "*2 +OK :0 ");
            changers.iter_mut().for_each(|changer| _ = replies(changer, changes.len()));
        }
    }

    #[test]
    fn etcd_calls_are_authorized_against_the_changed_user() {
        let mut nodes = Nodes::start();
        let (port, change_password) =
            (nodes.etcd_ports[nodes.follower - 1].clone(), format!("ACL SETUSER ada {OTHER}"));
        // The keys are `a` and `b`.
        let (a, b) = (r#"{"key":"YQ=="}"#, r#"{"key":"Yg=="}"#);
        let calls = [("kv/put", a), ("kv/range", a), ("kv/put", b), ("kv/range", b)];
        for (change, expected) in [
            ("ACL SETUSER ada resetetcd etcd~a", [true, true, false, false]),
            (&change_password, [false; 4]),
            ("ACL DELUSER ada", [false; 4]),
        ] {
            let mut clients = calls.map(|_| Gateway::log_in(&port));
            nodes.change(&[change], || {
                clients
                    .iter_mut()
                    .zip(calls)
                    .for_each(|(client, (path, body))| client.send(path, body));
            });
            assert_eq!(clients.map(|mut client| client.receive().is_some()), expected, "{change}");
        }
        assert_eq!(ask(&mut nodes.admin, &format!("ACL SETUSER ada on {SECRET} etcd~*")), "+OK");
        let mut client = Gateway::log_in(&port);
        client.send("kv/range", a);
        assert_eq!(client.receive().unwrap()["header"]["revision"], "2", "only one Put is applied");
    }
}
