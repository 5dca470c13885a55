//! Generators of arbitrary requests and responses.

use kvorum_protocol::command::{Call, Check, Expected, Transaction, TransactionBuilder};
use kvorum_protocol::limits::{DATABASES, SESSION_WINDOW_MAX};
use kvorum_protocol::{
    ChangeKind, Command, ErrorCode, KeyChange, KeyList, Limits, LogIndex, NodeId, Op, PairList,
    Password, Quorum, Read, Request, Response, SessionSequence, SnapshotRead, ValueList,
    ValueListBuilder, Watch,
};
use proptest::collection::vec;
use proptest::prelude::*;

pub type Bytes = Vec<u8>;

/// A request with its own bytes.
#[derive(Clone, Debug)]
pub enum Owned {
    Get(Bytes),
    Length(Bytes),
    GetMany(Vec<Bytes>),
    Exists(Vec<Bytes>),
    Set(Bytes, Bytes),
    Delete(Bytes),
    SetMany(Vec<(Bytes, Bytes)>),
    DeleteMany(Vec<Bytes>),
    OpenSession(u32),
    /// Whether it only reads, the database and the words.
    Call(bool, u8, Vec<Bytes>),
    /// Whether it only reads; keys with a number, and commands for either case.
    Transaction(bool, Vec<(Bytes, u64)>, [Vec<Vec<Bytes>>; 2]),
    Quorum(Option<Quorum>, Option<Quorum>),
    Transfer(Option<NodeId>),
    ChangeMembers(String, Option<LogIndex>),
    Ping,
    Status,
    Members,
    Snapshot,
    SnapshotRead(SnapshotRead),
    WhoIsLeader,
    /// The database, the prefix, whether it is a whole key, and where it begins.
    Watch(u8, Bytes, bool, Option<LogIndex>),
    Unwatch(u32),
    Auth(Bytes, Bytes),
}

impl Owned {
    pub fn is_read(&self) -> bool {
        match self {
            Owned::Get(_) | Owned::Length(_) | Owned::GetMany(_) | Owned::Exists(_) => true,
            Owned::Call(is_read, ..) | Owned::Transaction(is_read, ..) => *is_read,
            _ => false,
        }
    }

    /// Lists are encoded into `scratch`.
    pub fn borrow<'a>(
        &'a self,
        session: Option<SessionSequence>,
        scratch: &'a mut Vec<u8>,
    ) -> Request<'a> {
        let limits = Limits::default();
        let op = match self {
            Owned::Get(key) => return Request::Read(Read::Get(key)),
            Owned::Length(key) => return Request::Read(Read::Length(key)),
            Owned::GetMany(keys) => return Request::Read(Read::GetMany(list(keys, scratch))),
            Owned::Exists(keys) => return Request::Read(Read::Exists(list(keys, scratch))),
            Owned::Quorum(write, read) => return Request::Quorum { write: *write, read: *read },
            Owned::Transfer(to) => return Request::Transfer { to: *to },
            Owned::ChangeMembers(change, base) => {
                return Request::ChangeMembers { change, base: *base };
            }
            Owned::Ping => return Request::Ping,
            Owned::Status => return Request::Status,
            Owned::Members => return Request::Members,
            Owned::Snapshot => return Request::Snapshot,
            Owned::SnapshotRead(read) => return Request::SnapshotRead(*read),
            Owned::WhoIsLeader => return Request::WhoIsLeader,
            Owned::Watch(database, prefix, is_whole_key, from) => {
                let (database, is_whole_key, from) = (*database, *is_whole_key, *from);
                return Request::Watch(Watch { database, prefix, is_whole_key, from });
            }
            Owned::Unwatch(id) => return Request::Unwatch(*id),
            Owned::Auth(user, password) => {
                return Request::Auth { user, password: Password(password) };
            }
            Owned::OpenSession(window) => {
                return Request::Write(Command::new(Op::OpenSession { window: *window }));
            }
            Owned::Call(is_read, database, words) => {
                scratch.clear();
                Call::encode(*database, words.iter().map(Vec::as_slice), scratch);
                let call = Call::written(scratch);
                if *is_read {
                    return Request::Read(Read::Call(call));
                }
                Op::Call(call)
            }
            Owned::Transaction(is_read, checks, commands) => {
                let transaction = transaction(checks, commands, scratch);
                if *is_read {
                    return Request::Read(Read::Transaction(transaction));
                }
                Op::Transaction(transaction)
            }
            Owned::Set(key, value) => Op::Set { key, value },
            Owned::Delete(key) => Op::Delete { key },
            Owned::DeleteMany(keys) => Op::DeleteMany(list(keys, scratch)),
            Owned::SetMany(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| (&key[..], &value[..]));
                Op::SetMany(PairList::encode(pairs, &limits, scratch).unwrap())
            }
        };
        Request::Write(Command { session, op })
    }
}

fn list<'a>(keys: &[Bytes], scratch: &'a mut Vec<u8>) -> KeyList<'a> {
    KeyList::encode(keys.iter().map(|key| &key[..]), &Limits::default(), scratch).unwrap()
}

/// The expected state of a key is derived from its number.
fn transaction<'a>(
    checks: &[(Bytes, u64)],
    [commands, otherwise]: &[Vec<Vec<Bytes>>; 2],
    scratch: &'a mut Vec<u8>,
) -> Transaction<'a> {
    let mut builder = TransactionBuilder::default();
    for (key, number) in checks {
        let expected = match number % 4 {
            0 => Expected::Version(LogIndex(*number)),
            1 => Expected::CreatedBy(LogIndex(*number)),
            2 => Expected::Value(key),
            _ => Expected::Exists(number % 8 == 3),
        };
        builder.check(&Check { database: (number % 16) as u8, key, expected });
    }
    commands.iter().for_each(|words| builder.call(1, words.iter().map(Vec::as_slice)));
    otherwise.iter().for_each(|words| builder.otherwise(0, words.iter().map(Vec::as_slice)));
    scratch.clear();
    builder.encode(scratch);
    Transaction::decode(scratch).unwrap()
}

pub fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=max)
}

fn keys() -> impl Strategy<Value = Vec<Bytes>> {
    vec(bytes(20), 0..6)
}

pub fn read_level() -> impl Strategy<Value = Option<Quorum>> {
    prop_oneof![
        Just(None),
        Just(Some(Quorum::Majority)),
        (1..=63u8).prop_map(|n| Some(Quorum::Count(n))),
    ]
}

fn level() -> impl Strategy<Value = Option<Quorum>> {
    prop_oneof![4 => read_level(), 1 => Just(Some(Quorum::All))]
}

pub fn request() -> impl Strategy<Value = Owned> {
    prop_oneof![
        bytes(300).prop_map(Owned::Get),
        bytes(30).prop_map(Owned::Length),
        keys().prop_map(Owned::GetMany),
        keys().prop_map(Owned::Exists),
        (bytes(300), bytes(2000)).prop_map(|(key, value)| Owned::Set(key, value)),
        bytes(30).prop_map(Owned::Delete),
        vec((bytes(20), bytes(100)), 0..6).prop_map(Owned::SetMany),
        keys().prop_map(Owned::DeleteMany),
        (1..=SESSION_WINDOW_MAX).prop_map(Owned::OpenSession),
        (any::<bool>(), 0..16u8, words())
            .prop_map(|(is_read, database, words)| Owned::Call(is_read, database, words)),
        (any::<bool>(), vec((bytes(20), any::<u64>()), 0..4), commands(), commands())
            .prop_map(|(is_read, checks, a, b)| Owned::Transaction(is_read, checks, [a, b])),
        (level(), read_level()).prop_map(|(write, read)| Owned::Quorum(write, read)),
        proptest::option::of((1..=u16::MAX).prop_map(NodeId)).prop_map(Owned::Transfer),
        (change(), proptest::option::of((1..u64::MAX).prop_map(LogIndex)))
            .prop_map(|(change, base)| Owned::ChangeMembers(change, base)),
        Just(Owned::Ping),
        Just(Owned::Status),
        Just(Owned::Members),
        Just(Owned::Snapshot),
        (any::<u64>(), any::<u64>(), 1..=u32::MAX).prop_map(|(index, offset, bytes_max)| {
            Owned::SnapshotRead(SnapshotRead { index: LogIndex(index), offset, bytes_max })
        }),
        Just(Owned::WhoIsLeader),
        (0..DATABASES, bytes(40), any::<bool>(), proptest::option::of(any::<u64>())).prop_map(
            |(database, prefix, is_whole_key, from)| {
                Owned::Watch(database, prefix, is_whole_key, from.map(LogIndex))
            }
        ),
        any::<u32>().prop_map(Owned::Unwatch),
        (bytes(40), bytes(40)).prop_map(|(user, password)| Owned::Auth(user, password)),
    ]
}

/// The wire format also carries unknown commands.
fn words() -> impl Strategy<Value = Vec<Bytes>> {
    vec(bytes(20), 1..5)
}

fn commands() -> impl Strategy<Value = Vec<Vec<Bytes>>> {
    vec(words(), 0..4)
}

fn change() -> impl Strategy<Value = String> {
    prop_oneof![
        (1..=u16::MAX, "[a-z.]{1,99}", any::<u16>())
            .prop_map(|(id, host, port)| format!("add {id}={host}:{port}/{host}:{port}")),
        (prop_oneof!["remove", "promote", "demote"], 1..=u16::MAX)
            .prop_map(|(verb, id)| format!("{verb} {id}")),
    ]
}

pub fn session() -> impl Strategy<Value = Option<SessionSequence>> {
    proptest::option::of(any::<(u64, u64)>())
        .prop_map(|pair| pair.map(|(session, sequence)| SessionSequence { session, sequence }))
}

/// A response with its own bytes.
#[derive(Clone, Debug)]
pub enum Answer {
    Ok,
    Written(u64),
    Deleted(u64, u32),
    Value(u64, Bytes),
    Reply(u64, Bytes),
    NotFound,
    Values(Vec<Option<(u64, Bytes)>>),
    Number(u64),
    Leader(Option<String>),
    Status(String),
    Members(String),
    NotLeader(String),
    Error(ErrorCode, String),
    Watching(u64),
    Changed(u64, ChangeKind, Bytes, Bytes, bool),
    Progress(u64),
    Behind(u64),
}

impl Answer {
    /// A list is encoded into `scratch`.
    pub fn borrow<'a>(&'a self, scratch: &'a mut Vec<u8>) -> Response<'a> {
        match self {
            Answer::Ok => Response::Ok,
            Answer::Written(version) => Response::Written { version: LogIndex(*version) },
            Answer::Deleted(version, count) => {
                Response::Deleted { version: LogIndex(*version), count: *count }
            }
            Answer::Value(version, value) => Response::Value { version: LogIndex(*version), value },
            Answer::Reply(version, reply) => Response::Reply { version: LogIndex(*version), reply },
            Answer::NotFound => Response::NotFound,
            Answer::Values(values) => {
                let mut builder = ValueListBuilder::new(values.len().try_into().unwrap(), scratch);
                for value in values {
                    let found = value.as_ref();
                    builder.push(found.map(|(at, value)| (LogIndex(*at), &value[..]))).unwrap();
                }
                Response::Values(ValueList::decode(scratch).unwrap())
            }
            Answer::Number(number) => Response::Number(*number),
            Answer::Leader(leader) => Response::Leader(leader.as_deref()),
            Answer::Status(line) => Response::Status(line),
            Answer::Members(line) => Response::Members(line),
            Answer::NotLeader(leader) => Response::NotLeader { leader },
            Answer::Error(code, message) => Response::Error { code: *code, message },
            Answer::Watching(from) => Response::Watching { from: LogIndex(*from) },
            Answer::Changed(version, kind, key, value, is_last) => {
                let value = if *kind == ChangeKind::Set { &value[..] } else { &[] };
                let (version, kind, is_last) = (LogIndex(*version), *kind, *is_last);
                Response::Changed(KeyChange { version, kind, key, value, is_last })
            }
            Answer::Progress(version) => Response::Progress { version: LogIndex(*version) },
            Answer::Behind(from) => Response::Behind { from: LogIndex(*from) },
        }
    }
}

fn change_kind() -> impl Strategy<Value = ChangeKind> {
    use ChangeKind::{Deleted, Evicted, Expired, Set};
    proptest::sample::select(&[Set, Deleted, Expired, Evicted][..])
}

pub fn answer() -> impl Strategy<Value = Answer> {
    prop_oneof![
        Just(Answer::Ok),
        any::<u64>().prop_map(Answer::Written),
        any::<(u64, u32)>().prop_map(|(version, count)| Answer::Deleted(version, count)),
        (any::<u64>(), bytes(2000)).prop_map(|(version, value)| Answer::Value(version, value)),
        (any::<u64>(), bytes(200)).prop_map(|(version, reply)| Answer::Reply(version, reply)),
        Just(Answer::NotFound),
        vec(proptest::option::of((1..=u64::MAX, bytes(100))), 0..6).prop_map(Answer::Values),
        any::<u64>().prop_map(Answer::Number),
        proptest::option::of(".+").prop_map(Answer::Leader),
        any::<String>().prop_map(Answer::Status),
        any::<String>().prop_map(Answer::Members),
        any::<String>().prop_map(Answer::NotLeader),
        (proptest::sample::select(&ErrorCode::ALL[..]), any::<String>())
            .prop_map(|(code, message)| Answer::Error(code, message)),
        any::<u64>().prop_map(Answer::Watching),
        (any::<u64>(), change_kind(), bytes(200), bytes(2000), any::<bool>()).prop_map(
            |(version, kind, key, value, is_last)| {
                Answer::Changed(version, kind, key, value, is_last)
            }
        ),
        any::<u64>().prop_map(Answer::Progress),
        any::<u64>().prop_map(Answer::Behind),
    ]
}
