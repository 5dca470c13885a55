//! Bad input is refused with its cause, and changes nothing.

use kvorum_protocol::shards::hash_slot;

use super::{FAST, assert_fails, client, column, fill, list, text};
use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::store::{Group, Store};

#[test]
fn a_new_cluster_cannot_take_the_address_of_a_group() {
    let mut store = Store::start_with(&[1, 1], &FAST);
    let directory = tempfile::tempdir().unwrap();
    let group = store.group_mut(2);
    group.kill(1);
    group.keep_data_in(1, directory.path().join("empty"));
    group.start_node(1);
    assert_fails(store.try_shard(&["add", store.group(2).address(1)]), 2, "node 1 of group 2");
}

mod slow {
    use super::*;

    #[test]
    fn an_unsuitable_group_is_not_added() {
        let (store, other) =
            (Store::launch(&[1, 1, 1, 1], &FAST), Store::start_with(&[1, 1], &FAST));
        let [root, empty, with_key, with_lease] = [1, 2, 3, 4].map(|it| store.group(it).address(1));
        fill(store.group(3), 1);
        client(store.group(4)).command(&["LEASE", "GRANT", "600000"]).unwrap();
        let without_port = Server::start(&FAST);
        for (addresses, cause) in [
            (&[empty, with_key][..], "already holds data"),
            (&[with_lease], "already holds data"),
            (&[root], "the root itself"),
            (&[empty, empty], "named twice"),
            (&[other.group(2).address(1)], "group 2 of another store"),
            (&[without_port.address(), "--timeout-ms", "3000"], "no cluster port"),
        ] {
            assert_fails(store.try_shard(&[&["add"], addresses].concat()), 2, cause);
        }
        let cluster_port = store.group(2).cluster_port(1);
        assert_eq!(Resp::connect(cluster_port).ask(&["PING"]), ["+PONG "]);
        assert_fails(
            store.try_shard(&["add", cluster_port, "--timeout-ms", "3000"]),
            1,
            "client port",
        );
        assert_fails(store.try_shard(&["balance"]), 2, "not sharded");
        store.join(2);
        assert_fails(store.try_shard(&["add", empty]), 2, "already in this store");
        other.await_agreement();
        let mixed = ["list", "--servers", other.root().address(1), "--timeout-ms", "60000"];
        assert_fails(store.try_shard(&mixed), 1, "another cluster");
        assert_eq!(column(&list(&store), "group"), [1, 2]);
    }

    #[test]
    fn every_new_node_needs_a_password_if_the_root_has_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a long password").unwrap();
        let password = ["--password-file", file.path().to_str().unwrap()];
        let mut store = Store::launch(&[1], &[FAST, password].concat());
        store.client_flags = password.map(str::to_owned).into();
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "a secret of the peers").unwrap();
        let secret = ["--cluster-secret-file", secret.path().to_str().unwrap()];
        let mut group = Group::prepare(2, &[FAST, secret].concat());
        group.start_node_with(1, &password);
        group.start_node(2);
        store.push(group);
        let new = store.group(2).address(1).to_owned();
        assert_fails(store.try_shard(&["add", &new]), 2, "node 2 has no password");

        store.group_mut(2).kill(2);
        store.group_mut(2).start_node_with(2, &password);
        let mut user = store.command(&["user", "set", "admin", "on", ">a long password", "+@all"]);
        assert!(user.run().status.success());
        let denied = store.try_shard(&["add", &new, "--user", "admin"]);
        assert_fails(denied, 2, &format!("cannot add {new}: DENIED"));
        store.join(2);
    }

    #[test]
    fn a_user_of_the_root_adds_a_cluster_without_users() {
        let mut store = Store::launch(&[1, 1], &FAST);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a long password").unwrap();
        let root = client(store.root());
        root.command(&["ACL", "SETUSER", "admin", "on", ">a long password", "~*", "+@all"])
            .unwrap();
        let login = ["--user", "admin", "--password-file", file.path().to_str().unwrap()];
        store.client_flags = login.map(str::to_owned).into();
        store.join(2);
        assert_eq!(column(&list(&store), "group"), [1, 2]);
    }

    #[test]
    fn an_impossible_plan_is_not_submitted() {
        let mut store = Store::launch(&[1], &FAST);
        store.push(Group::launch(1, &["--memory-max", "1mb"]));
        let root = client(store.root());
        root.set("large", vec![0; 2 << 20]).unwrap();
        let lease = root.command(&["LEASE", "GRANT", "600000"]).unwrap().as_integer().unwrap();
        root.command(&["LEASE", "SET", &lease.to_string(), "pinned", "v"]).unwrap();
        store.join(2);
        let mut application = Resp::connect(store.root().address(1));
        application.ask(&["CLIENT", "SETNAME", "billing"]);
        application.ask(&["GET", "k"]);

        let [large, pinned] = ["large", "pinned"].map(|key| hash_slot(key.as_bytes()));
        for (line, cause) in [
            ("move 0 --to 3", "no group 3"),
            ("remove 7", "no group 7"),
            ("remove 1", "the root"),
            ("move 16384 --to 2", "expected slots"),
            (&format!("move {large} --to 2 --force"), "group 2 does not have enough memory"),
            (&format!("move {pinned} --to 2 --force"), "a lease"),
            ("move 0 --to 2", "billing"),
        ] {
            assert_fails(store.try_shard(&line.split(' ').collect::<Vec<_>>()), 2, cause);
        }
        assert_eq!(column(&list(&store), "slots"), [16_384, 0]);

        let moved = store.try_shard(&["move", &format!("0,{pinned}"), "--to", "2", "--force"]);
        assert!(
            text(&moved.stderr).contains(&format!("slot {pinned} stays in group 1")),
            "{moved:?}"
        );
        // Only the first move needs --force.
        store.shard(&["move", "1", "--to", "2"]);
        // A repeated command skips the slots that have arrived.
        store.shard(&["move", "0-2", "--to", "2"]);
        store.shard(&["move", "0-2", "--to", "2"]);
        assert_eq!(list(&store)["groups"][1]["ranges"], "0-2");
    }
}
