//! An independent model of the etcd keyspace, which keeps every revision. Lease expiry is modelled
//! in `locks`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_etcd::messages::*;
use kvorum_etcd::{View, Write, decode_reply};
use kvorum_protocol::LogIndex;
use kvorum_protocol::command::Call;

use super::locks::Locks;
use crate::world::{Checked, ensure};

#[derive(Clone, Default)]
struct Revision {
    keys: BTreeMap<Bytes, KeyValue>,
    events: Vec<Event>,
}

#[derive(Default)]
pub struct EtcdModel {
    /// All revisions but the first, which is empty.
    revisions: BTreeMap<i64, Revision>,
    compacted: Option<i64>,
    /// The request of each entry, and the revision after it unless it has failed.
    entries: BTreeMap<LogIndex, (Write, Option<i64>)>,
    values: BTreeSet<Bytes>,
}

impl EtcdModel {
    pub fn revision(&self) -> i64 {
        self.revisions.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    pub fn compacted(&self) -> i64 {
        self.compacted.unwrap_or(0)
    }

    fn keys_at(&self, revision: i64) -> BTreeMap<Bytes, KeyValue> {
        self.revisions.get(&revision).map(|it| it.keys.clone()).unwrap_or_default()
    }

    /// Deletes and puts keys in one revision.
    fn change(&mut self, deletes: impl Fn(&KeyValue) -> bool, puts: &[&PutRequest]) {
        let (mut keys, mod_revision) = (self.keys_at(self.revision()), self.revision() + 1);
        let absent = |key: &Bytes| KeyValue { key: key.clone(), mod_revision, ..<_>::default() };
        let deleted = keys.extract_if(.., |_, kv| deletes(kv));
        let deleted =
            deleted.map(|(key, kv)| Event { kind: 1, kv: Some(absent(&key)), prev_kv: Some(kv) });
        let mut events: Vec<Event> = deleted.collect();
        for &PutRequest { key, value, lease, .. } in puts {
            assert!(self.values.insert(value.clone()), "{value:?} is written twice");
            let before = keys.get(key).map(|kv| (kv.create_revision, kv.version));
            let (create_revision, version) = before.unwrap_or((mod_revision, 0));
            let (value, version, lease) = (value.clone(), version + 1, *lease);
            let kv = KeyValue { create_revision, version, value, lease, ..absent(key) };
            let prev_kv = keys.insert(key.clone(), kv.clone());
            events.push(Event { kind: 0, kv: Some(kv), prev_kv });
        }
        if !events.is_empty() {
            self.revisions.insert(mod_revision, Revision { keys, events });
        }
    }

    fn put(&mut self, puts: &[&PutRequest], leases: &Locks) -> Option<()> {
        let has_leases = puts.iter().all(|put| put.lease == 0 || leases.has_etcd(put.lease));
        has_leases.then(|| self.change(|_| false, puts))
    }

    pub fn end_lease(&mut self, id: i64) {
        self.change(|kv| kv.lease == id, &[]);
    }

    pub fn apply(&mut self, index: LogIndex, call: Call<'_>, leases: &mut Locks) {
        let write = Write::decode(call, kvorum_protocol::cluster_version::NEWEST)
            .expect("clients send valid requests");
        let succeeded = match write.clone() {
            Write::Put(put) => self.put(&[&put], leases),
            Write::Txn(txn) => {
                let puts = txn.success.iter().map(|op| match &op.request {
                    Some(Operation::Put(put)) => put,
                    other => unreachable!("no client sends {other:?}"),
                });
                self.put(&puts.collect::<Vec<_>>(), leases)
            }
            Write::DeleteRange(it) => {
                self.change(|kv| (&it.key..&it.range_end).contains(&&kv.key), &[]);
                Some(())
            }
            Write::Compact(CompactionRequest { revision, .. }) => {
                let valid = self.compacted.map_or(0, |it| it + 1)..=self.revision();
                valid.contains(&revision).then(|| self.compacted = Some(revision))
            }
            Write::Grant(it) => (!leases.has_etcd(it.id)).then(|| leases.start_etcd(it.id)),
            Write::Revoke(it) => leases.remove_etcd(it.id).then(|| self.end_lease(it.id)),
            Write::Renew(renew) => {
                if leases.has_etcd(renew.leases[0].id) {
                    leases.start_etcd(renew.leases[0].id);
                }
                Some(())
            }
            Write::Purge(_) | Write::Import(_) | Write::Enter(_) | Write::Withdraw(_) => None,
        };
        self.entries.insert(index, (write, succeeded.map(|()| self.revision())));
    }

    pub fn has_replied(&self, index: LogIndex, write: &Write, reply: &[u8]) -> Checked {
        let header = match write {
            Write::Renew(_) => decode_reply(reply)
                .map(|mut it: RenewResponse| it.leases.pop().and_then(|lease| lease.header)),
            _ => decode_reply(reply).map(|it: CompactionResponse| it.header),
        };
        let (revision, entry) =
            (header.ok().flatten().map(|it| it.revision), self.entries.get(&index));
        let is_right = entry.is_some_and(|entry| (&entry.0, entry.1) == (write, revision));
        ensure(is_right, "a write gets the revision of its own entry", || {
            format!("{write:?} at {index} gets {revision:?}, not {entry:?}")
        })
    }

    pub fn has_events(&self, revision: i64, events: &[Event]) -> Checked {
        let expected = self.revisions.get(&revision).map(|it| &it.events[..]);
        ensure(expected == Some(events), "a watch has no gap and no repeat", || {
            format!("revision {revision} has {events:?}, not {expected:?}")
        })
    }

    /// Compares the keys of a node with those of its revision.
    pub fn is_listed_by(&self, view: View<'_>) -> Checked {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..<_>::default() };
        let listed = view.range(&all).map(|response| response.kvs);
        let expected: Vec<KeyValue> = self.keys_at(view.revision()).into_values().collect();
        ensure(listed.as_ref() == Ok(&expected), "a list has the keys of its revision", || {
            format!("revision {} has {listed:?}, not {expected:?}", view.revision())
        })
    }

    /// Compares a node that has applied all committed entries.
    pub fn is_equal_to(&self, view: View<'_>) -> Checked {
        let (found, expected) =
            ((view.revision(), view.compacted()), (self.revision(), self.compacted()));
        ensure(found == expected, "equal logs make equal revisions", || {
            format!("the revision and the compacted one are {found:?}, not {expected:?}")
        })?;
        self.is_listed_by(view)
    }
}
