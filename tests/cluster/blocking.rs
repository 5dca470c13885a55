//! Blocking commands in a cluster.

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::until;

const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance state changed \
    (master -> replica?) ";

/// Returns a connection that is blocked on `k` at the leader.
fn block(cluster: &Cluster, leader: usize) -> Resp {
    let mut control = Resp::connect(cluster.address(leader));
    // A write succeeds only once all members have reported their release.
    until("a list is accepted", || (control.ask(&["LPOP", "k"]) == ["$-1 "]).then_some(()));
    let mut client = Resp::connect(cluster.address(leader));
    client.send(&["BLPOP", "k", "0"]);
    until("the client is blocked", || {
        control.ask(&["INFO", "clients"])[0].contains("blocked_clients:1\r\n").then_some(())
    });
    client
}

#[test]
fn the_leader_serves_blocked_clients_and_a_follower_refuses_them() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    // The read that confirms a timeout or a subscription does not depend on the type of any key.
    let mut other = Resp::connect(cluster.address(leader));
    assert_eq!(other.ask(&["RPUSH", "", "a"]), [":1 "]);
    assert_eq!(other.ask(&["BLPOP", "k", "0.001"]), ["*-1 "]);
    assert_eq!(other.ask(&["RPUSH", "k", "a"]), [":1 "]);
    assert_eq!(client.next(), "*2 $1 k $1 a ");

    let mut at_follower = Resp::connect(cluster.address(cluster.followers()[0]));
    let refusal = "-READONLY You can't write against a read only replica. ";
    assert_eq!(at_follower.ask(&["BLPOP", "k", "0"]), [refusal]);
    assert_eq!(at_follower.ask(&["SUBSCRIBE", "all"]), ["*3 $9 subscribe $3 all :1 "]);
}

#[test]
fn a_transfer_of_leadership_unblocks_clients() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    until("the transfer begins", || (cluster.text(leader).ask("TRANSFER") == "OK").then_some(()));
    assert_eq!(client.next(), UNBLOCKED);
}

#[test]
fn a_leader_without_a_quorum_unblocks_clients_and_reports_no_timeout() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    cluster.followers().into_iter().for_each(|follower| cluster.kill(follower));
    // A null would claim that the list was empty, which this node cannot confirm.
    let reply = Resp::connect(cluster.address(leader)).ask(&["BLPOP", "k", "0.001"]).remove(0);
    assert!(reply == UNBLOCKED || reply.starts_with("-TRYAGAIN "), "{reply}");
    assert_eq!(client.next(), UNBLOCKED);
}
