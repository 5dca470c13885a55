//! A transaction: checks on keys, and the commands to execute atomically if they pass or fail.
//!
//! ```text
//! u32 checks, then for each      u8 kind, u8 database, u16 key_length, key, then by kind
//!   0  version is                u64 the entry that last changed the key; 0: the key is absent
//!   1  created by                u64 the entry that made the key; 0: the key is absent
//!   2  value is                  u32 length, value
//!   3  exists                    u8 1, or 0: is absent
//! u32 commands, then for each    u32 length, a call
//! u32 otherwise, then for each   u32 length, a call: what runs when a check fails
//! ```

use super::Call;
use crate::error::DecodeError;
use crate::limits::{
    CHECKS_MAX, COMMAND_BYTES_MAX, COMMAND_HEADER_BYTES, COMMAND_SESSION_BYTES, DATABASES,
    LARGE_TRANSACTION_CALLS_MAX, TRANSACTION_CALLS_MAX,
};
use crate::types::LogIndex;

/// A precondition on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check<'a> {
    /// The database that the key is in.
    pub database: u8,
    /// The key.
    pub key: &'a [u8],
    /// The expected state.
    pub expected: Expected<'a>,
}

/// The expected state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected<'a> {
    /// This entry was the last to change it; 0: it is absent.
    Version(LogIndex),
    /// This entry made it; 0: it is absent.
    CreatedBy(LogIndex),
    /// The key has this value.
    Value(&'a [u8]),
    /// The key exists, or is absent.
    Exists(bool),
}

/// A validated, encoded transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction<'a> {
    bytes: &'a [u8],
    /// The offsets of the two lists of commands.
    branches: [u32; 2],
}

impl<'a> Transaction<'a> {
    /// Checks that `bytes` is exactly one transaction.
    ///
    /// # Errors
    /// Inconsistent lengths, and more than the limits allow.
    pub fn decode(bytes: &'a [u8]) -> Result<Transaction<'a>, DecodeError> {
        let (checks, mut rest) = take_count(bytes)?;
        if checks > CHECKS_MAX {
            return Err(DecodeError::TooLarge { what: "checks", limit: CHECKS_MAX });
        }
        for _ in 0..checks {
            (_, rest) = take_check(rest)?;
        }
        for _ in 0..2 {
            let calls;
            (calls, rest) = take_count(rest)?;
            if calls > LARGE_TRANSACTION_CALLS_MAX {
                let limit = LARGE_TRANSACTION_CALLS_MAX;
                return Err(DecodeError::TooLarge { what: "commands of a transaction", limit });
            }
            for _ in 0..calls {
                let call;
                (call, rest) = take_call(rest)?;
                Call::decode(call)?;
            }
        }
        if rest.is_empty() {
            Ok(Transaction::trusted(bytes))
        } else {
            Err(DecodeError::TrailingBytes)
        }
    }

    /// Wraps a transaction that was encoded or checked before.
    ///
    /// # Panics
    /// If it is invalid, here or in an accessor.
    #[must_use]
    pub fn trusted(bytes: &'a [u8]) -> Transaction<'a> {
        let offset = |rest: &[u8]| u32::try_from(bytes.len() - rest.len()).expect("it is bounded");
        let (checks, rest) = take_count(bytes).expect(VALIDATED);
        let calls = (0..checks).fold(rest, |rest, _| take_check(rest).expect(VALIDATED).1);
        let (count, rest) = take_count(calls).expect(VALIDATED);
        let otherwise = (0..count).fold(rest, |rest, _| take_call(rest).expect(VALIDATED).1);
        Transaction { bytes, branches: [offset(calls), offset(otherwise)] }
    }

    /// The encoded transaction.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether it exceeds the limits from before cluster version 9.
    #[must_use]
    pub fn is_large(&self) -> bool {
        // Each command takes several bytes, so a short transaction needs no count.
        let has_many = |holds| self.calls(holds).len() > TRANSACTION_CALLS_MAX;
        self.bytes.len() + COMMAND_HEADER_BYTES + COMMAND_SESSION_BYTES > COMMAND_BYTES_MAX
            || self.bytes.len() > TRANSACTION_CALLS_MAX && (has_many(true) || has_many(false))
    }

    /// Returns the preconditions.
    pub fn checks(&self) -> impl Iterator<Item = Check<'a>> + use<'a> {
        let (count, mut rest) = take_count(self.bytes).expect(VALIDATED);
        (0..count).map(move |_| {
            let check;
            (check, rest) = take_check(rest).expect(VALIDATED);
            check
        })
    }

    /// The commands that run when all checks hold, or else (`holds` is false) the others.
    #[inline]
    pub fn calls(&self, holds: bool) -> impl ExactSizeIterator<Item = Call<'a>> + use<'a> {
        let branch = &self.bytes[self.branches[usize::from(!holds)] as usize..];
        let (count, mut rest) = take_count(branch).expect(VALIDATED);
        (0..count).map(move |_| {
            let call;
            (call, rest) = take_call(rest).expect(VALIDATED);
            Call::trusted(call)
        })
    }
}

const VALIDATED: &str = "validated when it was made";

#[inline]
fn take_count(bytes: &[u8]) -> Result<(usize, &[u8]), DecodeError> {
    let (count, rest) = bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
    Ok((u32::from_le_bytes(*count) as usize, rest))
}

#[inline]
fn take_call(bytes: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let (length, rest) = take_count(bytes)?;
    rest.split_at_checked(length).ok_or(DecodeError::Truncated)
}

fn take_check(bytes: &[u8]) -> Result<(Check<'_>, &[u8]), DecodeError> {
    let (&[kind, database, low, high], rest) =
        bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
    if database >= DATABASES {
        return Err(DecodeError::Invalid("database"));
    }
    let key_length = usize::from(u16::from_le_bytes([low, high]));
    let (key, rest) = rest.split_at_checked(key_length).ok_or(DecodeError::Truncated)?;
    let (expected, rest) = match kind {
        0 | 1 => {
            let (index, rest) = rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
            let index = LogIndex(u64::from_le_bytes(*index));
            let is_version = kind == 0;
            (if is_version { Expected::Version(index) } else { Expected::CreatedBy(index) }, rest)
        }
        2 => {
            let (value, rest) = take_call(rest)?;
            (Expected::Value(value), rest)
        }
        3 => match rest.split_first().ok_or(DecodeError::Truncated)? {
            (flag @ 0..=1, rest) => (Expected::Exists(*flag == 1), rest),
            _ => return Err(DecodeError::Invalid("check")),
        },
        _ => return Err(DecodeError::Invalid("check")),
    };
    Ok((Check { database, key, expected }, rest))
}

/// Puts a transaction together: checks, then commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionBuilder {
    checks: Part,
    calls: Part,
    otherwise: Part,
}

/// Encoded elements, and how many they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Part {
    count: u32,
    bytes: Vec<u8>,
}

impl Part {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.bytes);
    }

    fn call<'b>(&mut self, database: u8, arguments: impl ExactSizeIterator<Item = &'b [u8]>) {
        // Reserve space for several short commands to avoid repeated reallocation. From 1 KiB on,
        // mimalloc may free the block's page after each transaction, and set up a new one.
        self.bytes.reserve(if self.count == 0 { 768 } else { 0 });
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        let call = Call::encode(database, arguments, &mut self.bytes);
        let length = u32::try_from(self.bytes.len() - call).expect("requests are bounded");
        self.bytes[start..call].copy_from_slice(&length.to_le_bytes());
        self.count += 1;
    }
}

impl TransactionBuilder {
    /// Adds a precondition.
    ///
    /// # Panics
    /// If the key's length exceeds `u16`. Keys are bounded by `KEY_BYTES_MAX`.
    pub fn check(&mut self, check: &Check<'_>) {
        let key_length = u16::try_from(check.key.len()).expect("keys are bounded by KEY_BYTES_MAX");
        let [low, high] = key_length.to_le_bytes();
        let (kind, number, value): (u8, Option<u64>, &[u8]) = match check.expected {
            Expected::Version(index) => (0, Some(index.0), &[]),
            Expected::CreatedBy(index) => (1, Some(index.0), &[]),
            Expected::Value(value) => (2, None, value),
            Expected::Exists(exists) => (3, None, if exists { &[1] } else { &[0] }),
        };
        let out = &mut self.checks.bytes;
        out.extend_from_slice(&[kind, check.database, low, high]);
        out.extend_from_slice(check.key);
        match number {
            Some(number) => out.extend_from_slice(&number.to_le_bytes()),
            None if kind == 2 => {
                let length = u32::try_from(value.len()).expect("values are bounded");
                out.extend_from_slice(&length.to_le_bytes());
                out.extend_from_slice(value);
            }
            None => out.extend_from_slice(value),
        }
        self.checks.count += 1;
    }

    /// Adds a command, which runs when all checks hold.
    pub fn call<'b>(&mut self, database: u8, arguments: impl ExactSizeIterator<Item = &'b [u8]>) {
        self.calls.call(database, arguments);
    }

    /// Adds a command, which runs when a check fails.
    pub fn otherwise<'b>(
        &mut self,
        database: u8,
        arguments: impl ExactSizeIterator<Item = &'b [u8]>,
    ) {
        self.otherwise.call(database, arguments);
    }

    /// Returns the number of commands that run if all checks pass.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.calls.count as usize
    }

    /// Returns the current size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.checks.bytes.len() + self.calls.bytes.len() + self.otherwise.bytes.len()
    }

    /// Appends the transaction. Limits are checked when it is decoded.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.checks.encode(out);
        self.calls.encode(out);
        self.otherwise.encode(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_round_trips_and_truncations_are_rejected() {
        let checks = [
            Expected::Version(LogIndex(7)),
            Expected::CreatedBy(LogIndex(0)),
            Expected::Value(b"value"),
            Expected::Exists(true),
            Expected::Exists(false),
        ]
        .map(|expected| Check { database: 3, key: b"key", expected });
        let mut builder = TransactionBuilder::default();
        checks.iter().for_each(|check| builder.check(check));
        builder.call(0, [&b"SET"[..], b"k", b"v"].into_iter());
        builder.call(1, [&b"INCR"[..], b"n"].into_iter());
        builder.otherwise(0, [&b"GET"[..], b"k"].into_iter());
        assert_eq!(builder.calls(), 2);
        let mut bytes = Vec::new();
        builder.encode(&mut bytes);
        let transaction = Transaction::decode(&bytes).unwrap();
        assert_eq!(transaction.checks().collect::<Vec<_>>(), checks);
        let names = |holds| {
            let calls = transaction.calls(holds);
            calls.map(|call| call.iter().next().unwrap().to_vec()).collect::<Vec<_>>()
        };
        assert_eq!(names(true), [b"SET".to_vec(), b"INCR".to_vec()]);
        assert_eq!(names(false), [b"GET"]);
        for length in 0..bytes.len() {
            assert!(Transaction::decode(&bytes[..length]).is_err(), "length {length}");
        }
        bytes.push(0);
        assert_eq!(Transaction::decode(&bytes), Err(DecodeError::TrailingBytes));
    }
}
