//! A command name with its arguments, as the client sent it. Most commands are logged in this form.
//!
//! ```text
//!  0          1       5
//! +----------+-------+----------------------------------------+
//! | database | count | count x (u32 length, that many bytes)  |
//! |    u8    |  u32  | the first one is the command's name    |
//! +----------+-------+----------------------------------------+
//! ```
//!
//! From cluster version 7 on, a call in the log may name the database [`ETCD`], which no client can
//! send. It holds a request of etcd's API (`src/etcd/FORMAT.md`). From version 9 on it may name
//! [`CONSUL`], which marks a command whose client address or user a member has filled in.

mod transaction;

pub use transaction::{Check, Expected, Transaction, TransactionBuilder};

use crate::error::DecodeError;
use crate::limits::{CONSUL, DATABASES, ETCD, Limits, RESP_ARGS_MAX};

const HEAD_BYTES: usize = 5;
const LENGTH_BYTES: usize = 4;

/// A validated, encoded command. The command table (`kvorum-commands`) interprets its name and
/// arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call<'a> {
    bytes: &'a [u8],
}

/// Encodes a call whose number of arguments is not known in advance.
#[derive(Debug)]
pub struct CallBuilder<'a> {
    out: &'a mut Vec<u8>,
    count: u32,
}

impl<'a> CallBuilder<'a> {
    /// Replaces the contents of `out` with the start of a call.
    #[inline]
    pub fn new(database: u8, name: &[u8], out: &'a mut Vec<u8>) -> CallBuilder<'a> {
        out.clear();
        Call::encode(database, std::iter::once(name), out);
        CallBuilder { out, count: 1 }
    }

    /// Appends an argument.
    #[inline]
    pub fn push(&mut self, argument: &[u8]) {
        put_argument(self.out, argument);
        self.count += 1;
    }

    /// Returns the call.
    ///
    /// # Panics
    /// If it has more than [`RESP_ARGS_MAX`] arguments.
    #[inline]
    #[must_use]
    pub fn finish(self) -> Call<'a> {
        assert!(self.count as usize <= RESP_ARGS_MAX);
        self.out[1..HEAD_BYTES].copy_from_slice(&self.count.to_le_bytes());
        Call::trusted(self.out)
    }
}

#[inline(always)]
fn length_bytes(length: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(length).expect("requests are bounded").to_le_bytes()
}

#[inline(always)]
fn put_argument(out: &mut Vec<u8>, argument: &[u8]) {
    out.extend_from_slice(&length_bytes(argument.len()));
    out.extend_from_slice(argument);
}

impl<'a> Call<'a> {
    /// Checks that `bytes` is exactly one call.
    ///
    /// # Errors
    /// Inconsistent lengths, a database that does not exist, or no name.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Call<'a>, DecodeError> {
        Call::decode_with(bytes, false)
    }

    /// Like [`decode`](Call::decode), for a log entry, which may name an internal database.
    #[inline]
    pub(crate) fn decode_entry(bytes: &'a [u8]) -> Result<Call<'a>, DecodeError> {
        Call::decode_with(bytes, true)
    }

    #[inline]
    fn decode_with(bytes: &'a [u8], is_entry: bool) -> Result<Call<'a>, DecodeError> {
        let (&[database, c0, c1, c2, c3], mut rest) =
            bytes.split_first_chunk::<HEAD_BYTES>().ok_or(DecodeError::Truncated)?;
        if database >= DATABASES && !(is_entry && matches!(database, ETCD | CONSUL)) {
            return Err(DecodeError::Invalid("database"));
        }
        let count = u32::from_le_bytes([c0, c1, c2, c3]) as usize;
        if count == 0 {
            return Err(DecodeError::Invalid("command without a name"));
        }
        if count > RESP_ARGS_MAX {
            return Err(DecodeError::TooLarge { what: "arguments", limit: RESP_ARGS_MAX });
        }
        for _ in 0..count {
            (_, rest) = take_argument(rest).ok_or(DecodeError::Truncated)?;
        }
        if rest.is_empty() { Ok(Call { bytes }) } else { Err(DecodeError::TrailingBytes) }
    }

    /// Appends an encoded call to `out` and returns its offset.
    ///
    /// # Panics
    /// If there is no argument, or a length or the count exceeds `u32`. Request limits are far
    /// lower.
    #[inline]
    pub fn encode<'b>(
        database: u8,
        arguments: impl ExactSizeIterator<Item = &'b [u8]>,
        out: &mut Vec<u8>,
    ) -> usize {
        assert!(arguments.len() > 0 && database < DATABASES);
        let start = out.len();
        let [c0, c1, c2, c3] = length_bytes(arguments.len());
        out.extend_from_slice(&[database, c0, c1, c2, c3]);
        for argument in arguments {
            put_argument(out, argument);
        }
        start
    }

    /// Replaces the contents of `out` with a call of the etcd keyspace.
    pub fn encode_etcd(name: &[u8], message: &[u8], out: &'a mut Vec<u8>) -> Call<'a> {
        out.clear();
        Call::encode(0, [name, message].into_iter(), out);
        out[0] = ETCD;
        Call { bytes: out }
    }

    /// Returns an encoded call in the database [`CONSUL`].
    #[must_use]
    pub fn encode_consul(words: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        Call::encode(0, words.iter().copied(), &mut out);
        out[0] = CONSUL;
        out
    }

    /// Whether the call belongs to the etcd keyspace, and not to the command table.
    #[inline]
    #[must_use]
    pub fn is_etcd(&self) -> bool {
        self.database() == ETCD
    }

    /// Wraps exactly the output of [`encode`](Call::encode).
    ///
    /// # Panics
    /// If `bytes` is not a valid call.
    #[must_use]
    pub fn written(bytes: &'a [u8]) -> Call<'a> {
        Call::decode(bytes).expect("just written")
    }

    /// Wraps a call that was encoded or checked before. Accessors panic if it is invalid.
    #[inline]
    #[must_use]
    pub fn trusted(bytes: &'a [u8]) -> Call<'a> {
        debug_assert!(Call::decode_entry(bytes).is_ok());
        Call { bytes }
    }

    /// Returns the database that the call applies to.
    #[inline]
    #[must_use]
    pub fn database(&self) -> u8 {
        self.bytes[0]
    }

    /// Returns the number of arguments, including the name.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        let count = self.bytes[1..].first_chunk().expect("validated when it was made");
        u32::from_le_bytes(*count) as usize
    }

    /// Whether it runs a script or a function: EVAL, EVALSHA, FCALL and their read-only forms.
    #[inline]
    #[must_use]
    pub fn is_script(&self) -> bool {
        let name = self.iter().next().and_then(|name| name.first_chunk::<4>());
        // The bit by which letters differ in case.
        let upper = |name: &[u8; 4]| (u32::from_le_bytes(*name) & !0x2020_2020).to_le_bytes();
        name.map(upper).is_some_and(|name| name == *b"EVAL" || name == *b"FCAL")
    }

    /// Returns the argument that is the first key of most commands. Use it only as a hint.
    #[inline]
    #[must_use]
    pub fn likely_key(&self) -> Option<&'a [u8]> {
        self.iter().nth(if self.is_script() { 3 } else { 1 })
    }

    /// Always false, because a call has a name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        false
    }

    /// The encoded call.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The name and the arguments, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = &self.bytes[HEAD_BYTES..];
        std::iter::from_fn(move || {
            let argument;
            (argument, rest) = take_argument(rest)?;
            Some(argument)
        })
    }

    /// Returns each argument's offset and length in [`as_bytes`](Call::as_bytes).
    #[inline]
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (usize, usize)> + use<'a> {
        let mut at = HEAD_BYTES;
        self.iter().map(move |argument| {
            let start = at + LENGTH_BYTES;
            at = start + argument.len();
            (start, argument.len())
        })
    }
}

#[inline]
fn take_argument(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// Compares a key with its limit.
///
/// # Errors
/// [`DecodeError::TooLarge`] for a longer one.
#[inline]
pub fn check_key(key: &[u8], limits: &Limits) -> Result<(), DecodeError> {
    if key.len() <= limits.key_bytes_max {
        return Ok(());
    }
    Err(DecodeError::TooLarge { what: "key", limit: limits.key_bytes_max })
}

/// Compares a value with its limit.
///
/// # Errors
/// [`DecodeError::TooLarge`] for a longer one.
#[inline]
pub fn check_value(value: &[u8], limits: &Limits) -> Result<(), DecodeError> {
    check_value_bytes(value.len(), limits.value_bytes_max)
}

#[inline]
pub(crate) fn check_value_bytes(bytes: usize, limit: usize) -> Result<(), DecodeError> {
    if bytes <= limit { Ok(()) } else { Err(DecodeError::TooLarge { what: "value", limit }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_round_trips_and_truncations_are_rejected() {
        let arguments = [&b"SET"[..], b"key", b"", &[0, 255]];
        let mut out = b"before".to_vec();
        let start = Call::encode(15, arguments.into_iter(), &mut out);
        let bytes = &out[start..];
        let call = Call::written(bytes);
        assert_eq!((call.database(), call.len()), (15, 4));
        assert_eq!(call.iter().collect::<Vec<_>>(), arguments);
        let by_range = call.ranges().map(|(start, length)| &bytes[start..start + length]);
        assert_eq!(by_range.collect::<Vec<_>>(), arguments);
        for length in 0..bytes.len() {
            assert!(Call::decode(&bytes[..length]).is_err(), "length {length}");
        }
        assert_eq!(Call::decode(&[bytes, &[0]].concat()), Err(DecodeError::TrailingBytes));
        assert_eq!(Call::decode(&[16, 1, 0, 0, 0]), Err(DecodeError::Invalid("database")));
        assert!(Call::decode(&[0; HEAD_BYTES]).is_err(), "a name is missing");
    }
}
