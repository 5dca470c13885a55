//! Commands change a long string, or its key, without copying it.

use kvorum_core::state::history::Step;
use kvorum_protocol::What;
use kvorum_protocol::cluster_version::NEWEST;

use crate::support::replica::Replica;

const LEN: usize = 1_000_000;

fn replica_with_string() -> Replica {
    let mut replica = Replica::at_version(NEWEST);
    replica.state.history.set_bytes_max(32 << 20);
    replica.call(&format!("SETRANGE a {} x", LEN - 1));
    replica
}

/// Applies a command, and returns the address of a value afterwards.
fn address_after(replica: &mut Replica, line: &str, database: u8, key: &str) -> *const u8 {
    assert!(!replica.call(line).starts_with('-'), "{line}");
    let state = &replica.state;
    assert_eq!(state.hash(), state.hash_from_scratch(), "{line}");
    assert_eq!(state.store.bytes(), state.store.bytes_from_scratch(), "{line}");
    state.store.item(database, key.as_bytes()).unwrap().value().as_ptr()
}

#[test]
fn a_long_string_stays_in_place() {
    let mut replica = replica_with_string();
    replica.state.history.reduce();
    let lease = replica.grant("LEASE GRANT 100000");
    let address = address_after(&mut replica, "STRLEN a", 0, "a");
    for (line, database, key) in [
        ("APPEND a y", 0, "a"),
        ("SETBIT a 8000100 1", 0, "a"),
        ("SETBIT a 8000101 1", 0, "a"),
        ("EXPIRE a 100", 0, "a"),
        ("SETRANGE a 5 z", 0, "a"),
        ("EVAL redis.call('SETBIT','a',1,1) 0", 0, "a"),
        ("EVAL redis.call('SETBIT','a',2,1)redis.call('APPEND','a','y') 0", 0, "a"),
        ("GETEX a EX 200", 0, "a"),
        ("PERSIST a", 0, "a"),
        (&format!("LEASE ATTACH {lease} a"), 0, "a"),
        ("RENAME a b", 0, "b"),
        ("BITFIELD b SET u8 0 1", 0, "b"),
        ("COPY b c", 0, "c"),
        ("MOVE b 1", 1, "b"),
    ] {
        assert_eq!(address_after(&mut replica, line, database, key), address, "{line}");
    }
}

#[test]
fn a_string_that_doubles_by_appends_moves_a_few_times() {
    let (mut replica, line) =
        (replica_with_string(), format!("APPEND a {}", "y".repeat(LEN / 100)));
    let mut addresses: Vec<_> =
        (0..100).map(|_| address_after(&mut replica, &line, 0, "a")).collect();
    addresses.dedup();
    assert!(addresses.len() <= 6, "{addresses:?}");
}

#[test]
fn copies_of_a_long_string_change_separately() {
    let mut replica = replica_with_string();
    for line in ["COPY a b", "COPY a c", "APPEND a 1", "APPEND b 22", "SETRANGE c 999999 y"] {
        address_after(&mut replica, line, 0, "a");
    }
    let ends = ["a", "b", "c"].map(|key| replica.call(&format!("GETRANGE {key} 999999 -1")));
    assert_eq!(ends, ["$2 x1", "$3 x22", "$1 y"]);
}

#[test]
fn a_history_that_expects_watches_keeps_the_versions_of_a_long_string() {
    let mut replica = replica_with_string();
    let start = replica.state.store.applied();
    let mut position = replica.state.history.position(start, start).unwrap();
    for line in [
        "APPEND a y",
        "EVAL redis.call('SETRANGE','a',0,'1')redis.call('APPEND','a','z') 0",
        "EVAL redis.call('SETRANGE','a',0,'2') 0",
        "EXPIRE a 100",
        "SETRANGE a 0 3",
    ] {
        address_after(&mut replica, line, 0, "a");
    }
    let (state, mut versions, mut step) = (&replica.state, Vec::new(), Step::Entry);
    while step == Step::Entry {
        step = state.read_history(&mut position, state.store.applied(), |event| {
            if let What::Set { value, .. } = event.what {
                versions.push((value[0], value.len() - LEN));
            }
        });
    }
    assert_eq!(versions, [(0, 1), (b'1', 2), (b'2', 2), (b'2', 2), (b'3', 2)]);
}
