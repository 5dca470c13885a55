//! Data survives moves between real processes: of every type, through crashes, and from the files
//! of the last release.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use kvorum::client::{Client, Connection, Options, Reply, Value};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::{Envelope, MoveState, ROOT, Step};
use kvorum_protocol::{Command, Op, Request};

use crate::support::counters::Counters;
use crate::support::process::Process;
use crate::support::resp::{Resp, numbered};
use crate::support::server::copy_fixture;
use crate::support::store::{Group, Store};
use crate::support::{PATIENCE, SetOnDrop, deadline, until};

/// Commands that create small keys of every type, in the [`DATABASES`].
const EVERY_TYPE: &str = include_str!("every_type.txt");
const DATABASES: [&str; 2] = ["0", "5"];
const EVERY_TYPE_KEYS: usize = 15;

/// A hash of the value and the expiry time of each key, by database and key.
type Contents = BTreeMap<(&'static str, String), u64>;

/// Sends a command that must succeed, and returns its reply.
#[track_caller]
fn call(client: &mut Resp, words: &[&str]) -> String {
    client.send(words);
    let reply = client.next();
    assert!(!reply.starts_with('-'), "{}: {reply}", words[0]);
    reply
}

/// Reads the keys of all groups, except for those of counters, which end with a hash tag.
fn contents(store: &Store) -> Contents {
    let mut contents = Contents::new();
    for group in store.groups() {
        let mut client = group.cluster_client();
        for database in DATABASES {
            call(&mut client, &["SELECT", database]);
            let keys = call(&mut client, &["KEYS", "*[^}]"]);
            for key in keys.split(' ').skip(2).step_by(2) {
                let hash =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one(read(&mut client, key));
                let twin = contents.insert((database, key.to_owned()), hash);
                assert!(twin.is_none(), "two groups have {key}");
            }
        }
    }
    contents
}

fn read(client: &mut Resp, key: &str) -> [String; 3] {
    // `Resp` replaces invalid UTF-8, so DUMP alone would hide some differences.
    let command: &[&str] = match call(client, &["TYPE", key]).trim_end() {
        "+string" => &["BITCOUNT", key],
        "+hash" => &["HPEXPIRETIME", key, "FIELDS", "2", "a", "b"],
        "+set" => &["SCARD", key],
        "+zset" => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
        "+list" => &["LLEN", key],
        "+array" => &["ARNEXT", key],
        "+ReJSON-RL" => &["JSON.GET", key],
        "+MBbloom--" => &["BF.MEXISTS", key, "a", "b", "c"],
        _ => &["XINFO", "STREAM", key, "FULL"],
    };
    [command, &["DUMP", key], &["PEXPIRETIME", key]].map(|words| call(client, words))
}

/// Creates a collection of each type that is too large for one piece of a move.
fn create_large_collections(client: &mut Resp) {
    let members: Vec<String> = (0..1200).map(|number| format!("{number:01000}")).collect();
    let members: Vec<&str> = members.iter().map(String::as_str).collect();
    let scored: Vec<&str> = members.iter().flat_map(|member| [&member[990..], member]).collect();
    for (head, rest) in [
        (["HSET", "large-hash"], &scored),
        (["ZADD", "large-sorted"], &scored),
        (["SADD", "large-set"], &members),
        (["RPUSH", "large-list"], &members),
        (["ARINSERT", "large-array"], &members),
    ] {
        call(client, &[&head[..], rest].concat());
    }
    for entry in scored.chunks(20) {
        call(client, &[&["XADD", "large-stream", "*"], entry].concat());
    }
}

/// Moves all slots, and kills the leader of `victim` once the target has received some keys.
fn move_and_kill(store: &mut Store, [source, target]: [u32; 2], victim: u32) {
    let (driver, killed) = (store.group(source).leader(), store.group(victim).leader());
    let arguments = ["shard", "move", "0-16383", "--to", &target.to_string(), "--yes", "--force"];
    let mut operator = Process::start(&mut store.command(&arguments));
    until("the move is under way or over", || {
        let progress = store.group(source).shard_status(driver).progress;
        (progress.is_some_and(|it| it.sent_bytes > 0) || !operator.is_running()).then_some(())
    });
    store.group_mut(victim).kill(killed);
    store.group_mut(victim).start_node(killed);

    let output = operator.output();
    let moves = until("the moves have ended", || {
        let moves = store.root().shard_status(store.root().leader()).schedule.moves;
        moves.iter().all(|it| !it.is_open()).then_some(moves)
    });
    let is_done = moves.iter().all(|it| it.target == target && it.state() == MoveState::Done);
    assert!(is_done && !moves.is_empty(), "after a kill in group {victim}: {moves:?}, {output:?}");
}

/// Kills the source, the target and the root during one move each, while a client counts.
fn moves_survive_kills(nodes: usize) {
    let mut store = Store::start(&[nodes; 3]);
    store.move_slots("0-16383", 2);
    let mut loader = store.group(2).cluster_client();
    let value = numbered('v', 64 << 10);
    (0..64).for_each(|number| _ = call(&mut loader, &["SET", &format!("key{number}"), &value]));
    let before = contents(&store);

    let servers = store.root().servers();
    let client =
        Client::connect(servers.split(','), Options { timeout: PATIENCE, ..Options::default() })
            .unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        scope.spawn(|| {
            for count in 1.. {
                // The last increment follows the last move.
                let is_last = is_done.load(Ordering::Relaxed);
                assert_eq!(client.incr("{counter}", 1).unwrap(), count);
                if is_last {
                    break;
                }
            }
        });
        for (groups, victim) in [([2, 3], 2), ([3, 2], 2), ([2, 3], ROOT)] {
            move_and_kill(&mut store, groups, victim);
        }
    });
    assert_eq!(contents(&store), before);
    assert_eq!(call(&mut store.group(2).cluster_client(), &["DBSIZE"]), ":0 ");
}

#[test]
fn a_write_that_needs_all_keys_gets_no_partial_result_at_the_first_handover() {
    const KEYS: usize = 100;
    let store = Store::start(&[1, 1]);
    let mut client = Resp::connect(store.root().address(1));
    (0..KEYS).for_each(|at| _ = client.ask(&["SET", &format!("key:{at}"), "v"]));
    let count = ["EVAL", "return redis.call('DBSIZE')", "0"];
    // Some of these writes are always in flight.
    (0..32).for_each(|_| client.send(&count));
    store.plan("0-8191", &[[1, 2]]);
    let patience = deadline();
    loop {
        let reply = client.next();
        if reply.starts_with("-SHARDED") {
            break;
        }
        // A request may time out while it waits for a slow handover.
        assert!(reply.starts_with('-') || reply.trim_end() == format!(":{KEYS}"), "{reply}");
        assert!(Instant::now() < patience, "the store is not split");
        client.send(&count);
    }
}

/// Any user may send a command that does not exist.
#[test]
fn only_a_step_makes_the_log_skip_ahead() {
    let store = Store::start(&[1, 1]);
    let (id, index) = (store.root().shard_status(1).map.unwrap().store, 1 << 30);
    let envelope = Envelope { index, ..Envelope::new(id, ROOT, Step::Hold(0)) };
    let step = envelope.encode_call(&[]);
    let mut unknown = step.clone();
    let at = step.windows(4).position(|it| it == b"STEP").unwrap();
    unknown[at] = b'X';
    let mut connection = Connection::open(store.root().address(1), deadline()).unwrap();
    let mut write = |call| {
        let request = Request::Write(Command::new(Op::Call(Call::written(call))));
        match connection.call(RequestHead::default(), &request, deadline()).unwrap() {
            Reply::Value { value, .. } => Value::decode(&value).unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let refusal = write(&unknown);
    assert!(
        matches!(&refusal, Value::Error(it) if it.contains("unknown subcommand")),
        "{refusal:?}"
    );
    assert!(store.root().node(1).status_number("last") < index);
    let reply = write(&step);
    assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
    assert!(store.root().node(1).status_number("last") > index);
}

mod programs {
    use super::*;

    /// `fixtures/release7` is a data directory from the last release before sharding, and never
    /// changes. Its snapshot has the keys of `every_type.txt`, and its log has 100 more.
    #[test]
    fn a_directory_of_the_last_release_is_split_under_load() {
        let mut store = Store::launch(&[], &[]);
        let mut root = Group::prepare(1, &[]);
        copy_fixture("release7", &root.data(1));
        root.start_node(1);
        store.push(root);
        let before = contents(&store);
        assert_eq!(before.len(), EVERY_TYPE_KEYS + 100);

        let mut counters = Counters::start(&["redis-py"], &store.cluster_ports());
        let second = store.push(Group::launch(1, &[]));
        store.join(second);
        store.balance();
        counters.assert_undisturbed("the balancing");
        assert_ne!(call(&mut store.group(second).cluster_client(), &["DBSIZE"]), ":0 ");
        assert_eq!(contents(&store), before);
    }
}

mod slow {
    use super::*;

    #[test]
    fn every_type_moves_out_and_back() {
        let store = Store::start(&[1, 1]);
        let mut root = store.root().cluster_client();
        for line in EVERY_TYPE.lines() {
            call(&mut root, &line.split(' ').collect::<Vec<_>>());
        }
        create_large_collections(&mut root);
        for (key, size) in [("short", 9), ("long", 2_000_000)] {
            let (filter, capacity) = (format!("{key}-filter"), size.to_string());
            call(&mut root, &["JSON.SET", key, "$", &format!("[{:?}]", numbered('j', size))]);
            call(&mut root, &["EXPIRE", key, "9999"]);
            call(&mut root, &["BF.INSERT", &filter, "CAPACITY", &capacity, "ITEMS", "a", "b"]);
        }
        call(&mut root, &["SET", "huge", &numbered('h', 8 << 20)]);
        let script = call(&mut root, &["SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])"]);
        let digest = script.split(' ').nth(1).unwrap();
        let library =
            "#!lua name=library\nredis.register_function('first', function(k) return k[1] end)";
        call(&mut root, &["FUNCTION", "LOAD", library]);
        let before = contents(&store);
        assert_eq!(before.len(), EVERY_TYPE_KEYS + 11);

        let version = |client: &mut Resp| call(client, &["VERSION", "string"])[1..].trim().parse();
        let mut last: u64 = version(&mut root).unwrap();
        for (source, target) in [(ROOT, 2), (2, ROOT)] {
            store.move_slots("0-16383", target);
            assert_eq!(contents(&store), before);
            let [mut source, mut target] =
                [source, target].map(|it| store.group(it).cluster_client());
            assert_eq!(call(&mut source, &["DBSIZE"]), ":0 ");
            assert_eq!(call(&mut target, &["EVALSHA", digest, "1", "string"]), "$5 value ");
            assert_eq!(call(&mut target, &["FCALL", "first", "1", "string"]), "$6 string ");
            let earlier = std::mem::replace(&mut last, version(&mut target).unwrap());
            assert!(last > earlier, "the version went from {earlier} to {last}");
            // Moving back must transfer the scripts again.
            call(&mut source, &["SCRIPT", "FLUSH"]);
            call(&mut source, &["FUNCTION", "FLUSH"]);
        }
    }

    #[test]
    fn a_move_survives_a_restart_of_each_group() {
        moves_survive_kills(1);
    }

    #[test]
    fn a_move_survives_the_loss_of_each_leader() {
        moves_survive_kills(3);
    }

    #[test]
    fn a_target_that_is_lost_for_good_can_be_removed() {
        let mut store = Store::start(&[1, 1, 1]);
        store.move_slots("0-99", 2);
        store.group_mut(3).kill(1);
        store.plan("0-9", &[[2, 3]]);
        until("the source has the order", || store.group(2).shard_status(1).departure);

        store.shard(&["cancel"]);
        store.shard(&["remove", "3", "--yes"]);
        store.shard(&["move", "0-99", "--to", "1", "--yes"]);
        assert!(!store.root().shard_status(1).map.unwrap().is_split());
    }

    #[test]
    fn a_move_of_the_root_starts_once_the_target_of_its_failed_move_is_removed() {
        let mut store = Store::start(&[1, 1, 1]);
        store.plan("0-9", &[[1, 2], [2, 1], [1, 3], [3, 1]]);
        let status = |store: &Store| store.root().shard_status(1);
        until("both groups have the users", || {
            status(&store).schedule.moves.iter().all(|it| !it.is_open()).then_some(())
        });
        store.group_mut(3).kill(1);
        store.plan("0-9", &[[1, 3]]);
        until("the root has the order", || status(&store).departure);
        store.shard(&["cancel"]);

        store.plan("0-9", &[[1, 2]]);
        store.shard(&["remove", "3", "--yes"]);
        until("the slots have moved", || (status(&store).map?.owner(0) == 2).then_some(()));
    }

    #[test]
    fn a_large_key_that_keeps_changing_holds_up_only_its_own_slot() {
        let store = Store::start_with(&[1, 1], &["--fsync", "never", "--value-bytes-max", "32MiB"]);
        let options = || Options { timeout: PATIENCE, ..Options::default() };
        let connect = || Client::new([store.root().address(1)], options()).unwrap();
        let (large, small, is_done) = (connect(), connect(), AtomicBool::new(false));
        large.set("large", vec![b'v'; 16 << 20]).unwrap();
        let mut passed_while_held = 0;
        thread::scope(|scope| {
            let _done = SetOnDrop(&is_done);
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    large.command(&["SETRANGE", "large", "0", "changed"]).unwrap();
                }
            });
            store.plan("0-16383", &[[ROOT, 2]]);
            let is_held =
                || store.root().shard_status(1).progress.is_some_and(|it| it.is_throttling);
            while store.root().shard_status(1).schedule.moves[0].is_open() {
                let was_held = is_held();
                small.command(&["INCR", "small"]).unwrap();
                passed_while_held += u32::from(was_held && is_held());
            }
        });
        // A limit on all writers would let one write pass for several copies of the value.
        assert!(passed_while_held > 4, "{passed_while_held}");
    }
}
