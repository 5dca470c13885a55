//! The output that commands share: JSON, tables, progress and warnings.

use std::fmt::{Arguments, Display};
use std::io::{self, Write};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value as Json, json};

use kvorum_client::Value;

use crate::{Error, escaping};

/// Standard output, for the result of a command. If the reader has closed the pipe, the output is
/// discarded and the command goes on, so that its exit code still reports its work.
pub(super) struct Stdout;

impl Stdout {
    pub(super) fn write_all(&self, bytes: &[u8]) -> Result<(), Error> {
        let mut out = escaping::stdout();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Error::Output(error)),
            _ => Ok(()),
        }
    }

    /// Implements `write!` and `writeln!`.
    pub(super) fn write_fmt(&self, text: Arguments<'_>) -> Result<(), Error> {
        self.write_all(text.to_string().as_bytes())
    }
}

/// Buffered standard output of any length, for a command that changes and checks nothing. If the
/// reader has closed the pipe, the command ends with [`Error::ListingClosed`].
pub(super) struct Listing(pub escaping::Out);

impl Listing {
    pub(super) fn new() -> Listing {
        Listing(escaping::stdout())
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.0.write_all(bytes).map_err(Error::of_listing)
    }

    /// Implements `write!` and `writeln!`.
    pub(super) fn write_fmt(&mut self, text: Arguments<'_>) -> Result<(), Error> {
        self.0.write_fmt(text).map_err(Error::of_listing)
    }

    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.0.flush().map_err(Error::of_listing)
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct JsonFlag {
    /// Print JSON
    #[arg(long = "json")]
    pub is_set: bool,
}

impl JsonFlag {
    /// Prints one line on standard output, in the selected format.
    pub(super) fn print(&self, text: impl Display, json: &Json) -> Result<(), Error> {
        match self.is_set {
            true => writeln!(Stdout, "{json}"),
            false => writeln!(Stdout, "{text}"),
        }
    }
}

/// Adds fields to an object. As in an export, bytes that are not UTF-8 go into `NAME_base64`.
pub(super) fn with_bytes(mut object: Json, fields: &[(&str, &[u8])]) -> Json {
    for (name, bytes) in fields {
        match str::from_utf8(bytes) {
            Ok(text) => object[name] = text.into(),
            Err(_) => object[format!("{name}_base64")] = BASE64_STANDARD.encode(bytes).into(),
        }
    }
    object
}

/// Converts a value of STATUS or INFO: an unsigned integer becomes a number.
pub(super) fn number_or_string(value: &str) -> Json {
    value.parse::<u64>().map_or_else(|_| value.into(), Json::from)
}

/// Converts the reply of a Redis command. A string that is not UTF-8 becomes `{"base64":...}`.
pub(super) fn of_reply(value: &Value) -> Json {
    match value {
        Value::Integer(number) => json!(number),
        Value::Double(number) if number.is_finite() => json!(number),
        // JSON has no infinite numbers. An export has the same strings.
        Value::Double(number) => json!(number.to_string()),
        Value::Boolean(flag) => json!(flag),
        Value::Status(status) => json!(status),
        Value::Bytes(bytes) => str::from_utf8(bytes)
            .map_or_else(|_| json!({ "base64": BASE64_STANDARD.encode(bytes) }), Json::from),
        Value::Array(values) | Value::Set(values) => values.iter().map(of_reply).collect(),
        Value::Map(fields) => {
            let name = |name: &Value| match of_reply(name) {
                Json::String(name) => name,
                other => other.to_string(),
            };
            fields.iter().map(|(key, value)| (name(key), of_reply(value))).collect()
        }
        Value::Error(message) => json!({ "error": message }),
        _ => Json::Null,
    }
}

/// The space between two columns.
pub(super) const GAP: &str = "  ";

/// Formats rows of equal length, each as one line with left-aligned cells.
pub(super) fn align<R: AsRef<[String]>>(rows: &[R]) -> String {
    let columns = rows.first().map_or(0, |row| row.as_ref().len());
    let width = |column: usize| rows.iter().map(|row| row.as_ref()[column].len()).max();
    let widths: Vec<usize> = (0..columns).filter_map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.as_ref().iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        text += cells.collect::<Vec<_>>().join(GAP).trim_end();
        text.push('\n');
    }
    text
}

const INTERVAL: Duration = Duration::from_secs(1);

/// A progress reporter. It prints nothing for work that finishes within a second.
pub(super) struct Progress {
    what: &'static str,
    unit: &'static str,
    start: Instant,
    printed_at: Instant,
    last: (u64, Option<u64>),
    has_printed: bool,
}

impl Progress {
    /// Creates a reporter. In `backup: 12 of 340 MiB`, `what` is "backup" and `unit` is "MiB".
    pub(super) fn new(what: &'static str, unit: &'static str) -> Progress {
        let now = Instant::now();
        Progress { what, unit, start: now, printed_at: now, last: (0, None), has_printed: false }
    }

    /// Records the amount done, and the total if it is known.
    pub(super) fn at(&mut self, done: u64, of: Option<u64>) {
        self.last = (done, of);
        if self.printed_at.elapsed() >= INTERVAL {
            self.printed_at = Instant::now();
            self.has_printed = true;
            self.print("");
        }
    }

    /// Prints the final line, if any progress was printed.
    pub(super) fn end(&self) {
        if self.has_printed {
            self.print(&format!(" in {:.1} s", self.start.elapsed().as_secs_f64()));
        }
    }

    fn print(&self, suffix: &str) {
        let (what, unit, (done, of)) = (self.what, self.unit, self.last);
        let of = of.map_or_else(String::new, |of| format!(" of {of}"));
        let unit = if (done, &*of, unit) == (1, "", "keys") { "key" } else { unit };
        note(format_args!("{what}: {done}{of} {unit}{suffix}"));
    }
}

/// Prints a line on standard error, unless that is closed.
pub(super) fn note(line: impl Display) {
    let _ = writeln!(escaping::stderr(), "{line}");
}

/// Like [`note`], with the program's name before the line.
pub(super) fn warn(warning: impl Display) {
    note(format_args!("kvorum: {warning}"));
}

pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
