//! A network with one namespace per node, bridged to the clients. Packets between two nodes can be
//! dropped at the receiver.

use crate::support::namespace::Namespace;
use crate::support::tool;

pub const CLIENT_PORT: u16 = 6379;

pub const PEER_PORT: u16 = 7379;

/// A network that is removed on drop, or when the process exits.
pub struct Network {
    hub: Namespace,
    nodes: Vec<Namespace>,
}

impl Network {
    /// Creates a fully connected network.
    ///
    /// # Errors
    /// The kernel lacks a required feature.
    pub fn new(nodes: usize) -> Result<Network, String> {
        let hub = Namespace::new()?;
        let nodes = (0..nodes).map(|_| Namespace::new()).collect::<Result<Vec<_>, _>>()?;
        let network = Network { hub, nodes };
        network.hub.inside(|| network.connect());
        Ok(network)
    }

    fn connect(&self) {
        let ip = |line: &str| tool("ip", &line.split(' ').collect::<Vec<_>>());
        ip("link set lo up");
        ip("link add hub type bridge");
        ip("link set hub up");
        for id in 1..=self.nodes.len() {
            ip(&format!("addr add {}/24 dev hub", proxy_host(id)));
        }
        for (id, node) in (1..).zip(&self.nodes) {
            ip(&format!("link add node{id} type veth peer name hub netns {}", node.path()));
            ip(&format!("link set node{id} master hub up"));
            node.inside(|| {
                ip("link set lo up");
                ip(&format!("addr add {}/24 dev hub", node_host(id)));
                ip("link set hub up");
            });
        }
    }

    /// Returns the namespace of the clients.
    pub fn hub(&self) -> &Namespace {
        &self.hub
    }

    /// Returns the namespace of a node.
    pub fn node(&self, id: usize) -> &Namespace {
        &self.nodes[id - 1]
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        let from = node_host(from);
        self.node(to).inside(|| tool("iptables", &["-A", "INPUT", "-s", &from, "-j", "DROP"]));
    }

    /// Drops all packets between two nodes.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops the TCP packets that a node receives from or for a range of ports.
    pub fn block_ports(&self, id: usize, first: u16, last: u16) {
        let ports = format!("{first}:{last}");
        for side in ["--sport", "--dport"] {
            let rule = ["-A", "INPUT", "-p", "tcp", side, &ports, "-j", "DROP"];
            self.node(id).inside(|| tool("iptables", &rule));
        }
    }

    /// Drops all packets that a node sends. It still answers ARP, so connections to it time out
    /// instead of failing.
    pub fn unplug(&self, id: usize) {
        self.node(id).inside(|| tool("iptables", &["-A", "OUTPUT", "-j", "DROP"]));
    }

    /// Reverts [`Self::unplug`].
    pub fn plug(&self, id: usize) {
        self.node(id).inside(|| tool("iptables", &["-D", "OUTPUT", "-j", "DROP"]));
    }

    /// Removes all partitions, and unblocks all ports.
    pub fn heal(&self) {
        for node in &self.nodes {
            node.inside(|| tool("iptables", &["-F", "INPUT"]));
        }
    }
}

/// The address of a node.
pub fn node_host(id: usize) -> String {
    format!("10.77.0.{id}")
}

/// The address of a node's proxy.
pub fn proxy_host(id: usize) -> String {
    format!("10.77.0.{}", 100 + id)
}
