//! Parses stream ids.

use std::ops::RangeInclusive;

use kvorum_collections::stream::StreamId;

use crate::command_error::{Checked, CommandError};

const INVALID: CommandError<'static> =
    CommandError::Words("ERR Invalid stream ID specified as stream command argument");

/// Redis rejects a longer id, whatever its digits.
const BYTES_MAX: usize = 127;

/// The id that `XADD` is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Generated,
    /// `ms-*`
    Within(u64),
    Exact(StreamId),
}

impl NewId {
    pub(super) fn parse(word: &[u8]) -> Checked<NewId> {
        match word {
            b"*" => Ok(NewId::Generated),
            [ms @ .., b'-', b'*'] if word.len() <= BYTES_MAX && !ms.contains(&b'-') => {
                number(ms).map(NewId::Within)
            }
            _ => exact(word).map(NewId::Exact),
        }
    }

    /// Returns the id of the new entry, or `None` if it would not be greater than `last`.
    pub(super) fn after(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        let id = match self {
            NewId::Generated => last.next()?.max(StreamId { ms: now_ms, seq: 0 }),
            NewId::Within(ms) if ms == last.ms => StreamId { ms, seq: last.seq.checked_add(1)? },
            NewId::Within(ms) => StreamId { ms, seq: 0 },
            NewId::Exact(id) => id,
        };
        (id > last).then_some(id)
    }
}

/// Parses `ms-seq`, or `ms` for `ms-0`.
pub(super) fn exact(word: &[u8]) -> Checked<StreamId> {
    parse(word, 0)
}

/// Parses a list of ids.
pub(super) fn all_exact<'w>(words: impl Iterator<Item = &'w [u8]>) -> Checked<Vec<StreamId>> {
    words.map(exact).collect()
}

/// Parses an id, `-` or `+`. An id without a sequence number gets `default_seq`.
pub(super) fn or_extreme(word: &[u8], default_seq: u64) -> Checked<StreamId> {
    match word {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse(word, default_seq),
    }
}

/// Parses the start of a range, which `(` excludes.
pub(super) fn start(word: &[u8]) -> Checked<StreamId> {
    let Some(word) = word.strip_prefix(b"(") else { return or_extreme(word, 0) };
    parse(word, 0)?.next().ok_or(CommandError::Words("ERR invalid start ID for the interval"))
}

/// Parses both ends of a range.
pub(super) fn range(first: &[u8], last: &[u8]) -> Checked<RangeInclusive<StreamId>> {
    let first = start(first)?;
    let Some(last) = last.strip_prefix(b"(") else {
        return Ok(first..=or_extreme(last, u64::MAX)?);
    };
    let last = parse(last, u64::MAX)?.previous();
    Ok(first..=last.ok_or(CommandError::Words("ERR invalid end ID for the interval"))?)
}

/// Returns the ids that are greater than `id`.
pub(super) fn after(id: StreamId) -> RangeInclusive<StreamId> {
    id.next().map_or(StreamId::MAX..=StreamId::MIN, |next| next..=StreamId::MAX)
}

fn parse(word: &[u8], default_seq: u64) -> Checked<StreamId> {
    if word.len() > BYTES_MAX {
        return Err(INVALID);
    }
    Ok(match word.iter().position(|&byte| byte == b'-') {
        Some(dash) => StreamId { ms: number(&word[..dash])?, seq: number(&word[dash + 1..])? },
        None => StreamId { ms: number(word)?, seq: default_seq },
    })
}

/// Parses a part of an id. Like Redis, it accepts leading spaces, a plus sign and leading zeros.
fn number(word: &[u8]) -> Checked<u64> {
    let text = str::from_utf8(word.trim_ascii_start()).ok();
    text.and_then(|text| text.parse().ok()).ok_or(INVALID)
}
