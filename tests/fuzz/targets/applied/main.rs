//! Everything that is applied: logs of drawn scripts, commands and etcd requests, under each
//! cluster version.
//!
//! Two replicas apply each log. They differ in their hash secret, in the size of their slices, in
//! the scripts that they have cached and in the garbage in their interpreter's memory. In every
//! fourth log, one has cold values. Neither may crash, and they must agree on every reply, every
//! step count and their whole contents. Lua runs under AddressSanitizer and UBSan.
//! `KVORUM_FUZZ_SHOW=1` prints the commands and the replies.
#![no_main]

mod choices;
mod commands;
mod etcd;
mod scripts;
mod templates;

use std::sync::LazyLock;

use kvorum_fuzz::cluster::{Cluster, Words, words};
use kvorum_fuzz::{bounded, with_crc64};
use kvorum_protocol::batch::{MemoryLimit, WhenFull};
use kvorum_protocol::cluster_version::{COMMANDS, HARDENED, NEWEST, STREAMS};
use libfuzzer_sys::fuzz_target;

use choices::Choices;
use commands::{Commands, Value};
use scripts::{Drawer, LIST_FUNCTIONS};

/// Each log begins with these commands, so that drawn ones find keys, leases and a user.
const START: [&str; 5] = [
    "LEASE GRANT 5000",
    "LOCK k3 100000000 a",
    "LEASE GRANT 100000000",
    "MSET k0 10 k1 abc",
    "ACL SETUSER user on nopass ~k[01] &a* +@all -del",
];

/// How many drawn entries follow.
const ENTRIES: usize = 32;

/// What both replicas together may allocate.
const MEMORY_BYTES_MAX: usize = 1 << 30;

static DOCS: LazyLock<Value> = LazyLock::new(|| ask(&["COMMAND", "DOCS"]));
static TABLE: LazyLock<Commands> = LazyLock::new(|| Commands::new(&DOCS));
static NAMES: LazyLock<Value> = LazyLock::new(|| ask(&["EVAL_RO", LIST_FUNCTIONS, "0"]));

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let choices = &mut Choices::new(input);
    let mut cluster = Cluster::new(COMMANDS + *choices.pick(&[0, 1, NEWEST - COMMANDS]));
    // Spilling visits all buckets, which is slow with coverage instrumentation.
    if input.len().is_multiple_of(4) {
        cluster.spill_everything();
    }
    START.iter().for_each(|line| cluster.call(0, &words(&Vec::from_iter(line.split(' ')))));
    if cluster.version >= STREAMS {
        templates::START.lines().for_each(|line| cluster.call(0, &templates::fill(line, choices)));
    }
    if choices.one_in(4) {
        let when_full = [WhenFull::Refuse, WhenFull::EvictVolatile, WhenFull::EvictAny];
        let bytes = *choices.pick(&[0, 500, 2000, 20_000]);
        cluster.memory_limit = MemoryLimit::new(bytes, *choices.pick(&when_full));
    }
    for _ in 0..ENTRIES {
        cluster.time.0 += choices.pick(&[0, 0, 1, 1000, 10_000_000]);
        let (database, version) = (*choices.pick(&[0, 0, 0, 1]), cluster.version);
        match choices.below(64) {
            0 if version < NEWEST => cluster.raise(version + 1),
            1..3 => cluster.expire(),
            3 if version >= HARDENED => cluster.pause(*choices.pick(&[1, 5000, 10_000_000])),
            4 => {
                let payload = cluster.read_string(&words(&["FUNCTION", "DUMP"]));
                let mut command = words(&["FUNCTION", "RESTORE", "", choices.word("FLUSH APPEND")]);
                command[2] = payload.expect("a string");
                cluster.call(0, &command);
            }
            5..8 => {
                let command = [words(&["ACL", "RUN", "user"]), draw(choices, version)].concat();
                cluster.call(database, &command);
            }
            8..16 => {
                let calls: Vec<_> = (0..3).map(|_| draw(choices, version)).collect();
                cluster.transact(database, &calls);
            }
            16..20 if version >= STREAMS => restore(&mut cluster, choices),
            20..23 => etcd::apply_some(&mut cluster, choices),
            _ => cluster.call(database, &draw(choices, version)),
        }
    }
    cluster.compare_contents();
}));

/// Returns what a new cluster replies to a read.
fn ask(command: &[&str]) -> Value {
    let reply = Cluster::new(NEWEST).read(0, &words(command));
    Value::parse(&mut str::from_utf8(&reply).expect("the reply is text"))
}

/// Restores the value of a key, often with a damaged byte but always with a valid checksum.
fn restore(cluster: &mut Cluster, choices: &mut Choices<'_>) {
    let Some(mut payload) = cluster.read_string(&templates::fill("DUMP <key>", choices)) else {
        return;
    };
    payload.truncate(payload.len() - 8);
    if choices.one_in(2) {
        let at = choices.below(payload.len());
        payload[at] = choices.byte();
    }
    let mut command = templates::fill("RESTORE <key> <ms> payload REPLACE [ABSTTL]", choices);
    command[3] = with_crc64(&payload);
    cluster.call(0, &command);
}

fn draw(choices: &mut Choices<'_>, version: u16) -> Words {
    let kind = choices.below(40);
    let (key, value) = (commands::key(choices), commands::string(choices));
    let mut command = match kind {
        0..4 => words(&["EVAL", &script(choices, version), "1"]),
        4 => {
            let mut source = script(choices, version).into_bytes();
            let at = choices.below(source.len());
            source[at] = choices.byte();
            vec![b"EVAL".to_vec(), source, b"1".to_vec()]
        }
        5 => {
            let loading = *choices.pick(&["", "redis.setresp(3)", "local r = ('x'):rep(99)"]);
            let body = script(choices, version);
            let function = format!("redis.register_function('f', function(KEYS, ...) {body} end)");
            let library = format!("#!lua name=lib\n{loading} {function}");
            return words(&["FUNCTION", "LOAD", "REPLACE", &library]);
        }
        6 => words(&["FCALL", "f", "1"]),
        7..10 => words(&["SET"]),
        _ => return TABLE.draw(choices),
    };
    command.extend([key, value]);
    command
}

fn script(choices: &mut Choices<'_>, version: u16) -> String {
    // Version 2 does not count the elements that an insertion at -2^31 moves, which takes minutes.
    let is_bounded = |name: &&str| version > COMMANDS || *name != "table.insert";
    let functions: Vec<_> = NAMES.list().iter().map(Value::text).filter(is_bounded).collect();
    let mut drawer =
        Drawer { choices, functions: &functions, commands: &TABLE, out: String::new() };
    drawer.script();
    drawer.out
}
