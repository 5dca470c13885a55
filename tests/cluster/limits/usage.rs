//! Every voter of a cache receives the use of its keys.

use super::pipeline;
use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};
use crate::support::until;

const HOT_KEYS: usize = 500;

fn on_keys(client: &mut Resp, command: &str, name: &str, count: usize, rest: &str) -> Vec<String> {
    pipeline(client, (0..count).map(|at| format!("{command} {name}{at}{rest}")))
}

/// Returns `None` if the node cannot serve reads yet.
fn counts(cluster: &Cluster, id: usize, name: &str) -> Option<Vec<u8>> {
    let replies =
        on_keys(&mut Resp::connect(cluster.address(id)), "OBJECT FREQ", name, HOT_KEYS, "");
    let count = |reply: &String| {
        assert!(!reply.starts_with("-ERR"), "{reply}");
        reply[1..].parse().ok()
    };
    replies.iter().map(count).collect()
}

fn wait_for_hot_keys(cluster: &Cluster, id: usize) {
    until("the node has the counts of the hot keys", || {
        let (cold, hot) = (counts(cluster, id, "cold")?, counts(cluster, id, "hot")?);
        (hot.iter().min() > cold.iter().max()).then_some(())
    });
}

#[test]
fn the_reads_at_a_follower_survive_a_crash_of_each_node_in_turn() {
    let mut cluster = Cluster::start_with(3, 0, &["--memory-max", "32mb", "--evict", "lfu"]);
    let mut client = Resp::connect(cluster.address(cluster.followers()[0]));
    let value = format!(" {}", "x".repeat(900));
    on_keys(&mut client, "SET", "hot", HOT_KEYS, &value);
    on_keys(&mut client, "SET", "cold", 6000, &value);
    (0..200).for_each(|_| _ = on_keys(&mut client, "STRLEN", "hot", HOT_KEYS, ""));
    (1..=3).for_each(|id| wait_for_hot_keys(&cluster, id));
    for id in 1..=3 {
        cluster.kill(id);
        cluster.start_node(id);
        wait_for_hot_keys(&cluster, id);
    }
    let mut client = Resp::connect(cluster.address(cluster.leader()));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 4mb"), "+OK");
    cluster.node(cluster.leader()).wait_for_status("keys", |keys| keys < 4500);
    assert_eq!(on_keys(&mut client, "EXISTS", "hot", HOT_KEYS, ""), [":1"; HOT_KEYS]);
}

#[test]
fn no_touch_covers_reads_that_wait_for_the_leader() {
    let cluster = Cluster::start_with(3, 0, &["--evict", "lfu"]);
    for id in 1..=3 {
        let mut client = Resp::connect(cluster.address(id));
        assert_eq!(ask(&mut client, "CLIENT NO-TOUCH ON"), "+OK");
        assert_eq!(ask(&mut client, &format!("SET key{id} v")), "+OK");
        for command in ["GET", "STRLEN", "MGET", "BITCOUNT"] {
            pipeline(&mut client, (0..200).map(|_| format!("{command} key{id}")));
        }
        let count = ask(&mut client, &format!("OBJECT FREQ key{id}"));
        assert!([":4", ":5"].contains(&&*count), "{count}");
    }
}
