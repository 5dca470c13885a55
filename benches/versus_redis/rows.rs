//! The workloads and their targets.

use crate::servers::Durability;
use crate::support::generators::{KEY_SPACE, Load};

/// One line of the table.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// For choosing it on the command line.
    pub name: &'static str,
    /// What is compared.
    pub title: &'static str,
    /// How it is measured.
    pub work: Work,
    /// What Redis does about the disk. kvorum syncs before every reply in all rows.
    pub redis: Durability,
    /// Whether server and generator have a core each. Never for work with a disk, whose own work
    /// would have to share one of them.
    pub is_pinned: bool,
    /// At least so many times the throughput of Redis; or, for [`Work::GetBesideSet`], at most so
    /// many times kvorum's own latency without the writes.
    pub target: f64,
}

/// Ways of measuring.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// `kvorum bench`: binary with kvorum, RESP with Redis.
    Throughput(Load),
    /// `redis-benchmark` with both, sending the same command again and again.
    RedisBenchmark(Commands),
    /// The same by the generator of this program, which is lighter.
    Commands(Commands),
    /// The latency of GETs at a fixed rate, alone and while 50 other connections store values.
    GetBesideSet,
}

/// What is sent again and again.
#[derive(Clone, Copy, Debug)]
pub struct Commands {
    /// The commands that count as one request; [`KEY`] stands for any key.
    pub request: &'static [&'static [&'static str]],
    /// How many lines their replies have.
    pub reply_lines: usize,
    /// How many requests are in flight on each connection.
    pub pipeline: usize,
    /// How many keys there are.
    pub key_space: u64,
}

/// Replaced by as many digits.
pub const KEY: &str = "__rand_int__";

/// Replaced by the key before it.
pub const SAME_KEY: &str = "__same_key__";

/// As long as the values of all other rows.
const VALUE: &str = "0123456789012345678901234567890123456789012345678901234567890123456789\
    012345678901234567890123456789";

const fn commands(request: &'static [&'static [&'static str]], pipeline: usize) -> Commands {
    Commands { request, reply_lines: 1, pipeline, key_space: KEY_SPACE as u64 }
}

const fn redis_get(pipeline: usize) -> Work {
    Work::RedisBenchmark(commands(&[&["GET", "key:__rand_int__"]], pipeline))
}

const fn durable(request: &'static [&'static [&'static str]], pipeline: usize) -> Work {
    Work::Commands(commands(request, pipeline))
}

/// Of keys that are new: Redis writes nothing to its disk for one that exists.
const fn set_nx(pipeline: usize) -> Work {
    Work::Commands(Commands { key_space: 2_000_000_000, ..commands(&[SET_NX], pipeline) })
}

const fn multi(pipeline: usize) -> Work {
    const SET: &[&str] = &["SET", "key:__rand_int__", VALUE];
    let request = commands(&[&["MULTI"], SET, SET, SET, SET, SET, &["EXEC"]], pipeline);
    Work::Commands(Commands { reply_lines: 12, ..request })
}

const fn limiter(pipeline: usize) -> Work {
    Work::Commands(Commands { reply_lines: 5, ..commands(&[LIMITER], pipeline) })
}

const SETEX: &[&str] = &["SETEX", KEY, "100", VALUE];
const INCR: &[&str] = &["INCR", KEY];
const SET_NX: &[&str] = &["SET", KEY, VALUE, "NX"];

/// As locks are released: by whoever holds them. It is taken before, so that every call writes.
const LOCK: &[&str] = &[
    "EVAL",
    "redis.call('SET', KEYS[1], ARGV[1]) \
     if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "1",
    KEY,
    "token",
];

/// A lock as redis-py takes and releases it. The generator loads the script, and sends its name.
const REDIS_PY_LOCK: Commands = Commands {
    reply_lines: 2,
    ..commands(
        &[
            &["SET", KEY, "token", "NX", "PX", "10000"],
            &["EVALSHA", RELEASE, "1", SAME_KEY, "token"],
        ],
        16,
    )
};
const RELEASE: &str = "local holder = redis.call('get', KEYS[1]) \
    if not holder or holder ~= ARGV[1] then return 0 end redis.call('del', KEYS[1]) return 1";

/// A rate limiter of five commands.
const LIMITER: &[&str] = &[
    "EVAL",
    "if redis.call('EXISTS', KEYS[1]) == 0 then redis.call('SET', KEYS[1], 0, 'PX', ARGV[2]) end \
     local count = redis.call('INCR', KEYS[1]) \
     if count > tonumber(ARGV[1]) then redis.call('DECR', KEYS[1]) end \
     return {count, redis.call('PTTL', KEYS[1]), redis.call('GET', KEYS[1])}",
    "1",
    KEY,
    "1000000",
    "100000",
];

/// GETs at a rate that leaves the server idle most of the time.
pub const FOREGROUND: Load = Load { rate: Some(5_000), ..Load::closed("get", 10, 8) };

/// As many durable SETs as 50 connections bring about.
pub const BACKGROUND: Load = Load { seconds: Some(3600.0), ..Load::closed("set", 50, 1) };

const fn load(kind: &'static str, connections: u32, pipeline: u32) -> Work {
    Work::Throughput(Load::closed(kind, connections, pipeline))
}

const fn get(name: &'static str, title: &'static str, work: Work, target: f64) -> Row {
    Row { name, title, work, redis: Durability::None, is_pinned: true, target }
}

const fn set(name: &'static str, title: &'static str, work: Work, target: f64) -> Row {
    Row { name, title, work, redis: Durability::Always, is_pinned: false, target }
}

/// The table of `docs/benchmarks.md`, in its order: keys of 16 B over 1 M, values of 100 B,
/// 50 connections unless said.
pub const ROWS: [Row; 30] = [
    get("get-p1", "GET, pipeline 1", load("get", 50, 1), 1.15),
    get("get-p16", "GET, pipeline 16", load("get", 50, 16), 2.7),
    get("get-p64", "GET, pipeline 64", load("get", 50, 64), 5.0),
    get("resp-get-p16", "GET by redis-benchmark, 16", redis_get(16), 1.3),
    get("resp-get-p64", "GET by redis-benchmark, 64", redis_get(64), 1.5),
    set("set-p1", "durable SET, pipeline 1", load("set", 50, 1), 1.3),
    set("set-p16", "durable SET, pipeline 16", load("set", 50, 16), 2.8),
    set("set-p64", "durable SET, pipeline 64", load("set", 50, 64), 5.0),
    set("set-one", "durable SET, one connection", load("set", 1, 1), 1.3),
    get("get-c1000", "GET, 1000 connections", load("get", 1000, 1), 1.3),
    get("get-c5000", "GET, 5000 connections", load("get", 5000, 1), 1.3),
    get("get-c10000", "GET, 10000 connections", load("get", 10000, 1), 1.3),
    set("set-c1000", "SET, 1000 connections", load("set", 1000, 1), 1.3),
    set("set-c5000", "SET, 5000 connections", load("set", 5000, 1), 1.3),
    set("set-c10000", "SET, 10000 connections", load("set", 10000, 1), 1.3),
    set("setex-p1", "durable SETEX, pipeline 1", durable(&[SETEX], 1), 1.3),
    set("setex-p16", "durable SETEX, pipeline 16", durable(&[SETEX], 16), 2.5),
    set("incr-p1", "durable INCR, pipeline 1", durable(&[INCR], 1), 1.3),
    set("incr-p16", "durable INCR, pipeline 16", durable(&[INCR], 16), 2.5),
    set("set-nx-p1", "durable SET NX, pipeline 1", set_nx(1), 1.3),
    set("set-nx-p16", "durable SET NX, pipeline 16", set_nx(16), 2.5),
    set("multi", "durable MULTI of 5 SETs", multi(1), 2.0),
    set("multi-p16", "the same, pipeline 16", multi(16), 2.0),
    set("release-p16", "the lock of redis-py, 16", Work::Commands(REDIS_PY_LOCK), 2.0),
    set("lock-p16", "a lock in a script, 16", durable(&[LOCK], 16), 2.0),
    set("limiter-p16", "a rate limiter in a script, 16", limiter(16), 2.0),
    // Redis writes no message to its disk: half of its rate is not to be lost.
    set("publish-p16", "PUBLISH, pipeline 16", durable(&[&["PUBLISH", "channel", VALUE]], 16), 0.5),
    Row {
        redis: Durability::None,
        ..set("set-p16-volatile", "the same, 16, Redis volatile", load("set", 50, 16), 1.0)
    },
    Row {
        redis: Durability::None,
        ..set("set-p64-volatile", "the same, 64, Redis volatile", load("set", 50, 64), 1.0)
    },
    set("get-beside-set", "GET p99 beside durable SETs", Work::GetBesideSet, 1.5),
];
