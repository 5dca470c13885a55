//! Starts servers with a Memcached port, and sends them text requests.

use std::net::TcpStream;
use std::process::Command;

use crate::support::client::Raw;
use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::server::Server;
use crate::support::until;

/// Starts a single node. Returns it with the address of its Memcached port.
pub fn node(flags: &[&str]) -> (Server, String) {
    let address = free_address();
    (Server::start(&[&["--memcached-listen", &address], flags].concat()), address)
}

/// Starts three voters. Returns them with the addresses of their Memcached ports, in id order.
pub fn cluster(flags: &[&str]) -> (Cluster, [String; 3]) {
    start(Cluster::prepare(3, 0, flags))
}

/// Like [`cluster`], for nodes that are prepared.
pub fn start(mut cluster: Cluster) -> (Cluster, [String; 3]) {
    let addresses = [(); 3].map(|()| free_address());
    for (id, address) in (1..).zip(&addresses) {
        cluster.start_node_with(id, &["--memcached-listen", address]);
    }
    cluster.leader();
    (cluster, addresses)
}

/// Starts the real memcached. Returns it with its address.
pub fn memcached(flags: &[&str]) -> (Process, String) {
    let address = free_address();
    let mut command = Command::new("memcached");
    command.args(["--user=root", "--threads=1", "--udp-port=0", "--listen", &address]).args(flags);
    let process = Process::start(&mut command);
    until("memcached listens", || TcpStream::connect(&address).ok());
    (process, address)
}

/// Sends lines, and returns the lines of their replies. Both are separated by `|`.
pub fn ask(connection: &mut Raw, lines: &str) -> String {
    connection.send(format!("{}\r\nmn\r\n", lines.replace('|', "\r\n")).as_bytes());
    let line = || connection.line().expect("the connection is open").trim_end().to_owned();
    std::iter::repeat_with(line).take_while(|line| line != "MN").collect::<Vec<_>>().join("|")
}
