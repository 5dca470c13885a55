//! The workload for the third kind of keys: expiring numbers that clients change with commands and
//! transactions. Replies are checked against the committed entries ([`super::invariants`]).

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use kvorum_collections::stream::StreamId;
use kvorum_core::state::store::Store;
use kvorum_protocol::command::{self, Expected, Transaction, TransactionBuilder};
use kvorum_protocol::{LogIndex, LogTimeMs, Op, Quorum, Read};

use super::clients::{self, Operation};
use super::frontend::Outcome;
use super::{World, locks};
use crate::world::chance::Chance;
use crate::world::requests::OpNumber;
use crate::world::time::Time;
use crate::world::{Checked, Place, ensure};

/// The TTLs. Many keys expire during a request.
const LIFETIMES_MS: [u64; 6] = [1, 20, 100, 300, 1000, 5000];

/// The key of a list that clients use as a job queue.
pub const QUEUE: &str = "queue";

/// The key of a stream that clients use as a job queue, with one consumer group.
pub const STREAM: &str = "stream";

/// The reply of a `BLPOP` that finds nothing.
pub const BLOCKS: &str = "*-1\r\n";

/// The error for a write whose reply the node has discarded.
const GONE: &str = "-REPLYGONE ";

/// A version that a key must have; 0: it is absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub key: String,
    pub version: u64,
}

/// One command, or a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    /// The name, key and further arguments of each command.
    pub calls: Vec<Vec<String>>,
    /// The conditions of a transaction.
    pub checks: Vec<Check>,
    /// The fencing token that the lock must have.
    pub token: Option<LogIndex>,
    pub database: u8,
    pub is_transaction: bool,
    pub only_reads: bool,
    /// Whether GET, SET or DEL uses its dedicated short encoding.
    pub is_short: bool,
}

impl Commands {
    /// Returns the key of the first command.
    pub fn key(&self) -> &str {
        &self.calls[0][1]
    }

    /// Returns the general encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let words = |call: &Vec<String>| call.clone().into_iter().map(String::into_bytes);
        if !self.is_transaction {
            let words: Vec<Vec<u8>> = words(&self.calls[0]).collect();
            command::Call::encode(self.database, words.iter().map(Vec::as_slice), &mut bytes);
            return bytes;
        }
        let mut builder = TransactionBuilder::default();
        for Check { key, version } in &self.checks {
            let expected = Expected::Version(LogIndex(*version));
            builder.check(&command::Check { database: 0, key: key.as_bytes(), expected });
        }
        if let Some(token) = self.token {
            let (key, expected) = (locks::LOCK.as_bytes(), Expected::CreatedBy(token));
            builder.check(&command::Check { database: self.database, key, expected });
        }
        for call in &self.calls {
            let words: Vec<Vec<u8>> = words(call).collect();
            builder.call(self.database, words.iter().map(Vec::as_slice));
        }
        builder.encode(&mut bytes);
        bytes
    }

    /// Returns the write. `bytes` is the result of [`encode`](Commands::encode).
    pub fn op<'a>(&'a self, bytes: &'a [u8]) -> Op<'a> {
        let words: Vec<&str> = self.calls[0].iter().map(String::as_str).collect();
        match words[..] {
            ["SET", key, value] if self.is_short => {
                Op::Set { key: key.as_bytes(), value: value.as_bytes() }
            }
            ["DEL", key] if self.is_short => Op::Delete { key: key.as_bytes() },
            _ if self.is_transaction => Op::Transaction(transaction(bytes)),
            _ => Op::Call(command::Call::written(bytes)),
        }
    }

    /// Returns the key and value of the log entry. The general encoding counts as a key.
    pub fn as_write(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let bytes = self.encode();
        match self.op(&bytes) {
            Op::Set { key, value } => (key.to_vec(), Some(value.to_vec())),
            Op::Delete { key } => (key.to_vec(), None),
            _ => (bytes, None),
        }
    }

    /// Returns the read. `bytes` is the result of [`encode`](Commands::encode).
    pub fn read<'a>(&'a self, bytes: &'a [u8]) -> Read<'a> {
        match self.is_transaction {
            true => Read::Transaction(transaction(bytes)),
            false if self.is_short => Read::Get(self.key().as_bytes()),
            false => Read::Call(command::Call::written(bytes)),
        }
    }
}

/// Encodes a command whose words are separated by spaces.
pub fn encode_line(database: u8, line: &str) -> Vec<u8> {
    let (words, mut bytes): (Vec<_>, _) = (line.split_whitespace().collect(), Vec::new());
    command::Call::encode(database, words.into_iter().map(str::as_bytes), &mut bytes);
    bytes
}

fn transaction(bytes: &[u8]) -> Transaction<'_> {
    Transaction::decode(bytes).expect("just written")
}

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.checks.iter().try_for_each(|check| write!(f, "IF {} ", check.key))?;
        let calls: Vec<String> = self.calls.iter().map(|call| call.join(" ")).collect();
        f.write_str(&calls.join("; "))
    }
}

/// The model of the stream at [`STREAM`]. No read or watch reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamModel {
    last_id: StreamId,
    has_group: bool,
    /// The entries that the group has not read.
    unread: VecDeque<(StreamId, String)>,
    pending: BTreeSet<StreamId>,
}

impl StreamModel {
    /// Runs a command of an entry with this log time, and returns the reply.
    pub fn run(&mut self, words: &[&str], time: LogTimeMs) -> String {
        let bulk = |text: &dyn fmt::Display| format!("${}\r\n{text}\r\n", text.to_string().len());
        let no_group = format!("-NOGROUP No such key '{STREAM}' or consumer group 'g'");
        match (words[0], self.has_group) {
            ("XADD", _) => {
                self.last_id = self.last_id.next().unwrap().max(StreamId { ms: time.0, seq: 0 });
                self.unread.push_back((self.last_id, words[4].to_owned()));
                bulk(&self.last_id)
            }
            ("XGROUP", false) => {
                self.has_group = true;
                "+OK\r\n".to_owned()
            }
            ("XGROUP", true) => "-BUSYGROUP Consumer Group name already exists\r\n".to_owned(),
            ("XREADGROUP", false) => no_group + " in XREADGROUP with GROUP option\r\n",
            (_, false) => no_group + "\r\n",
            ("XREADGROUP", true) => {
                let Some((id, job)) = self.unread.pop_front() else { return "*-1\r\n".to_owned() };
                self.pending.insert(id);
                let (key, id, name, job) = (bulk(&STREAM), bulk(&id), bulk(&"job"), bulk(&job));
                format!("%01\r\n{key}*1\r\n*2\r\n{id}*2\r\n{name}{job}")
            }
            (_, true) => {
                let mut ids = self.pending.iter();
                let claimed = ids.next().map_or("0\r\n".into(), |id| format!("1\r\n{}", bulk(id)));
                format!("*3\r\n{}*{claimed}*0\r\n", bulk(ids.next().unwrap_or(&StreamId::MIN)))
            }
        }
    }

    /// Returns a stream with only the first entries, on which the same commands change nothing.
    pub fn outline(&self) -> StreamModel {
        let unread = self.unread.front().cloned().into_iter().collect();
        StreamModel { unread, pending: self.pending.iter().take(2).copied().collect(), ..*self }
    }

    /// Returns whether the key exists.
    pub fn exists(&self) -> bool {
        self.has_group || self.last_id != StreamId::MIN
    }

    /// Returns whether a node holds this stream.
    pub fn is_in(&self, store: &Store) -> bool {
        let stored = store.item(0, STREAM.as_bytes()).and_then(|item| item.collection()?.stream());
        let Some(stream) = stored else { return !self.exists() };
        let groups = stream.groups();
        let pending = groups.flat_map(|it| stream.pending(it.key, StreamId::MIN..=StreamId::MAX));
        stream.metadata().last_id == self.last_id
            && stream.len() == self.unread.len() + self.pending.len()
            && pending.map(|pending| pending.id).eq(self.pending.iter().copied())
    }
}

/// The log times of leaders, which decide whether a read sees a key as expired.
#[derive(Default)]
pub struct LeaderTimes(Vec<(Time, LogTimeMs)>);

impl LeaderTimes {
    pub fn note(&mut self, now: Time, time: LogTimeMs) {
        self.0.push((now, time));
    }

    /// Returns the lowest log time that a leader has used since `start`.
    fn since(&self, start: Time) -> LogTimeMs {
        let recent = self.0.iter().rev().take_while(|(at, _)| *at >= start);
        recent.map(|(_, time)| *time).min().unwrap_or_default()
    }
}

impl World {
    /// Draws commands. Their conditions use the versions that any client has received.
    pub fn some_commands(&mut self, only_reads: bool) -> Commands {
        if !only_reads && !self.options.holds_version && self.chance.happens(0.08) {
            return self.some_queue_transaction();
        }
        let is_transaction = self.chance.happens(0.25);
        let count = if is_transaction { self.chance.between(1, 3) } else { 1 };
        let calls = (0..count).map(|_| match only_reads {
            true => self.some_read(),
            false => self.some_write(),
        });
        let calls: Vec<Vec<String>> = calls.collect();
        let mut checks = Vec::new();
        if is_transaction && self.chance.happens(0.8) {
            let key = self.some_key();
            let version = self.test.clients.versions.get(&key).copied().unwrap_or(0);
            let version = if self.chance.happens(0.2) { 0 } else { version };
            checks.push(Check { key, version });
        }
        let is_short = !is_transaction && self.chance.happens(0.5);
        let is_short = is_short && has_short_form(&calls);
        Commands { calls, checks, is_transaction, only_reads, is_short, ..Commands::default() }
    }

    fn some_queue_transaction(&mut self) -> Commands {
        let calls = (0..self.chance.between(2, 4)).map(|at| {
            let (key, value) = (self.some_key(), self.test.clients.new_value());
            let line = match self.chance.below(4) * usize::from(at > 0) {
                0 | 1 => format!("BLPOP {QUEUE} 0"),
                2 => format!("RPUSH {QUEUE} {value}"),
                _ => format!("SET {key} {value} NX"),
            };
            line.split(' ').map(str::to_owned).collect()
        });
        let calls = calls.collect();
        Commands { calls, is_transaction: true, ..Commands::default() }
    }

    fn some_key(&mut self) -> String {
        let keys = self.options.clients.expiring_keys as usize;
        format!("e{}", self.chance.below(keys))
    }

    fn some_read(&mut self) -> Vec<String> {
        let name = self.chance.one_of(&["GET", "GET", "VERSION", "PEXPIRETIME"]);
        vec![name.to_owned(), self.some_key()]
    }

    fn some_write(&mut self) -> Vec<String> {
        let key = self.some_key();
        let lifetime = lifetime(&mut self.chance);
        let version = self.test.clients.versions.get(&key).copied().unwrap_or(0).to_string();
        let value = self.test.clients.new_value().to_string();
        let (other, other_value) = (self.some_key(), self.test.clients.new_value().to_string());
        let words: &[&str] = match self.chance.below(17) {
            0 | 1 => &["SET", &value, "PX", &lifetime],
            2 => &["SET", &value, "PX", &lifetime, "NX"],
            3 => &["SET", &value, "XX", "GET", "KEEPTTL"],
            4 => &["SET", &value],
            5 => &["INCR"],
            6 if self.chance.happens(0.5) => return self.some_stream_write(&value),
            6 => return self.some_queue_write(&value),
            7 => &["PERSIST"],
            8 => &["PEXPIRE", &lifetime],
            9 => &["CAS", &version, &value],
            10 => &["GETDEL"],
            // A slice may end between their keys.
            11 | 14 | 15 => &["MSET", &value, &other, &other_value],
            12 => &["MSETNX", &value, &other, &other_value],
            13 => &["DEL", &other],
            _ => &["DEL"],
        };
        let mut words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        words.insert(1, key);
        words
    }

    /// Pushes to the job queue or pops from it. A long job makes the list a large collection.
    fn some_queue_write(&mut self, value: &str) -> Vec<String> {
        let long = format!("{value:0>70}");
        let words: &[&str] = match self.chance.below(4) {
            0 => &["RPUSH", QUEUE, value],
            1 => &["RPUSH", QUEUE, value, &long],
            _ => &["LPOP", QUEUE],
        };
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    fn some_stream_write(&mut self, value: &str) -> Vec<String> {
        let line = match self.chance.below(8) {
            0 | 1 => format!("XGROUP CREATE {STREAM} g 0 MKSTREAM"),
            2..5 => format!("XADD {STREAM} * job {value}"),
            5 | 6 => format!("XREADGROUP GROUP g c COUNT 1 STREAMS {STREAM} >"),
            _ => format!("XAUTOCLAIM {STREAM} g d 0 - COUNT 1 JUSTID"),
        };
        line.split(' ').map(str::to_owned).collect()
    }

    /// Returns the time by which keys have expired for a request that the leader confirms.
    pub fn read_time(&self, op: &clients::Op) -> LogTimeMs {
        // A new leader's time may lag, and log time stops while no entry can be written.
        let is_exact = op.elections == self.test.checks.elections()
            && self.options.faults.full_disk.is_none()
            && !self.options.has_sick_disks
            && self.options.faults.disk_error.is_none();
        if is_exact { self.test.leader_times.since(op.called_at) } else { LogTimeMs(0) }
    }

    /// Checks the reply to commands against the model.
    pub fn answers_commands(
        &self,
        place: Place,
        number: OpNumber,
        outcome: &Outcome,
        applied: LogIndex,
    ) -> Checked {
        let op = self.test.clients.op(number);
        let Operation::Commands(commands) = &op.operation else { return Ok(()) };
        let effects = self.test.checks.ledger().effects();
        let shown = || format!("n{} answers {commands} with {outcome:?}", place + 1);
        if commands.only_reads {
            let by_leader = matches!(op.quorum, None | Some(Quorum::Majority));
            let time = if by_leader { self.read_time(op) } else { LogTimeMs(0) };
            // R = 1 may see any earlier state, but no partial entry.
            let first = if op.is_strict() { op.committed } else { LogIndex(0) };
            let applied = if op.is_local { applied.max(first) } else { applied };
            let is_right = effects.keys().explain(commands, outcome, (first, applied), time);
            return ensure(is_right, "a read sees one state since it was called", || {
                format!("{}, {first}..{applied}, time {time:?}", shown())
            });
        }
        let version = match outcome {
            Outcome::Written(version)
            | Outcome::Deleted(version, _)
            | Outcome::Reply(version, _) => version,
            other => unreachable!("{other:?} is not a reply to a write"),
        };
        let since = self
            .test
            .clients
            .session_write(op)
            .map_or(op.committed, |session_write| session_write.committed);
        ensure(*version > since, "a write takes effect after it was called", shown)?;
        ensure(effects.is_answer(*version, outcome), "a write returns its outcome", || {
            format!("{}, which did {:?}", shown(), effects.answer_at(*version))
        })
    }
}

/// Whether the node has discarded the reply, as it does when a snapshot covers the entry.
pub fn is_gone(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Reply(_, reply) if reply.starts_with(GONE))
}

fn has_short_form(calls: &[Vec<String>]) -> bool {
    matches!((calls[0][0].as_str(), calls[0].len()), ("GET" | "DEL", 2) | ("SET", 3))
}

fn lifetime(chance: &mut Chance) -> String {
    chance.one_of(&LIFETIMES_MS).to_string()
}
