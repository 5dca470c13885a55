//! Corrects the TTLs that Redis 6.2 and older replicate as durations.
//!
//! Such a TTL grows by the time that its command takes to reach the target. If that may be long,
//! the key gets the TTL that it has on the source now.
//!
//! That TTL can stem from a command that is still to come, which then sets it again. Only a command
//! that moves the key before then would keep a wrong TTL, so the new name is corrected too.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::Value;

use super::integer;
use crate::redis::connection::Connection;
use crate::redis::replay::is;
use crate::redis::{Endpoint, Error, Stop};
use crate::{Notify, unix_time_ms};

/// The longest delay that needs no correction.
const DELAY_MAX: Duration = Duration::from_millis(250);

/// How often the source's offset is sampled while it replicates durations.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// How long the stream waits for a reply of the source.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failure, so that an unreachable source does not hold up the spooled writes.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The most `PTTL` commands in one round trip.
const ROUND_KEYS_MAX: usize = 1024;

/// A database and the name of a key.
type Key = (u8, Vec<u8>);

pub(super) struct Ttls<'a> {
    /// The source, with the address of the shard's node.
    source: Endpoint,
    halt: Arc<Stop>,
    notify: Notify<'a>,
    connection: Option<Connection>,
    failed_at: Option<Instant>,
    /// The keys whose TTL may need a correction, and the offset of the first command among theirs.
    noted: BTreeSet<Key>,
    noted_from: u64,
    /// A noted key needs a correction even without a delay.
    is_forced: bool,
    /// Recent times, each with an offset after which the source wrote everything later.
    samples: VecDeque<(Instant, u64)>,
    /// The keys that were corrected while the source was at an offset that is still to come.
    ahead: VecDeque<(u64, BTreeSet<Key>)>,
}

impl<'a> Ttls<'a> {
    pub(super) fn new(source: Endpoint, halt: Arc<Stop>, notify: Notify<'a>) -> Ttls<'a> {
        Ttls {
            source,
            halt,
            notify,
            connection: None,
            failed_at: None,
            noted: BTreeSet::new(),
            noted_from: 0,
            is_forced: false,
            samples: VecDeque::new(),
            ahead: VecDeque::new(),
        }
    }

    /// Notes the keys to which the command at `offset` may give a wrong TTL.
    pub(super) fn note(&mut self, offset: u64, database: u8, words: &[&[u8]]) {
        while self.ahead.pop_front_if(|(end, _)| *end <= offset).is_some() {}
        if self.noted.is_empty() {
            self.noted_from = offset;
        }
        if !self.noted.is_empty() || !self.ahead.is_empty() {
            let moved = self.moved_keys(database, words);
            self.is_forced |= !moved.is_empty() && !self.ahead.is_empty();
            self.noted.extend(moved);
        }
        self.noted.extend(key_with_duration(words).map(|key| (database, key.to_vec())));
    }

    /// Returns the keys that get the TTL of another key from a command.
    fn moved_keys(&self, database: u8, words: &[&[u8]]) -> Vec<Key> {
        let (database, key) = match *words {
            [name, _, key] if is(name, "RENAME") || is(name, "RENAMENX") => (Some(database), key),
            [name, key, number] if is(name, "MOVE") => (integer(number), key),
            [name, _, key, ref options @ ..] if is(name, "COPY") => {
                let option = options.windows(2).rfind(|pair| is(pair[0], "DB"));
                (option.map_or(Some(database), |pair| integer(pair[1])), key)
            }
            [name, one, other] if is(name, "SWAPDB") => {
                let (one, other) = (integer::<u8>(one), integer(other));
                let swapped = |(database, key): &Key| match Some(*database) {
                    it if it == one => Some((other?, key.clone())),
                    it if it == other => Some((one?, key.clone())),
                    _ => None,
                };
                let ahead = self.ahead.iter().flat_map(|(_, keys)| keys);
                return ahead.chain(&self.noted).filter_map(swapped).collect();
            }
            _ => return Vec::new(),
        };
        database.map(|database| (database, key.to_vec())).into_iter().collect()
    }

    /// Forgets the noted keys, whose commands are committed.
    pub(super) fn forget(&mut self) {
        self.noted.clear();
        self.is_forced = false;
    }

    /// Returns the noted keys with their expiry times on the source, unless their delay is short.
    pub(super) fn corrections(&mut self) -> Vec<(Key, u64)> {
        if self.noted.is_empty() || self.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return Vec::new();
        }
        self.ask().unwrap_or_else(|error| {
            if self.failed_at.replace(Instant::now()).is_none() && !self.halt.is_set() {
                (self.notify)(&format!(
                    "TTLs grow by the import's lag, because Redis before 7.0 replicates them as \
                     durations and they cannot be read: {error}; the user needs ~* +pttl +select"
                ));
            }
            Vec::new()
        })
    }

    fn ask(&mut self) -> Result<Vec<(Key, u64)>, Error> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.source.connect(&self.source.address, &self.halt)?,
        };
        connection.set_silence_max(REPLY_TIMEOUT);
        self.samples.retain(|(at, _)| at.elapsed() < DELAY_MAX);
        let is_recent = self.samples.front().is_some_and(|(_, offset)| *offset <= self.noted_from);
        let is_due = self.is_forced || !is_recent;
        let times = if is_due { expiry_times(&mut connection, &self.noted)? } else { Vec::new() };
        if is_due || self.samples.back().is_none_or(|(at, _)| at.elapsed() >= SAMPLE_INTERVAL) {
            let (at, offset) = (Instant::now(), connection.replication_offset()?);
            let offset = offset.ok_or_else(|| connection.unexpected("INFO"))?;
            self.samples.push_back((at, offset));
            if is_due {
                self.ahead.push_back((offset, std::mem::take(&mut self.noted)));
                self.is_forced = false;
            }
        }
        self.connection = Some(connection);
        Ok(times)
    }
}

/// Returns the key of a command that has its TTL as a duration.
fn key_with_duration<'w>(words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let [name, key, ref rest @ ..] = *words else { return None };
    let has = |from: usize, option| rest.iter().skip(from).any(|word| is(word, option));
    let is_any = |names: &[&str]| names.iter().any(|it| is(name, it));
    let is_duration = is_any(&["EXPIRE", "PEXPIRE", "SETEX", "PSETEX"])
        || is(name, "SET") && (has(1, "PX") || has(1, "EX"))
        || is_any(&["RESTORE", "RESTORE-ASKING"])
            && !matches!(rest, [b"0", ..])
            && !has(2, "ABSTTL");
    is_duration.then_some(key)
}

/// Returns the Unix times in milliseconds at which keys expire. Leaves out those without a TTL.
fn expiry_times(source: &mut Connection, keys: &BTreeSet<Key>) -> Result<Vec<(Key, u64)>, Error> {
    let (keys, mut times): (Vec<_>, _) = (keys.iter().collect(), Vec::new());
    let databases = keys.chunk_by(|one, other| one.0 == other.0);
    for round in databases.flat_map(|keys| keys.chunks(ROUND_KEYS_MAX)) {
        if !source.select(round[0].0.into())? {
            return Err(source.unexpected("SELECT"));
        }
        round.iter().for_each(|(_, name)| source.queue(&[&b"PTTL"[..], name]));
        source.flush()?;
        for &key in round {
            match source.reply()? {
                Value::Integer(ttl @ 0..) => {
                    times.push((key.clone(), unix_time_ms().saturating_add(ttl.unsigned_abs())));
                }
                Value::Error(text) if text.starts_with("NOPERM") => {
                    return Err(source.refusal("PTTL", &text));
                }
                // The key has no TTL, or is no longer on this node.
                _ => {}
            }
        }
    }
    Ok(times)
}
