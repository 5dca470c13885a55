//! Makes a Redis follow kvorum, with one *feed* for each group.
//!
//! A feed reads the present state of the keys that have changed ([`kvorum_commands::changes`]),
//! writes it to Redis, and then records its position in its group. Writing a key again is harmless,
//! so the exporter may be killed at any time. A single thread does all reads and writes, so an
//! older state of a key never follows a newer one, even if its slot moves.
//!
//! | event | result |
//! |---|---|
//! | a connection breaks, or kvorum has a failover | a new session from the recorded position |
//! | no journal reaches back to the position | a copy of all databases |
//! | Redis restarts or has a failover | the same, unless its keys may be its own |
//! | a flush or `SWAPDB` | a copy of these databases |
//! | another client writes to Redis | the export ends, because Redis may have the only copy |
//!
//! A copy removes only the keys that kvorum lacks, and overwrites the others.
//!
//! `feed` advances a position, `writer` applies the changes, `edits` makes commands of the
//! difference between two collections, and `guard` watches Redis.

mod edits;
mod feed;
pub(super) mod guard;
mod writer;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kvorum_client::Client;
use kvorum_commands::rdb::Loss;
use kvorum_protocol::limits::DATABASES;

use super::{Destination, check, describe_loss, is_empty};
use crate::Notify;
use crate::groups::Groups;
use crate::redis::connection::Connection;
use crate::redis::copy::identities;
use crate::redis::topology::Nodes;
use crate::redis::{Endpoint, Error, Indexes, Phase, Stop, default_if_refused};
use crate::target::Usage;
use feed::{Feed, Position};
use guard::{Guard, Seen};

/// The pause before a new session.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause between two reads while keys change, which makes the rounds larger and cheaper.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// Redis counts as in sync while it has everything that kvorum had this long ago.
const LAG_MAX: Duration = Duration::from_secs(1);

/// It is safe to switch when kvorum has had no writes for this long.
const IDLE_MIN: Duration = Duration::from_secs(2);

/// While a request to kvorum takes this long, writes to Redis and its restart could go unnoticed.
const UNWATCHED_MAX: Duration = Duration::from_secs(2);

/// How long a stopping export sends the writes that kvorum already has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The options of [`export_changes`].
#[derive(Clone, Copy, Debug)]
pub struct ExportOptions {
    /// Allows a Redis that has other data, and deletes that data.
    pub replaces: bool,
    /// Exports although Redis may run out of memory or evict keys.
    pub ignores_memory_max: bool,
    /// Leaves out the keys of a type that Redis lacks, instead of failing.
    pub skips_unsupported: bool,
}

/// The progress of [`export_changes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportStatus {
    /// The state, in which kvorum is the source.
    pub phase: Phase,
    /// The keys that were written or deleted.
    pub keys: u64,
    /// The age of the latest state of kvorum that Redis has completely.
    pub lag: Duration,
}

/// The state of an export that outlasts its sessions.
struct Export<'a> {
    endpoint: &'a Endpoint,
    client: &'a Client,
    options: ExportOptions,
    stop: &'a Stop,
    notify: Notify<'a>,
    /// Identifies this process in the positions.
    owner: u64,
    /// The latest state of Redis; `None` until this process has recorded a position.
    seen: Option<Seen>,
    /// Whether a request has taken [`UNWATCHED_MAX`] since those servers were last seen.
    was_unwatched: bool,
    /// The kinds of loss that are reported.
    losses: BTreeSet<Loss>,
    status: ExportStatus,
}

/// Copies kvorum's keys and functions to a Redis, and then their changes until `stop` is set.
/// Returns the last status, which is in sync only if Redis has all writes from before the stop.
///
/// # Errors
/// Redis has other data, another client writes to it, or either side refuses the export. A
/// connection that breaks after the start is not an error.
pub fn export_changes(
    endpoint: &Endpoint,
    client: &Client,
    options: ExportOptions,
    stop: &Stop,
    notify: Notify<'_>,
    report: &mut dyn FnMut(&ExportStatus),
) -> Result<ExportStatus, Error> {
    let status = ExportStatus { phase: Phase::Connecting, keys: 0, lag: Duration::ZERO };
    let (owner, seen, losses) = (rand::random(), None, BTreeSet::new());
    let mut export = Export {
        endpoint,
        client,
        options,
        stop,
        notify,
        owner,
        seen,
        was_unwatched: false,
        losses,
        status,
    };
    let mut last_error = None;
    loop {
        let error = match export.session(report) {
            Err(error) if error.is_transient && export.seen.is_some() => error,
            result => return result.map(|()| export.status),
        };
        if export.status.phase > Phase::Connecting || last_error.as_ref() != Some(&error) {
            notify(&format!("{error}; reconnecting"));
        }
        export.status.phase = Phase::Connecting;
        last_error = Some(error);
        report(&export.status);
        // Applications may return to Redis while kvorum is down, and a restart of Redis would hide
        // their writes.
        let look = |mut nodes| Guard::new(&mut nodes, options.ignores_memory_max)?.look(&mut nodes);
        if let Ok(seen) = Nodes::connect(endpoint).and_then(look) {
            export.check_writers(&seen)?;
        }
        if stop.wait(RETRY_PAUSE) {
            return Ok(export.status);
        }
    }
}

/// Removes the positions, which stops a running export and frees the journals. Returns whether
/// the export had stopped in sync, or `None` if there was none.
///
/// # Errors
/// A request failed.
pub fn finish_export(client: &Client) -> Result<Option<bool>, Error> {
    let groups = Groups::of(client)?;
    let removed = groups.clients().iter().map(feed::remove).collect::<Result<Vec<_>, _>>()?;
    Ok(removed.into_iter().flatten().min())
}

/// Returns whether an export has recorded a position, from which it can resume.
///
/// # Errors
/// A request failed.
pub fn has_export(client: &Client) -> Result<bool, Error> {
    Ok(!feed::recorded(&Groups::of(client)?.clients()[0])?.is_empty())
}

/// Fails if a Redis follows the store. An import may replace all keys, and that Redis may be its
/// source, which would then lose them too.
pub(in crate::redis) fn check_unfollowed(groups: &Groups) -> Result<(), Error> {
    let recorded = default_if_refused(feed::recorded(&groups.clients()[0]))?;
    Position::parse(&recorded).map_or(Ok(()), |Position { address, .. }| {
        Err(Error::fatal(format!(
            "Redis at {address} follows this cluster, so the import would replace its keys too; \
             run kvorum export --finish first"
        )))
    })
}

impl Export<'_> {
    /// Follows over one set of connections, until the stop.
    fn session(&mut self, report: &mut dyn FnMut(&ExportStatus)) -> Result<(), Error> {
        let (client, ignores) = (self.client, self.options.ignores_memory_max);
        let groups = self.unwatched(|| Groups::of(client))?;
        let usage = self.unwatched(|| Usage::of(&groups))?;
        let mut redis = Destination::connect(self.endpoint, Some(&groups), usage, true, ignores)?
            .skipping_unsupported(self.options.skips_unsupported);
        redis.sends_tallies = true;
        redis.aliases = self.unwatched(|| Indexes::of_kvorum(&groups.clients()[0]))?.aliases();
        check::unpaused(&mut redis.nodes)?;
        let guard = Guard::new(&mut redis.nodes, ignores)?;
        let seen = guard.look(&mut redis.nodes)?;
        let mut feeds = self.open_feeds(&groups, &mut redis, &seen)?;
        guard::take_over(&mut redis.nodes)?;
        // A broken connection may have delivered a tally without its write.
        self.seen = Some(guard.look(&mut redis.nodes)?);

        let (mut stopped_at, mut written_at, mut has_copied) = (None, Instant::now(), false);
        loop {
            if self.stop.is_set() {
                stopped_at.get_or_insert_with(Instant::now);
            }
            let mut is_idle = true;
            for feed in &mut feeds {
                let page = self.unwatched(|| feed.read())?;
                let seen = guard.look(&mut redis.nodes)?;
                self.check_writers(&seen)?;
                feed.set_counts(self.seen.insert(seen).total());
                is_idle &= !page.has_work();
                let applied = feed.apply(&page, &groups, &mut redis)?;
                // A second look separates the export's changes from those of the following pause.
                let seen = guard.look(&mut redis.nodes)?;
                self.check_writers(&seen)?;
                self.seen = Some(seen);
                self.status.keys += applied.keys;
                written_at = if applied.has_writes { Instant::now() } else { written_at };
                self.unwatched(|| feed.record_if_due())?;
            }
            let losses = redis.losses.iter().filter(|(loss, _)| self.losses.insert(**loss));
            losses.for_each(|loss| (self.notify)(&describe_loss(loss)));
            redis.warnings.drain(..).for_each(|line| (self.notify)(&line));

            let synced_at = feeds.iter().map(Feed::synced_at).min().flatten();
            self.status.lag = synced_at.map_or(Duration::ZERO, |at| at.elapsed());
            self.status.phase = match synced_at {
                None => Phase::Copying,
                Some(_) if self.status.lag > LAG_MAX || synced_at < stopped_at => Phase::CatchingUp,
                Some(_) if self.status.phase < Phase::InSync => Phase::InSync,
                Some(at) if at < written_at + IDLE_MIN => Phase::InSync,
                Some(_) => Phase::SafeToSwitch,
            };
            // A stop ends the first copy, but not the one that a `SWAPDB` has caused.
            has_copied |= synced_at.is_some();
            let goes_on = |at: Instant| {
                has_copied && self.status.phase < Phase::InSync && at.elapsed() < DRAIN_TIMEOUT
            };
            if stopped_at.is_some_and(|at| !goes_on(at)) {
                redis.evictions.check(&mut redis.nodes)?.inspect(|line| (self.notify)(line));
                let is_in_sync = self.status.phase >= Phase::InSync;
                return feeds.iter_mut().try_for_each(|feed| feed.record_stop(is_in_sync));
            }
            report(&self.status);
            if feeds.iter().all(Feed::is_current) {
                self.stop.wait(if is_idle { IDLE_PAUSE } else { BUSY_PAUSE });
            }
        }
    }

    /// Decides where each feed starts, and takes over its position.
    fn open_feeds(
        &mut self,
        groups: &Groups,
        redis: &mut Destination,
        seen: &Seen,
    ) -> Result<Vec<Feed>, Error> {
        let recorded =
            groups.clients().iter().map(feed::recorded).collect::<Result<Vec<_>, _>>()?;
        let (address, root) = (&self.endpoint.address, Position::parse(&recorded[0]));
        // A restored cluster has the position of its backup, but another id.
        let identities = identities(groups)?;
        let root = root.filter(|it| identities.contains(&it.cluster));
        let (has_started, servers) = (self.seen.is_some(), seen.fingerprint());
        if has_started && root.as_ref().is_none_or(|it| it.owner != self.owner) {
            return Err(feed::conflict(&recorded[0]));
        }
        let replaces = self.options.replaces && !has_started;
        let restarted = |when: &str| {
            format!("has restarted or was replaced while {when}, so it may have writes of its own")
        };
        match root.filter(|_| !replaces) {
            _ if has_started => {
                self.check_writers(seen)?;
                if self.was_unwatched {
                    check_empty(&mut redis.nodes, &restarted("kvorum was unreachable"))?;
                }
                for shard in self.seen.iter().flat_map(|before| seen.replaced_since(before)) {
                    check_resemblance(&mut redis.nodes.connections[shard], groups)?;
                }
            }
            Some(root) if root.servers == servers => {
                if seen.total().has_foreign_writes_since(root.counts) {
                    return Err(self.end_for_writers());
                }
            }
            Some(root) if root.address == *address => {
                check_empty(&mut redis.nodes, &restarted("no export ran"))?;
            }
            Some(Position { address, .. }) => {
                return Err(Error::fatal(format!(
                    "Redis at {address} follows this cluster, and only one can; run kvorum export \
                     --finish first, or pass --replace"
                )));
            }
            None if replaces => {}
            None => check_empty(&mut redis.nodes, "is not empty and has no export to resume")?,
        }
        let cluster = identities.last().cloned().unwrap_or_default();
        let start = Position::new(self.owner, cluster, address.clone(), seen);
        let mut feeds = Vec::new();
        for (at, recorded) in recorded.into_iter().enumerate() {
            let resumed = Position::parse(&recorded)
                .filter(|it| !replaces && it.servers == servers)
                .filter(|it| identities.contains(&it.cluster));
            feeds.push(Feed::open(groups, at, recorded, start.clone(), resumed.as_ref())?);
            self.seen = Some(seen.clone());
        }
        Ok(feeds)
    }

    /// Runs a request to kvorum, during which nothing watches Redis.
    fn unwatched<T>(&mut self, request: impl FnOnce() -> T) -> T {
        let (start, result) = (Instant::now(), request());
        self.was_unwatched |= start.elapsed() >= UNWATCHED_MAX;
        result
    }

    fn check_writers(&mut self, seen: &Seen) -> Result<(), Error> {
        let Some(before) = &self.seen else { return Ok(()) };
        if seen.has_foreign_writes_since(before) {
            return Err(self.end_for_writers());
        }
        self.was_unwatched = self.was_unwatched && !seen.replaced_since(before).is_empty();
        Ok(())
    }

    /// Ends the export for good, so that a restart does not overwrite what another client wrote.
    fn end_for_writers(&self) -> Error {
        // If this fails, a restart finds the same writes by the counts in the position.
        let _ = finish_export(self.client);
        Error::fatal(format!(
            "another client has written to Redis at {}, or it has evicted keys or been a replica, \
             so the export has ended and overwrites nothing more; to discard these changes and \
             follow again, pass --replace",
            self.endpoint.address
        ))
    }
}

/// Fails for this `cause` unless all shards are empty.
fn check_empty(nodes: &mut Nodes, cause: &str) -> Result<(), Error> {
    nodes.connections.iter_mut().try_for_each(|node| match is_empty(node)? {
        true => Ok(()),
        false => Err(needs_replace(&node.address, cause)),
    })
}

/// Fails if kvorum lacks most keys in a sample of a node, which then is another Redis.
fn check_resemblance(node: &mut Connection, groups: &Groups) -> Result<(), Error> {
    let (mut sampled, mut absent) = (0, 0);
    for database in node.databases()? {
        let Some(database) = u8::try_from(database).ok().filter(|it| *it < DATABASES) else {
            continue;
        };
        let (mut cursor, mut keys) = (node.select(database.into())?.then(|| "0".into()), vec![]);
        while cursor.is_some() && keys.is_empty() {
            keys = node.scan(&mut cursor)?;
        }
        sampled += keys.len();
        for at in 0..groups.clients().len() {
            absent += feed::absent(groups, at, database, &keys)?.len();
        }
    }
    if absent > sampled / 2 {
        let cause = "has returned with keys that kvorum lacks, so it may be another Redis";
        return Err(needs_replace(&node.address, cause));
    }
    Ok(())
}

fn needs_replace(address: &str, cause: &str) -> Error {
    Error::fatal(format!(
        "Redis at {address} {cause}; pass --replace to overwrite its keys, functions and indexes, \
         and to delete those that kvorum lacks"
    ))
}
