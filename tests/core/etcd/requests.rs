//! Validation, limits, long ranges, and the separation from the other databases.

use kvorum_etcd::Scan;
use kvorum_etcd::limits::{REQUEST_BYTES_MAX, SLICE_KEYS_MAX, TXN_DEPTH_MAX};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::ETCD as ETCD_DATABASE;
use kvorum_protocol::{Command, Limits, LogIndex, Op};
use prost::Message;

use super::*;

fn ops(operations: Vec<Operation>) -> Vec<RequestOp> {
    operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

fn txn(success: Vec<Operation>, failure: Vec<Operation>) -> TxnRequest {
    TxnRequest { compare: Vec::new(), success: ops(success), failure: ops(failure) }
}

fn check(success: Vec<Operation>) -> Result<(), Error> {
    Write::Txn(txn(success, Vec::new())).check(kvorum_etcd::limits::Limits::DEFAULT)
}

#[test]
fn no_path_through_a_transaction_writes_a_key_twice() {
    let put = |key| Operation::Put(put(key, ""));
    let delete = |key, end| Operation::DeleteRange(delete(key, end));
    let either = |one, other| Operation::Txn(txn(vec![one], vec![other]));
    for twice in [
        vec![put("a"), put("a")],
        vec![put("b"), delete("a", "c")],
        vec![delete("a", "\0"), put("b")],
        vec![either(put("b"), put("a")), put("a")],
        vec![either(put("a"), put("b")), either(put("c"), delete("a", ""))],
        vec![Operation::Txn(txn(Vec::new(), vec![put("a"), put("a")]))],
    ] {
        assert_eq!(check(twice.clone()), Err(Error::DuplicateKey), "{twice:?}");
    }
    for once in [
        vec![put("c"), delete("a", "c"), delete("b", "c"), delete("d", "a")],
        vec![either(put("a"), put("a")), either(put("b"), delete("b", ""))],
    ] {
        assert_eq!(check(once.clone()), Ok(()), "{once:?}");
    }
}

#[test]
fn requests_beyond_the_limits_are_refused() {
    let reads = |count| vec![Operation::Range(all_keys()); count];
    let nested = |operations| Operation::Txn(txn(operations, Vec::new()));
    let deep = |depth| (1..depth).fold(reads(1), |inner, _| vec![nested(inner)]);
    for (fits, exceeds) in [
        (reads(128), reads(129)),
        (vec![nested(reads(127))], vec![nested(reads(128))]),
        (deep(TXN_DEPTH_MAX), deep(TXN_DEPTH_MAX + 1)),
        (vec![nested(reads(63)); 64], vec![nested(reads(64)); 64]),
    ] {
        assert_eq!((check(fits), check(exceeds)), (Ok(()), Err(Error::TooManyOps)));
    }
    let unsorted = RangeRequest { sort_target: 5, ..all_keys() };
    for (operation, error) in [
        (Operation::Put(put("", "v")), Error::EmptyKey),
        (Operation::DeleteRange(delete("", "a")), Error::EmptyKey),
        (Operation::Put(PutRequest { ignore_value: true, ..put("k", "v") }), Error::ValueProvided),
        (
            Operation::Put(PutRequest { ignore_lease: true, lease: 1, ..put("k", "") }),
            Error::LeaseProvided,
        ),
        (Operation::Put(put("k", &"v".repeat(REQUEST_BYTES_MAX))), Error::RequestTooLarge),
        (Operation::Range(unsorted), Error::InvalidSortOption),
    ] {
        assert_eq!(check(vec![operation]), Err(error));
    }
}

#[test]
fn a_transaction_whose_response_is_too_large_changes_nothing() {
    let mut replica = replica();
    replica.put("large", &"v".repeat(REQUEST_BYTES_MAX - 100)).unwrap();
    let mut operations = vec![Operation::Range(all_keys()); 100];
    operations[0] = Operation::Put(put("new", ""));
    let (request, hash) = (Write::Txn(txn(operations, Vec::new())), replica.state.hash());
    assert_eq!(replica.revision_after(&request), Err(Error::ResponseTooLarge));
    assert_eq!((replica.state.hash(), replica.state.etcd().revision()), (hash, 2));
}

#[test]
fn a_view_executes_only_transactions_that_read() {
    let mut replica = replica();
    replica.put("k", "v").unwrap();
    let read = Operation::Txn(txn(vec![Operation::Range(all_keys())], Vec::new()));
    let (reads, writes) =
        (txn(vec![read], vec![]), txn(vec![Operation::Put(put("k", ""))], vec![]));
    assert!(reads.is_read_only() && !reads.is_serializable() && !writes.is_read_only());
    assert!(replica.state.etcd().txn(&writes, kvorum_etcd::limits::Limits::DEFAULT).is_err());
    let response = replica.state.etcd().txn(&reads, kvorum_etcd::limits::Limits::DEFAULT);
    assert_eq!(response, decode_reply(&replica.send(&Write::Txn(reads))));
}

#[test]
fn a_long_range_keeps_its_revision_between_slices_until_it_is_compacted() {
    let (mut replica, count) = (replica(), SLICE_KEYS_MAX + 200);
    let key = |number: usize| format!("{:05}", number * 7 % 100_000);
    for number in (0..count).step_by(100) {
        let puts = (number..count.min(number + 100)).map(|it| Operation::Put(put(&key(it), "v")));
        replica.revision_after(&Write::Txn(txn(puts.collect(), Vec::new()))).unwrap();
    }
    for (sort_target, sort_order) in [(0, 0), (0, 2), (3, 2)] {
        let request = RangeRequest { sort_target, sort_order, ..all_keys() };
        let expected = replica.state.etcd().range(&request).unwrap();
        assert_eq!((expected.kvs.len(), expected.count), (count, count.try_into().unwrap()));
        let mut scan = Scan::new(replica.state.etcd(), request).unwrap();
        let mut encoded = Vec::new();
        while !scan.is_done() {
            let slice = scan.next(replica.state.etcd()).unwrap();
            assert!(slice.kvs.len() <= SLICE_KEYS_MAX);
            slice.encode(&mut encoded).unwrap();
            for number in [0, count - 1] {
                replica.put(&key(number), &encoded.len().to_string()).unwrap();
            }
        }
        assert!(RangeResponse::decode(&encoded[..]) == Ok(expected));
    }
    let mut scan = Scan::new(replica.state.etcd(), all_keys()).unwrap();
    scan.next(replica.state.etcd()).unwrap();
    let revision = replica.put("k", "").unwrap();
    replica.compact(revision).unwrap();
    replica.put(&key(0), "").unwrap();
    replica.compact(revision + 1).unwrap();
    while replica.state.etcd().needs_purge() {
        replica.purge();
    }
    assert_eq!(scan.next(replica.state.etcd()), Err(Error::Compacted));
}

#[test]
fn redis_commands_neither_see_nor_change_the_keyspace() {
    let mut replica = replica();
    replica.grant_lease(1, 60).unwrap();
    replica.revision_after(&Write::Put(PutRequest { lease: 1, ..put("k", "v") })).unwrap();
    let before = replica.state.etcd().range(&all_keys());
    for (command, reply) in [("DBSIZE", ":0"), ("KEYS *", "*0"), ("LEASE REVOKE 1", ":0")] {
        assert_eq!(replica.call(command), reply);
    }
    assert!(replica.call(&format!("SWAPDB 0 {ETCD_DATABASE}")).starts_with("-ERR"));
    assert_eq!([replica.call("SWAPDB 0 1"), replica.call("FLUSHALL")], ["+OK"; 2]);
    assert_eq!(replica.state.etcd().range(&all_keys()), before);
    assert!(
        replica.state.store.table.sample(0).all(|item| !replica
            .state
            .store
            .eviction()
            .is_evictable(item))
    );
}

#[test]
fn no_client_can_send_an_entry_of_the_keyspace() {
    let (mut scratch, mut entry) = (Vec::new(), Vec::new());
    let command = Write::Put(put("k", "v")).command(&mut scratch);
    command.encode(&mut entry);
    assert_eq!(Command::decode(&entry), Ok(command));
    assert!(command.check(&Limits::MAX).is_err());
    assert!(Call::decode(&scratch).is_err());
}

#[test]
fn malformed_and_premature_entries_change_nothing() {
    let mut old = Replica::at_version(ETCD - 1);
    assert_eq!(old.put("k", "v"), Err(Error::NotCapable));
    let mut new = replica();
    for (name, message) in [(&b"etcd.put"[..], &b"\x0a\x05k"[..]), (b"etcd.other", b"")] {
        new.apply(Op::Call(Call::encode_etcd(name, message, &mut Vec::new())));
        assert_eq!(decode_reply::<()>(&new.state.reply), Err(Error::Malformed));
    }
    assert!(old.state.store.is_empty() && new.state.store.is_empty());
}

#[test]
fn inconsistent_records_are_not_loaded() {
    let change = |revision: i64| [&revision.to_be_bytes()[..], &[0; 4]].concat();
    // The head, the value that a deletion has replaced, and a record that is too short.
    for (name, record) in [(Vec::new(), None), (change(2), None), (change(3), Some(b"short"))] {
        let mut replica = replica();
        replica.put("k", "v").unwrap();
        replica.revision_after(&Write::DeleteRange(delete("k", ""))).unwrap();
        assert!(replica.state.index_etcd());
        match record {
            Some(record) => {
                replica.state.store.put(LogIndex(3), ETCD_DATABASE, &name, None, record)
            }
            None => drop(replica.state.store.remove(ETCD_DATABASE, &name).unwrap()),
        }
        assert!(!replica.state.index_etcd());
    }
}
