//! Applies the replication stream of one shard in batches.
//!
//! A batch ends between two commands and outside `MULTI`, and records that offset. A transaction or
//! a command that exceeds one request takes several batches. All but the last record no offset, so
//! an interruption between them leads to a full copy.
//!
//! A shard writes only the keys of its own slots. The other keys in its stream belong to a slot
//! migration, after which the shards concerned are copied again.

mod ttls;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Read;
use std::sync::Arc;

use kvorum_commands::first_key;
use kvorum_formats::Problem;
use kvorum_protocol::Limits;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::{DATABASES, TRANSACTION_CALLS_MAX};
use kvorum_protocol::resp::{Args, Decoded, Decoder, ProtocolError, parse_integer};

use super::Context;
use super::ledger::{Ledger, State};
use super::shard::Progress;
use crate::groups::Groups;
use crate::redis::copy::{check_database, skipper};
use crate::redis::indexes::{Indexes, ONLY_DATABASE_0};
use crate::redis::psync::Offset;
use crate::redis::replay::{call_bytes, defines_index, is, translate};
use crate::redis::restore::{LOST_PENDING, Restore};
use crate::redis::topology::{Shard, Slots};
use crate::redis::unsupported::Screen;
use crate::redis::{Endpoint, Error, quoted};
use crate::target::{self, Target};
use ttls::Ttls;

/// The most bytes of the stream that are read for one batch.
const CHUNK_BYTES: usize = 512 << 10;

/// Commands that a source propagates without a client's write: expiry, eviction and messages.
const BACKGROUND: [&str; 5] = ["DEL", "UNLINK", "HDEL", "PUBLISH", "SPUBLISH"];

/// The most causes of skipped commands that are remembered, so that each is reported once.
const SKIPPED_MAX: usize = 1024;

/// The commands that are not committed yet, as encoded calls.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The end of each call in `bytes`.
    ends: Vec<usize>,
}

/// Turns the stream into import transactions.
pub(super) struct Applier<'a, 'c> {
    context: &'a Context<'a>,
    shard: &'a Shard,
    ledger: &'a mut Ledger<'c>,
    target: &'a mut Target,
    progress: &'a Progress,
    /// The most bytes of commands in one request.
    bytes_max: usize,
    rules: Rules,
    batch: Batch,
    args: Args,
    ttls: Ttls<'a>,
    screen: Screen,
    /// The causes for which commands were skipped.
    skipped: BTreeSet<String>,
    /// The search indexes that the target has after the batch.
    indexes: Indexes,
    /// The point before the command that is being processed.
    offset: Offset,
    is_in_multi: bool,
    /// The last point outside `MULTI`, unless it is committed: the number of calls before it, its
    /// offset and its database.
    boundary: Option<(usize, u64, u32)>,
}

impl<'a, 'c> Applier<'a, 'c> {
    pub(super) fn new(
        context: &'a Context<'a>,
        shard: &'a Shard,
        ledger: &'a mut Ledger<'c>,
        target: &'a mut Target,
        progress: &'a Progress,
        offset: Offset,
        screen: Screen,
    ) -> Applier<'a, 'c> {
        let source = Endpoint { address: shard.address.clone(), ..context.source.clone() };
        Applier {
            ttls: Ttls::new(source, Arc::clone(&context.halt), context.notify),
            context,
            screen,
            skipped: BTreeSet::new(),
            indexes: Indexes::default(),
            shard,
            ledger,
            bytes_max: target.request_bytes_max(),
            rules: Rules::of(target.cluster_version()),
            target,
            progress,
            batch: Batch::default(),
            args: Args::new(),
            boundary: Some((0, offset.bytes, offset.database)),
            offset,
            is_in_multi: false,
        }
    }

    /// Commits the starting point, and applies the stream until an error ends it.
    pub(super) fn run(mut self, mut stream: impl Read) -> Error {
        match self.ledger.retry(|| Indexes::of_kvorum(self.context.client)) {
            Ok(indexes) => self.indexes = indexes,
            Err(error) => return error,
        }
        let (mut decoder, mut args) = (Decoder::default(), Args::new());
        let (mut chunk, mut input) = (vec![0; CHUNK_BYTES], Vec::new());
        let mut step = || {
            // The commit itself can be what delays a TTL.
            for _ in 0..2 {
                self.correct_ttls()?;
                self.commit_complete()?;
            }
            if !self.is_in_multi {
                self.ttls.forget();
            }
            let count = stream.read(&mut chunk).map_err(|it| Error::transient(it.to_string()))?;
            input.extend_from_slice(&chunk[..count]);
            let used = self.decode(&input, &mut decoder, &mut args)?;
            input.drain(..used);
            Ok(())
        };
        loop {
            if let Err(error) = step() {
                return error;
            }
        }
    }

    /// Processes the complete commands at the start of `input`, and returns their length.
    fn decode(
        &mut self,
        input: &[u8],
        decoder: &mut Decoder,
        args: &mut Args,
    ) -> Result<usize, Error> {
        let mut rest = input;
        loop {
            let decoded = match decoder.decode(rest, &Limits::MAX, args) {
                // Redis accepts larger commands than kvorum does, and most of them can be split.
                Err(ProtocolError::RequestTooLarge { .. }) => {
                    *decoder = Decoder::default();
                    match split_command(rest) {
                        Ok(Some((words, consumed))) => {
                            self.command(&words).map(|()| Ok(Decoded::Skip { consumed }))?
                        }
                        Ok(None) => return Ok(input.len() - rest.len()),
                        Err(error) => Err(error),
                    }
                }
                decoded => decoded,
            };
            let decoded = decoded.map_err(|error| {
                let (shard, at) = (self.shard, self.offset.bytes);
                Error::fatal(format!("cannot read the stream of {shard} at offset {at}: {error}"))
            })?;
            let consumed = match decoded {
                Decoded::NeedMore { .. } => return Ok(input.len() - rest.len()),
                Decoded::Skip { consumed } => consumed,
                Decoded::Command { consumed } => {
                    self.command(&args.of(rest).from(0).collect::<Vec<_>>())?;
                    consumed
                }
            };
            rest = &rest[consumed..];
            self.offset.bytes = self.offset.bytes.saturating_add(consumed as u64);
            self.mark_boundary();
        }
    }

    fn mark_boundary(&mut self) {
        if !self.is_in_multi {
            self.boundary = Some((self.batch.ends.len(), self.offset.bytes, self.offset.database));
        }
    }

    fn correct_ttls(&mut self) -> Result<(), Error> {
        for ((database, key), time) in self.ttls.corrections() {
            self.push(database, &[b"PEXPIREAT", &key, time.to_string().as_bytes(), b"XX"])?;
            self.mark_boundary();
        }
        Ok(())
    }

    fn command(&mut self, words: &[&[u8]]) -> Result<(), Error> {
        if let Ok(database) = self.database() {
            self.ttls.note(self.offset.bytes, database, words);
        }
        match *words {
            [name] if is(name, "MULTI") => self.is_in_multi = true,
            [name] if is(name, "EXEC") => self.is_in_multi = false,
            [name, number] if is(name, "SELECT") => {
                self.offset.database = integer(number).unwrap_or(u32::MAX);
            }
            [name, ..] if is(name, "FUNCTION") && !self.shard.has_functions => {}
            [name, ..] if is(name, "FT.CREATE") && self.offset.database != 0 => {
                self.skip(words, &ONLY_DATABASE_0)?;
            }
            [_, name, ref rest @ ..] if defines_index(words) => {
                // A field can have these names too, but is followed by its type.
                let is_lost = |[option, argument]: &[&[u8]; 2]| {
                    is(option, "PHONETIC") && argument.starts_with(b"dm:")
                        || is(option, "TEMPORARY") && argument.iter().all(u8::is_ascii_digit)
                };
                if rest.array_windows().any(is_lost) {
                    self.skip(words, &"kvorum lacks the options PHONETIC and TEMPORARY")?;
                }
                self.copy_indexes(Some(name))?;
            }
            [name, ..] if is(name, "FLUSHALL") => self.flush(&self.shard.slots, 0..DATABASES)?,
            [name, ..] if is(name, "FLUSHDB") && self.is_in_reserved_database() => {}
            [name, ..] if is(name, "FLUSHDB") => {
                self.flush(&self.shard.slots, self.database()?..self.database()? + 1)?;
            }
            [name, _, _, ref ranges @ ..] if is(name, "TRIMSLOTS") => self.trim(ranges)?,
            [name, verb, slot, ..] if is(name, "CLUSTER") && is(verb, "FLUSHSLOT") => {
                self.trim(&[slot, slot])?;
            }
            // Valkey replicates the state of a slot migration.
            [name, verb, ..]
                if is(name, "CLUSTER") && (is(verb, "SETSLOT") || is(verb, "SYNCSLOTS")) => {}
            _ => match Restore::of(words).filter(|_| !self.is_in_reserved_database()) {
                Some(restore) if self.is_large(&restore) || restore.is_newer() => {
                    self.restore(words, &restore)?;
                }
                _ => self.replay(words)?,
            },
        }
        Ok(())
    }

    fn replay(&mut self, command: &[&[u8]]) -> Result<(), Error> {
        let mut pushed = Ok(());
        translate(command, self.bytes_max, self.rules, &mut |words| {
            if pushed.is_ok() {
                pushed = match self.screen.check(words) {
                    Ok(()) => self.database().and_then(|database| {
                        match self.target.reserved().check_command(database, words) {
                            Ok(()) => self.push(database, words),
                            Err(Problem::Unreadable(what)) => Err(Error::fatal(what)),
                            Err(cause) => self.skip(command, &cause),
                        }
                    }),
                    Err(cause) => self.skip(command, &cause),
                };
            }
        })
        .map_err(|reason| Error::fatal(format!("the source's command {reason}")))?;
        pushed
    }

    /// Leaves out a command that kvorum cannot apply, or fails unless the user has asked for that.
    fn skip(&mut self, words: &[&[u8]], cause: &dyn Display) -> Result<(), Error> {
        let cause = cause.to_string();
        if self.skipped.contains(&cause) {
            return Ok(());
        }
        let command = Vec::from_iter(words.iter().take(2).map(|it| quoted(it))).join(" ");
        let what = format!("the source's command {command}, and any like it: {cause}");
        if !skipper(self.context.options, self.context.notify)(&what) {
            return Err(Error::unsupported(&what));
        }
        self.skipped.extend((self.skipped.len() < SKIPPED_MAX).then_some(cause));
        Ok(())
    }

    fn database(&self) -> Result<u8, Error> {
        check_database(self.offset.database)
    }

    fn is_in_reserved_database(&self) -> bool {
        self.target.reserved().number().map(u32::from) == Some(self.offset.database)
    }

    fn flush(&mut self, slots: &Slots, databases: std::ops::Range<u8>) -> Result<(), Error> {
        let Some(command) = slots.flush_command() else { return Ok(()) };
        // A flush takes constant time only if its entry has not written before.
        self.commit_complete()?;
        let words: Vec<_> = command.iter().map(Vec::as_slice).collect();
        if slots.is_all() && databases.contains(&0) {
            self.indexes = Indexes::default();
        }
        if slots.is_all() && databases == (0..DATABASES) {
            // Unlike `FLUSHDB`, it skips a database that is reserved for Consul.
            self.push(0, &[b"FLUSHALL"])?;
        } else {
            databases.into_iter().try_for_each(|database| self.push(database, &words))?;
        }
        // Some releases of Redis drop their indexes with a flush of any database.
        if self.indexes.is_empty() { Ok(()) } else { self.copy_indexes(None) }
    }

    /// Gives the target the present search indexes of the source, where `name` may be a new alias.
    ///
    /// The copy has read definitions that are newer than its snapshot, so replaying a command could
    /// fail, or drop the wrong index through an alias that has moved.
    fn copy_indexes(&mut self, name: Option<&[u8]>) -> Result<(), Error> {
        if !self.shard.has_functions {
            return Ok(());
        }
        self.commit_complete()?;
        let &Context { source, client, notify, options, ref halt, .. } = self.context;
        let node = &mut source.connect(&self.shard.address, halt)?;
        let mut candidates = self.indexes.aliases();
        candidates.extend(name.map(Vec::from));
        let theirs =
            Indexes::to_import(node, &candidates, &Groups::one(client), &skipper(options, notify))?;
        for words in self.indexes.changes_to(&theirs) {
            self.push(0, &Vec::from_iter(words.iter().map(Vec::as_slice)))?;
        }
        self.indexes = theirs;
        Ok(())
    }

    /// Deletes the shard's keys in the slots between each two of `bounds`.
    fn trim(&mut self, bounds: &[&[u8]]) -> Result<(), Error> {
        let range = |[first, last]: &[&[u8]; 2]| Some(integer(first)?..=integer(last)?);
        let named = Slots::new(bounds.as_chunks::<2>().0.iter().filter_map(range));
        self.flush(&named.intersection(&self.shard.slots), 0..DATABASES)
    }

    /// Whether a value needs requests of its own.
    fn is_large(&self, restore: &Restore<'_>) -> bool {
        restore.payload.len() > self.target.limits().value_bytes_max.min(self.bytes_max / 2)
    }

    /// Stores a value whose payload is too large or too new for the target's `RESTORE`.
    fn restore(&mut self, words: &[&[u8]], restore: &Restore<'_>) -> Result<(), Error> {
        let &Restore { key, expires_at, payload } = restore;
        if !self.shard.slots.has_key(key) {
            return Ok(());
        }
        let (database, mut pushed) = (self.database()?, Ok(()));
        let stored = if self.is_large(restore) {
            self.commit_all()?;
            self.progress.count_command(true);
            self.ledger.guard(self.target)?;
            let before = self.target.counts().lost_pending;
            let stored = self.target.restore(database, key, expires_at, payload);
            self.target.flush()?;
            stored.map(|()| self.target.counts().lost_pending - before)
        } else {
            restore.commands(database, self.target.limits(), &mut |words| {
                if pushed.is_ok() {
                    pushed = self.push(database, words);
                }
            })
        };
        pushed?;
        match stored {
            Err(target::Error::File(error)) if error.is_unsupported() => {
                self.skip(words, &error.problem)?;
                // The source has replaced any former value.
                self.push(database, &[b"DEL", key])
            }
            Ok(1..) => self.skip(words, &LOST_PENDING),
            stored => Ok(stored.map(drop)?),
        }
    }

    /// Adds a command to the batch, unless its key belongs to another shard.
    fn push(&mut self, database: u8, words: &[&[u8]]) -> Result<(), Error> {
        let bytes = call_bytes(words);
        if !self.fits(bytes) {
            self.commit_complete()?;
        }
        if !self.fits(bytes) {
            self.commit_all()?;
        }
        let Batch { bytes, ends } = &mut self.batch;
        let start = Call::encode(database, words.iter().copied(), bytes);
        let slots = &self.shard.slots;
        if !slots.is_all()
            && first_key(self.args.load(Call::trusted(&bytes[start..])))
                .is_some_and(|key| !slots.has_key(key))
        {
            bytes.truncate(start);
            return Ok(());
        }
        ends.push(bytes.len());
        self.progress.count_command(!BACKGROUND.iter().any(|name| is(words[0], name)));
        Ok(())
    }

    fn fits(&self, bytes: usize) -> bool {
        let Batch { bytes: used, ends } = &self.batch;
        // Each call has a length in front of it, and the position is a call too.
        used.len() + size_of::<u32>() * ends.len() + bytes <= self.bytes_max
            && ends.len() + 1 < TRANSACTION_CALLS_MAX
    }

    /// Commits the calls before the boundary, with its offset.
    fn commit_complete(&mut self) -> Result<(), Error> {
        let Some((calls, bytes, database)) = self.boundary.take() else { return Ok(()) };
        self.commit(calls, State::At(Offset { id: self.offset.id.clone(), bytes, database }))?;
        self.progress.set_committed(Some(bytes));
        Ok(())
    }

    /// Commits all calls, although they end within a command or a transaction.
    fn commit_all(&mut self) -> Result<(), Error> {
        self.boundary = None;
        self.commit(self.batch.ends.len(), State::Incomplete(Some(self.offset.id.clone())))
    }

    fn commit(&mut self, count: usize, state: State) -> Result<(), Error> {
        let Batch { bytes, ends } = &mut self.batch;
        let mut start = 0;
        let call = |&end: &usize| Call::trusted(&bytes[std::mem::replace(&mut start, end)..end]);
        let calls: Vec<_> = ends[..count].iter().map(call).collect();
        self.ledger.commit(&calls, state)?;
        bytes.drain(..start);
        ends.drain(..count);
        ends.iter_mut().for_each(|end| *end -= start);
        Ok(())
    }
}

fn integer<T: TryFrom<i64>>(word: &[u8]) -> Option<T> {
    parse_integer(word)?.try_into().ok()
}

/// The arguments of a command, and its length.
type Split<'a> = (Vec<&'a [u8]>, usize);

/// Parses the command at the start of `input` without a limit. Returns `None` if it is incomplete.
fn split_command(input: &[u8]) -> Result<Option<Split<'_>>, ProtocolError> {
    let mut rest = input;
    let header = |rest: &mut &[u8]| {
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let number = rest.get(1..end).and_then(|digits| integer::<usize>(digits.trim_ascii_end()));
        *rest = &rest[end + 1..];
        number.map(Some).ok_or(ProtocolError::BulkLength)
    };
    let Some(count) = header(&mut rest)? else { return Ok(None) };
    let mut words = Vec::new();
    for _ in 0..count {
        let Some(length) = header(&mut rest)? else { return Ok(None) };
        let Some((word, after)) = rest.split_at_checked(length.saturating_add(2)) else {
            return Ok(None);
        };
        words.push(&word[..length]);
        rest = after;
    }
    Ok(Some((words, input.len() - rest.len())))
}
