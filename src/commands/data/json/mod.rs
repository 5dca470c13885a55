//! The commands of RedisJSON. A document is a packed value that holds its canonical text.
//!
//! For a JSONPath, most commands reply with one element for each match, which is null if the match
//! has another type. For a legacy path, a read returns its first match and a write its last. The
//! errors differ from command to command, as in Redis, because clients test for them.

mod read;
mod rows;
mod target;
mod update;
mod write;

use kvorum_json::{Document, Edits, Error, Json, Match, Path, Work};
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::VALUE_BYTES_MAX;
use kvorum_protocol::resp::{Arguments, Reply, parse_integer};
pub(crate) use rows::ROWS;
use target::{Change, Stored, Target};

use super::collection::charge;
use super::regex::Cache;
use crate::command_error::{Checked, CommandError};

/// The work of scanning a byte, in bytes that could be copied in the same time.
const SCAN_WORK: usize = 8;

/// An error quotes at most this much of a path.
const QUOTED_BYTES_MAX: usize = 256;

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";

/// The error of a command.
enum Failure {
    Command(CommandError<'static>),
    Text(String),
    Json(Error),
}

type JsonResult<T = ()> = Result<T, Failure>;

impl From<CommandError<'static>> for Failure {
    fn from(error: CommandError<'static>) -> Failure {
        Failure::Command(error)
    }
}

impl From<&'static str> for Failure {
    fn from(text: &'static str) -> Failure {
        CommandError::Words(text).into()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Pattern(text) => text.into(),
            error => Failure::Json(error),
        }
    }
}

/// A path and its text.
struct Query<'a> {
    path: Path,
    text: &'a [u8],
}

impl<'a> Query<'a> {
    fn parse(text: &'a [u8]) -> JsonResult<Query<'a>> {
        Ok(Query { path: Path::parse(text)?, text })
    }

    /// Parses the argument at a position, which defaults to the root.
    fn at(args: Arguments<'a>, position: usize) -> JsonResult<Query<'a>> {
        Query::parse(if position < args.len() { args.get(position) } else { b"." })
    }

    /// Returns the error for a path without a suitable match, in the syntax of JSONPath.
    fn missing(&self, suffix: &str) -> Failure {
        match self.text {
            b"." => missing(b"$", suffix),
            text if !self.path.is_legacy() => missing(text, suffix),
            [b'.', text @ ..] | text => missing(&[b"$.", text].concat(), suffix),
        }
    }
}

fn missing(path: &[u8], suffix: &str) -> Failure {
    let path = String::from_utf8_lossy(&path[..path.len().min(QUOTED_BYTES_MAX)]);
    Failure::Text(format!("ERR Path '{path}' does not exist{suffix}"))
}

fn wrong_type(expected: &str, found: Json<'_>) -> Failure {
    let found = found.type_name();
    Failure::Text(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

fn integer(word: &[u8]) -> JsonResult<i64> {
    Ok(parse_integer(word).ok_or("Couldn't parse as integer")?)
}

/// Returns the index that counts from the end if it is negative, clamped to `0..=last`.
fn clamp(index: i64, len: usize, last: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    last.min(if index < 0 { len.saturating_sub(distance) } else { distance })
}

const OTHER_TYPE: &str = "Existing key has wrong Redis type";

/// The state of a running command.
struct Call<'c, 'r> {
    reply: &'c mut Reply<'r>,
    work: Work,
    /// The work for which a script has been charged.
    charged: usize,
    patterns: Cache,
}

impl Call<'_, '_> {
    #[inline]
    fn run(
        reply: &mut Reply<'_>,
        command: impl FnOnce(&mut Call<'_, '_>) -> JsonResult,
    ) -> Checked {
        let start = reply.out.len();
        let mut call =
            Call { reply, work: Work::default(), charged: 0, patterns: Cache::default() };
        let outcome = command(&mut call);
        call.charge()?;
        // The command has copied this much before it has reached either limit.
        if let Err(Failure::Json(Error::TooLarge) | Failure::Command(CommandError::ReplyTooLarge)) =
            outcome
        {
            charge(reply, 0, VALUE_BYTES_MAX)?;
        }
        let text = match outcome {
            Ok(()) => return Ok(()),
            Err(Failure::Command(error)) => return Err(error),
            Err(Failure::Json(error)) => format!("ERR {error}"),
            Err(Failure::Text(text)) => text,
        };
        reply.out.truncate(start);
        reply.error(text.as_bytes());
        Ok(())
    }

    #[inline]
    fn charge(&mut self) -> Checked {
        let new = self.work.done() - std::mem::replace(&mut self.charged, self.work.done());
        charge(self.reply, 0, new.saturating_mul(SCAN_WORK))
    }

    fn parse(&mut self, text: &[u8]) -> JsonResult<Document> {
        charge(self.reply, 0, text.len() * SCAN_WORK)?;
        Ok(Document::parse(text).inspect(|parsed| self.work.allow(parsed.text.len()))?)
    }

    /// Returns the matches, and counts one pass over each.
    fn select<'d>(&mut self, path: &Path, document: Json<'d>) -> JsonResult<Vec<Match<'d>>> {
        let rules = Rules::of(self.reply.cluster_version);
        let Call { work, patterns, .. } = self;
        let matches = path
            .select(document, rules, work, &mut |it, text, work| patterns.test(it, text, work))?;
        work.spend(matches.iter().map(|found| found.value.text().len()).sum())?;
        Ok(matches)
    }

    /// Fails if the reply has reached its limit.
    fn check_reply(&self) -> JsonResult {
        if self.reply.capacity_left() > 0 {
            Ok(())
        } else {
            Err(CommandError::ReplyTooLarge.into())
        }
    }

    /// Returns the changed text, if any, and the number of changes.
    fn finish(&mut self, edits: Edits<'_>) -> JsonResult<(Option<Vec<u8>>, usize)> {
        if edits.is_empty() {
            return Ok((None, 0));
        }
        let (text, count) = edits.finish()?;
        self.work.spend(text.len() / SCAN_WORK)?;
        self.charge()?;
        Ok((Some(text), count))
    }
}
