//! A write that waits names the reason.

use super::{pipeline, set_large};
use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::http::metric;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

fn delays(client: &mut Resp, reason: &str) -> u64 {
    let (info, name) = (ask(client, "INFO kvorum"), format!("write_delays_{reason}:"));
    info.split_whitespace().find_map(|it| it.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
}

#[test]
fn a_follower_delays_the_writes_to_a_full_cache_itself() {
    let cluster = Cluster::start_with(3, 0, &["--database-limits=0=4mb:lru"]);
    let [mut leader, mut follower] =
        [cluster.leader(), cluster.followers()[0]].map(|id| Resp::connect(cluster.address(id)));
    until("the limit applies", || ask(&mut follower, "INFO memory").find("memory_db0"));
    for round in 0..3 {
        let replies = pipeline(&mut follower, (0..100).map(|key| set_large(100 * round + key)));
        assert!(replies.iter().all(|it| it == "+OK"), "{replies:?}");
    }
    assert!(delays(&mut follower, "database_limit") > 0);
    assert_eq!(delays(&mut leader, "database_limit"), 0, "that would delay all databases");
}

mod slow {
    use super::*;

    #[test]
    fn a_timeout_names_its_reason_on_every_node() {
        let monitors = [free_address(), free_address()];
        let mut cluster =
            Cluster::prepare(2, 1, &["--memory-max=4mb", "--election-timeout-ms=30000"]);
        for (id, monitor) in (1..).zip(&monitors) {
            cluster.start_node_with(id, &["--quorum-timeout-ms=60000", "--http-listen", monitor]);
        }
        cluster.start_node_with(3, &["--quorum-timeout-ms=500"]);
        let leader_id = cluster.leader();
        let (follower, monitor) = (3 - leader_id, &monitors[leader_id - 1]);
        let [mut leader, mut learner] = [leader_id, 3].map(|id| Resp::connect(cluster.address(id)));
        until("the learner forwards", || ask(&mut learner, "SET k v").find("+OK"));
        // Nothing commits, so the window of the memory limit fills up.
        cluster.pause(follower);
        let error = until("the learner names the leader's reason", || {
            pipeline(&mut learner, (0..4).map(set_large)).into_iter().find(|it| it.contains('('))
        });
        assert!(
            error.starts_with("-INDOUBT the write timed out at the leader (replication)"),
            "{error}"
        );
        let name = "kvorum_write_delays_total{reason=\"replication\"}";
        assert!(metric(monitor, name).is_some_and(|count| count > 0.0));
        cluster.resume(follower);
        assert!(delays(&mut leader, "replication") > 0);
        until("writes wait no more", || ask(&mut leader, "INFO kvorum").find("write_delay:none"));
    }

    #[test]
    fn a_follower_with_too_many_forwarded_writes_says_so() {
        let flags = ["--election-timeout-ms=30000", "--quorum-timeout-ms=600000"];
        let cluster = Cluster::start_with(1, 1, &flags);
        let connect = || Resp::connect(cluster.address(2));
        let (mut monitor, mut writers, value) = (connect(), Vec::new(), "v".repeat(1 << 20));
        until("the learner forwards", || ask(&mut monitor, "SET k v").find("+OK"));
        cluster.pause(1);
        until("a write waits", || {
            writers.push(connect());
            writers.last_mut()?.send(&["SET", "k", &value]);
            (delays(&mut monitor, "forwarding") > 0).then_some(())
        });
        cluster.resume(1);
        writers.iter_mut().for_each(|it| assert_eq!(it.next().trim_end(), "+OK"));
    }

    #[test]
    fn writes_wait_for_stalled_value_files_and_say_so() {
        let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(400)) else { return };
        let data = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(disk.path(), data.path().join("values")).unwrap();
        let server =
            Server::start_in(data.path(), &["--resident-max=16mb", "--quorum-timeout-ms=500"]);
        let (mut client, _frozen) = (Resp::connect(server.address()), disk.freeze());
        let replies = (0..2000).map(|key| ask(&mut client, &set_large(key)));
        let mut errors = replies.filter(|it| it.starts_with("-TRYAGAIN"));
        assert!(errors.any(|it| it.contains("timed out (value_files)")));
    }
}
