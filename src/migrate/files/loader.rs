//! Stores the records and commands of an import.
//!
//! The keys of an RDB file simply replace keys. An AOF is different in two ways:
//!
//! - Its commands are only right for the data that precedes them, so the target must be empty.
//! - Redis expires nothing while it loads one, because a later command may extend a TTL. Every
//!   request therefore has `IMPORT ADVANCE` as its guard, so the cluster holds expired keys. The
//!   guard also ends a request at its first failed command, and makes all later ones fail.

use super::Record;
use super::import::{Failure, Options};
use crate::redis::replay::call_bytes;
use crate::target::{Batch, Target, TargetError};

/// How long the cluster holds expired keys after the last request, if the import is killed.
const HOLD_MS: &[u8] = b"900000";

/// The position that the guard expects while nothing has failed.
const LOADING: &[u8] = b"loading";

pub(super) struct Loader<'t> {
    pub(super) target: &'t mut Target,
    options: Options,
    state: State,
    commands: Batch,
}

enum State {
    /// Nothing is written yet.
    New,
    Rdb,
    /// Holds the name of the import's position.
    Aof(String),
}

/// Checks the rules that differ between an RDB file and an AOF.
pub(super) fn admit(target: &Target, is_aof: bool, options: Options) -> Result<(), Failure> {
    let refusal = match (is_aof, options.replaces) {
        (false, true) => "--replace applies only to an AOF; the keys of an RDB file replace those \
                          with the same names, and all others are kept"
            .to_owned(),
        (true, false) => match target.keys()? {
            0 => return Ok(()),
            keys => format!(
                "an AOF needs an empty target, but this one has {keys} keys; use --replace to \
                 delete all of them first"
            ),
        },
        _ => return Ok(()),
    };
    Err(Failure::Refused(refusal))
}

impl<'t> Loader<'t> {
    pub(super) fn new(target: &'t mut Target, options: Options) -> Loader<'t> {
        Loader { target, options, state: State::New, commands: Batch::default() }
    }

    /// Returns whether the target may have been changed.
    pub(super) fn has_begun(&self) -> bool {
        !matches!(self.state, State::New)
    }

    /// Prepares the target before the first write. A pipe reveals its kind only by then.
    pub(super) fn begin(&mut self, is_aof: bool) -> Result<(), Failure> {
        match self.state {
            State::New => admit(self.target, is_aof, self.options)?,
            State::Rdb if is_aof => {
                let what = "commands follow an RDB file that is not marked as an AOF's preamble; \
                            import it from a file instead of a pipe";
                return Err(Failure::Refused(what.to_owned()));
            }
            _ => return Ok(()),
        }
        if !is_aof {
            self.state = State::Rdb;
            return Ok(());
        }
        let name = format!("aof-{:016x}", rand::random::<u64>());
        self.advance(&name, b"", LOADING)?;
        let guard = [&b"IMPORT"[..], b"ADVANCE", name.as_bytes(), LOADING, LOADING, HOLD_MS];
        self.target.set_guard(Some(&guard))?;
        (self.state, self.commands) = (State::Aof(name), self.target.batch());
        if self.options.replaces {
            self.command(0, 0, &[b"FLUSHALL"])?;
            self.command(0, 0, &[b"FUNCTION", b"FLUSH"])?;
        }
        self.flush()
    }

    pub(super) fn record(&mut self, record: Record<'_>, is_aof: bool) -> Result<(), Failure> {
        self.begin(is_aof)?;
        Ok(self.target.record(record)?)
    }

    /// Queues a command. A transaction of the AOF may span batches: nobody uses the target yet.
    pub(super) fn command(
        &mut self,
        offset: u64,
        database: u8,
        words: &[&[u8]],
    ) -> Result<(), Failure> {
        // After another write in the same entry, a flush would have to scan all keys.
        let is_flush = words[0].get(..5).is_some_and(|it| it.eq_ignore_ascii_case(b"FLUSH"));
        let fits = self.commands.bytes() + call_bytes(words) <= self.target.request_bytes_max();
        if is_flush || !fits || self.commands.is_full() {
            self.submit()?;
        }
        self.commands.command(offset, database, words);
        Ok(())
    }

    fn submit(&mut self) -> Result<(), TargetError> {
        let batch = std::mem::replace(&mut self.commands, self.target.batch());
        if batch.is_empty() { Ok(()) } else { self.target.submit(batch) }
    }

    /// Waits until everything is stored.
    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.submit()?;
        Ok(self.target.flush()?)
    }

    /// Ends the hold on expired keys. Fails if any request has, even one whose reply is lost.
    pub(super) fn finish(&mut self) -> Result<(), TargetError> {
        let State::Aof(name) = &self.state else { return Ok(()) };
        let name = name.clone();
        let (flushed, finished) = (self.target.flush(), self.advance(&name, LOADING, b""));
        if matches!(finished, Err(TargetError::Command { .. })) {
            let _ = self.advance(&name, kvorum_commands::IMPORT_FAILED.as_bytes(), b"");
        }
        flushed.and(finished)
    }

    fn advance(&mut self, name: &str, from: &[u8], to: &[u8]) -> Result<(), TargetError> {
        let hold_ms = if to.is_empty() { b"1" } else { HOLD_MS };
        let mut batch = Batch::default();
        batch.command(0, 0, &[b"IMPORT", b"ADVANCE", name.as_bytes(), from, to, hold_ms]);
        self.target.submit(batch)?;
        self.target.flush()
    }
}
