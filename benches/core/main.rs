//! Microbenchmarks of the core: the store, the node and a batch.
//!
//! `cargo bench --bench core` takes a minute. These options select other benchmarks, and each
//! accepts a count:
//!
//! - `-- --grow` inserts ten million keys, and prints insert times and memory per key.
//! - `-- --endings` expires a million keys, and prints the event loop's iteration times.
//! - `-- --catch-up` writes logs of two million entries, reads them as for a lagging follower, and
//!   replays them as at startup.
//! - `-- --snapshot` writes and loads a snapshot of ten million keys.
//!
//! Compare figures only within one run on one machine.

mod catch_up;
mod endings;
mod grow;
mod pauses;
mod snapshot;

use std::hint::black_box;
use std::time::Duration;

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};
use kvorum_core::state::store::Store;
use kvorum_core::{
    Instant, Node, NodeConfig, Now, Options, Output, ReadContext, ReadOutcome, Recovery, ReplyTo,
    WriteOutcome,
};
use kvorum_protocol::{
    BatchBuilder, Command, LogIndex, LogTimeMs, MemberList, NodeId, Op, Read, Term,
};

/// That of the server.
#[global_allocator]
static ALLOCATOR: kvorum_server::allocator::Allocator = kvorum_server::allocator::Allocator;

/// More than the caches hold, as on a server.
const KEYS: u64 = 1_000_000;

/// The number of lookups in one turn.
const LOOKAHEAD: usize = 16;

const VALUE: [u8; 100] = [b'v'; 100];
const NOW: Now = Now { monotonic: Instant(0), wall_ms: 1000 };
const TO: ReplyTo = ReplyTo::new(1, 1);

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let number_behind = |option: &str, otherwise: u64| {
        let at = arguments.iter().position(|argument| argument == option)?;
        let number = arguments.get(at + 1).and_then(|number| number.parse().ok());
        Some(number.unwrap_or(otherwise))
    };
    if let Some(keys) = number_behind("--grow", 10_000_000) {
        return pauses::compare("insert", 10_000, |steps| grow::run(keys, steps));
    }
    if let Some(keys) = number_behind("--endings", 1_000_000) {
        return pauses::compare("turn", 100, |steps| endings::run(keys, steps));
    }
    if let Some(entries) = number_behind("--catch-up", 2_000_000) {
        return catch_up::run(entries);
    }
    if let Some(keys) = number_behind("--snapshot", 10_000_000) {
        return snapshot::run(keys);
    }
    let mut criterion = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(1))
        .configure_from_args();
    store(&mut criterion);
    node(&mut criterion);
    batch(&mut criterion);
    criterion.final_summary();
}

/// One of `KEYS` keys of 16 bytes, in an order that no cache foresees.
fn key(counter: u64) -> [u8; 16] {
    // Fibonacci hashing spreads the counter; its low bits alone would come in order.
    let number = (counter.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % KEYS;
    numbered(number)
}

fn numbered(number: u64) -> [u8; 16] {
    let mut key = *b"key:............";
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

fn filled() -> Store {
    let mut store = Store::new(1);
    for number in 0..KEYS {
        store.set(LogIndex(1), &numbered(number), &VALUE);
    }
    store
}

fn store(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("store");
    let mut store = filled();
    let mut counter = 0u64;
    let mut next = move || {
        counter += 1;
        key(counter)
    };
    group.throughput(Throughput::Elements(1));
    group.bench_function("get", |bencher| {
        bencher.iter(|| black_box(store.get(&next())).is_some());
    });
    group.bench_function("set, same length", |bencher| {
        bencher.iter(|| store.set(LogIndex(2), &next(), &VALUE));
    });
    group.bench_function("delete and insert", |bencher| {
        bencher.iter(|| {
            let key = next();
            store.delete(&key);
            store.set(LogIndex(3), &key, &VALUE);
        });
    });
    group.throughput(Throughput::Elements(LOOKAHEAD as u64));
    group.bench_function(BenchmarkId::new("get, announced", LOOKAHEAD), |bencher| {
        bencher.iter(|| {
            let keys: [_; LOOKAHEAD] = std::array::from_fn(|_| next());
            let hashes = keys.map(|key| store.table.announce(0, &key));
            store.table.prefetch(hashes);
            for (hash, key) in hashes.into_iter().zip(&keys) {
                black_box(store.get_hashed(hash, key));
            }
        });
    });
}

/// A leader whose state holds all keys.
fn leader() -> (Node, Output) {
    let members = MemberList::lone(NodeId(1), "localhost:6379").unwrap();
    let config = NodeConfig::new(NodeId(1), members);
    let mut node = Node::new(config, Recovery::new(1), 1 << 40);
    let mut out = Output::default();
    node.tick(&NOW);
    while !node.is_ready() {
        commit(&mut node, &NOW, &mut out);
    }
    for number in 0..KEYS {
        set(&mut node, &NOW, &numbered(number));
        if number % 1000 == 999 {
            commit(&mut node, &NOW, &mut out);
        }
    }
    (node, out)
}

fn set(node: &mut Node, now: &Now, key: &[u8]) {
    let set = Command::new(Op::Set { key, value: &VALUE });
    let outcome = node.write(now, TO, &set, &Options::default());
    assert!(matches!(outcome, WriteOutcome::Waiting(_)), "{outcome:?}");
}

/// The end of a turn, with a log that is durable at once.
fn commit(node: &mut Node, now: &Now, out: &mut Output) {
    node.seal(now, out);
    if let Some((lsn, _)) = out.records.last() {
        node.storage().mark_durable(*lsn);
    }
    while node.poll(out) {}
    black_box(&out.replies);
    out.clear();
}

/// Whole turns with this many requests: admitted, sealed, durable, applied, answered.
fn node(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("node");
    let (mut node, mut out) = leader();
    let mut counter = 0u64;
    for requests in [1, 16, 256] {
        group.throughput(Throughput::Elements(requests));
        group.bench_function(BenchmarkId::new("SET, a turn of", requests), |bencher| {
            bencher.iter(|| {
                for _ in 0..requests {
                    counter += 1;
                    set(&mut node, &NOW, &key(counter));
                }
                commit(&mut node, &NOW, &mut out);
            });
        });
    }
    group.throughput(Throughput::Elements(1));
    group.bench_function("GET", |bencher| {
        let asker =
            ReadContext { to: TO, after: LogIndex(0), hash: None, options: Options::default() };
        let mut scratch = Vec::new();
        bencher.iter(|| {
            counter += 1;
            let key = key(counter);
            let outcome = node.read(&NOW, &asker, &Read::Get(&key), &mut scratch);
            assert!(matches!(outcome, Ok(ReadOutcome::Ready(..))));
        });
    });
}

fn batch(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("batch");
    for entries in [1, 64, 4096] {
        group.throughput(Throughput::Elements(entries));
        group.bench_function(BenchmarkId::new("push and seal", entries), |bencher| {
            let mut builder = BatchBuilder::new(LogIndex(1));
            let set = Command::new(Op::Set { key: b"key:000000000001", value: &VALUE });
            bencher.iter(|| {
                (0..entries).for_each(|_| {
                    builder.push(&set);
                });
                builder.seal(Term(1), LogTimeMs(1000), 0)
            });
        });
    }
    group.throughput(Throughput::Elements(64));
    group.bench_function(BenchmarkId::new("check, as recovery does", 64), |bencher| {
        let mut builder = BatchBuilder::new(LogIndex(1));
        let set = Command::new(Op::Set { key: b"key:000000000001", value: &VALUE });
        (0..64).for_each(|_| {
            builder.push(&set);
        });
        let batch = builder.seal(Term(1), LogTimeMs(1000), 0).expect("it has entries");
        let bytes = || batch.bytes().clone();
        bencher.iter_batched(
            bytes,
            |bytes| kvorum_protocol::batch::check(&bytes),
            BatchSize::SmallInput,
        );
    });
}
