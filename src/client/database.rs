//! Moves requests from database 0 to another database.
//!
//! The binary protocol's key-value requests have no database, so they become Redis commands, and
//! their replies are converted back. Retries, sessions and routing are the same for both forms.

use kvorum_protocol::command::{Call, Check, Transaction, TransactionBuilder};
use kvorum_protocol::{Command, LogIndex, Op, Read, Request};

use crate::reply::Reply;
use crate::value::Value;

/// Returns `request` for `database`, encoded in `scratch`.
///
/// # Panics
/// For the requests that neither the command line nor its prompt sends: `GetMany`, `Exists`,
/// `Length` and `SetMany`.
#[must_use]
pub fn moved<'s>(request: &Request<'s>, database: u8, scratch: &'s mut Vec<u8>) -> Request<'s> {
    let encoder = Encoder { database, scratch };
    match *request {
        Request::Read(read) => Request::Read(match read {
            Read::Get(key) => Read::Transaction(encoder.get(key)),
            Read::Call(call) => Read::Call(encoder.call(call.iter())),
            Read::Transaction(transaction) => Read::Transaction(encoder.transaction(transaction)),
            Read::GetMany(_) | Read::Exists(_) | Read::Length(_) => unreachable!("{UNSUPPORTED}"),
        }),
        Request::Write(Command { session, op }) => {
            let op = match op {
                Op::Set { key, value } => Op::Call(encoder.call([&b"SET"[..], key, value])),
                Op::Delete { key } => Op::Call(encoder.call([&b"DEL"[..], key])),
                Op::DeleteMany(keys) => {
                    Op::Call(encoder.call([&b"DEL"[..]].into_iter().chain(keys.iter())))
                }
                Op::Call(call) => Op::Call(encoder.call(call.iter())),
                Op::Transaction(transaction) => Op::Transaction(encoder.transaction(transaction)),
                Op::SetMany(_) => unreachable!("{UNSUPPORTED}"),
                other => other,
            };
            Request::Write(Command { session, op })
        }
        other => other,
    }
}

const UNSUPPORTED: &str = "this request exists only for database 0";

/// Converts the reply to a [`moved`] request to the reply that `request` expects.
///
/// # Errors
/// The error reply of the command.
pub fn converted(request: &Request<'_>, reply: Reply) -> Result<Reply, String> {
    let Reply::Value { version, value } = &reply else { return Ok(reply) };
    let decoded = || match Value::decode(value) {
        Some(Value::Error(message)) => Err(message),
        value => Ok(value),
    };
    let version = *version;
    let result = match *request {
        Request::Read(Read::Get(_)) => match decoded()? {
            Some(Value::Array(replies)) => match <[Value; 2]>::try_from(replies) {
                Ok([Value::Error(message), _] | [_, Value::Error(message)]) => return Err(message),
                Ok([Value::Bytes(value), Value::Integer(version)]) => {
                    Some(Reply::Value { version: LogIndex(version.unsigned_abs()), value })
                }
                Ok([Value::Null, _]) => Some(Reply::NotFound),
                _ => None,
            },
            _ => None,
        },
        Request::Write(Command { op: Op::Set { .. }, .. }) => {
            decoded()?.map(|_| Reply::Written { version })
        }
        Request::Write(Command { op: Op::Delete { .. } | Op::DeleteMany(_), .. }) => {
            let count = decoded()?.and_then(|count| u32::try_from(count.as_integer()?).ok());
            count.map(|count| Reply::Deleted { version, count })
        }
        _ => return Ok(reply),
    };
    // The caller reports any other reply as a wrong answer.
    Ok(result.unwrap_or(Reply::Ok))
}

struct Encoder<'s> {
    database: u8,
    scratch: &'s mut Vec<u8>,
}

impl<'s> Encoder<'s> {
    fn call<'w>(self, words: impl IntoIterator<Item = &'w [u8]>) -> Call<'s> {
        Call::encode(self.database, Vec::from_iter(words).into_iter(), self.scratch);
        Call::written(self.scratch)
    }

    fn get(self, key: &[u8]) -> Transaction<'s> {
        let mut builder = TransactionBuilder::default();
        for name in [&b"GET"[..], b"VERSION"] {
            builder.call(self.database, [name, key].into_iter());
        }
        self.finish(&builder)
    }

    fn transaction(self, transaction: Transaction<'_>) -> Transaction<'s> {
        let (database, mut builder) = (self.database, TransactionBuilder::default());
        transaction.checks().for_each(|check| builder.check(&Check { database, ..check }));
        for call in transaction.calls(true) {
            builder.call(database, Vec::from_iter(call.iter()).into_iter());
        }
        for call in transaction.calls(false) {
            builder.otherwise(database, Vec::from_iter(call.iter()).into_iter());
        }
        self.finish(&builder)
    }

    fn finish(self, builder: &TransactionBuilder) -> Transaction<'s> {
        builder.encode(self.scratch);
        Transaction::trusted(self.scratch)
    }
}
