//! Redis clients during a failover: Sentinel's protocol, cluster ports and rolling restarts.

mod cluster_port;
mod libraries;
mod sentinel;
mod shutdown;

use crate::support::cluster::{Cluster, Place};
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::until;

/// Three voters, each with a cluster port and a Sentinel port.
struct Nodes {
    cluster: Cluster,
    cluster_ports: [String; 3],
    sentinel_ports: [String; 3],
}

impl Nodes {
    /// Starts the nodes without waiting for them to agree on anything.
    fn launch(flags: &[&str]) -> Nodes {
        let mut nodes = Nodes::prepare(flags);
        (1..=3).for_each(|id| nodes.cluster.start_node(id));
        nodes
    }

    fn prepare(flags: &[&str]) -> Nodes {
        let cluster_ports = [(); 3].map(|()| free_address());
        let sentinel_ports = [(); 3].map(|()| free_address());
        let places = cluster_ports.iter().zip(&sentinel_ports).map(|(cluster, sentinel)| {
            let own = ["--cluster-listen", cluster, "--sentinel-listen", sentinel];
            Place { arguments: own.map(str::to_owned).to_vec(), ..Place::free() }
        });
        let cluster = Cluster::prepare_at(places.collect(), 3, flags);
        Nodes { cluster, cluster_ports, sentinel_ports }
    }

    /// Starts the nodes, and waits until each has the addresses of the others.
    fn start(flags: &[&str]) -> Nodes {
        let nodes = Nodes::launch(flags);
        nodes.await_addresses(Resp::connect);
        nodes.cluster.leader();
        nodes
    }

    fn await_addresses(&self, connect: impl Fn(&str) -> Resp) {
        for address in &self.cluster_ports {
            let mut client = connect(address);
            until("the node reports all members", || {
                ask(&mut client, "CLUSTER SLOTS").starts_with("*1 *5 ").then_some(())
            });
        }
    }

    fn cluster_client(&self, id: usize) -> Resp {
        Resp::connect(&self.cluster_ports[id - 1])
    }

    fn sentinel_client(&self, id: usize) -> Resp {
        Resp::connect(&self.sentinel_ports[id - 1])
    }
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

#[track_caller]
fn assert_contains(reply: &str, part: &str) {
    assert!(reply.contains(part), "{part:?} is not in {reply:?}");
}
