//! Redis clients at followers and learners, and across a change of leader.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::{SetOnDrop, until};

/// A timeout that even a loaded machine does not reach.
const PATIENT: &[&str] = &["--quorum-timeout-ms", "60000"];

fn connect(cluster: &Cluster, id: usize) -> Resp {
    Resp::connect(cluster.address(id))
}

/// Sends the commands as one pipeline, and returns their replies.
fn ask(client: &mut Resp, lines: &[&str]) -> String {
    lines.iter().for_each(|line| client.send(&line.split(' ').collect::<Vec<_>>()));
    lines.iter().map(|_| client.next()).collect::<String>().trim_end().to_owned()
}

#[test]
fn a_refusal_of_the_leader_reaches_the_client_in_order() {
    let cluster = Cluster::start_with(3, 0, &[PATIENT, &["--memory-max", "4mb"]].concat());
    let mut client = connect(&cluster, cluster.followers()[0]);
    let too_large = format!("SET k {}", "x".repeat(5 << 20));
    let full = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(ask(&mut client, &["SET k 1", &too_large, "GET k"]), format!("+OK {full} $1 1"));
    assert_eq!(ask(&mut client, &[&too_large, "INCR k"]), format!("{full} :2"));
}

#[test]
fn a_write_quorum_above_the_majority_holds_through_a_follower() {
    let flags = ["--write-quorum", "all"];
    let mut cluster = Cluster::start_with(3, 0, &flags);
    let followers = cluster.followers();
    let mut client = connect(&cluster, followers[0]);
    assert_eq!(ask(&mut client, &["SET k 1", "INCR k"]), "+OK :2");
    cluster.kill(followers[1]);
    assert!(ask(&mut client, &["INCR k"]).starts_with("-INDOUBT"));
}

#[test]
fn without_a_leader_a_write_is_refused_at_the_timeout_and_never_applied() {
    let flags = ["--quorum-timeout-ms", "1000"];
    let mut cluster = Cluster::start_with(3, 0, &flags);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    [leader, followers[1]].into_iter().for_each(|id| cluster.kill(id));
    until("no leader", || (cluster.node(followers[0]).status("leader") == "none").then_some(()));
    let mut client = connect(&cluster, followers[0]);
    for command in ["SET k 1", "GET k"] {
        assert!(ask(&mut client, &[command]).starts_with("-TRYAGAIN"));
    }
    cluster.start_node(leader);
    assert_eq!(cluster.text(cluster.leader()).ask("GET k"), "NOT_FOUND");
}

/// Runs `fault` while a client of each of `nodes` pipelines increments and reads of its own
/// counter. Every reply must be the next number. `fault` calls its argument to await progress.
fn count_during(
    cluster: &mut Cluster,
    nodes: &[usize],
    fault: impl FnOnce(&mut Cluster, &dyn Fn()),
) {
    let (is_over, counts) = (AtomicBool::new(false), [const { AtomicU64::new(0) }; 5]);
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_over);
        for &id in nodes {
            let (mut client, is_over, count) = (connect(cluster, id), &is_over, &counts[id]);
            scope.spawn(move || {
                let (read, write) = (format!("GET c{id}"), format!("INCR c{id}"));
                assert_eq!(ask(&mut client, &[&format!("SET c{id} 0")]), "+OK");
                while !is_over.load(SeqCst) {
                    let first = count.load(SeqCst);
                    let expected = (first..first + 8)
                        .map(|old| format!("${} {old} :{} ", old.to_string().len(), old + 1));
                    let replies = ask(&mut client, &[read.as_str(), &write].repeat(8));
                    assert_eq!(replies, expected.collect::<String>().trim_end(), "node {id}");
                    count.store(first + 8, SeqCst);
                }
            });
        }
        let await_progress = || {
            for &id in nodes {
                let goal = counts[id].load(SeqCst) + 80;
                until("increments", || (counts[id].load(SeqCst) >= goal).then_some(()));
            }
        };
        await_progress();
        fault(cluster, &await_progress);
    });
}

mod slow {
    use super::*;

    #[test]
    fn every_kind_of_write_works_through_a_follower_and_a_learner() {
        let cluster = Cluster::start_with(3, 1, PATIENT);
        for id in [cluster.followers()[0], 4] {
            let (mut client, mut other) =
                (connect(&cluster, id), connect(&cluster, cluster.leader()));
            let pipeline =
                ["FLUSHALL", "GET k", "SET k 1", "GET k", "INCR k", "GET k", "DEL k", "GET k"];
            assert_eq!(ask(&mut client, &pipeline), "+OK $-1 +OK $1 1 :2 $1 2 :1 $-1");
            let local = ["READONLY", "SET k 5", "GET k", "SET k 6", "READWRITE"];
            assert_eq!(ask(&mut client, &local), "+OK +OK $1 5 +OK +OK");
            let transaction = ["MULTI", "INCR k", "EXEC"];
            assert_eq!(ask(&mut client, &["SET k 7", "WATCH k"]), "+OK +OK");
            assert_eq!(ask(&mut client, &transaction), "+OK +QUEUED *1 :8");
            assert_eq!(ask(&mut client, &["WATCH k"]), "+OK");
            assert_eq!(ask(&mut other, &["SET k 20"]), "+OK");
            assert_eq!(ask(&mut client, &transaction), "+OK +QUEUED *-1");
            assert_eq!(
                ask(&mut client, &["SET k 1", "WAIT 3 0", "WAITAOF 1 3 0"]),
                "+OK :3 *2 :1 :3"
            );
            let script = "redis.call('SET',KEYS[1],'x');return(string.rep('y',20*2^20))";
            let reply = ask(&mut client, &[&format!("EVAL {script} 1 k"), "GET k"]);
            assert!(reply == format!("$20971520 {} $1 x", "y".repeat(20 << 20)));
            let large = "z".repeat(3 << 20);
            assert_eq!(ask(&mut client, &[&format!("SET k {large}"), "STRLEN k"]), "+OK :3145728");
            assert_eq!(ask(&mut client, &["PUBLISH channel text"]), ":0");
        }
    }

    #[test]
    fn the_permissions_of_the_user_apply() {
        let cluster = Cluster::start_with(3, 0, PATIENT);
        let mut client = connect(&cluster, cluster.followers()[0]);
        let login = ["ACL SETUSER app on >secret ~app:* +@all", "AUTH app secret"];
        assert_eq!(ask(&mut client, &login), "+OK +OK");
        assert_eq!(ask(&mut client, &["SET app:1 x"]), "+OK");
        for command in ["SET other x", "EVAL return(redis.call('SET','other','x')) 0"] {
            let reply = ask(&mut client, &[command]);
            assert!(reply.starts_with('-') && reply.contains("key"), "{reply}");
        }
        assert_eq!(cluster.text(cluster.leader()).ask("GET other"), "NOT_FOUND");
    }

    #[test]
    fn clients_of_all_nodes_see_no_error_while_leadership_moves() {
        let mut cluster = Cluster::start_with(3, 1, PATIENT);
        cluster.leader();
        count_during(&mut cluster, &[1, 2, 3, 4], |cluster, await_progress| {
            for round in 0..8 {
                let old = cluster.leader();
                if round % 4 == 0 {
                    cluster.pause(old);
                    cluster.leader_of(&(1..=3).filter(|id| *id != old).collect::<Vec<_>>());
                    cluster.resume(old);
                } else {
                    until("a transfer", || {
                        cluster.text(old).ask("TRANSFER");
                        (cluster.leader() != old).then_some(())
                    });
                }
                await_progress();
            }
        });
    }

    #[test]
    fn clients_of_surviving_nodes_see_no_error_when_the_leader_is_killed() {
        let mut cluster = Cluster::start_with(3, 1, PATIENT);
        for _ in 0..4 {
            let leader = cluster.leader();
            let survivors: Vec<usize> = (1..=4).filter(|id| *id != leader).collect();
            count_during(&mut cluster, &survivors, |cluster, await_progress| {
                cluster.kill(leader);
                await_progress();
            });
            cluster.start_node(leader);
        }
    }
}
