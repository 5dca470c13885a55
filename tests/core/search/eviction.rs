//! Eviction while the indexes have a backlog, on one node in virtual time.

use std::ops::Range;
use std::time::Duration;

use kvorum_commands::Record;
use kvorum_core::delays::Delay;
use kvorum_core::search::{Caller, Progress, Search};
use kvorum_core::state::settings::record;
use kvorum_core::state::store::search::Indexing;
use kvorum_core::{
    Evict, NextSegment, Node, NodeConfig, Now, Options, Output, ReplyTo, WriteOutcome,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::Version;
use kvorum_protocol::{Command, Lsn, Op};

use super::{reply_of, search, words};
use crate::support::driver::{Driver, lone_config, start};

const LIMIT: usize = 8 << 20;
const CREATE: &str = "FT.CREATE i SCHEMA t TEXT NOSTEM";

const TURN: Duration = Duration::from_millis(50);

/// During one sync, an index can grow by more than the margin of the limit.
const SYNC_TURNS: usize = 7;

/// A write may wait for two evictions.
const WAIT_TURNS_MAX: usize = 1 + 2 * SYNC_TURNS;

struct Cache {
    node: Node,
    now: Now,
    out: Output,
    durable: Lsn,
    turns: usize,
    /// A search that takes a step in each turn, and its start.
    search: Option<(Search, Now)>,
    /// The reply of the last search.
    found: String,
    peak_bytes: usize,
}

impl Driver for Cache {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_durable(&mut self, lsn: Lsn) {
        self.durable = lsn;
    }

    fn on_polled(&mut self) {
        let reply = &self.out.values.bytes;
        assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }
}

impl Cache {
    /// Starts a node that evicts from one database.
    fn new(database: u8) -> Cache {
        Cache::with(NodeConfig {
            memory_max: Some(LIMIT as u64),
            database_limits: format!("{database}=lru").parse().unwrap(),
            ..lone_config()
        })
    }

    fn with(config: NodeConfig) -> Cache {
        let now = Now { wall_ms: 1_700_000_000_000, ..Now::default() };
        let mut cache = Cache {
            node: start(config, &[]),
            now,
            out: Output::default(),
            durable: Lsn(0),
            turns: 0,
            search: None,
            found: String::new(),
            peak_bytes: 0,
        };
        cache.settle();
        cache
    }

    fn turn(&mut self) {
        self.now.monotonic = self.now.monotonic.after(TURN);
        self.node.tick(&self.now);
        self.continue_search();
        self.peak_bytes = self.peak_bytes.max(self.bytes());
        self.turns += 1;
        assert!(self.turns < 10_000, "the background work ends");
        if self.turns.is_multiple_of(SYNC_TURNS) {
            self.run_until_idle();
        }
    }

    fn start_search(&mut self) {
        self.search = Some((search("FT.SEARCH i * LIMIT 0 0"), self.now));
    }

    fn continue_search(&mut self) {
        let Some((search, start)) = &mut self.search else { return };
        let elapsed_ms = self.now.monotonic.since(start.monotonic).as_millis().try_into().unwrap();
        let caller = Caller { connection: 1, user: None, elapsed_ms };
        if self.node.clients().search(search, caller) == Progress::Ready {
            (self.found, self.search) = (reply_of(search, Version::Resp2), None);
        }
    }

    fn bytes(&self) -> usize {
        self.node.store().bytes()
    }

    fn is_busy(&self) -> bool {
        let indexing = Indexing::of(self.node.store());
        indexing.is_building()
            || indexing.has_backlog()
            || self.bytes() > LIMIT
            || self.search.is_some()
    }

    fn settle(&mut self) {
        (0..4 * SYNC_TURNS).for_each(|_| self.turn());
        while self.is_busy() {
            self.turn();
        }
        assert_eq!(self.bytes(), self.node.store().bytes_from_scratch());
    }

    fn try_append(&mut self, database: u8, line: &str) -> WriteOutcome {
        let mut bytes = Vec::new();
        Call::encode(database, words(line).into_iter().map(str::as_bytes), &mut bytes);
        let command = Command::new(Op::Call(Call::written(&bytes)));
        self.node.write(&self.now, ReplyTo::new(0, 0), &command, &Options::default())
    }

    /// Appends a write to the log, and returns the turns that it has waited.
    fn append(&mut self, database: u8, line: &str) -> usize {
        let first_turn = self.turns;
        loop {
            match self.try_append(database, line) {
                WriteOutcome::Waiting(_) => return self.turns - first_turn,
                WriteOutcome::Later(_) => self.turn(),
                outcome => panic!("{line:.40}: {outcome:?}"),
            }
        }
    }

    fn write(&mut self, database: u8, line: &str) {
        self.append(database, line);
        self.run_until_idle();
    }

    /// Adds strings until the store has this size.
    fn fill(&mut self, database: u8, bytes: usize) {
        while self.bytes() < bytes {
            let key = self.node.applied();
            self.write(database, &format!("SET s{key} {}", "x".repeat(10_000)));
        }
    }

    /// Stores documents in one entry. Each takes about 25 kB in an index.
    fn store_documents(&mut self, Range { start, end }: Range<usize>) {
        let text = "local t = {} for w = 1, 200 do t[w] = key .. 'w' .. w end";
        let store = "redis.call('HSET', key, 't', table.concat(t, ' '))";
        self.write(0, &format!("EVAL `for key = {start}, {end} - 1 do {text} {store} end` 0"));
    }

    fn keys(&self, database: u8) -> usize {
        self.node.store().database(database).count_with_expired().0
    }

    /// Writes in each turn until the indexes are complete, and checks the waits and the memory.
    fn write_until_indexed(&mut self, database: u8) {
        let first_turn = self.turns;
        while self.is_busy() {
            let turns = self.append(database, "SET small value");
            assert!(turns <= WAIT_TURNS_MAX, "a write has waited for {turns} turns");
            self.turn();
        }
        assert!(self.peak_bytes < LIMIT / 8 * 9, "{} bytes", self.peak_bytes);
        assert!(self.turns - first_turn > WAIT_TURNS_MAX, "the backlog outlasts a wait");
        self.settle();
        assert!(self.bytes() > LIMIT / 16 * 15, "eviction has left only {} bytes", self.bytes());
    }
}

#[test]
fn a_write_to_a_full_cache_does_not_wait_for_a_whole_backlog() {
    for database in [1, 0] {
        let mut cache = Cache::new(database);
        cache.write(0, CREATE);
        cache.settle();
        cache.fill(database, LIMIT / 16 * 15);
        // LRU counts whole seconds.
        cache.settle();
        cache.store_documents(0..220);
        cache.start_search();
        cache.write_until_indexed(database);
        let documents = if database == 0 { 150..=220 } else { 220..=220 };
        assert!(
            documents.contains(&cache.found["*1 :".len()..].parse().unwrap()),
            "{}",
            cache.found
        );
    }
}

#[test]
fn a_stored_document_is_indexed_within_the_physical_memory_whatever_the_limit() {
    for (physical_mib, limit_mib, reply) in
        [(1024, None, "*1 :1"), (256, None, "-OOM the document 'k'"), (1024, Some(128), "*1 :1")]
    {
        let physical_bytes = physical_mib << 20;
        let memory_max = limit_mib.map(|mib| mib << 20);
        let mut cache = Cache::with(NodeConfig { physical_bytes, memory_max, ..lone_config() });
        // The estimate for this is 160 MiB.
        let fields = String::from_iter((0..40).map(|number| format!("g AS g{number} TAG ")));
        cache.write(0, &format!("HSET k g {}", "x".repeat(1 << 20)));
        cache.write(0, &format!("FT.CREATE i SCHEMA {fields}"));
        cache.start_search();
        while cache.search.is_some() {
            cache.turn();
        }
        assert!(cache.found.starts_with(reply), "{physical_mib} {limit_mib:?}: {}", cache.found);
    }
}

#[test]
fn a_cache_accepts_writes_during_a_backlog_that_cannot_fit() {
    let mut cache = Cache::new(0);
    cache.write(0, CREATE);
    cache.settle();
    cache.store_documents(0..900);
    cache.write_until_indexed(0);
    let status = Indexing::of(cache.node.store()).statuses().next().unwrap();
    assert_eq!(status.documents + 1, cache.keys(0) as u64);
}

#[test]
fn a_build_does_not_outpace_eviction() {
    let mut cache = Cache::new(1);
    cache.store_documents(0..220);
    cache.fill(1, LIMIT / 16 * 15);
    cache.write(0, CREATE);
    cache.write_until_indexed(1);
    assert_eq!(cache.keys(0), 220);
    for delay in [Delay::Applying, Delay::Eviction] {
        assert!(cache.node.replicated().delays().count(delay) > 0, "{delay:?}");
    }
}

/// A small database among many keys is sampled in key order, which must first be built.
#[test]
fn a_backlog_waits_while_eviction_sorts_the_keys_of_a_sparse_cache() {
    let mut cache = Cache::new(1);
    cache.write(2, "EVAL `for key = 1, 33000 do redis.call('SET', key, '') end` 0");
    cache.write(0, CREATE);
    cache.settle();
    cache.fill(1, LIMIT / 64 * 63);
    assert!(cache.node.store().eviction().is_sparse(1 << 1));
    cache.store_documents(0..80);
    cache.settle();
    assert!(cache.peak_bytes < LIMIT / 8 * 9, "{} bytes", cache.peak_bytes);
}

#[test]
fn no_key_is_evicted_for_the_index_memory_of_deleted_or_shortened_documents() {
    for change in ["'DEL', key", "'HDEL', key, 't'", "'HSET', key, 't', 1", "'SET', key, 1"] {
        let mut cache = Cache::new(1);
        cache.write(0, CREATE);
        cache.store_documents(0..220);
        cache.settle();
        cache.fill(1, LIMIT / 16 * 15);
        let keys = cache.keys(1);
        cache.write(0, &format!("EVAL `for key = 0, 219 do redis.call({change}) end` 0"));
        for key in 0..40 {
            let turns = cache.append(1, &format!("SET {key} {}", "x".repeat(100_000)));
            assert!(turns <= WAIT_TURNS_MAX, "a write has waited for {turns} turns");
            cache.run_until_idle();
        }
        cache.settle();
        assert_eq!(cache.keys(1), keys + 40, "{change}");
    }
}

#[test]
fn a_cache_keeps_its_limit_while_writes_outpace_its_index() {
    let mut cache = Cache::new(0);
    cache.write(0, CREATE);
    cache.settle();
    cache.start_search();
    for round in 0..30 {
        cache.store_documents(400 * round..400 * (round + 1));
        cache.turn();
        assert!(cache.peak_bytes < LIMIT / 4 * 5, "{} bytes", cache.peak_bytes);
    }
    cache.settle();
    cache.start_search();
    cache.settle();
    assert_eq!(cache.found, format!("*1 :{}", cache.keys(0)));
}

#[test]
fn a_full_log_leaves_no_write_or_search_waiting_for_eviction() {
    let mut cache = Cache::new(1);
    cache.write(0, CREATE);
    cache.fill(1, LIMIT / 16 * 15);
    cache.store_documents(0..60);
    // This holds a short write, but no eviction.
    cache.node.storage().set_log_capacity(cache.durable, 8192 + 100, NextSegment::Lacking);
    cache.start_search();
    while cache.search.is_some() {
        cache.turn();
    }
    assert_eq!(cache.found, "*1 :60");
    let outcome = cache.try_append(1, "SET small value");
    assert!(matches!(outcome, WriteOutcome::Refused(_)), "{outcome:?}");
    cache.node.storage().set_log_capacity(cache.durable, 1 << 30, NextSegment::Ready);
    cache.settle();
    assert_eq!(cache.append(1, "SET small value"), 0);
}

#[test]
fn writes_get_the_index_memory_of_deleted_or_shortened_documents() {
    let changes = [("'DEL', key", 0), ("'HSET', key, 't', 1", 260), ("'SET', key, 1", 260)];
    for (evict, (change, kept)) in
        [Evict::None, Evict::Lru].into_iter().flat_map(|evict| changes.map(|it| (evict, it)))
    {
        let memory_max = Some(LIMIT as u64);
        let mut cache = Cache::with(NodeConfig { memory_max, evict, ..lone_config() });
        cache.write(0, CREATE);
        cache.store_documents(0..260);
        cache.settle();
        assert!(cache.bytes() > LIMIT / 4 * 3 && cache.keys(0) == 260, "{}", cache.bytes());
        cache.write(0, &format!("EVAL `for key = 0, 259 do redis.call({change}) end` 0"));
        assert_eq!(cache.keys(0), kept);
        for key in 0..6 {
            cache.append(0, &format!("SETRANGE new{key} 900000 x"));
        }
        cache.settle();
        assert_eq!(cache.keys(0), kept + 6, "{evict:?} {change}");
        assert_eq!(Indexing::of(cache.node.store()).shortened_bytes(), 0);
    }
}

#[test]
fn no_plain_write_waits_for_shortened_documents_far_from_the_limit() {
    let mut cache = Cache::with(NodeConfig { memory_max: Some(LIMIT as u64), ..lone_config() });
    cache.write(0, CREATE);
    cache.store_documents(0..60);
    cache.settle();
    cache.write(0, "EVAL `for key = 0, 59 do redis.call('HSET', key, 't', 1) end` 0");
    assert!(Indexing::of(cache.node.store()).shortened_bytes() > LIMIT as u64 / 16);
    assert_eq!(cache.append(0, &format!("SET new {}", "x".repeat(900_000))), 0);
}

#[test]
fn an_estimate_of_shortened_documents_lets_no_burst_exceed_a_distant_limit() {
    let mut cache = Cache::with(NodeConfig { memory_max: Some(LIMIT as u64), ..lone_config() });
    cache.write(0, CREATE);
    cache.store_documents(0..100);
    let add = "redis.call('HSET', key, 'raw', string.rep('x', 9000))";
    cache.write(0, &format!("EVAL `for key = 0, 99 do {add} end` 0"));
    cache.settle();
    cache.write(0, "EVAL `for key = 0, 99 do redis.call('HDEL', key, 'raw') end` 0");
    let shortened = usize::try_from(Indexing::of(cache.node.store()).shortened_bytes()).unwrap();
    assert!((LIMIT / 8..LIMIT - cache.bytes()).contains(&shortened), "{shortened}");
    for key in 0..LIMIT / 260_000 {
        cache.append(0, &format!("SETRANGE new{key} 260000 x"));
    }
    cache.run_until_idle();
    assert!((LIMIT..LIMIT / 16 * 17).contains(&cache.bytes()), "{}", cache.bytes());
}

#[test]
fn a_burst_that_exceeds_the_free_memory_gets_that_of_shortened_documents() {
    for (evict, documents) in [(Evict::None, 120), (Evict::Lru, 120), (Evict::None, 40)] {
        let memory_max = Some(LIMIT as u64);
        let mut cache = Cache::with(NodeConfig { memory_max, evict, ..lone_config() });
        cache.write(0, CREATE);
        cache.store_documents(0..documents);
        cache.settle();
        assert!(cache.bytes() < LIMIT / 2, "{}", cache.bytes());
        let shorten = "redis.call('HSET', key, 't', 1)";
        cache.write(0, &format!("EVAL `for key = 0, {} do {shorten} end` 0", documents - 1));
        for key in 0..30 {
            cache.append(0, &format!("SETRANGE new{key} 250000 x"));
        }
        cache.append(0, "SET last 1");
        cache.settle();
        assert_eq!(cache.keys(0), documents + 31, "{evict:?}");
    }
}

#[test]
fn a_write_that_exceeds_the_limit_of_a_cache_evicts_nothing() {
    let memory_max = Some(LIMIT as u64);
    let mut cache = Cache::with(NodeConfig { memory_max, evict: Evict::Lru, ..lone_config() });
    cache.write(0, "SET small 1");
    let outcome = cache.try_append(0, &format!("SET large {}", "x".repeat(LIMIT)));
    assert!(matches!(outcome, WriteOutcome::Refused(_)), "{outcome:?}");
    cache.settle();
    assert_eq!(cache.keys(0), 1);
}

#[test]
fn the_loss_of_a_field_that_is_not_indexed_does_not_raise_the_limit() {
    let mut cache = Cache::with(NodeConfig { memory_max: Some(LIMIT as u64), ..lone_config() });
    cache.write(0, CREATE);
    cache.store_documents(0..220);
    let add = "redis.call('HSET', key, 'raw', string.rep('x', 3000))";
    cache.write(0, &format!("EVAL `for key = 0, 219 do {add} end` 0"));
    cache.settle();
    cache.write(0, "EVAL `for key = 0, 219 do redis.call('HDEL', key, 'raw') end` 0");
    assert!(Indexing::of(cache.node.store()).shortened_bytes() > LIMIT as u64 / 4);
    for key in 0..30 {
        cache.append(0, &format!("SETRANGE new{key} 200000 x"));
    }
    cache.run_until_idle();
    assert!((LIMIT..LIMIT / 16 * 17).contains(&cache.bytes()), "{}", cache.bytes());
}

#[test]
fn the_memory_of_deleted_documents_follows_their_sizes() {
    let mut cache = Cache::new(1);
    cache.write(0, CREATE);
    cache.store_documents(0..1);
    let small = "redis.call('HSET', 'h' .. n, 't', 'word') redis.call('SET', 's' .. n, 1)";
    cache.write(0, &format!("EVAL `for n = 1, 50 do {small} end` 0"));
    cache.settle();
    let indexing = |cache: &Cache| {
        let indexing = Indexing::of(cache.node.store());
        (indexing.deleted_bytes(), indexing.bytes())
    };
    cache.write(0, "EVAL `for n = 1, 50 do redis.call('DEL', 's' .. n) end` 0");
    assert_eq!(indexing(&cache).0, 0, "a string is no document");
    cache.write(0, "DEL 0");
    let (deleted, all) = indexing(&cache);
    assert!((all / 4..all).contains(&deleted), "{deleted} of {all}");
    cache.settle();
    assert_eq!(indexing(&cache).0, 0);
}

#[test]
fn the_recorded_size_of_paused_indexes_follows_only_deletions() {
    let mut cache = Cache::with(NodeConfig { memory_max: Some(LIMIT as u64), ..lone_config() });
    let recorded = |cache: &mut Cache| -> usize {
        (0..200).for_each(|_| cache.turn());
        let item = record(cache.node.store(), Record::IndexBytes).unwrap();
        str::from_utf8(item.value()).unwrap().parse().unwrap()
    };
    let is_paused =
        |cache: &Cache| Indexing::of(cache.node.store()).statuses().any(|it| it.is_paused);
    cache.write(0, CREATE);
    cache.write(0, "FT.CREATE j SCHEMA u TEXT NOSTEM");
    cache.store_documents(0..200);
    let before = recorded(&mut cache);
    assert!(before > LIMIT / 2, "{before}");

    let text = "local t = {} for w = 1, 200 do t[w] = key .. 'w' .. w end";
    let store = "redis.call('HSET', 'u' .. key, 'u', table.concat(t, ' '))";
    let fill = format!("redis.call('SETRANGE', 'large', {}, 'x')", 2 * LIMIT);
    cache.write(0, &format!("EVAL `{fill} for key = 1, 200 do {text} {store} end` 0"));
    assert_eq!((recorded(&mut cache), is_paused(&cache)), (before, true));

    cache.write(0, "FT.DROPINDEX i");
    let after = recorded(&mut cache);
    assert!(after < before / 2 && is_paused(&cache), "{after} of {before}");
    assert_eq!(recorded(&mut cache), after, "a deletion counts once");
}
