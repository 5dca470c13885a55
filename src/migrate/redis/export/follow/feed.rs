//! The position of one group, and the reads and copies that advance it.

use std::fmt;
use std::time::{Duration, Instant};

use kvorum_client::{CallOptions, Client, ReadFrom, Value};
use kvorum_commands::changes::EXPORT_HOLD_MS;
use kvorum_commands::keyspace::{ChangesRefusal, RoundEnd};
use kvorum_protocol::LogIndex;
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::limits::{DATABASES, FUNCTIONS, KEY_BYTES_MAX};

use super::guard::{Counts, Seen, TALLY};
use super::writer::{Applied, Writer};
use crate::groups::Groups;
use crate::redis::connection::libraries;
use crate::redis::export::Destination;
use crate::redis::{Error, Indexes};

/// The longest time between two records of a position while keys change, and while none do.
const RECORD_INTERVALS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(60)];

/// All databases and the functions, as a set of [`Position::stale`].
const EVERYTHING: u32 = ((1 << DATABASES) - 1) | 1 << FUNCTIONS;

/// The owner of a position whose export has stopped in sync.
const IN_SYNC: u64 = 0;

/// How much of a group Redis has.
#[derive(Clone, Debug)]
pub(super) struct Position {
    /// The process that has recorded it, or [`IN_SYNC`].
    pub(super) owner: u64,
    /// The id of a cluster of the store.
    pub(super) cluster: String,
    /// The address that the user has given for Redis.
    pub(super) address: String,
    /// See [`Seen::fingerprint`].
    pub(super) servers: u64,
    /// Redis has the changes up to this index, except in the stale databases.
    index: u64,
    /// One bit for each database that must be copied.
    stale: u32,
    /// The counts of Redis at a time when only the export had written to it.
    pub(super) counts: Counts,
}

impl Position {
    pub(super) fn new(owner: u64, cluster: String, address: String, seen: &Seen) -> Position {
        let (servers, counts) = (seen.fingerprint(), seen.total());
        Position { owner, cluster, address, servers, index: 0, stale: EVERYTHING, counts }
    }

    pub(super) fn parse(text: &str) -> Option<Position> {
        let words: Vec<_> = text.split(' ').collect();
        let [owner, cluster, address, servers, index, stale, writes, tallies] = words[..] else {
            return None;
        };
        Some(Position {
            owner: owner.parse().ok()?,
            cluster: cluster.into(),
            address: address.into(),
            servers: servers.parse().ok()?,
            index: index.parse().ok()?,
            stale: stale.parse::<u32>().ok()? & EVERYTHING,
            counts: Counts { writes: writes.parse().ok()?, tallies: tallies.parse().ok()? },
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { owner, cluster, address, servers, index, stale, counts } = self;
        let Counts { writes, tallies } = counts;
        write!(f, "{owner} {cluster} {address} {servers} {index} {stale} {writes} {tallies}")
    }
}

/// The next step in the copy of a stale database.
enum Step {
    /// Removes the keys that kvorum lacks from the page of a shard at a cursor of Redis.
    Prune { shard: usize, cursor: Option<String> },
    /// Copies the keys at a cursor of kvorum.
    Scan { cursor: u64 },
}

/// A reply to `CHANGES READ`.
pub(super) struct Page {
    changes: Vec<u8>,
    end: Option<RoundEnd>,
    is_copying: bool,
}

impl Page {
    /// Returns whether applying it may write to Redis.
    pub(super) fn has_work(&self) -> bool {
        self.is_copying || !self.changes.is_empty()
    }
}

/// The export of one group.
pub(super) struct Feed {
    client: Client,
    /// The group's position among the [`Groups`].
    at: usize,
    position: Position,
    recorded: String,
    recorded_at: Instant,
    has_unrecorded_work: bool,
    session: u64,
    sequence: u64,
    writer: Writer,
    /// The database that is being copied.
    copy: Option<(u8, Step)>,
    /// When the round in progress was requested, and whether it scans for the present copy.
    round: Option<(Instant, bool)>,
    /// Redis has everything that the group had at this time, except in the stale databases.
    synced_at: Instant,
    is_current: bool,
}

impl Feed {
    /// Replaces the `recorded` position with `start`, which keeps the progress of `resumed`.
    pub(super) fn open(
        groups: &Groups,
        at: usize,
        recorded: String,
        start: Position,
        resumed: Option<&Position>,
    ) -> Result<Feed, Error> {
        let (index, stale) = resumed.map_or((start.index, start.stale), |it| (it.index, it.stale));
        let now = Instant::now();
        let mut feed = Feed {
            client: groups.clients()[at].clone(),
            at,
            position: Position { index, stale, ..start },
            recorded,
            recorded_at: now,
            has_unrecorded_work: false,
            session: u64::from(rand::random::<u32>()),
            sequence: 0,
            writer: Writer::default(),
            copy: None,
            round: None,
            synced_at: now.checked_sub(2 * super::LAG_MAX).unwrap_or(now),
            is_current: false,
        };
        feed.record()?;
        Ok(feed)
    }

    /// Returns the time of the latest state that Redis has completely, unless a copy is due.
    pub(super) fn synced_at(&self) -> Option<Instant> {
        (self.position.stale == 0).then_some(self.synced_at)
    }

    /// Returns whether the last page has left nothing to do.
    pub(super) fn is_current(&self) -> bool {
        self.is_current && self.position.stale == 0
    }

    pub(super) fn read(&mut self) -> Result<Page, Error> {
        let mut numbers = vec![self.session, self.sequence, self.position.index];
        if let Some((database, Step::Scan { cursor })) = self.copy {
            numbers.extend([database.into(), cursor]);
        }
        self.round.get_or_insert((Instant::now(), numbers.len() > 3));
        let words = ["CHANGES", "READ"].map(String::from).into_iter();
        let words: Vec<_> = words.chain(numbers.iter().map(u64::to_string)).collect();
        let reply = match self.client.with(from_leader()).command(&words) {
            Err(error) if is_refusal(&error, ChangesRefusal::Reset.text()) => {
                return Err(Error::transient("kvorum has another leader"));
            }
            Err(error) if is_refusal(&error, ChangesRefusal::Lost.text()) => {
                self.position.index = 0;
                self.position.stale = EVERYTHING;
                self.position.index = self.record()?;
                self.sequence = 0;
                self.writer = Writer::default();
                self.copy = None;
                self.round = None;
                return Ok(Page { changes: Vec::new(), end: None, is_copying: true });
            }
            reply => reply?,
        };
        self.sequence += 1;
        let invalid = || Error::fatal("kvorum sent an invalid reply to CHANGES READ");
        let Value::Array(reply) = reply else { return Err(invalid()) };
        let mut reply = reply.into_iter();
        let Some(Value::Bytes(changes)) = reply.next() else { return Err(invalid()) };
        let mut number = || u64::try_from(reply.next()?.as_integer()?).ok();
        let end = number().zip(number()).map(|(through, is_current)| RoundEnd {
            through: LogIndex(through),
            is_current: is_current == 1,
            cursor: number(),
        });
        Ok(Page { changes, end, is_copying: self.position.stale != 0 })
    }

    /// Writes a page to Redis. After a round, it also takes a step of a copy.
    pub(super) fn apply(
        &mut self,
        page: &Page,
        groups: &Groups,
        redis: &mut Destination,
    ) -> Result<Applied, Error> {
        let applied = self.writer.apply(&page.changes, redis)?;
        self.has_unrecorded_work |= page.has_work();
        if applied.replaced != 0 {
            let is_newly_sharded = groups.map().is_none() && self.client.shard_map()?.is_some();
            if is_newly_sharded || groups.have_slots_moved()? {
                return Err(Error::transient("slots of kvorum have moved"));
            }
            self.position.stale |= applied.replaced & EVERYTHING;
            if self.copy.take_if(|(database, _)| applied.replaced & 1 << *database != 0).is_some() {
                self.round.iter_mut().for_each(|(_, scans)| *scans = false);
            }
        }
        self.is_current = page.end.is_some_and(|end| end.is_current);
        let Some((end, (started_at, scans))) =
            page.end.zip(self.round.take_if(|_| page.end.is_some()))
        else {
            return Ok(applied);
        };
        self.position.index = end.through.0;
        if end.is_current {
            self.synced_at = started_at;
        }
        if self.position.stale != 0 {
            self.advance_copy(end.cursor.filter(|_| scans), groups, redis)?;
        }
        Ok(applied)
    }

    /// Takes the next step. `scanned` is the cursor after the round that has just ended.
    fn advance_copy(
        &mut self,
        scanned: Option<u64>,
        groups: &Groups,
        redis: &mut Destination,
    ) -> Result<(), Error> {
        let first = |shard| Step::Prune { shard, cursor: Some("0".into()) };
        let next = self.position.stale.trailing_zeros().try_into().unwrap_or(FUNCTIONS);
        let (database, step) = self.copy.take().unwrap_or((next, first(0)));
        let step = match step {
            _ if database == FUNCTIONS => self.copy_functions(groups, redis).map(|()| None)?,
            Step::Prune { shard, .. } if shard == redis.nodes.connections.len() => {
                Some(Step::Scan { cursor: 0 })
            }
            Step::Prune { shard, mut cursor } => {
                self.prune(database, shard, &mut cursor, groups, redis)?;
                Some(if cursor.is_some() {
                    Step::Prune { shard, cursor }
                } else {
                    first(shard + 1)
                })
            }
            Step::Scan { .. } if scanned == Some(0) => None,
            Step::Scan { cursor } => Some(Step::Scan { cursor: scanned.unwrap_or(cursor) }),
        };
        self.position.stale &= !(u32::from(step.is_none()) << database);
        self.copy = step.map(|step| (database, step));
        Ok(())
    }

    /// Removes the group's keys that kvorum lacks from one page of Redis. If a key is created after
    /// the check, a later round has it.
    fn prune(
        &self,
        database: u8,
        shard: usize,
        cursor: &mut Option<String>,
        groups: &Groups,
        redis: &mut Destination,
    ) -> Result<(), Error> {
        let node = &mut redis.nodes.connections[shard];
        if !node.select(database.into())? {
            *cursor = None;
            return Ok(());
        }
        let keys = node.scan(cursor)?;
        for key in absent(groups, self.at, database, &keys)? {
            redis.remove(database, key)?;
        }
        redis.flush()
    }

    /// Makes the libraries and indexes of each shard equal to those of the first group with slots.
    fn copy_functions(&self, groups: &Groups, redis: &mut Destination) -> Result<(), Error> {
        if (0..=self.at).find(|at| groups.has_slots(*at)) != Some(self.at) {
            return Ok(());
        }
        let reply = self.client.with(from_leader()).command(&["FUNCTION", "LIST", "WITHCODE"])?;
        let own = libraries(&reply).ok_or_else(|| Error::fatal("kvorum sent invalid libraries"))?;
        let mut missing = Vec::new();
        for node in &mut redis.nodes.connections {
            let theirs = node.libraries()?.unwrap_or_default();
            // A function may have moved to another library, so a changed library is removed too.
            for (name, _) in theirs.iter().filter(|library| !own.contains(library)) {
                node.require(&TALLY)?;
                node.require(&["FUNCTION", "DELETE", &String::from_utf8_lossy(name)])?;
            }
            missing.extend(own.iter().filter(|library| !theirs.contains(library)));
        }
        missing.into_iter().try_for_each(|(_, code)| redis.function(code))?;
        redis.indexes(&Indexes::of_kvorum(&self.client)?, true)
    }

    pub(super) fn record_if_due(&mut self) -> Result<(), Error> {
        let interval = RECORD_INTERVALS[usize::from(!self.has_unrecorded_work)];
        // A copy that is reported as complete is not repeated after an interruption.
        let has_copied = || Position::parse(&self.recorded).is_some_and(|it| it.stale != 0);
        let is_due = self.recorded_at.elapsed() >= interval
            || self.has_unrecorded_work && self.position.stale == 0 && has_copied();
        if is_due { self.record().map(drop) } else { Ok(()) }
    }

    pub(super) fn set_counts(&mut self, counts: Counts) {
        self.has_unrecorded_work |= std::mem::replace(&mut self.position.counts, counts) != counts;
    }

    pub(super) fn record_stop(&mut self, is_in_sync: bool) -> Result<(), Error> {
        self.position.owner = if is_in_sync { IN_SYNC } else { self.position.owner };
        self.record().map(drop)
    }

    /// Records the position, and returns the index of that entry.
    fn record(&mut self) -> Result<u64, Error> {
        let new = self.position.to_string();
        let index = keep(&self.client, &self.recorded, &new, self.position.index)?;
        self.recorded = new;
        self.recorded_at = Instant::now();
        self.has_unrecorded_work = false;
        Ok(index)
    }
}

/// Returns the keys that belong to the group at a position, and that it lacks.
pub(super) fn absent<'k>(
    groups: &Groups,
    at: usize,
    database: u8,
    keys: &'k [Vec<u8>],
) -> Result<Vec<&'k Vec<u8>>, Error> {
    let own = keys.iter().filter(|key| groups.position(key) == at);
    let (mut absent, keys): (Vec<_>, Vec<_>) = own.partition(|key| key.len() > KEY_BYTES_MAX);
    if keys.is_empty() {
        return Ok(absent);
    }
    let mut reads = TransactionBuilder::default();
    keys.iter().for_each(|key| reads.call(database, [&b"EXISTS"[..], key].into_iter()));
    let replies = groups.clients()[at].with(from_leader()).read_each(&reads).map_err(|error| {
        let has_moved = groups.have_slots_moved().unwrap_or(true);
        if has_moved { Error::transient(error.to_string()) } else { error.into() }
    })?;
    for (key, reply) in keys.into_iter().zip(replies) {
        match reply {
            Value::Integer(0) => absent.push(key),
            Value::Error(text) => return Err(kvorum_client::Error::failed(&text).into()),
            _ => {}
        }
    }
    Ok(absent)
}

fn from_leader() -> CallOptions {
    CallOptions { read_from: Some(ReadFrom::Leader), ..CallOptions::default() }
}

fn is_refusal(error: &kvorum_client::Error, reply: &str) -> bool {
    error.message().is_some_and(|message| reply.strip_prefix("ERR ") == Some(message))
}

/// Returns a group's position, which is empty if there is none.
pub(super) fn recorded(client: &Client) -> Result<String, Error> {
    let reply = client.with(from_leader()).command(&["CHANGES", "POSITION"]).map_err(explain)?;
    Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
}

/// Removes a group's position if it has one, and returns whether its export had stopped in sync.
pub(super) fn remove(client: &Client) -> Result<Option<bool>, Error> {
    loop {
        let position = recorded(client)?;
        if position.is_empty() {
            return Ok(None);
        }
        match keep(client, &position, "", 0) {
            // A running export has advanced it.
            Err(_) if recorded(client)? != position => {}
            result => {
                let is_in_sync = Position::parse(&position).is_some_and(|it| it.owner == IN_SYNC);
                return result.map(|_| Some(is_in_sync));
            }
        }
    }
}

/// Changes a position. If another one is recorded, the next session finds out whose it is.
fn keep(client: &Client, expected: &str, new: &str, index: u64) -> Result<u64, Error> {
    let words = ["CHANGES", "KEEP", expected, new, &index.to_string()];
    match client.with(CallOptions::default()).command(&words) {
        Ok(reply) => Ok(reply.as_integer().and_then(|it| it.try_into().ok()).unwrap_or(0)),
        Err(_) if recorded(client)? != expected => {
            Err(Error::transient("the recorded position of the export has changed"))
        }
        Err(error) => Err(explain(error)),
    }
}

fn explain(error: kvorum_client::Error) -> Error {
    match Error::from(error) {
        error if error.is_transient => error,
        error => Error::fatal(format!(
            "cannot record an export: {error}; following needs a user with all permissions"
        )),
    }
}

/// Returns the error for an export that finds a position other than its own.
pub(super) fn conflict(recorded: &str) -> Error {
    Error::fatal(match recorded {
        "" => format!(
            "the export was finished, or has made no progress for {} minutes; to copy the keys \
             again, use --replace",
            EXPORT_HOLD_MS / 60_000
        ),
        _ => {
            "another kvorum export has taken over, or the cluster was restored; run only one".into()
        }
    })
}
