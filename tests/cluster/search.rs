//! Search indexes on several nodes.

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};
use crate::support::store::Store;
use crate::support::until;

const CREATE: &str = "FT.CREATE i SCHEMA n NUMERIC";

fn call(cluster: &Cluster, id: usize, line: &str) -> String {
    ask(&mut Resp::connect(cluster.address(id)), line)
}

/// Adds documents, and searches on every node after each.
#[track_caller]
fn write_and_search(cluster: &Cluster, count: &mut usize) {
    cluster.leader();
    for writer in Vec::from_iter(cluster.running()).repeat(5) {
        *count += 1;
        assert_eq!(call(cluster, writer, &format!("HSET k{count} n {count}")), ":1");
        for id in cluster.running() {
            let found = call(cluster, id, "FT.SEARCH i * NOCONTENT SORTBY n DESC LIMIT 0 1");
            assert_eq!(found, format!("*2 :{count} $5 k{count}"), "node {id}");
        }
    }
}

#[test]
fn every_node_finds_each_write_after_a_failover_a_restart_and_a_snapshot_install() {
    let mut cluster = Cluster::start_with(3, 0, &["--snapshot-log-bytes-min", "1mb"]);
    let (first, count) = (cluster.leader(), &mut 1000);
    call(&cluster, first, "EVAL for\tn=1,1000\tdo\tredis.call('HSET','k'..n,'n',n)end 0");
    assert_eq!(call(&cluster, first, CREATE), "+OK");
    write_and_search(&cluster, count);
    cluster.kill(first);
    write_and_search(&cluster, count);
    cluster.start_node(first);
    write_and_search(&cluster, count);

    // The installed snapshot replaces one that has an index.
    assert_eq!(call(&cluster, first, "SAVE"), "+OK");
    cluster.kill(first);
    write_and_search(&cluster, count);
    let leader = cluster.leader();
    assert_eq!(call(&cluster, leader, "FT.ALIASADD alias i"), "+OK");
    let missed = cluster.node(leader).status_number("commit");
    until("the logs are compacted", || {
        call(&cluster, leader, &format!("SET ballast {}", "x".repeat(900_000)));
        cluster
            .running()
            .all(|id| cluster.node(id).status_number("log_from") > missed)
            .then_some(())
    });
    cluster.start_node(first);
    write_and_search(&cluster, count);
    assert_eq!(call(&cluster, first, "FT.SEARCH alias * LIMIT 0 0"), format!("*1 :{count}"));
}

#[test]
fn a_search_in_a_pipeline_sees_exactly_the_earlier_writes() {
    let cluster = Cluster::start(3);
    assert_eq!(call(&cluster, cluster.leader(), CREATE), "+OK");
    for id in cluster.running() {
        let mut client = Resp::connect(cluster.address(id));
        for number in 10..40 {
            client.send(&["HMSET", "k", "n", &number.to_string()]);
            client.send(&["FT.SEARCH", "i", &format!("@n:[{number} {number}]")]);
        }
        for number in 10..40 {
            assert_eq!(
                client.next() + &client.next(),
                format!("+OK *3 :1 $1 k *2 $1 n $2 {number} ")
            );
        }
    }
}

#[test]
fn indexes_and_sharding_exclude_each_other() {
    let store = Store::launch(&[1, 1], &[]);
    for group in store.groups() {
        assert_eq!(call(group, group.leader(), CREATE), "+OK");
        let refused = store.try_shard(&["add", store.group(2).address(1)]);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains("index"), "{refused:?}");
        assert_eq!(call(group, 1, "FT.DROPINDEX i"), "+OK");
    }
    store.join(2);
    assert!(call(store.root(), 1, CREATE).contains("sharded store"));
}
