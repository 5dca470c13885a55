//! The properties of the Redis commands that the formats and the client need, so that neither
//! depends on the commands' implementation. `entries.rs` is generated from the command table in
//! `kvorum-commands`, where a test fails if it is stale.

#[rustfmt::skip]
mod entries;

use crate::call::{Call, check_key, check_value};
use crate::cluster_version::COMMANDS;
use crate::error::DecodeError;
use crate::limits::Limits;

/// One command or subcommand.
struct Entry {
    /// The name in lower case. A subcommand has only its own word.
    name: &'static str,
    /// The argument count including the name, or a minimum if negative.
    arity: i8,
    access: Access,
    grows_data: bool,
    /// The cluster version that adds the command.
    cluster_version: u16,
    /// The keys at fixed positions.
    keys: &'static [KeyRange],
    /// Sorted by name.
    subcommands: &'static [Entry],
}

const fn entry(
    name: &'static str,
    arity: i8,
    access: Access,
    grows_data: bool,
    cluster_version: u16,
    keys: &'static [KeyRange],
) -> Entry {
    Entry { name, arity, access, grows_data, cluster_version, keys, subcommands: &[] }
}

const fn keys(first: u8, last: i8, step: u8) -> KeyRange {
    KeyRange { first, last, step }
}

impl Entry {
    const fn with(self, subcommands: &'static [Entry]) -> Entry {
        Entry { subcommands, ..self }
    }
}

/// Whether a command changes the state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    /// A write that is forbidden in a transaction.
    WriteAlone,
}

/// Every `step`th argument from position `first` to position `last`. The command's name is at 0.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange {
    /// The position of the first key.
    pub first: u8,
    /// The position of the last key. A negative position counts from the end.
    pub last: i8,
    /// The distance between two keys.
    pub step: u8,
}

impl KeyRange {
    /// Returns the position after the last key, among `count` arguments.
    #[must_use]
    pub fn end(self, count: usize) -> usize {
        match usize::try_from(self.last) {
            Ok(last) => count.min(last + 1),
            Err(_) => (count + 1).saturating_sub(usize::from(self.last.unsigned_abs())),
        }
    }

    /// Returns whether the argument at `at` is a key, among `count` arguments.
    #[must_use]
    pub fn contains(self, at: usize, count: usize) -> bool {
        let first = usize::from(self.first);
        (first..self.end(count)).contains(&at) && (at - first).is_multiple_of(self.step.into())
    }
}

/// Returns whether an arity allows `count` arguments, the name included. A negative arity is a
/// minimum.
#[inline]
#[must_use]
pub fn arity_allows(arity: i8, count: usize) -> bool {
    let wanted = usize::from(arity.unsigned_abs());
    if arity < 0 { count >= wanted } else { count == wanted }
}

fn search(entries: &'static [Entry], name: &[u8]) -> Option<&'static Entry> {
    let lowercase = name.iter().map(u8::to_ascii_lowercase);
    let at = entries.binary_search_by(|entry| entry.name.bytes().cmp(lowercase.clone()));
    at.ok().map(|at| &entries[at])
}

/// Returns the entry of a call's command or subcommand, without checking its arity.
fn named(call: Call<'_>) -> Option<&'static Entry> {
    let mut words = call.iter();
    let entry = search(entries::ENTRIES, words.next()?)?;
    match words.next() {
        Some(word) if !entry.subcommands.is_empty() => search(entry.subcommands, word),
        _ => Some(entry),
    }
}

/// Returns the entry of a call that names a command and has a valid number of arguments.
fn resolve(call: Call<'_>) -> Option<&'static Entry> {
    named(call).filter(|entry| arity_allows(entry.arity, call.len()))
}

/// Compares the keys and values of a call with their limits.
///
/// # Errors
/// [`DecodeError::TooLarge`] naming what is over its limit.
#[inline]
pub fn check_call(call: Call<'_>, limits: &Limits) -> Result<(), DecodeError> {
    let short = limits.key_bytes_max.min(limits.value_bytes_max);
    if call.as_bytes().len() <= short { Ok(()) } else { check_long_call(call, limits) }
}

/// Whether a call is a `SHARD PIECE`. Its items are no value, and may exceed the largest one.
pub(crate) fn is_piece(call: Call<'_>) -> bool {
    call.iter().take(2).eq([&b"SHARD"[..], b"PIECE"])
}

fn check_long_call(call: Call<'_>, limits: &Limits) -> Result<(), DecodeError> {
    if is_piece(call) {
        return Ok(());
    }
    let keys = resolve(call).map_or(&[][..], |entry| entry.keys);
    let is_key = |at| keys.iter().any(|range| range.contains(at, call.len()));
    call.iter().enumerate().skip(1).try_for_each(|(at, argument)| match is_key(at) {
        true => check_key(argument, limits),
        false => check_value(argument, limits),
    })
}

/// Returns the keys that a call has at fixed positions. It may have others.
pub fn fixed_keys(call: Call<'_>) -> impl Iterator<Item = &[u8]> {
    let keys = resolve(call).map_or(&[][..], |entry| entry.keys);
    let is_key = move |at| keys.iter().any(|range| range.contains(at, call.len()));
    call.iter().enumerate().filter_map(move |(at, argument)| is_key(at).then_some(argument))
}

/// Returns whether a call is read-only. An unknown command counts as read-only.
#[must_use]
pub fn is_read(call: Call<'_>) -> bool {
    resolve(call).is_none_or(|entry| entry.access == Access::Read)
}

/// Returns whether a command is forbidden in a transaction. This applies to commands that change
/// users, whose passwords are hashed before they enter the log.
pub(crate) fn is_alone(call: Call<'_>) -> bool {
    resolve(call).is_some_and(|entry| entry.access == Access::WriteAlone)
}

/// Returns whether a call may grow the data and so needs free memory.
pub(crate) fn grows_data(call: Call<'_>) -> bool {
    resolve(call).is_some_and(|entry| entry.grows_data)
}

/// Returns the cluster version that adds a call's command.
pub(crate) fn cluster_version_of(call: Call<'_>) -> u16 {
    named(call).map_or(COMMANDS, |entry| entry.cluster_version)
}
