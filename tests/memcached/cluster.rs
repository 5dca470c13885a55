//! Clients at all members of a cluster.

use crate::harness::{ask, cluster};
use crate::support::client::Raw;
use crate::support::until;

/// Sends a request on all connections before it reads a reply. Returns the number of winners.
fn winners(clients: &mut [Raw], request: &str) -> usize {
    clients.iter_mut().for_each(|client| client.send(format!("{request}\r\n").as_bytes()));
    let replies = clients.iter_mut().map(|client| client.line().unwrap());
    let replies = replies.inspect(|it| assert!(it.contains(" W") != it.contains(" Z"), "{it}"));
    replies.filter(|reply| reply.contains(" W")).count()
}

#[test]
fn one_of_a_hundred_clients_is_selected_to_compute_a_value() {
    let (mut cluster, addresses) = cluster(&[]);
    let mut clients: Vec<Raw> = (0..100).map(|at| Raw::connect(&addresses[at % 3])).collect();
    assert_eq!(winners(&mut clients, "mg k N600"), 1);
    assert_eq!(ask(&mut clients[0], "ms k 1 T600|v"), "HD");
    assert_eq!(winners(&mut clients, "mg k R900"), 1);
    assert_eq!(ask(&mut clients[1], "md k I"), "HD");
    assert_eq!(winners(&mut clients, "mg k"), 1);

    let leader = cluster.leader();
    let survivors = clients.into_iter().enumerate().filter(|(at, _)| at % 3 + 1 != leader);
    let mut clients: Vec<Raw> = survivors.map(|(_, client)| client).collect();
    cluster.kill(leader);
    assert_eq!(winners(&mut clients, "mg other N600"), 1);
    assert_eq!(winners(&mut clients, "mg k"), 0);
}

#[test]
fn a_read_at_a_lagging_follower_sees_every_acknowledged_write() {
    let (cluster, addresses) = cluster(&[]);
    let follower = cluster.followers()[0];
    let [mut writer, mut reader] =
        [cluster.leader(), follower].map(|id| Raw::connect(&addresses[id - 1]));
    for count in 1..10 {
        cluster.pause(follower);
        assert_eq!(ask(&mut writer, "ma k N0 J1"), "HD");
        reader.send(b"mg missing q\r\nmg k v\r\nget k\r\n");
        cluster.resume(follower);
        assert_eq!(
            ask(&mut reader, &format!("ms own 1 q|{count}|mg own v")),
            format!("VA 1|{count}|VALUE k 0 1|{count}|END|VA 1|{count}")
        );
    }
}

#[test]
fn a_pipeline_reads_its_own_writes_with_a_write_quorum_of_one() {
    let (_cluster, addresses) = cluster(&["--write-quorum=1", "--read-quorum=1"]);
    for address in addresses {
        let requests = (10..40).map(|value| format!("ms k 2 q|{value}|mg k v")).collect::<Vec<_>>();
        let replies = (10..40).map(|value| format!("VA 2|{value}")).collect::<Vec<_>>();
        assert_eq!(ask(&mut Raw::connect(&address), &requests.join("|")), replies.join("|"));
    }
}

#[test]
fn a_node_without_a_majority_reports_each_failure() {
    let (mut cluster, addresses) = cluster(&["--quorum-timeout-ms=500"]);
    let address = &addresses[cluster.leader() - 1];
    let [mut quiet, mut client] = [(); 2].map(|()| Raw::connect(address));
    cluster.followers().into_iter().for_each(|id| cluster.kill(id));
    quiet.send(b"set k 0 0 1 noreply\r\nv\r\nversion\r\n");
    let replies = ask(&mut client, "mg a q|mg b|get a|ms a 1 q|v|mg c N9");
    assert_eq!(
        replies.split('|').filter(|it| it.starts_with("SERVER_ERROR ")).count(),
        5,
        "{replies}"
    );
    assert_eq!(quiet.rest(), b"");
}

mod slow {
    use super::*;

    #[test]
    fn noreply_writes_are_applied_although_the_client_closes_at_once() {
        let (_cluster, addresses) = cluster(&["--quorum-timeout-ms=60000"]);
        let mut client = Raw::connect(&addresses[0]);
        assert_eq!(ask(&mut client, "set k 0 0 1|0"), "STORED");
        for address in &addresses {
            Raw::connect(address).send(&b"incr k 1 noreply\r\n".repeat(20_000));
        }
        until("all are applied", || (ask(&mut client, "mg k v") == "VA 5|60000").then_some(()));
    }
}
