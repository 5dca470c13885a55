//! A root that is outdated or lost, while the other groups keep running.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use kvorum_protocol::shards::{ROOT, Record};

use super::failures::{admits, await_reply, copy_of, restart_on, restore, secret, start};
use super::operator::assert_fails;
use super::ports::expect;
use crate::support::ports::free_address;
use crate::support::process::{Run as _, output_of};
use crate::support::resp::ask;
use crate::support::server::kvorum;
use crate::support::store::{Group, Store};
use crate::support::until;

fn replace_root(store: &mut Store, backup: &Path) {
    store.group_mut(ROOT).kill(1);
    *store.group_mut(ROOT) = Group::prepare(1, &[]);
    restore(backup, ROOT, store.group_mut(ROOT));
}

fn add(store: &Store, groups: &[u32], flags: &[&str]) -> Output {
    let addresses = groups.iter().map(|number| store.group(*number).address(1));
    store.command(&["shard", "add"]).args(flags).args(addresses).run()
}

#[track_caller]
fn take_over(store: &Store, groups: &[u32]) {
    let output = add(store, groups, &["--force"]);
    assert!(output.status.success(), "{output:?}");
}

/// Writes a key of the root, and returns its version.
fn next_version(store: &Store) -> u64 {
    await_reply(store.root().cluster_port(1), "SET bar later", "+OK");
    ask(&mut store.root().cluster_client(), "VERSION bar")[1..].parse().unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn a_root_is_restored_again_and_again_from_one_backup() {
        let (mut store, directory) = (start(3), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        output_of(store.command(&["backup"]).arg(&backup));
        store.group_mut(3).kill(1);
        store.shard(&["abandon", "3", "--yes"]);
        for _ in 0..3 {
            let before = (0..100).map(|_| next_version(&store)).max().unwrap();
            replace_root(&mut store, &backup);
            assert_fails(add(&store, &[2], &[]), 2, "add --force");
            take_over(&store, &[2]);
            assert!(next_version(&store) > before);
            assert_eq!(output_of(&mut store.command(&["get", "foo"])), "kept");
        }
        store.move_key("foo", ROOT);
    }

    #[test]
    fn a_restore_gives_the_secret_of_its_backup_no_access() {
        let (mut store, directory) = (start(2), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        output_of(store.command(&["backup"]).arg(&backup));
        let derived = Record { secret: secret(&store), ..Record::default() }.restored().secret;
        replace_root(&mut store, &backup);
        assert!(admits(store.root(), &derived));
        take_over(&store, &[2]);
        until("it is replaced", || {
            store.groups().iter().all(|it| !admits(it, &derived)).then_some(())
        });
    }

    #[test]
    fn a_cluster_from_before_the_sharding_becomes_the_root() {
        let (mut store, directory) = (Store::launch(&[1, 1, 1], &[]), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        for key in ["foo", "bar"] {
            output_of(&mut store.command(&["set", key, "old"]));
        }
        output_of(store.command(&["backup"]).arg(&backup));
        [2, 3].into_iter().for_each(|number| store.join(number));
        store.move_key("foo", 2);
        output_of(&mut store.command(&["set", "foo", "new"]));

        let mut root = Group::prepare(1, &[]);
        root.restore(kvorum(), &backup, &[]);
        let mut original = std::mem::replace(store.group_mut(ROOT), root);
        assert_fails(add(&store, &[2, 3], &["--force"]), 2, "whose root responds");
        original.kill(1);
        assert_fails(add(&store, &[2, 3], &[]), 2, "add --force");
        take_over(&store, &[2, 3]);
        await_reply(store.root().cluster_port(1), "GET foo", "-MOVED");
        let values = ["foo", "bar"].map(|key| output_of(&mut store.command(&["get", key])));
        assert_eq!(values, ["new", "old"]);
        store.move_key("foo", 3);
    }

    #[test]
    fn a_refill_covers_the_slots_that_a_restored_root_has_lost() {
        let (mut store, directory) = (start(3), tempfile::tempdir().unwrap());
        let backup = directory.path().join("backup");
        output_of(store.command(&["backup"]).arg(&backup));
        store.move_key("foo", ROOT);
        await_reply(store.group(3).cluster_port(1), "GET foo", store.root().cluster_port(1));
        store.group_mut(2).kill(1);
        replace_root(&mut store, &backup);
        take_over(&store, &[3]);
        store.shard(&["abandon", "2", "--to", "3", "--yes", "--refill", backup.to_str().unwrap()]);
        assert_eq!(output_of(&mut store.command(&["get", "foo"])), "kept");
        await_reply(store.group(3).cluster_port(1), "GET foo", "kept");
    }

    #[test]
    fn an_old_copy_of_the_root_spreads_no_user_and_answers_no_etcd_read() {
        let (etcd, directory) = (free_address(), tempfile::tempdir().unwrap());
        let mut store = Store::launch(&[], &[]);
        store.push(Group::launch(1, &["--etcd-listen", &etcd]));
        store.push(Group::launch(1, &[]));
        store.join(2);
        expect(&mut store.root().cluster_client(), &[("ACL SETUSER bob on nopass +@all", "+OK")]);
        let copy = copy_of(store.group_mut(ROOT), directory.path());
        let mut admin = store.root().cluster_client();
        expect(&mut admin, &[("SET bar 1", "+OK"); 20]);
        expect(&mut admin, &[("ACL DELUSER bob", ":1")]);
        restart_on(store.group_mut(ROOT), &copy);
        await_reply(store.root().cluster_port(1), "GET bar", "runs on older data");

        let password = directory.path().join("password");
        fs::write(&password, "a password").unwrap();
        // Each attempt opens a session, so that the root's log soon passes the deletion.
        let mut refusals = 0;
        until("30 attempts are refused in time", || {
            let mut add =
                store.command(&["user", "add", "dave", "--timeout-ms=200", "--new-password-file"]);
            let output = add.arg(&password).run();
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            refusals +=
                u32::from(String::from_utf8_lossy(&output.stderr).contains("runs on older data"));
            (refusals == 30).then_some(())
        });
        expect(&mut store.group(2).cluster_client(), &[("ACL USERS", "*1")]);
        let mut get = Command::new("etcdctl");
        get.args(["--command-timeout=1s", "--endpoints", &etcd, "get", "key"]);
        assert!(!get.run().status.success());
    }

    #[test]
    fn an_administrator_that_removes_itself_gets_the_reply() {
        let (store, file) = (Store::start(&[3, 1]), tempfile::NamedTempFile::new().unwrap());
        fs::write(&file, "a password").unwrap();
        let path = file.path().to_str().unwrap();
        for id in 1..=3 {
            output_of(&mut store.command(&[
                "user",
                "add",
                "ada",
                "--admin",
                "--new-password-file",
                path,
            ]));
            let mut remove = kvorum();
            remove.args(["user", "remove", "ada", "--user", "ada", "--password-file", path]);
            output_of(remove.args(["--servers", store.root().address(id)]));
        }
    }
}
