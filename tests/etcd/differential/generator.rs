//! Random requests over a few keys, values and leases, so that they often affect each other.

use bytes::Bytes;
use kvorum_etcd::messages::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::pair::Pair;

/// At most twelve, because Go's sort keeps the order of equal elements only up to that length.
const KEYS: [&[u8]; 10] =
    [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a0", b"b", b"b/\xc3\xa9", b"c", b"\xff\xff"];
const VALUES: [&[u8]; 5] = [b"", b"1", b"10", b"2", b"\0\xfb\xff"];
const LEASES: [i64; 4] = [1, 2, i64::MAX, -7];
const NESTING_MAX: usize = 3;

/// The `range_end` that means the end of the keyspace.
const OPEN_END: &[u8] = b"\0";

pub struct Generator {
    random: StdRng,
    revision: i64,
    compacted: i64,
}

/// The kind of operation that may fail when a transaction is applied.
#[derive(Clone, Copy, PartialEq)]
enum Fallible {
    Puts,
    Ranges,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator { random: StdRng::seed_from_u64(seed), revision: 1, compacted: 0 }
    }

    pub fn send_request(&mut self, pair: &mut Pair) {
        self.revision = pair.revision;
        let id = self.pick(&LEASES);
        match self.random.random_range(0..100) {
            0..25 => pair.compare(&self.put()),
            25..50 => pair.compare(&self.range()),
            50..55 => pair.compare(&self.delete()),
            55..85 => {
                let fallible = self.pick(&[Fallible::Puts, Fallible::Ranges]);
                pair.compare(&self.txn(1, fallible))
            }
            85..91 => pair.compare(&LeaseGrantRequest { id, ttl: self.pick(&[3600, 1 << 32]) }),
            91..93 => pair.compare(&LeaseRevokeRequest { id }),
            93..95 => pair.compare(&LeaseKeepAliveRequest { id }),
            95..99 => pair.compare(&LeaseTimeToLiveRequest { id, keys: self.chance(0.8) }),
            _ => pair.compare(&LeaseLeasesRequest {}),
        };
    }

    pub fn compact(&mut self, pair: &mut Pair) {
        self.revision = pair.revision;
        let request =
            CompactionRequest { revision: self.any_revision(), physical: self.chance(0.5) };
        if pair.compare(&request) {
            self.compacted = request.revision;
        }
    }

    /// Watches of compacted revisions come last and name no id, so that none reuses their ids.
    pub fn watches(&mut self, count: usize, revision: i64) -> Vec<WatchCreateRequest> {
        self.revision = revision;
        let lost = 1..self.compacted;
        let (compacted, mut watches): (Vec<_>, Vec<_>) =
            (0..count).map(|_| self.watch()).partition(|it| lost.contains(&it.start_revision));
        watches.extend(compacted.into_iter().map(|it| WatchCreateRequest { watch_id: 0, ..it }));
        watches
    }

    fn watch(&mut self) -> WatchCreateRequest {
        let start = self.sometimes(0.6, Generator::any_revision);
        WatchCreateRequest {
            key: self.pick(&KEYS).into(),
            range_end: self.range_end(),
            start_revision: if start == self.compacted { 0 } else { start },
            progress_notify: false,
            filters: self.sometimes(0.4, |it| vec![it.random.random_range(0..2)]),
            prev_kv: self.chance(0.5),
            watch_id: self.sometimes(0.3, |it| it.random.random_range(1..4)),
            fragment: self.chance(0.2),
        }
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.chance(0.1), self.chance(0.1));
        PutRequest {
            key: self.key(),
            value: self.sometimes(if ignore_value { 0.1 } else { 1.0 }, Generator::value),
            lease: self.sometimes(0.25, |it| it.pick(&LEASES)),
            prev_kv: self.chance(0.5),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self) -> RangeRequest {
        let sort_order = self.sometimes(0.6, |it| it.random.random_range(0..3));
        let limit = self.sometimes(0.5, |it| it.random.random_range(-1..5));
        let may_sort = sort_order != 0 || limit <= 0;
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit,
            revision: self.sometimes(0.4, Generator::any_revision),
            sort_order,
            sort_target: if may_sort { self.random.random_range(0..5) } else { 0 },
            serializable: self.chance(0.2),
            keys_only: self.chance(0.2),
            count_only: self.chance(0.1),
            min_mod_revision: self.sometimes(0.1, Generator::recent_revision),
            max_mod_revision: self.sometimes(0.1, Generator::recent_revision),
            min_create_revision: self.sometimes(0.1, Generator::recent_revision),
            max_create_revision: self.sometimes(0.1, Generator::recent_revision),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let range_end = self.sometimes(0.4, Generator::range_end);
        DeleteRangeRequest { key: self.key(), range_end, prev_kv: self.chance(0.5) }
    }

    fn txn(&mut self, depth: usize, fallible: Fallible) -> TxnRequest {
        TxnRequest {
            compare: (0..self.random.random_range(0..3)).map(|_| self.comparison()).collect(),
            success: self.branch(depth, fallible),
            failure: self.branch(depth, fallible),
        }
    }

    /// A branch has at most one nested transaction and no open-ended delete, because etcd would
    /// overlook some conflicts with puts.
    fn branch(&mut self, depth: usize, fallible: Fallible) -> Vec<RequestOp> {
        let mut may_nest = depth < NESTING_MAX;
        let count = self.random.random_range(0..4);
        let operation = |_| match self.random.random_range(0..10) {
            0..2 if std::mem::take(&mut may_nest) => Operation::Txn(self.txn(depth + 1, fallible)),
            0..5 if fallible == Fallible::Ranges => Operation::Range(self.range()),
            0..5 => Operation::Range(RangeRequest { revision: 0, ..self.range() }),
            5..9 if fallible == Fallible::Puts => Operation::Put(self.put()),
            5..9 => {
                let put = self.put();
                Operation::Put(PutRequest {
                    lease: 0,
                    ignore_value: false,
                    ignore_lease: false,
                    ..put
                })
            }
            _ => {
                let mut delete = self.delete();
                if delete.range_end == OPEN_END {
                    delete.range_end.clear();
                }
                Operation::DeleteRange(delete)
            }
        };
        (0..count).map(operation).map(|it| RequestOp { request: Some(it) }).collect()
    }

    fn comparison(&mut self) -> Compare {
        let target = self.random.random_range(0..5);
        // An operand of another kind than the target counts as zero.
        let kind = if self.chance(0.9) { target } else { self.random.random_range(0..6) };
        let operand = match kind {
            0 => Some(Operand::Version(self.random.random_range(0..4))),
            1 => Some(Operand::CreateRevision(self.sometimes(0.7, Generator::recent_revision))),
            2 => Some(Operand::ModRevision(self.sometimes(0.7, Generator::recent_revision))),
            3 => Some(Operand::Value(self.value())),
            4 => Some(Operand::Lease(self.sometimes(0.7, |it| it.pick(&LEASES)))),
            _ => None,
        };
        let (key, range_end) = (self.key(), self.sometimes(0.4, Generator::range_end));
        Compare { result: self.random.random_range(0..4), target, key, operand, range_end }
    }

    fn key(&mut self) -> Bytes {
        self.sometimes(0.99, |it| it.pick(&KEYS).into())
    }

    fn range_end(&mut self) -> Bytes {
        let key = self.pick(&KEYS);
        self.pick(&[b"", OPEN_END, OPEN_END, key, key]).into()
    }

    fn value(&mut self) -> Bytes {
        self.pick(&VALUES).into()
    }

    fn recent_revision(&mut self) -> i64 {
        self.revision - self.random.random_range(0..12)
    }

    /// A positive revision, often at one of the two ends of the history or just beyond.
    fn any_revision(&mut self) -> i64 {
        let within = self.random.random_range(self.compacted..=self.revision);
        let near = self.pick(&[self.compacted, self.revision, within, within]);
        (near + self.random.random_range(-1..=1)).max(1)
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    /// Returns a generated value with this probability, and otherwise the zero value.
    fn sometimes<T: Default>(&mut self, probability: f64, make: impl FnOnce(&mut Self) -> T) -> T {
        if self.chance(probability) { make(self) } else { T::default() }
    }
}
