//! The byte layout of a snapshot file. `FORMAT.md` has the diagrams and the rationale.

use std::fmt;

use bytes::{Buf as _, BufMut as _};
use kvorum_core::snapshot::{u32_at, u64_at};
use kvorum_core::state::metadata::StateMetadata;
use kvorum_core::state::sessions::{ALL_SESSIONS_BYTES_MAX, SESSION_BYTES_MAX};
use kvorum_core::state::store::BUCKETS;
use kvorum_core::state::store::Tombstones;
use kvorum_core::{SnapshotHead, TermCrcs};
use kvorum_protocol::limits::{KEY_BYTES_MAX, PIECE_BYTES_MAX};
use kvorum_protocol::{ClusterId, DecodeError, LogIndex, Term};

use super::MAGIC;

/// The format version written at cluster version 1, so that the oldest releases can read it.
const FORMAT_OF_OLDEST: u32 = 1;

/// The version from cluster version 2 on.
pub const FORMAT_VERSION: u32 = 2;

/// The size of a chunk header.
pub const CHUNK_HEADER_BYTES: usize = 32;

/// A chunk is closed when its body is this long.
pub const BODY_BYTES_SOFT: usize = 1 << 20;

/// The maximum size of one append to a chunk: one iteration's output, including the item that
/// exceeds 4 MiB.
pub const SLICE_BYTES_MAX: usize = (4 << 20) + 12 + KEY_BYTES_MAX + PIECE_BYTES_MAX;

/// The maximum size of a body.
pub const BODY_BYTES_MAX: usize = BODY_BYTES_SOFT + SLICE_BYTES_MAX;

const _: () = assert!(BODY_BYTES_MAX < u32::MAX as usize);
const _: () = assert!((4 << 20) + SESSION_BYTES_MAX <= SLICE_BYTES_MAX);
// Older versions wrote all sessions into one chunk.
const _: () = assert!(ALL_SESSIONS_BYTES_MAX <= BODY_BYTES_MAX);

const CHUNK_MAGIC: u32 = u32::from_le_bytes(MAGIC);
const HEAD_FIELDS_BYTES: usize = 12;
pub(super) const END_BYTES: usize = 32;

/// The name of the snapshot of this index. Names sort as the indexes do.
#[must_use]
pub fn snapshot_name(index: LogIndex) -> String {
    format!("snapshot-{:016x}.kv", index.0)
}

/// Returns the index in a snapshot's file name, or `None` for any other name.
#[must_use]
pub fn snapshot_index(name: &str) -> Option<LogIndex> {
    let number = name.strip_prefix("snapshot-")?.strip_suffix(".kv")?;
    let index = LogIndex(u64::from_str_radix(number, 16).ok()?);
    (snapshot_name(index) == name).then_some(index)
}

/// Returns the name of the key file of the incremental snapshot at an index. It is not a backup, so
/// scripts that copy `snapshot-*.kv` must not find it.
#[must_use]
pub fn keys_name(index: LogIndex) -> String {
    format!("snapshot-{:016x}.keys", index.0)
}

/// Returns the index of the key file with this name.
pub(super) fn keys_index(name: &str) -> Option<LogIndex> {
    snapshot_index(&format!("{}.kv", name.strip_suffix(".keys")?))
}

/// The type of a chunk's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The first chunk, with the cluster ID and the snapshot's metadata.
    Head,
    /// Sessions.
    Sessions,
    /// Keys and values from a range of buckets, as older versions wrote them. Read like `Strays`.
    Items,
    /// Keys and values.
    Strays,
    /// The last chunk, with the totals.
    End,
    /// Items that may refer to value files.
    Linked,
    /// The list of those files.
    Links,
}

impl Kind {
    const ALL: [Kind; 7] = [
        Kind::Head,
        Kind::Sessions,
        Kind::Items,
        Kind::Strays,
        Kind::End,
        Kind::Linked,
        Kind::Links,
    ];

    fn number(self) -> u8 {
        match self {
            Kind::Head => 1,
            Kind::Sessions => 2,
            Kind::Items => 3,
            Kind::Strays => 4,
            Kind::End => 5,
            Kind::Linked => 6,
            Kind::Links => 7,
        }
    }
}

/// The header that precedes each chunk body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHeader {
    /// `crc` of the header of the chunk before; 0 for the first one.
    pub prev: u32,
    /// CRC-32 of the body.
    pub body_crc: u32,
    /// Length of the body.
    pub body_bytes: u32,
    /// The type of the body.
    pub kind: Kind,
    /// The first bucket whose items the chunk may hold; 0 unless the kind is [`Kind::Items`].
    pub first_bucket: u16,
    /// The last bucket whose items the chunk may hold.
    pub last_bucket: u16,
    /// How many items or sessions there are.
    pub items: u32,
}

/// The reason why a chunk is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The file ends before the chunk does.
    Cut,
    /// The chunk's magic number is missing.
    NoChunk,
    /// The checksum of the chunk's header does not match.
    HeaderChecksum,
    /// The chunk's `prev` checksum does not match the previous chunk.
    Chain,
    /// Its length is over the limit.
    Length,
    /// The checksum of the body does not match.
    BodyChecksum,
    /// The padding of the last block is not zero.
    Padding,
    /// Data follows the last chunk.
    TrailingBytes,
    /// Its kind is not known.
    Kind(u8),
    /// The bucket range is invalid or out of order.
    Buckets,
    /// The head chunk is missing or repeated, or a chunk follows the last one.
    Order,
    /// The body is invalid for the chunk's kind.
    Body(DecodeError),
    /// The chunk holds data modified after the snapshot's index.
    TooNew,
    /// The chunk holds a duplicate key or session.
    Duplicate,
    /// The number of the named elements differs from the declared count.
    Count(&'static str),
    /// The contents do not match the state hash in the head.
    StateHash,
    /// It is the key file of an incremental snapshot, under another name.
    Incremental,
}

impl ChunkHeader {
    /// The header's bytes, and its checksum, which the next chunk names as `prev`.
    #[must_use]
    pub fn encode(&self) -> ([u8; CHUNK_HEADER_BYTES], u32) {
        let mut bytes = [0; CHUNK_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&CHUNK_MAGIC.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.prev.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.body_crc.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.body_bytes.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.items.to_le_bytes());
        bytes[24..26].copy_from_slice(&self.first_bucket.to_le_bytes());
        bytes[26..28].copy_from_slice(&self.last_bucket.to_le_bytes());
        bytes[28] = self.kind.number();
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        (bytes, crc)
    }

    /// Decodes a header, and returns it with its checksum.
    ///
    /// # Errors
    /// The header is absent, corrupt or has an invalid field.
    pub fn decode(bytes: &[u8; CHUNK_HEADER_BYTES]) -> Result<(ChunkHeader, u32), Fault> {
        if u32_at(bytes, 0) != CHUNK_MAGIC {
            return Err(Fault::NoChunk);
        }
        let crc = crc32fast::hash(&bytes[8..]);
        if crc != u32_at(bytes, 4) {
            return Err(Fault::HeaderChecksum);
        }
        let number = bytes[28];
        let kind = Kind::ALL.into_iter().find(|kind| kind.number() == number);
        let header = ChunkHeader {
            prev: u32_at(bytes, 8),
            body_crc: u32_at(bytes, 12),
            body_bytes: u32_at(bytes, 16),
            kind: kind.ok_or(Fault::Kind(number))?,
            first_bucket: u16::from_le_bytes([bytes[24], bytes[25]]),
            last_bucket: u16::from_le_bytes([bytes[26], bytes[27]]),
            items: u32_at(bytes, 20),
        };
        if bytes[29..] != [0; 3] {
            return Err(Fault::Body(DecodeError::Invalid("reserved field")));
        }
        if header.body_bytes as usize > BODY_BYTES_MAX {
            return Err(Fault::Length);
        }
        let (first, last) = (header.first_bucket, header.last_bucket);
        let in_range = first <= last && usize::from(last) < BUCKETS;
        if !in_range || (kind != Some(Kind::Items) && last != 0) {
            return Err(Fault::Buckets);
        }
        Ok((header, crc))
    }
}

/// The body of the first chunk.
#[derive(Debug)]
pub enum HeadBody {
    /// The cluster ID and the snapshot's metadata.
    Known(ClusterId, Box<SnapshotHead>),
    /// Written by another version of the format.
    Version(u32),
}

impl HeadBody {
    /// Appends the body for this cluster's snapshot.
    pub fn encode(cluster: ClusterId, head: &SnapshotHead, out: &mut Vec<u8>) {
        let has_metadata = head.metadata.rules().has_commands;
        let version = if has_metadata { FORMAT_VERSION } else { FORMAT_OF_OLDEST };
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&cluster.0.to_le_bytes());
        if has_metadata {
            head.metadata.encode(out);
        }
        if head.metadata.rules().watch_detects_passing_keys {
            head.tombstones.encode(out);
        }
        if head.metadata.rules().probes_with_checksums {
            encode_term_crcs(&head.term_crcs, out);
        }
        head.encode(out);
    }

    /// Decodes the body.
    ///
    /// # Errors
    /// The body is truncated or invalid.
    pub fn decode(body: &[u8]) -> Result<HeadBody, DecodeError> {
        // Check the version first, because other versions may use a different layout.
        let version = body.first_chunk().ok_or(DecodeError::Truncated)?;
        let version = u32::from_le_bytes(*version);
        let (fields, after) = match version {
            FORMAT_OF_OLDEST | FORMAT_VERSION => {
                body.split_first_chunk::<HEAD_FIELDS_BYTES>().ok_or(DecodeError::Truncated)?
            }
            version => return Ok(HeadBody::Version(version)),
        };
        let cluster = ClusterId(u64_at(fields, 4));
        let (metadata, mut head) = match version {
            FORMAT_OF_OLDEST => (StateMetadata::default(), after),
            _ => {
                let (metadata, head) = after.split_first_chunk().ok_or(DecodeError::Truncated)?;
                (StateMetadata::decode(metadata)?, head)
            }
        };
        let tombstones = match metadata.rules().watch_detects_passing_keys {
            true => Tombstones::decode(&mut head)?,
            false => Tombstones::default(),
        };
        let term_crcs = match metadata.rules().probes_with_checksums {
            true => decode_term_crcs(&mut head).ok_or(DecodeError::Truncated)?,
            false => TermCrcs::new(),
        };
        let head = SnapshotHead { metadata, tombstones, term_crcs, ..SnapshotHead::decode(head)? };
        Ok(HeadBody::Known(cluster, Box::new(head)))
    }
}

/// Appends `count u64`, and `term u64` and `crc u32` for each term.
fn encode_term_crcs(crcs: &TermCrcs, out: &mut Vec<u8>) {
    out.put_u64_le(crcs.len() as u64);
    for (term, crc) in crcs {
        out.put_u64_le(term.0);
        out.put_u32_le(*crc);
    }
}

fn decode_term_crcs(bytes: &mut &[u8]) -> Option<TermCrcs> {
    (0..bytes.try_get_u64_le().ok()?)
        .map(|_| Some((Term(bytes.try_get_u64_le().ok()?), bytes.try_get_u32_le().ok()?)))
        .collect()
}

/// The body of the last chunk: totals for the whole file, including this chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Chunks.
    pub chunks: u64,
    /// Keys.
    pub keys: u64,
    /// Sessions.
    pub sessions: u64,
    /// Bytes of the file.
    pub bytes: u64,
}

impl Totals {
    /// Encodes the body.
    #[must_use]
    pub fn encode(&self) -> [u8; END_BYTES] {
        let mut body = [0; END_BYTES];
        let numbers = [self.chunks, self.keys, self.sessions, self.bytes];
        for (field, number) in body.as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = number.to_le_bytes();
        }
        body
    }

    /// Decodes the body.
    ///
    /// # Errors
    /// The body has the wrong length.
    pub fn decode(body: &[u8]) -> Result<Totals, DecodeError> {
        let body: &[u8; END_BYTES] = body.try_into().map_err(|_| DecodeError::Truncated)?;
        let [chunks, keys, sessions, bytes] = [0, 8, 16, 24].map(|at| u64_at(body, at));
        Ok(Totals { chunks, keys, sessions, bytes })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Cut => f.write_str("the file is truncated"),
            Fault::NoChunk => f.write_str("no chunk header found"),
            Fault::HeaderChecksum => f.write_str("chunk header checksum mismatch"),
            Fault::Chain => f.write_str("the chunk does not follow the previous chunk"),
            Fault::Length => f.write_str("the chunk length exceeds the maximum"),
            Fault::BodyChecksum => f.write_str("chunk body checksum mismatch"),
            Fault::Padding => f.write_str("the chunk's padding is not zero"),
            Fault::TrailingBytes => {
                f.write_str("unexpected or truncated data after the last chunk")
            }
            Fault::Kind(kind) => write!(f, "unknown chunk kind {kind}"),
            Fault::Buckets => f.write_str("the chunk's shard range is out of order"),
            Fault::Order => f.write_str("the chunk is out of order"),
            Fault::Body(error) => error.fmt(f),
            Fault::TooNew => {
                f.write_str("the chunk contains changes made after the snapshot's index")
            }
            Fault::Incremental => f.write_str(
                "it is only one file of an incremental snapshot, which needs its whole directory",
            ),
            Fault::Duplicate => f.write_str("duplicate key or session"),
            Fault::Count(what) => write!(f, "the number of {what} differs from the declared count"),
            Fault::StateHash => f.write_str("the contents do not match the snapshot's state hash"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> ChunkHeader {
        ChunkHeader {
            prev: 1,
            body_crc: 2,
            body_bytes: 3,
            kind: Kind::Items,
            first_bucket: 4,
            last_bucket: 4095,
            items: 6,
        }
    }

    #[test]
    fn a_header_round_trips_and_bit_flips_are_rejected() {
        let (bytes, crc) = header().encode();
        assert_eq!(ChunkHeader::decode(&bytes), Ok((header(), crc)));
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(ChunkHeader::decode(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn headers_that_contradict_themselves_are_refused() {
        let fault = |header: ChunkHeader| ChunkHeader::decode(&header.encode().0).unwrap_err();
        assert_eq!(
            fault(ChunkHeader { first_bucket: 9, last_bucket: 8, ..header() }),
            Fault::Buckets
        );
        assert_eq!(fault(ChunkHeader { last_bucket: 4096, ..header() }), Fault::Buckets);
        assert_eq!(fault(ChunkHeader { kind: Kind::Strays, ..header() }), Fault::Buckets);
        assert_eq!(fault(ChunkHeader { body_bytes: u32::MAX, ..header() }), Fault::Length);
    }

    #[test]
    fn only_exact_snapshot_names_are_recognized() {
        assert_eq!(snapshot_index("snapshot-00000000000000ff.kv"), Some(LogIndex(255)));
        for name in [
            "snapshot-00000000000000FF.kv",
            "snapshot-ff.kv",
            "snapshot-+0000000000000ff.kv",
            "snapshot-00000000000000ff.kv.bak",
            "snapshot.tmp",
            "segment-00000000000000ff.log",
        ] {
            assert_eq!(snapshot_index(name), None, "{name}");
        }
    }
}
