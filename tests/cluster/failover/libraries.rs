//! Sentinel clients and cluster clients, unmodified, while the leader is killed or cut off.
//! `tests/install --all` installs them.

use std::process::Command;

use super::{Nodes, ask};
use crate::support::certificates::Certificates;
use crate::support::cluster::Cluster;
use crate::support::process::Process;
use crate::support::resp::Resp;
use crate::support::until;

const PASSWORD: &str = "a long enough password";

/// Each library, with the interpreter and the script that use it.
const LIBRARIES: [(&str, &str, &str); 4] = [
    ("redis-py", "python3", "writer.py"),
    ("ioredis", "node", "writer.js"),
    ("node-redis", "node", "writer.js"),
    ("valkey-glide", "python3", "writer.py"),
];

/// Runs a writer for each library and each of `modes`, and makes the leader `fail`. Each writer
/// must continue, and lose no acknowledged write.
fn writers_follow_the_leader(
    nodes: &mut Nodes,
    modes: &[(&str, String)],
    variables: &[(&str, &str)],
    connect: impl Fn(&str) -> Resp,
    fail: impl FnOnce(&mut Cluster, usize),
) {
    let mut writers = Vec::new();
    for (number, (mode, servers)) in modes.iter().enumerate() {
        for (library, interpreter, script) in LIBRARIES {
            if (library, *mode) == ("valkey-glide", "sentinel") {
                // It has no support for Sentinel.
                continue;
            }
            let key = format!("{library}:{mode}:{number}");
            let mut command = Command::new(interpreter);
            command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/failover"));
            command.args([script, library, mode, servers, &key]).envs(variables.iter().copied());
            // A writer ends with its input.
            writers.push((key, Process::start(&mut command)));
        }
    }
    let await_progress = |client: &mut Resp| {
        for (key, _) in &writers {
            let mut count = || ask(client, &format!("SCARD {key}"))[1..].parse::<u64>().ok();
            // The first new element may have been in flight.
            let target = until("the node serves reads", &mut count) + 2;
            until(&format!("{key} grows"), || count().filter(|count| *count >= target));
        }
    };
    let mut clients = [1, 2, 3].map(|id| connect(nodes.cluster.address(id)));
    await_progress(&mut clients[0]);
    let is_leader = |client: &mut Resp| ask(client, "ROLE").contains("master");
    let leader = until("there is a leader", || clients.iter_mut().position(is_leader));
    fail(&mut nodes.cluster, leader + 1);
    await_progress(&mut clients[(leader + 1) % 3]);
    writers.iter_mut().for_each(|(_, writer)| writer.close_stdin());
    for (key, mut writer) in writers {
        let output = writer.output();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains(" lost=0\n"), "{key}: {output:?}");
    }
}

mod programs {
    use super::*;

    #[test]
    fn libraries_follow_the_leader() {
        let mut nodes = Nodes::start(&["--follower-writes", "redirect"]);
        let modes = [
            ("sentinel", nodes.cluster.servers()),
            ("sentinel", nodes.sentinel_ports.join(",")),
            ("cluster", nodes.cluster_ports.join(",")),
        ];
        writers_follow_the_leader(&mut nodes, &modes, &[], Resp::connect, Cluster::kill);
    }

    #[test]
    fn libraries_leave_a_former_leader_that_refuses_writes() {
        let mut nodes = Nodes::start(&["--follower-writes", "redirect"]);
        let modes = [("sentinel", nodes.sentinel_ports.join(","))];
        writers_follow_the_leader(&mut nodes, &modes, &[], Resp::connect, |cluster, id| {
            let mut client = Resp::connect(cluster.address(id));
            until("the failover starts", || {
                ask(&mut client, "SENTINEL failover mymaster").find("+OK")
            });
            until("another node is the leader", || (cluster.leader() != id).then_some(()));
        });
    }

    #[test]
    fn libraries_leave_a_leader_that_is_cut_off() {
        let mut nodes = Nodes::prepare(&[]);
        let relays = nodes.cluster.relay_peers();
        (1..=3).for_each(|id| nodes.cluster.start_node(id));
        nodes.await_addresses(Resp::connect);
        // The libraries ask their first seed first.
        let first = nodes.cluster.leader() - 1;
        let seeds = |ports: &[String]| [&ports[first..], &ports[..first]].concat().join(",");
        let modes =
            [("sentinel", seeds(&nodes.sentinel_ports)), ("cluster", seeds(&nodes.cluster_ports))];
        writers_follow_the_leader(&mut nodes, &modes, &[], Resp::connect, |_, id| {
            relays[id - 1].cut()
        });
    }

    #[test]
    fn libraries_follow_the_leader_with_a_password_and_tls() {
        let (certificates, file) = (Certificates::new(), tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&file, PASSWORD).unwrap();
        let tls = certificates.flags("node");
        let mut flags = vec!["--follower-writes", "forward"];
        flags.extend(["--password-file", file.path().to_str().unwrap()]);
        flags.extend(tls.iter().map(String::as_str));
        let mut nodes = Nodes::launch(&flags);
        let connect = |address: &str| {
            let mut client = Resp::connect(address);
            assert_eq!(client.ask(&["AUTH", PASSWORD]), ["+OK "]);
            client
        };
        nodes.await_addresses(connect);
        let refusal = "-NOAUTH Authentication required.";
        assert_eq!(ask(&mut nodes.sentinel_client(1), "SENTINEL masters"), refusal);
        assert_eq!(ask(&mut nodes.cluster_client(1), "CLUSTER SLOTS"), refusal);
        assert_eq!(ask(&mut nodes.cluster_client(1), "MGET a b"), refusal);
        let modes = [
            ("sentinel", nodes.sentinel_ports.join(",")),
            ("cluster", nodes.cluster_ports.join(",")),
        ];
        let ca = certificates.word("ca.crt");
        let variables = [("PASSWORD", PASSWORD), ("CA", &ca)];
        writers_follow_the_leader(&mut nodes, &modes, &variables, connect, Cluster::kill);
    }
}
