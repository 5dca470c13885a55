//! Compares the core with a model on random histories: several connections, arbitrary sync delays,
//! timeouts, a full log and crashes at any point.
//!
//! The model is the state after each log index, as a map. The test checks that:
//! - an acknowledged write is durable, and its result matches the entry at its index;
//! - a read sees the state at one index: exactly its connection's last write if it had to wait, and
//!   otherwise an index that includes all acknowledged writes and nothing that a crash could undo;
//! - every request gets at most one reply, and exactly one if there is no crash;
//! - a restart recovers everything that was durable, and nothing that was not on disk.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvorum_core::{
    Instant, NextSegment, Node, Now, Options, Output, RaftRole, ReadContext, ReadOutcome, Record,
    Refusal, ReplyTo, WriteOutcome,
};
use kvorum_protocol::{Command, KeyList, Limits, LogIndex, Lsn, Op, PairList, Read, Response};
use kvorum_storage::wal::LogState;
use proptest::prelude::*;

use crate::support::driver::{Driver, lone_config, start};

const CONNECTIONS: usize = 3;
const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"longer key", b""];

/// A value this long makes `poll` return its replies in several parts when it is read a few times.
const HUGE_BYTES: usize = 1500 << 10;

#[derive(Clone, Debug)]
enum Step {
    Set {
        connection: usize,
        key: usize,
        bytes: usize,
    },
    SetMany {
        connection: usize,
        keys: Vec<usize>,
    },
    Delete {
        connection: usize,
        keys: Vec<usize>,
    },
    Get {
        connection: usize,
        key: usize,
    },
    GetMany {
        connection: usize,
        keys: Vec<usize>,
    },
    Count {
        connection: usize,
        keys: Vec<usize>,
    },
    Length {
        connection: usize,
        key: usize,
    },
    Tick {
        ms: u64,
    },
    WallJump {
        ms: u64,
    },
    Poll,
    Seal,
    /// This many of the written records become durable.
    Durable {
        records: usize,
    },
    Capacity {
        bytes: u64,
        next: NextSegment,
    },
    /// This many of the records that were not known to be durable survive.
    Crash {
        kept: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let connection = 0..CONNECTIONS;
    let key = 0..KEYS.len();
    let keys = || prop::collection::vec(0..KEYS.len(), 1..5);
    let bytes = prop_oneof![40 => 0usize..30, 1 => Just(HUGE_BYTES)];
    let next_segment = prop_oneof![Just(NextSegment::Coming), Just(NextSegment::Lacking)];
    prop_oneof![
        16 => (connection.clone(), key.clone(), bytes)
            .prop_map(|(connection, key, bytes)| Step::Set { connection, key, bytes }),
        3 => (connection.clone(), keys())
            .prop_map(|(connection, keys)| Step::SetMany { connection, keys }),
        5 => (connection.clone(), keys())
            .prop_map(|(connection, keys)| Step::Delete { connection, keys }),
        16 => (connection.clone(), key.clone())
            .prop_map(|(connection, key)| Step::Get { connection, key }),
        3 => (connection.clone(), keys())
            .prop_map(|(connection, keys)| Step::GetMany { connection, keys }),
        1 => (connection.clone(), keys())
            .prop_map(|(connection, keys)| Step::Count { connection, keys }),
        1 => (connection, key).prop_map(|(connection, key)| Step::Length { connection, key }),
        6 => (0u64..400).prop_map(|ms| Step::Tick { ms }),
        1 => (0u64..10_000).prop_map(|ms| Step::WallJump { ms }),
        14 => Just(Step::Poll),
        10 => Just(Step::Seal),
        12 => (0usize..4).prop_map(|records| Step::Durable { records }),
        1 => (0u64..40_000, next_segment)
            .prop_map(|(bytes, next)| Step::Capacity { bytes, next }),
        1 => (0usize..4).prop_map(|kept| Step::Crash { kept }),
    ]
}

type State = BTreeMap<Vec<u8>, (LogIndex, Rc<[u8]>)>;

/// The state after each log index, and the number of keys that its entry deleted.
struct Model {
    states: Vec<State>,
    deleted: Vec<u32>,
}

impl Model {
    fn new() -> Model {
        Model { states: vec![State::new()], deleted: vec![0] }
    }

    fn last(&self) -> LogIndex {
        LogIndex(self.states.len() as u64 - 1)
    }

    fn at(&self, index: LogIndex) -> &State {
        &self.states[usize::try_from(index.0).unwrap()]
    }

    fn push(&mut self, index: LogIndex, op: &Op<'_>) {
        assert_eq!(index, self.last().next());
        let mut state = self.at(self.last()).clone();
        let mut deleted = 0;
        match op {
            Op::Noop | Op::Membership(_) | Op::OpenSession { .. } | Op::Raise { .. } => {}
            Op::Call(_) | Op::Transaction(_) | Op::Remove(_) => unreachable!("not generated"),
            Op::Set { key, value } => {
                state.insert(key.to_vec(), (index, Rc::from(*value)));
            }
            Op::SetMany(pairs) => {
                for (key, value) in pairs.iter() {
                    state.insert(key.to_vec(), (index, Rc::from(value)));
                }
            }
            Op::Delete { key } => deleted += u32::from(state.remove(*key).is_some()),
            Op::DeleteMany(keys) => {
                deleted = keys.iter().map(|key| u32::from(state.remove(key).is_some())).sum();
            }
        }
        self.states.push(state);
        self.deleted.push(deleted);
    }

    /// Drops the entries after `index`, which a crash has lost.
    fn truncate(&mut self, index: LogIndex) {
        let len = usize::try_from(index.0).unwrap() + 1;
        self.states.truncate(len);
        self.deleted.truncate(len);
    }

    fn check_write(&self, index: LogIndex, response: &Response<'_>) {
        match *response {
            Response::Written { version } => assert_eq!(version, index),
            Response::Deleted { version, count } => {
                assert_eq!(
                    (version, count),
                    (index, self.deleted[usize::try_from(index.0).unwrap()])
                );
            }
            ref other => panic!("a write is not answered with {other:?}"),
        }
    }

    fn check_read(&self, index: LogIndex, question: &Question, response: &Response<'_>) {
        let state = self.at(index);
        let found =
            |key: &usize| state.get(KEYS[*key]).map(|(version, value)| (*version, value.as_ref()));
        match (question, response) {
            (Question::Get(key), Response::Value { version, value }) => {
                assert_eq!(found(key), Some((*version, *value)), "at {index}");
            }
            (Question::Get(key), Response::NotFound) => assert_eq!(found(key), None, "at {index}"),
            (Question::GetMany(keys), Response::Values(values)) => {
                assert!(values.iter().eq(keys.iter().map(found)), "at {index}");
            }
            (Question::Count(keys), Response::Number(count)) => {
                assert_eq!(*count, keys.iter().filter_map(found).count() as u64, "at {index}");
            }
            (Question::Length(key), Response::Number(length)) => {
                assert_eq!(*length, found(key).map_or(0, |(_, v)| v.len() as u64), "at {index}");
            }
            other => panic!("question and answer do not fit: {other:?}"),
        }
    }
}

/// A read, with its keys as indexes into [`KEYS`].
#[derive(Clone, Debug)]
enum Question {
    Get(usize),
    GetMany(Vec<usize>),
    Count(Vec<usize>),
    Length(usize),
}

/// A request that awaits its reply.
#[derive(Debug)]
enum Waiting {
    Write(LogIndex),
    Read(LogIndex, Question),
}

struct World {
    node: Node,
    now: Now,
    out: Output,
    model: Model,
    /// The written records, durable or not.
    records: Vec<(Lsn, Record)>,
    /// Checks that recovery would accept the records.
    log: LogState,
    durable: Lsn,
    /// Commands that were admitted and are not sealed.
    open: BTreeMap<LogIndex, Vec<u8>>,
    waiting: BTreeMap<u32, Waiting>,
    next_tag: u32,
    /// The last write of each connection.
    last_write: [LogIndex; CONNECTIONS],
    /// The highest index of an answered write, over all crashes.
    acknowledged: LogIndex,
    /// A counter that makes each value unique.
    writes: u64,
}

impl World {
    fn new() -> World {
        World {
            node: start(lone_config(), &[]),
            now: Now { monotonic: Instant(0), wall_ms: 1000 },
            out: Output::default(),
            model: Model::new(),
            records: Vec::new(),
            log: LogState::default(),
            durable: Lsn(0),
            open: BTreeMap::new(),
            waiting: BTreeMap::new(),
            next_tag: 0,
            last_write: Default::default(),
            acknowledged: LogIndex(0),
            writes: 0,
        }
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Set { connection, key, bytes } => {
                let value = self.value(*bytes);
                self.write(*connection, Op::Set { key: KEYS[*key], value: &value });
            }
            Step::SetMany { connection, keys } => {
                let values: Vec<_> = keys.iter().map(|_| self.value(9)).collect();
                let pairs = keys.iter().zip(&values).map(|(key, v)| (KEYS[*key], v.as_slice()));
                let mut scratch = Vec::new();
                let pairs = PairList::encode(pairs, &Limits::default(), &mut scratch).unwrap();
                self.write(*connection, Op::SetMany(pairs));
            }
            Step::Delete { connection, keys } if keys.len() == 1 => {
                self.write(*connection, Op::Delete { key: KEYS[keys[0]] });
            }
            Step::Delete { connection, keys } => {
                let mut scratch = Vec::new();
                self.write(*connection, Op::DeleteMany(list(keys, &mut scratch)));
            }
            Step::Get { connection, key } => self.read(*connection, Question::Get(*key)),
            Step::GetMany { connection, keys } => {
                self.read(*connection, Question::GetMany(keys.clone()));
            }
            Step::Count { connection, keys } => {
                self.read(*connection, Question::Count(keys.clone()));
            }
            Step::Length { connection, key } => self.read(*connection, Question::Length(*key)),
            Step::Tick { ms } => self.tick(*ms),
            Step::WallJump { ms } => self.now.wall_ms = *ms,
            Step::Poll => _ = self.poll(),
            Step::Seal => _ = self.seal(),
            Step::Durable { records } => self.make_durable(*records),
            Step::Capacity { bytes, next } => {
                let written = self.written();
                self.node.storage().set_log_capacity(written, *bytes, *next);
            }
            Step::Crash { kept } => self.crash(*kept),
        }
    }

    /// A value that no other write has.
    fn value(&mut self, bytes: usize) -> Vec<u8> {
        self.writes += 1;
        let mut value = self.writes.to_le_bytes().to_vec();
        value.resize(8 + bytes, b'.');
        value
    }

    fn next_request(&mut self, connection: usize) -> ReplyTo {
        self.next_tag += 1;
        ReplyTo::new(connection as u64, self.next_tag)
    }

    // Requests

    fn write(&mut self, connection: usize, op: Op<'_>) {
        let to = self.next_request(connection);
        let command = Command::new(op);
        match self.node.write(&self.now, to, &command, &Options::default()) {
            WriteOutcome::Waiting(index) => {
                assert!(index > self.acknowledged, "real-time order is the order of the log");
                let mut bytes = Vec::new();
                command.encode(&mut bytes);
                assert!(self.open.insert(index, bytes).is_none(), "an index is given once");
                assert!(self.waiting.insert(to.tag, Waiting::Write(index)).is_none());
                self.last_write[connection] = index;
            }
            WriteOutcome::Forwarded => unreachable!("it is alone"),
            WriteOutcome::Later(_) => assert!(self.leads()),
            WriteOutcome::Refused(refusal) => match refusal {
                Refusal::NoLeader => assert!(!self.leads()),
                Refusal::DiskFull => assert!(self.leads()),
                other => panic!("{other:?} has no reason here"),
            },
        }
    }

    fn read(&mut self, connection: usize, question: Question) {
        let to = self.next_request(connection);
        let after = self.last_write[connection];
        let (mut keys, mut scratch) = (Vec::new(), Vec::new());
        let read = match &question {
            Question::Get(key) => Read::Get(KEYS[*key]),
            Question::Length(key) => Read::Length(KEYS[*key]),
            Question::GetMany(many) => Read::GetMany(list(many, &mut keys)),
            Question::Count(many) => Read::Exists(list(many, &mut keys)),
        };
        let context = ReadContext { to, after, hash: None, options: Options::default() };
        let (is_ready, applied) = (self.node.is_ready(), self.node.applied());
        let durable = self.durable_index();
        match self.node.read(&self.now, &context, &read, &mut scratch) {
            Ok(ReadOutcome::Ready(response, _)) => {
                assert!(applied >= after, "a connection reads its own writes");
                assert!(applied >= self.acknowledged, "a read sees every answered write");
                assert!(applied <= durable, "a read sees nothing that may be lost");
                self.model.check_read(applied, &question, &response);
            }
            Ok(ReadOutcome::Waiting { .. }) => {
                let RaftRole::Leader { first_index } = self.node.status().role else {
                    panic!("a single node forwards no read");
                };
                // Nothing is answered before the no-op of the term is committed.
                let after = if is_ready { after } else { after.max(first_index) };
                assert!(applied < after);
                let waiting = Waiting::Read(after, question);
                assert!(self.waiting.insert(to.tag, waiting).is_none());
            }
            Ok(ReadOutcome::Later) => panic!("so few reads never fill the queue"),
            Err(refusal) => assert!(refusal == Refusal::NoLeader && !is_ready),
        }
    }

    // Events

    fn tick(&mut self, ms: u64) {
        self.now.monotonic = self.now.monotonic.after(Duration::from_millis(ms));
        self.now.wall_ms += ms;
        self.node.tick(&self.now);
    }

    fn make_durable(&mut self, records: usize) {
        self.durable = self.written().min(Lsn(self.durable.0 + records as u64));
        self.node.storage().mark_durable(self.durable);
    }

    fn crash(&mut self, kept: usize) {
        let kept = self.written().min(Lsn(self.durable.0 + kept as u64));
        self.records.retain(|(lsn, _)| *lsn <= kept);
        self.log = LogState::default();
        self.records.iter().for_each(|(_, record)| follow(&mut self.log, record));
        self.durable = kept;
        self.model.truncate(self.durable_index());
        assert!(self.model.last() >= self.acknowledged, "an answered write survives");
        self.open.clear();
        self.waiting.clear();
        self.last_write = Default::default();
        self.out = Output::default();
        self.node = start(lone_config(), &self.records);
        assert_eq!(self.node.applied(), self.model.last());
        self.check_state();
    }

    /// Makes all records durable without advancing time, and checks that no request remains.
    fn settle(&mut self) {
        self.tick(0);
        self.make_durable(self.records.len());
        self.run_until_idle();
        assert!(self.waiting.is_empty(), "without an answer: {:?}", self.waiting);
        assert!(self.node.is_ready());
        assert_eq!(self.node.applied(), self.model.last());
        self.check_state();
    }

    // Queries

    fn leads(&self) -> bool {
        self.node.status().leader.is_some()
    }

    fn written(&self) -> Lsn {
        self.records.last().map_or(Lsn(0), |(lsn, _)| *lsn)
    }

    /// Returns the last index that is sure to survive a crash.
    fn durable_index(&self) -> LogIndex {
        let durable = self.records.iter().rev().filter(|(lsn, _)| *lsn <= self.durable);
        let mut batches = durable.filter_map(|(_, record)| match record {
            Record::Batch(batch) => Some(batch.header().last_index()),
            _ => None,
        });
        batches.next().unwrap_or(LogIndex(0))
    }

    /// Checks that the node's whole state equals the model's.
    fn check_state(&self) {
        let state = self.model.at(self.node.applied());
        assert_eq!(self.node.store().len(), state.len());
        for (key, (version, value)) in state {
            assert_eq!(self.node.store().get(key), Some((*version, value.as_ref())));
        }
    }
}

impl Driver for World {
    fn parts(&mut self) -> (&mut Node, &Now, &mut Output) {
        (&mut self.node, &self.now, &mut self.out)
    }

    fn on_polled(&mut self) {
        for reply in &self.out.replies {
            let due = self.waiting.remove(&reply.to.tag);
            let due = due.expect("only what is due is answered, and once");
            let response = self.out.response(&reply.answer, self.node.members());
            if let Response::Error { code, .. } = response {
                assert_eq!(code, kvorum_protocol::ErrorCode::QuorumTimeout);
                continue;
            }
            match due {
                Waiting::Write(index) => {
                    assert!(index <= self.durable_index(), "durable before it is answered");
                    assert!(index > self.acknowledged, "answered in the order of the log");
                    self.acknowledged = index;
                    self.model.check_write(index, &response);
                }
                Waiting::Read(index, question) => {
                    assert!(index <= self.durable_index());
                    self.model.check_read(index, &question, &response);
                }
            }
        }
    }

    fn on_sealed(&mut self) {
        for (lsn, record) in self.out.records.drain(..) {
            assert_eq!(lsn.0, self.records.len() as u64 + 1, "positions have no gap");
            follow(&mut self.log, &record);
            if let Record::Batch(batch) = &record {
                for (index, command) in batch.entries() {
                    if !matches!(command.op, Op::Noop | Op::Raise { .. } | Op::Membership(_)) {
                        let mut bytes = Vec::new();
                        command.encode(&mut bytes);
                        assert_eq!(self.open.remove(&index), Some(bytes), "as it was admitted");
                    }
                    self.model.push(index, &command.op);
                }
            }
            self.records.push((lsn, record));
        }
        assert!(self.open.is_empty(), "all that is admitted is sealed");
        assert!(!self.node.raft().has_records());
    }

    fn on_durable(&mut self, lsn: Lsn) {
        self.durable = lsn;
    }
}

fn list<'a>(keys: &[usize], scratch: &'a mut Vec<u8>) -> KeyList<'a> {
    let keys = keys.iter().map(|key| KEYS[*key]);
    KeyList::encode(keys, &Limits::default(), scratch).unwrap()
}

fn follow(log: &mut LogState, record: &Record) {
    let continues = match record {
        Record::Batch(batch) => log.batch(batch.header()),
        Record::TermVote { term, voted_for } => log.term_vote(*term, *voted_for),
        Record::Truncate { .. } | Record::Install { .. } => {
            panic!("a single voter never truncates its log")
        }
    };
    continues.expect("a record that can come next");
}

mod slow {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        #[test]
        fn every_history_matches_the_model(steps in prop::collection::vec(step(), 1..250)) {
            let mut world = World::new();
            world.settle();
            for step in &steps {
                world.take(step);
            }
            world.settle();
        }

        #[test]
        fn a_first_boot_may_be_interrupted_anywhere(steps in prop::collection::vec(step(), 1..60)) {
            let mut world = World::new();
            for step in &steps {
                world.take(step);
            }
            world.settle();
        }
    }
}
