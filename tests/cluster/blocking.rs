//! Blocking commands in a cluster.

use std::thread;

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::until;

const UNBLOCKED: &str = "-UNBLOCKED force unblock from blocking operation, instance state changed \
    (master -> replica?) ";

const REDIRECT: [&str; 2] = ["--follower-writes", "redirect"];
const FORWARD: [&str; 2] = ["--follower-writes", "forward"];

const XREAD: [&str; 6] = ["XREAD", "BLOCK", "0", "STREAMS", "s", "$"];

/// Returns a connection that is blocked on `k` at the leader.
fn block(cluster: &Cluster, leader: usize) -> Resp {
    let mut control = Resp::connect(cluster.address(leader));
    // A write succeeds only once all members have reported their release.
    until("a list is accepted", || (control.ask(&["LPOP", "k"]) == ["$-1 "]).then_some(()));
    block_on(cluster.address(leader), &["BLPOP", "k", "0"])
}

/// Returns the only connection that is blocked at a node.
fn block_on(address: &str, command: &[&str]) -> Resp {
    let [mut control, mut client] = [address; 2].map(Resp::connect);
    client.send(command);
    until("the client is blocked", || {
        control.ask(&["INFO", "clients"])[0].contains("blocked_clients:1\r\n").then_some(())
    });
    client
}

fn transfer(cluster: &Cluster) {
    let leader = cluster.leader();
    until("another node is the leader", || {
        (cluster.leader() != leader).then_some(()).or_else(|| {
            cluster.text(leader).ask("TRANSFER");
            None
        })
    });
}

#[test]
fn the_leader_serves_blocked_clients_and_a_follower_refuses_them() {
    let cluster = Cluster::start_with(3, 0, &REDIRECT);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    // The read that confirms a timeout or a subscription does not depend on the type of any key.
    let mut other = Resp::connect(cluster.address(leader));
    assert_eq!(other.ask(&["RPUSH", "", "a"]), [":1 "]);
    assert_eq!(other.ask(&["BLPOP", "k", "0.001"]), ["*-1 "]);
    assert_eq!(other.ask(&["RPUSH", "k", "a"]), [":1 "]);
    assert_eq!(client.next(), "*2 $1 k $1 a ");

    let mut at_follower = Resp::connect(cluster.address(cluster.followers()[0]));
    let refusal = "-READONLY You can't write against a read only replica. ";
    assert_eq!(at_follower.ask(&["BLPOP", "k", "0"]), [refusal]);
    assert_eq!(at_follower.ask(&["SUBSCRIBE", "all"]), ["*3 $9 subscribe $3 all :1 "]);
}

#[test]
fn a_transfer_of_leadership_unblocks_clients() {
    let cluster = Cluster::start_with(3, 0, &REDIRECT);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    transfer(&cluster);
    assert_eq!(client.next(), UNBLOCKED);
}

#[test]
fn a_leader_without_a_quorum_unblocks_clients_and_reports_no_timeout() {
    let mut cluster = Cluster::start_with(3, 0, &REDIRECT);
    let leader = cluster.leader();
    let mut client = block(&cluster, leader);
    cluster.followers().into_iter().for_each(|follower| cluster.kill(follower));
    // A null would claim that the list was empty, which this node cannot confirm.
    let mut late = Resp::connect(cluster.address(leader));
    late.send(&["BLPOP", "k", "0.001"]);
    let reply = late.try_next();
    assert!(reply.as_ref().is_none_or(|reply| reply == UNBLOCKED), "{reply:?}");
    assert_eq!(client.next(), UNBLOCKED);
}

fn add_entry(cluster: &Cluster, id: &str) {
    // A stream is accepted only once all members have reported their release.
    until("the entry is added", || {
        let mut leader = Resp::connect(cluster.address(cluster.leader()));
        (leader.ask(&["XADD", "s", id, "f", "v"]) == [format!("$3 {id} ")]).then_some(())
    });
}

fn entry(id: &str) -> String {
    format!("*1 *2 $1 s *1 *2 $3 {id} *2 $1 f $1 v ")
}

#[test]
fn xread_waits_on_every_node_and_across_a_change_of_leader() {
    let mut cluster = Cluster::start_with(3, 1, &[]);
    add_entry(&cluster, "1-1");
    let mut readers = [1, 2, 3, 4].map(|id| block_on(cluster.address(id), &XREAD));
    transfer(&cluster);
    let killed = cluster.leader();
    cluster.kill(killed);
    add_entry(&cluster, "2-1");
    cluster.running().for_each(|id| assert_eq!(readers[id - 1].next(), entry("2-1")));
}

#[test]
fn a_lagging_learner_resolves_the_last_id_after_it_has_caught_up() {
    let cluster = Cluster::start_with(1, 1, &[]);
    add_entry(&cluster, "1-1");
    cluster.wait_until_applied(&[2]);
    let mut reader = Resp::connect(cluster.address(2));
    reader.received();
    cluster.pause(2);
    let added = Resp::connect(cluster.address(1)).ask(&["XADD", "s", "2-1", "f", "v"]);
    assert_eq!(added, ["$3 2-1 "]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "+"]);
    cluster.resume(2);
    assert_eq!(reader.next(), entry("2-1"));
}

#[test]
fn a_claim_and_a_batch_wait_at_a_learner_across_a_change_of_leader() {
    let cluster = Cluster::start_with(3, 1, &FORWARD);
    add_entry(&cluster, "1-1");
    let mut client = Resp::connect(cluster.address(4));
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    assert_eq!(client.ask(&words("XGROUP CREATE s g 0")), ["+OK "]);
    client.ask(&words("XREADGROUP GROUP g a STREAMS s >"));
    let claim = words("XREADGROUP GROUP g b CLAIM 3600000 BLOCK 0 STREAMS s >");
    let mut consumer = block_on(cluster.address(4), &claim);
    let batch = words("BLMOVEM k to LEFT RIGHT 0 EXACTLY 2 BULK");
    let mut worker = block_on(cluster.address(1), &batch);
    client.ask(&words("RPUSH k a"));
    transfer(&cluster);
    client.ask(&words("XCLAIM s g a 0 1-1 IDLE 3599800 JUSTID"));
    client.ask(&words("RPUSH k b"));
    let reply = consumer.next();
    assert!(reply.starts_with("*1 *2 $1 s *1 *4 $3 1-1 ") && reply.ends_with(" :1 "), "{reply}");
    assert_eq!(worker.next(), "*2 $1 a $1 b ");
}

#[test]
fn forwarding_workers_wait_on_any_node_without_writing_and_across_changes_of_leader() {
    let mut cluster = Cluster::start_with(3, 1, &FORWARD);
    let mut learner = Resp::connect(cluster.address(4));
    add_entry(&cluster, "1-1");
    assert_eq!(learner.ask(&["XGROUP", "CREATE", "s", "g", "$"]), ["+OK "]);
    let read = |ms| ["XREADGROUP", "GROUP", "g", "a", "BLOCK", ms, "STREAMS", "s", ">"];
    assert_eq!(learner.ask(&read("1")), ["*-1 "]);

    let leader = cluster.leader();
    let last = cluster.node(leader).status_number("last");
    assert_eq!([learner.ask(&read("1")), learner.ask(&["BLPOP", "k", "0.001"])], [["*-1 "]; 2]);
    let mut workers = [1, 2, 3].map(|id| block_on(cluster.address(id), &["BLPOP", "k", "0"]));
    let mut consumer = block_on(cluster.address(4), &read("0"));
    assert_eq!(cluster.node(leader).status_number("last"), last);

    transfer(&cluster);
    cluster.kill(cluster.leader());
    assert_eq!(learner.ask(&["RPUSH", "k", "a", "a"]), [":2 "]);
    for id in cluster.running().filter(|id| *id != 4) {
        assert_eq!(workers[id - 1].next(), "*2 $1 k $1 a ");
    }
    add_entry(&cluster, "2-1");
    assert_eq!(consumer.next(), entry("2-1"));
}

#[test]
fn a_pop_at_a_lagging_learner_finds_an_element_that_was_pushed_before() {
    let cluster = Cluster::start_with(1, 1, &FORWARD);
    add_entry(&cluster, "1-1");
    let mut worker = Resp::connect(cluster.address(2));
    assert_eq!(worker.ask(&["LPOP", "k"]), ["$-1 "]);
    cluster.pause(2);
    assert_eq!(Resp::connect(cluster.address(1)).ask(&["RPUSH", "k", "a"]), [":1 "]);
    worker.send(&["BLPOP", "k", "0.001"]);
    cluster.resume(2);
    assert_eq!(worker.next(), "*2 $1 k $1 a ");
}

mod slow {
    use super::*;

    #[test]
    fn no_client_hangs_on_a_node_that_has_lost_its_cluster() {
        let arguments = [FORWARD, ["--quorum-timeout-ms", "1500"]].concat();
        let mut cluster = Cluster::start_with(2, 2, &arguments);
        let mut reader = block_on(cluster.address(3), &XREAD);
        let mut worker = block_on(cluster.address(4), &["BLPOP", "k", "0"]);
        [1, 2].into_iter().for_each(|id| cluster.kill(id));
        assert_eq!([reader.try_next(), worker.try_next()], [None, None]);
        let mut late = Resp::connect(cluster.address(4));
        late.send(&["BLPOP", "k", "0.1"]);
        assert_eq!(late.try_next(), None);
    }

    #[test]
    fn forwarding_workers_on_three_nodes_get_every_job_once_while_leaders_change() {
        const JOBS: usize = 300;
        let mut cluster = Cluster::start_with(3, 3, &FORWARD);
        let work = |(id, timeout)| {
            let mut worker = Resp::connect(cluster.address(id));
            thread::spawn(move || {
                let pop = || worker.ask(&["BLPOP", "k", "stop", timeout]).remove(0);
                let replies =
                    std::iter::repeat_with(pop).take_while(|reply| !reply.contains("stop"));
                replies.filter(|reply| reply != "*-1 ").collect::<Vec<_>>()
            })
        };
        let workers = [(4, "0"), (5, "0"), (5, "0.001"), (6, "0.001")].map(work);
        let mut producer = Resp::connect(cluster.address(4));
        for number in 0..JOBS {
            producer.send(&["RPUSH", "k", &format!("{number:03}")]);
            match number {
                100 => transfer(&cluster),
                200 => cluster.kill(cluster.leader()),
                _ => {}
            }
            assert!(producer.next().starts_with(':'));
        }
        producer.ask(&["RPUSH", "stop", "1", "2", "3", "4"]);
        let mut replies: Vec<String> =
            workers.into_iter().flat_map(|it| it.join().unwrap()).collect();
        replies.sort();
        assert_eq!(replies, (0..JOBS).map(|it| format!("*2 $1 k $3 {it:03} ")).collect::<Vec<_>>());
    }
}
