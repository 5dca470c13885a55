//! Groups that are down, empty, outdated, lost, restored or at new addresses.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum::client::{Client, Connection, Login, Options, Value};
use kvorum_core::shards::{ExtraStep, Secret};
use kvorum_protocol::shards::{Claim, Envelope, GROUP_USER, Map, Message as _, MoveState, ROOT};

use super::functions::load;
use super::operator::assert_fails;
use super::ports::expect;
use crate::support::process::{Run as _, output_of};
use crate::support::resp::{Resp, ask};
use crate::support::server::kvorum;
use crate::support::store::{Group, Store};
use crate::support::{deadline, until};

/// Starts groups of one node, with `bar` in the root and `foo` in group 2.
pub fn start(groups: usize) -> Store {
    let store = Store::start(&vec![1; groups]);
    store.move_slots("8192-16383", 2);
    for key in ["foo", "bar"] {
        output_of(&mut store.command(&["set", key, "kept"]));
    }
    store
}

#[track_caller]
pub fn await_reply(address: &str, command: &str, part: &str) {
    let mut client = Resp::connect(address);
    until(part, || ask(&mut client, command).contains(part).then_some(()));
}

pub fn restart_on(group: &mut Group, data: &Path) {
    group.kill(1);
    group.keep_data_in(1, data.to_owned());
    group.start_node(1);
}

/// Copies the data of a group into a directory, during a restart, and returns the copy.
pub fn copy_of(group: &mut Group, directory: &Path) -> PathBuf {
    let copy = directory.join("copy");
    group.kill(1);
    output_of(Command::new("cp").arg("-r").arg(group.data(1)).arg(&copy));
    group.start_node(1);
    copy
}

/// Returns a group at new addresses, on the directory of one that is stopped.
fn readdress(old: &Group) -> Group {
    let mut group = Group::prepare(1, &[]);
    group.keep_data_in(1, old.data(1));
    group.start_node(1);
    group
}

pub fn restore(backup: &Path, number: u32, group: &mut Group) {
    group.restore(kvorum(), backup, &["--group", &number.to_string()]);
}

#[test]
fn no_client_is_sent_to_an_empty_group_or_served_by_it() {
    let (mut store, directory) = (start(2), tempfile::tempdir().unwrap());
    let data = store.group(2).data(1);
    restart_on(store.group_mut(2), &directory.path().join("empty"));
    let [root, empty] = [1, 2].map(|group| store.group(group).cluster_port(1).to_owned());
    await_reply(&root, "GET foo", "-CLUSTERDOWN Hash slot not served: another cluster");
    await_reply(&empty, "GET bar", "-CLUSTERDOWN this node is empty");
    expect(
        &mut Resp::connect(&empty),
        &[("CLUSTER SLOTS", "-CLUSTERDOWN"), ("SET bar 1", "-CLUSTERDOWN")],
    );
    expect(&mut Resp::connect(store.group(2).address(1)), &[("SET bar 1", "-CLUSTERDOWN")]);
    assert!(ask(&mut Resp::connect(&empty), "CLUSTER INFO").contains("cluster_state:fail"));
    let mut client = Resp::connect(&root);
    expect(&mut client, &[("GET bar", "$4 kept")]);
    assert!(ask(&mut client, "CLUSTER INFO").contains("cluster_state:ok"));
    assert!(!ask(&mut client, "CLUSTER NODES").contains(&empty));

    restart_on(store.group_mut(2), &data);
    await_reply(&root, "GET foo", &format!("-MOVED 12182 {empty}"));
}

#[test]
fn abandon_warns_of_a_node_that_is_only_frozen() {
    let store = start(2);
    store.group(2).pause(1);
    let plan = store.try_shard(&["abandon", "2", "--dry-run", "--timeout-ms", "2000"]);
    assert_fails(plan, 0, "accepts connections");
}

#[test]
fn the_highest_epoch_crashes_no_root() {
    let store = start(2);
    let root = Client::unrouted([store.root().address(1)], Options::default()).unwrap();
    let claims = vec![Claim { first: 0, last: 0, group: ROOT, epoch: u64::MAX }];
    let to = Envelope {
        store: root.shard_map().unwrap().unwrap().store,
        to: ROOT,
        ..Envelope::default()
    };
    let step = ExtraStep::Assign(Map { claims, ..Map::default() }).encode_in(&to);
    let error = root.command(&[&b"SHARD"[..], b"STEP", &step]).unwrap_err();
    assert!(error.to_string().contains("malformed"), "{error}");
    store.move_key("bar", 2);
}

pub fn secret(store: &Store) -> String {
    let root = Client::unrouted([store.root().address(1)], Options::default()).unwrap();
    let store = root.shard_map().unwrap().unwrap().store;
    let step =
        ExtraStep::GetSecret(()).encode_in(&Envelope { store, to: ROOT, ..Envelope::default() });
    let reply: Value = root.command(&[&b"SHARD"[..], b"STEP", &step]).unwrap();
    Secret::decode(reply.as_bytes().unwrap()).unwrap().text
}

pub fn admits(group: &Group, secret: &str) -> bool {
    let options = Options { login: Some(Login::new(GROUP_USER, secret)), ..Options::default() };
    Connection::open_with(group.address(1), &options, deadline()).is_ok()
}

mod slow {
    use super::*;

    #[test]
    fn an_old_copy_of_a_group_serves_no_slot() {
        let (mut store, directory) = (start(2), tempfile::tempdir().unwrap());
        let copy = copy_of(store.group_mut(2), directory.path());
        store.move_key("foo", ROOT);
        restart_on(store.group_mut(2), &copy);
        await_reply(store.group(2).cluster_port(1), "GET foo", "runs on older data");
        await_reply(store.group(2).cluster_port(1), "GET bar", "runs on older data");
        assert_fails(store.try_shard(&["list"]), 1, "group 2: this group runs on older data");
        let status = store.command(&["status"]).run();
        let notes = String::from_utf8_lossy(&status.stderr);
        assert!(
            notes.contains("group 2: no slot is served: this group runs on older data"),
            "{notes}"
        );
        let backup = store.command(&["backup"]).arg(directory.path().join("backup")).run();
        assert_fails(backup, 1, "runs on older data");
        assert_fails(store.command(&["export", "-"]).run(), 1, "runs on older data");
        assert_fails(store.try_shard(&["move", "0", "--to", "2"]), 1, "runs on older data");
        store.plan("5061", &[[ROOT, 2]]);
        until("the group refuses the move", || {
            store.root().shard_status(1).progress?.waits_for.filter(|it| it.contains("older data"))
        });
        store.shard(&["abandon", "2", "--yes"]);
        expect(&mut store.root().cluster_client(), &[("GET bar", "$4 kept")]);
        expect(&mut store.root().cluster_client(), &[("GET foo", "$4 kept"), ("SET a 1", "+OK")]);
    }

    #[test]
    fn a_lost_group_is_refilled_from_a_backup_and_stays_out() {
        let (mut store, directory) = (start(3), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        let (mut second, long) = (store.group(2).cluster_client(), "v".repeat(600_000));
        let members: String = (0..3000).map(|number| format!(" {number:0200}")).collect();
        expect(
            &mut second,
            &[(&format!("SET {{foo}}long {long}"), "+OK"), ("LOCK {foo}lock 600000 me", "*")],
        );
        expect(&mut second, &[("BF.INSERT {foo}filter CAPACITY 15000000 ITEMS a", "*1 :1")]);
        expect(
            &mut second,
            &[(&format!("SADD {{foo}}set{members}"), ":3000"), ("SELECT 3", "+OK")],
        );
        expect(&mut second, &[("SET foo third EX 9999", "+OK")]);
        let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
        store.root().cluster_client().ask(&["FUNCTION", "LOAD", library]);
        output_of(store.command(&["backup"]).arg(&backup));
        expect(&mut second, &[("SET {foo}later 1", "+OK")]);
        let version =
            |client: &mut Resp, key| ask(client, &format!("VERSION {key}"))[1..].parse::<u64>();
        let latest = version(&mut second, "{foo}later").unwrap();

        let abandon = ["abandon", "2", "--to", "3", "--yes", "--refill", backup.to_str().unwrap()];
        assert_fails(store.try_shard(&abandon), 2, "group 2 responds at");
        assert_fails(store.try_shard(&["abandon", "1"]), 2, "the root");
        store.group_mut(2).kill(1);
        let list = store.try_shard(&["list", "--timeout-ms", "1000"]);
        assert!(list.stderr.ends_with(b"connection refused\n"), "{list:?}");
        let (damaged, mut bytes) = (directory.path().join("damaged"), fs::read(&backup).unwrap());
        bytes[300_000] ^= 1;
        fs::write(&damaged, bytes).unwrap();
        let wrong =
            store.try_shard(&["abandon", "2", "--yes", "--refill", damaged.to_str().unwrap()]);
        assert_fails(wrong, 1, "use another backup or snapshot");
        let plan = store.shard(&["abandon", "2", "--dry-run"]);
        assert!(plan.contains("8192 slots (8192-16383) empty; ALL THEIR KEYS ARE LOST"), "{plan}");
        let other = directory.path().join("other");
        output_of(Store::start(&[1]).command(&["backup"]).arg(&other));
        let wrong =
            store.try_shard(&["abandon", "2", "--yes", "--refill", other.to_str().unwrap()]);
        assert_fails(wrong, 2, "the backup of another store");
        assert!(store.shard(&abandon).contains("from the backup (keys: 6)"));
        assert_fails(store.try_shard(&abandon), 2, "already left the store");
        let mut third = store.group(3).cluster_client();
        expect(&mut third, &[("GET foo", "$4 kept"), ("STRLEN {foo}long", ":600000")]);
        expect(&mut third, &[("SCARD {foo}set", ":3000"), ("GET {foo}lock", "$2 me")]);
        expect(&mut third, &[("BF.MEXISTS {foo}filter a b", "*2 :1 :0")]);
        expect(&mut third, &[("FCALL one 1 foo", ":1"), ("SELECT 3", "+OK"), ("TTL foo", ":9")]);
        expect(&mut third, &[("EXISTS {foo}later", ":0")]);
        assert!(version(&mut third, "foo").unwrap() > latest);

        store.group_mut(2).start_node(1);
        await_reply(store.group(2).cluster_port(1), "GET foo", "has abandoned this group");
        let list = kvorum().args(["shard", "list", "--servers", store.group(2).address(1)]).run();
        assert_fails(list, 1, "has abandoned this group");
        store.move_key("foo", ROOT);
    }

    #[test]
    fn a_refill_brings_no_deleted_library_back() {
        let (mut store, directory) = (start(3), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        for (group, name) in [(ROOT, "old"), (2, "old"), (2, "own")] {
            load(&mut store.group(group).cluster_client(), name, 1);
        }
        output_of(store.command(&["backup"]).arg(&backup));
        expect(&mut store.root().cluster_client(), &[("FUNCTION DELETE old", "+OK")]);
        store.group_mut(2).kill(1);
        store.shard(&["abandon", "2", "--to", "3", "--yes", "--refill", backup.to_str().unwrap()]);
        let calls = [("FCALL own 1 foo", ":1"), ("FCALL old 1 foo", "-ERR Function not found")];
        expect(&mut store.group(3).cluster_client(), &calls);
    }

    #[test]
    fn every_group_remembers_that_a_secret_has_ended() {
        let (mut store, directory) = (start(3), tempfile::tempdir().unwrap());
        let copy = copy_of(store.group_mut(2), directory.path());
        store.shard(&["rotate-secret"]);
        store.group_mut(ROOT).kill(1);
        restart_on(store.group_mut(2), &copy);
        await_reply(store.group(2).cluster_port(1), "GET foo", "runs on older data");
    }

    #[test]
    fn a_replaced_secret_neither_writes_nor_reads_at_a_lagging_follower() {
        let store = Store::start_with(&[3, 1], &["--quorum-timeout-ms", "60000"]);
        let (root, follower) = (store.root(), store.root().followers()[0]);
        let (mut admin, leader) = (root.cluster_client(), root.address(root.leader()));
        let mut links = [(); 3].map(|()| Resp::connect(root.address(follower)));
        let secret = secret(&store);
        for link in &mut links {
            until("it has the secret", || {
                (link.ask(&["AUTH", GROUP_USER, &secret]) == ["+OK "]).then_some(())
            });
        }
        root.pause(follower);
        let padding = format!("SET padding {}", "x".repeat(1 << 20));
        expect(&mut admin, &[(padding.as_str(), "+OK"); 8]);
        output_of(kvorum().args(["shard", "rotate-secret", "--servers", leader]));
        expect(&mut admin, &[("SET k hidden", "+OK")]);
        let requests = [&["GET", "k"][..], &["DEL", "k"], &["PUBLISH", "news", "forged"]];
        links.iter_mut().zip(requests).for_each(|(link, words)| link.send(words));
        root.resume(follower);
        for reply in links.iter_mut().filter_map(Resp::try_next) {
            assert!(reply.starts_with('-'), "{reply}");
        }
        expect(&mut admin, &[("EXISTS k", ":1")]);
    }

    #[test]
    fn a_dead_source_or_target_blocks_no_other_move() {
        for [source, target] in [[2, 3], [3, 2]] {
            let mut store = start(3);
            if source == 3 {
                store.move_key("foo", 3);
            }
            store.group_mut(2).kill(1);
            store.plan("12182", &[[source, target]]);
            store.move_key("bar", 3);
            let output = store.try_shard(&["balance", "--yes"]);
            assert!(output.status.success(), "{output:?}");

            store.group_mut(2).start_node(1);
            until("the stalled move ends", || {
                let moves = store.root().shard_status(1).schedule.moves;
                moves.iter().all(|order| order.state() != MoveState::Cancelling).then_some(())
            });
            for key in ["foo", "bar"] {
                assert_eq!(output_of(&mut store.command(&["get", key])), "kept");
            }
        }
    }

    #[test]
    fn groups_find_each_other_after_all_addresses_have_changed() {
        let mut old = start(3);
        (1..=3).for_each(|number| old.group_mut(number).kill(1));
        let mut store = Store::launch(&[], &[]);
        (1..=3).for_each(|number| _ = store.push(readdress(old.group(number))));
        await_reply(store.root().cluster_port(1), "GET foo", "run `kvorum shard add`");
        store.shard(&["add", store.group(2).address(1), store.group(3).address(1)]);
        store.move_key("foo", 3);
        assert_eq!(output_of(&mut store.command(&["get", "foo"])), "kept");
    }

    #[test]
    fn a_restored_root_takes_over_the_running_groups() {
        let (mut store, directory) = (start(2), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        output_of(store.command(&["backup"]).arg(&backup));
        let third = store.push(Group::launch(1, &[]));
        store.join(third);
        store.move_key("bar", third);
        store.shard(&["rotate-secret"]);
        output_of(&mut store.command(&["set", "bar", "later"]));

        let mut copy = Group::prepare(1, &[]);
        restore(&backup, 2, &mut copy);
        assert_fails(store.try_shard(&["add", copy.address(1)]), 2, "abandon 2 --refill");
        await_reply(copy.cluster_port(1), "GET foo", "this group was restored");

        let mut root = Group::prepare(1, &[]);
        restore(&backup, ROOT, &mut root);
        let add = |more: &[&str]| {
            let mut add = kvorum();
            add.args(["shard", "add", "--servers", root.address(1)]).args(more);
            add.args([2, 3].map(|number| store.group(number).address(1)));
            add
        };
        let [mut early, mut unforced, mut forced] =
            [add(&["--force"]), add(&[]), add(&["--force"])];
        assert_fails(early.run(), 2, "whose root responds");
        store.group_mut(ROOT).kill(1);
        assert_fails(unforced.run(), 2, "add --force");
        output_of(&mut forced);
        await_reply(root.cluster_port(1), "GET bar", store.group(3).cluster_port(1));
        await_reply(store.group(3).cluster_port(1), "GET bar", "later");
        await_reply(store.group(2).cluster_port(1), "GET foo", "kept");
    }

    #[test]
    fn a_second_restore_of_a_group_does_not_replace_the_first() {
        let (original, directory) = (start(2), tempfile::tempdir().unwrap());
        let (backup, mut store) = (directory.path().join("backup"), Store::launch(&[], &[]));
        output_of(original.command(&["backup"]).arg(&backup));
        for number in [ROOT, 2] {
            store.push(Group::prepare(1, &[]));
            restore(&backup, number, store.group_mut(number));
        }
        store.join(2);
        let second = store.group_mut(2);
        second.kill(1);
        second.keep_data_in(1, directory.path().join("again"));
        restore(&backup, 2, second);
        store.group_mut(ROOT).kill(1);
        store.group_mut(ROOT).start_node(1);
        await_reply(store.root().cluster_port(1), "GET foo", "another cluster responds");
        // The reply waits until the group has accepted or refused an announcement.
        expect(&mut store.root().cluster_client(), &[("ACL SETUSER ada", "+OK")]);
        await_reply(store.group(2).cluster_port(1), "GET foo", "this group was restored");
    }

    #[test]
    fn a_rotation_and_a_removal_end_the_old_secret() {
        let mut store = start(3);
        let first = secret(&store);
        let mut link = Resp::connect(store.group(2).address(1));
        assert_eq!(link.ask(&["AUTH", GROUP_USER, &first]), ["+OK "]);
        store.shard(&["rotate-secret"]);
        assert!(store.groups().iter().all(|group| !admits(group, &first)));
        assert_eq!(link.try_next(), None);

        // A group that is down holds up neither the rotation nor the end of the old secret.
        let second = secret(&store);
        store.group_mut(2).kill(1);
        store.remove(3);
        until("the root rejects the old secret", || (!admits(store.root(), &second)).then_some(()));
        store.group_mut(2).start_node(1);
        until("the group has the new secret", || (!admits(store.group(2), &second)).then_some(()));
        assert!(
            admits(store.group(2), &secret(&store)) && !admits(store.group(3), &secret(&store))
        );
        store.move_key("foo", ROOT);
    }
}
