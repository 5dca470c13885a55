//! A limit of `CONFIG SET` applies to all members, or is refused.

use crate::support::cluster::Cluster;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::until;

fn get(cluster: &Cluster, id: usize, name: &str) -> String {
    let reply = ask(&mut Resp::connect(cluster.address(id)), &format!("CONFIG GET {name}"));
    reply.rsplit(' ').next().unwrap().to_owned()
}

#[test]
fn a_limit_that_a_follower_accepts_holds_at_all_nodes() {
    let cluster = Cluster::start(3);
    let mut client = Resp::connect(cluster.address(cluster.followers()[0]));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 2mb maxclients 50"), "+OK");
    let replies = [1, 2, 3, 4].map(|key| ask(&mut client, &format!("SETRANGE {key} 1000000 x")));
    assert!(replies[0].starts_with(':') && replies[3].starts_with("-OOM"), "{replies:?}");
    assert_eq!([1, 2, 3].map(|id| get(&cluster, id, "maxclients")), ["50"; 3]);

    let replies = client.pipeline(&["MULTI", "CONFIG SET maxmemory 0", "EXEC"]);
    assert!(replies[2].contains("outside the transaction"), "{replies:?}");
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 0"), "+OK");
    assert_eq!(ask(&mut client, "SETRANGE 4 1000000 x"), ":1000001");
}

#[test]
fn a_limit_survives_a_restart_unless_the_flag_has_changed() {
    let mut cluster = Cluster::start(3);
    let mut client = Resp::connect(cluster.address(cluster.leader()));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 20000000 maxclients 50"), "+OK");
    let original = get(&Cluster::start(1), 1, "maxmemory");
    let changed = &["--memory-max=30000000"][..];
    for (flags, expected) in [(&[][..], "20000000"), (changed, "30000000"), (&[], &original)] {
        cluster.terminate(3);
        cluster.start_node_with(3, flags);
        until("it has the limits", || (get(&cluster, 3, "maxclients") == "50").then_some(()));
        // The node's own record precedes the second of these writes.
        cluster.leader();
        for _ in 0..2 {
            let write = || ask(&mut Resp::connect(cluster.address(3)), "INCR n");
            until("it has caught up", || write().starts_with(':').then_some(()));
        }
        assert_eq!(get(&cluster, 3, "maxmemory"), expected);
    }
    cluster.leader();
    assert_eq!(ask(&mut Resp::connect(cluster.address(1)), "CONFIG SET maxmemory 40000000"), "+OK");
    assert_eq!(get(&cluster, 3, "maxmemory"), "40000000");
}

#[test]
fn a_held_cluster_refuses_a_limit_and_a_pause() {
    let cluster = Cluster::start_with(3, 0, &["--hold-cluster-version=11"]);
    let mut client = Resp::connect(cluster.address(cluster.followers()[0]));
    for line in ["CONFIG SET maxmemory 2mb", "CLIENT PAUSE 1000"] {
        let reply = ask(&mut client, line);
        assert!(reply.starts_with('-') && reply.contains("version"), "{reply}");
    }
    ask(&mut client, "GET k");
    assert!(ask(&mut client, "CONFIG SET maxmemory 2mb").contains("flag and restart"));
}

#[test]
fn a_restore_drops_a_limit_and_a_single_member_can_change_it() {
    let mut cluster = Cluster::start(2);
    let leader = cluster.leader();
    let mut client = Resp::connect(cluster.address(leader));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 20000000"), "+OK");
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    succeeds(kvorum().args(["backup", "--servers", &cluster.servers()]).arg(&backup));
    let mut restored = Cluster::prepare(1, 0, &[]);
    restored.restore(kvorum(), &backup, &[]);
    assert_eq!(ask(&mut Resp::connect(restored.address(1)), "SET k v"), "+OK");
    assert_ne!(get(&restored, 1, "maxmemory"), "20000000");

    let other = (3 - leader).to_string();
    succeeds(kvorum().args(["member", "remove", &other, "--servers", cluster.address(leader)]));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 30000000"), "+OK");
    cluster.terminate(leader);
    cluster.start_node_with(leader, &[]);
    assert_eq!(ask(&mut Resp::connect(cluster.address(leader)), "SET k v"), "+OK");
    assert_eq!(get(&cluster, leader, "maxmemory"), "30000000");
}
