//! Encoded lists of keys and of key-value pairs within a command.

use super::{check_key, check_value, check_value_bytes};
use crate::error::DecodeError;
use crate::limits::{KEYS_PER_READ_MAX, KEYS_PER_REQUEST_MAX, Limits, VALUE_BYTES_MAX};

/// A validated, encoded list of keys: `u32 count, count x (u16 klen, key)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyList<'a> {
    bytes: &'a [u8],
}

impl<'a> KeyList<'a> {
    /// Checks that `bytes` is exactly one list.
    ///
    /// # Errors
    /// A count over [`KEYS_PER_REQUEST_MAX`], or inconsistent lengths.
    pub fn decode(bytes: &'a [u8]) -> Result<KeyList<'a>, DecodeError> {
        KeyList::decode_up_to(KEYS_PER_REQUEST_MAX, bytes)
    }

    /// Like `decode`, for a list that is never logged or framed: up to [`KEYS_PER_READ_MAX`] keys.
    ///
    /// # Errors
    /// Too many keys, or inconsistent lengths.
    pub fn decode_for_read(bytes: &'a [u8]) -> Result<KeyList<'a>, DecodeError> {
        KeyList::decode_up_to(KEYS_PER_READ_MAX, bytes)
    }

    fn decode_up_to(limit: usize, bytes: &'a [u8]) -> Result<KeyList<'a>, DecodeError> {
        let (count, mut rest) = take_count(bytes, limit)?;
        for _ in 0..count {
            (_, rest) = take_key(rest)?;
        }
        if !rest.is_empty() {
            return Err(DecodeError::TrailingBytes);
        }
        Ok(KeyList { bytes })
    }

    /// Encodes `keys` into `scratch`, replacing what it held.
    ///
    /// # Errors
    /// [`DecodeError::TooLarge`] for too many keys, or a key over its limit.
    pub fn encode<'k>(
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
        limits: &Limits,
        scratch: &'a mut Vec<u8>,
    ) -> Result<KeyList<'a>, DecodeError> {
        KeyList::encode_up_to(KEYS_PER_REQUEST_MAX, keys, limits, scratch)
    }

    /// Like `encode`, for a list that is never logged or framed: up to [`KEYS_PER_READ_MAX`] keys.
    ///
    /// # Errors
    /// [`DecodeError::TooLarge`] for too many keys, or a key over its limit.
    pub fn encode_for_read<'k>(
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
        limits: &Limits,
        scratch: &'a mut Vec<u8>,
    ) -> Result<KeyList<'a>, DecodeError> {
        KeyList::encode_up_to(KEYS_PER_READ_MAX, keys, limits, scratch)
    }

    fn encode_up_to<'k>(
        limit: usize,
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
        limits: &Limits,
        scratch: &'a mut Vec<u8>,
    ) -> Result<KeyList<'a>, DecodeError> {
        begin_list(keys.len(), limit, scratch)?;
        for key in keys {
            check_key(key, limits)?;
            put_u16(key.len(), scratch);
            scratch.extend_from_slice(key);
        }
        Ok(KeyList { bytes: scratch })
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        list_len(self.bytes)
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoded list.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = &self.bytes[4..];
        std::iter::from_fn(move || {
            let key;
            (key, rest) = take_key(rest).ok()?;
            Some(key)
        })
    }
}

/// A validated, encoded list of pairs: `u32 count, count x (u16 klen, u32 vlen, key, value)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairList<'a> {
    bytes: &'a [u8],
}

impl<'a> PairList<'a> {
    /// Checks that `bytes` is exactly one list.
    ///
    /// # Errors
    /// A count over [`KEYS_PER_REQUEST_MAX`], a value over [`VALUE_BYTES_MAX`], or lengths that do
    /// not add up.
    pub fn decode(bytes: &'a [u8]) -> Result<PairList<'a>, DecodeError> {
        let (count, mut rest) = take_count(bytes, KEYS_PER_REQUEST_MAX)?;
        for _ in 0..count {
            (_, rest) = take_pair(rest)?;
        }
        if !rest.is_empty() {
            return Err(DecodeError::TrailingBytes);
        }
        Ok(PairList { bytes })
    }

    /// Encodes `pairs` into `scratch`, replacing what it held.
    ///
    /// # Errors
    /// [`DecodeError::TooLarge`] for too many pairs, or a key or value over its limit.
    pub fn encode<'k>(
        pairs: impl ExactSizeIterator<Item = (&'k [u8], &'k [u8])>,
        limits: &Limits,
        scratch: &'a mut Vec<u8>,
    ) -> Result<PairList<'a>, DecodeError> {
        begin_list(pairs.len(), KEYS_PER_REQUEST_MAX, scratch)?;
        for (key, value) in pairs {
            check_key(key, limits)?;
            check_value(value, limits)?;
            put_u16(key.len(), scratch);
            let value_length =
                u32::try_from(value.len()).map_err(|_| DecodeError::Invalid("value length"))?;
            scratch.extend_from_slice(&value_length.to_le_bytes());
            scratch.extend_from_slice(key);
            scratch.extend_from_slice(value);
        }
        Ok(PairList { bytes: scratch })
    }

    /// Returns the number of pairs.
    #[must_use]
    pub fn len(&self) -> usize {
        list_len(self.bytes)
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoded list.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The pairs, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut rest = &self.bytes[4..];
        std::iter::from_fn(move || {
            let pair;
            (pair, rest) = take_pair(rest).ok()?;
            Some(pair)
        })
    }
}

fn begin_list(count: usize, limit: usize, scratch: &mut Vec<u8>) -> Result<(), DecodeError> {
    scratch.clear();
    let encoded = u32::try_from(count).ok().filter(|_| count <= limit);
    let Some(encoded) = encoded else {
        return Err(DecodeError::TooLarge { what: "keys", limit });
    };
    scratch.extend_from_slice(&encoded.to_le_bytes());
    Ok(())
}

fn list_len(bytes: &[u8]) -> usize {
    take_count(bytes, KEYS_PER_READ_MAX).expect("lists are validated when they are made").0
}

/// `len` has been checked against [`crate::limits::KEY_BYTES_MAX`].
fn put_u16(len: usize, scratch: &mut Vec<u8>) {
    let len = u16::try_from(len).expect("keys are bounded by KEY_BYTES_MAX");
    scratch.extend_from_slice(&len.to_le_bytes());
}

fn take_count(bytes: &[u8], limit: usize) -> Result<(usize, &[u8]), DecodeError> {
    let (count, rest) = bytes.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
    let count = u32::from_le_bytes(*count) as usize;
    if count > limit {
        return Err(DecodeError::TooLarge { what: "keys", limit });
    }
    Ok((count, rest))
}

fn take_key(bytes: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let (length, rest) = bytes.split_first_chunk::<2>().ok_or(DecodeError::Truncated)?;
    rest.split_at_checked(usize::from(u16::from_le_bytes(*length))).ok_or(DecodeError::Truncated)
}

type Pair<'a> = (&'a [u8], &'a [u8]);

fn take_pair(bytes: &[u8]) -> Result<(Pair<'_>, &[u8]), DecodeError> {
    let (key_length, rest) = bytes.split_first_chunk::<2>().ok_or(DecodeError::Truncated)?;
    let (value_length, rest) = rest.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
    let key_length = usize::from(u16::from_le_bytes(*key_length));
    let value_length = u32::from_le_bytes(*value_length) as usize;
    check_value_bytes(value_length, VALUE_BYTES_MAX)?;
    let (key, rest) = rest.split_at_checked(key_length).ok_or(DecodeError::Truncated)?;
    let (value, rest) = rest.split_at_checked(value_length).ok_or(DecodeError::Truncated)?;
    Ok(((key, value), rest))
}
