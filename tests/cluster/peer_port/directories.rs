//! Data directories that contradict the command line or are out of space.

use super::assert_works;
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::server::{Exit, Server};
use crate::support::until;

/// Asserts that the node has rejected the directory of another cluster.
#[track_caller]
fn assert_other_cluster(cluster: &Cluster, exit: &Exit) {
    assert_eq!(exit.code, Some(1), "{exit:?}");
    let words = exit.error_line();
    assert!(words.contains(cluster.data(1).to_str().unwrap()), "{words}");
    assert!(words.contains("belongs to another cluster"), "{words}");
}

#[test]
fn a_directory_of_a_lone_node_does_not_join_a_cluster() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    let mut lone = Server::start_in(&cluster.data(1), &[]);
    assert_eq!(lone.text().ask("SET k v"), "OK");
    lone.terminate();
    let exit = cluster.start_and_fail(1);
    assert_other_cluster(&cluster, &exit);
    lone.start_again();
    assert_eq!(lone.text().ask("GET k"), "VALUE v");
}

#[test]
fn without_a_member_list_the_log_supplies_the_members() {
    let mut cluster = Cluster::start(3);
    cluster.wait_until_applied(&[1, 2, 3]);
    cluster.terminate(1);
    let node = Server::start_in(&cluster.data(1), &[]);
    let committed = cluster.node(cluster.leader()).status_number("commit");
    node.wait_for_status("applied", |applied| applied >= committed);
    assert_eq!(node.status("voters"), "1,2,3");
}

/// Recording a peer's state during the handshake needs no new disk space.
#[test]
fn a_full_disk_does_not_prevent_peer_connections() {
    if !disk::is_allowed() {
        return;
    }
    let disk = SmallDisk::new(64);
    let mut cluster = Cluster::prepare(3, 0, &[]);
    cluster.keep_data_in(1, disk.path().join("data"));
    (1..=3).for_each(|id| cluster.start_node(id));
    assert_works(&cluster);
    let _ballast = disk.fill_completely();
    cluster.kill(3);
    // A new term must be recorded.
    let leader = cluster.leader();
    let to = 3 - leader;
    assert_eq!(cluster.text(leader).ask(&format!("TRANSFER {to}")), "OK");
    until("it has moved", || (cluster.leader() == to).then_some(()));
    cluster.start_node(3);
    cluster.wait_until_applied(&[3]);
    // The quorum now needs both node 1 and node 3.
    cluster.kill(2);
    cluster.leader();
}

mod slow {
    use super::*;

    #[test]
    fn a_directory_of_another_cluster_is_refused() {
        let mut one = Cluster::start(3);
        let mut other = Cluster::prepare(3, 0, &[]);
        (1..=3).for_each(|id| drop(one.terminate(id)));
        other.keep_data_in(1, one.data(1));
        // The addresses differ from those in the log, which looks like a move until a peer replies.
        other.start_node(2);
        other.start_node(3);
        let exit = other.start_and_fail(1);
        assert_other_cluster(&other, &exit);
        // The directory is unchanged.
        (1..=3).for_each(|id| one.start_node(id));
        one.leader();
        one.wait_until_applied(&[1, 2, 3]);
    }
}
