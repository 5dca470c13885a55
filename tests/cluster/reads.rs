//! The confirmation of reads: the read lease, and `WATCH` without a round.

use crate::support::cluster::Cluster;
use crate::support::disk::{self, SmallDisk};
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::until;

const LEASE: [&str; 2] = ["--read-lease-ms", "1000"];

fn await_lease(cluster: &Cluster) -> usize {
    until("the leader holds the lease", || {
        let leader = cluster.leader();
        cluster.text(leader).ask("STATUS").contains(" read_lease=yes").then_some(leader)
    })
}

#[test]
fn a_restart_without_the_lease_waits_for_the_last_promise() {
    let mut cluster = Cluster::prepare(1, 0, &[]);
    cluster.start_node_with(1, &LEASE);
    cluster.kill(1);
    for waits in [true, false] {
        cluster.start_node(1);
        let log = cluster.terminate(1).stderr;
        assert_eq!(log.contains("waiting 1000 ms for the end of an earlier read lease"), waits);
    }
}

#[test]
fn a_node_with_a_full_disk_starts_with_a_new_lease() {
    let Some(disk) = disk::is_allowed().then(|| SmallDisk::new(128)) else { return };
    let data = disk.path().join("data");
    assert_eq!(Server::start_in(&data, &[]).text().ask("SET key value"), "OK");
    let _ballast = disk.fill_completely();
    assert_eq!(Server::start_in(&data, &LEASE).text().ask("GET key"), "VALUE value");
}

#[test]
fn an_invalid_lease_is_refused() {
    for value in ["5", "2001", "1s", "yes"] {
        let data = tempfile::tempdir().unwrap();
        let Err(exit) = Server::try_start(data.path(), &["--read-lease-ms", value]) else {
            panic!("{value}")
        };
        assert!(exit.stderr.contains("milliseconds from 30 to 2000"), "{}", exit.stderr);
    }
}

fn send_transaction(client: &mut Resp, key: &str) {
    for words in [&["WATCH", key][..], &["MULTI"], &["INCR", key], &["EXEC"]] {
        client.send(words);
    }
}

#[test]
fn exec_is_aborted_after_a_watch_without_a_leader_unless_that_is_repeated() {
    let mut cluster = Cluster::start_with(2, 0, &["--quorum-timeout-ms", "300"]);
    let mut clients = [(); 2].map(|()| Resp::connect(cluster.address(1)));
    cluster.kill(2);
    clients.iter_mut().for_each(|client| assert!(ask(client, "WATCH k").starts_with('-')));
    cluster.start_node(2);
    cluster.leader();
    let [unguarded, repeating] = &mut clients;
    let replies = unguarded.pipeline(&["MULTI", "INCR k", "EXEC"]);
    assert!(replies[2].starts_with("-EXECABORT"), "{replies:?}");
    until("it watches", || (ask(repeating, "WATCH k") == "+OK").then_some(()));
    assert_eq!(repeating.pipeline(&["MULTI", "INCR k", "EXEC"])[2], "*1 :1 ");
}

#[test]
fn a_blocking_pop_waits_for_its_connections_writes_and_sees_them() {
    let flags = ["--election-timeout-ms", "4000", "--quorum-timeout-ms", "60000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let [mut client, mut other] = [(); 2].map(|()| Resp::connect(cluster.address(leader)));
    assert_eq!(ask(&mut client, "RPUSH jobs a b"), ":2");
    let last = || cluster.node(leader).status_number("last");
    for (write, reply, job) in [("INCR done", ":1 ", "a"), ("LPOP jobs", "$1 b ", "c")] {
        let before = last();
        followers.iter().for_each(|id| cluster.pause(*id));
        for line in [write, "BLPOP jobs 0", "ECHO end"] {
            client.send(&Vec::from_iter(line.split(' ')));
        }
        until("only the write is in the log", || (last() == before + 1).then_some(()));
        followers.iter().for_each(|id| cluster.resume(*id));
        assert_eq!(client.next(), reply);
        if job == "c" {
            assert_eq!(ask(&mut other, "RPUSH jobs c"), ":1");
        }
        assert_eq!(client.next() + &client.next(), format!("*2 $4 jobs $1 {job} $3 end "));
    }

    // The element stays available while a `WAIT` holds back the connection's replies.
    assert_eq!(ask(&mut other, "RPUSH jobs d"), ":1");
    cluster.pause(followers[0]);
    for line in ["INCR done", "WAIT 2 0", "BLPOP jobs 0"] {
        client.send(&Vec::from_iter(line.split(' ')));
    }
    assert_eq!(client.next(), ":2 ");
    assert_eq!(ask(&mut other, "LPOP jobs"), "$1 d");
    cluster.resume(followers[0]);
}

#[test]
fn pipelined_watches_of_a_missing_and_an_existing_key_keep_their_versions() {
    let cluster = Cluster::start(3);
    let mut client = Resp::connect(cluster.address(cluster.leader()));
    assert_eq!(ask(&mut client, "SET a 0"), "+OK");
    client.send(&["WATCH", "missing"]);
    send_transaction(&mut client, "a");
    assert_eq!([(); 5].map(|()| client.next()).concat(), "+OK +OK +OK +QUEUED *1 :1 ");
}

#[test]
fn a_pipelined_watch_passes_no_write_of_another_connection() {
    let flags = ["--election-timeout-ms", "4000", "--quorum-timeout-ms", "60000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let [mut client, mut other] = [(); 2].map(|()| Resp::connect(cluster.address(leader)));
    assert_eq!(ask(&mut client, "MSET a 0 b 0"), "+OK");
    let last = || cluster.node(leader).status("last").parse::<u64>().unwrap();
    let before = last();
    followers.iter().for_each(|id| cluster.pause(*id));
    other.send(&["SET", "b", "7"]);
    until("the other write is in the log", || (last() > before).then_some(()));
    ["a", "b"].iter().for_each(|key| send_transaction(&mut client, key));
    until("the first transaction is in the log", || (last() > before + 1).then_some(()));
    followers.iter().for_each(|id| cluster.resume(*id));
    for count in [1, 8] {
        let replies = [(); 4].map(|()| client.next());
        assert_eq!(replies.concat(), format!("+OK +OK +QUEUED *1 :{count} "));
    }
}

#[test]
fn an_only_voter_with_a_lease_leads_when_it_is_ready() {
    let mut cluster = Cluster::start_with(1, 1, &LEASE);
    cluster.kill(1);
    cluster.start_node(1);
    assert_eq!(cluster.node(1).status("role"), "leader");
}

mod slow {
    use super::*;

    #[test]
    fn reads_under_a_lease_need_no_round_and_survive_a_failover() {
        const READS: u64 = 1000;
        let mut cluster = Cluster::start_with(3, 0, &[&LEASE[..], &["--trace-peers"]].concat());
        let leader = await_lease(&cluster);
        let mut client = Resp::connect(cluster.address(leader));
        assert_eq!(ask(&mut client, "INCR n"), ":1");
        (0..READS).for_each(|_| assert_eq!(ask(&mut client, "GET n"), "$1 1"));
        let log = cluster.terminate(leader).stderr;
        let rounds = log.split(" round=").skip(1).filter_map(|it| it.split_whitespace().next());
        let last_round = rounds.filter_map(|it| it.parse::<u64>().ok()).max().unwrap();
        assert!(last_round < READS / 2, "{last_round} rounds");

        cluster.start_node(leader);
        let leader = await_lease(&cluster);
        cluster.kill(leader);
        let successor = await_lease(&cluster);
        assert_eq!(ask(&mut Resp::connect(cluster.address(successor)), "GET n"), "$1 1");
    }

    #[test]
    fn pipelined_transactions_reach_the_log_without_a_round() {
        let flags = ["--election-timeout-ms", "4000", "--quorum-timeout-ms", "60000"];
        let cluster = Cluster::start_with(3, 0, &flags);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let mut client = Resp::connect(cluster.address(leader));
        assert_eq!(ask(&mut client, "MSET a 0 b 0 c 0"), "+OK");
        assert_eq!(ask(&mut client, "INCR warm"), ":1");
        let last = || cluster.node(leader).status("last").parse::<u64>().unwrap();
        let before = last();
        followers.iter().for_each(|id| cluster.pause(*id));
        // The second transaction on `a` must see the first.
        ["a", "b", "c", "a", "missing"].iter().for_each(|key| send_transaction(&mut client, key));
        until("all transactions are in the log", || (last() >= before + 5).then_some(()));
        assert_eq!(last(), before + 5);
        followers.iter().for_each(|id| cluster.resume(*id));
        for count in [1, 1, 1, 2, 1] {
            let replies = [(); 4].map(|()| client.next());
            assert_eq!(replies.concat(), format!("+OK +OK +QUEUED *1 :{count} "));
        }
    }
}
