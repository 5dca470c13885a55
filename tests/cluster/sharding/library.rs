//! The Rust client in a sharded store.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kvorum::client::{
    CallOptions, Client, Command, ErrorKind, ListEnd, LockOptions, LogIndex, Options, Outcome,
    PipelineOptions, Quorum, Value, Watch, WatchEvent, WatchFrom,
};

use crate::support::store::{Group, Store, keys_in};
use crate::support::{PATIENCE, SetOnDrop, until};

const LOW: &str = "0-8191";
const HIGH: &str = "8192-16383";

/// A TTL that no test outlasts.
const LONG: Duration = Duration::from_secs(3600);

fn connect(store: &Store, group: u32) -> Client {
    let options = Options { timeout: PATIENCE, ..Options::default() };
    Client::connect(store.group(group).servers().split(','), options).unwrap()
}

/// Starts two clusters and does not join them, so that clients begin without a map.
fn unjoined() -> Store {
    let store = Store::launch(&[1, 1], &[]);
    store.groups().iter().for_each(|group| _ = group.leader());
    store
}

fn key_in(slots: &str, prefix: &str) -> String {
    keys_in(slots, prefix).next().unwrap()
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn array(value: Value) -> Vec<Value> {
    let Value::Array(values) = value else { panic!("{value:?} is not an array") };
    values
}

/// Returns the next event other than `Progress`, as `key=value` or in its debug form.
fn next_change(watch: &mut Watch) -> String {
    loop {
        match watch.wait(PATIENCE).unwrap().expect("an event arrives") {
            WatchEvent::Progress { .. } => {}
            WatchEvent::Set { key, value, .. } => return format!("{}={}", text(key), text(value)),
            event => return format!("{event:?}"),
        }
    }
}

#[test]
fn an_idle_client_finds_the_slots_of_a_group_that_is_gone() {
    let mut store = Store::start(&[1, 1]);
    store.move_key("k", 2);
    let client = connect(&store, 1);
    client.set("k", "1").unwrap();
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    let other = connect(&store, 1);
    assert!(other.get("k").unwrap().is_some());
    store.remove(2);
    store.group_mut(2).kill(1);
    let ticket = pipeline.set(b"k", b"2").unwrap();
    pipeline.wait(ticket).unwrap();
    assert_eq!(other.get("k").unwrap().unwrap().value, b"2");
}

#[test]
fn leases_locks_and_blocked_pops_follow_their_slots() {
    let store = Store::start(&[1, 1]);
    let client = connect(&store, 1);
    let [name, jobs, set, attached] = ["lock", "jobs", "set", "attached"].map(|it| key_in(LOW, it));
    let lease = client.lease(LONG).unwrap();
    lease.set(&set, "1").unwrap();
    let options = LockOptions::default().ttl(LONG);
    let lock = client.lock_with(&name, options.clone()).unwrap().unwrap();
    thread::scope(|scope| {
        let waiter = scope.spawn(|| client.lock_with(&name, options.wait(PATIENCE)));
        let popped = scope.spawn(|| client.list_at(&jobs).blocking_pop(ListEnd::Front, PATIENCE));
        until("the waiter has the fourth lease", || {
            let page = array(client.command(&["LEASE", "LIST"]).unwrap()).remove(1);
            (array(page).len() == 4).then_some(())
        });
        store.move_slots(LOW, 2);

        client.list_at(&jobs).push(ListEnd::Back, "job").unwrap();
        assert_eq!(popped.join().unwrap().unwrap().unwrap(), b"job");
        assert!(lock.write(&[Command::set(format!("{{{name}}}:out"), "1")]).unwrap().is_some());
        let token = lock.token();
        lock.release().unwrap();
        assert!(waiter.join().unwrap().unwrap().unwrap().token() > token);
    });

    let home = key_in(HIGH, "home");
    lease.set(&home, "1").unwrap();
    let replies = client.transaction(&[], &[Command::set(&attached, "1"), lease.attach(&attached)]);
    assert_eq!(replies.unwrap().unwrap()[1], Value::Integer(1));
    let exists = |key: &String| client.get(key).unwrap().is_some();
    assert_eq!([&set, &attached, &home].map(exists), [true; 3]);
    lease.release().unwrap();
    assert_eq!([&set, &attached, &home].map(exists), [false; 3]);

    let lease = client.lease(LONG).unwrap();
    client.end_leases();
    assert!(lease.set(&set, "1").unwrap_err().message().unwrap().starts_with("NOLEASE"));

    // The renewal finds that one grant has ended, and revokes the other.
    let lease = client.lease(Duration::from_secs(6)).unwrap();
    [&set, &home].into_iter().for_each(|key| _ = lease.set(key, "1").unwrap());
    let id = array(client.command(&["LEASE", "OF", &set]).unwrap())[0].as_integer().unwrap();
    client.command(&["LEASE", "REVOKE", &id.to_string()]).unwrap();
    until("the lease is lost", || (lease.is_lost() && !exists(&home)).then_some(()));
}

mod slow {
    use super::*;

    #[test]
    fn calls_and_pipelines_are_applied_once_and_in_order_while_slots_move() {
        let store = unjoined();
        let client = connect(&store, 1);
        let (is_over, rounds) = (AtomicBool::new(false), [AtomicU64::new(0), AtomicU64::new(0)]);
        let keys = [key_in(LOW, "n"), key_in(HIGH, "n")];
        thread::scope(|scope| {
            let _ends = SetOnDrop(&is_over);
            let calls = scope.spawn(|| {
                let script = client.script("return redis.call('INCR', KEYS[1])");
                for round in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    for key in &keys {
                        assert_eq!(client.incr(key, 1).unwrap(), 2 * round - 1);
                        assert_eq!(script.run(&[key], &[""]).unwrap(), Value::Integer(2 * round));
                    }
                    rounds[0].fetch_add(1, Ordering::Relaxed);
                }
            });
            let pipelined = scope.spawn(|| {
                let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
                let keys: Vec<_> = (0..8).map(|n| format!("p{n}")).collect();
                let mut versions = vec![LogIndex(0); keys.len()];
                while !is_over.load(Ordering::Relaxed) {
                    let mut set =
                        |at: usize| (at, pipeline.set(keys[at].as_bytes(), b"v").unwrap());
                    for (at, ticket) in (0..64).map(|n| set(n % 8)).collect::<Vec<_>>() {
                        let Outcome::Set { version } = pipeline.wait(ticket).unwrap() else {
                            panic!()
                        };
                        assert!(std::mem::replace(&mut versions[at], version) < version);
                    }
                    rounds[1].fetch_add(1, Ordering::Relaxed);
                }
            });
            let await_rounds = || {
                for (rounds, worker) in rounds.iter().zip([&calls, &pipelined]) {
                    let wanted = rounds.load(Ordering::Relaxed) + 2;
                    let is_done =
                        || worker.is_finished() || rounds.load(Ordering::Relaxed) >= wanted;
                    until("the client makes progress", || is_done().then_some(()));
                }
            };
            await_rounds();
            store.join(2);
            for (slots, to) in [(LOW, 2), (HIGH, 2), (LOW, 1)] {
                store.move_slots(slots, to);
                await_rounds();
            }
        });
    }

    #[test]
    fn a_split_store_has_one_keyspace_and_no_partial_results() {
        let mut store = unjoined();
        let client = connect(&store, 1);
        // Three pages of `list`, and at least two of `scan`.
        let pairs: Vec<_> = (0..1500).map(|n| (format!("k{n:04}"), vec![b'v'; 1500])).collect();
        let keys: Vec<_> = pairs.iter().map(|(key, _)| key.clone()).collect();
        client.set_many(&pairs).unwrap();
        let mut list = client.list("k").map(|pair| text(pair.unwrap().0));
        let mut scan = client.scan("k").map(|key| text(key.unwrap()));
        let mut listed: Vec<_> = list.by_ref().take(1).collect();
        let mut scanned: BTreeSet<_> = scan.by_ref().take(1).collect();
        store.join(2);
        for (slots, to) in [(LOW, 2), ("0-999", 1)] {
            store.move_slots(slots, to);
            listed.extend(list.by_ref().take(700));
            scanned.extend(scan.by_ref().take(1100));
        }
        listed.extend(list);
        scanned.extend(scan);
        assert_eq!(listed, keys);
        assert_eq!(Vec::from_iter(scanned), keys);

        let (away, home) = (key_in("1000-8191", "x"), key_in(HIGH, "x"));
        let error = client.set_many(&[(&away, "1"), (&home, "1")]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WrongUsage);
        assert!(error.message().unwrap().starts_with("CROSSSLOT"), "{error}");
        let error = client.command(&["RANDOMKEY"]).unwrap_err();
        assert!(error.message().unwrap().starts_with("SHARDED"), "{error}");
        let error = client.group(1).unwrap().get(&away).unwrap_err();
        assert!(error.message().unwrap().starts_with("MOVED"), "{error}");

        let other = connect(&store, 2);
        assert_eq!(other.command(&["DBSIZE"]).unwrap(), Value::Integer(1500));
        assert_eq!(array(other.command(&["KEYS", "k00*"]).unwrap()).len(), 100);
        let digest = other.command(&["SCRIPT", "LOAD", "return 7"]).unwrap();
        let run = [&b"EVALSHA"[..], digest.as_bytes().unwrap(), b"1", home.as_bytes()];
        assert_eq!(other.command(&run).unwrap(), Value::Integer(7));
        other.command(&["FLUSHALL"]).unwrap();
        assert_eq!(client.list_keys("").count(), 0);

        client.set(&home, "1").unwrap();
        let (read_quorum, min_version) = (Some(Quorum::Count(1)), LogIndex(1 << 40));
        let foreign = CallOptions { read_quorum, min_version, ..CallOptions::default() };
        assert!(client.with(foreign).get(&home).unwrap().is_some());

        store.group_mut(2).kill(1);
        assert_eq!(other.incr(&home, 1).unwrap(), 2);
        let brief =
            CallOptions { timeout: Some(Duration::from_millis(50)), ..CallOptions::default() };
        let error = client.with(brief).get(&away).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotApplied);
        assert!(error.to_string().starts_with("group 2: "), "{error}");
    }

    #[test]
    fn watches_deliver_each_change_once_and_in_order_across_moves() {
        let mut store = unjoined();
        let client = connect(&store, 1);
        let keys = [key_in(LOW, "w"), key_in(HIGH, "w")];
        let first = client.set(&keys[0], "old").unwrap();
        // The clients of these watches make no call, so a move is their first sign of the store.
        let mut early = connect(&store, 1).watch("w").unwrap();
        let mut of_key = connect(&store, 1).watch_key(&keys[0], WatchFrom::Now).unwrap();
        let mut informed = client.watch("w").unwrap();
        store.join(2);
        let write =
            |value: usize| keys.iter().for_each(|key| _ = client.set(key, value.to_string()));
        write(0);
        store.move_slots(LOW, 2);
        let mut late = connect(&store, 2).watch("w").unwrap();
        write(1);
        let third = store.push(Group::launch(1, &[]));
        store.group(third).leader();
        store.join(third);
        for (value, (slots, to)) in (2..).zip([(LOW, third), (HIGH, 2), (LOW, 1)]) {
            store.move_slots(slots, to);
            write(value);
        }

        let resumed = &mut client.watch_key(&keys[0], WatchFrom::Version(first)).unwrap();
        for (watch, keys, from) in [
            (&mut early, &keys[..], 0),
            (&mut informed, &keys[..], 0),
            (&mut late, &keys[..], 1),
            (&mut of_key, &keys[..1], 0),
            (resumed, &keys[..1], 0),
        ] {
            let mut changes: Vec<_> =
                (0..keys.len() * (5 - from)).map(|_| next_change(watch)).collect();
            changes.sort_by_key(|change| !change.starts_with(&format!("{}=", keys[0])));
            let expected = keys.iter().flat_map(|key| (from..5).map(move |n| format!("{key}={n}")));
            assert_eq!(changes, expected.collect::<Vec<_>>());
        }

        let mut mirror = client.watch_from("w", WatchFrom::Version(first)).unwrap();
        assert_eq!(next_change(&mut mirror), "Reset");
        let listed = BTreeSet::from([next_change(&mut mirror), next_change(&mut mirror)]);
        assert_eq!(listed, keys.iter().map(|key| format!("{key}=4")).collect());
        std::assert_matches!(mirror.wait(PATIENCE), Ok(Some(WatchEvent::Progress { .. })));
        client.set(&keys[1], "last").unwrap();
        assert_eq!(next_change(&mut mirror), format!("{}=last", keys[1]));
    }

    #[test]
    fn a_move_resets_a_watch_only_if_it_has_left_the_history_of_the_target() {
        let store = Store::launch(&[1, 1], &["--history-bytes", "1mb"]);
        store.groups().iter().for_each(|group| _ = group.leader());
        let fill_history = |client: &Client| {
            (0..200).for_each(|_| _ = client.set("filler{w}", [0; 16 << 10]).unwrap());
            client.command(&["DEL", "filler{w}"]).unwrap();
        };
        // The target's history begins after every index of the source.
        fill_history(&connect(&store, 2));
        store.join(2);
        let client = connect(&store, 1);
        let watches =
            || [client.watch("w").unwrap(), client.watch_key("w", WatchFrom::Now).unwrap()];
        let (prompt, late) = (watches(), watches());
        store.move_key("w", 2);
        client.set("w", "1").unwrap();
        for mut watch in prompt {
            assert_eq!(next_change(&mut watch), "w=1");
        }
        fill_history(&client);
        for mut watch in late {
            assert_eq!([next_change(&mut watch), next_change(&mut watch)], ["Reset", "w=1"]);
        }
    }
}
