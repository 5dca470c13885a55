//! Bad input is refused with its cause, and changes nothing.

use kvorum_protocol::shards::hash_slot;

use super::{FAST, assert_fails, client, column, fill, list, text};
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::store::{Group, Store};

#[test]
fn an_unsuitable_group_is_not_added() {
    let (store, other) = (Store::launch(&[1, 1, 1, 1], &FAST), Store::start_with(&[1, 1], &FAST));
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
        (&[without_port.address(), "--timeout-ms", "1000"], "no cluster port"),
    ] {
        assert_fails(store.try_shard(&[&["add"], addresses].concat()), 2, cause);
    }
    assert_fails(store.try_shard(&["balance"]), 2, "not sharded");
    store.join(2);
    assert_fails(store.try_shard(&["add", empty]), 2, "already in this store");
    let mixed = store.try_shard(&["list", "--servers", other.root().address(1)]);
    assert_fails(mixed, 1, "another cluster");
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
    assert!(text(&moved.stderr).contains(&format!("slots {pinned} stay in group 1")), "{moved:?}");
    // Only the first move needs --force.
    store.shard(&["move", "1", "--to", "2"]);
    // A repeated command skips the slots that have arrived.
    store.shard(&["move", "0-2", "--to", "2"]);
    store.shard(&["move", "0-2", "--to", "2"]);
    assert_eq!(list(&store)["groups"][1]["ranges"], "0-2");
}
