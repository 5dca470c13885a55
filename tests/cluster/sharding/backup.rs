//! Backup, restore, export and import of a store with several groups.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use kvorum::client::{Client, Options, Value};
use kvorum_protocol::binary::{decode_request, encode_response};
use kvorum_protocol::shards::{Map, ROOT};
use kvorum_protocol::{ErrorCode, Limits, LogIndex, Response};

use crate::support::process::{Process, Run as _, succeeds};
use crate::support::redis::Redis;
use crate::support::resp::{Resp, encode_text};
use crate::support::server::{Server, kvorum};
use crate::support::store::{Group, Store, keys_in};
use crate::support::{SetOnDrop, until};

const LOWER_HALF: &str = "0-8191";
const UPPER_HALF: &str = "8192-16383";

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

#[track_caller]
fn fails(command: &mut Command, expected: &str) {
    let output = command.run();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(1) && text.contains(expected), "{text}");
}

fn client(group: &Group) -> Client {
    Client::connect([group.address(1)], Options::default()).unwrap()
}

fn map(group: &Group) -> Map {
    Client::unrouted([group.address(1)], Options::default()).unwrap().shard_map().unwrap().unwrap()
}

fn sorted(text: &str) -> Vec<String> {
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Returns the sorted lines of an export.
fn export(store: &Store, flags: &[&str]) -> Vec<String> {
    sorted(&succeeds(store.command(&["export", "--keys-only", "-"]).args(flags)))
}

/// Imports keys of several types, and returns their sorted lines.
fn fill(store: &Store, directory: &Path) -> Vec<String> {
    let line = |n| match n % 4 {
        0 => format!(r#"{{"key":"k{n}","value":"{n}"}}"#),
        1 => format!(r#"{{"key":"k{n}","value":"v","database":3,"expires_at_ms":4102444800000}}"#),
        2 => format!(r#"{{"key":"k{n}","hash":[["field","{n}"]]}}"#),
        _ => format!(r#"{{"key":"k{n}","list":["a","{n}"]}}"#),
    };
    let (lines, file) = ((0..400).map(line).collect::<Vec<_>>().join("\n"), directory.join("json"));
    fs::write(&file, &lines).unwrap();
    assert_eq!(succeeds(store.command(&["import"]).arg(file)), "imported 400 pairs\n");
    sorted(&lines)
}

/// Restores and starts a group of one node.
fn restore(source: &Path, flags: &[&str]) -> Group {
    let mut group = Group::prepare(1, &[]);
    group.restore(kvorum(), source, flags);
    group
}

fn rejoin(groups: impl IntoIterator<Item = Group>) -> Store {
    let mut store = Store::launch(&[], &[]);
    let numbers: Vec<_> = groups.into_iter().map(|group| store.push(group)).collect();
    numbers[1..].iter().for_each(|number| store.join(*number));
    store
}

/// Starts a proxy that answers one `SHARD MAP` itself: in RESP with `TRYAGAIN`, or else after a
/// backup's greeting and first read. Returns its address, and whether it has answered.
fn intercept_map(server: String, response: Response<'static>) -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let has_answered = Arc::new(AtomicBool::new(false));
    let result = (listener.local_addr().unwrap().to_string(), Arc::clone(&has_answered));
    let relay = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(server)?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        let (mut buffer, mut requests) = ([0; 4096], 0);
        while let Ok(count @ 1..) = client.read(&mut buffer) {
            let (request, mut reply) = (&buffer[..count], Vec::new());
            requests += 1;
            let is_map = request.windows(3).any(|it| it == b"MAP");
            if requests == 3 && is_map && !has_answered.swap(true, SeqCst) {
                let (frame, _) = decode_request(request, &Limits::default()).unwrap().unwrap();
                encode_response(&mut reply, frame.head.id, &response);
                client.write_all(&reply)?;
            } else if request[0] == b'*' && is_map && !has_answered.swap(true, SeqCst) {
                client.write_all(b"-TRYAGAIN no leader is known\r\n")?;
            } else {
                server.write_all(request)?;
            }
        }
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming() {
            let relay = relay.clone();
            thread::spawn(move || relay(client?));
        }
    });
    result
}

#[test]
fn an_import_of_json_fails_after_evictions() {
    let store = Store::start_with(&[1], &["--memory-max", "2MiB", "--evict", "lru"]);
    let (file, value) = (tempfile::NamedTempFile::new().unwrap(), "v".repeat(10_000));
    let line = |number| format!("{{\"key\":\"k{number}\",\"value\":\"{value}\"}}\n");
    fs::write(&file, (0..600).map(line).collect::<String>()).unwrap();
    let output = store.command(&["import"]).arg(file.path()).run();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("keys were evicted during"), "{errors}");
    succeeds(store.command(&["import", "--ignore-memory-max"]).arg(file.path()));
}

mod slow {
    use super::*;

    #[test]
    fn a_backup_taken_during_moves_restores_completely() {
        let (store, directory) = (Store::start(&[1, 1, 1]), tempfile::tempdir().unwrap());
        let (lines, backup) = (fill(&store, directory.path()), directory.path().join("backup"));
        store.move_slots("12000-16383", 3);
        let counter = keys_in(LOWER_HALF, "counter").next().unwrap();
        let (is_done, count) = (AtomicBool::new(false), AtomicU64::new(0));
        // The first move cannot finish before the backup has begun, and the second follows it.
        store.group(2).pause(1);
        store.plan(LOWER_HALF, &[[1, 2], [2, 3]]);
        let writer = client(store.root());
        thread::scope(|scope| {
            let done = SetOnDrop(&is_done);
            scope.spawn(|| {
                while !is_done.load(SeqCst) {
                    count.store(writer.incr(&counter, 1).unwrap().unsigned_abs(), SeqCst);
                }
            });
            let acknowledged = until("a write", || Some(count.load(SeqCst)).filter(|it| *it > 0));
            let mut command = kvorum();
            let servers = [3, 1].map(|number| store.group(number).address(1)).join(",");
            command.args(["backup", "--servers", &servers]).arg(&backup);
            let mut child = Process::start(&mut command);
            assert!(child.stderr.next().unwrap().contains("waiting for the running slot moves"));
            store.group(2).resume(1);
            let output = child.output();
            drop(done);
            assert!(output.status.success(), "{output:?}");
            let summary = String::from_utf8(output.stdout).unwrap();
            assert_eq!(succeeds(kvorum().args(["snapshot", "verify"]).arg(&backup)), summary);

            let restored =
                rejoin(["1", "2", "3"].map(|group| restore(&backup, &["--group", group])));
            assert_ne!(map(restored.root()).store, map(store.root()).store);
            restored.move_slots("9000-13000", 2);
            let client = client(restored.root());
            assert!(client.incr(&counter, 0).unwrap().unsigned_abs() >= acknowledged);
            client.delete(&counter).unwrap();
            assert_eq!(export(&restored, &[]), lines);
        });
        assert_eq!(writer.incr(&counter, 0).unwrap().unsigned_abs(), count.into_inner());
        until("the moves continue", || (map(store.root()).owner(0) == 3).then_some(()));
        let addresses =
            map(store.root()).groups.into_iter().map(|mut it| it.members.remove(0).client);
        assert!(addresses.eq(store.groups().iter().map(|group| group.address(1))));
    }

    #[test]
    fn a_store_is_restored_from_an_archive_and_a_stopped_directory() {
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("archive");
        let mut store = Store::launch(&[1], &["--archive-dir", archive.to_str().unwrap()]);
        store.push(Group::launch(1, &[]));
        let lines = fill(&store, directory.path());
        store.join(2);
        store.move_slots(UPPER_HALF, 2);
        let (original, root) = (map(store.root()), store.root().node(1));
        let version = root.status_number("commit");
        root.wait_for_status("archived", |archived| archived >= version);
        store.group_mut(2).terminate(1);

        let backup = directory.path().join("backup");
        fails(store.command(&["backup"]).arg(&backup), "cannot read the data of group 2");
        assert!(!backup.exists() && !backup.with_extension("partial").exists());

        let dumps =
            [1, 2].map(|it| succeeds(kvorum().args(["wal", "dump"]).arg(store.group(it).data(1))));
        assert!(dumps[0].contains(" SHARD STEP reserve") && dumps[1].contains(" SHARD STEP join"));
        assert!(dumps[1].contains(" GAP term="), "{}", dumps[1]);
        for (_, arguments) in dumps.concat().lines().filter_map(|line| line.split_once(" SHARD ")) {
            assert!(arguments.split(' ').skip(2).all(|word| word.starts_with("se")), "{arguments}");
        }
        let sources = [archive.clone(), store.group(2).data(1)];
        let found = succeeds(kvorum().args(["wal", "find", "--command", "SHARD"]).args(sources));
        assert!(found.contains("shard|piece"), "{found}");
        assert!(found.lines().all(|line| line.ends_with(" keys=")), "{found}");

        let root = restore(&archive, &["--to-version", &version.to_string()]);
        let groups = [root, restore(&store.group(2).data(1), &[])];
        for map in groups.iter().map(map) {
            assert!(map.store != original.store && map.claims == original.claims);
            assert!(map.groups.iter().all(|it| it.number == map.own || it.members.is_empty()));
        }
        let mut command = kvorum();
        fails(command.args(["export", "-", "--servers", groups[0].address(1)]), "kvorum shard add");
        assert_eq!(export(&rejoin(groups), &[]), lines);
    }

    #[test]
    fn redis_data_is_imported_verified_and_exported_across_groups() {
        let (store, directory) = (Store::start(&[1, 1]), tempfile::tempdir().unwrap());
        store.move_slots(UPPER_HALF, 2);
        let [source, destination] =
            [(); 2].map(|()| Redis::start(&["--repl-diskless-sync-delay", "0"]));
        let [url, other_url] =
            [&source, &destination].map(|it| format!("redis://{}", it.address()));
        let mut redis = Resp::connect(&source.address().to_string());
        let element = "e".repeat(100_000);
        redis.ask(&["FUNCTION", "LOAD", LIBRARY]);
        for half in [LOWER_HALF, UPPER_HALF] {
            keys_in(half, "key").take(50).for_each(|key| _ = redis.ask(&["SET", &key, &key]));
            // This takes several requests, and so a temporary key.
            let list = keys_in(half, "list{").next().unwrap();
            (0..6).for_each(|_| _ = redis.ask(&["RPUSH", &list, &element]));
        }
        let verify = |url| store.command(&["verify", "--against", url]);
        let is_equal =
            |url| assert_eq!(succeeds(&mut verify(url)), "compared 102 keys: no differences\n");
        let import = || store.command(&["import", "--from", &url]);
        fails(import().arg("--follow"), "--follow needs a target whose slots are all in one group");
        let extra = keys_in(UPPER_HALF, "extra").next().unwrap();
        client(store.root()).set(&extra, "1").unwrap();
        succeeds(&mut import());
        fails(
            &mut verify(&url),
            &format!("db0 \"{extra}\": missing in Redis\ncompared 102 keys: 1 "),
        );
        succeeds(import().arg("--replace"));
        is_equal(&url);

        assert_eq!(
            succeeds(&mut store.command(&["export", "--to", &other_url])),
            "exported 102 keys\n"
        );
        is_equal(&other_url);
        for (format, line) in [("rdb", "102 keys"), ("json", "102 pairs")] {
            let file = directory.path().join(format);
            succeeds(store.command(&["export", "--format", format]).arg(&file));
            client(store.root()).command(&["FLUSHALL"]).unwrap();
            assert_eq!(
                succeeds(store.command(&["import"]).arg(&file)),
                format!("imported {line}, 1 function library\n")
            );
            is_equal(&url);
        }
    }

    #[test]
    fn a_redis_follows_a_store_while_it_is_sharded_and_its_slots_move() {
        let (mut store, redis) = (Store::start(&[1]), Redis::start(&[]));
        let (address, url) = (redis.address().to_string(), format!("redis://{}", redis.address()));
        let mut exporter =
            Process::start(&mut store.command(&["export", "--follow", "--to", &url]));
        let write = |store: &Store, value: &str| {
            let client = client(store.root());
            for half in [LOWER_HALF, UPPER_HALF] {
                let keys: Vec<_> = keys_in(half, "key").take(20).collect();
                client.delete(&keys[value.len()]).unwrap();
                keys[value.len() + 1..].iter().for_each(|key| _ = client.set(key, value).unwrap());
                let has_last = || Resp::connect(&address).ask(&["GET", &keys[19]]).concat();
                until("Redis has the last key", || has_last().contains(value).then_some(()));
            }
        };
        write(&store, "one");
        let second = store.push(Group::launch(1, &[]));
        store.join(second);
        store.move_slots(UPPER_HALF, second);
        write(&store, "split");
        store.move_slots(LOWER_HALF, second);
        write(&store, "moved on");
        let verify = || store.command(&["verify", "--against", &url]).run();
        until("the new copy is complete", || verify().status.success().then_some(()));
        succeeds(&mut store.command(&["export", "--finish"]));
        assert_eq!(exporter.wait().code(), Some(1));
    }

    #[test]
    fn the_commands_of_an_aof_go_to_the_groups_of_their_keys() {
        let (store, directory) = (Store::start(&[1, 1]), tempfile::tempdir().unwrap());
        store.move_slots(UPPER_HALF, 2);
        // Group 1 owns b and c, and group 2 owns a and d.
        let import = |commands: &str, flags: &[&str]| {
            let commands =
                commands.split("; ").map(|it| encode_text(&it.split(' ').collect::<Vec<_>>()));
            let file = directory.path().join("appendonly.aof");
            fs::write(&file, commands.collect::<String>()).unwrap();
            let mut command = store.command(&["import"]);
            command.args(flags).arg(file);
            command
        };
        let commands = "MSET x 0 b 0; FLUSHALL; MSET a 1 b 2 c 3 d 4; DEL c d; INCR a; COPY b c";
        assert_eq!(succeeds(&mut import(commands, &[])), "imported 0 keys, 6 commands\n");
        let lines = ["a", "b", "c"].map(|key| format!(r#"{{"key":"{key}","value":"2"}}"#));
        fails(&mut import("SET a 1", &[]), "this one has 3 keys");
        fails(
            &mut import("SET a 1; RENAME a b", &["--replace"]),
            "RENAME has keys in several groups",
        );
        assert_eq!(export(&store, &[]), lines);
        succeeds(&mut import("MSET a 1 b 2 c 3; TRIMSLOTS RANGES 1 4000 16383", &["--replace"]));

        // This user may not hold the moves.
        let root = client(store.root()).group(ROOT).unwrap();
        root.command(&["ACL", "SETUSER", "reader", "on", ">secret", "%R~*", "+@read"]).unwrap();
        let servers = format!("redis://reader:secret@{}", store.root().address(1));
        let exported = until("both groups have the user", || {
            let output = kvorum().args(["export", "--keys-only", "-", "--servers", &servers]).run();
            output.status.success().then_some(output.stdout)
        });
        assert_eq!(exported, format!("{}\n", lines[1]).as_bytes());
    }

    #[test]
    fn an_import_refuses_any_address_of_its_target() {
        let store = Store::start(&[1, 1]);
        let (root, port) = (client(store.root()), store.root().cluster_port(1));
        let replace = |from: &str| {
            store.command(&["import", "--replace", "--from", &format!("redis://{from}")])
        };
        root.set("k", "1").unwrap();
        for from in [port, store.group(2).cluster_port(1), store.group(2).address(1)] {
            fails(&mut replace(from), "is the target itself");
            fails(replace(from).arg("--follow"), "is the target itself");
        }
        root.command(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@dangerous"])
            .unwrap();
        fails(&mut replace(&format!("app:pw@{port}")), "is a kvorum that refuses INFO");
        assert!(root.get("k").unwrap().is_some());
    }

    #[test]
    fn an_import_checks_the_memory_of_each_group() {
        let (mut store, directory) = (Store::launch(&[1], &[]), tempfile::tempdir().unwrap());
        store.push(Group::launch(1, &["--memory-max", "2MiB", "--evict", "lru"]));
        store.join(2);
        store.move_slots(UPPER_HALF, 2);
        let path = directory.path().to_str().unwrap();
        let source = Redis::start(&["--repl-diskless-sync-delay", "0", "--dir", path]);
        let (mut redis, value) = (Resp::connect(&source.address().to_string()), "v".repeat(10_000));
        let mut add = |half| {
            keys_in(half, "key").take(300).for_each(|key| _ = redis.ask(&["SET", &key, &value]));
            redis.ask(&["SAVE"]);
        };
        let from =
            || store.command(&["import", "--from", &format!("redis://{}", source.address())]);
        let file = || store.command(&["import", &format!("{path}/dump.rdb")]);

        add(UPPER_HALF);
        fails(&mut file(), "MiB in group 2, but only");
        // Half of this data would fit, but all of it belongs to group 2.
        fails(&mut from(), "keys were evicted in group 2");
        succeeds(file().arg("--ignore-memory-max"));
        add(LOWER_HALF);
        fails(&mut from(), "MiB in group 2, which may not fit");
    }

    #[test]
    fn backup_and_export_skip_a_member_address_of_another_cluster() {
        let (mut store, directory) = (Store::start(&[1, 3]), tempfile::tempdir().unwrap());
        store.move_slots(UPPER_HALF, 2);
        let lines = fill(&store, directory.path());
        let backup = directory.path().join("backup");
        store.group_mut(2).kill(1);
        // An empty node would report that the store expects a group at its address.
        let mut other = Server::start(&[]);
        assert_eq!(other.text().ask("SET foreign 1"), "OK");
        other.terminate();
        let _other = Server::start_in(other.data(), &["--listen", store.group(2).address(1)]);
        store.group(2).leader();
        assert_eq!(export(&store, &[]), lines);

        [2, 3].into_iter().for_each(|id| store.group_mut(2).kill(id));
        fails(store.command(&["backup"]).arg(&backup), "another cluster responds");
        fails(&mut store.command(&["export", "-"]), "another cluster responds");
    }

    #[test]
    fn the_tools_find_all_groups_despite_an_election_or_a_split() {
        let (store, directory) = (Store::start(&[1, 1]), tempfile::tempdir().unwrap());
        store.move_slots(UPPER_HALF, 2);
        let (lines, backup) = (fill(&store, directory.path()), directory.path().join("backup"));
        let backup = backup.to_str().unwrap();
        let election = Response::Error { code: ErrorCode::NoLeader, message: "no leader is known" };
        let not_yet_split = Response::Value { version: LogIndex(1), value: b"_\r\n" };
        let run = |words: &[&str], response| {
            let (proxy, has_answered) = intercept_map(store.root().address(1).into(), response);
            let output = succeeds(kvorum().args(words).args(["--servers", &proxy]));
            assert!(has_answered.load(SeqCst));
            output
        };
        for response in [election, not_yet_split] {
            run(&["backup", backup], response);
            assert_eq!(
                sorted(&succeeds(kvorum().args(["export", "--keys-only", "-", "--from", backup]))),
                lines
            );
            assert_eq!(sorted(&run(&["export", "--keys-only", "-"], response)), lines);
            fs::remove_file(backup).unwrap();
        }
        run(&["bench", "--warmup-seconds=0", "--requests=50", "-c2"], election);
    }

    #[test]
    fn waiters_keep_their_order_when_lease_ids_wrap_around() {
        let (original, directory) = (Store::start(&[1, 1]), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        succeeds(original.command(&["backup"]).arg(&backup));
        let wrap = (1_u64 << 39) - (1 << 34);
        let margin = (wrap - original.root().node(1).status_number("commit") - 30).to_string();
        let groups =
            ["1", "2"].map(|it| restore(&backup, &["--group", it, "--version-margin", &margin]));
        let mut store = rejoin(groups);
        let client = client(store.root());
        let lock = |number: usize| {
            let reply = client.command(&["LOCK", "k", "3600000", &number.to_string()]).unwrap();
            let Value::Array(numbers) = reply else { panic!("{reply:?}") };
            numbers[0].as_integer().unwrap()
        };
        let ids: Vec<_> = (0..40).map(lock).collect();
        assert!(ids[39] < ids[1] && ids.iter().all(|id| *id < 1 << 53), "{ids:?}");
        let twice = [(); 2].map(|()| kvorum::client::Command::new(&["LOCK", "k", "1000", "twice"]));
        let replies = client.transaction(&[], &twice).unwrap().unwrap();
        assert!(matches!(replies[..], [Value::Array(_), Value::Error(_)]), "{replies:?}");

        client.command(&["LEASE", "KEEPALIVE", &ids[1].to_string()]).unwrap();
        store.move_key("k", 2);
        assert!(store.group(2).text(1).ask("SNAPSHOT").starts_with("SNAPSHOT"));
        store.group_mut(2).kill(1);
        store.group_mut(2).start_node(1);
        for (number, id) in ids.iter().enumerate() {
            assert_eq!(client.get("k").unwrap().unwrap().value, number.to_string().as_bytes());
            client.command(&["LEASE", "REVOKE", &id.to_string()]).unwrap();
        }
    }
}
