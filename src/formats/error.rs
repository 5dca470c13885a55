//! The errors of the readers, and the formats of names and sizes in messages.

use std::{fmt, io};

use kvorum_commands::rdb;

/// The number of bytes of a name that a message shows.
const NAME_BYTES_SHOWN: usize = 200;

/// Displays a name from a file in quotes, escaped and shortened.
pub struct Name<'a>(pub &'a [u8]);

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(NAME_BYTES_SHOWN)];
        let rest = if shown.len() < self.0.len() { "..." } else { "" };
        match str::from_utf8(shown) {
            Ok(text) => write!(f, "{text:?}{rest}"),
            Err(_) => write!(f, "\"{}\"{rest}", shown.escape_ascii()),
        }
    }
}

/// A place in the input that cannot be imported.
#[derive(Debug)]
pub struct FileError {
    /// The offset of the record or command, after decompression.
    pub offset: u64,
    /// The database and the name of the key.
    pub key: Option<(u64, Vec<u8>)>,
    /// The cause.
    pub problem: Problem,
}

/// The cause of a [`FileError`].
#[derive(Debug)]
pub enum Problem {
    /// The input cannot be read.
    Io(io::Error),
    /// The input ends at this offset, where more must follow.
    Truncated(u64),
    /// The input violates the format in this way.
    Damaged(&'static str),
    /// kvorum cannot store this, and the reader has skipped it.
    Unsupported(String),
    /// The reader cannot continue, for this reason and with this remedy.
    Unreadable(String),
}

impl Problem {
    pub(super) fn over_limit(what: &str, limit: usize) -> Problem {
        Problem::Unsupported(format!("the {what} is over the limit of {limit} bytes"))
    }

    /// Converts an error after which the reader has skipped the rest of the value.
    pub(super) fn deferred(error: rdb::Error) -> Problem {
        Problem::Unsupported(describe(error))
    }
}

/// Describes content that is valid, but that kvorum cannot store.
fn describe(error: rdb::Error) -> String {
    match error {
        rdb::Error::TooLarge { what, limit } => {
            format!("the {what} is over kvorum's limit of {limit} bytes")
        }
        rdb::Error::Unsupported(reply) => reply.replace("ERR the payload", "the value"),
        rdb::Error::Footer | rdb::Error::Malformed => "the value is invalid".to_owned(),
    }
}

impl From<rdb::Error> for Problem {
    fn from(error: rdb::Error) -> Problem {
        match error {
            rdb::Error::Footer | rdb::Error::Malformed => Problem::Damaged("invalid encoding"),
            error => Problem::Unreadable(describe(error) + "; remove it at the source"),
        }
    }
}

impl FileError {
    /// Creates an error that belongs to no key.
    pub fn at(offset: u64, problem: Problem) -> FileError {
        FileError { offset, key: None, problem }
    }

    /// Returns the error of the operating system, if the input could not be read.
    #[must_use]
    pub fn io(&self) -> Option<&io::Error> {
        if let Problem::Io(error) = &self.problem { Some(error) } else { None }
    }

    /// Returns whether the input ended too early.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        matches!(self.problem, Problem::Truncated(_))
    }

    /// Returns whether the input violates its format.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self.problem, Problem::Damaged(_))
    }

    /// Returns whether the reader has skipped something that kvorum cannot store, and can continue.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        matches!(self.problem, Problem::Unsupported(_))
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {}", self.offset)?;
        if let Some((database, name)) = &self.key {
            write!(f, ", key {}", Name(name))?;
            if *database != 0 {
                write!(f, " in database {database}")?;
            }
        }
        write!(f, ": {}", self.problem)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Io(error) => write!(f, "cannot read the input: {error}"),
            Problem::Truncated(end) => write!(f, "the input is truncated after {end} bytes"),
            Problem::Damaged(how) => write!(f, "the input is damaged ({how})"),
            Problem::Unsupported(what) | Problem::Unreadable(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for FileError {}
