//! The effects of a cluster node's settings, and which of them the data directory overrides.

use std::thread;
use std::time::{Duration, Instant};

use kvorum::client::Reply;
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, ErrorCode, Op, Quorum, Request};

use crate::support::client::Text;
use crate::support::cluster::Cluster;
use crate::support::server::{Exit, Server};
use crate::support::{deadline, until};

/// A long election timeout, so that a busy machine causes no election.
const CALM: [&str; 2] = ["--election-timeout-ms", "1000"];

#[test]
fn a_write_waits_for_the_configured_quorum_timeout() {
    let flags = [&CALM[..], &["--quorum-timeout-ms", "300"]].concat();
    let mut cluster = Cluster::start_with(3, 0, &flags);
    cluster.kill(cluster.followers()[0]);
    let (_, reply) = await_quorum_timeout(cluster.node(cluster.leader()), "all", 300);
    assert!(reply.starts_with("ERROR QUORUM_TIMEOUT "), "{reply}");
}

/// Sends a write that needs all voters to a leader that has lost one. Checks that the reply takes
/// `timeout_ms`, and precedes that of a later write with a slightly longer timeout of its own.
pub fn await_quorum_timeout(leader: &Server, quorum: &str, timeout_ms: u16) -> (Text, String) {
    let mut client = leader.text();
    assert_eq!(client.ask(&format!("QUORUM w={quorum}")), "OK");
    let start = Instant::now();
    client.send("SET timed v");
    until("a majority has the write", || {
        (leader.text().ask("GET timed") == "VALUE v").then_some(())
    });
    let mut connection = leader.binary();
    thread::scope(|scope| {
        let later = scope.spawn(|| {
            let level = Some(Quorum::All);
            let head =
                RequestHead { level, timeout_ms: timeout_ms + 100, ..RequestHead::default() };
            let write = Request::Write(Command::new(Op::Set { key: b"later", value: b"v" }));
            let reply = connection.call(head, &write, deadline()).unwrap();
            assert!(
                matches!(reply, Reply::Error { code: ErrorCode::QuorumTimeout, .. }),
                "{reply:?}"
            );
            // One turn of the server writes its sockets in any order, so wait for another.
            connection.call(RequestHead::default(), &Request::Ping, deadline()).unwrap();
        });
        until("the write times out", || {
            let is_overtaken = later.is_finished();
            let has_reply = client.raw().has_reply();
            assert!(has_reply || !is_overtaken, "a later write with a longer timeout failed first");
            has_reply.then_some(())
        });
        assert!(start.elapsed().as_millis() >= timeout_ms.into(), "{:?}", start.elapsed());
    });
    let reply = client.reply();
    (client, reply)
}

#[test]
fn sizes_are_limited() {
    let limits = ["--key-bytes-max", "10", "--value-bytes-max", "2000", "--memory-max", "20000"];
    let cluster = Cluster::start_with(3, 0, &[&CALM[..], &limits].concat());
    let mut client = cluster.text(cluster.leader());
    let value = "v".repeat(2000);
    assert!(client.ask("SET elevenbytes v").starts_with("ERROR TOO_LARGE "));
    assert!(client.ask(&format!("SET k {value}v")).starts_with("ERROR TOO_LARGE "));
    let mut reply = String::from("OK");
    let mut keys = 0;
    while reply == "OK" && keys < 20 {
        reply = client.ask(&format!("SET k{keys} {value}"));
        keys += 1;
    }
    assert!(reply.starts_with("ERROR MEMORY_LIMIT "), "{reply}");
    assert_eq!(client.ask("DELETE k0"), "OK");
    assert_eq!(client.ask("SET k0 v"), "OK");
    // All nodes have equal data, and a follower does not have the refused write.
    let mut follower = cluster.text(cluster.followers()[0]);
    assert_eq!(follower.ask(&format!("GET k{}", keys - 1)), "NOT_FOUND");
    assert_eq!(follower.ask("GET k0"), "VALUE v");
}

/// Fills a node's client port. An earlier connection of this test may still be closing.
fn crowd(cluster: &Cluster, id: usize, count: usize) -> Vec<Text> {
    let come = |_| {
        until("there is room", || {
            let mut client = cluster.text(id);
            (client.ask("PING") == "PONG").then_some(client)
        })
    };
    (0..count).map(come).collect()
}

#[test]
fn the_client_connection_limit_does_not_apply_to_peers() {
    let mut cluster = Cluster::start_with(3, 0, &["--connections-max", "4"]);
    let leader = cluster.leader();
    let [full, other] = cluster.followers()[..] else { panic!("two follow") };
    let mut clients = crowd(&cluster, full, 4);
    assert!(cluster.text(full).ask("PING").starts_with("ERROR BUSY "));
    // The two nodes must reconnect and elect a leader.
    cluster.kill(other);
    cluster.start_node(other);
    cluster.kill(leader);
    let old = format!("LEADER {}", cluster.address(leader));
    until("one of them leads", || {
        let answer = clients[0].ask("WHO_IS_LEADER");
        (answer.starts_with("LEADER ") && answer != old).then_some(())
    });
    assert_eq!(clients[1].ask("GET nothing"), "NOT_FOUND");
}

/// Starts a node on the directory of node 3 with these flags only.
fn start_in_directory_of_3(cluster: &Cluster, flags: &str) -> Result<Server, Exit> {
    let flags: Vec<&str> = flags.split_whitespace().collect();
    Server::try_start(&cluster.data(3), &[&flags[..], &["--listen", cluster.address(3)]].concat())
}

#[test]
fn a_node_reads_its_membership_from_its_directory() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.text(cluster.leader()).ask("SET k v"), "OK");
    cluster.terminate(3);
    let own = format!("--member 3={}/{}", cluster.address(3), cluster.peer_address(3));
    let other_list = format!("--id 3 {own} --member 4=127.0.0.1:1/127.0.0.1:2");
    for flags in ["--id 3", &other_list] {
        let mut node = start_in_directory_of_3(&cluster, flags).expect("it starts");
        until("it has a leader", || (node.status("leader") != "none").then_some(()));
        assert_eq!(node.status("voters"), "1,2,3");
        assert_eq!(node.text().ask("GET k"), "VALUE v");
        let exit = node.terminate();
        assert_eq!(exit.code, Some(0));
        assert_eq!(
            exit.stderr.contains("--member differs from the membership in the log"),
            flags == other_list
        );
    }
    let elsewhere = "--member 3=127.0.0.1:1/127.0.0.1:2 --member 4=127.0.0.1:3/127.0.0.1:4";
    let named =
        format!("directory belongs to another cluster, with the members 1={}", cluster.address(1));
    for (flags, words) in [
        ("--id 2", "belongs to node 3, not to node 2"),
        (&format!("--id 3 {elsewhere}"), named.as_str()),
    ] {
        let exit = start_in_directory_of_3(&cluster, flags).err().expect("it is another's");
        assert_eq!(exit.code, Some(1), "{exit:?}");
        assert!(exit.error_line().contains(words), "{}", exit.error_line());
        assert!(exit.error_line().contains(cluster.data(3).to_str().unwrap()), "{exit:?}");
    }
    cluster.start_node(3);
    cluster.wait_until_applied(&[1, 2, 3]);
}

#[test]
fn a_member_rejects_the_directory_of_a_single_node() {
    let mut lone = Server::start(&["--id", "3"]);
    assert_eq!(lone.text().ask("SET k v"), "OK");
    lone.terminate();
    let mut cluster = Cluster::prepare(3, 0, &[]);
    cluster.keep_data_in(3, lone.data().to_owned());
    let exit = cluster.start_and_fail(3);
    assert_eq!(exit.code, Some(1), "{exit:?}");
    assert!(
        exit.error_line().contains("the data directory belongs to another cluster"),
        "{exit:?}"
    );
}

mod slow {
    use super::*;

    #[test]
    fn the_heartbeat_interval_and_the_election_timeout_apply() {
        let flags = ["--heartbeat-ms", "1000", "--election-timeout-ms", "2000", "--trace-peers"];
        let start = Instant::now();
        let mut cluster = Cluster::start_with(3, 0, &flags);
        let leader = cluster.leader();
        let mut idle = cluster.text(leader);
        assert!(!idle.raw().is_readable_within(Duration::from_secs(3)), "nothing was asked");
        let log = cluster.terminate(leader).stderr;
        let sent = log.lines().filter(|line| line.contains(" HEARTBEAT term=")).count();
        // Two a second; by default it would be forty. Some more confirm the reads of this test.
        let max = 2 * usize::try_from(start.elapsed().as_secs()).unwrap() + 40;
        assert!((1..=max).contains(&sent), "{sent} heartbeats, and not up to {max}:\n{log}");

        cluster.start_node(leader);
        let leader = cluster.leader();
        let followers = cluster.followers();
        let start = Instant::now();
        cluster.pause(leader);
        until("another leads", || {
            let leads = |&id: &usize| cluster.node(id).status("role") == "leader";
            followers.iter().any(leads).then_some(())
        });
        // The last heartbeat arrived at most a second earlier.
        assert!(start.elapsed() >= Duration::from_secs(1), "after {:?}", start.elapsed());
        cluster.resume(leader);
    }
}
