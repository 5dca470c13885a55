//! The batch, the unit of the replicated log. The leader encodes the entries of one event loop
//! iteration once. The same bytes go to its own log, to every peer and into their logs, and each
//! step verifies the same checksum.
//!
//! ```text
//!  0     4        8       12      16            24     32            40         44       48
//! +-----+--------+-------+-------+-------------+------+-------------+----------+--------+--------
//! | crc | length | magic | count | first_index | term | log_time_ms | prev_crc | memory | entries
//! +-----+--------+-------+-------+-------------+------+-------------+----------+--------+--------
//! entry: u32 length, then that many bytes of one `crate::command`
//! ```
//!
//! Little-endian. `crc` is the CRC-32 (IEEE 802.3) of everything after it; `length` counts the
//! whole batch. `prev_crc` is the `crc` of the previous batch, so two logs that agree on one batch
//! agree on all earlier ones (Raft paper, log matching), and a stale batch in a recycled segment
//! cannot be mistaken for the next one. `memory` is a [`MemoryLimit`], and 0 before cluster version
//! 4.
//!
//! From cluster version 8 on, a batch may have no entries. Such a *gap* only takes up its `count`
//! indexes, so that the versions of a group can [overtake those of another](crate::shards).

use bytes::{Bytes, BytesMut};

use crate::command::Command;
use crate::error::DecodeError;
use crate::limits::{BATCH_BYTES_MAX, BATCH_BYTES_SOFT};
use crate::types::{LogIndex, LogTimeMs, Term};

/// Bytes before the first entry.
pub const BATCH_HEADER_BYTES: usize = 48;

const MAGIC: u32 = u32::from_le_bytes(*b"KVB1");

/// A sealed batch: complete, with a valid checksum, and with only commands that `apply` can
/// execute. Cloning shares the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
    header: BatchHeader,
}

/// The fixed fields of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Checksum of the batch; the next batch names it in `prev_crc`.
    pub crc: u32,
    /// The number of indexes, at least 1. Unless the batch is a gap, each has an entry.
    pub count: u32,
    /// Index of the first entry.
    pub first_index: LogIndex,
    /// Term of the leader that made the batch; all its entries are of this term.
    pub term: Term,
    /// Log time of all its entries.
    pub log_time: LogTimeMs,
    /// `crc` of the batch before; 0 for the first.
    pub prev_crc: u32,
}

impl BatchHeader {
    /// Index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.first_index.0 + u64::from(self.count) - 1)
    }

    /// Decodes only the header. Its fields are unverified until [`check`] accepts the whole batch.
    ///
    /// # Errors
    /// The header is truncated or invalid.
    pub fn peek(bytes: &[u8]) -> Result<BatchHeader, DecodeError> {
        let head = bytes.first_chunk::<BATCH_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
        if u32_at(head, 8) != MAGIC {
            return Err(DecodeError::Invalid("batch magic"));
        }
        let header = BatchHeader {
            crc: u32_at(head, 0),
            count: u32_at(head, 12),
            first_index: LogIndex(u64_at(head, 16)),
            term: Term(u64_at(head, 24)),
            log_time: LogTimeMs(u64_at(head, 32)),
            prev_crc: u32_at(head, 40),
        };
        if header.count == 0 || header.first_index.0.checked_add(u64::from(header.count)).is_none()
        {
            return Err(DecodeError::Invalid("batch count"));
        }
        Ok(header)
    }
}

#[inline]
fn u32_at(head: &[u8; BATCH_HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]])
}

#[inline]
fn u64_at(head: &[u8; BATCH_HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(head, at)) | u64::from(u32_at(head, at + 4)) << 32
}

impl Batch {
    /// Validates an encoded batch and takes ownership of it.
    ///
    /// # Errors
    /// An invalid length, checksum, magic number or entry.
    pub fn decode(bytes: Bytes) -> Result<Batch, DecodeError> {
        let header = check(&bytes)?;
        Ok(Batch { bytes, header })
    }

    /// Checks an encoded batch and copies it.
    ///
    /// # Errors
    /// As [`decode`](Batch::decode).
    pub fn copy_from(bytes: &[u8]) -> Result<Batch, DecodeError> {
        let header = check(bytes)?;
        Ok(Batch { bytes: Bytes::copy_from_slice(bytes), header })
    }

    /// The fixed fields.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The encoded batch, for the log and for peers.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Whether the batch takes up indexes without having entries.
    #[inline]
    #[must_use]
    pub fn is_gap(&self) -> bool {
        is_gap(&self.bytes)
    }

    /// The commands with their indexes, in order.
    pub fn entries(&self) -> impl Iterator<Item = (LogIndex, Command<'_>)> {
        entries(self.header.first_index, &self.bytes)
    }
}

/// Whether a checked batch is a [gap](Batch::is_gap).
#[inline]
#[must_use]
pub fn is_gap(batch: &[u8]) -> bool {
    batch.len() == BATCH_HEADER_BYTES
}

/// Validates one encoded batch in place, as recovery does with a mapped file.
///
/// # Errors
/// An invalid length, checksum, magic number or entry.
pub fn check(bytes: &[u8]) -> Result<BatchHeader, DecodeError> {
    let (head, body) =
        bytes.split_first_chunk::<BATCH_HEADER_BYTES>().ok_or(DecodeError::Truncated)?;
    if u32_at(head, 4) as usize != bytes.len() {
        return Err(DecodeError::Invalid("batch length"));
    }
    if crc32fast::hash(&bytes[4..]) != u32_at(head, 0) {
        return Err(DecodeError::Checksum);
    }
    let header = BatchHeader::peek(head)?;
    let mut rest = body;
    for _ in 0..if body.is_empty() { 0 } else { header.count } {
        let entry;
        (entry, rest) = take_entry(rest)?;
        Command::decode(entry)?;
    }
    if !rest.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    Ok(header)
}

/// The commands of a batch that [`check`] has accepted, with their indexes.
///
/// # Panics
/// While iterating, when the bytes were not accepted by [`check`].
pub fn entries(
    first_index: LogIndex,
    bytes: &[u8],
) -> impl Iterator<Item = (LogIndex, Command<'_>)> {
    let mut rest = &bytes[BATCH_HEADER_BYTES..];
    let mut index = first_index;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (entry, after) = take_entry(rest).expect("batches are checked when they are made");
        rest = after;
        let command = Command::decode(entry).expect("batches are checked when they are made");
        let this = index;
        index = index.next();
        Some((this, command))
    })
}

/// The command of the entry at `offset`, and where the next entry starts, in a batch that
/// [`check`] has accepted.
///
/// # Panics
/// When `offset` is not the start of an entry of such a batch.
#[inline(always)]
#[must_use]
pub fn entry_at(bytes: &[u8], offset: usize) -> (Command<'_>, usize) {
    let (entry, rest) =
        take_entry(&bytes[offset..]).expect("batches are checked when they are made");
    let command =
        Command::decode_with(entry, true).expect("batches are checked when they are made");
    (command, bytes.len() - rest.len())
}

/// As [`entry_at`], but only the key of a SET; `None` for any other command.
#[inline]
#[must_use]
pub fn set_key_at(bytes: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    let (entry, rest) = take_entry(bytes.get(offset..)?).ok()?;
    Some((crate::command::set_key(entry)?, bytes.len() - rest.len()))
}

#[inline]
fn take_entry(bytes: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or(DecodeError::Truncated)
}

/// Chunks double until they fit three full batches, so a node with few writes uses little memory.
const CHUNK_BYTES_MAX: usize = 7 * BATCH_BYTES_SOFT / 2;

/// The leader's open batch, which accepts entries until it is sealed. Batches are packed into large
/// chunks: they stay in memory for a while, and separate buffers would each retain spare capacity.
#[derive(Debug)]
pub struct BatchBuilder {
    /// Empty, or space for a header followed by whole entries.
    bytes: BytesMut,
    /// Size of the chunk that `bytes` is the rest of.
    chunk_bytes: usize,
    count: u32,
    first_index: LogIndex,
}

impl BatchBuilder {
    /// An empty batch whose first entry will have `first_index`.
    #[must_use]
    pub fn new(first_index: LogIndex) -> BatchBuilder {
        BatchBuilder { bytes: BytesMut::new(), chunk_bytes: 0, count: 0, first_index }
    }

    /// Returns the number of entries.
    #[inline]
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Appends a command and returns its index.
    ///
    /// # Panics
    /// When the batch grows beyond [`BATCH_BYTES_MAX`]: admission has checked the command's size,
    /// and the batch is sealed when it is soft-full.
    #[inline(always)]
    pub fn push(&mut self, command: &Command<'_>) -> LogIndex {
        let length = command.encoded_len();
        let end = self.bytes.len().max(BATCH_HEADER_BYTES) + 4 + length;
        assert!(end <= BATCH_BYTES_MAX, "the batch is over its limit");
        if end > self.bytes.capacity() {
            self.move_to_new_chunk(end);
        }
        if self.bytes.is_empty() {
            self.bytes.resize(BATCH_HEADER_BYTES, 0);
        }
        let encoded = u32::try_from(length).expect("bounded by BATCH_BYTES_MAX");
        self.bytes.extend_from_slice(&encoded.to_le_bytes());
        command.encode_with(
            #[inline(always)]
            |bytes| self.bytes.extend_from_slice(bytes),
        );
        let index = LogIndex(self.first_index.0 + u64::from(self.count));
        self.count += 1;
        index
    }

    /// Makes an empty batch a [gap](Batch::is_gap) of `count` indexes. It must be sealed next.
    ///
    /// # Panics
    /// If the batch is not empty, or `count` is 0.
    pub fn skip(&mut self, count: u32) {
        assert!(self.is_empty() && count > 0, "a gap is a batch of its own");
        self.bytes.resize(BATCH_HEADER_BYTES, 0);
        self.count = count;
    }

    #[cold]
    fn move_to_new_chunk(&mut self, bytes_min: usize) {
        self.chunk_bytes =
            (2 * self.chunk_bytes).min(CHUNK_BYTES_MAX).max(bytes_min).max(2 * self.bytes.len());
        let mut chunk = BytesMut::with_capacity(self.chunk_bytes);
        chunk.extend_from_slice(&self.bytes);
        self.bytes = chunk;
    }

    /// Whether nothing was pushed since the last seal.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the current size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The index that the next pushed command will get.
    #[must_use]
    pub fn next_index(&self) -> LogIndex {
        LogIndex(self.first_index.0 + u64::from(self.count))
    }

    /// Records the memory limit for the entries of this batch, if it has any.
    pub fn set_memory_limit(&mut self, limit: MemoryLimit) {
        if let Some(field) = self.bytes.get_mut(MEMORY_LIMIT_OFFSET..BATCH_HEADER_BYTES) {
            field.copy_from_slice(&limit.0.to_le_bytes());
        }
    }

    /// Seals the entries into a batch and starts the next one; `None` when there are none.
    pub fn seal(&mut self, term: Term, log_time: LogTimeMs, prev_crc: u32) -> Option<Batch> {
        if self.is_empty() {
            return None;
        }
        let mut bytes = self.bytes.split();
        if self.bytes.capacity() < bytes.len() {
            // The next batch is probably as large, and would have to move to a new chunk.
            self.bytes = BytesMut::new();
        }
        let length = u32::try_from(bytes.len()).expect("bounded by BATCH_BYTES_MAX");
        let mut header = BatchHeader {
            crc: 0,
            count: self.count,
            first_index: self.first_index,
            term,
            log_time,
            prev_crc,
        };
        bytes[4..8].copy_from_slice(&length.to_le_bytes());
        bytes[8..12].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[12..16].copy_from_slice(&header.count.to_le_bytes());
        bytes[16..24].copy_from_slice(&header.first_index.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&header.term.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&header.log_time.0.to_le_bytes());
        bytes[40..44].copy_from_slice(&header.prev_crc.to_le_bytes());
        header.crc = crc32fast::hash(&bytes[4..]);
        bytes[0..4].copy_from_slice(&header.crc.to_le_bytes());
        self.first_index = header.last_index().next();
        self.count = 0;
        Some(Batch { bytes: bytes.into(), header })
    }
}

/// The field's offset in the batch header.
const MEMORY_LIMIT_OFFSET: usize = 44;

const MANTISSA_BITS: u32 = 24;

/// In a limit of the disks, this many low bits are zero, and the mantissa is that much shorter.
const DISK_PREFIX_BITS: u32 = 4;

/// With a floor, this flag takes the place of the lowest bit of the limit for all data.
const DISK_FLAG: u32 = 1 << 4;

/// Encodes a limit without a floor, rounded down.
#[inline]
fn to_long(bytes: u64, when_full: WhenFull, mantissa_bits: u32) -> u32 {
    let exponent = (u64::BITS - bytes.leading_zeros()).saturating_sub(mantissa_bits);
    let mantissa = u32::try_from(bytes >> exponent).expect("it has at most 24 bits");
    mantissa << 8 | exponent << 2 | when_full as u32
}

#[inline]
fn from_long(long: u32) -> u64 {
    u64::from(long >> 8).saturating_mul(1 << (long >> 2 & 63))
}

/// A short limit is a floating-point number of 256-byte units, with five bits for its exponent.
const SHORT_BITS: u32 = 14;
const SHORT_MAX: u32 = (1 << SHORT_BITS) - 1;
const SHORT_FRACTION_BITS: u32 = 9;
const SHORT_UNIT_BYTES: u64 = 256;

/// Rounds down to a short limit.
fn to_short(bytes: u64) -> u32 {
    let units = bytes / SHORT_UNIT_BYTES;
    let shift = (units | 1).ilog2().saturating_sub(SHORT_FRACTION_BITS);
    let mantissa = u32::try_from(units >> shift).expect("it has 10 bits");
    // The leading bit of the mantissa carries into the exponent.
    SHORT_MAX.min((shift << SHORT_FRACTION_BITS) + mantissa)
}

#[inline]
fn from_short(short: u32) -> u64 {
    let shift = (short >> SHORT_FRACTION_BITS).saturating_sub(1);
    (u64::from(short - (shift << SHORT_FRACTION_BITS)) << shift) * SHORT_UNIT_BYTES
}

/// The policy for a command that needs memory when the data has reached the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// The command is refused.
    Refuse = 1,
    /// Keys with a TTL are evicted first.
    EvictVolatile = 2,
    /// Any keys are evicted first.
    EvictAny = 3,
}

/// The limit for the entries of one batch. The default is no limit.
///
/// ```text
/// bits 0..2: action, 0 for no limit    bits 2..8: exponent    bits 8..32: mantissa
/// ```
///
/// Cluster version 10 adds two forms. The first is for a limit that the disks set. The second also
/// limits the floor: the data that cannot be cold.
///
/// ```text
/// bits 0..4: 0    4..6: action    6..12: exponent    12..32: mantissa
/// bits 0..2: 0    2..4: action    4: set by the disks    5..18: all data    18..32: the floor
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryLimit(u32);

impl MemoryLimit {
    /// A limit of `bytes`, rounded down to 24 significant bits.
    #[must_use]
    pub fn new(bytes: u64, when_full: WhenFull) -> MemoryLimit {
        MemoryLimit(to_long(bytes, when_full, MANTISSA_BITS))
    }

    /// Limits for all data and for its floor, rounded down to less than 256 TiB. The floor loses
    /// less than its [`rounding_error`](Self::rounding_error), and all data less than twice that.
    #[must_use]
    pub fn with_floor(bytes: u64, floor_bytes: u64, when_full: WhenFull) -> MemoryLimit {
        let limits = to_short(floor_bytes) << SHORT_BITS | to_short(bytes);
        MemoryLimit(limits << 4 & !DISK_FLAG | (when_full as u32) << 2)
    }

    /// Records that the disks set the limit for all data. It keeps at most 20 significant bits.
    #[inline]
    #[must_use]
    pub fn for_disk(self) -> MemoryLimit {
        let Some((when_full, bytes)) = self.get() else { return self };
        MemoryLimit(match self.floor() {
            Some(_) => self.0 | DISK_FLAG,
            None => to_long(bytes, when_full, MANTISSA_BITS - DISK_PREFIX_BITS) << DISK_PREFIX_BITS,
        })
    }

    /// Whether the disks set the limit for all data.
    #[must_use]
    pub fn is_for_disk(self) -> bool {
        match self.floor() {
            Some(_) => self.0 & DISK_FLAG != 0,
            None => self.get().is_some() && self.0.trailing_zeros() >= DISK_PREFIX_BITS,
        }
    }

    /// Returns the precision of [`with_floor`](Self::with_floor).
    #[must_use]
    pub fn rounding_error(bytes: u64) -> u64 {
        SHORT_UNIT_BYTES.max(bytes >> SHORT_FRACTION_BITS)
    }

    /// Returns the limit of the floor in bytes, if there is one.
    #[inline]
    #[must_use]
    pub fn floor(self) -> Option<u64> {
        matches!(self.0.trailing_zeros(), 2 | 3).then(|| from_short(self.0 >> (4 + SHORT_BITS)))
    }

    /// Reads the field from an encoded batch.
    #[inline]
    #[must_use]
    pub fn of(batch: &[u8]) -> MemoryLimit {
        let field = batch.get(MEMORY_LIMIT_OFFSET..).and_then(<[u8]>::first_chunk);
        MemoryLimit(field.map_or(0, |field| u32::from_le_bytes(*field)))
    }

    /// Returns the action and the limit in bytes, or `None` without a limit.
    #[inline(always)]
    #[must_use]
    pub fn get(self) -> Option<(WhenFull, u64)> {
        let (action, bytes) = match self.0 & 15 {
            0 => (self.0 >> DISK_PREFIX_BITS, from_long(self.0 >> DISK_PREFIX_BITS)),
            4 | 8 | 12 => (self.0 >> 2, from_short((self.0 & !DISK_FLAG) >> 4 & SHORT_MAX)),
            _ => (self.0, from_long(self.0)),
        };
        let when_full = match action & 3 {
            0 => return None,
            1 => WhenFull::Refuse,
            2 => WhenFull::EvictVolatile,
            _ => WhenFull::EvictAny,
        };
        Some((when_full, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Op;

    fn sealed() -> Batch {
        let mut builder = BatchBuilder::new(LogIndex(5));
        assert_eq!(builder.push(&Command::new(Op::Set { key: b"k", value: b"v" })), LogIndex(5));
        assert_eq!(builder.push(&Command::new(Op::Delete { key: b"k" })), LogIndex(6));
        builder.seal(Term(3), LogTimeMs(99), 0xabcd).unwrap()
    }

    #[test]
    fn a_sealed_batch_decodes_to_its_entries() {
        let batch = sealed();
        let again = Batch::decode(batch.bytes().clone()).unwrap();
        assert_eq!(again, batch);
        assert_eq!(Batch::copy_from(batch.bytes()), Ok(again.clone()));
        assert_eq!(BatchHeader::peek(batch.bytes()), Ok(*batch.header()));
        assert_eq!(batch.header().last_index(), LogIndex(6));
        let entries: Vec<_> = again.entries().collect();
        assert_eq!(entries[0].1.op, Op::Set { key: b"k", value: b"v" });
        assert_eq!(entries[1], (LogIndex(6), Command::new(Op::Delete { key: b"k" })));
    }

    #[test]
    fn a_peek_rejects_indexes_that_could_overflow() {
        let bytes = sealed().bytes().to_vec();
        let peek = |at: usize, field: &[u8]| {
            let mut bytes = bytes.clone();
            bytes[at..at + field.len()].copy_from_slice(field);
            BatchHeader::peek(&bytes)
        };
        assert!(peek(12, &1u32.to_le_bytes()).is_ok(), "nothing is summed");
        assert_eq!(peek(12, &[0; 4]), Err(DecodeError::Invalid("batch count")));
        assert_eq!(peek(16, &[0xff; 8]), Err(DecodeError::Invalid("batch count")));
        assert_eq!(peek(8, &[0; 4]), Err(DecodeError::Invalid("batch magic")));
        assert_eq!(BatchHeader::peek(&bytes[..47]), Err(DecodeError::Truncated));
    }

    #[test]
    fn bit_flips_and_truncations_are_rejected() {
        let batch = sealed();
        for bit in 0..batch.bytes().len() * 8 {
            let mut bytes = batch.bytes().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(check(&bytes).is_err(), "bit {bit}");
        }
        for length in 0..batch.bytes().len() {
            assert!(check(&batch.bytes()[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn a_limit_keeps_24_significant_bits() {
        assert_eq!(MemoryLimit::default().get(), None);
        for when_full in [WhenFull::Refuse, WhenFull::EvictVolatile, WhenFull::EvictAny] {
            for bytes in [0, 1, 2500, (1 << 24) - 1, 1 << 24, (5 << 40) + 12345, u64::MAX] {
                let (action, kept) = MemoryLimit::new(bytes, when_full).get().unwrap();
                assert_eq!(action, when_full);
                assert!(kept <= bytes && bytes - kept <= bytes >> 23, "{bytes}: {kept}");
            }
        }
        assert_eq!(MemoryLimit(u32::MAX).get(), Some((WhenFull::EvictAny, u64::MAX)));
        assert_eq!([0, u32::MAX].map(|it| MemoryLimit(it).floor()), [None, None]);
    }

    #[test]
    fn a_limit_of_the_disks_keeps_its_action_and_sizes() {
        assert!(!MemoryLimit::default().for_disk().is_for_disk());
        for action in [WhenFull::Refuse, WhenFull::EvictVolatile, WhenFull::EvictAny] {
            for bytes in (0..64).map(|bits| u64::MAX >> bits).chain([0]) {
                for limit in [
                    MemoryLimit::new(bytes, action),
                    MemoryLimit::with_floor(bytes, bytes / 3, action),
                ] {
                    let disk = limit.for_disk();
                    assert!(disk.is_for_disk() && !limit.is_for_disk(), "{limit:?}");
                    let ((_, exact), (kept_action, kept)) =
                        (limit.get().unwrap(), disk.get().unwrap());
                    assert_eq!((kept_action, disk.floor()), (action, limit.floor()));
                    assert!(exact - kept <= exact >> 19, "{kept} for {exact}");
                }
            }
        }
    }

    #[test]
    fn two_limits_are_rounded_down_within_their_error() {
        for bytes in (0..47).flat_map(|bits| [(1 << bits) - 1, 1 << bits, (5 << bits) / 3]) {
            let limit = MemoryLimit::with_floor(bytes, bytes / 3, WhenFull::EvictVolatile);
            let ((action, data), floor) = (limit.get().unwrap(), limit.floor().unwrap());
            assert_eq!(action, WhenFull::EvictVolatile);
            assert!(bytes - data < 2 * MemoryLimit::rounding_error(bytes), "{data} for {bytes}");
            assert!(
                bytes / 3 - floor < MemoryLimit::rounding_error(bytes / 3),
                "{floor} for {bytes}"
            );
        }
        let limit = MemoryLimit::with_floor(u64::MAX, 0, WhenFull::Refuse);
        assert_eq!((limit.get().unwrap().1 >> 40, limit.floor()), (255, Some(0)));
    }
}
