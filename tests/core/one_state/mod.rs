//! Determinism: the same entries produce the same keys and the same hash after each entry. A seeded
//! random log ([`draw`]) is replayed from the start and from snapshots, with different hash
//! secrets, slice sizes and timing of background work, and with and without indexes and cold
//! values.

mod draw;
mod dry_runs;
pub mod mirror;

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::outcome::{Applied, ApplyResult};
use kvorum_core::state::store::tier;
use kvorum_core::state::store::{ColdItems, Fields, HashSecret, Size};
use kvorum_core::{LogEnd, SessionBounds, SnapshotHead};
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{CONSUL, ETCD, FUNCTIONS, LEASES, LIBRARY, SETTINGS, USERS};
use kvorum_protocol::{Batch, BatchBuilder, ClusterId, Command, LogIndex, LogTimeMs, Op, Term};
use kvorum_storage::snapshot::{self, LoadOptions, SnapshotWriter};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::support::memory_disk::MemoryDisk;
use crate::support::memory_volume::{MemoryVolume, spill};
use crate::support::replica::contents;
use crate::support::snapshot_workload::head_of;

/// The number of logs.
const SEEDS: u64 = 8;

const BATCHES: usize = 150;

/// The number of databases in use.
const DB_SLOTS: u8 = 3;

const CLUSTER: ClusterId = ClusterId(1);

const BOUNDS: SessionBounds = SessionBounds { sessions: 3, slots: 40, idle_ms: 2000 };

/// A key's location, metadata and value.
type Key = (u8, Vec<u8>, LogIndex, Fields, Vec<u8>);

/// The state after an entry.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    index: LogIndex,
    outcome: ApplyResult,
    hash: u64,
    sizes: [u64; 3],
    keys: Vec<Key>,
    tombstones: Vec<u8>,
    /// The results of the indexes that a snapshot does not hold.
    etcd: (i64, kvorum_etcd::Stats),
}

fn keys_of(state: &State) -> Vec<Key> {
    let mut keys = Vec::new();
    for place in (0..DB_SLOTS).chain([LIBRARY, FUNCTIONS, LEASES, USERS, SETTINGS, ETCD, CONSUL]) {
        state.store.database(place).each(|item| {
            let (key, value) = (item.key().to_vec(), contents(item));
            keys.push((place, key, item.version(), item.fields(), value));
        });
    }
    keys.sort_unstable_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    let mut listed = keys.iter();
    for place in 0..DB_SLOTS {
        state.store.database(place).range(b"", None, |item| {
            let next = listed.next().map(|(place, key, ..)| (*place, &key[..]));
            assert_eq!(Some((place, item.key())), next, "the index is as the table");
            ControlFlow::Continue(())
        });
    }
    assert!(listed.next().is_none_or(|(place, ..)| *place >= DB_SLOTS), "a key is not listed");
    keys
}

/// Executes a batch, and calls `each` with the state and the reply after each entry.
fn execute(state: &mut State, batch: &Batch, mut each: impl FnMut(Seen, &[u8])) {
    let (first, time) = (batch.header().first_index, batch.header().log_time);
    let flow = for_each_entry(
        batch.bytes(),
        BATCH_HEADER_BYTES,
        first,
        state,
        |state| &state.store,
        |state, entry| {
            spill(&mut state.store);
            let mut outcome = apply(state, time, entry);
            while state.slice.is_midway() {
                state.store.do_maintenance();
                spill(&mut state.store);
                outcome = apply(state, time, entry);
            }
            let (index, hash, keys) = (entry.index, state.hash(), keys_of(state));
            let sizes = [Size::Data, Size::Floor, Size::Memory]
                .map(|size| state.store.databases.size(size));
            let etcd = (state.etcd().revision(), state.etcd().stats());
            let mut tombstones = Vec::new();
            state.store.tombstones.iter().for_each(|it| it.encode(&mut tombstones));
            each(Seen { index, outcome, hash, sizes, keys, tombstones, etcd }, &state.reply);
            ControlFlow::Continue(())
        },
    );
    assert!(flow.is_continue());
    assert_eq!(state.hash(), state.hash_from_scratch(), "the hash is kept, {first}");
}

/// Converts a log index to a position in the list of entries.
fn place(index: LogIndex) -> usize {
    usize::try_from(index.0 - 1).expect("logs are short")
}

/// Does the background work that a node may do at any time.
fn work(state: &mut State, rng: &mut SmallRng) {
    match rng.random_range(0..8) {
        0..3 => state.store.do_maintenance(),
        3 => state.store.rekey(HashSecret(rng.random())),
        4 => _ = state.store.order(rng.random_range(0..DB_SLOTS)),
        5 => state.slice.set_keys_max(rng.random_range(1..4)),
        _ => {}
    }
}

/// A snapshot that is written while entries are executed.
struct Walk {
    writer: SnapshotWriter,
    /// The first batch after the snapshot's index.
    next: usize,
    has_sessions: bool,
}

impl Walk {
    fn begin(state: &mut State, batch: &Batch, next: usize, disk: &MemoryDisk) -> Walk {
        let end = LogEnd::of(batch.header());
        let head = SnapshotHead { end, ..head_of(state) };
        state.sessions.begin_walk(end.index);
        state.store.begin_walk(end.index);
        let writer = SnapshotWriter::create(disk.handle(), CLUSTER, &head).unwrap();
        Walk { writer, next, has_sessions: false }
    }

    /// Writes the next part; true when that was the last one.
    fn advance(&mut self, state: &mut State, rng: &mut SmallRng) -> bool {
        let (places, mut body) = (rng.random_range(1..1500), Vec::new());
        if !self.has_sessions {
            let slice = state.sessions.walk(places, usize::MAX, &mut body);
            self.has_sessions = slice.is_last;
            self.writer.sessions(slice.sessions, &body).unwrap();
            return false;
        }
        spill(&mut state.store);
        let slice = state.store.walk(places, rng.random_range(100..2000), &mut body);
        self.writer.items(slice.items, &body).unwrap();
        while let Some((items, strays)) = state.store.take_strays() {
            self.writer.items(items, &strays).unwrap();
        }
        while let Some(items) = ColdItems::take(&mut state.store) {
            self.writer.cold_items(items).unwrap();
        }
        slice.is_last
    }
}

/// Replays the log from its start, and begins a snapshot now and then, from which it is replayed,
/// too.
fn replay(log: &[Batch], expected: &[(Seen, Vec<u8>)], seed: u64) {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let disk = MemoryDisk::new();
    let mut state = State::new(HashSecret(rng.random()), BOUNDS);
    let tiering = |is_cold: bool| is_cold.then(|| MemoryVolume::default().spilling_everything());
    tier::enable(&mut state.store, tiering(seed % 2 == 1));
    let mut walk: Option<Walk> = None;
    let mut snapshots = 0;
    for (number, batch) in log.iter().enumerate() {
        execute(&mut state, batch, |seen, reply| {
            let (expected, expected_reply) = &expected[place(seen.index)];
            assert_eq!(&seen, expected, "log {seed}");
            assert_eq!(reply, expected_reply, "log {seed}, reply of {}", seen.index);
        });
        match &mut walk {
            None if state.store.table.is_settled() && rng.random_bool(0.2) => {
                walk = Some(Walk::begin(&mut state, batch, number + 1, &disk));
            }
            None => {}
            Some(going) => {
                let is_through = going.advance(&mut state, rng);
                if is_through {
                    let Walk { writer, next, .. } = walk.take().expect("it continues");
                    drop((state.sessions.end_walk(), state.store.end_walk()));
                    let info = writer.finish().unwrap();
                    let secret = HashSecret(rng.random());
                    let disk: Arc<_> = disk.handle();
                    let options = LoadOptions {
                        tiering: tiering(snapshots % 4 == 1),
                        reads_chunks: snapshots % 4 == 2,
                        ..LoadOptions::default()
                    };
                    let loaded = snapshot::load_with(
                        &*disk,
                        &info,
                        Some(CLUSTER),
                        2,
                        secret,
                        BOUNDS,
                        options,
                    );
                    replay_from(loaded.unwrap().1, &log[next..], expected, rng);
                    snapshots += 1;
                }
            }
        }
        work(&mut state, rng);
    }
    assert!(snapshots > 0, "log {seed} has no snapshot");
}

/// Replays the log after a snapshot, which lacks the replies of earlier entries.
fn replay_from(mut state: State, log: &[Batch], expected: &[(Seen, Vec<u8>)], rng: &mut SmallRng) {
    if let Some(first) = log.first() {
        let before = &expected[place(first.header().first_index) - 1].0;
        assert_eq!((state.hash(), &keys_of(&state)), (before.hash, &before.keys), "as it was");
    }
    for batch in log {
        execute(&mut state, batch, |seen, _| {
            assert_eq!(seen, expected[place(seen.index)].0, "behind a snapshot");
        });
        work(&mut state, rng);
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_same_entries_make_the_same_state() {
        for seed in 0..SEEDS {
            let (log, expected) = draw::log(seed);
            replay(&log, &expected, seed);
        }
    }

    /// GET, SET and DELETE have a short form for database 0, wherever its keys are.
    #[test]
    fn short_forms_follow_a_swap_of_databases() {
        let mut state = State::new(7, BOUNDS);
        let (set, delete) = (Op::Set { key: b"k", value: b"2" }, Op::Delete { key: b"k" });
        let mut swap = Vec::new();
        Call::encode(0, [&b"SWAPDB"[..], b"0", b"1"].into_iter(), &mut swap);
        let swap = Op::Call(Call::written(&swap));
        let mut crc = 0;
        let mut run = |first: u64, ops: &[Op<'_>]| {
            let mut builder = BatchBuilder::new(LogIndex(first));
            ops.iter().for_each(|op| {
                builder.push(&Command::new(*op));
            });
            let batch = builder.seal(Term(1), LogTimeMs(first), crc).unwrap();
            crc = batch.header().crc;
            let mut outcomes = Vec::new();
            execute(&mut state, &batch, |seen, _| outcomes.push(seen.outcome.applied));
            (outcomes, state.get(b"k").map(|(version, _)| version))
        };
        let raise = Op::Raise { version: 2, secret: &[7; 16], nonce: None };
        assert_eq!(run(1, &[raise, set, swap]).1, None, "it is in database 1");
        let (outcomes, found) = run(4, &[delete, set, delete, set]);
        assert_eq!(outcomes[0], Applied::Deleted(0));
        assert_eq!(outcomes[2], Applied::Deleted(1));
        assert_eq!(found, Some(LogIndex(7)));
        assert_eq!(run(8, &[swap]).1, Some(LogIndex(2)), "it is back");
    }
}
