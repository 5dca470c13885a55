//! Host names with several addresses, changing addresses, and the address that a node advertises.

use crate::support::client::Text;
use crate::support::cluster::{Cluster, Place};
use crate::support::process::Process;
use crate::support::server::{Server, kvorum};
use crate::support::until;

#[test]
fn a_node_on_a_wildcard_address_advertises_the_address_of_the_connection() {
    let server = Server::start(&["--listen", "[::]:0"]);
    let (_, port) = server.address().rsplit_once(':').unwrap();
    for host in ["127.0.0.1", "127.0.0.2"] {
        let address = format!("{host}:{port}");
        assert_eq!(Text::connect(&address).ask("WHO_IS_LEADER"), format!("LEADER {address}"));
    }
    let server = Server::start(&["--listen", "0.0.0.0:0", "--advertise", "db1.example:6379"]);
    let (_, port) = server.address().rsplit_once(':').unwrap();
    let mut client = Text::connect(&format!("127.0.0.1:{port}"));
    assert_eq!(client.ask("WHO_IS_LEADER"), "LEADER db1.example:6379");
}

/// Three nodes that have served `k`, and are stopped.
fn stopped() -> Cluster {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.text(cluster.leader()).ask("SET k v"), "OK");
    cluster.wait_until_applied(&[1, 2, 3]);
    (1..=3).for_each(|id| drop(cluster.terminate(id)));
    cluster
}

fn place_of(cluster: &Cluster, id: usize) -> Place {
    let (client, peer) = (cluster.address(id).to_owned(), cluster.peer_address(id).to_owned());
    Place { client, peer, ..Place::free() }
}

/// Starts nodes with the same data at new addresses.
fn moved(from: &Cluster, places: Vec<Place>) -> Cluster {
    let mut cluster = Cluster::prepare_at(places, 3, &[]);
    for id in 1..=3 {
        cluster.keep_data_in(id, from.data(id));
        cluster.start_node(id);
    }
    cluster
}

/// Asserts that the cluster serves, and that its nodes connect using only the addresses in the log.
fn assert_at_home(cluster: &mut Cluster) {
    let leader = cluster.leader();
    assert_eq!(cluster.text(leader).ask("GET k"), "VALUE v");
    for id in 1..=3 {
        until("the log says where the leader is", || {
            let leader = cluster.leader();
            let answer = cluster.text(id).ask("WHO_IS_LEADER");
            (answer == format!("LEADER {}", cluster.address(leader))).then_some(())
        });
    }
}

#[test]
fn a_cluster_reconnects_after_all_addresses_change() {
    let mut old = stopped();
    let mut new = moved(&old, (0..3).map(|_| Place::free()).collect());
    assert_at_home(&mut new);
    // An outdated unit file changes only the address of its own node.
    new.terminate(3);
    old.start_node(3);
    let leader = new.leader_of(&[1, 2]);
    assert_eq!(new.text(leader).ask("SET k w"), "OK");
    let mut returned = old.text(3);
    until("it has caught up", || (returned.ask("GET k") == "VALUE w").then_some(()));
    assert_eq!(returned.ask("WHO_IS_LEADER"), format!("LEADER {}", new.address(leader)));
}

#[test]
fn two_nodes_can_swap_addresses() {
    let old = stopped();
    let places = [2, 1, 3].map(|id| place_of(&old, id));
    assert_at_home(&mut moved(&old, places.into()));
}

mod slow {
    use super::*;

    /// A node cannot distinguish a changed address from a port mapping.
    #[test]
    fn an_unreachable_node_logs_the_address_that_its_peers_use() {
        let mut cluster = stopped();
        [1, 2].into_iter().for_each(|id| cluster.start_node(id));
        let new = Place::free();
        let mut lost = Process::start(
            kvorum().args(["serve", "--id", "3", "--data"]).arg(cluster.data(3)).args([
                "--listen",
                &new.client,
                "--peer-listen",
                &new.peer,
            ]),
        );
        let line = format!(
            "does not connect back to this node at {}; if that address is wrong, restart this node \
             with the correct --member 3=CLIENT/PEER",
            cluster.peer_address(3)
        );
        lost.stderr.wait_for(&line);
        lost.kill();
        cluster.omit_member_flags(3);
        cluster.start_node_with(3, &["--member", &format!("3={}/{}", new.client, new.peer)]);
        let mut found = Text::connect(&new.client);
        until("it is found", || (found.ask("GET k") == "VALUE v").then_some(()));
    }

    #[test]
    fn another_cluster_can_use_the_old_addresses() {
        let old = stopped();
        // Configured alike, so its id is the same.
        let places = [1, 2, 3].map(|id| place_of(&old, id));
        let mut other = Cluster::prepare_at(places.into(), 3, &[]);
        (1..=3).for_each(|id| other.start_node(id));
        assert_eq!(other.text(other.leader()).ask("SET k other"), "OK");
        other.wait_until_applied(&[1, 2, 3]);
        let mut new = moved(&old, (0..3).map(|_| Place::free()).collect());
        assert_at_home(&mut new);
        assert_eq!(other.text(other.leader()).ask("GET k"), "VALUE other");
        for id in 1..=3 {
            assert_eq!(other.terminate(id).code, Some(0));
        }
    }
}
