//! The position of a shard in the target's replicated state, and the import transactions that
//! advance it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use kvorum_client::{CallOptions, Client, Value};
use kvorum_commands::IMPORT_FAILED;
use kvorum_protocol::command::{Call, TransactionBuilder};
use kvorum_protocol::resp::Args;

use super::{Context, HOLD};
use crate::redis::psync::Offset;
use crate::redis::topology::Shard;
use crate::redis::{Error, Words, quoted, words};
use crate::target::Target;

/// Starts the name of each position of a followed Redis.
const NAME_PREFIX: &str = "redis-";

/// The pause before a request to the target is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the name of a shard's position. It depends only on the slots, so that it survives a
/// failover, but not a resharding.
pub(in crate::redis) fn name_of(shard: &Shard) -> String {
    format!("{NAME_PREFIX}{:016x}", shard.slots.fingerprint())
}

/// Returns the recorded positions of followed shards, by name.
pub(in crate::redis) fn recorded(client: &Client) -> Result<BTreeMap<String, String>, Error> {
    let text = |value: &Value| Some(String::from_utf8_lossy(value.as_bytes()?).into_owned());
    let Value::Map(pairs) =
        client.with(CallOptions::default()).command(&["IMPORT", "POSITIONS"])?
    else {
        return Ok(BTreeMap::new());
    };
    let pairs = pairs.iter().filter_map(|(name, position)| text(name).zip(text(position)));
    Ok(pairs.filter(|(name, _)| name.starts_with(NAME_PREFIX)).collect())
}

/// Returns the command that changes a position, where the empty string stands for none.
pub(super) fn advance(name: &str, expected: &str, new: &str) -> Words {
    let hold_ms = HOLD.as_millis().to_string();
    words(&["IMPORT", "ADVANCE", name, expected, new, &hold_ms].map(str::as_bytes))
}

/// How much of a shard the target has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Position {
    /// Differs between any two positions that are recorded. A delayed transaction thus never
    /// applies, and an importer notices when another one has taken over.
    nonce: u64,
    /// The address that the user has given for the source.
    pub(super) source: String,
    /// `None` while the shard's keys match no point of the stream, as during a copy.
    pub(in crate::redis) offset: Option<Offset>,
}

impl Position {
    pub(in crate::redis) fn parse(text: &str) -> Option<Position> {
        let words: Vec<_> = text.split(' ').collect();
        let (&[nonce, source], rest) = words.split_first_chunk()?;
        let offset = match *rest {
            ["incomplete"] => None,
            [id, bytes, database] => {
                let (bytes, database) = (bytes.parse().ok()?, database.parse().ok()?);
                Some(Offset { id: id.into(), bytes, database })
            }
            _ => return None,
        };
        Some(Position {
            nonce: u64::from_str_radix(nonce, 16).ok()?,
            source: source.into(),
            offset,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} {} ", self.nonce, self.source)?;
        match &self.offset {
            Some(Offset { id, bytes, database }) => write!(f, "{id} {bytes} {database}"),
            None => f.write_str("incomplete"),
        }
    }
}

/// Commits the writes of one shard together with its position.
pub(super) struct Ledger<'a> {
    context: &'a Context<'a>,
    name: String,
    /// The recorded position; empty if there is none.
    current: String,
}

impl<'a> Ledger<'a> {
    pub(super) fn open(context: &'a Context<'a>, shard: &Shard) -> Result<Ledger<'a>, Error> {
        let mut ledger = Ledger { context, name: name_of(shard), current: String::new() };
        ledger.current = ledger.read()?;
        Ok(ledger)
    }

    /// Returns the point from which the stream can continue.
    pub(super) fn offset(&self) -> Option<Offset> {
        Position::parse(&self.current)?.offset
    }

    /// Makes the later writes of `target` apply only at the current position.
    pub(super) fn guard(&self, target: &mut Target) -> Result<(), Error> {
        let guard = advance(&self.name, &self.current, &self.current);
        Ok(target.set_guard(Some(&guard.iter().map(Vec::as_slice).collect::<Vec<_>>()))?)
    }

    /// Applies `calls` and records `offset` in one log entry, exactly once.
    pub(super) fn commit(
        &mut self,
        calls: &[Call<'_>],
        offset: Option<Offset>,
    ) -> Result<(), Error> {
        let source = self.context.source.address.clone();
        let new = Position { nonce: rand::random(), source, offset }.to_string();
        let (mut writes, mut args) = (TransactionBuilder::default(), Args::new());
        writes.call(0, advance(&self.name, &self.current, &new).iter().map(Vec::as_slice));
        calls.iter().for_each(|call| writes.call(call.database(), args.load(*call).from(0)));
        let target = self.context.client.with(CallOptions::default());
        let replies = self.retry(|| Ok(target.write_each(&writes)?))?.unwrap_or_default();
        let failure = replies.iter().enumerate().find_map(|(at, reply)| match reply {
            Value::Error(text) => Some((at.checked_sub(1).and_then(|at| calls.get(at)), text)),
            _ => None,
        });
        match failure {
            None => {}
            Some((Some(call), text)) => return Err(failed(*call, text)),
            Some((None, text)) if text.starts_with("IMPORTCONFLICT") => match self.read()? {
                // An earlier attempt was applied, and its reply was lost.
                recorded if recorded == new => {}
                recorded => return Err(conflict(&recorded)),
            },
            Some((None, text)) => return Err(Error::fatal(format!("IMPORT ADVANCE: {text}"))),
        }
        self.current = new;
        Ok(())
    }

    fn read(&self) -> Result<String, Error> {
        Ok(self.retry(|| recorded(self.context.client))?.remove(&self.name).unwrap_or_default())
    }

    /// Repeats a request while the target is unavailable. Any error is final: if the outcome is
    /// unknown, so is the recorded position.
    pub(super) fn retry<T>(
        &self,
        mut request: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut has_notified = false;
        loop {
            match request() {
                Err(error) if error.is_transient && !self.context.halt.wait(RETRY_PAUSE) => {
                    if !std::mem::replace(&mut has_notified, true) {
                        (self.context.notify)(&format!("waiting for kvorum: {error}"));
                    }
                }
                result => return result.map_err(|error| Error::fatal(error.to_string())),
            }
        }
    }
}

fn failed(call: Call<'_>, text: &str) -> Error {
    let command: Vec<_> = call.iter().take(2).map(quoted).collect();
    Error::fatal(format!(
        "the source's command {} failed in database {} of kvorum: {text}; stop its use or other \
         writes to kvorum, and import again with --replace",
        command.join(" "),
        call.database(),
    ))
}

fn conflict(recorded: &str) -> Error {
    Error::fatal(match recorded {
        "" => format!(
            "the import was finished, or has made no progress for {} minutes; to copy the source \
             again, use --replace",
            HOLD.as_secs() / 60
        ),
        IMPORT_FAILED => "a command of the source failed; import again with --replace".into(),
        _ => "another kvorum import has taken over; run only one".into(),
    })
}
