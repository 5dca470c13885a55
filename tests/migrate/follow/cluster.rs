//! A Redis Cluster as the source and as the destination.

use rustix::process::Signal;

use super::{Importer, Source, assert_equal, call, cli, load_library, run};
use crate::support::ports::free_address;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// Starts two primaries and a replica of the second. The tag `b` is in slot 3300 of the first
/// primary, and `a` is in slot 15495 of the second.
fn start_cluster() -> [Source; 3] {
    let buses = [(); 3].map(|()| free_address().rsplit(':').next().unwrap().to_owned());
    let nodes = buses.each_ref().map(|port| {
        Source::start(&format!("--cluster-enabled yes --cluster-port {port} --hz 100"))
    });
    nodes[0].run("CLUSTER SET-CONFIG-EPOCH 1; CLUSTER ADDSLOTSRANGE 0 8191");
    nodes[1].run("CLUSTER SET-CONFIG-EPOCH 2; CLUSTER ADDSLOTSRANGE 8192 16383");
    for (from, to) in [(0, 1), (0, 2), (1, 2)] {
        nodes[from].run(&format!(
            "CLUSTER MEET {} {}",
            nodes[to].address.replace(':', " "),
            buses[to]
        ));
    }
    let primary = id(&nodes[1]);
    nodes[2].wait_for("CLUSTER NODES", &primary);
    nodes[2].run(&format!("CLUSTER REPLICATE {primary}"));
    nodes.iter().for_each(|node| node.wait_for("CLUSTER INFO", "cluster_state:ok"));
    nodes[2].wait_for("INFO replication", "master_link_status:up");
    nodes
}

fn id(node: &Source) -> String {
    node.run("CLUSTER MYID").replace("$40 ", "")
}

mod slow {
    use super::*;

    #[test]
    fn a_cluster_is_followed_through_a_flush_a_resharding_and_a_failover() {
        let (server, [first, second, replica]) = (Server::start(&[]), start_cluster());
        let target = server.address();
        let wait_for_key = |key: &str| {
            until(key, || (run(target, &format!("EXISTS {key}")) == ":1").then_some(()));
        };
        first.run("MSET {b}1 1 {b}2 2");
        second.run("MSET {a}1 1 {a}2 2");
        let mut importer = Importer::start(target, &replica.url);
        importer.wait_for("in sync");
        for node in [&first, &second] {
            load_library(&node.address, "gone");
            load_library(&node.address, "kept");
            node.run("FUNCTION DELETE gone");
        }
        first.run("FLUSHALL; RPUSH {b}moved 1; SET {b}flushed 1");
        wait_for_key("{b}flushed");
        assert_eq!(run(target, "EXISTS {a}1 {a}2 {b}1 {b}2"), ":2");
        assert_equal(target, &first);

        second.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&first)));
        first.run(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&second)));
        let to = second.address.replace(':', " ");
        first.run(&format!("MIGRATE {to}  0 30000 KEYS {{b}}moved {{b}}flushed"));
        importer.wait_for("resharding");
        cli(target, &format!("verify --against {}", first.url)).expect(1, "slots are moving");
        for node in [&second, &first] {
            node.run(&format!("CLUSTER SETSLOT 3300 NODE {}", id(&second)));
        }
        second.run("RPUSH {b}moved 2; SET {b}resharded 1");
        wait_for_key("{b}resharded");
        importer.wait_for("was resharded");
        importer.wait_for("in sync");

        replica.wait_for("CLUSTER NODES", " 3300 ");
        replica.run("CLUSTER FAILOVER");
        replica.wait_for("ROLE", "master");
        replica.run("RPUSH {b}moved 3; SET {a}promoted 1");
        wait_for_key("{a}promoted");
        assert_eq!(run(target, "LRANGE {b}moved 0 -1"), "*3 $1 1 $1 2 $1 3");
        first.wait_for("CLUSTER NODES", &format!("slave {}", id(&replica)));
        assert_equal(target, &first);
        drop(importer);

        for method in ["", " --scan"] {
            cli(target, &format!("import --replace --from {}{method}", first.url))
                .expect(0, "6 keys");
            assert_equal(target, &first);
        }
        run(target, "MSET a 1 b 1 c 1 d 1 e 1 f 1");
        let export = format!("export --overwrite --to {}", first.url);
        cli(target, &export).expect(0, "exported 12 keys");
        assert_equal(target, &first);
        run(target, "SELECT 1; SET other 1");
        cli(target, &export).expect(1, "has no database 1");
    }

    #[test]
    fn a_cluster_is_switched_and_then_follows_kvorum() {
        let (server, [first, second, replica]) = (Server::start(&[]), start_cluster());
        let target = server.address();
        first.run("MSET {b}1 1 {b}2 2");
        second.run("MSET {a}1 1 {a}2 2");
        cli(target, &format!("import --follow --switch --from {}", first.url))
            .expect(0, "switched");
        for (node, key) in [(&first, "b"), (&second, "a")] {
            let reply = call(&mut Resp::connect(&node.address), &format!("SET {key} 1"));
            assert!(reply.starts_with("-NOREPLICAS"), "{reply}");
            node.run("CONFIG SET min-replicas-to-write 0");
        }

        run(target, "DEL {a}1 {b}1");
        let mut exporter = Importer::export(target, &format!("{} --replace", first.url));
        exporter.wait_for("in sync");
        load_library(target, "library");
        run(target, "RENAME {a}2 {b}3; MSET a 1 b 2 c 3 d 4");
        first.wait_for("GET b", "2");
        // A promoted node whose only key is absent from kvorum would count as another Redis.
        second.wait_for("EXISTS {a}2", "0");
        replica.run("CLUSTER FAILOVER");
        first.wait_for("CLUSTER NODES", &format!("slave {}", id(&replica)));
        run(target, "SET a promoted");
        replica.wait_for("GET a", "promoted");
        exporter.wait_for("copying");
        exporter.wait_for("in sync");
        exporter.signal(Signal::TERM);
        exporter.end().expect(0, "--finish");
        assert_equal(target, &first);
    }
}
