//! Stores the records and commands of an import.
//!
//! The keys of an RDB file simply replace keys. An AOF is different in two ways:
//!
//! - Its commands are only right for the data that precedes them, so the target must be empty.
//! - Redis expires nothing while it loads one, because a later command may extend a TTL. Every
//!   request therefore has `IMPORT ADVANCE` as its guard, so the cluster holds expired keys. The
//!   guard also ends a request at its first failed command, and makes all later ones fail.
//!   Each group of a sharded store has its own position, and its own order of commands.

use std::time::{Duration, Instant};

use super::Options;
use crate::redis::Indexes;
use crate::redis::replay::call_bytes;
use crate::target::{Batch, Error, Probe, Target, TargetError};
use kvorum_formats::Record;

/// How long the cluster holds expired keys after the last request, if the import is killed.
const HOLD_MS: &[u8] = b"900000";

/// The interval of requests to each group, which keep an idle group's position from expiring.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// The position that the guard expects while nothing has failed.
const LOADING: &[u8] = b"loading";

pub(super) struct Loader<'t> {
    pub(super) target: &'t mut Target,
    options: Options,
    state: State,
    /// The commands that are not sent yet, for each group.
    commands: Vec<Batch>,
    /// When all groups last got a request.
    renewed_at: Instant,
}

enum State {
    /// Nothing is written yet.
    New,
    Rdb,
    /// Holds the name of the import's position.
    Aof(String),
}

/// A command that empties the target.
type Flush = &'static [&'static [u8]];

/// Checks the rules that differ between an RDB file and an AOF. Returns the flushes to begin with.
pub(super) fn admit(target: &Target, is_aof: bool, options: Options) -> Result<Vec<Flush>, Error> {
    target.check_writable()?;
    let refuse = |what: &str| Err(Error::refused(what.to_owned()));
    if !is_aof {
        let what = "--replace applies only to an AOF; the keys of an RDB file replace those with \
                    the same names, and all others are kept";
        return if options.replaces { refuse(what) } else { Ok(Vec::new()) };
    }
    let (mut probe, mut flushes) = (Probe::new(&target.groups().clients()[0]), Vec::new());
    probe.require(&[b"IMPORT", b"ADVANCE", b"aof", b"", LOADING, HOLD_MS])?;
    // A flush also removes expired keys, which DBSIZE omits, so it runs whenever it is permitted.
    let (keys, libraries): (Flush, Flush) = (&[b"FLUSHALL"], &[b"FUNCTION", b"FLUSH"]);
    if options.replaces && probe.permits(keys)? {
        flushes.push(keys);
    } else {
        probe.require(&[b"DBSIZE"])?;
        probe.flush()?;
        let indexes = Indexes::of_kvorum_if_permitted(&target.groups().clients()[0]);
        let indexes = indexes.map_err(|error| Error::refused(error.to_string()))?;
        match target.keys()? {
            0 if indexes.as_ref().is_none_or(Indexes::is_empty) => {}
            _ if options.replaces => probe.require(keys)?,
            0 => return refuse("an AOF needs a target without search indexes; use --replace"),
            count => {
                return refuse(&format!(
                    "an AOF needs an empty target, but this one has {count} keys; use --replace \
                     to delete all of them first"
                ));
            }
        }
    }
    if options.replaces && probe.permits(libraries)? {
        flushes.push(libraries);
    } else if options.replaces && target.functions().is_some() {
        probe.require(libraries)?;
    }
    Ok(probe.flush().map(|()| flushes)?)
}

impl<'t> Loader<'t> {
    pub(super) fn new(target: &'t mut Target, options: Options) -> Loader<'t> {
        Loader {
            target,
            options,
            state: State::New,
            commands: Vec::new(),
            renewed_at: Instant::now(),
        }
    }

    /// Returns whether the target may have been changed.
    pub(super) fn has_begun(&self) -> bool {
        !matches!(self.state, State::New)
    }

    /// Prepares the target before the first write. A pipe reveals its kind only by then.
    pub(super) fn begin(&mut self, is_aof: bool) -> Result<(), Error> {
        let flushes = match self.state {
            State::New => admit(self.target, is_aof, self.options)?,
            State::Rdb if is_aof => {
                let what = "commands follow an RDB file that is not marked as an AOF's preamble; \
                            import it from a file instead of a pipe";
                return Err(Error::refused(what.to_owned()));
            }
            _ => return Ok(()),
        };
        if !is_aof {
            self.state = State::Rdb;
            return Ok(());
        }
        let name = format!("aof-{:016x}", rand::random::<u64>());
        let groups = self.target.groups().clients().len();
        for group in 0..groups {
            if let Err(error) = self.advance(group, &name, b"", LOADING) {
                (0..group).for_each(|begun| _ = self.end(begun, &name));
                return Err(error.into());
            }
        }
        let guard = [&b"IMPORT"[..], b"ADVANCE", name.as_bytes(), LOADING, LOADING, HOLD_MS];
        self.target.set_guard(Some(&guard))?;
        self.state = State::Aof(name);
        self.commands = vec![self.target.batch(); groups];
        for words in flushes {
            (0..groups).try_for_each(|group| self.command(group, 0, 0, words))?;
        }
        self.flush()
    }

    pub(super) fn record(&mut self, record: Record<'_>, is_aof: bool) -> Result<(), Error> {
        self.begin(is_aof)?;
        self.renew_positions()?;
        self.target.record(record)
    }

    /// Queues a command. A transaction of the AOF may span batches: the target is not in use.
    pub(super) fn command(
        &mut self,
        group: usize,
        offset: u64,
        database: u8,
        words: &[&[u8]],
    ) -> Result<(), Error> {
        self.renew_positions()?;
        // After another write in the same entry, a flush would have to scan all keys.
        let is_flush = words[0].get(..5).is_some_and(|it| it.eq_ignore_ascii_case(b"FLUSH"));
        let queued = &self.commands[group];
        let fits = queued.bytes() + call_bytes(words) <= self.target.request_bytes_max();
        if is_flush || !fits || queued.is_full() {
            self.submit(group)?;
        }
        self.commands[group].command(offset, database, words);
        Ok(())
    }

    /// Periodically submits the batch of every group, even if it has only the guard.
    fn renew_positions(&mut self) -> Result<(), TargetError> {
        if self.commands.len() < 2 || self.renewed_at.elapsed() < RENEWAL_INTERVAL {
            return Ok(());
        }
        self.renewed_at = Instant::now();
        for (group, queued) in self.commands.iter_mut().enumerate() {
            let batch = std::mem::replace(queued, self.target.batch());
            self.target.submit(group, batch)?;
        }
        Ok(())
    }

    fn submit(&mut self, group: usize) -> Result<(), TargetError> {
        let batch = std::mem::replace(&mut self.commands[group], self.target.batch());
        if batch.is_empty() { Ok(()) } else { self.target.submit(group, batch) }
    }

    /// Waits until everything is stored.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        (0..self.commands.len()).try_for_each(|group| self.submit(group))?;
        Ok(self.target.flush()?)
    }

    /// Ends the hold on expired keys. Fails if any request has, even one whose reply is lost.
    pub(super) fn finish(&mut self) -> Result<(), TargetError> {
        let State::Aof(name) = &self.state else { return Ok(()) };
        let name = name.clone();
        let mut result = self.target.flush();
        for group in 0..self.commands.len() {
            result = result.and(self.end(group, &name));
        }
        result
    }

    fn end(&mut self, group: usize, name: &str) -> Result<(), TargetError> {
        let ended = self.advance(group, name, LOADING, b"");
        if matches!(ended, Err(TargetError::Command { .. })) {
            let _ = self.advance(group, name, kvorum_commands::IMPORT_FAILED.as_bytes(), b"");
        }
        ended
    }

    fn advance(
        &mut self,
        group: usize,
        name: &str,
        from: &[u8],
        to: &[u8],
    ) -> Result<(), TargetError> {
        let hold_ms = if to.is_empty() { b"1" } else { HOLD_MS };
        let mut batch = Batch::default();
        batch.command(0, 0, &[b"IMPORT", b"ADVANCE", name.as_bytes(), from, to, hold_ms]);
        self.target.submit(group, batch)?;
        self.target.flush()
    }
}
