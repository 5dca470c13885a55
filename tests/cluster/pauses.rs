//! `CLIENT PAUSE` reaches all nodes and protocols, and each of its ends releases the writers.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};
use crate::support::{SetOnDrop, until};

const PATIENT: &[&str] = &["--quorum-timeout-ms", "60000"];

fn connect(cluster: &Cluster, id: usize) -> Resp {
    Resp::connect(cluster.address(id))
}

/// Sends a write to a node, and returns its connection once it waits for the pause.
fn held_write(cluster: &Cluster, id: usize) -> Resp {
    let (mut writer, mut observer) = (connect(cluster, id), connect(cluster, id));
    // The read makes the node apply the pause first.
    ask(&mut writer, "GET n");
    writer.send(&["INCR", "n"]);
    until("the write waits", || {
        ask(&mut observer, "INFO clients").contains("blocked_clients:1").then_some(())
    });
    writer
}

#[test]
fn a_pause_at_one_node_holds_the_writes_of_all_until_any_node_ends_it() {
    let cluster = Cluster::start_with(3, 1, PATIENT);
    let follower = cluster.followers()[0];
    assert_eq!(ask(&mut connect(&cluster, follower), "CLIENT PAUSE 3600000 WRITE"), "+OK");
    let writers = [1, 2, 3, 4].map(|id| held_write(&cluster, id));
    assert_eq!(ask(&mut connect(&cluster, follower), "EXISTS n"), ":0");
    assert_eq!(ask(&mut connect(&cluster, 4), "CLIENT UNPAUSE"), "+OK");
    let mut replies = writers.map(|mut writer| writer.next());
    replies.sort();
    assert_eq!(replies, [":1 ", ":2 ", ":3 ", ":4 "]);
}

#[test]
fn writes_in_flight_neither_pass_a_pause_nor_fail() {
    let (cluster, is_done) = (Cluster::start_with(3, 0, PATIENT), AtomicBool::new(false));
    cluster.leader();
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        for id in [1, 2, 3, 1, 2, 3] {
            let (mut writer, is_done) = (connect(&cluster, id), &is_done);
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    let replies = writer.pipeline(&["INCR n"; 4]);
                    assert!(replies.iter().all(|it| it.starts_with(':')), "{replies:?}");
                }
            });
        }
        let mut admins = [1, 2, 3].map(|id| connect(&cluster, id));
        for round in 0..27 {
            assert_eq!(ask(&mut admins[round % 3], "CLIENT PAUSE 3600000 WRITE"), "+OK");
            let counts = [0, 1, 2, 0, 1, 2].map(|at| ask(&mut admins[at], "GET n"));
            assert_eq!(ask(&mut admins[round / 3 % 3], "CLIENT UNPAUSE"), "+OK");
            assert!(counts.iter().all(|it| *it == counts[0]), "{counts:?}");
            until("writes resume", || (ask(&mut admins[0], "GET n") != counts[0]).then_some(()));
        }
    });
}

#[test]
fn a_pause_ends_at_its_timeout_and_with_its_leader() {
    let mut cluster = Cluster::start_with(3, 0, PATIENT);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let mut client = connect(&cluster, follower);
    assert_eq!(client.pipeline(&["CLIENT PAUSE 200", "INCR n"]), ["+OK ", ":1 "]);
    assert_eq!(client.pipeline(&["MULTI", "CLIENT PAUSE 3600000 WRITE", "EXEC"])[2], "*1 +OK ");
    let mut writer = held_write(&cluster, follower);
    cluster.kill(leader);
    assert_eq!(writer.next(), ":2 ");
}

#[test]
fn other_protocols_wait_and_then_name_the_pause() {
    let cluster = Cluster::start_with(1, 0, &["--quorum-timeout-ms", "300"]);
    let (mut admin, mut text) = (connect(&cluster, 1), cluster.text(1));
    assert_eq!(ask(&mut admin, "CLIENT PAUSE 3600000 WRITE"), "+OK");
    assert!(text.ask("SET k v").contains("(client_pause), not applied"));
    assert_eq!(text.ask("GET k"), "NOT_FOUND");
    assert_eq!(ask(&mut admin, "CLIENT PAUSE 3600000 ALL"), "+OK");
    assert!(text.ask("GET k").starts_with("ERROR BUSY"));
    assert_eq!(ask(&mut admin, "CLIENT UNPAUSE"), "+OK");
    assert_eq!(text.ask("SET k v"), "OK");
}

#[test]
fn a_new_connection_can_authenticate_to_end_a_pause_of_all_commands() {
    let cluster = Cluster::start(1);
    let mut admin = connect(&cluster, 1);
    assert_eq!(ask(&mut admin, "ACL SETUSER admin on >secret +@all ~*"), "+OK");
    assert_eq!(ask(&mut admin, "CLIENT PAUSE 3600000"), "+OK");
    let replies = connect(&cluster, 1).pipeline(&["AUTH admin secret", "CLIENT UNPAUSE", "PING"]);
    assert_eq!(replies, ["+OK ", "+OK ", "+PONG "]);
}

#[test]
fn a_node_without_a_leader_ignores_a_pause() {
    let mut cluster = Cluster::start(3);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let mut client = connect(&cluster, followers[0]);
    assert_eq!(ask(&mut client, "CLIENT PAUSE 3600000 ALL"), "+OK");
    client.send(&["PING"]);
    cluster.kill(followers[1]);
    cluster.kill(leader);
    assert!(client.next().starts_with("+PONG"));
}
