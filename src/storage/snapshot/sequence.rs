//! Validates the order of a file's chunks and their bodies.

use std::ops::Range;
use std::path::Path;

use kvorum_core::state::sessions::Session;
use kvorum_core::state::store::EncodedItem;
use kvorum_protocol::LogIndex;

use super::error::SnapshotError;
use super::layout::{CHUNK_HEADER_BYTES, ChunkHeader, END_BYTES, Fault, Kind, Totals};
use crate::disk::BLOCK_BYTES;

/// A chunk's header and location.
#[derive(Clone, Copy, Debug)]
pub struct ChunkLocation {
    /// Its number, from 0.
    pub chunk: u64,
    /// Where in the file it starts.
    pub offset: u64,
    /// The decoded header.
    pub header: ChunkHeader,
}

impl ChunkLocation {
    /// How many bytes of the file the chunk takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        padded_bytes(self.header.body_bytes as usize)
    }

    /// Verifies and returns the body. `bytes` is the whole chunk, including its padding.
    ///
    /// # Errors
    /// The chunk is truncated or corrupt.
    pub fn body<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], Fault> {
        let after = bytes.get(CHUNK_HEADER_BYTES..).ok_or(Fault::Cut)?;
        let body_bytes = self.header.body_bytes as usize;
        let (body, padding) = after.split_at_checked(body_bytes).ok_or(Fault::Cut)?;
        if crc32fast::hash(body) != self.header.body_crc {
            return Err(Fault::BodyChecksum);
        }
        if padding.iter().any(|byte| *byte != 0) {
            return Err(Fault::Padding);
        }
        Ok(body)
    }

    /// Like `body`, for bytes that have passed it.
    pub fn checked_body<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[CHUNK_HEADER_BYTES..][..self.header.body_bytes as usize]
    }

    /// Returns the error for a fault of this chunk.
    pub fn corrupt(&self, path: &Path, fault: Fault) -> SnapshotError {
        let ChunkLocation { chunk, offset, .. } = *self;
        SnapshotError::Corrupt { path: path.to_owned(), chunk, offset, fault }
    }

    /// Calls `each` for every item in the body. `cut` is the snapshot's index.
    ///
    /// # Errors
    /// The body is invalid or does not match the header, or `each` fails.
    #[inline]
    pub fn items<'a>(
        &self,
        mut body: &'a [u8],
        cut: LogIndex,
        mut each: impl FnMut(EncodedItem<'a>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut keys = 0;
        while !body.is_empty() {
            let (item, rest) = EncodedItem::decode(body).map_err(Fault::Body)?;
            keys += u32::from(item.is_key());
            if item.version > cut {
                return Err(Fault::TooNew);
            }
            each(item)?;
            body = rest;
        }
        if keys == self.header.items { Ok(()) } else { Err(Fault::Count("keys")) }
    }

    /// Calls `each` for every session in the body.
    ///
    /// # Errors
    /// As for `items`.
    pub fn sessions(
        &self,
        mut body: &[u8],
        cut: LogIndex,
        mut each: impl FnMut(LogIndex, Session) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for _ in 0..self.header.items {
            let (id, session, rest) = Session::decode(body).map_err(Fault::Body)?;
            if session.last_used > cut {
                return Err(Fault::TooNew);
            }
            each(id, session)?;
            body = rest;
        }
        if body.is_empty() { Ok(()) } else { Err(Fault::Count("sessions")) }
    }
}

/// Returns the size in the file of a chunk with a body of this length.
#[must_use]
pub fn padded_bytes(body_bytes: usize) -> usize {
    (CHUNK_HEADER_BYTES + body_bytes).next_multiple_of(BLOCK_BYTES)
}

/// Walks the chunk headers of a file.
#[derive(Clone, Debug)]
pub struct Sequence {
    /// The part of the file that the snapshot takes.
    extent: Range<u64>,
    /// Where the next chunk starts, its number, and the header checksum of the one before.
    next: (u64, u64, u32),
    /// The last bucket of the latest `Items` chunk.
    last_bucket: u16,
    /// The totals of the chunks so far.
    totals: Totals,
    has_ended: bool,
    is_key_file: bool,
}

impl Sequence {
    /// Starts at the beginning of a file of `file_bytes`.
    #[must_use]
    pub fn new(file_bytes: u64) -> Sequence {
        Sequence::within(0..file_bytes)
    }

    /// Starts at a snapshot that is a part of a file.
    #[must_use]
    pub fn within(extent: Range<u64>) -> Sequence {
        let (next, totals) = ((extent.start, 0, 0), Totals::default());
        Sequence { extent, next, last_bucket: 0, totals, has_ended: false, is_key_file: false }
    }

    /// Like `new`, for the key file of an incremental snapshot.
    #[must_use]
    pub fn of_key_file(file_bytes: u64) -> Sequence {
        Sequence { is_key_file: true, ..Sequence::new(file_bytes) }
    }

    /// Returns the part of the file that the snapshot takes.
    #[must_use]
    pub fn extent(&self) -> Range<u64> {
        self.extent.clone()
    }

    /// Where the next chunk starts.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.next.0
    }

    /// The number of the next chunk, from 0.
    #[must_use]
    pub fn chunk(&self) -> u64 {
        self.next.1
    }

    /// Returns whether the last chunk has been read.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the totals of the headers read so far.
    #[must_use]
    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Checks that the file is long enough for the next header.
    ///
    /// # Errors
    /// The file is truncated.
    pub fn expect_header(&self) -> Result<(), Fault> {
        let end = self.offset() + CHUNK_HEADER_BYTES as u64;
        if end <= self.extent.end { Ok(()) } else { Err(Fault::Cut) }
    }

    /// Validates the next header and advances past its chunk.
    ///
    /// # Errors
    /// The header is invalid or out of order.
    pub fn next(&mut self, header: &[u8; CHUNK_HEADER_BYTES]) -> Result<ChunkLocation, Fault> {
        let (header, crc) = ChunkHeader::decode(header)?;
        let (offset, chunk, prev) = self.next;
        if header.prev != prev {
            return Err(Fault::Chain);
        }
        if (header.kind == Kind::Head) != (chunk == 0) || self.has_ended {
            return Err(Fault::Order);
        }
        let location = ChunkLocation { chunk, offset, header };
        let end = offset + location.bytes() as u64;
        if end > self.extent.end {
            return Err(Fault::Cut);
        }
        match header.kind {
            Kind::Items if header.first_bucket < self.last_bucket => return Err(Fault::Buckets),
            Kind::Items => self.last_bucket = header.last_bucket,
            Kind::End if end < self.extent.end => return Err(Fault::TrailingBytes),
            Kind::End => self.has_ended = true,
            Kind::Linked | Kind::Links if !self.is_key_file => return Err(Fault::Incremental),
            Kind::Head | Kind::Sessions | Kind::Strays | Kind::Linked | Kind::Links => {}
        }
        match header.kind {
            Kind::Items | Kind::Strays | Kind::Linked => {
                self.totals.keys += u64::from(header.items)
            }
            Kind::Sessions => self.totals.sessions += u64::from(header.items),
            Kind::Head | Kind::End | Kind::Links if header.items > 0 => {
                return Err(Fault::Count("items"));
            }
            Kind::Head | Kind::End | Kind::Links => {}
        }
        self.totals.chunks = chunk + 1;
        self.totals.bytes = end - self.extent.start;
        self.next = (end, chunk + 1, crc);
        Ok(location)
    }

    /// Checks the chunks read against the last chunk's `body` and the head's key count, `keys`.
    ///
    /// # Errors
    /// A count does not match.
    pub fn check_totals(&self, body: &[u8], keys: u64) -> Result<(), Fault> {
        let body = body.get(..END_BYTES).filter(|_| self.is_key_file).unwrap_or(body);
        let declared = Totals::decode(body).map_err(Fault::Body)?;
        let found = &self.totals;
        for (what, declared, found) in [
            ("chunks", declared.chunks, found.chunks),
            ("keys", declared.keys, found.keys),
            ("keys", keys, found.keys),
            ("sessions", declared.sessions, found.sessions),
            ("bytes", declared.bytes, found.bytes),
        ] {
            if declared != found {
                return Err(Fault::Count(what));
            }
        }
        Ok(())
    }
}
