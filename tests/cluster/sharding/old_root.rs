//! A root whose voters all start from copies of their directories, while the other group is down.

use std::fs;
use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::process::succeeds;
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::until;

fn reply(cluster: &Cluster, id: usize, command: &str) -> String {
    ask(&mut Resp::connect(cluster.address(id)), command)
}

fn await_reply(cluster: &Cluster, command: &str, text: &str) {
    until(text, || reply(cluster, 1, command).find(text));
}

/// Returns the root after it has run on the copies, been restarted, and reached the other group.
fn restarted_on_copies(are_old: bool) -> [Cluster; 2] {
    let (mut root, mut other) = (Cluster::start(3), Cluster::start(1));
    succeeds(kvorum().args(["shard", "add", other.address(1), "-u", &root.servers()]));
    let copy = |root: &mut Cluster| {
        (1..=3).for_each(|id| root.kill(id));
        for data in (1..=3).map(|id| root.data(id)) {
            succeeds(Command::new("cp").arg("-aT").arg(&data).arg(data.with_extension("copy")));
        }
    };
    if are_old {
        copy(&mut root);
        (1..=3).for_each(|id| root.start_node(id));
    }
    await_reply(&root, "ACL SETUSER ada", "+OK");
    await_reply(&other, "ACL USERS", "ada");
    other.kill(1);
    match are_old {
        true => (1..=3).for_each(|id| root.kill(id)),
        false => copy(&mut root),
    }
    // Each node restarts once before the first election.
    for id in 1..=3 {
        fs::remove_dir_all(root.data(id)).unwrap();
        fs::rename(root.data(id).with_extension("copy"), root.data(id)).unwrap();
        root.start_node(id);
        root.kill(id);
    }
    // Then once with the skipped indexes in its log, and once with a snapshot after them.
    for command in ["SET key 1", "SAVE"] {
        (1..=3).for_each(|id| root.start_node(id));
        await_reply(&root, "SET key 1", "+OK");
        root.wait_until_applied(&[1, 2, 3]);
        (1..=3).for_each(|id| assert_eq!(reply(&root, id, command), "+OK"));
        (1..=3).for_each(|id| root.kill(id));
    }
    other.start_node(1);
    (1..=3).for_each(|id| root.start_node(id));
    [root, other]
}

mod slow {
    use super::*;

    #[test]
    fn old_copies_are_recognized_after_restarts() {
        let [root, other] = restarted_on_copies(true);
        await_reply(&root, "SET key 2", "older data");
        assert!(reply(&other, 1, "ACL USERS").contains("ada"));
    }

    #[test]
    fn current_copies_keep_serving() {
        let [root, other] = restarted_on_copies(false);
        await_reply(&root, "ACL SETUSER bob", "+OK");
        await_reply(&other, "ACL USERS", "bob");
    }
}
