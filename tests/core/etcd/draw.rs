//! Generates random requests on a few keys and leases.

use bytes::Bytes;
use kvorum_etcd::Write;
use kvorum_etcd::messages::*;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Draws requests for a keyspace at `revision`.
pub struct Draw<'a> {
    pub rng: &'a mut SmallRng,
    pub revision: i64,
}

impl Draw<'_> {
    fn key(&mut self) -> Bytes {
        let keys: [&[u8]; 9] = [b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"c", b"d", b"\xff"];
        Bytes::from_static(keys.choose(self.rng).unwrap())
    }

    fn range_end(&mut self, chance: f64) -> Bytes {
        if self.rng.random_bool(chance) { self.key() } else { Bytes::new() }
    }

    fn value(&mut self) -> Bytes {
        vec![b'a' + self.rng.random_range(0..3); self.rng.random_range(0..3)].into()
    }

    fn lease(&mut self) -> i64 {
        *[1, 2, -1, i64::MAX].choose(self.rng).unwrap()
    }

    /// Returns a revision near the current one with the given chance, or else 0.
    fn revision(&mut self, chance: f64) -> i64 {
        let near = self.revision - self.rng.random_range(-1..12);
        if self.rng.random_bool(chance) { near } else { 0 }
    }

    pub fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(0.8),
            limit: self.rng.random_range(-1..4),
            revision: self.revision(0.3),
            sort_order: self.rng.random_range(0..3),
            sort_target: self.rng.random_range(0..5),
            serializable: false,
            keys_only: self.rng.random_bool(0.2),
            count_only: self.rng.random_bool(0.1),
            min_mod_revision: self.revision(0.1),
            max_mod_revision: self.revision(0.1),
            min_create_revision: self.revision(0.1),
            max_create_revision: self.revision(0.1),
        }
    }

    fn put(&mut self) -> PutRequest {
        let [ignore_value, ignore_lease] = [0.1; 2].map(|chance| self.rng.random_bool(chance));
        PutRequest {
            key: self.key(),
            value: if ignore_value { Bytes::new() } else { self.value() },
            lease: if ignore_lease || self.rng.random_bool(0.7) { 0 } else { self.lease() },
            prev_kv: self.rng.random(),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete_range(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = (self.key(), self.range_end(0.3));
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.random() }
    }

    fn compare(&mut self) -> Compare {
        let target = self.rng.random_range(0..5);
        let operand = match target {
            0 => Operand::Version(self.rng.random_range(0..3)),
            1 => Operand::CreateRevision(self.revision(0.5)),
            2 => Operand::ModRevision(self.revision(0.5)),
            3 => Operand::Value(self.value()),
            _ => Operand::Lease(self.lease()),
        };
        let (key, range_end, result) =
            (self.key(), self.range_end(0.3), self.rng.random_range(0..4));
        Compare { result, target, key, operand: Some(operand), range_end }
    }

    fn branch(&mut self, depth: u32) -> Vec<RequestOp> {
        let count = self.rng.random_range(0..4);
        let operation = |_| match self.rng.random_range(0..if depth < 3 { 7 } else { 6 }) {
            0..3 => Operation::Put(self.put()),
            3..5 => Operation::Range(self.range()),
            5 => Operation::DeleteRange(self.delete_range()),
            _ => Operation::Txn(self.txn(depth + 1)),
        };
        (0..count).map(operation).map(|request| RequestOp { request: Some(request) }).collect()
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.rng.random_range(0..3)).map(|_| self.compare()).collect();
        TxnRequest { compare, success: self.branch(depth), failure: self.branch(depth) }
    }

    /// Returns a write, which may be invalid.
    pub fn write(&mut self) -> Write {
        match self.rng.random_range(0..24) {
            0..7 => Write::Put(self.put()),
            7..9 => Write::DeleteRange(self.delete_range()),
            9..17 => Write::Txn(self.txn(1)),
            17 => {
                Write::Compact(CompactionRequest { revision: self.revision(1.0), physical: true })
            }
            18..20 => Write::Grant(LeaseGrantRequest { ttl: 2, id: self.lease() }),
            20 => Write::Revoke(LeaseRevokeRequest { id: self.lease() }),
            21 => {
                let leases = [(); 2].map(|()| LeaseKeepAliveRequest { id: self.lease() });
                Write::Renew(RenewRequest { leases: leases.into() })
            }
            _ => Write::Purge(PurgeRequest { count: self.rng.random_range(1..8), advances: false }),
        }
    }
}
