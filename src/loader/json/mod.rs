//! Imports pairs from JSON lines or a JSON array, in UTF-8 or UTF-16.
//!
//! The other imports write through `Target`, which sends several batches at once and needs slots to
//! stay in place. A JSON file may repeat a key, whose last line must win, and is imported while
//! slots move. So this module orders its own writes, and repeats a failed batch line by line.

mod collections;
mod consul;
mod foreign;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use kvorum_client::{
    self as client, CallOptions, Client, Pipeline, PipelineOptions, Ticket, Value,
};
use kvorum_commands::ConsulDatabase;
use kvorum_formats::json::{
    Content, DeferredMetadata, Expiry, Object, PAIR_BYTES_MAX, Pair, Stop, parse_object,
    read_documents,
};
use kvorum_formats::utf8;
use kvorum_protocol::command::{Check, Expected, TransactionBuilder};
use kvorum_protocol::limits::{DATABASES, KEY_BYTES_MAX};
use kvorum_protocol::shards::parse_moved;

use crate::groups::Groups;
use crate::target::{Capacity, TargetError, with_remedy};
use crate::{Notify, unix_time_ms};
use collections::{Held, Open};
use foreign::foreign_format;

/// The maximum number of writes in flight.
const WRITES_IN_FLIGHT: usize = 4096;

/// Larger values are sent alone. A server closes the connection on an oversized request, which
/// would leave the outcome of other requests on it unknown.
const PIPELINED_BYTES_MAX: usize = 1 << 20;

/// A batch is sent when its keys and values have this many bytes, or [`WRITES_IN_FLIGHT`] pairs.
const BATCH_BYTES: usize = 256 << 10;

const NO_END: &str = "the export lacks its last line";

/// The reason that an import stopped.
#[derive(Debug)]
pub enum ImportError {
    /// The file cannot be read.
    File {
        /// The file.
        path: PathBuf,
        /// The operating system error.
        source: io::Error,
    },
    /// A line is not a valid pair, or the cluster rejected it.
    Line {
        /// The file.
        path: PathBuf,
        /// The line number, from 1; `None` if it is unknown.
        line: Option<u64>,
        /// The error message.
        what: String,
        /// How many pairs are stored.
        stored: u64,
    },
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportError::File { path, source } => {
                write!(f, "{}: {source}; check the path", path.display())
            }
            ImportError::Line { path, line, what, stored } => {
                write!(f, "{}", path.display())?;
                if let Some(line) = line {
                    write!(f, ":{line}")?;
                }
                let advice = if *stored > 0 { "; it is safe to import again" } else { "" };
                write!(f, ": {what}; {stored} pairs are stored{advice}")
            }
        }
    }
}

/// The settings of an import.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether pairs are only checked and counted.
    pub is_dry_run: bool,
    /// Whether a pair is skipped if its key exists.
    pub keeps_existing: bool,
    /// Whether an export that lacks lines is imported as far as it is whole.
    pub allows_truncated: bool,
    /// Whether a database is skipped if only one of the stores has Consul's keys in it.
    pub skips_unsupported: bool,
}

/// The libraries and indexes of an input, and the counts of its skipped data.
#[derive(Default)]
pub struct Rest {
    /// Whether the input has nothing but whitespace.
    pub is_blank: bool,
    /// The number of pairs that were skipped, because they had expired.
    pub expired: u64,
    /// The pending entries of streams that were dropped, because their entries are deleted.
    pub lost_pending: u64,
    /// The code of the function libraries, which the caller stores.
    pub libraries: Vec<Vec<u8>>,
    /// The commands that define search indexes, which the caller stores.
    pub indexes: Vec<Vec<Vec<u8>>>,
}

/// The result of a complete import.
pub struct Imported {
    /// The number of pairs that were stored.
    pub stored: u64,
    /// The number of pairs whose key existed.
    pub kept: u64,
    /// The libraries, the indexes and the skipped data.
    pub rest: Rest,
    groups: Groups,
    capacity: Option<Capacity>,
    written: [bool; DATABASES as usize],
}

impl Imported {
    /// Checks that the store has evicted no keys since the import began.
    ///
    /// # Errors
    /// It has. If that `is_allowed`, it causes only a warning.
    pub fn check_evictions(&self, is_allowed: bool, notify: Notify<'_>) -> Result<(), TargetError> {
        let Some(capacity) = &self.capacity else { return Ok(()) };
        let is_written = |database| self.written[usize::from(database)];
        capacity.check_evictions(&self.groups, is_written, is_allowed, |warning| notify(&warning))
    }
}

/// Skips leading whitespace. Returns the line number and value of the first other byte.
fn skip_space(input: &mut impl BufRead) -> io::Result<(u64, Option<u8>)> {
    let mut line = 1;
    loop {
        let buffered = input.fill_buf()?;
        let space = buffered.len() - buffered.trim_ascii_start().len();
        line += buffered[..space].iter().filter(|byte| **byte == b'\n').count() as u64;
        let first = buffered.get(space).copied();
        let is_end = buffered.is_empty();
        input.consume(space);
        if first.is_some() || is_end {
            return Ok((line, first));
        }
    }
}

/// Returns the pair's value if the binary protocol's SET request can store it.
fn plain_value(pair: &Pair) -> Option<&[u8]> {
    match &pair.value {
        Content::String(value) if pair.database == 0 && pair.expiry.is_none() => Some(value),
        _ => None,
    }
}

/// Adds the commands that store a pair. Repeating them changes nothing. If the import `keeps`
/// existing keys, the whole transaction runs only if the key is absent.
fn add_commands(pair: &Pair, keeps: bool, writes: &mut TransactionBuilder) {
    // The server refuses the commands of a longer key.
    if keeps && pair.key.len() <= KEY_BYTES_MAX {
        let (database, expected) = (pair.database, Expected::Exists(false));
        writes.check(&Check { database, key: &pair.key, expected });
    }
    let mut add = |words: &[&[u8]]| writes.call(pair.database, words.iter().copied());
    match (&pair.value, pair.expiry) {
        (Content::String(value), None) => add(&[b"SET", &pair.key, value]),
        (Content::String(value), Some(Expiry::After(ms))) => {
            add(&[b"SET", &pair.key, value, b"PX", ms.to_string().as_bytes()]);
        }
        (Content::String(value), Some(Expiry::At(ms))) => {
            add(&[b"SET", &pair.key, value, b"PXAT", ms.to_string().as_bytes()]);
        }
        (Content::Item { value, flags, is_stale }, expiry) => {
            add(&[b"MCSET", &pair.key, value, b"FLAGS", flags.to_string().as_bytes()]);
            if *is_stale {
                add(&[b"MCDEL", &pair.key, b"INVALIDATE"]);
            }
            if let Some(expiry) = expiry {
                expiry.set(&pair.key, &mut add);
            }
        }
        (Content::Collection(part), expiry) => {
            add(&[b"DEL", &pair.key]);
            part.create(&pair.key, &mut add);
            part.commands(&pair.key, &mut DeferredMetadata::default(), &mut add);
            if let Some(expiry) = expiry {
                expiry.set(&pair.key, &mut add);
            }
        }
    }
}

/// The import of one file.
pub struct Import<'a> {
    path: &'a Path,
    client: &'a Client,
    /// Divides a batch. All other writes go through `client`, which follows slots that move.
    groups: Groups,
    /// Whether pairs are only checked and counted.
    is_dry_run: bool,
    keeps_existing: bool,
    /// The number of pairs whose key existed.
    kept: u64,
    allows_truncated: bool,
    skips_unsupported: bool,
    /// The number of lines so far of an export that has begun, and has not ended.
    export_lines: Option<u64>,
    /// The database of Consul's keys, if the export has named it.
    consul: Option<ConsulDatabase>,
    /// Whether the keys of each database are imported, once the export has had one.
    admitted: [Option<bool>; DATABASES as usize],
    /// Whether each database may have received keys.
    written: [bool; DATABASES as usize],
    rest: Rest,
    pipeline: Pipeline,
    /// The line number of each pair in flight.
    lines: HashMap<Ticket, u64>,
    /// Pairs with their lines, to be stored in one transaction after those in the pipeline. The
    /// pipeline supports only strings in database 0 without an expiry time.
    batch: Vec<(u64, Pair)>,
    batch_bytes: usize,
    /// The collection of the last line with an offset, unless it is complete.
    open: Option<Open<'a>>,
    stored: u64,
    /// The limits and the evictions of the store at the start.
    capacity: Option<Capacity>,
    notify: Notify<'a>,
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> Import<'a> {
    /// Connects to the store. `path` names the input in errors, and `progress` receives the number
    /// of pairs so far.
    ///
    /// # Errors
    /// The store or its map is unavailable.
    pub fn new(
        client: &'a Client,
        path: &'a Path,
        Options { is_dry_run, keeps_existing, allows_truncated, skips_unsupported }: Options,
        notify: Notify<'a>,
        progress: &'a mut dyn FnMut(u64),
    ) -> Result<Import<'a>, client::Error> {
        let pipeline = client.pipeline(PipelineOptions::default())?;
        let groups = if is_dry_run { Groups::one(client) } else { Groups::of(client)? };
        // A store that cannot report its limits may still take the pairs.
        let capacity = (!is_dry_run).then(|| Capacity::of(&groups).ok()).flatten();
        Ok(Import {
            path,
            client,
            groups,
            is_dry_run,
            keeps_existing,
            kept: 0,
            allows_truncated,
            skips_unsupported,
            export_lines: None,
            consul: None,
            admitted: Default::default(),
            written: Default::default(),
            rest: Rest::default(),
            pipeline,
            lines: HashMap::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            open: None,
            stored: 0,
            capacity,
            notify,
            progress,
        })
    }

    /// Stores all pairs of the input.
    ///
    /// # Errors
    /// The input is unreadable, or a pair is invalid or rejected. Earlier pairs may be stored.
    pub fn run(mut self, input: &mut dyn BufRead) -> Result<Imported, ImportError> {
        self.run_lines(input)?;
        let Import { stored, kept, rest, groups, capacity, written, .. } = self;
        Ok(Imported { stored, kept, rest, groups, capacity, written })
    }

    fn run_lines(&mut self, input: &mut dyn BufRead) -> Result<(), ImportError> {
        let mut input = utf8(input);
        let (first_line, first) =
            skip_space(&mut input).map_err(|error| self.unreadable(None, error))?;
        self.rest.is_blank = first.is_none();
        if first == Some(b'[') {
            // An array may be a single line of any length.
            return self.run_documents(input, first_line);
        }
        let mut line = Vec::new();
        for number in first_line.. {
            let is_first = number == first_line;
            line.clear();
            let read = input.by_ref().take(PAIR_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line);
            match read {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    self.cut_off(Some(number), &error.to_string())?;
                    break;
                }
                Err(error) => return Err(self.unreadable(Some(number), error)),
            }
            match line.trim_ascii() {
                b"" => continue,
                b"{" if is_first => return self.run_documents(line.chain(input), number),
                _ => {}
            }
            let object = match line.len() {
                ..=PAIR_BYTES_MAX => parse_object(&line),
                _ => Err(format!("the line is longer than {PAIR_BYTES_MAX} bytes")),
            };
            let is_unfinished = line.len() <= PAIR_BYTES_MAX && !line.ends_with(b"\n");
            match object {
                Ok(object) => self.add(number, object)?,
                Err(what) if is_first => {
                    return Err(self.stop_at(number, foreign_format(&line).unwrap_or(what)));
                }
                Err(what)
                    if is_unfinished && (self.export_lines.is_some() || self.allows_truncated) =>
                {
                    self.cut_off(Some(number), &what)?;
                }
                Err(what) => return Err(self.stop_at(number, what)),
            }
        }
        self.finish()
    }

    /// Like `run_lines`, for arrays and multi-line objects.
    fn run_documents(&mut self, mut input: impl io::Read, line: u64) -> Result<(), ImportError> {
        let mut failure = None;
        let mut store =
            |line, object| self.add(line, object).map_err(|it| failure = Some(it)).is_ok();
        match read_documents(&mut input, line, &mut store) {
            Ok(()) => self.finish(),
            Err(Stop::Input(error)) => Err(self.unreadable(None, error)),
            Err(Stop::NoPair { line, what }) => Err(self.stop_at(line, what)),
            Err(Stop::Taker) => Err(failure.expect("the callback has failed")),
        }
    }

    fn add(&mut self, line: u64, object: Object) -> Result<(), ImportError> {
        self.export_lines = self.export_lines.map(|lines| lines + 1);
        match object {
            Object::Pair(pair) => self.store(line, pair)?,
            Object::Function(code) => self.rest.libraries.push(code),
            Object::Search(words) => self.rest.indexes.push(words),
            Object::Consul { database, is_shared } => {
                self.consul = Some(ConsulDatabase { number: database, is_shared });
            }
            Object::Begin => {
                if self.export_lines.replace(1).is_some() {
                    self.cut_off(Some(line), NO_END)?;
                }
                self.consul = None;
                self.admitted.fill(None);
            }
            Object::End(written) => match self.export_lines.take() {
                None => self.cut_off(Some(line), "the export lacks its first line")?,
                Some(lines) if lines != written => {
                    let what = format!("the export has {lines} lines instead of {written}");
                    self.cut_off(Some(line), &what)?;
                }
                Some(_) => {}
            },
        }
        Ok(())
    }

    /// Fails because a part of the input is missing, or only warns if that is allowed.
    fn cut_off(&mut self, line: Option<u64>, what: &str) -> Result<(), ImportError> {
        if self.allows_truncated {
            (self.notify)(&format!("warning: the input is cut off or edited: {what}"));
            return Ok(());
        }
        self.flush()?;
        let remedy = "the input is cut off or edited, so export it again, or use --allow-truncated";
        Err(self.stop(line, format!("{what}; {remedy}")))
    }

    fn store(&mut self, line: u64, pair: Pair) -> Result<(), ImportError> {
        if !self.admits(line, pair.database)? {
            return Ok(());
        }
        self.written[usize::from(pair.database)] = true;
        let has_offset = matches!(&pair.value, Content::Collection(part) if part.offset.is_some());
        let is_replaced = |open: &mut Open<'_>| !has_offset && open.is_at(pair.database, &pair.key);
        if let Some(open) = self.open.take_if(is_replaced) {
            self.close(open)?;
        }
        match pair {
            Pair { database, key, value: Content::Collection(part), expiry } => {
                self.store_elements(Held { line, database, key, part, expiry })
            }
            pair => self.send(line, pair),
        }
    }

    /// Stores all that remains at the end of the input.
    fn finish(&mut self) -> Result<(), ImportError> {
        self.open.take().map_or(Ok(()), |open| self.close(open))?;
        if self.export_lines.is_some() {
            self.cut_off(None, NO_END)?;
        }
        let is_written = |database| self.written[usize::from(database)];
        if let Some(warning) = self.capacity.as_ref().and_then(|it| it.reserved.warning(is_written))
        {
            (self.notify)(&warning);
        }
        self.flush()
    }

    /// Stores a string, or a whole collection that fits in a request.
    fn send(&mut self, line: u64, pair: Pair) -> Result<(), ImportError> {
        // Storing an expired pair could only delete an existing key.
        if pair.expiry.is_some_and(|it| it.has_passed(unix_time_ms())) {
            self.rest.expired += 1;
            return Ok(());
        }
        if self.is_dry_run {
            self.count(1);
            return Ok(());
        }
        let bytes = match &pair.value {
            Content::String(value) | Content::Item { value, .. } => value.len(),
            Content::Collection(part) => part.bytes(&pair.key),
        };
        if bytes > PIPELINED_BYTES_MAX {
            // An earlier line may have the same key.
            self.flush()?;
            return self.store_alone(line, &pair);
        }
        if let Some(value) =
            plain_value(&pair).filter(|_| self.batch.is_empty() && !self.keeps_existing)
        {
            return match self.pipeline.set(&pair.key, value) {
                Ok(ticket) => {
                    self.lines.insert(ticket, line);
                    self.take_answers(WRITES_IN_FLIGHT)
                }
                Err(error) => Err(self.stop_at(line, error.to_string())),
            };
        }
        self.batch_bytes += pair.key.len() + bytes;
        self.batch.push((line, pair));
        let is_full = self.batch_bytes >= BATCH_BYTES || self.batch.len() >= WRITES_IN_FLIGHT;
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Stores all pairs that were passed to `send`.
    fn flush(&mut self) -> Result<(), ImportError> {
        self.take_answers(0)?;
        self.batch_bytes = 0;
        let mut by_group = BTreeMap::<usize, Vec<_>>::new();
        for (line, pair) in self.batch.drain(..) {
            by_group.entry(self.groups.position(&pair.key)).or_default().push((line, pair));
        }
        let (mut remaining, mut is_map_stale) = (Vec::new(), false);
        for (group, mut batch) in by_group {
            if self.keeps_existing {
                self.remove_existing(group, &mut batch);
            }
            let mut writes = TransactionBuilder::default();
            batch.iter().for_each(|(_, pair)| add_commands(pair, self.keeps_existing, &mut writes));
            let calls = self.groups.clients()[group].with(CallOptions::default());
            match (batch.len() > 1).then(|| calls.write_all(&writes)) {
                Some(Ok(())) => self.count(batch.len() as u64),
                Some(Err(error)) if error.message().and_then(parse_moved).is_some() => {
                    is_map_stale = true;
                    remaining.extend(batch);
                }
                Some(Err(_)) | None => remaining.extend(batch),
            }
        }
        if is_map_stale && let Ok(groups) = Groups::of(self.client) {
            self.groups = groups;
        }
        // After a failure this finds the line to report. Storing a pair again is harmless.
        remaining.sort_by_key(|(line, _)| *line);
        remaining.iter().try_for_each(|(line, pair)| self.store_alone(*line, pair))
    }

    /// Removes the pairs whose keys exist, so that the checks of the others are likely to pass.
    fn remove_existing(&mut self, group: usize, batch: &mut Vec<(u64, Pair)>) {
        let mut reads = TransactionBuilder::default();
        for (_, pair) in batch.iter() {
            reads.call(pair.database, [&b"EXISTS"[..], &pair.key].into_iter());
        }
        let replies = self.groups.clients()[group].with(CallOptions::default()).read_each(&reads);
        // After a failure, the checks decide alone.
        let (mut replies, mut seen) = (replies.unwrap_or_default().into_iter(), HashSet::new());
        batch.retain(|(_, pair)| {
            let is_new = replies.next() != Some(Value::Integer(1))
                && seen.insert((pair.database, pair.key.clone()));
            self.kept += u64::from(!is_new);
            is_new
        });
    }

    fn store_alone(&mut self, line: u64, pair: &Pair) -> Result<(), ImportError> {
        let calls = self.client.with(CallOptions::default());
        let stored = match plain_value(pair).filter(|_| !self.keeps_existing) {
            Some(value) => calls.set(&pair.key, value).map(|_| true),
            None => {
                let mut writes = TransactionBuilder::default();
                add_commands(pair, self.keeps_existing, &mut writes);
                calls.write_each(&writes).and_then(|replies| {
                    match replies.iter().flatten().find(|it| matches!(it, Value::Error(_))) {
                        Some(Value::Error(message)) => Err(client::Error::failed(message)),
                        _ => Ok(replies.is_some()),
                    }
                })
            }
        };
        let is_stored = stored.map_err(|error| self.stop(Some(line), with_remedy(&error)))?;
        self.count_one(is_stored);
        Ok(())
    }

    /// Counts a pair that was stored, or whose key was kept.
    fn count_one(&mut self, is_stored: bool) {
        self.kept += u64::from(!is_stored);
        self.count(is_stored.into());
    }

    fn count(&mut self, stored: u64) {
        self.stored += stored;
        (self.progress)(self.stored);
    }

    /// Waits until at most `under_way` pairs are in flight. After a failure, waits for all, so that
    /// the earlier pairs are stored.
    fn take_answers(&mut self, under_way: usize) -> Result<(), ImportError> {
        let mut failed: Option<(u64, client::Error)> = None;
        while failed.is_some() || self.pipeline.in_flight() + self.pipeline.ready() > under_way {
            let Some((ticket, answer)) = self.pipeline.next() else { break };
            let line = self.lines.remove(&ticket).expect("each pair in flight has a line");
            match answer {
                Ok(_) => self.stored += 1,
                Err(error) if failed.as_ref().is_none_or(|(first, _)| line < *first) => {
                    failed = Some((line, error));
                }
                Err(_) => {}
            }
        }
        (self.progress)(self.stored);
        match failed {
            Some((line, error)) => Err(self.stop(Some(line), with_remedy(&error))),
            None => Ok(()),
        }
    }

    /// Converts an input error: an I/O failure or invalid text.
    fn unreadable(&mut self, line: Option<u64>, error: io::Error) -> ImportError {
        if error.kind() != ErrorKind::InvalidData {
            return ImportError::File { path: self.path.to_owned(), source: error };
        }
        match self.flush() {
            Ok(()) => self.stop(line, error.to_string()),
            Err(earlier) => earlier,
        }
    }

    /// Stores all earlier pairs, then returns the error for this line.
    fn stop_at(&mut self, line: u64, what: String) -> ImportError {
        match self.flush() {
            Ok(()) => self.stop(Some(line), what),
            Err(earlier) => earlier,
        }
    }

    fn stop(&self, line: Option<u64>, what: String) -> ImportError {
        let stored = if self.is_dry_run { 0 } else { self.stored };
        ImportError::Line { path: self.path.to_owned(), line, what, stored }
    }
}
