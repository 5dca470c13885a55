//! Compares the keyspace with a model that keeps a copy of all keys for each revision.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_etcd::messages::*;
use kvorum_etcd::{Error, View, Write};
use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::draw::Draw;
use super::{Etcd as _, replica};

type Keys = BTreeMap<Bytes, KeyValue>;

struct Model {
    /// The keys at each revision from 0 on, and the events that led there.
    revisions: Vec<(Keys, Vec<Event>)>,
    compacted: i64,
    leases: BTreeSet<i64>,
}

/// A request in progress.
struct Attempt<'a> {
    model: &'a Model,
    keys: Keys,
    events: Vec<Event>,
}

fn select(keys: &Keys, key: &[u8], end: &[u8]) -> Vec<KeyValue> {
    let is_in = |it: &[u8]| match end {
        [] => it == key,
        end => it >= key && (end == [0] || it < end),
    };
    keys.values().filter(|kv| is_in(&kv.key)).cloned().collect()
}

impl Attempt<'_> {
    fn header(&self) -> Option<ResponseHeader> {
        ResponseHeader::at(self.model.revision() + i64::from(!self.events.is_empty()))
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let keys = match request.revision {
            ..=0 => &self.keys,
            at if at > self.model.revision() => return Err(Error::FutureRevision),
            at if at < self.model.compacted => return Err(Error::Compacted),
            at => &self.model.at(at).0,
        };
        let mut kvs = select(keys, &request.key, &request.range_end);
        let count = kvs.len().try_into().unwrap();
        let or_all = |max| if max == 0 { i64::MAX } else { max };
        let modified = request.min_mod_revision..=or_all(request.max_mod_revision);
        let created = request.min_create_revision..=or_all(request.max_create_revision);
        kvs.retain(|kv| {
            modified.contains(&kv.mod_revision) && created.contains(&kv.create_revision)
        });
        kvs.retain(|_| !request.count_only);
        kvs.sort_by(|one, other| {
            let ordering = match request.sort_target() {
                SortTarget::Key => one.key.cmp(&other.key),
                SortTarget::Version => one.version.cmp(&other.version),
                SortTarget::Create => one.create_revision.cmp(&other.create_revision),
                SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
                SortTarget::Value => one.value.cmp(&other.value),
            };
            if request.sort_order() == SortOrder::Descend { ordering.reverse() } else { ordering }
        });
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let more = limit.is_some_and(|limit| kvs.len() > limit);
        kvs.truncate(limit.unwrap_or(usize::MAX));
        kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
        Ok(RangeResponse { header: self.header(), kvs, more, count })
    }

    fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Error> {
        let (previous, revision) =
            (self.keys.get(&request.key).cloned(), self.model.revision() + 1);
        if previous.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(Error::KeyNotFound);
        }
        if request.lease != 0 && !self.model.leases.contains(&request.lease) {
            return Err(Error::LeaseNotFound);
        }
        let new =
            KeyValue { key: request.key.clone(), create_revision: revision, ..<_>::default() };
        let mut kv = previous.clone().unwrap_or(new);
        (kv.version, kv.mod_revision) = (kv.version + 1, revision);
        kv.value = if request.ignore_value { kv.value } else { request.value.clone() };
        kv.lease = if request.ignore_lease { kv.lease } else { request.lease };
        self.keys.insert(kv.key.clone(), kv.clone());
        self.events.push(Event { kind: 0, kv: Some(kv), prev_kv: previous.clone() });
        Ok(PutResponse { header: self.header(), prev_kv: previous.filter(|_| request.prev_kv) })
    }

    fn delete(&mut self, kvs: &[KeyValue]) {
        for KeyValue { key, .. } in kvs {
            let mod_revision = self.model.revision() + 1;
            let kv = Some(KeyValue { key: key.clone(), mod_revision, ..<_>::default() });
            self.events.push(Event { kind: 1, kv, prev_kv: self.keys.remove(key) });
        }
    }

    fn delete_range(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let kvs = select(&self.keys, &request.key, &request.range_end);
        self.delete(&kvs);
        let deleted = kvs.len().try_into().unwrap();
        let prev_kvs = if request.prev_kv { kvs } else { Vec::new() };
        DeleteRangeResponse { header: self.header(), deleted, prev_kvs }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let before = &self.model.at(self.model.revision()).0;
        let mut kvs = select(before, &compare.key, &compare.range_end);
        if kvs.is_empty() && compare.target() == CompareTarget::Value {
            return false;
        }
        kvs.resize(kvs.len().max(1), KeyValue::default());
        kvs.iter().all(|kv| {
            let ordering = match compare.operand.as_ref().unwrap() {
                Operand::Version(other) => kv.version.cmp(other),
                Operand::CreateRevision(other) => kv.create_revision.cmp(other),
                Operand::ModRevision(other) => kv.mod_revision.cmp(other),
                Operand::Value(other) => kv.value.cmp(other),
                Operand::Lease(other) => kv.lease.cmp(other),
            };
            let results = [ordering.is_eq(), ordering.is_gt(), ordering.is_lt(), ordering.is_ne()];
            results[compare.result() as usize]
        })
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            let response = match op.request.as_ref().unwrap() {
                Operation::Range(range) => OperationResponse::Range(self.range(range)?),
                Operation::Put(put) => OperationResponse::Put(self.put(put)?),
                Operation::DeleteRange(it) => OperationResponse::DeleteRange(self.delete_range(it)),
                Operation::Txn(nested) => OperationResponse::Txn(self.txn(nested)?),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: ResponseHeader::at(0), succeeded, responses })
    }
}

impl Model {
    fn revision(&self) -> i64 {
        i64::try_from(self.revisions.len() - 1).unwrap()
    }

    fn at(&self, revision: i64) -> &(Keys, Vec<Event>) {
        &self.revisions[usize::try_from(revision).unwrap()]
    }

    fn attempt(&self) -> Attempt<'_> {
        Attempt { model: self, keys: self.at(self.revision()).0.clone(), events: Vec::new() }
    }

    /// Returns the encoded response.
    fn write(&mut self, write: &Write) -> Result<Vec<u8>, Error> {
        write.check(kvorum_etcd::limits::Limits::DEFAULT)?;
        let (mut leases, mut compacted) = (self.leases.clone(), self.compacted);
        let mut attempt = self.attempt();
        let header = attempt.header();
        let response = match write {
            Write::Put(put) => attempt.put(put)?.encode_to_vec(),
            Write::DeleteRange(delete) => attempt.delete_range(delete).encode_to_vec(),
            Write::Txn(txn) => {
                let response = attempt.txn(txn)?;
                TxnResponse { header: attempt.header(), ..response }.encode_to_vec()
            }
            Write::Compact(it) if it.revision <= compacted => return Err(Error::Compacted),
            Write::Compact(it) if it.revision > self.revision() => Err(Error::FutureRevision)?,
            Write::Compact(it) => {
                compacted = it.revision;
                CompactionResponse { header }.encode_to_vec()
            }
            Write::Grant(it) if !leases.insert(it.id) => return Err(Error::LeaseExists),
            Write::Grant(it) => LeaseGrantResponse { header, id: it.id, ttl: 2 }.encode_to_vec(),
            Write::Revoke(it) if !leases.remove(&it.id) => return Err(Error::LeaseNotFound),
            Write::Revoke(it) => {
                let kvs = attempt.keys.values().filter(|kv| kv.lease == it.id);
                attempt.delete(&kvs.cloned().collect::<Vec<_>>());
                LeaseRevokeResponse { header: attempt.header() }.encode_to_vec()
            }
            Write::Renew(renew) => {
                let leases = renew.leases.iter().map(|&LeaseKeepAliveRequest { id }| {
                    let ttl = if leases.contains(&id) { 2 } else { 0 };
                    LeaseKeepAliveResponse { header: header.clone(), id, ttl }
                });
                RenewResponse { leases: leases.collect() }.encode_to_vec()
            }
            Write::Import(_) | Write::Purge(_) | Write::Enter(_) | Write::Withdraw(_) => Vec::new(),
        };
        let Attempt { keys, events, .. } = attempt;
        let changed: BTreeSet<_> = events.iter().map(|it| &it.kv.as_ref().unwrap().key).collect();
        assert_eq!(changed.len(), events.len(), "validation lets a key change twice: {write:?}");
        if !events.is_empty() {
            self.revisions.push((keys, events));
        }
        (self.leases, self.compacted) = (leases, compacted);
        Ok(response)
    }

    fn compare_history_and_leases(&self, view: View<'_>) {
        assert_eq!((view.revision(), view.compacted()), (self.revision(), self.compacted.max(0)));
        assert!(view.oldest() <= view.compacted());
        assert_eq!(view.changes(view.oldest() - 1, 0).err(), Some(Error::Compacted));
        for revision in view.oldest()..=view.revision() {
            let events = view.changes(revision, 0).unwrap().map(|it| view.event(&it, true));
            assert_eq!(events.collect::<Vec<_>>(), self.at(revision).1);
        }
        assert_eq!(BTreeSet::from_iter(view.leases().leases.iter().map(|it| it.id)), self.leases);
        for &id in &self.leases {
            let attached = self.at(self.revision()).0.values().filter(|kv| kv.lease == id);
            assert!(view.lease_keys(id).eq(attached.map(|kv| &kv.key[..])));
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn random_requests_get_the_responses_of_the_model() {
        for seed in 0..12 {
            let (mut replica, rng) = (replica(), &mut SmallRng::seed_from_u64(seed));
            let revisions = vec![Default::default(); 2];
            let mut model = Model { revisions, compacted: -1, leases: BTreeSet::new() };
            for step in 0..500 {
                let mut draw = Draw { rng, revision: model.revision() };
                let (write, range, hash) = (draw.write(), draw.range(), replica.state.hash());
                let (reply, expected) = (replica.send(&write), model.write(&write));
                let context = format!("seed {seed}, step {step}: {write:?}");
                match expected {
                    Ok(response) => assert_eq!(reply, [&[0], &response[..]].concat(), "{context}"),
                    Err(error) => {
                        assert_eq!(
                            (reply, replica.state.hash()),
                            (vec![error as u8], hash),
                            "{context}"
                        );
                    }
                }
                let view = replica.state.etcd();
                assert_eq!(view.range(&range), model.attempt().range(&range), "{range:?}");
                model.compare_history_and_leases(view);
                if rng.random_bool(0.05) {
                    let stats = view.stats();
                    assert!(replica.state.index_etcd(), "{context}");
                    assert_eq!(replica.state.etcd().stats(), stats, "{context}");
                }
            }
            // Nothing but the current values survives a full compaction.
            let revision = replica.put("last", "").unwrap();
            replica.compact(revision).unwrap();
            replica.send(&Write::Purge(PurgeRequest { count: u64::MAX, advances: false }));
            let stats = replica.state.etcd().stats();
            assert_eq!((stats.changes, stats.bytes), (stats.keys, stats.live_bytes));
        }
    }
}
