//! A shortcut changes no result: neither a dry run, nor a commit at a follower, nor a pipeline.

mod differential;
mod dry_runs;
mod lag;

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask};

/// Timeouts that even a loaded machine does not reach.
const PATIENT: &[&str] = &["--quorum-timeout-ms=60000", "--election-timeout-ms=3000"];

/// The kind of member that a client uses.
#[derive(Clone, Copy, Debug)]
enum Member {
    OnlyVoter,
    Leader,
    FollowerOfThree,
    FollowerOfFive,
    Learner,
}

impl Member {
    const ALL: [Member; 5] = [
        Member::OnlyVoter,
        Member::Leader,
        Member::FollowerOfThree,
        Member::FollowerOfFive,
        Member::Learner,
    ];

    /// Starts a cluster, and returns it with the id of such a member.
    fn start(self, flags: &[&str]) -> (Cluster, usize) {
        let (voters, learners) = match self {
            Member::OnlyVoter => (1, 1),
            Member::Leader | Member::FollowerOfThree => (3, 0),
            Member::FollowerOfFive => (5, 0),
            Member::Learner => (3, 1),
        };
        let mut cluster = Cluster::start_with(voters, learners, &[PATIENT, flags].concat());
        let id = match self {
            Member::OnlyVoter | Member::Leader => return with_leader(cluster),
            Member::FollowerOfThree | Member::FollowerOfFive => cluster.followers()[0],
            Member::Learner => 4,
        };
        // A restart drops the clocks that it has received in the election.
        cluster.terminate(id);
        cluster.start_node(id);
        assert_eq!(ask(&mut Resp::connect(cluster.address(id)), "INCR started"), ":1");
        (cluster, id)
    }
}

fn with_leader(cluster: Cluster) -> (Cluster, usize) {
    let leader = cluster.leader();
    (cluster, leader)
}

fn last_index(cluster: &Cluster) -> u64 {
    cluster.node(cluster.leader()).status_number("last")
}

/// Returns the number in an integer reply.
#[track_caller]
fn number(reply: &str) -> i64 {
    let digits = reply.trim_end().strip_prefix(':');
    digits.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{reply} is not an integer"))
}

#[test]
fn a_get_counts_as_a_hit_or_a_miss_also_if_it_waits() {
    let cluster = Cluster::start_with(3, 0, PATIENT);
    for id in [cluster.leader(), cluster.followers()[0]] {
        let mut client = Resp::connect(cluster.address(id));
        assert_eq!(ask(&mut client, "CONFIG RESETSTAT"), "+OK");
        let replies = client.pipeline(&["GET none", "SET key 1", "GET key", "GET none", "GET key"]);
        assert_eq!(replies.concat(), "$-1 +OK $1 1 $-1 $1 1 ");
        let info = ask(&mut client, "INFO stats");
        assert!(info.contains("keyspace_hits:2\r\nkeyspace_misses:2\r\n"), "{info}");
    }
}

#[test]
fn a_set_keeps_its_write_quorum_after_a_write_that_needs_a_majority() {
    let flags = ["--write-quorum=1", "--quorum-timeout-ms=1000", "--election-timeout-ms=5000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let mut client = Resp::connect(cluster.address(cluster.leader()));
    assert_eq!(ask(&mut client, "INCR started"), ":1");
    cluster.followers().into_iter().for_each(|id| cluster.pause(id));
    let replies = client.pipeline(&["DEL a", "SET b 1"]);
    assert!(replies[0].contains("may still be applied"), "{}", replies[0]);
    assert_eq!(replies[1], "+OK ");
}
