//! Search indexes on several nodes.

use std::io::Write as _;
use std::net::TcpStream;

use crate::support::cluster::{Cluster, Place};
use crate::support::http::{get, metric};
use crate::support::ports::free_address;
use crate::support::relay::Relay;
use crate::support::resp::{Resp, ask};
use crate::support::store::Store;
use crate::support::until;

const CREATE: &str = "FT.CREATE i SCHEMA n NUMERIC";

fn call(cluster: &Cluster, id: usize, line: &str) -> String {
    ask(&mut Resp::connect(cluster.address(id)), line)
}

/// Adds documents, and searches on every node after each.
#[track_caller]
fn write_and_search(cluster: &Cluster, count: &mut usize) {
    cluster.leader();
    for writer in Vec::from_iter(cluster.running()).repeat(5) {
        *count += 1;
        assert_eq!(call(cluster, writer, &format!("HSET k{count} n {count}")), ":1");
        for id in cluster.running() {
            let found = call(cluster, id, "FT.SEARCH i * NOCONTENT SORTBY n DESC LIMIT 0 1");
            assert_eq!(found, format!("*2 :{count} $5 k{count}"), "node {id}");
        }
    }
}

/// Writes until these nodes have dropped all present entries from their logs.
fn compact_logs(cluster: &Cluster, ids: &[usize]) {
    let leader = cluster.leader_of(ids);
    let missed = cluster.node(leader).status_number("commit");
    until("the logs are compacted", || {
        call(cluster, leader, &format!("SET ballast {}", "x".repeat(900_000)));
        ids.iter().all(|id| cluster.node(*id).status_number("log_from") > missed).then_some(())
    });
}

#[test]
fn a_document_that_is_too_large_to_index_is_refused() {
    // An unoptimized build takes seconds to find that out.
    let flags = ["--memory-max=64mb", "--quorum-timeout-ms=60000", "--election-timeout-ms=3000"];
    let cluster = Cluster::start_with(3, 0, &flags);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let tags = (0..400_000).map(|n| format!("{n:x}")).collect::<Vec<_>>();
    let (list, array) = (tags.join(","), format!("[\"{}\"]", tags.join("\",\"")));
    assert_eq!(call(&cluster, leader, "FT.CREATE h PREFIX 1 doc: SCHEMA t TAG"), "+OK");
    assert_eq!(call(&cluster, leader, "FT.CREATE j ON JSON SCHEMA $[*] AS t TAG"), "+OK");
    assert_eq!(call(&cluster, leader, "HSET doc:1 t x"), ":1");
    let write = format!("HSET doc:1 t {list}");
    for id in [leader, follower] {
        let mut client = Resp::connect(cluster.address(id));
        for lines in
            [&[&*write][..], &[&format!("JSON.SET j $ {array}")], &["MULTI", &write, "EXEC"]]
        {
            let reply = client.pipeline(lines).pop().unwrap();
            assert!(reply.contains("needs more memory for its index than --memory-max"), "{reply}");
        }
        assert_eq!(ask(&mut client, "FT.SEARCH h @t:{x} NOCONTENT"), "*2 :1 $5 doc:1");
        assert_eq!(ask(&mut client, "EXISTS j"), ":0");
    }
    let mut client = Resp::connect(cluster.address(leader));
    assert_eq!(ask(&mut client, "JSON.SET j $ []"), "+OK");
    let append = format!("JSON.ARRAPPEND j $ \"{}\"", tags.join("\" \""));
    assert!(ask(&mut client, &append).contains("the document needs more memory"));
    let replies = client.pipeline(&["MULTI", &append, "EXPIRE j 900", "EXEC"]);
    assert!(replies[3].contains("the document needs more memory"), "{}", replies[3]);
    assert_eq!(ask(&mut client, &format!("HSETNX doc:1 t {list}")), ":0");
    let replies = client.pipeline(&["MULTI", &write, "HSET doc:1 t x", "EXEC"]);
    assert_eq!(replies[3], "*2 :0 :0 ", "only the result of a transaction counts");
    let replies = client.pipeline(&["MULTI", &write, "RENAME doc:1 raw", "HSET doc:1 t x", "EXEC"]);
    assert_eq!(replies[4], "*3 :0 +OK :1 ");
    assert_eq!(ask(&mut client, "JSON.SET first $ []"), "+OK");
    let reply = ask(&mut client, &format!("JSON.MSET first $ [] j $ {array}"));
    assert!(reply.contains("the document needs more memory"), "{reply}");
    // The size alone is no reason.
    let repeated = format!("HSET doc:3 t {}y", "x,".repeat(500_000));
    for line in [format!("HSET other t {list}"), format!("HSET doc:2 raw {list}"), repeated] {
        assert_eq!(call(&cluster, follower, &line), ":1");
    }
    assert_eq!(call(&cluster, follower, "FT.SEARCH h @t:{y} NOCONTENT"), "*2 :1 $5 doc:3");
}

#[test]
fn a_large_document_that_no_request_contains_is_found() {
    let tags =
        "local tags = {} for n = 1, 450000 do tags[n] = n end tags = table.concat(tags, ',')";
    for store in [
        "redis.call('HSET', 'doc:1', 't', tags)",
        "redis.call('HSET', 'draft', 't', tags) redis.call('RENAME', 'draft', 'doc:1')",
    ] {
        let cluster = Cluster::start_with(1, 0, &["--memory-max=100mb"]);
        let mut client = Resp::connect(cluster.address(1));
        assert_eq!(ask(&mut client, "FT.CREATE h PREFIX 1 doc: SCHEMA t TAG"), "+OK");
        client.send(&["EVAL", &format!("{tags} {store} return 1"), "0"]);
        assert_eq!(client.next(), ":1 ");
        assert_eq!(ask(&mut client, "FT.SEARCH h @t:{449999} NOCONTENT"), "*2 :1 $5 doc:1");
    }
}

#[test]
fn an_index_that_one_document_has_taken_beyond_the_limit_is_rebuilt() {
    let mut cluster = Cluster::start_with(1, 0, &["--memory-max=8mb"]);
    let mut client = Resp::connect(cluster.address(1));
    assert_eq!(ask(&mut client, "FT.CREATE h SCHEMA t TAG"), "+OK");
    let store = "for key = ARGV[1], ARGV[2] do local tags = {} \
        for n = 1, ARGV[3] do tags[n] = key .. 'x' .. n end \
        redis.call('HSET', key, 't', table.concat(tags, ',')) end return 1";
    for (range, count) in [(["1", "200", "100"], 200), (["0", "0", "100000"], 201)] {
        client.send(&[&["EVAL", store, "0"][..], &range].concat());
        assert_eq!(client.next(), ":1 ");
        assert_eq!(ask(&mut client, "FT.SEARCH h * LIMIT 0 0"), format!("*1 :{count}"));
    }
    assert!(ask(&mut client, "SET more data").starts_with("-OOM"));
    assert_eq!(ask(&mut client, "DEL 1"), ":1");
    for _ in 0..2 {
        cluster.kill(1);
        cluster.start_node(1);
        assert_eq!(call(&cluster, 1, "FT.SEARCH h * LIMIT 0 0"), "*1 :200");
    }
}

#[test]
fn every_node_finds_each_write_after_a_failover_a_restart_and_a_snapshot_install() {
    let mut cluster = Cluster::start_with(3, 0, &["--snapshot-log-bytes-min", "1mb"]);
    let (first, count) = (cluster.leader(), &mut 1000);
    call(&cluster, first, "EVAL for\tn=1,1000\tdo\tredis.call('HSET','k'..n,'n',n)end 0");
    assert_eq!(call(&cluster, first, CREATE), "+OK");
    write_and_search(&cluster, count);
    cluster.kill(first);
    write_and_search(&cluster, count);
    cluster.start_node(first);
    write_and_search(&cluster, count);

    // The installed snapshot replaces one that has an index.
    assert_eq!(call(&cluster, first, "SAVE"), "+OK");
    cluster.kill(first);
    write_and_search(&cluster, count);
    let leader = cluster.leader();
    assert_eq!(call(&cluster, leader, "FT.ALIASADD alias i"), "+OK");
    compact_logs(&cluster, &Vec::from_iter(cluster.running()));
    cluster.start_node(first);
    write_and_search(&cluster, count);
    assert_eq!(call(&cluster, first, "FT.SEARCH alias * LIMIT 0 0"), format!("*1 :{count}"));
}

#[test]
fn a_search_in_a_pipeline_sees_exactly_the_earlier_writes() {
    let cluster = Cluster::start(3);
    assert_eq!(call(&cluster, cluster.leader(), CREATE), "+OK");
    for id in cluster.running() {
        let mut client = Resp::connect(cluster.address(id));
        for number in 10..40 {
            client.send(&["HMSET", "k", "n", &number.to_string()]);
            client.send(&["FT.SEARCH", "i", &format!("@n:[{number} {number}]")]);
        }
        for number in 10..40 {
            assert_eq!(
                client.next() + &client.next(),
                format!("+OK *3 :1 $1 k *2 $1 n $2 {number} ")
            );
        }
    }
}

/// Stores documents that take far longer to index than to store. Returns the connection, whose
/// reply waits for the index.
fn store_texts(cluster: &Cluster, count: usize) -> Resp {
    let script = "for key = 1, ARGV[1] do redis.call('HSET', key, 't', ARGV[2]) end return 1";
    let text = String::from_iter((0..2000).map(|word| format!("w{word} ")));
    let mut client = Resp::connect(cluster.address(cluster.leader()));
    client.send(&["EVAL", script, "0", &count.to_string(), &text]);
    let is_stored = || call(cluster, cluster.leader(), &format!("EXISTS {count}")) == ":1";
    until("the documents are stored", || is_stored().then_some(()));
    client
}

#[test]
fn a_bulk_load_at_a_follower_does_not_hold_up_its_other_writes() {
    let cluster = Cluster::start_with(3, 0, &["--memory-max=4mb", "--evict=lru"]);
    let (follower, text) = (cluster.leader() % 3 + 1, "word ".repeat(800));
    let mut client = Resp::connect(cluster.address(follower));
    assert_eq!(ask(&mut client, "FT.CREATE i SCHEMA t TEXT"), "+OK");
    let writer = std::thread::spawn(move || {
        let mut take_count =
            || ask(&mut client, "GETDEL loaded").split_once(' ')?.1.parse::<usize>().ok();
        Vec::from_iter((0..20).map(|_| until("documents are loaded", &mut take_count)))
    });
    let mut loader = Resp::connect(cluster.address(follower));
    while !writer.is_finished() {
        for key in 0..1000 {
            loader.send(&["HSET", &(key % 100).to_string(), "t", &text]);
            loader.send(&["INCR", "loaded"]);
        }
        (0..2000).for_each(|_| assert!(loader.next().starts_with(':')));
    }
    // The window holds about 25 documents. A descheduled thread can miss any number of windows.
    let counts = writer.join().unwrap();
    assert!(counts.iter().filter(|it| **it > 400).count() < 5, "{counts:?}");
}

#[test]
fn a_search_on_any_node_ends_during_a_bulk_load_on_another() {
    let http = [(); 2].map(|()| free_address());
    let mut cluster = Cluster::prepare(1, 1, &[]);
    (1..=2).for_each(|id| cluster.start_node_with(id, &["--http-listen", &http[id - 1]]));
    let text = "word ".repeat(1000);
    for (searcher, writer) in [(1, 2), (2, 1)] {
        let mut loader = Resp::connect(cluster.address(writer));
        assert_eq!(ask(&mut loader, "FLUSHALL"), "+OK");
        assert_eq!(ask(&mut loader, "FT.CREATE i STOPWORDS 0 SCHEMA t TEXT NOSTEM"), "+OK");
        assert_eq!(call(&cluster, searcher, "FT.SEARCH i *"), "*1 :0");
        // Overwrites keep the backlog, and so the duration of the test, within bounds.
        let mut load = || {
            let text = format!("{text} {}", ask(&mut loader, "INCR round"));
            (0..300).for_each(|key| loader.send(&["HSET", &key.to_string(), "t", &text]));
            (0..300).for_each(|_| assert!(loader.next().starts_with(':')));
        };
        until("the load is paused", || {
            load();
            let mut client = Resp::connect(cluster.address(searcher));
            let search = std::thread::spawn(move || ask(&mut client, "FT.SEARCH i word LIMIT 0 0"));
            until("the search ends", || {
                load();
                search.is_finished().then_some(())
            });
            assert_eq!(search.join().unwrap(), "*1 :300");
            metric(&http[writer - 1], "kvorum_search_throttled_writes_total").filter(|it| *it > 0.0)
        });
        until("the pause ends", || call(&cluster, writer, "INFO search").find("throttled=0"));
    }
}

#[test]
fn only_the_reply_to_a_document_waits_for_the_index() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    assert_eq!(call(&cluster, leader, "FT.CREATE i SCHEMA t TEXT"), "+OK");
    assert_eq!(call(&cluster, leader, "FT.SEARCH i *"), "*1 :0");
    let mut loader = store_texts(&cluster, 100);
    assert_eq!(call(&cluster, leader, "SET other 1"), "+OK");
    assert_eq!(loader.next(), ":1 ");
    let info = call(&cluster, leader, "INFO search kvorum");
    assert!(
        info.contains("documents=100,") && info.contains("write_delays_indexing:1\r"),
        "{info}"
    );
}

#[test]
fn a_full_window_holds_up_no_short_pipeline_and_no_other_frontend() {
    let flags = ["--memory-max=4mb", "--quorum-timeout-ms=60000", "--election-timeout-ms=30000"];
    let (mut cluster, consul) = (Cluster::prepare(1, 1, &flags), free_address());
    cluster.start_node(1);
    cluster.start_node_with(2, &["--consul-listen", &consul]);
    assert_eq!(call(&cluster, 2, CREATE), "+OK");
    let [mut loader, mut writer] = [(); 2].map(|()| Resp::connect(cluster.address(2)));
    let await_forwarded = |count: usize| {
        let field = format!("forwarded_writes_pending:{count}\r\n");
        until(&field, || call(&cluster, 2, "INFO").find(&field));
    };
    cluster.pause(1);
    loader.send(&["SET", "large", &"x".repeat(200_000)]);
    loader.send(&["SET", "throttled", "1"]);
    await_forwarded(1);
    (0..50).for_each(|_| writer.send(&["INCR", "n"]));
    await_forwarded(51);
    let head = format!("PUT /v1/kv/key HTTP/1.1\r\nHost: {consul}\r\nContent-Length: 20000");
    let clients = [(); 2].map(|()| TcpStream::connect(&consul).unwrap());
    for mut client in &clients {
        write!(client, "{head}\r\n\r\n{}", "x".repeat(20_000)).unwrap();
    }
    await_forwarded(53);
    cluster.resume(1);
    assert_eq!(loader.next() + &loader.next(), "+OK +OK ");
}

#[test]
fn a_node_is_ready_once_it_has_indexed_the_writes_that_it_missed() {
    let (mut places, http) = (Vec::from_iter((0..3).map(|_| Place::free())), free_address());
    places[0].arguments.push(format!("--http-listen={http}"));
    let mut cluster = Cluster::prepare_at(places, 3, &[]);
    (1..=3).for_each(|id| cluster.start_node(id));
    assert_eq!(call(&cluster, cluster.leader(), "FT.CREATE i SCHEMA t TEXT"), "+OK");
    assert_eq!(call(&cluster, 1, "FT.SEARCH i *"), "*1 :0");
    assert_eq!(call(&cluster, 1, "SAVE"), "+OK");
    cluster.kill(1);
    store_texts(&cluster, 40);
    cluster.start_node(1);
    until("the node is ready", || (get(&http, "/readyz").status == 200).then_some(()));
    let info = call(&cluster, 1, "INFO search");
    assert!(info.contains("documents=40,"), "{info}");
}

#[test]
fn indexes_and_sharding_exclude_each_other() {
    let store = Store::launch(&[1, 1], &[]);
    for group in store.groups() {
        assert_eq!(call(group, group.leader(), CREATE), "+OK");
        let refused = store.try_shard(&["add", store.group(2).address(1)]);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains("index"), "{refused:?}");
        assert_eq!(call(group, 1, "FT.DROPINDEX i"), "+OK");
    }
    store.join(2);
    assert!(call(store.root(), 1, CREATE).contains("sharded store"));
}

#[test]
fn a_new_leader_ends_the_deletion_of_a_dropped_index() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let mut client = Resp::connect(cluster.address(follower));
    for is_killed in [false, true] {
        let script = "for i = 1, 30000 do redis.call('HSET', 'd:' .. i, 'n', i) end";
        client.ask(&["EVAL", script, "0"]);
        let replies = client.pipeline(&["HSET d:kept n text", "FT.CREATE i SCHEMA n NUMERIC"]);
        assert_eq!(replies[1], "+OK ");
        client.send(&["FT.DROPINDEX", "i", "DD"]);
        if is_killed {
            until("it is dropped", || (call(&cluster, follower, "FT._LIST") == "*0").then_some(()));
            cluster.kill(leader);
        }
        assert_eq!(client.next(), "+OK ");
        let mut is_deleted = || (ask(&mut client, "DBSIZE") == ":1").then_some(());
        assert!(is_killed || is_deleted().is_some());
        until("the documents are deleted", is_deleted);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_build_or_a_long_lag_near_the_limit_leaves_no_write_waiting() {
        for is_build in [true, false] {
            let cluster = Cluster::start_with(3, 0, &["--memory-max=72mb"]);
            let create = || call(&cluster, cluster.leader(), "FT.CREATE i SCHEMA t TEXT");
            if is_build {
                store_texts(&cluster, 4000);
                assert_eq!(create(), "+OK");
            } else {
                assert_eq!(create(), "+OK");
                assert_eq!(call(&cluster, cluster.leader(), "FT.SEARCH i *"), "*1 :0");
                store_texts(&cluster, 4000);
            }
            let leader = cluster.leader();
            let has_begun =
                |info: String| info.contains("name=i") && !info.contains("documents=0,");
            until("indexing begins", || {
                has_begun(call(&cluster, leader, "INFO search")).then_some(())
            });
            for id in [leader % 3 + 1, leader] {
                let reply = call(&cluster, id, &format!("SET large {}", "x".repeat(700_000)));
                assert_eq!(reply, "+OK");
                assert_eq!(call(&cluster, id, &format!("DEL {id}")), ":1");
            }
        }
    }

    #[test]
    fn a_running_node_is_ready_once_it_has_indexed_an_installed_snapshot() {
        let (mut cluster, http) =
            (Cluster::prepare(1, 1, &["--snapshot-log-bytes-min=1mb"]), free_address());
        let relays = cluster.relay_peers();
        cluster.start_node(1);
        cluster.start_node_with(2, &["--http-listen", &http]);
        let is_ready = || (get(&http, "/readyz").status == 200).then_some(());
        assert_eq!(call(&cluster, cluster.leader(), "FT.CREATE i SCHEMA t TEXT"), "+OK");
        store_texts(&cluster, 200);
        assert_eq!(call(&cluster, 2, "FT.SEARCH i * LIMIT 0 0"), "*1 :200");
        relays.iter().for_each(Relay::cut);
        until("the node is cut off", || is_ready().is_none().then_some(()));
        assert_eq!(call(&cluster, 1, "DEL 1"), ":1");
        compact_logs(&cluster, &[1]);
        relays.iter().for_each(Relay::heal);
        until("the node is ready", is_ready);
        let info = call(&cluster, 2, "INFO search");
        assert!(info.contains("documents=199,"), "{info}");
    }
}
