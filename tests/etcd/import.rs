//! `kvorum import --from etcd://`, with a real etcd as the source.

use kvorum_etcd::Error as EtcdError;
use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Client, Endpoints, ImportError, Options, Summary};

use crate::harness::{Etcd, Kvorum, Unary as _, delete, get, get_from, put, txn};

const TTL: i64 = 3600;

/// Stores keys for several pages, many of which share their revisions.
fn fill(client: &Client) {
    for (keys, value) in [(0..100, "first"), (50..150, "second")] {
        txn(keys.map(|key| Operation::Put(put(&format!("key/{key:03}"), value)))).send(client);
    }
    delete("key/007").send(client);
}

fn all_keys(client: &Client) -> Vec<KeyValue> {
    get_from("\0").send(client).kvs
}

/// Imports through the library, and calls `interfere` after the first page.
fn import_with(
    etcd: &Etcd,
    ports: &[String],
    interfere: impl FnOnce(),
) -> Result<Summary, ImportError> {
    let endpoints = |addresses| Endpoints::new(addresses, Options::default(), None, || ());
    let (source, target) = (endpoints(vec![etcd.endpoint.clone()]), endpoints(ports.to_vec()));
    let mut interfere = Some(interfere);
    kvorum_migrate::etcd::import(source, target, false, |_, _| {
        interfere.take().map_or((), |it| it())
    })
}

#[test]
fn a_failed_import_leaves_a_target_that_refuses_clients_until_the_next_one() {
    let (etcd, mut kvorum) = (Etcd::start(), Kvorum::start(3));
    let (source, ports) = (etcd.client(), kvorum.endpoints.clone());
    fill(&source);
    LeaseGrantRequest { id: 7, ttl: TTL }.send(&source);
    let failure = import_with(&etcd, &ports, || {
        LeaseRevokeRequest { id: 7 }.send(&source);
        let revision = delete("key/000").send(&source).header.unwrap().revision;
        CompactionRequest { revision, physical: true }.send(&source);
    });
    assert!(failure.unwrap_err().to_string().starts_with("etcd compacted revision 4 during"));
    let target = kvorum.client(1);
    assert!(get("key/001").try_send(&target).unwrap_err().is(EtcdError::Importing));
    assert!(put("key/001", "").try_send(&target).unwrap_err().is(EtcdError::Importing));

    // The second import survives the loss of its node, and ignores writes after its revision.
    let expected = all_keys(&source);
    let summary = import_with(&etcd, &ports, || {
        put("key/149", "too late").send(&source);
        kvorum.cluster.kill(1);
    });
    assert!(matches!(summary, Ok(Summary { revision: 5, final_revision: 6, .. })), "{summary:?}");
    let target = kvorum.client(kvorum.cluster.leader());
    assert_eq!(all_keys(&target), expected);
    assert_eq!(LeaseLeasesRequest {}.send(&target).leases, []);
}
