//! Everything that is applied: logs of drawn scripts and commands, under each cluster version.
//!
//! Two replicas apply each log. They differ in their hash secret, in the size of their slices, in
//! the scripts that they have cached and in the garbage in their interpreter's memory. Neither may
//! crash, and they must agree on every reply, every step count and their whole contents. Lua runs
//! under AddressSanitizer and UBSan. `KVORUM_FUZZ_SHOW=1` prints the commands and the replies.
#![no_main]

mod choices;
mod commands;
mod scripts;

use std::ops::ControlFlow;
use std::sync::LazyLock;

use kvorum_commands::run_read;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_fuzz::{bounded, reply};
use kvorum_protocol::batch::{BATCH_HEADER_BYTES, MemoryLimit, WhenFull};
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::cluster_version::{COMMANDS, HARDENED, NEWEST};
use kvorum_protocol::command::{Call, Reason, Removal, Removed, Transaction, TransactionBuilder};
use kvorum_protocol::limits::{DATABASES, FUNCTIONS, LEASES, LIBRARY, SETTINGS, USERS};
use kvorum_protocol::resp::{Args, Shape, Version, encode};
use kvorum_protocol::{BatchBuilder, Command, LogIndex, LogTimeMs, Op, Response, Term};
use libfuzzer_sys::fuzz_target;

use choices::Choices;
use commands::{Commands, Value, Words};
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

static SHOWS: LazyLock<bool> = LazyLock::new(|| std::env::var_os("KVORUM_FUZZ_SHOW").is_some());
static DOCS: LazyLock<Value> = LazyLock::new(|| ask(&["COMMAND", "DOCS"]));
static TABLE: LazyLock<Commands> = LazyLock::new(|| Commands::new(&DOCS));
static NAMES: LazyLock<Value> = LazyLock::new(|| ask(&["EVAL_RO", LIST_FUNCTIONS, "0"]));

fuzz_target!(|input: &[u8]| bounded(MEMORY_BYTES_MAX, || {
    let choices = &mut Choices::new(input);
    let mut cluster = Cluster::new(COMMANDS + *choices.pick(&[0, 1, NEWEST - COMMANDS]));
    START.iter().for_each(|line| cluster.call(0, &words(&Vec::from_iter(line.split(' ')))));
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
                let dump = read(&cluster.replicas[0], 0, &words(&["FUNCTION", "DUMP"]));
                let payload = dump.splitn(2, |byte| *byte == b'\n').nth(1).expect("a string");
                let mut command = words(&["FUNCTION", "RESTORE", "", choices.word("FLUSH APPEND")]);
                command[2] = payload[..payload.len() - 2].to_vec();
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
            _ => cluster.call(database, &draw(choices, version)),
        }
    }
    cluster.compare_contents();
}));

fn words(words: &[&str]) -> Words {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// Returns what a new cluster replies to a read.
fn ask(command: &[&str]) -> Value {
    let reply = read(&Cluster::new(NEWEST).replicas[0], 0, &words(command));
    Value::parse(&mut str::from_utf8(&reply).expect("the reply is text"))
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

fn encoded(database: u8, command: &Words) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(database, command.iter().map(Vec::as_slice), &mut bytes);
    bytes
}

fn read(state: &State, database: u8, command: &Words) -> Vec<u8> {
    let (bytes, mut reply) = (encoded(database, command), Vec::new());
    run_read(&state.view(database), Call::written(&bytes), &mut Args::new(), &mut reply);
    check_reply(&reply);
    reply
}

/// Checks that both versions of RESP can print a reply.
fn check_reply(reply: &[u8]) {
    if *SHOWS {
        eprintln!("-> {}", reply[..reply.len().min(300)].escape_ascii());
    }
    for version in [Version::Resp2, Version::Resp3] {
        let mut out = Vec::new();
        encode(&mut out, version, Shape::Written, &Response::Reply { version: LogIndex(1), reply });
        reply::check(&out, 1);
    }
}

fn show(command: &Words) {
    if *SHOWS {
        let words: Vec<_> = command.iter().map(|word| String::from_utf8_lossy(word)).collect();
        eprintln!("{}", words.join(" | "));
    }
}

struct Cluster {
    replicas: [State; 2],
    version: u16,
    next: LogIndex,
    time: LogTimeMs,
    memory_limit: MemoryLimit,
}

impl Cluster {
    fn new(version: u16) -> Cluster {
        let mut replicas = [1, 2].map(|secret: u64| State::new(secret, SessionBounds::default()));
        replicas[1].slice.set_keys_max(1);
        let (time, memory_limit) = (LogTimeMs(1_700_000_000_000), MemoryLimit::default());
        let mut cluster = Cluster { replicas, version, next: LogIndex(1), time, memory_limit };
        cluster.raise(version);
        cluster
    }

    fn raise(&mut self, version: u16) {
        self.version = version;
        self.apply(Op::Raise { version, secret: &[7; 16] });
        if version >= HARDENED {
            // The default would let one script take a minute under the sanitizers.
            self.call(0, &words(&["CONFIG", "REPLICATE", "script-steps-max", "2000000"]));
        }
    }

    fn call(&mut self, database: u8, command: &Words) {
        show(command);
        let bytes = encoded(database, command);
        let call = Call::written(&bytes);
        if is_read(call) {
            return drop(read(&self.replicas[0], database, command));
        }
        if [&b"EVAL"[..], b"FCALL"].contains(&&command[0][..]) && self.next.0.is_multiple_of(4) {
            // Only this replica then has the compiled script in its cache.
            let mut command = command.clone();
            command[0].extend_from_slice(b"_RO");
            read(&self.replicas[0], database, &command);
        }
        self.apply(Op::Call(call));
    }

    fn transact(&mut self, database: u8, commands: &[Words]) {
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        for command in commands {
            show(command);
            builder.call(database, command.iter().map(Vec::as_slice));
        }
        builder.encode(&mut bytes);
        self.apply(Op::Transaction(Transaction::decode(&bytes).expect("it was just encoded")));
    }

    /// Removes expired leases and keys, as a leader does.
    fn expire(&mut self) {
        let (store, mut bytes) = (&self.replicas[0].store, Vec::new());
        let items: Vec<_> = store.due_leases(self.time).chain(store.due_items(self.time)).collect();
        let removed = items.iter().map(|item| Removed {
            database: item.database(),
            version: item.version(),
            key: item.key(),
        });
        Removal::encode(Reason::Ended, removed, &mut bytes);
        self.apply(Op::Remove(Removal::decode(&bytes).expect("it was just encoded")));
    }

    /// Records that the leader has paused, which extends leases.
    fn pause(&mut self, ms: u64) {
        let (record, mut bytes) = (Removed::pause(LogTimeMs(self.time.0 - ms)), Vec::new());
        Removal::encode(Reason::Ended, [record].into_iter(), &mut bytes);
        self.apply(Op::Remove(Removal::decode(&bytes).expect("it was just encoded")));
    }

    fn apply(&mut self, op: Op<'_>) {
        let (mut builder, time) = (BatchBuilder::new(self.next), self.time);
        builder.push(&Command::new(op));
        builder.set_memory_limit(self.memory_limit);
        let batch = builder.seal(Term(1), time, 0).expect("it has an entry");
        let [one, other] = self.replicas.each_mut().map(|state| {
            let (steps, mut outcome) = (state.script_steps(), None);
            state.reply.clear();
            let _ = for_each_entry(
                batch.bytes(),
                BATCH_HEADER_BYTES,
                self.next,
                state,
                |state| &state.store,
                |state, entry| {
                    while outcome.is_none() || state.slice.is_midway() {
                        outcome = Some(apply(state, time, entry));
                    }
                    ControlFlow::Continue(())
                },
            );
            (outcome, state.script_steps() - steps, state.hash())
        });
        let replies = self.replicas.each_ref().map(|state| &state.reply);
        if !replies[0].is_empty() {
            check_reply(replies[0]);
        }
        assert!(replies[0] == replies[1], "the other reply: {}", replies[1].escape_ascii());
        assert_eq!(one, other, "the outcome, the steps and the hash");
        self.next = self.next.next();
    }

    /// The state hash only samples long values.
    fn compare_contents(&self) {
        let [one, other] = self.replicas.each_ref().map(|state| {
            assert_eq!(state.hash(), state.hash_from_scratch());
            let mut keys = Vec::new();
            for place in (0..DATABASES).chain([LIBRARY, FUNCTIONS, LEASES, USERS, SETTINGS]) {
                state.store.each(place, |item| {
                    let mut value = Vec::new();
                    match item.large() {
                        Some(large) => _ = large.pieces().next(usize::MAX, &mut value),
                        None => value.extend_from_slice(item.value()),
                    }
                    keys.push((place, item.key().to_vec(), crc32fast::hash(&value)));
                });
            }
            keys.sort_unstable();
            keys
        });
        assert_eq!(one, other);
    }
}
