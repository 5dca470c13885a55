//! How often a client waits, counted in log entries, batches, messages and device operations.

use std::collections::BTreeMap;
use std::thread;

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::{Command, Op, Read, Request};

use crate::support::client::Raw;
use crate::support::cluster::{Cluster, Place};
use crate::support::http::{metric, try_send};
use crate::support::ports::free_address;
use crate::support::process::output_of;
use crate::support::resp::{Resp, ask};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::strace::{self, Strace};
use crate::support::{deadline, until};

/// Timeouts that even a loaded machine does not reach.
const PATIENT: &[&str] = &["--quorum-timeout-ms=60000", "--election-timeout-ms=5000"];

const POLL: &str =
    "EVAL return(redis.call('RPOP',KEYS[1])and(redis.call('INCR',KEYS[2]))) 2 none n";

fn last_index(cluster: &Cluster) -> u64 {
    cluster.node(cluster.leader()).status_number("last")
}

/// Returns the number of the batch in which each key was set.
fn batches(server: &Server) -> BTreeMap<String, usize> {
    let (dump, mut batch) = (output_of(kvorum().args(["wal", "dump"]).arg(server.data())), 0);
    let key = |line: &str| {
        batch += usize::from(line.contains(" BATCH "));
        Some((line.split_once(" SET ")?.1.split(' ').next()?.to_owned(), batch))
    };
    dump.lines().filter_map(key).collect()
}

/// The beginnings of the commands that hold back the rest of a pipeline.
const BARRIERS: [&str; 4] = [
    // They change the connection.
    "asking auth client| hello multi monitor punsubscribe psubscribe quit read reset script|debug \
     shard|aware ssubscribe subscribe sunsubscribe unsubscribe",
    // They administer or describe the node or the cluster.
    "acl| backup bg cluster| commandlog|reset config| debug export failover import latency|reset \
     migrate module| pfdebug pfselftest psync replconf replicaof restore-asking save sentinel| \
     shard| shutdown slaveof slowlog|reset sync",
    // They may block.
    "bl brpop bz",
    // They wait for an index.
    "ft._drop ft.aggregate ft.drop ft.info ft.search list",
];

mod long {
    use super::*;

    #[test]
    fn a_request_that_changes_nothing_has_no_entry_at_any_node() {
        let mut places: Vec<Place> = (0..3).map(|_| Place::free()).collect();
        let ports = [(); 3].map(|()| [(); 3].map(|()| free_address()));
        for (place, ports) in places.iter_mut().zip(&ports) {
            let flags = ["etcd", "consul", "memcached"].iter().zip(ports);
            place.arguments = flags.map(|(name, port)| format!("--{name}-listen={port}")).collect();
            place.arguments.push("--consul-database=0".into());
        }
        let mut cluster = Cluster::prepare_at(places, 3, PATIENT);
        (1..=3).for_each(|id| cluster.start_node(id));
        let rows = [
            ("RPOP none", "$-1"),
            ("SET lock b NX PX 99999", "$-1"),
            ("DEL none", ":0"),
            ("SADD set a", ":0"),
            ("XREADGROUP GROUP g c STREAMS stream >", "*-1"),
            ("BLPOP none 0.001", "*-1"),
            ("EVAL return(redis.call('GET',KEYS[1])) 1 lock", "$1 a"),
            (POLL, "$-1"),
            ("SCRIPT LOAD return(1)", "$40 "),
        ];
        let mut client = Resp::connect(cluster.address(cluster.leader()));
        client.pipeline(&["SET lock a", "SADD set a", "XGROUP CREATE stream g 0 MKSTREAM"]);
        // These store the scripts and the consumer.
        client.pipeline(&rows.map(|(line, _)| line));
        let poll_all = |id: usize| {
            let (mut client, [etcd, consul, memcached]) =
                (Resp::connect(cluster.address(id)), &ports[id - 1]);
            let replies = rows.map(|(line, _)| ask(&mut client, line));
            assert!(rows.iter().zip(&replies).all(|it| it.1.starts_with(it.0.1)), "{replies:?}");
            let replies = client.pipeline(&["MULTI", "RPOP none", "GET lock", POLL, "EXEC"]);
            assert_eq!(replies[4], "*3 $-1 $1 a $-1 ");
            for (request, reply) in [
                ("delete none\r\n", "NOT_FOUND\r\n"),
                ("touch none 9\r\n", "NOT_FOUND\r\n"),
                ("replace none 0 0 1\r\nx\r\n", "NOT_STORED\r\n"),
            ] {
                let mut raw = Raw::connect(memcached);
                raw.send(request.as_bytes());
                raw.finish();
                assert_eq!(raw.rest(), reply.as_bytes());
            }
            let txn = r#"{"compare":[{"key":"YQ==","target":"VERSION","version":"7"}],
            "success":[{"request_put":{"key":"YQ=="}}]}"#;
            let answer = try_send(etcd, "POST /v3/kv/txn HTTP/1.1\r\n", txn).unwrap();
            assert!(answer.status == 200 && !answer.body.contains("succeeded"), "{}", answer.body);
            let head = format!("PUT /v1/kv/lock?cas=0 HTTP/1.1\r\nHost: {consul}\r\n");
            assert_eq!(try_send(consul, &head, "b").unwrap().body, "false");
        };
        // The services record their members once, and an idle consumer is recorded now and then.
        until("a round of polls leaves the log alone", || {
            let before = last_index(&cluster);
            (1..=3).for_each(poll_all);
            assert_eq!(cluster.text(cluster.leader()).ask("DELETE none"), "NOT_FOUND");
            (last_index(&cluster) == before).then_some(())
        });
    }

    #[test]
    fn a_follower_sends_one_message_for_each_request() {
        const COUNT: usize = 20;
        let rows: [(&[&str], [usize; 2]); 6] = [
            (&["GET key"], [1, 0]),
            (&["RPOP none"], [1, 0]),
            (&["INCR n"], [0, 1]),
            (&["BLPOP jobs 0"], [0, 1]),
            (&["XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS stream >"], [0, 1]),
            (&["INCR n", "TIME", "LPOP jobs", "INCR n"], [0, 1]),
        ];
        let mut cluster = Cluster::start_with(3, 0, &[PATIENT, &["--trace-peers"]].concat());
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let mut client = Resp::connect(cluster.address(leader));
        client.pipeline(&["XGROUP CREATE stream g 0 MKSTREAM"]);
        client.pipeline(&["RPUSH jobs 1", "XADD stream * f v"].repeat(2 * COUNT));
        cluster.wait_until_applied(&[follower]);
        let mut client = Resp::connect(cluster.address(follower));
        for (lines, _) in rows {
            (0..COUNT).for_each(|_| _ = client.pipeline(lines));
        }
        let log = cluster.terminate(leader).stderr;
        for (at, name) in ["READ_INDEX_REQUEST", "FORWARD"].iter().enumerate() {
            let sent = log.matches(&format!(" {follower}->{leader} {name} ")).count();
            let expected = COUNT * rows.iter().map(|row| row.1[at]).sum::<usize>();
            // The node's own requests are fewer than those of a row.
            assert!(
                (expected..expected + COUNT / 2).contains(&sent),
                "{name}: {sent} of {expected}"
            );
        }
    }

    #[test]
    fn a_group_of_writes_takes_one_call() {
        if !strace::is_allowed() {
            return;
        }
        let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
        let (mut client, file) = (Resp::connect(server.address()), directory.path().join("calls"));
        // Elsewhere, as in a container's own layer, a write is followed by its sync.
        let kind = output_of(
            std::process::Command::new("stat").args(["-f", "-c", "%T"]).arg(server.data()),
        );
        let calls = if ["ext2/ext3", "xfs", "btrfs", "tmpfs"].contains(&&*kind) { 20 } else { 40 };
        until("the log has no other work", || {
            let record = Strace::record(server.pid(), "pwrite64,pwritev2,fdatasync", &file);
            (0..20).for_each(|_| _ = ask(&mut client, "INCR n"));
            record.detach();
            (calls..calls + 10).contains(&strace::count(&file)).then_some(())
        });
    }

    #[test]
    fn each_node_reports_its_sync_time_and_its_round_trip() {
        let mut places: Vec<Place> = (0..3).map(|_| Place::free()).collect();
        let ports = [(); 3].map(|()| free_address());
        for (place, port) in places.iter_mut().zip(&ports) {
            place.arguments = vec![format!("--http-listen={port}")];
        }
        let mut cluster = Cluster::prepare_at(places, 3, PATIENT);
        (1..=3).for_each(|id| cluster.start_node(id));
        for port in &ports {
            until("a round trip", || {
                metric(port, "kvorum_peer_round_trip_seconds").filter(|it| *it > 0.0)
            });
        }
        until("the status has both", || {
            let table = output_of(kvorum().args(["status", "--wide", "-u", &cluster.servers()]));
            let rows =
                Vec::from_iter(table.lines().map(|it| Vec::from_iter(it.split_whitespace())));
            let has_all = |name| {
                let Some(column) = rows[0].iter().position(|it| *it == name) else { return false };
                rows[1..=3].iter().all(|row| row[column].parse::<u64>().is_ok())
            };
            (has_all("sync_us") && has_all("round_trip_us")).then_some(())
        });
    }

    #[test]
    fn only_the_known_commands_split_a_pipeline() {
        let mut server = Server::start(&[]);
        let mut client = Resp::connect(server.address());
        let list = ask(&mut client, "COMMAND LIST");
        let names = list.split(' ').filter(|word| !word.starts_with(['*', '$']));
        let is_barrier = |name: &str| {
            BARRIERS.iter().flat_map(|it| it.split_whitespace()).any(|it| name.starts_with(it))
        };
        let names = Vec::from_iter(names.filter(|name| !is_barrier(name)));
        for name in &names {
            let info = ask(&mut client, &format!("COMMAND INFO {name}"));
            let arity: isize = info.split(' ').nth(4).unwrap()[1..].parse().unwrap();
            let mut words = Vec::from_iter(name.split('|'));
            words.resize(arity.unsigned_abs().max(words.len()), "1");
            client.pipeline(&["FLUSHALL", "RPUSH 1 1"]);
            let (first, last) = (format!("SET a:{name} 1"), format!("SET b:{name} 1"));
            client.pipeline(&[&first, &words.join(" "), &last]);
            ask(&mut client, "SELECT 0");
        }
        server.terminate();
        let batches = batches(&server);
        let splits = |name: &&&str| {
            batches.get(&format!("b:{name}")).is_some_and(|it| *it != batches[&format!("a:{name}")])
        };
        assert_eq!(Vec::from_iter(names.iter().filter(splits)), [&""; 0]);
        assert!(batches.len() > 600, "{}", batches.len());
    }

    #[test]
    fn a_whole_pipeline_is_in_the_log_before_its_first_reply() {
        let cluster = Cluster::start_with(3, 0, PATIENT);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let mut client = Resp::connect(cluster.address(leader));
        client.pipeline(&["RPUSH jobs 1 2", "SET k 1"]);
        let lines = [
            "SET a 1",
            "TIME",
            "INFO server",
            "WATCH k",
            "GET k",
            "MULTI",
            "SET k 2",
            "ACL WHOAMI",
            "EXEC",
            "MULTI",
            "CONFIG GET databases",
            "GET k",
            "EXEC",
            "SET b 1",
            "LPOP jobs",
            "SET c 1",
        ];
        let before = last_index(&cluster);
        followers.iter().for_each(|id| cluster.pause(*id));
        thread::scope(|scope| {
            let replies = scope.spawn(|| client.pipeline(&lines));
            cluster.node(leader).wait_for_status("last", |last| last >= before + 5);
            assert_eq!(cluster.node(leader).status_number("commit"), before);
            followers.iter().for_each(|id| cluster.resume(*id));
            let expected = "+OK $1 1 +OK +QUEUED +QUEUED *2 +OK $7 default \
                +OK +QUEUED +QUEUED *2 *2 $9 databases $2 16 $1 2 \
                +OK $1 1 +OK ";
            assert_eq!(replies.join().unwrap()[3..].concat(), expected);
        });
        assert_eq!(last_index(&cluster), before + 5);
    }

    #[test]
    fn reports_keep_their_places_in_transactions_that_fail_and_before_a_close() {
        let server = Server::start(&[]);
        let mut raw = Raw::connect(server.address());
        let lines = "WATCH k,SET k 1,MULTI,ACL WHOAMI,INCR k,EXEC,MULTI,ACL WHOAMI,EXEC,\
            CLIENT REPLY SKIP,INCR k,MULTI,INCR k,SELECT 1,ACL WHOAMI,EXEC,INCR k,ACL WHOAMI";
        let command = |line: &str| {
            let words = line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", line.split(' ').count(), String::from_iter(words))
        };
        raw.send((String::from_iter(lines.split(',').map(command)) + "*x\r\n").as_bytes());
        let expected = "+OK +OK +OK +QUEUED +QUEUED *-1 +OK +QUEUED *1 $7 default \
            +OK +QUEUED +QUEUED +QUEUED *3 :3 +OK $7 default :1 $7 default \
            -ERR Protocol error: invalid multibulk length ";
        assert_eq!(String::from_utf8(raw.rest()).unwrap().replace("\r\n", " "), expected);
    }

    #[test]
    fn info_in_a_transaction_sees_no_later_write() {
        let server = Server::start(&[]);
        let lines = ["SET a 1", "MULTI", "SET b 1", "INFO keyspace", "EXEC", "SET c 1"];
        let replies = Resp::connect(server.address()).pipeline(&lines);
        assert!(replies[4].contains("keys=2"), "{replies:?}");
    }

    /// Each protocol sends twenty writes with reads between them, while nothing can be committed.
    #[test]
    fn the_pipelines_of_other_protocols_are_in_the_log_before_their_first_reply() {
        let mut places: Vec<Place> = (0..3).map(|_| Place::free()).collect();
        let ports = [(); 3].map(|()| free_address());
        for (place, port) in places.iter_mut().zip(&ports) {
            place.arguments = vec![format!("--memcached-listen={port}")];
        }
        let mut cluster = Cluster::prepare_at(places, 3, PATIENT);
        (1..=3).for_each(|id| cluster.start_node(id));
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let mut memcached = Raw::connect(&ports[leader - 1]);
        memcached.send(b"set n 0 0 1\r\n0\r\n");
        until("it is set", || {
            ask(&mut Resp::connect(cluster.address(leader)), "INFO keyspace").find("keys=1")
        });
        let (mut binary, before) = (cluster.node(leader).binary(), last_index(&cluster));
        followers.iter().for_each(|id| cluster.pause(*id));
        let lines = "set a 0 0 1\r\nx\r\nget a\r\nincr n 1\r\nversion\r\ngets n\r\n\
            touch a 99\r\nmg a v\r\nmn\r\ndelete a\r\n";
        memcached.send(lines.repeat(5).as_bytes());
        cluster.node(leader).wait_for_status("last", |last| last >= before + 20);
        for _ in 0..20 {
            let write = Request::Write(Command::new(Op::Set { key: b"k", value: b"v" }));
            for request in [write, Request::Read(Read::Get(b"k"))] {
                binary.send(RequestHead::default(), &request, deadline()).unwrap();
            }
        }
        cluster.node(leader).wait_for_status("last", |last| last >= before + 40);
        assert_eq!(cluster.node(leader).status_number("commit"), before);
    }

    #[test]
    fn each_command_of_a_pipeline_has_its_own_entry_and_slot_in_a_sharded_store() {
        let store = Store::start(&[1, 1]);
        for (key, group) in [("a", 1), ("b", 1), ("c", 2)] {
            store.move_key(key, group);
        }
        let (group, server) = (store.root(), store.root().node(1));
        for mut client in [group.cluster_client(), Resp::connect(server.address())] {
            client.pipeline(&["DEL {a}n", "RPUSH a 1 2 3", "RPUSH b 4"]);
            until("each command has one entry", || {
                let before = server.status_number("last");
                let replies =
                    client.pipeline(&["BLPOP a 0", "LPUSH a 1", "BLPOP a 0", "LPUSH a 1"]);
                assert_eq!(replies.concat(), "*2 $1 a $1 1 :3 ".repeat(2));
                (server.status_number("last") == before + 4).then_some(())
            });
            let lines = ["BLPOP a 0", "INCR {a}n", "BLPOP b 0", "BLPOP a 0", "INCR c", "RPOP a"];
            let replies = client.pipeline(&lines);
            assert_eq!(replies[..4].concat(), "*2 $1 a $1 1 :1 *2 $1 b $1 4 *2 $1 a $1 2 ");
            assert!(replies[4].starts_with("-MOVED ") && replies[5] == "$1 3 ", "{replies:?}");
        }
    }

    #[test]
    fn the_commands_after_a_blocked_one_wait_for_it() {
        let cluster = Cluster::start_with(3, 0, PATIENT);
        for id in [cluster.leader(), cluster.followers()[0]] {
            let [mut client, mut other] = [(); 2].map(|()| Resp::connect(cluster.address(id)));
            other.pipeline(&["FLUSHALL", "RPUSH jobs 1"]);
            thread::scope(|scope| {
                let lines = ["BLPOP jobs 0", "INCR n", "BLPOP jobs 0", "INCR n", "RPOP jobs"];
                let replies = scope.spawn(move || client.pipeline(&lines));
                until("the first pop is answered", || ask(&mut other, "GET n").find("$1 1"));
                until("it blocks", || ask(&mut other, "INFO clients").find("blocked_clients:1"));
                assert_eq!(other.pipeline(&["GET n", "RPUSH jobs 2"]).concat(), "$1 1 :1 ");
                let expected = "*2 $4 jobs $1 1 :1 *2 $4 jobs $1 2 :2 $-1 ";
                assert_eq!(replies.join().unwrap().concat(), expected);
            });
        }
    }

    /// Each client sends `WATCH` and `GET` together, or the whole transaction with a guessed value.
    #[test]
    fn pipelined_watches_lose_no_update() {
        let cluster = Cluster::start_with(3, 0, PATIENT);
        let increment = |address: &str| {
            let (mut client, mut count) = (Resp::connect(address), 0);
            while count < 30 {
                // The key `brief` expires, so that its `WATCH` waits for a later log time.
                let read = client.pipeline(&["SET brief 1 PX 1", "WATCH n brief", "GET n"]);
                let seen: u64 = read[2].split(' ').nth(1).unwrap().parse().unwrap();
                let write = format!("SET n {}", seen + 1);
                count += u64::from(client.pipeline(&["MULTI", &write, "EXEC"])[2] != "*-1 ");
                let all = client.pipeline(&["WATCH n", "GET n", "MULTI", "INCR n", "EXEC"]);
                if let Some(new) = all[4].strip_prefix("*1 :") {
                    let old: u64 = all[1].split(' ').nth(1).unwrap().parse().unwrap();
                    assert_eq!(new.trim().parse(), Ok(old + 1), "{all:?}");
                    count += 1;
                }
            }
            count
        };
        let mut client = Resp::connect(cluster.address(1));
        ask(&mut client, "SET n 0");
        let addresses = [1, 2, 3, cluster.leader()].map(|id| cluster.address(id));
        let total: u64 = thread::scope(|scope| {
            let clients = addresses.map(|address| scope.spawn(move || increment(address)));
            clients.map(|it| it.join().unwrap()).iter().sum()
        });
        assert_eq!(ask(&mut client, "INCRBY n 0"), format!(":{total}"));
    }

    #[test]
    fn a_pipeline_returns_long_replies_and_leaves_a_blocked_client_its_element() {
        let server = Server::start(&[]);
        let [mut client, mut waiter] = [(); 2].map(|()| Resp::connect(server.address()));
        let long = "x".repeat(2 << 20);
        client.pipeline(&[&format!("SET long {long}"), "RPUSH jobs 1 2"]);
        let replies = client.pipeline(&["BLPOP jobs 0", "GETDEL long", "INCRBYFLOAT n 1.5"]);
        assert!(replies[1..].concat() == format!("$2097152 {long} $3 1.5 "));
        waiter.send(&["BLPOP", "other", "0"]);
        until("it blocks", || ask(&mut client, "INFO clients").find("blocked_clients:1"));
        let replies = client.pipeline(&["BLPOP jobs 0", "RPUSH other x", "LPOP other"]);
        assert_eq!(replies[1..].concat() + &waiter.next(), ":1 $-1 *2 $5 other $1 x ");
    }

    #[test]
    fn a_connection_that_is_closed_gets_the_replies_to_all_applied_commands() {
        let cluster = Cluster::start_with(3, 0, &[PATIENT, &["--write-quorum=all"]].concat());
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let [mut admin, mut client] = [(); 2].map(|()| Resp::connect(cluster.address(leader)));
        admin.pipeline(&["RPUSH jobs 1", "ACL SETUSER app on >secret ~* +@all"]);
        assert_eq!(ask(&mut client, "AUTH app secret"), "+OK");
        let before = last_index(&cluster);
        cluster.pause(follower);
        thread::scope(|scope| {
            let lines = ["INCR n", "TIME", "INCR n", "LPOP jobs", "INCR n"];
            let replies = scope.spawn(move || (client.pipeline(&lines), client.try_next()));
            cluster.node(leader).wait_for_status("applied", |applied| applied >= before + 4);
            admin.send(&["ACL", "DELUSER", "app"]);
            cluster.node(leader).wait_for_status("applied", |applied| applied >= before + 5);
            cluster.resume(follower);
            let (replies, next) = replies.join().unwrap();
            assert_eq!((replies[2..].concat().as_str(), next), (":2 $1 1 :3 ", None));
        });
    }

    #[test]
    fn a_transaction_whose_watch_is_answered_is_not_sent_to_the_next_leader() {
        let flags =
            ["--read-lease-ms=2000", "--quorum-timeout-ms=60000", "--election-timeout-ms=3000"];
        let mut cluster = Cluster::start_with(3, 0, &flags);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let mut first = Resp::connect(cluster.address(leader));
        ask(&mut first, "INCR n");
        until("it has the lease", || {
            (cluster.node(leader).status("read_lease") == "yes").then_some(())
        });
        let before = last_index(&cluster);
        followers.iter().for_each(|id| cluster.kill(*id));
        thread::scope(|scope| {
            let lines = ["WATCH lock", "GET lock", "MULTI", "SET lock first", "EXEC"];
            let replies = scope.spawn(move || first.pipeline(&lines));
            until("it is logged, or the leader has stepped down", || {
                let node = cluster.node(leader);
                (node.status_number("last") > before || node.status("role") != "leader")
                    .then_some(())
            });
            cluster.pause(leader);
            followers.iter().for_each(|id| cluster.start_node(*id));
            let mut second = Resp::connect(cluster.address(cluster.leader_of(&followers)));
            assert_eq!(ask(&mut second, "SET lock second NX"), "+OK");
            cluster.resume(leader);
            let replies = replies.join().unwrap();
            assert!(replies[1] != "$-1 " || replies[4] != "*1 +OK ", "{replies:?}");
        });
    }
}
