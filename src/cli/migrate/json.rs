//! Imports pairs from JSON lines or a JSON array, in UTF-8 or UTF-16.
//!
//! The other imports write through `Target`, which sends several batches at once and needs slots to
//! stay in place. A JSON file may repeat a key, whose last line must win, and is imported while
//! slots move. So this module orders its own writes, and repeats a failed batch line by line.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use kvorum_client::{
    self as client, CallOptions, Client, Pipeline, PipelineOptions, Ticket, Value,
};
use kvorum_migrate::groups::Groups;
use kvorum_migrate::target::{Capacity, Counts, with_remedy};
use kvorum_protocol::command::{Check, Expected, TransactionBuilder};
use kvorum_protocol::limits::KEY_BYTES_MAX;
use kvorum_protocol::shards::parse_moved;
use kvorum_storage::snapshot::{GROUPS_MAGIC, MAGIC};

use super::ImportFlags;
use super::collections::{Held, Open};
use super::import_redis::kept;
use crate::Error;
use crate::output::{Progress, Stdout, counted, warn};
use crate::servers::ClientError;
use kvorum_formats::json::DeferredMetadata;
use kvorum_formats::json::{Content, Expiry, PAIR_BYTES_MAX, Pair, parse_pair};
use kvorum_formats::json::{Stop, read_documents, utf8};

/// The maximum number of writes in flight.
const WRITES_IN_FLIGHT: usize = 4096;

/// Larger values are sent alone. A server closes the connection on an oversized request, which
/// would leave the outcome of other requests on it unknown.
const PIPELINED_BYTES_MAX: usize = 1 << 20;

/// A batch is sent when its keys and values have this many bytes, or [`WRITES_IN_FLIGHT`] pairs.
const BATCH_BYTES: usize = 256 << 10;

/// The reason that an import stopped.
#[derive(Debug)]
pub(crate) enum ImportError {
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

impl From<ImportError> for Error {
    fn from(error: ImportError) -> Error {
        Error::Command(error.to_string().into())
    }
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

pub(super) fn import(flags: &ImportFlags, path: &Path, input: impl BufRead) -> Result<(), Error> {
    let is_dry_run = flags.dry_run;
    let client = if is_dry_run { flags.client.client_of_any() } else { flags.client.client() }?;
    let pipeline = client.pipeline(PipelineOptions::default()).map_err(ClientError::Call)?;
    let groups = if is_dry_run { Ok(Groups::one(&client)) } else { Groups::of(&client) };
    let groups = groups.map_err(ClientError::Call)?;
    // A store that cannot report its limits may still take the pairs.
    let capacity = (!is_dry_run).then(|| Capacity::of(&groups).ok()).flatten();
    let progress = Progress::new("import", "pairs");
    let mut import = Import {
        path,
        client: &client,
        groups,
        is_dry_run,
        keeps_existing: flags.keep_existing,
        kept: 0,
        expired: 0,
        pipeline,
        lines: HashMap::new(),
        batch: Vec::new(),
        batch_bytes: 0,
        open: None,
        stored: 0,
        progress,
    };
    import.run(input)?;
    import.progress.end();
    if let Some(capacity) = capacity {
        capacity
            .check_evictions(&import.groups, |_| true, true, warn)
            .expect("evictions are allowed");
    }
    if import.stored + import.kept == 0 {
        warn("the input contains no pairs");
    }
    if import.expired > 0 {
        warn(format_args!(
            "warning: {}; expires_at_ms is a Unix time in milliseconds, and expires_at in seconds",
            counted(import.expired, "pair had already expired", "pairs had already expired")
        ));
    }
    let verb = if is_dry_run { "would import" } else { "imported" };
    let kept = kept(Counts { kept_keys: import.kept, ..Counts::default() });
    writeln!(Stdout, "{verb} {} pairs{kept}", import.stored - import.expired)?;
    Ok(())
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

pub(super) struct Import<'a> {
    path: &'a Path,
    pub(super) client: &'a Client,
    /// Divides a batch. All other writes go through `client`, which follows slots that move.
    pub(super) groups: Groups,
    /// Whether pairs are only checked and counted.
    pub(super) is_dry_run: bool,
    pub(super) keeps_existing: bool,
    /// The number of pairs whose key existed.
    kept: u64,
    /// How many of the `stored` pairs had an expiry time in the past.
    expired: u64,
    pipeline: Pipeline,
    /// The line number of each pair in flight.
    lines: HashMap<Ticket, u64>,
    /// Pairs with their lines, to be stored in one transaction after those in the pipeline. The
    /// pipeline supports only strings in database 0 without an expiry time.
    batch: Vec<(u64, Pair)>,
    batch_bytes: usize,
    /// The collection of the last line with an offset, unless it is complete.
    pub(super) open: Option<Open<'a>>,
    stored: u64,
    progress: Progress,
}

impl Import<'_> {
    fn run(&mut self, input: impl BufRead) -> Result<(), ImportError> {
        let mut input = utf8(input).map_err(|error| self.unreadable(None, error))?;
        let (first_line, first) =
            skip_space(&mut input).map_err(|error| self.unreadable(None, error))?;
        if first == Some(b'[') {
            // An array may be a single line of any length.
            return self.run_documents(input, first_line);
        }
        let mut line = Vec::new();
        for number in first_line.. {
            let is_first = number == first_line;
            line.clear();
            let read = input.by_ref().take(PAIR_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line);
            if read.map_err(|error| self.unreadable(Some(number), error))? == 0 {
                break;
            }
            match line.trim_ascii() {
                b"" => continue,
                b"{" if is_first => return self.run_documents(line.chain(input), number),
                _ => {}
            }
            let pair = match line.len() {
                ..=PAIR_BYTES_MAX => parse_pair(&line),
                _ => Err(format!("the line is longer than {PAIR_BYTES_MAX} bytes")),
            };
            let pair = pair.map_err(|what| match foreign_format(&line) {
                Some(form) if is_first => form,
                _ => what,
            });
            match pair {
                Ok(pair) => self.store(number, pair)?,
                Err(what) => return Err(self.stop_at(number, what)),
            }
        }
        self.finish()
    }

    /// Like `run`, for arrays and multi-line objects.
    fn run_documents(&mut self, mut input: impl io::Read, line: u64) -> Result<(), ImportError> {
        let mut failure = None;
        let mut store =
            |line, pair| self.store(line, pair).map_err(|it| failure = Some(it)).is_ok();
        match read_documents(&mut input, line, &mut store) {
            Ok(()) => self.finish(),
            Err(Stop::Input(error)) => Err(self.unreadable(None, error)),
            Err(Stop::NoPair { line, what }) => Err(self.stop_at(line, what)),
            Err(Stop::Taker) => Err(failure.expect("the callback has failed")),
        }
    }

    fn store(&mut self, line: u64, pair: Pair) -> Result<(), ImportError> {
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
        self.flush()
    }

    /// Stores a string, or a whole collection that fits in a request.
    pub(super) fn send(&mut self, line: u64, pair: Pair) -> Result<(), ImportError> {
        if self.is_dry_run {
            self.count([pair.expiry]);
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
    pub(super) fn flush(&mut self) -> Result<(), ImportError> {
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
                Some(Ok(())) => self.count(batch.iter().map(|(_, pair)| pair.expiry)),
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
        self.count_one(is_stored, pair.expiry);
        Ok(())
    }

    /// Counts a pair that was stored, or whose key was kept.
    pub(super) fn count_one(&mut self, is_stored: bool, expiry: Option<Expiry>) {
        self.kept += u64::from(!is_stored);
        self.count(is_stored.then_some(expiry));
    }

    /// Counts stored pairs, given the expiry time of each.
    fn count(&mut self, expiries: impl IntoIterator<Item = Option<Expiry>>) {
        let now_ms = jiff::Timestamp::now().as_millisecond();
        for expiry in expiries {
            self.stored += 1;
            self.expired += u64::from(matches!(expiry, Some(Expiry::At(ms)) if ms <= now_ms));
        }
        self.progress.at(self.stored, None);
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
        self.progress.at(self.stored, None);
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
    pub(super) fn stop_at(&mut self, line: u64, what: String) -> ImportError {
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

const CONVERT: &str = r#"convert it to JSON lines such as {"key":"k","value":"v"}"#;

const AS_BYTES: &str = "copy it byte for byte";

const TAR_MAGIC_AT: usize = 257;

/// Guesses a file's format from its first line, which is not a pair, and returns an error message.
fn foreign_format(line: &[u8]) -> Option<String> {
    let text = str::from_utf8(line).unwrap_or_default().trim_end();
    let has = |separator: char| text.contains(separator);
    let (form, remedy) = match line {
        [0x1F, 0x8B, ..] => ("compressed with gzip twice", "decompress it with gunzip"),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => ("compressed with zstd", "decompress it with unzstd"),
        [0xFD, b'7', b'z', b'X', b'Z', ..] => ("compressed with xz", "decompress it with unxz"),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => {
            ("compressed with bzip2", "decompress it with bunzip2")
        }
        [b'P', b'K', 3, 4, ..] => ("a ZIP archive", "extract it"),
        _ if line.starts_with(&MAGIC) || line.starts_with(&GROUPS_MAGIC) => {
            ("a kvorum backup", "use kvorum restore, or convert it with kvorum export --from")
        }
        _ if line.starts_with(b"meta.json\0") => {
            ("a Consul snapshot", "use --from consul://HOST, or the output of consul kv export")
        }
        _ if line.get(TAR_MAGIC_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) => {
            ("a tar archive", "extract it")
        }
        // A byte-order mark or UTF-16 hides these from the caller.
        _ if line.starts_with(b"REDIS") || line.starts_with(b"VALKEY") => {
            ("an RDB file that was converted as text", AS_BYTES)
        }
        [b'*', b'0'..=b'9', ..] => ("an AOF that was converted as text", AS_BYTES),
        [b'{' | b'[' | b'"', ..] => return None,
        _ if text.starts_with("---") || text.contains(": ") || text.ends_with(':') => {
            ("YAML", CONVERT)
        }
        _ if has(',') || has(';') || has('\t') => ("CSV", CONVERT),
        _ => return None,
    };
    Some(format!("the input seems to be {form}, which cannot be imported; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_have_is_named() {
        for (line, expected) in [
            (&b"\x1f\x8b\x08\0"[..], "gunzip"),
            (b"PK\x03\x04", "ZIP"),
            (b"KVS1\0\0", "kvorum export --from"),
            (b"REDIS0011", "RDB"),
            (b"*3\r\n", "AOF"),
            (b"key,value\r\n", "CSV"),
            (b"key\tvalue\n", "CSV"),
            (b"---\n", "YAML"),
            (b"greeting: hello\n", "YAML"),
        ] {
            let named = foreign_format(line).expect(expected);
            assert!(named.contains(expected), "{named}");
        }
        for line in [&b"nonsense"[..], b"{\"key\":\"a, b\"}", b"\xff,", b""] {
            assert_eq!(foreign_format(line), None, "{}", line.escape_ascii());
        }
    }
}
