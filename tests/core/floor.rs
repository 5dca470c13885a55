//! A sweep over the command table: no write that a full node always accepts raises the floor.

use std::collections::BTreeSet;

use kvorum_commands::MemoryNeed;
use kvorum_core::state::store::Size;
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;

use crate::support::replica::Replica;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;

/// The arguments after a command's name. `K` stands for a key of each type.
const FORMS: [&str; 20] = [
    "K",
    "K 1",
    "K 1 1",
    "K 0 1",
    "K 1 -1",
    "K [1 [1",
    "K $ 0 0",
    "K FIELDS 1 1",
    "K 9999 FIELDS 1 1",
    "1 K LEFT",
    "1 K MIN",
    "0 1 K LEFT",
    "0 1 K MIN",
    "K IDS 1 1",
    "K MAXLEN 1",
    "K group",
    "K group 1",
    "K group IDS 1 1",
    "K group other 0 0",
    "delete K  0 0 ",
];

/// Each key, and the commands that create it. `?` makes a collection large enough to be cold.
const KEYS: [(&str, &str); 10] = [
    ("string", "SET string 1 EX 9999"),
    ("hash", "HSET hash 1 1 ?"),
    ("timed", "HSET timed 1 1 ?;HEXPIRE timed 9999 FIELDS 1 1"),
    ("set", "SADD set 1 ?"),
    ("list", "RPUSH list 1 ?"),
    ("zset", "ZADD zset 1 1 ?"),
    ("array", "ARSET array 0 ?"),
    ("json", "JSON.SET json $ [];JSON.ARRAPPEND json $ ? ? ?"),
    ("bloom", "BF.ADD bloom 1"),
    (
        "stream",
        "XADD stream 1 ?;XADD stream 2 ?;XGROUP CREATE stream group 0;\
         XREADGROUP GROUP group 1 STREAMS stream >",
    ),
];

fn is_always_accepted(line: &str) -> bool {
    let mut bytes = Vec::new();
    Call::encode(0, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter(), &mut bytes);
    MemoryNeed::of(&Op::Call(Call::written(&bytes)), NEWEST, None) <= MemoryNeed::None
}

/// Returns the names of the writes that have keys.
fn writes() -> Vec<String> {
    let server = Server::start(&[]);
    let mut client = Resp::connect(server.address());
    let names = ask(&mut client, "ACL CAT write");
    let has_keys =
        |it: &&str| ask(&mut client, &format!("COMMAND INFO {it}")).contains("find_keys");
    names.split(' ').skip(2).step_by(2).filter(has_keys).map(|it| it.replace('|', " ")).collect()
}

#[test]
fn a_write_that_needs_no_memory_does_not_raise_the_floor() {
    let elements = Vec::from_iter((2..10).map(|it| format!("2 2{it:050}"))).join(" ");
    let (mut replica, mut untested) = (Replica::at_version(NEWEST), BTreeSet::new());
    for name in writes() {
        // A call with the wrong number of arguments needs no memory either.
        if !(1..9).all(|count| is_always_accepted(&(name.clone() + &" 1".repeat(count)))) {
            let deletes = ["del", "rem", "pop", "trim"].iter().any(|it| name.contains(it));
            assert!(!deletes || name.ends_with("push"), "a full node refuses {name}");
            continue;
        }
        untested.insert(name.clone());
        for ((key, creation), form) in KEYS.iter().flat_map(|key| FORMS.map(|form| (key, form))) {
            for line in format!("DEL {key};{}", creation.replace('?', &elements)).split(';') {
                assert!(!replica.call(line).starts_with('-'), "{line}");
            }
            let sizes = |it: &Replica| {
                [Size::Data, Size::Floor, Size::Memory]
                    .map(|size| it.state.store.databases.size(size))
            };
            let (before, line) = (sizes(&replica), format!("{name} {}", form.replace('K', key)));
            replica.call(&line);
            let after = sizes(&replica);
            // The rest of a value stays in memory once it is too short to be cold.
            let allowance = if after[0] < before[0] { 127 } else { 0 };
            assert!(after[0] <= before[0] && after[1] <= before[1] + allowance, "{line}");
            if after != before {
                untested.remove(&name);
            }
        }
    }
    // MIGRATE needs another server.
    assert_eq!(untested, ["migrate".to_owned()].into(), "add a form in which each has an effect");
}
