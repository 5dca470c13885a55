//! Loading the keys of another etcd.

use super::*;

fn kv(key: &str, mod_revision: i64, lease: i64) -> KeyValue {
    let (key, value) = (bytes(key), bytes("v"));
    KeyValue { key, create_revision: 3, mod_revision, version: 4, value, lease }
}

fn batch(revision: i64, first: bool, kvs: &[KeyValue]) -> ImportRequest {
    ImportRequest { revision, first, kvs: kvs.to_vec(), ..ImportRequest::default() }
}

fn send(replica: &mut Replica, batch: ImportRequest) -> Result<i64, Error> {
    decode_reply(&replica.send(&Write::Import(batch))).map(|it: ImportResponse| it.keys)
}

#[test]
fn imported_keys_keep_their_revisions_and_the_keyspace_continues_above_them() {
    let mut replica = replica();
    let kvs = [kv("a", 90, 7), kv("b", 90, 0), kv("c", 100, 0), kv("expired", 5, 8)];
    // An abandoned attempt leaves nothing behind.
    assert_eq!(send(&mut replica, batch(50, true, &[kv("a", 9, 0), kv("z", 9, 0)])), Ok(2));
    let leases = vec![LeaseGrantRequest { id: 7, ttl: 60 }];
    assert_eq!(send(&mut replica, ImportRequest { leases, ..batch(100, true, &kvs[..1]) }), Ok(1));
    for _ in 0..2 {
        assert_eq!(send(&mut replica, batch(100, false, &kvs[1..])), Ok(3));
    }
    assert_eq!(send(&mut replica, batch(50, false, &[])), Err(Error::InvalidImport));
    assert!(replica.state.index_etcd());
    assert_eq!(replica.put("k", "v"), Err(Error::Importing));
    assert_eq!(replica.state.etcd().range(&all_keys()), Err(Error::Importing));

    assert_eq!(send(&mut replica, ImportRequest { last: true, ..batch(100, false, &[]) }), Ok(3));
    let view = replica.state.etcd();
    assert_eq!(view.range(&all_keys()).unwrap().kvs, kvs[..3]);
    assert_eq!((view.revision(), view.compacted()), (101, 101));
    assert_eq!(view.changes(101, 0).unwrap().count(), 0);
    assert_eq!(replica.revision_after(&Write::Revoke(LeaseRevokeRequest { id: 7 })), Ok(102));
    assert_eq!(replica.state.etcd().stats().keys, 2);
}

#[test]
fn an_import_needs_valid_keys_and_an_empty_keyspace() {
    let mut replica = replica();
    let deleted = KeyValue { key: bytes("k"), mod_revision: 5, ..KeyValue::default() };
    for wrong in [kv("", 5, 0), kv("k", 2, 0), kv("k", 11, 0), deleted] {
        assert_eq!(send(&mut replica, batch(10, true, &[wrong])), Err(Error::InvalidImport));
    }
    assert_eq!(send(&mut replica, batch(i64::MAX, true, &[])), Err(Error::InvalidImport));
    assert_eq!(replica.put("k", "v"), Ok(2));
    assert_eq!(send(&mut replica, batch(1, true, &[])), Err(Error::NotEmpty));
    replica.revision_after(&Write::DeleteRange(delete("k", ""))).unwrap();
    assert_eq!(send(&mut replica, ImportRequest { last: true, ..batch(1, true, &[]) }), Ok(0));
    assert_eq!(replica.put("k", "v"), Ok(5), "the revision never goes back");
}
