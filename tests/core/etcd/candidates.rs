//! The entries of Lock and Campaign calls that share a key.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, SHARDS};

use super::*;

fn entry() -> Write {
    let op = |request| RequestOp { request: Some(request) };
    let read = op(Operation::Range(RangeRequest { key: bytes("lock/1"), ..Default::default() }));
    let is_absent = Compare {
        key: bytes("lock/1"),
        target: CompareTarget::Create.into(),
        ..Default::default()
    };
    let success = vec![op(Operation::Put(put("lock/1", ""))), read.clone()];
    Write::Enter(TxnRequest { compare: vec![is_absent], success, failure: vec![read] })
}

/// Returns the write that cancels a new call.
fn enter(replica: &mut Replica) -> Write {
    let response: TxnResponse = decode_reply(&replica.send(&entry())).unwrap();
    Write::Withdraw(response.candidacy().unwrap())
}

fn keys_after(replica: &mut Replica, write: &Write) -> u64 {
    replica.send(write);
    assert!(replica.state.index_etcd(), "a snapshot of the state can be loaded");
    replica.state.etcd().stats().keys
}

#[test]
fn a_key_is_deleted_when_all_its_calls_are_canceled() {
    let mut replica = Replica::at_version(RELEASE_0_1_3);
    let (first, repeated) = (enter(&mut replica), enter(&mut replica));
    assert_eq!(replica.state.etcd().revision(), 2, "a repetition takes no revision, as in etcd");
    assert_eq!(keys_after(&mut replica, &first), 1);
    assert_eq!(keys_after(&mut replica, &repeated), 0);

    let later = enter(&mut replica);
    assert_eq!(keys_after(&mut replica, &first), 1, "the key is another one");
    let Write::Withdraw(later) = later else { unreachable!() };
    let at_restart = Write::Withdraw(Candidacy { keeps_key: true, ..later });
    assert_eq!(keys_after(&mut replica, &at_restart), 1);
    let repeated = enter(&mut replica);
    assert_eq!(keys_after(&mut replica, &repeated), 0);

    let revision = replica.put("other", "").unwrap();
    replica.compact(revision).unwrap();
    replica.purge();
    let mut records = 0;
    replica.state.store.database(kvorum_protocol::limits::ETCD).each(|_| records += 1);
    assert_eq!(records, 2, "only the head and the other key remain");
}

#[test]
fn new_entries_and_raised_limits_need_cluster_version_9() {
    let large = "v".repeat(3 << 20);
    let mut replica = Replica::at_version(SHARDS);
    assert_eq!(replica.revision_after(&entry()), Err(Error::Malformed));
    assert_eq!(replica.put("k", &large), Err(Error::RequestTooLarge));
    replica.raise(RELEASE_0_1_3);
    assert_eq!(replica.put("k", &large), Ok(2));
}
