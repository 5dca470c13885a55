//! Applies log entries to two replicas, which must agree.

use std::ops::ControlFlow;
use std::sync::LazyLock;

use kvorum_commands::run_read;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::apply::{apply, for_each_entry};
use kvorum_core::state::store::tier;
use kvorum_protocol::batch::{BATCH_HEADER_BYTES, MemoryLimit};
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::cluster_version::HARDENED;
use kvorum_protocol::command::{Call, Reason, Removal, Removed, Transaction, TransactionBuilder};
use kvorum_protocol::limits::{
    CONSUL, DATABASES, ETCD, FUNCTIONS, LEASES, LIBRARY, SETTINGS, USERS,
};
use kvorum_protocol::resp::{Args, Shape, Version, encode};
use kvorum_protocol::{BatchBuilder, Command, LogIndex, LogTimeMs, Op, Response, Term};

use crate::memory_volume::{MemoryVolume, spill};
use crate::reply;

/// A command and its arguments.
pub type Words = Vec<Vec<u8>>;

static SHOWS: LazyLock<bool> = LazyLock::new(|| std::env::var_os("KVORUM_FUZZ_SHOW").is_some());

pub fn words(words: &[&str]) -> Words {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

fn encoded(database: u8, command: &Words) -> Vec<u8> {
    let mut bytes = Vec::new();
    Call::encode(database, command.iter().map(Vec::as_slice), &mut bytes);
    bytes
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

/// Two replicas that differ in their hash secret and in the size of their slices.
pub struct Cluster {
    replicas: [State; 2],
    pub version: u16,
    next: LogIndex,
    pub time: LogTimeMs,
    pub memory_limit: MemoryLimit,
}

impl Cluster {
    pub fn new(version: u16) -> Cluster {
        let mut replicas = [1, 2].map(|secret: u64| State::new(secret, SessionBounds::default()));
        replicas[1].slice.set_keys_max(1);
        let (time, memory_limit) = (LogTimeMs(1_700_000_000_000), MemoryLimit::default());
        let mut cluster = Cluster { replicas, version, next: LogIndex(1), time, memory_limit };
        cluster.raise(version);
        cluster
    }

    /// Makes all values of the first replica cold after each entry.
    pub fn spill_everything(&mut self) {
        tier::enable(
            &mut self.replicas[0].store,
            Some(MemoryVolume::default().spilling_everything()),
        );
    }

    pub fn raise(&mut self, version: u16) {
        self.version = version;
        self.apply(Op::Raise { version, secret: &[7; 16], nonce: None });
        if version >= HARDENED {
            // The default would let one script take a minute under the sanitizers.
            self.call(0, &words(&["CONFIG", "REPLICATE", "script-steps-max", "2000000"]));
        }
    }

    /// Returns the first replica.
    pub fn state(&self) -> &State {
        &self.replicas[0]
    }

    /// Runs a read on the first replica.
    pub fn read(&self, database: u8, command: &Words) -> Vec<u8> {
        let (bytes, mut reply) = (encoded(database, command), Vec::new());
        let keys = self.replicas[0].view(database);
        run_read(&keys, Call::written(&bytes), &mut Args::new(), &mut reply);
        check_reply(&reply);
        reply
    }

    /// Runs a read in database 0, and returns its reply if that is a string.
    pub fn read_string(&self, command: &Words) -> Option<Vec<u8>> {
        let reply = self.read(0, command);
        let string = reply.strip_prefix(b"$")?.splitn(2, |byte| *byte == b'\n').nth(1)?;
        Some(string.strip_suffix(b"\r\n")?.to_vec())
    }

    pub fn call(&mut self, database: u8, command: &Words) {
        show(command);
        let bytes = encoded(database, command);
        let call = Call::written(&bytes);
        if is_read(call) {
            return drop(self.read(database, command));
        }
        if [&b"EVAL"[..], b"FCALL"].contains(&&command[0][..]) && self.next.0.is_multiple_of(4) {
            // Only this replica then has the compiled script in its cache.
            let mut command = command.clone();
            command[0].extend_from_slice(b"_RO");
            self.read(database, &command);
        }
        self.apply(Op::Call(call));
    }

    /// Executes a read or a write, and returns its reply.
    pub fn ask(&mut self, database: u8, command: &Words) -> Vec<u8> {
        if is_read(Call::written(&encoded(database, command))) {
            return self.read(database, command);
        }
        self.call(database, command);
        self.replicas[0].reply.clone()
    }

    pub fn transact(&mut self, database: u8, commands: &[Words]) {
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        for command in commands {
            show(command);
            builder.call(database, command.iter().map(Vec::as_slice));
        }
        builder.encode(&mut bytes);
        self.apply(Op::Transaction(Transaction::decode(&bytes).expect("it was just encoded")));
    }

    /// Applies an entry of the etcd keyspace. The second replica then rebuilds its indexes.
    pub fn etcd(&mut self, name: &[u8], message: &[u8]) {
        show(&vec![name.to_vec(), message.escape_ascii().collect()]);
        self.apply(Op::Call(Call::encode_etcd(name, message, &mut Vec::new())));
        assert!(self.replicas[1].index_etcd(), "a snapshot of this state can be loaded");
        let [one, other] = self.replicas.each_ref().map(State::etcd);
        assert_eq!((one.revision(), one.stats()), (other.revision(), other.stats()));
    }

    /// Removes expired leases and keys, as a leader does.
    pub fn expire(&mut self) {
        let (store, mut bytes) = (&self.replicas[0].store, Vec::new());
        let items: Vec<_> = store
            .expiry()
            .due_leases(self.time)
            .chain(store.expiry().due_items(self.time))
            .collect();
        let removed = items.iter().map(|item| Removed {
            database: item.database(),
            version: item.version(),
            key: item.key(),
        });
        Removal::encode(Reason::Ended, removed, &mut bytes);
        self.apply(Op::Remove(Removal::decode(&bytes).expect("it was just encoded")));
    }

    /// Records that the leader has paused, which extends leases.
    pub fn pause(&mut self, ms: u64) {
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
            spill(&mut state.store);
            (outcome, state.script_steps() - steps, state.hash())
        });
        let replies = self.replicas.each_ref().map(|state| &state.reply);
        if !replies[0].is_empty() && !matches!(op, Op::Call(call) if call.is_etcd()) {
            check_reply(replies[0]);
        }
        assert!(replies[0] == replies[1], "the other reply: {}", replies[1].escape_ascii());
        assert_eq!(one, other, "the outcome, the steps and the hash");
        self.next = self.next.next();
    }

    /// The state hash only samples long values.
    pub fn compare_contents(&self) {
        let [one, other] = self.replicas.each_ref().map(|state| {
            assert_eq!(state.hash(), state.hash_from_scratch());
            let mut keys = Vec::new();
            for place in
                (0..DATABASES).chain([LIBRARY, FUNCTIONS, LEASES, USERS, SETTINGS, ETCD, CONSUL])
            {
                state.store.database(place).each(|item| {
                    let mut value = Vec::new();
                    match item.large() {
                        Some(large) => {
                            // A piece also ends at a page, which only a tiered replica has.
                            let mut pieces = large.pieces();
                            while pieces.next(usize::MAX, &mut value) {}
                        }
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
