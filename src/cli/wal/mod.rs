//! `kvorum wal`: inspects write-ahead logs and archives.

mod find;

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use kvorum_bucket::Address;
use kvorum_machine::directory::members;
use kvorum_protocol::LogTimeMs;
use kvorum_storage::archive::{ArchiveError, Catalog, Coverage, Range, Rfc3339, is_archive};
use kvorum_storage::wal::{Summary, Tail, WalError, dump, outline, print_batch, verify};
use serde_json::{Value, json};

use crate::Error;
use crate::downloads::{Downloads, address_of};
use crate::machine::for_members;
use crate::output::{JsonFlag, Listing, Stdout, number_or_string, warn};

/// Describes the input of [`parse_time`].
pub(super) const TIME_HELP: &str =
    "RFC 3339, such as 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00, or Unix milliseconds";

#[derive(Debug, clap::Subcommand)]
pub(super) enum WalCommand {
    /// Find commands, and print the version and time to restore to
    ///
    /// Prints one line per command, oldest first, with its keys but without values. Pass to_version
    /// or to_time to `kvorum recover` or `kvorum restore` to get the state before the command.
    /// Commands in a transaction are listed separately. A script is listed as its EVAL, EVALSHA or
    /// FCALL. If no command matches, prints NOT_FOUND on standard error and exits with code 1.
    ///
    /// to_version=none means that the directories cannot restore that state. `kvorum wal ranges`
    /// lists the points that they can restore.
    Find(find::FindFlags),
    /// List the ranges of versions and times that can be restored
    Ranges {
        #[command(flatten)]
        json: JsonFlag,
        /// An archive, which may be s3://BUCKET/PREFIX, one of its directories, or a data directory
        #[arg(value_name = "DIR", required = true)]
        sources: Vec<PathBuf>,
    },
    /// Print every record, the entries of each batch, and a summary
    ///
    /// If the log is damaged, prints the records before the damage and exits with code 1.
    Dump {
        /// Omit the entries of batches
        #[arg(long)]
        brief: bool,
        #[command(flatten)]
        json: JsonFlag,
        /// The data directory of a node, or an archive, which has only batches
        directory: PathBuf,
    },
    /// Verify the checksums and print a summary
    ///
    /// If the log is damaged, or a segment or the snapshot before it is missing, reports the file
    /// and exits with code 1. An incomplete record at the end that a crash can explain is shown as
    /// torn. For an archive, checks every file and prints the ranges.
    Verify {
        #[command(flatten)]
        json: JsonFlag,
        /// The data directory of a node or a machine, or an archive
        directory: PathBuf,
    },
}

pub(super) fn run(command: &WalCommand) -> Result<(), Error> {
    match command {
        WalCommand::Find(flags) => find::run(flags),
        WalCommand::Ranges { json, sources } => {
            print_ranges(&open_catalog(sources, Downloads::temporary())?, json)
        }
        WalCommand::Dump { brief, json, directory }
            if Address::is_one(directory) || is_archive(directory) =>
        {
            dump_archive(directory, *brief, json)
        }
        WalCommand::Dump { brief, json, directory } => {
            if let Some(other) = members(directory).values().nth(1) {
                warn(format_args!(
                    "note: this is the log of group 1; for another group, give its directory, such \
                     as {}",
                    other.display()
                ));
            }
            let (print, mut out): (Print, _) =
                (if *brief { outline } else { dump }, Listing::new());
            let printed = print_log(print, directory, json, &mut out.0);
            // Print the records before the damage ahead of the error.
            printed.and(out.flush())
        }
        WalCommand::Verify { json, directory }
            if Address::is_one(directory) || is_archive(directory) =>
        {
            verify_archive(directory, json)
        }
        WalCommand::Verify { json, directory } => for_members(directory, |member| {
            let mut report = Vec::new();
            let verified = print_log(verify, member, json, &mut report);
            verified.and(Stdout.write_all(&report))
        }),
    }
}

type Print = fn(&Path, &mut dyn Write) -> Result<Summary, WalError>;

fn print_log(
    print: Print,
    directory: &Path,
    json: &JsonFlag,
    out: &mut dyn Write,
) -> Result<(), Error> {
    if !json.is_set {
        return Ok(print(directory, out).map(drop)?);
    }
    let mut lines = JsonLines { out, line: Vec::new(), summary: Value::Null };
    let Tail { path, offset, torn } = print(directory, &mut lines)?.tail;
    lines.summary["end"] = format!("{}:{offset}", path.display()).into();
    lines.summary["torn"] = torn.is_some().into();
    Ok(writeln!(lines.out, "{}", lines.summary).map_err(|source| WalError::Output { source })?)
}

/// Reads the headers in archives and data directories, and warns about unreadable files.
pub(super) fn open_catalog(sources: &[PathBuf], downloads: Downloads) -> Result<Catalog, Error> {
    let catalog = list(sources, downloads)?;
    warn_of_ignored(&catalog.unreadable);
    Ok(catalog)
}

fn list(sources: &[PathBuf], downloads: Downloads) -> Result<Catalog, Error> {
    let (mut paths, mut addresses) = (Vec::new(), Vec::new());
    for source in sources {
        match address_of(source)? {
            Some(address) => addresses.push(address),
            None => paths.extend(members(source).into_values()),
        }
    }
    Ok(Catalog::open_with(&paths, &addresses, &(Arc::new(downloads) as _))?)
}

/// Prints errors that do not end the command.
pub(super) fn warn_of_ignored(errors: &[ArchiveError]) {
    errors.iter().for_each(|error| warn(format_args!("file ignored: {error}")));
}

fn print_ranges(catalog: &Catalog, json: &JsonFlag) -> Result<(), Error> {
    for Coverage { cluster, timeline, first, last } in catalog.coverage() {
        let mut fields = vec![
            ("cluster", json!(format!("{:016x}", cluster.0))),
            ("first_version", json!(first.0.0)),
            ("last_version", json!(last.0.0)),
            ("first_time", json!(Rfc3339(first.1).to_string())),
            ("last_time", json!(Rfc3339(last.1).to_string())),
        ];
        fields.extend(timeline.map(|timeline| ("directory", json!(timeline.to_string()))));
        writeln!(Stdout, "{}", line_of(json, fields))?;
    }
    Ok(())
}

fn dump_archive(archive: &Path, is_brief: bool, json: &JsonFlag) -> Result<(), Error> {
    let catalog = open_catalog(&[archive.to_owned()], Downloads::temporary())?;
    let mut listing = Listing::new();
    let mut lines = JsonLines { out: &mut listing.0, line: Vec::new(), summary: Value::Null };
    let out: &mut dyn Write = if json.is_set { &mut lines } else { lines.out };
    let mut printed = Ok(());
    let read = catalog.ranges.iter().try_for_each(|range| {
        printed = writeln!(out, "range cluster={:016x}", range.cluster.0);
        range.read_since(LogTimeMs(0), None, &mut |batch| {
            printed = print_batch(batch, is_brief, out);
            if printed.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    });
    printed.map_err(Error::of_listing)?;
    listing.flush().and(read.map_err(Error::from))
}

fn verify_archive(directory: &Path, json: &JsonFlag) -> Result<(), Error> {
    let catalog = list(&[directory.to_owned()], Downloads::temporary())?;
    print_ranges(&catalog, json)?;
    if Address::is_one(directory) && catalog.coverage().is_empty() {
        let message =
            "no point can be restored, because the log has no snapshot; see `kvorum status`";
        return Err(Error::Command(format!("{}: {message}", directory.display()).into()));
    }
    let is_restorable = |end: &Range| {
        let covers = |it: &&Range| it.cluster == end.cluster && it.end().0 >= end.end().0;
        catalog.ranges.iter().filter(covers).any(|it| it.coverage().is_some())
    };
    let after_gap = |it: &&Range| catalog.ranges.iter().any(|earlier| it.succeeds(earlier));
    if let Some(range) = catalog.ranges.iter().filter(after_gap).find(|it| !is_restorable(it)) {
        return Err(Error::Command(
            format!(
                "{}: the writes up to version {} follow a gap and have no snapshot; let a running \
                 store repair its archive, or use another member's",
                directory.display(),
                range.end().0
            )
            .into(),
        ));
    }
    let mut errors = catalog.verify();
    let Some(last) = errors.pop() else { return Ok(()) };
    errors.iter().for_each(warn);
    Err(last.into())
}

/// Formats one line: a JSON object, or `name=value` pairs.
fn line_of(json: &JsonFlag, fields: Vec<(&str, Value)>) -> String {
    fn word(value: &Value) -> String {
        match value {
            Value::Null => "none".to_owned(),
            Value::String(text) => text.replace(' ', "\\x20").replace(',', "\\x2c"),
            Value::Array(items) => items.iter().map(word).collect::<Vec<_>>().join(","),
            other => other.to_string(),
        }
    }
    if json.is_set {
        return fields.into_iter().collect::<Value>().to_string();
    }
    let pairs = fields.iter().map(|(name, value)| format!("{name}={}", word(value)));
    pairs.collect::<Vec<_>>().join(" ")
}

/// Parses a time as the subcommands of `kvorum wal` print it, or with any UTC offset.
pub(super) fn parse_time(text: &str) -> Result<LogTimeMs, String> {
    let date = || u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok();
    text.parse().ok().or_else(date).map(LogTimeMs).ok_or_else(|| format!("expected {TIME_HELP}"))
}

/// Converts each line of a dump to JSON.
struct JsonLines<'a> {
    out: &'a mut dyn Write,
    /// The incomplete line.
    line: Vec<u8>,
    /// The last line, which the caller completes and prints.
    summary: Value,
}

impl Write for JsonLines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if let Some(line) = self.line.strip_suffix(b"\n") {
                match to_json(&String::from_utf8_lossy(line)) {
                    summary if summary["type"] == "summary" => self.summary = summary,
                    object => writeln!(self.out, "{object}")?,
                }
                self.line.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn to_json(line: &str) -> Value {
    if let Some((index, entry)) = line.strip_prefix("  ").and_then(|rest| rest.split_once(' ')) {
        return json!({ "type": "entry", "index": number_or_string(index), "entry": entry });
    }
    // Only the summary has `end`, whose path may contain spaces.
    let (line, mut object) = match line.split_once(" end=") {
        Some((line, _)) => (line, json!({ "type": "summary", "end": null, "torn": null })),
        None if !line.contains('=') => return json!({ "type": "note", "note": line }),
        None => (line, json!({})),
    };
    for word in line.split(' ') {
        match word.split_once('=') {
            // These are hexadecimal, even if all digits happen to be decimal.
            Some((name @ ("cluster" | "crc" | "prev"), value)) => object[name] = value.into(),
            Some((name, value)) => object[name] = number_or_string(value),
            None if word.ends_with(".log") => {
                object["type"] = "segment".into();
                object["file"] = word.into();
            }
            None => object["type"] = word.to_ascii_lowercase().into(),
        }
    }
    object
}
