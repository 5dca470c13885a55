//! The handles of hashes, sets, sorted sets and lists.

use std::fs;
use std::thread;
use std::time::Duration;

use kvorum::client::ListEnd::{Back, Front};
use kvorum::client::{Client, Options, Reply, Value, WatchEvent, WatchFrom};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op, Request, SessionSequence};

use super::{TIMEOUT, connect, options};
use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::{deadline, until};

fn start() -> (Server, Client) {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], options()).unwrap();
    (server, client)
}

fn bytes(text: &str) -> Vec<u8> {
    text.into()
}

#[test]
fn hashes_and_sets_have_typed_methods() {
    let (_server, client) = start();
    let hash = client.hash_at("hash");
    assert_eq!(hash.get_all(), Ok(vec![]));
    assert_eq!([hash.set("a", "0"), hash.set("a", "1")], [Ok(true), Ok(false)]);
    assert_eq!(hash.set_many(&[("b", "2"), ("c", "3")]), Ok(2));
    assert_eq!(hash.incr("b", -5), Ok(-3));
    assert_eq!([hash.remove("c"), hash.contains("c")], [Ok(true), Ok(false)]);
    assert_eq!(hash.get("a"), Ok(Some(bytes("1"))));
    assert_eq!(hash.get_many(&["c", "a"]), Ok(vec![None, Some(bytes("1"))]));
    assert_eq!(hash.get_all(), Ok(vec![(bytes("a"), bytes("1")), (bytes("b"), bytes("-3"))]));
    let expire = |field| hash.expire(field, Duration::from_millis(1));
    assert_eq!([expire("c"), expire("a")], [Ok(false), Ok(true)]);
    until("the field expires", || (hash.count() == Ok(1)).then_some(()));

    let set = client.set_at("set");
    assert_eq!([set.add("a"), set.add("a")], [Ok(true), Ok(false)]);
    assert_eq!([set.add_many(&["a", "b"]), set.count()], [Ok(1), Ok(2)]);
    assert_eq!([set.remove("a"), set.contains("a")], [Ok(true), Ok(false)]);
    assert_eq!(set.members(), Ok(vec![bytes("b")]));
    assert_eq!([set.pop(), set.pop()], [Ok(Some(bytes("b"))), Ok(None)]);
}

#[test]
fn sorted_sets_and_lists_have_typed_methods() {
    let (_server, client) = start();
    let sorted = client.sorted_set_at("sorted");
    let all = [("a", f64::NEG_INFINITY), ("b", 0.1), ("c", 2.0), ("d", 1e300)];
    let all = all.map(|(member, score)| (bytes(member), score));
    all.iter().for_each(|(member, score)| assert_eq!(sorted.add(member, *score), Ok(true)));
    assert_eq!(sorted.range(0, -1).unwrap(), all);
    assert_eq!(sorted.range_rev(0, 0).unwrap(), all[3..]);
    assert_eq!(sorted.range_by_score(..2.0).unwrap(), all[..2]);
    assert_eq!(sorted.range_by_score(0.1..=2.0).unwrap(), all[1..3]);
    assert_eq!([sorted.rank("c"), sorted.rank("x")], [Ok(Some(2)), Ok(None)]);
    assert_eq!((sorted.incr("c", 0.5), sorted.score("c")), (Ok(2.5), Ok(Some(2.5))));
    assert_eq!(sorted.pop_min(), Ok(Some(all[0].clone())));
    assert_eq!(sorted.pop_max(), Ok(Some(all[3].clone())));
    assert_eq!([sorted.remove_by_score(1.0..), sorted.count()], [Ok(1), Ok(1)]);
    assert_eq!((sorted.remove("b"), sorted.pop_min()), (Ok(true), Ok(None)));

    let list = client.list_at("list");
    assert_eq!(
        [list.push_many(Back, &["b", "c", "d", "e"]), list.push(Front, "a")],
        [Ok(4), Ok(5)]
    );
    assert_eq!((list.trim(0, -2), list.remove("b")), (Ok(()), Ok(true)));
    assert_eq!(list.range(0, -1), Ok(["a", "c", "d"].map(bytes).into()));
    assert_eq!([list.get(-1), list.pop(Back)], [Ok(Some(bytes("d"))), Ok(Some(bytes("d")))]);
    assert_eq!(list.move_to("other"), Ok(Some(bytes("a"))));
    assert_eq!([list.count(), client.list_at("other").count()], [Ok(1), Ok(1)]);
}

#[test]
fn a_wrong_type_is_recognizable_and_listings_of_values_skip_collections() {
    let (_server, client) = start();
    client.set_at("a").add("member").unwrap();
    client.set("b", "text").unwrap();
    assert!(client.get("a").unwrap_err().is_wrong_type());
    assert!(client.list_at("a").blocking_pop(Front, Duration::MAX).unwrap_err().is_wrong_type());
    assert!(client.hash_at("b").set("f", "v").unwrap_err().is_wrong_type());
    assert!(!client.incr("b", 1).unwrap_err().is_wrong_type());

    assert_eq!(client.list("").map(|pair| pair.unwrap().0).collect::<Vec<_>>(), [b"b"]);
    assert_eq!(client.list_keys("").map(Result::unwrap).collect::<Vec<_>>(), [b"a", b"b"]);
    assert_eq!(client.scan("").count(), 2);
    let mut events = client.watch_from("", WatchFrom::AllKeys).unwrap().map(Result::unwrap);
    assert_eq!(events.next(), Some(WatchEvent::Reset));
    std::assert_matches!(events.next(), Some(WatchEvent::Set { key, .. }) if key == b"b");
}

fn await_blocked(server: &Server, count: usize) {
    let (mut client, line) =
        (Resp::connect(server.address()), format!("blocked_clients:{count}\r"));
    until("the pops are blocked", || {
        client.ask(&["INFO", "clients"])[0].contains(&line).then_some(())
    });
}

#[test]
fn blocking_pops_wait_at_the_server_in_order_and_do_not_delay_other_threads() {
    let server = Server::start(&[]);
    let options = Options { connections_max: 1, ..options() };
    let client = Client::connect([server.address()], options).unwrap();
    let (list, sorted) = (client.list_at("list"), client.sorted_set_at("sorted"));
    thread::scope(|scope| {
        let first = scope.spawn(|| list.blocking_pop(Back, Duration::MAX));
        await_blocked(&server, 1);
        let second = scope.spawn(|| list.blocking_move_to("other", Duration::MAX));
        let lowest = scope.spawn(|| sorted.blocking_pop_min(Duration::MAX));
        await_blocked(&server, 3);
        // More writes than the window of a session.
        let before = server.status_number("last");
        (0..100).for_each(|_| _ = client.set("key", "value").unwrap());
        assert_eq!(server.status_number("last"), before + 101, "and one that opens the session");
        list.push_many(Back, &["a", "b", "c"]).unwrap();
        client.command(&["ZADD", "sorted", "1", "a", "2", "b", "3", "c"]).unwrap();
        assert_eq!(first.join().unwrap(), Ok(Some(bytes("c"))));
        assert_eq!(second.join().unwrap(), Ok(Some(bytes("a"))));
        assert_eq!(lowest.join().unwrap(), Ok(Some((bytes("a"), 1.0))));
    });
    assert_eq!(sorted.blocking_pop_max(Duration::ZERO), Ok(Some((bytes("c"), 3.0))));
    let last = server.status_number("last");
    assert_eq!(client.list_at("empty").blocking_pop(Front, Duration::from_millis(100)), Ok(None));
    assert_eq!(server.status_number("last"), last + 1, "only the timeout is logged");
}

#[test]
fn the_client_acknowledges_a_large_element() {
    let (server, client) = start();
    client.list_at("jobs").push(Back, vec![7; 1 << 20]).unwrap();
    assert!(client.list_at("jobs").pop(Front).unwrap().is_some());
    assert!(server.text().ask("SNAPSHOT").starts_with("SNAPSHOT "));
    let files = fs::read_dir(server.data()).unwrap().map(|file| file.unwrap().path());
    let snapshots = files.filter(|path| path.extension().is_some_and(|it| it == "kv"));
    let largest = snapshots.map(|path| fs::metadata(path).unwrap().len()).max();
    assert!(largest.unwrap() < 1 << 20, "the session still keeps the element");
}

#[test]
fn each_element_goes_to_one_blocking_pop_across_a_failover() {
    const WORKERS: u8 = 4;
    let mut cluster = Cluster::start(3);
    let client = connect(&cluster);
    let jobs = client.list_at("jobs");
    let mut popped = thread::scope(|scope| {
        let work = || [(); 2].map(|()| jobs.blocking_pop(Front, 4 * TIMEOUT).unwrap().unwrap());
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        await_blocked(cluster.node(cluster.leader()), WORKERS.into());
        for number in 0..2 * WORKERS {
            jobs.push(Back, vec![number; 1 << 20]).unwrap();
            if number == WORKERS {
                cluster.kill(cluster.leader());
            }
        }
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect::<Vec<_>>()
    });
    popped.sort();
    assert!(popped.into_iter().eq((0..2 * WORKERS).map(|number| vec![number; 1 << 20])));
    assert_eq!(jobs.count(), Ok(0));
}

/// Sends the requests of a client that lost the first reply.
#[test]
fn a_retried_pop_returns_the_same_large_element_after_a_failover_and_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let (client, element) = (connect(&cluster), vec![7; 1 << 20]);
    client.list_at("jobs").push_many(Back, &[&element[..], b"next"]).unwrap();
    let write = |cluster: &Cluster, command| {
        until("a leader applies the write", || {
            let mut leader = cluster.node(cluster.leader()).binary();
            let reply = leader.call(RequestHead::default(), &Request::Write(command), deadline());
            reply.ok().filter(|reply| matches!(reply, Reply::Written { .. } | Reply::Value { .. }))
        })
    };
    let opened = write(&cluster, Command::new(Op::OpenSession { window: 1 }));
    let Reply::Written { version } = opened else { panic!("{opened:?}") };
    let mut call = Vec::new();
    Call::encode(0, [&b"LPOP"[..], b"jobs"].into_iter(), &mut call);
    let session = Some(SessionSequence { session: version.0, sequence: 1 });
    let pop = Command { session, op: Op::Call(Call::written(&call)) };
    let first = write(&cluster, pop);
    let Reply::Value { value, .. } = &first else { panic!("{first:?}") };
    assert!(Value::decode(value) == Some(Value::Bytes(element)));
    cluster.kill(cluster.leader());
    assert!(write(&cluster, pop) == first, "at the next leader");

    let survivors: Vec<usize> = cluster.running().collect();
    cluster.wait_until_applied(&survivors);
    for &id in &survivors {
        assert!(cluster.text(id).ask("SNAPSHOT").starts_with("SNAPSHOT "));
    }
    survivors.iter().for_each(|&id| cluster.kill(id));
    survivors.iter().for_each(|&id| cluster.start_node(id));
    assert!(write(&cluster, pop) == first, "after loading a snapshot");
    assert_eq!(client.list_at("jobs").range(0, -1), Ok(vec![bytes("next")]));
}
