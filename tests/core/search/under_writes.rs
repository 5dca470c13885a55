//! Compares searches with the [`model`] while entries are applied between their steps.
//!
//! Each search shares a transaction with `GET clock`, which identifies the state of its reply. A
//! second node, without indexes or cold values, then applies the log up to there, and is scanned.

use std::collections::VecDeque;

use kvorum_collections::Kind;
use kvorum_core::SessionBounds;
use kvorum_core::search::Search;
use kvorum_core::state::store::search::{ExceededLimit, Indexing, maintain_indexes};
use kvorum_core::state::store::tier::{self, Tiering};
use kvorum_core::state::store::{ColdItems, HashSecret};
use kvorum_protocol::command::{Reason, Removal, Removed, Transaction, TransactionBuilder};
use kvorum_protocol::{ClusterId, LogIndex, Op, Read};
use kvorum_storage::snapshot::{self, LoadOptions, SnapshotWriter};
use kvorum_values::Sizes;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::model::{self, FIELDS, Request, flat, pick, value};
use super::{FULL, Node, seeds, words};
use crate::support::memory_disk::MemoryDisk;
use crate::support::memory_volume::{MemoryVolume, spill};
use crate::support::snapshot_workload::head_of;

/// Enough for most searches to take several steps.
const KEYS: usize = 700;
const SEARCHES: usize = 60;

type Entry = Box<dyn Fn(&mut Node)>;

/// Spills every value. With tiny blocks, compaction would take most of the time.
pub(super) fn cold_tier() -> Tiering {
    let sizes = Sizes { block_bytes: 4 << 10, segment_bytes_min: 1 << 20 };
    Tiering { spills_everything: true, ..MemoryVolume::default().tiering(16 << 20, sizes) }
}

struct World {
    rng: SmallRng,
    kind: Kind,
    is_cold: bool,
    node: Node,
    twin: Node,
    /// The entries that the twin has not applied, with their times.
    log: VecDeque<(u64, Entry)>,
}

impl World {
    fn apply(&mut self, entry: Entry) {
        entry(&mut self.node);
        self.log.push_back((self.node.replica.time_ms, entry));
    }

    fn write(&mut self, line: String) {
        self.apply(Box::new(move |node| _ = node.write(&line)));
    }

    fn set_clock(&mut self) {
        self.write(format!("SET clock {}", self.node.replica.state.store.applied().next().0));
    }

    fn scan_at(&mut self, index: LogIndex) -> Vec<model::Document> {
        while self.twin.replica.state.store.applied() != index {
            let entry;
            (self.twin.replica.time_ms, entry) = self.log.pop_front().expect("it is not stale");
            entry(&mut self.twin);
        }
        model::scan(&self.twin.replica.state, self.kind)
    }

    fn key(&mut self) -> String {
        let prefix = if self.rng.random_bool(0.9) { "d" } else { "other" };
        format!("{prefix}:{}", self.rng.random_range(0..KEYS))
    }

    fn put(&mut self) {
        let (key, rng) = (self.key(), &mut self.rng);
        let is_json = (self.kind == Kind::Json) == rng.random_bool(0.95);
        let fields = FIELDS.map(|it| rng.random_bool(0.9).then(|| (it.0, value(it.0, rng))));
        // An index recognizes unchanged fields only in larger documents.
        let padding = rng.random_bool(0.5).then(|| ("padding", "x".repeat(512).into()));
        let fields = fields.into_iter().flatten().chain(padding);
        let line = match is_json {
            true => format!("JSON.SET {key} $ `{}`", Value::from_iter(fields)),
            false => fields.fold(format!("HSET {key}"), |line, it| {
                format!("{line} {} `{}`", it.0, flat(&it.1))
            }),
        };
        self.write(format!("DEL {key}"));
        self.write(line);
    }

    /// Creates the index unless it exists, and adds documents.
    fn fill(&mut self) {
        let (kind, root) = if self.kind == Kind::Json { ("JSON", "$.") } else { ("HASH", "") };
        let fields = FIELDS.map(|(name, kind)| format!("{root}{name} AS {name} {kind}")).join(" ");
        self.write(format!("FT.CREATE i ON {kind} PREFIX 1 d: SCHEMA {fields} {root}padding TAG"));
        (0..KEYS).for_each(|_| self.put());
    }

    fn change_key(&mut self) {
        let (key, other, rng) = (self.key(), self.key(), &mut self.rng);
        let (field, ms) = (pick(&FIELDS, rng).0, rng.random_range(1..40));
        let (set, delete) = match self.kind {
            Kind::Json => (format!("JSON.SET {key} $.{field} `{}`", value(field, rng)), "JSON.DEL"),
            _ => (format!("HSET {key} {field} `{}`", flat(&value(field, rng))), "HDEL"),
        };
        let line = match rng.random_range(0..28) {
            0..4 => set,
            4 => format!("{delete} {key} {field}"),
            5 => format!("HINCRBY {key} n 1"),
            6 => format!("JSON.NUMINCRBY {key} $.n 1"),
            7 => format!("PEXPIRE {key} {ms}"),
            8 => format!("HPEXPIRE {key} {ms} FIELDS 1 {field}"),
            9 => format!("RENAME {key} {other}"),
            10 => format!("COPY {key} {other} REPLACE"),
            11 => format!("MOVE {key} 1"),
            12 => format!("SET {key} string"),
            13 => format!("HSET {key} large {}", "x".repeat(5000)),
            14 => format!("EVAL `redis.call('DEL', KEYS[1]) error()` 1 {key}"),
            15 => return self.remove(Reason::Evicted, &key),
            16 if ms < 10 => return self.remove(Reason::Ended, &key),
            17 => format!("PERSIST {key}"),
            _ => return self.put(),
        };
        self.write(line);
    }

    /// Evicts a key, or removes all expired ones.
    fn remove(&mut self, reason: Reason, key: &str) {
        let (state, mut bytes) = (&self.node.replica.state, Vec::new());
        let items = match reason {
            Reason::Evicted => {
                Vec::from_iter(state.store.item(state.metadata.db_index(0), key.as_bytes()))
            }
            Reason::Ended => state.store.expiry().due_items(state.store.time()).collect(),
        };
        let removed = items.iter().map(|it| Removed {
            database: it.database(),
            version: it.version(),
            key: it.key(),
        });
        Removal::encode(reason, removed, &mut bytes);
        self.apply(Box::new(move |node| {
            node.replica.apply(Op::Remove(Removal::decode(&bytes).unwrap()))
        }));
    }

    /// Pauses the index with an oversized document, changes keys, and lets the index resume.
    fn exceed_limit(&mut self) {
        self.maintain(Some(FULL));
        let tag = "x".repeat(1 << 20);
        self.write(match self.kind {
            Kind::Json => format!(r#"JSON.SET d:large $ {{"g":"{tag}"}}"#),
            _ => format!("HSET d:large g {tag}"),
        });
        assert!(self.node.ask("FT.SEARCH i *").starts_with("-OOM"));
        for _ in 0..200 {
            self.change_key();
            self.maintain(Some(FULL));
        }
        self.write("DEL d:large".into());
        self.maintain(None);
    }

    fn maintain(&mut self, exceeded_limit: Option<ExceededLimit>) {
        let state = &mut self.node.replica.state;
        maintain_indexes(&mut state.store, state.metadata.db_index(0), exceeded_limit);
    }

    /// Makes the node build its index again, in one of eight ways.
    fn upset(&mut self, number: usize) {
        let line = match number % 8 {
            0 => "SWAPDB 0 1".into(),
            1 => "FLUSHDB".into(),
            2 => return self.restart(),
            3 => format!("FT.ALTER i SCHEMA ADD $.f{number} TAG"),
            4 => "FLUSHALL".into(),
            5 => "FT.DROPINDEX i DD".into(),
            6 => "SWAPDB 1 0".into(),
            _ => return self.node.replica.state.store.rekey(HashSecret(self.rng.random())),
        };
        self.write(line);
        self.fill();
    }

    /// Replaces the state with its snapshot, and turns the cold values on or off.
    fn restart(&mut self) {
        let (state, disk) = (&mut self.node.replica.state, MemoryDisk::new());
        while !state.store.table.is_settled() {
            state.store.do_maintenance();
        }
        let index = state.store.applied();
        let head = head_of(state);
        let mut writer = SnapshotWriter::create(disk.handle(), ClusterId(1), &head).unwrap();
        state.store.begin_walk(index);
        loop {
            let mut body = Vec::new();
            spill(&mut state.store);
            let slice = state.store.walk(1 << 16, 1 << 16, &mut body);
            writer.items(slice.items, &body).unwrap();
            while let Some((items, strays)) = state.store.take_strays() {
                writer.items(items, &strays).unwrap();
            }
            while let Some(items) = ColdItems::take(&mut state.store) {
                writer.cold_items(items).unwrap();
            }
            if slice.is_last {
                break;
            }
        }
        self.is_cold = !self.is_cold;
        let tiering = self.is_cold.then(cold_tier);
        let (info, options) =
            (writer.finish().unwrap(), LoadOptions { tiering, ..LoadOptions::default() });
        let (secret, bounds) = (HashSecret(self.rng.random()), SessionBounds::default());
        *state = snapshot::load_with(&*disk.handle(), &info, None, 1, secret, bounds, options)
            .unwrap()
            .1;
    }

    fn check(&mut self, seed: u64, number: usize) {
        let requests = Vec::from_iter(
            (0..pick(&[1, 1, 2], &mut self.rng)).map(|_| Request::draw(&mut self.rng)),
        );
        let answer =
            |all: Vec<_>| Vec::from_iter(requests.iter().map(|it| it.answer(&all))).join(" ");
        let lines = Vec::from_iter(requests.iter().map(Request::line));
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        for line in ["GET clock"].into_iter().chain(lines.iter().map(String::as_str)) {
            builder.call(0, words(line).into_iter().map(str::as_bytes));
        }
        builder.encode(&mut bytes);
        let mut search = Search::new(&Read::Transaction(Transaction::decode(&bytes).unwrap()));

        // Random keys are seldom among the best matches.
        let first = answer(self.scan_at(self.node.replica.state.store.applied()));
        let best = Vec::from_iter(first.split(' ').filter(|it| it.starts_with("d:")).take(20));
        let (deleting_step, upsetting_step) =
            (self.rng.random_range(0..6), self.rng.random_range(0..2));
        let reply = (0..10_000).find_map(|step| {
            if step == deleting_step {
                self.write(format!("DEL none {}", best.join(" ")));
            }
            if step == upsetting_step && number % 7 == 6 {
                self.upset(number);
            }
            if step == upsetting_step && number % 10 == 3 {
                self.exceed_limit();
            }
            self.node.replica.time_ms += 1;
            (0..pick(&[0, 1, 3, 12], &mut self.rng)).for_each(|_| self.change_key());
            self.set_clock();
            if self.rng.random_bool(0.3) {
                self.maintain(None);
            }
            self.node.step(&mut search)
        });
        let reply = reply.unwrap_or_else(|| panic!("seed {seed}: {lines:?} does not end"));
        let [_, clock, found] = Vec::from_iter(reply.splitn(3, ' '))[..] else { panic!("{reply}") };
        let expected = answer(self.scan_at(LogIndex(clock.parse().unwrap())));
        assert_eq!(found, expected, "seed {seed}, search {number}: {lines:?}");
        let store = &self.node.replica.state.store;
        assert_eq!(store.bytes(), store.bytes_from_scratch(), "seed {seed}");
    }
}

fn run(kind: Kind) {
    for seed in seeds(1) {
        let (rng, is_cold) = (SmallRng::seed_from_u64(seed), seed % 2 == 1);
        let (mut node, twin, log) = (Node::new(), Node::new(), VecDeque::new());
        let tiering = is_cold.then(cold_tier);
        tier::enable(&mut node.replica.state.store, tiering);
        let mut world = World { rng, kind, is_cold, node, twin, log };
        world.fill();
        (0..SEARCHES).for_each(|number| world.check(seed, number));

        (0..KEYS).for_each(|key| world.write(format!("DEL d:{key}")));
        assert_eq!(world.node.ask("FT.SEARCH i *"), "*1 :0");
        let bytes = Indexing::of(&world.node.replica.state.store).statuses().map(|it| it.bytes);
        assert_eq!(Vec::from_iter(bytes), [0], "seed {seed}");
    }
}

mod long {
    use super::*;

    #[test]
    fn searches_of_hashes_agree_with_a_scan() {
        run(Kind::Hash);
    }

    #[test]
    fn searches_of_json_documents_agree_with_a_scan() {
        run(Kind::Json);
    }
}
