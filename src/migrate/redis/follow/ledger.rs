//! The position of a shard in the target's replicated state, and the import transactions that
//! advance it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use kvorum_client::{CallOptions, Calls, Client, Value};
use kvorum_commands::IMPORT_FAILED;
use kvorum_protocol::command::{Call, TransactionBuilder};
use kvorum_protocol::resp::Args;

use super::{Context, HOLD};
use crate::redis::connection::field;
use crate::redis::psync::Offset;
use crate::redis::topology::Shard;
use crate::redis::{Endpoint, Error, Stop, Words, quoted, words};
use crate::target::Target;

/// Starts the name of each position of a followed Redis.
const NAME_PREFIX: &str = "redis-";

/// The name of the position that a switch leaves for the running import.
const SWITCHED: &str = "switched";

/// The value of that position until the switch has checked the last offsets.
const UNDECIDED: &str = "undecided";

/// How long that position lasts if no import removes it.
const SWITCHED_HOLD: Duration = Duration::from_secs(15);

/// The timeout of a request whose failure is harmless.
const BRIEFLY: Duration = Duration::from_millis(500);

/// The pause before a request to the target is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the name of a shard's position. It depends only on the slots, so that it survives a
/// failover, but not a resharding.
pub(in crate::redis) fn name_of(shard: &Shard) -> String {
    format!("{NAME_PREFIX}{:016x}", shard.slots.fingerprint())
}

/// Returns the recorded positions of followed shards, by name.
pub(in crate::redis) fn recorded(client: &Client) -> Result<BTreeMap<String, String>, Error> {
    Ok(followed(&client.with(CallOptions::default()).command(&["IMPORT", "POSITIONS"])?))
}

/// Parses the reply to `IMPORT POSITIONS`.
fn followed(reply: &Value) -> BTreeMap<String, String> {
    let text = |value: &Value| Some(String::from_utf8_lossy(value.as_bytes()?).into_owned());
    let Value::Map(pairs) = reply else { return BTreeMap::new() };
    let pairs = pairs.iter().filter_map(|(name, position)| text(name).zip(text(position)));
    pairs.filter(|(name, _)| name.starts_with(NAME_PREFIX)).collect()
}

/// Returns the offset in a shard's position, if it has one.
pub(in crate::redis) fn offset_of(
    recorded: &BTreeMap<String, String>,
    shard: &Shard,
) -> Option<Offset> {
    Position::parse(recorded.get(&name_of(shard))?)?.state.offset()
}

/// Returns the command that changes a position, where the empty string stands for none. All
/// positions then last at least for `hold`.
pub(super) fn advance(name: &str, expected: &str, new: &str, hold: Duration) -> Words {
    let hold_ms = hold.as_millis().max(1).to_string();
    words(&["IMPORT", "ADVANCE", name, expected, new, &hold_ms].map(str::as_bytes))
}

/// Removes a position, unless it has changed. If the request fails, the position expires later.
pub(super) fn remove(client: &Client, name: &str, position: &str) {
    let _ = briefly(client).command(&advance(name, position, "", Duration::ZERO));
}

pub(super) fn briefly(client: &Client) -> Calls<'_> {
    client.with(CallOptions { timeout: Some(BRIEFLY), ..CallOptions::default() })
}

/// Removes all positions for a switch, and returns those of the shards.
pub(in crate::redis) fn end_for_switch(client: &Client) -> Result<BTreeMap<String, String>, Error> {
    let mut writes = TransactionBuilder::default();
    for name in ["POSITIONS", "END"] {
        writes.call(0, ["IMPORT", name].map(str::as_bytes).into_iter());
    }
    writes.call(0, advance(SWITCHED, "", UNDECIDED, SWITCHED_HOLD).iter().map(Vec::as_slice));
    let replies = client.with(CallOptions::default()).write_each(&writes)?.unwrap_or_default();
    match replies.iter().find(|reply| matches!(reply, Value::Error(_))) {
        Some(Value::Error(text)) => Err(Error::fatal(text)),
        _ => Ok(replies.first().map(followed).unwrap_or_default()),
    }
}

/// Records the result of a switch for the running import. If the request fails, that import reports
/// an error.
pub(in crate::redis) fn announce_switch(client: &Client, has_succeeded: bool) {
    let new = if has_succeeded { SWITCHED } else { "" };
    let _ = briefly(client).command(&advance(SWITCHED, UNDECIDED, new, SWITCHED_HOLD));
}

/// Returns whether a switch has succeeded, and if so, removes the position that shows it.
pub(super) fn take_switched(client: &Client, stop: &Stop) -> bool {
    let (start, mut is_last) = (Instant::now(), false);
    loop {
        let reply = briefly(client).command(&["IMPORT", "POSITIONS"]).ok();
        let reply = reply.filter(|reply| followed(reply).is_empty());
        match reply.as_ref().and_then(|reply| field(reply, SWITCHED)?.as_bytes()) {
            Some(value) if value == SWITCHED.as_bytes() => {
                remove(client, SWITCHED, SWITCHED);
                return true;
            }
            Some(_) if !is_last => {
                is_last = stop.wait(RETRY_PAUSE) || start.elapsed() >= SWITCHED_HOLD;
            }
            _ => return false,
        }
    }
}

/// How much of a shard the target has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The import has changed no key of the shard yet.
    Waiting,
    /// The keys match no point of the stream with this replication id, as during a copy. Release
    /// 0.1.2 recorded no id.
    Incomplete(Option<String>),
    /// The keys are those of the source at this point.
    At(Offset),
}

impl State {
    pub(super) fn offset(self) -> Option<Offset> {
        if let State::At(offset) = self { Some(offset) } else { None }
    }

    /// Returns whether the keys stem from the stream with this replication id.
    pub(super) fn is_of(&self, stream: &str) -> bool {
        matches!(self, State::Incomplete(Some(id)) | State::At(Offset { id, .. }) if id == stream)
    }
}

/// A recorded position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// Differs between any two positions that are recorded. A delayed transaction thus never
    /// applies, and an importer notices when another one has taken over.
    nonce: u64,
    /// The address that the user has given for the source.
    pub(super) source: String,
    pub(super) state: State,
}

impl Position {
    pub(super) fn new(source: &Endpoint, state: State) -> Position {
        Position { nonce: rand::random(), source: source.address.clone(), state }
    }

    pub(super) fn parse(text: &str) -> Option<Position> {
        let words: Vec<_> = text.split(' ').collect();
        let (&[nonce, source], rest) = words.split_first_chunk()?;
        let state = match *rest {
            ["waiting"] => State::Waiting,
            ["incomplete"] => State::Incomplete(None),
            [id, "incomplete"] => State::Incomplete(Some(id.into())),
            [id, bytes, database] => {
                let (bytes, database) = (bytes.parse().ok()?, database.parse().ok()?);
                State::At(Offset { id: id.into(), bytes, database })
            }
            _ => return None,
        };
        Some(Position { nonce: u64::from_str_radix(nonce, 16).ok()?, source: source.into(), state })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} {} ", self.nonce, self.source)?;
        match &self.state {
            State::Waiting => f.write_str("waiting"),
            State::Incomplete(None) => f.write_str("incomplete"),
            State::Incomplete(Some(id)) => write!(f, "{id} incomplete"),
            State::At(Offset { id, bytes, database }) => write!(f, "{id} {bytes} {database}"),
        }
    }
}

/// Commits the writes of one shard together with its position.
pub(super) struct Ledger<'a> {
    context: &'a Context<'a>,
    name: String,
    /// The recorded position.
    current: String,
}

impl<'a> Ledger<'a> {
    pub(super) fn open(context: &'a Context<'a>, shard: &Shard) -> Result<Ledger<'a>, Error> {
        let mut ledger = Ledger { context, name: name_of(shard), current: String::new() };
        ledger.current = ledger.read()?;
        // The supervisor has recorded a position for each shard.
        if ledger.current.is_empty() { Err(conflict("")) } else { Ok(ledger) }
    }

    /// Returns the recorded state, or `None` if a command has failed.
    pub(super) fn state(&self) -> Option<State> {
        Some(Position::parse(&self.current)?.state)
    }

    /// Returns the point from which the stream can continue.
    pub(super) fn offset(&self) -> Option<Offset> {
        self.state()?.offset()
    }

    /// Makes the later writes of `target` apply only at the current position.
    pub(super) fn guard(&self, target: &mut Target) -> Result<(), Error> {
        let guard = advance(&self.name, &self.current, &self.current, HOLD);
        Ok(target.set_guard(Some(&guard.iter().map(Vec::as_slice).collect::<Vec<_>>()))?)
    }

    /// Applies `calls` and records `state` in one log entry, exactly once.
    pub(super) fn commit(&mut self, calls: &[Call<'_>], state: State) -> Result<(), Error> {
        let new = Position::new(self.context.source, state).to_string();
        let (mut writes, mut args) = (TransactionBuilder::default(), Args::new());
        writes.call(0, advance(&self.name, &self.current, &new, HOLD).iter().map(Vec::as_slice));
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
        "the source's command {} failed in database {} of kvorum: {text}; stop its use, and \
         import again with --replace",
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
