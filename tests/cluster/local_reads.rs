//! Reads that followers and learners answer with a grant of the read lease.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvorum_client::{Client, Options, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Read, Request};

use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::{PATIENCE, http, until};

/// No election interferes with a node that a test has stopped.
const FLAGS: [&str; 3] =
    ["--read-lease-ms=1000", "--election-timeout-ms=4000", "--quorum-timeout-ms=60000"];

/// Returns the reads on each path. The first is the local one.
fn read_counts(cluster: &Cluster, id: usize) -> Vec<u64> {
    let counts = cluster.node(id).status("follower_reads");
    counts.split([':', ',']).filter_map(|it| it.parse().ok()).collect()
}

fn local_reads(cluster: &Cluster, id: usize) -> u64 {
    read_counts(cluster, id)[0]
}

fn counted_reads(cluster: &Cluster, id: usize) -> u64 {
    read_counts(cluster, id).iter().sum()
}

/// Repeats a read until the node answers it by itself.
#[track_caller]
fn until_local(cluster: &Cluster, id: usize, mut read: impl FnMut()) {
    until("a read is local", || {
        let before = local_reads(cluster, id);
        read();
        (local_reads(cluster, id) > before).then_some(())
    });
}

fn holder(cluster: &Cluster, id: usize) -> Resp {
    let mut client = Resp::connect(cluster.address(id));
    until_local(cluster, id, || assert_eq!(ask(&mut client, "EXISTS none"), ":0"));
    client
}

#[test]
fn every_protocol_reads_the_last_write_locally_at_a_follower_and_a_learner() {
    let mut cluster = Cluster::prepare(3, 1, &[FLAGS[0], "--memcached-database=0"]);
    let ports = [(); 4].map(|()| [(); 4].map(|()| free_address()));
    for (id, addresses) in (1..).zip(&ports) {
        let flags = ["memcached", "etcd", "consul", "http"].iter().zip(addresses);
        let flags = Vec::from_iter(flags.map(|(name, it)| format!("--{name}-listen={it}")));
        cluster.start_node_with(id, &Vec::from_iter(flags.iter().map(String::as_str)));
    }
    let leader = cluster.leader();
    let mut writer = Resp::connect(cluster.address(leader));
    for id in [leader % 3 + 1, 4] {
        let [memcached, etcd, consul, metrics] = &ports[id - 1];
        let mut resp = holder(&cluster, id);
        let mut text = cluster.text(id);
        let mut binary = cluster.node(id).binary();
        let mut memcached = BufReader::new(TcpStream::connect(memcached).unwrap());
        memcached.get_ref().set_read_timeout(Some(PATIENCE)).unwrap();
        let mut value_line = |request: &str, lines: usize| {
            write!(memcached.get_mut(), "{request}\r\n").unwrap();
            Vec::from_iter((&mut memcached).lines().take(lines)).remove(1).unwrap()
        };
        let mut write = || ask(&mut writer, "INCR n")[1..].to_owned();
        let mut check = |read: &mut dyn FnMut() -> String| {
            let value = write();
            until_local(&cluster, id, || assert_eq!(read().rsplit(' ').next(), Some(&*value)));
        };
        check(&mut || ask(&mut resp, "GET n"));
        check(&mut || text.ask("GET n"));
        check(&mut || value_line("get n", 3));
        check(&mut || value_line("mg n v", 2));
        check(&mut || {
            let get = Request::Read(Read::Get(b"n"));
            match binary.call(RequestHead::default(), &get, Instant::now() + PATIENCE).unwrap() {
                Reply::Value { value, .. } => String::from_utf8_lossy(&value).into_owned(),
                other => panic!("{other:?}"),
            }
        });
        until_local(&cluster, id, || assert_eq!(http::get(consul, "/v1/kv/none").status, 404));
        until_local(&cluster, id, || {
            let answer = http::try_send(
                etcd,
                "POST /v3/kv/range HTTP/1.1\r\nHost: kvorum\r\n",
                r#"{"key":"YQ=="}"#,
            );
            assert_eq!(answer.unwrap().status, 200);
        });
        until("the metric counts them", || {
            let count = http::metric(metrics, r#"kvorum_follower_reads_total{path="local"}"#);
            count.filter(|it| *it >= 7.0)
        });
    }
}

#[test]
fn a_holder_that_hangs_stops_no_write_and_returns_no_old_value() {
    let cluster = Cluster::start_with(3, 0, &FLAGS);
    let (leader, id) = (cluster.leader(), cluster.followers()[0]);
    let mut writer = Resp::connect(cluster.address(leader));
    assert_eq!(cluster.node(id).status("no_grant"), "no_reads");
    let mut reader = holder(&cluster, id);
    cluster.pause(id);
    assert_eq!(ask(&mut writer, "SET k new"), "+OK");
    reader.send(&["GET", "k"]);
    cluster.resume(id);
    assert_eq!(reader.next(), "$3 new ");
    holder(&cluster, id);
}

#[test]
fn a_read_after_readonly_sees_the_last_write_with_a_grant_and_needs_no_leader_without() {
    let mut cluster = Cluster::start_with(3, 0, &FLAGS);
    let (leader, id) = (cluster.leader(), cluster.followers()[0]);
    let [mut writer, mut reader] = [leader, id].map(|id| Resp::connect(cluster.address(id)));
    assert_eq!(ask(&mut reader, "READONLY"), "+OK");
    let mut checked = 0;
    until("20 reads have had a grant", || {
        let (before, value) = (counted_reads(&cluster, id), ask(&mut writer, "INCR n"));
        let reply = ask(&mut reader, "GET n");
        // A read without a grant is not counted.
        if counted_reads(&cluster, id) > before {
            assert_eq!(reply.rsplit(' ').next(), Some(&value[1..]));
            checked += 1;
        }
        (checked == 20).then_some(())
    });
    (1..=3).filter(|it| *it != id).for_each(|it| cluster.kill(it));
    until("the grant ends", || (cluster.node(id).status("read_lease") == "no").then_some(()));
    assert_eq!(ask(&mut reader, "EXISTS n"), ":1");
}

#[test]
fn a_read_after_readonly_at_the_leader_sees_the_writes_of_a_followers_clients() {
    let cluster = Cluster::start_with(3, 0, &FLAGS);
    let leader = cluster.leader();
    until("it has the lease", || {
        (cluster.node(leader).status("read_lease") == "yes").then_some(())
    });
    let [mut writer, mut reader] =
        [cluster.followers()[0], leader].map(|id| Resp::connect(cluster.address(id)));
    assert_eq!(ask(&mut reader, "READONLY"), "+OK");
    for _ in 0..200 {
        let value = ask(&mut writer, "INCR n");
        assert_eq!(ask(&mut reader, "GET n").rsplit(' ').next(), Some(&value[1..]));
    }
}

#[test]
fn reads_beside_a_blocked_command_never_pause_their_connection() {
    let cluster = Cluster::start_with(3, 0, &FLAGS);
    let id = cluster.followers()[0];
    holder(&cluster, id);
    let (mut connection, mut call) = (cluster.node(id).binary(), Vec::new());
    Call::encode(
        0,
        ["XREAD", "BLOCK", "0", "STREAMS", "s", "$"].map(str::as_bytes).into_iter(),
        &mut call,
    );
    let (start, head) = (Instant::now(), RequestHead::default());
    let blocked = Request::Read(Read::Call(Call::decode(&call).unwrap()));
    connection.send(head, &blocked, start + PATIENCE).unwrap();
    // The pause would begin after 20 ms.
    while start.elapsed() < Duration::from_millis(200) {
        connection.send(head, &Request::Read(Read::Get(b"k")), start + PATIENCE).unwrap();
        assert!(matches!(connection.receive(start + PATIENCE).unwrap().1, Reply::NotFound));
    }
}

#[test]
fn a_transfer_and_a_change_of_the_members_end_the_grants_only_for_a_moment() {
    let cluster = Cluster::start_with(3, 0, &FLAGS);
    let [first, second] = cluster.followers()[..] else { panic!("two followers") };
    let client = Client::new([cluster.address(first)], Options::default()).unwrap();
    let run = |line: String| {
        let mut command = kvorum();
        command.args(line.split(' ')).args(["--servers", &cluster.servers()]);
        succeeds(&mut command);
    };
    let mut reader = holder(&cluster, first);
    for (value, change) in
        [("1", format!("transfer --to {second}")), ("2", format!("member demote {first}"))]
    {
        run(change);
        client.set("k", value).unwrap();
        until_local(&cluster, first, || {
            assert_eq!(ask(&mut reader, "GET k"), format!("$1 {value}"))
        });
    }
}
