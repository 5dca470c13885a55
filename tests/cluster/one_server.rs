//! On the client port, a cluster answers as one Redis server does.

use std::sync::mpsc;
use std::thread;

use crate::support::cluster::Cluster;
use crate::support::resp::{Resp, ask, encode_text};
use crate::support::server::Server;
use crate::support::until;

/// A subscription waits this long for the other nodes, so that a slow machine loses no count.
const PATIENT: [&str; 2] = ["--election-timeout-ms", "2000"];

fn connect(cluster: &Cluster) -> [Resp; 3] {
    [1, 2, 3].map(|id| Resp::connect(cluster.address(id)))
}

/// Starts three nodes, and waits until each is connected to the others.
fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(3, 0, flags);
    let mut clients = connect(&cluster);
    clients.iter_mut().for_each(|client| drop(ask(client, "CLIENT SETNAME probe")));
    for client in &mut clients {
        until("the node lists the clients of the others", || {
            (ask(client, "CLIENT LIST").matches("name=probe").count() == 3).then_some(())
        });
    }
    cluster
}

fn await_reply(client: &mut Resp, line: &str, expected: &str) {
    until(line, || (ask(client, line) == expected).then_some(()));
}

fn await_blocked(client: &mut Resp) {
    until("a client is blocked", || {
        ask(client, "INFO clients").contains("blocked_clients:1\r\n").then_some(())
    });
}

#[test]
fn every_node_reports_the_role_master_only_on_request() {
    for (flags, masters) in [(&[][..], 1), (&["--report-role", "master"], 3)] {
        let cluster = start(flags);
        for (line, part) in [
            ("INFO replication", "role:master"),
            ("ROLE", "$6 master"),
            ("HELLO 2", "$4 role $6 master"),
            ("CONFIG GET replicaof", "replicaof $0"),
        ] {
            until(line, || {
                let replies = connect(&cluster).map(|mut client| ask(&mut client, line));
                (replies.iter().filter(|it| it.contains(part)).count() == masters).then_some(())
            });
        }
    }
}

#[test]
fn the_only_master_has_no_replicas_whichever_node_leads() {
    let cluster = start(&["--report-role", "master"]);
    for mut client in connect(&cluster) {
        let replies = client.pipeline(&["SET k v", "WAIT 2 0", "WAIT 1 0", "WAIT 0 0"]);
        assert_eq!(replies, ["+OK ", ":2 ", ":1 ", ":0 "]);
        assert_eq!(ask(&mut client, "WAITAOF 1 0 0"), "*2 :1 :0");
        assert!(ask(&mut client, "ROLE").ends_with(" *0"));
        let info = ask(&mut client, "INFO replication");
        assert!(info.contains("connected_slaves:0\r\n") && !info.contains("slave0"), "{info}");
    }
}

#[test]
fn a_large_reply_does_not_confirm_a_subscription_early() {
    let cluster = start(&PATIENT);
    let leader = cluster.node(cluster.leader());
    let [mut client, mut second] = [leader.address(); 2].map(Resp::connect);
    client.ask(&["SET", "k", &"x".repeat(100_000)]);
    ask(&mut second, "HELLO 3");
    cluster.pause(cluster.followers()[0]);
    let mut first = leader.raw();
    first.send(encode_text(&["SUBSCRIBE", "a"]).as_bytes());
    await_reply(&mut client, "PUBSUB NUMSUB a", "*2 $1 a :1");
    second.send(&["SUBSCRIBE", "b"]);
    second.send(&["GET", "k"]);
    assert!(second.next().contains("subscribe"));
    ask(&mut client, "PING");
    assert!(first.has_reply(), "both subscriptions wait for the paused node");
}

#[test]
fn a_job_does_not_wait_for_the_worker_of_a_silent_node() {
    let cluster = start(&[]);
    let (leader, silent) = (cluster.leader(), cluster.followers()[0]);
    let (mut clients, mut workers) = (connect(&cluster), connect(&cluster));
    for id in [silent, leader] {
        workers[id - 1].send(&["BRPOP", "jobs", "0"]);
        await_blocked(&mut clients[id - 1]);
        ask(&mut clients[leader - 1], "SET later ticket");
    }
    cluster.pause(silent);
    ask(&mut clients[leader - 1], "LPUSH jobs a");
    assert_eq!(workers[leader - 1].next(), "*2 $4 jobs $1 a ");
}

#[test]
fn a_worker_outlasts_an_outage_that_is_longer_than_the_quorum_timeout() {
    let mut cluster = start(&["--quorum-timeout-ms", "3000"]);
    let [mut client, mut worker] = [cluster.address(1); 2].map(Resp::connect);
    worker.send(&["BRPOP", "jobs", "0"]);
    await_blocked(&mut client);
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    for _ in 0..2 {
        assert!(ask(&mut client, "GET k").starts_with("-TRYAGAIN "));
    }
    cluster.start_node(2);
    cluster.leader();
    assert_eq!(ask(&mut client, "LPUSH jobs a"), ":1");
    assert_eq!(worker.next(), "*2 $4 jobs $1 a ");
}

#[test]
fn the_library_of_rq_and_celery_gets_a_close_in_an_outage_once_it_has_workers() {
    let mut cluster = start(&["--quorum-timeout-ms", "2000"]);
    let [mut python, mut other] = [cluster.address(1); 2].map(Resp::connect);
    ask(&mut python, "CLIENT SETINFO lib-name redis-py");
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    until("no leader", || (cluster.text(1).ask("WHO_IS_LEADER") == "NO_LEADER").then_some(()));
    assert!(ask(&mut python, "SET k v").starts_with("-TRYAGAIN "));
    let mut worker = Resp::connect(cluster.address(1));
    ask(&mut worker, "CLIENT SETINFO lib-name redis-py");
    worker.send(&["BRPOP", "jobs", "0"]);
    assert_eq!(worker.try_next(), None);
    python.send(&["SET", "k", "v"]);
    python.send(&["PING"]);
    assert_eq!(python.try_next(), None);
    assert!(ask(&mut other, "SET k v").starts_with("-TRYAGAIN "));
}

#[test]
fn a_pop_that_waits_for_its_write_quorum_still_delivers_its_element() {
    let mut cluster = start(&["--write-quorum", "all", "--quorum-timeout-ms", "3000"]);
    let (leader, away) = (cluster.leader(), cluster.followers()[0]);
    let [mut client, mut worker] = [cluster.address(leader); 2].map(Resp::connect);
    ask(&mut client, "LPUSH jobs a");
    cluster.kill(away);
    worker.send(&["BRPOP", "jobs", "0"]);
    await_reply(&mut client, "LLEN jobs", ":0");
    assert!(ask(&mut client, "SET k v").starts_with("-INDOUBT "));
    cluster.start_node(away);
    assert_eq!(worker.next(), "*2 $4 jobs $1 a ");
}

#[test]
fn a_transaction_over_a_limit_gets_the_number_and_the_remedy() {
    let value = "x".repeat(5 << 20);
    for (flags, limit, remedy) in [
        (["--transaction-bytes-max", "6mb"], 6 << 20, "--transaction-bytes-max"),
        (["--memory-per-address-max", "8mb"], 8_454_207, "memory limit"),
    ] {
        let server = Server::start(&[flags, ["--value-bytes-max", "8mb"]].concat());
        let mut client = Resp::connect(server.address());
        let set = format!("SET k {value}");
        let replies = ["MULTI", &set, &set, "EXEC", "EXISTS k"].map(|line| ask(&mut client, line));
        let error = format!("-ERR the transaction is over the limit of {limit} bytes; ");
        assert!(replies[2].starts_with(&error) && replies[2].contains(remedy), "{replies:?}");
        assert!(replies[3].starts_with("-EXECABORT") && replies[4] == ":0", "{replies:?}");
    }
}

#[test]
fn a_single_watch_of_too_many_keys_is_refused() {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    let watch = (0..=65_536).fold("WATCH".to_owned(), |line, key| line + &format!(" {key}"));
    let replies = [&watch, "MULTI", "SET k v", "EXEC"].map(|line| ask(&mut client, line));
    assert!(replies[0].contains("over the limit of 65536 watched keys"), "{replies:?}");
    assert!(replies[3].starts_with("-EXECABORT"), "{replies:?}");
}

#[test]
fn a_new_leader_makes_stack_exchange_and_lettuce_read_the_roles_again() {
    let mut cluster = start(&[]);
    let named = |library: &str| {
        let mut clients = connect(&cluster);
        let line = format!("CLIENT SETINFO lib-name {library}");
        clients.iter_mut().for_each(|client| assert_eq!(ask(client, &line), "+OK"));
        clients
    };
    let [mut dotnet, mut lettuce, mut others] = ["SE.Redis", "Lettuce", "redis-py"].map(named);
    lettuce.iter_mut().chain(&mut others).for_each(|client| drop(ask(client, "PSUBSCRIBE *")));
    cluster.kill(cluster.leader());
    let leader = cluster.leader() - 1;
    assert_eq!(dotnet[leader].try_next(), None);
    while !lettuce[leader].next().contains("+switch-master") {}
    assert_eq!(others[leader].received(), [""; 0]);
}

mod slow {
    use super::*;

    #[test]
    fn a_confirmed_subscription_counts_on_every_node() {
        let cluster = start(&PATIENT);
        let (mut subscribers, mut clients) = (connect(&cluster), connect(&cluster));
        for (at, subscriber) in subscribers.iter_mut().enumerate() {
            ask(subscriber, "SUBSCRIBE news");
            for client in &mut clients {
                assert_eq!(ask(client, "PUBSUB NUMSUB news"), format!("*2 $4 news :{}", at + 1));
            }
        }
        ask(&mut subscribers[0], "PSUBSCRIBE n*");
        ask(&mut subscribers[1], "PSUBSCRIBE n*");
        ask(&mut subscribers[2], "SSUBSCRIBE shard");
        for client in &mut clients {
            assert_eq!(ask(client, "PUBSUB CHANNELS"), "*1 $4 news");
            assert_eq!(ask(client, "PUBSUB NUMPAT"), ":1");
            assert_eq!(
                [ask(client, "PUBLISH news m"), ask(client, "SPUBLISH shard m")],
                [":5", ":1"]
            );
            for line in ["MULTI", "PUBLISH other m", "ECHO a", "CLIENT GETNAME", "PUBLISH name m"] {
                ask(client, line);
            }
            assert_eq!(ask(client, "EXEC"), "*4 :0 $1 a $-1 :2");
        }
        drop(subscribers);
        await_reply(&mut clients[0], "PUBLISH news m", ":0");
    }

    #[test]
    fn the_subscribers_of_a_failed_node_do_not_count() {
        let mut cluster = start(&[]);
        let [silent, asked] = cluster.followers().try_into().unwrap();
        let mut client = Resp::connect(cluster.address(asked));
        // After `READONLY`, a subscriber stays connected while its node has no leader.
        let mut subscriber = Resp::connect(cluster.address(silent));
        ["READONLY", "SUBSCRIBE news"].iter().for_each(|line| drop(ask(&mut subscriber, line)));
        let mut await_count =
            |count| await_reply(&mut client, "PUBSUB NUMSUB news", &format!("*2 $4 news :{count}"));
        await_count(1);
        cluster.pause(silent);
        let mut other = Resp::connect(cluster.address(asked));
        assert_eq!(ask(&mut other, "SUBSCRIBE other"), "*3 $9 subscribe $5 other :1");
        await_count(0);
        cluster.resume(silent);
        await_count(1);
        cluster.kill(silent);
        await_count(0);
        cluster.start_node(silent);
        let mut restarted = Resp::connect(cluster.address(silent));
        await_reply(&mut restarted, "PUBSUB CHANNELS", "*1 $5 other");
    }

    #[test]
    fn a_client_id_names_one_connection_in_the_cluster() {
        let cluster = start(&PATIENT);
        let mut clients = connect(&cluster);
        let ids = clients.each_mut().map(|client| ask(client, "CLIENT ID")[1..].to_owned());
        let list = format!("CLIENT LIST ID {}", ids[1]);
        assert_eq!(ask(&mut clients[0], &list).trim(), "$0");
        ask(&mut clients[1], "CLIENT SETNAME worker");
        assert!(ask(&mut clients[0], &list).contains(" name=worker "));
        ask(&mut clients[1], "CLIENT SETNAME renamed");
        let replies = ["MULTI", &list, "EXEC"].map(|line| ask(&mut clients[0], line));
        assert!(replies[2].contains(" name=renamed "), "{replies:?}");
        clients[1].pipeline(&["CLIENT CAPA redirect", "CLIENT SETINFO LIB-NAME py", "SELECT 3"]);
        let address = cluster.address(2);
        for (filter, is_listed) in [
            (&*format!("LADDR {address} IP 127.0.0.1 USER default TYPE normal FLAGS N"), true),
            ("NAME renamed CAPA r LIB-NAME py NOT-LIB-VER 1 DB 3", true),
            (&format!("ADDR {address}"), false),
            ("NOT-NAME renamed", false),
            ("MAXAGE 1000", false),
            ("IDLE 1000", false),
        ] {
            let list = ask(&mut clients[0], &format!("CLIENT LIST {filter}"));
            assert_eq!(list.contains(" name=renamed "), is_listed, "{filter}: {list}");
        }
        assert_eq!(ask(&mut clients[0], &format!("CLIENT KILL ID {} SKIPME no", ids[1])), ":0");
        let redirect = ask(&mut clients[0], &format!("CLIENT TRACKING ON REDIRECT {}", ids[2]));
        assert!(redirect.starts_with("-ERR "), "{redirect}");
    }

    #[test]
    fn idle_workers_take_turns_whichever_node_they_have_reached() {
        const JOBS: usize = 60;
        let cluster = start(&[]);
        let (done, jobs) = mpsc::channel();
        for (at, mut worker) in connect(&cluster).into_iter().enumerate() {
            let done = done.clone();
            thread::spawn(move || {
                worker.send(&["BRPOP", "jobs", "0"]);
                while worker.try_next().is_some() && done.send(at).is_ok() {
                    worker.send(&["BRPOP", "jobs", "0"]);
                }
            });
        }
        let (mut clients, mut counts) = (connect(&cluster), [0; 3]);
        let leader = cluster.leader();
        for _ in 0..JOBS {
            clients.iter_mut().for_each(await_blocked);
            assert_eq!(ask(&mut clients[leader - 1], "LPUSH jobs job"), ":1");
            counts[jobs.recv().unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| *count >= JOBS / 6), "{counts:?}");
    }

    #[test]
    fn a_transaction_of_300_000_jobs_commits_through_a_follower() {
        const JOBS: usize = 300_000;
        let cluster = start(&PATIENT);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let term = cluster.node(leader).status("term");
        let mut client = cluster.node(follower).raw();
        let pushes = encode_text(&["LPUSH", "jobs", &"x".repeat(300)]).repeat(JOBS);
        client.send(
            (encode_text(&["CLIENT", "REPLY", "OFF"]) + &encode_text(&["MULTI"]) + &pushes)
                .as_bytes(),
        );
        let end = [&["EXEC"][..], &["CLIENT", "REPLY", "ON"], &["LLEN", "jobs"]];
        client.send(end.map(encode_text).concat().as_bytes());
        assert_eq!([client.line().unwrap(), client.line().unwrap()], ["+OK\r", ":300000\r"]);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_eq!(cluster.node(leader).status("term"), term);
    }
}
