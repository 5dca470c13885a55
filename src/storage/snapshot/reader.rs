//! Reads and verifies a snapshot sequentially, one chunk at a time.

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;

use kvorum_core::SnapshotHead;
use kvorum_core::state::digest::{self, Sum};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::{ClusterId, LogIndex, Term};

use super::backup::Section;
use super::error::SnapshotError;
use super::layout::{CHUNK_HEADER_BYTES, Fault, HeadBody, Kind};
use super::sequence::{ChunkLocation, Sequence};
use super::{io_error, unwrap_error};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, ReadFile};

/// Reads a snapshot, holding one chunk in memory. Only [`load`](super::load) detects duplicate
/// keys, because that needs memory for all keys.
pub struct Reader<'a> {
    disk: &'a dyn Disk,
    name: &'a str,
    file: Box<dyn ReadFile>,
    sequence: Sequence,
    /// The chunk that was read last.
    buffer: AlignedBuffer,
    cluster: ClusterId,
    head: SnapshotHead,
    sessions: HashSet<LogIndex>,
    /// The number of client keys read so far.
    keys: u64,
    /// The state hash sums of the items and sessions read so far.
    sums: (Sum, Sum),
}

/// The verified contents of a chunk.
#[derive(Debug)]
pub enum Chunk<'a> {
    /// Sessions.
    Sessions {
        /// How many.
        count: u32,
        /// As [`Session::encode`](kvorum_core::state::sessions::Session::encode) appends them.
        body: &'a [u8],
    },
    /// Items. Only the pieces of a large collection have an order.
    Items {
        /// The number of keys.
        count: u32,
        /// As [`EncodedItem::encode`](kvorum_core::state::store::EncodedItem::encode) appends them.
        body: &'a [u8],
    },
}

/// A snapshot's metadata and totals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The last entry that it covers.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The number of client keys.
    pub keys: u64,
    /// How many sessions.
    pub sessions: u64,
    /// Length of the file.
    pub bytes: u64,
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// The cluster version of its state.
    pub cluster_version: u16,
}

/// Verifies every byte of a snapshot.
///
/// # Errors
/// The first fault in the file, or a cluster ID other than `cluster` (if given).
pub fn verify(
    disk: &dyn Disk,
    name: &str,
    cluster: Option<ClusterId>,
) -> Result<Summary, SnapshotError> {
    let mut reader = Reader::open(disk, name, cluster)?;
    while reader.next_chunk()?.is_some() {}
    Ok(reader.summary())
}

impl<'a> Reader<'a> {
    /// Opens a snapshot file with any name, and reads its head.
    ///
    /// # Errors
    /// The file is unreadable, is not a snapshot, or does not belong to `cluster` (if given).
    pub fn open(
        disk: &'a dyn Disk,
        name: &'a str,
        cluster: Option<ClusterId>,
    ) -> Result<Reader<'a>, SnapshotError> {
        Reader::open_within(disk, name, cluster, None)
    }

    /// Opens one snapshot of a backup, and reads its head.
    ///
    /// # Errors
    /// The file is unreadable, or has no snapshot there.
    pub fn open_section(
        disk: &'a dyn Disk,
        name: &'a str,
        section: &Section,
    ) -> Result<Reader<'a>, SnapshotError> {
        Reader::open_within(disk, name, None, Some(section.extent.clone()))
    }

    fn open_within(
        disk: &'a dyn Disk,
        name: &'a str,
        cluster: Option<ClusterId>,
        extent: Option<Range<u64>>,
    ) -> Result<Reader<'a>, SnapshotError> {
        let (file, io) = (super::open(disk, name)?, |source| io_error(disk, "read", name, source));
        let mut sequence = Sequence::within(extent.unwrap_or(0..file.bytes().map_err(io)?));
        let mut buffer = AlignedBuffer::new();
        let location = read_chunk(&disk.path(name), &*file, &mut sequence, &mut buffer)
            .map_err(|it| unwrap_error(disk, it))?;
        let (cluster, head) = read_head(disk, name, &location, buffer.as_slice(), cluster)?;
        let (sessions, sums) = (HashSet::new(), <(Sum, Sum)>::default());
        Ok(Reader { disk, name, file, sequence, buffer, cluster, head, sessions, keys: 0, sums })
    }

    /// Returns the snapshot's metadata.
    #[must_use]
    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// Returns the cluster that the snapshot belongs to.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Opens the snapshot again.
    ///
    /// # Errors
    /// The file is unreadable, or has been replaced.
    pub fn reopen(&self) -> Result<Reader<'a>, SnapshotError> {
        Reader::open_within(self.disk, self.name, Some(self.cluster), Some(self.sequence.extent()))
    }

    /// Returns the totals of the chunks read so far.
    pub(super) fn summary(&self) -> Summary {
        let totals = self.sequence.totals();
        Summary {
            index: self.head.end.index,
            term: self.head.end.term,
            keys: self.keys,
            sessions: totals.sessions,
            bytes: totals.bytes,
            cluster: self.cluster,
            cluster_version: self.head.metadata.version,
        }
    }

    /// Returns the state hash sums of the items and the sessions read so far.
    pub(super) fn sums(&self) -> (Sum, Sum) {
        self.sums
    }

    /// Returns the chunk that was read last, as it is in the file.
    #[must_use]
    pub fn chunk_bytes(&self) -> &[u8] {
        self.buffer.as_slice()
    }

    /// How many bytes were read.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.sequence.totals().bytes
    }

    /// Returns the length of the snapshot.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        let Range { start, end } = self.sequence.extent();
        end - start
    }

    /// Returns the next chunk, or `None` once the end has been reached and verified.
    ///
    /// # Errors
    /// The file is unreadable or corrupt.
    pub fn next_chunk(&mut self) -> Result<Option<Chunk<'_>>, SnapshotError> {
        if self.sequence.has_ended() {
            return Ok(None);
        }
        let Reader { disk, name, sequence, buffer, .. } = self;
        let location = read_chunk(&disk.path(name), &*self.file, sequence, buffer)
            .map_err(|it| unwrap_error(*disk, it))?;
        let corrupt = |fault| corrupt(self.disk, self.name, &location, fault);
        let body = location.body(self.buffer.as_slice()).map_err(corrupt)?;
        let (count, cut) = (location.header.items, self.head.end.index);
        match location.header.kind {
            Kind::Head => unreachable!("only the first chunk is a head"),
            Kind::Linked | Kind::Links => unreachable!("the sequence is that of a full snapshot"),
            Kind::Sessions => {
                let (ids, sum) = (&mut self.sessions, &mut self.sums.1);
                let checked = location.sessions(body, cut, |id, session| {
                    *sum = sum.and(session.digest(id));
                    ids.insert(id).then_some(()).ok_or(Fault::Duplicate)
                });
                checked.map_err(corrupt)?;
                Ok(Some(Chunk::Sessions { count, body }))
            }
            Kind::Items | Kind::Strays => {
                let (keys, sum) = (&mut self.keys, &mut self.sums.0);
                let checked = location.items(body, cut, |item| {
                    *keys += u64::from(item.is_key() && item.fields.database < DATABASES);
                    sum.add(item.term());
                    Ok(())
                });
                checked.map_err(corrupt)?;
                Ok(Some(Chunk::Items { count, body }))
            }
            Kind::End => {
                self.sequence.check_totals(body, self.head.keys).map_err(corrupt)?;
                let (items, sessions) = self.sums;
                if self.head.metadata.hash(digest::state(items, sessions)) != self.head.state_hash {
                    return Err(corrupt(Fault::StateHash));
                }
                Ok(None)
            }
        }
    }
}

/// Reads the next chunk into `buffer`.
pub(super) fn read_chunk(
    path: &Path,
    file: &dyn ReadFile,
    sequence: &mut Sequence,
    buffer: &mut AlignedBuffer,
) -> Result<ChunkLocation, SnapshotError> {
    let (chunk, offset) = (sequence.chunk(), sequence.offset());
    let io = |source| SnapshotError::Io { action: "read", path: path.to_owned(), source };
    let fault = |fault| match fault {
        Fault::NoChunk | Fault::Cut if chunk == 0 && offset == 0 => {
            SnapshotError::NotSnapshot { path: path.to_owned() }
        }
        fault => SnapshotError::Corrupt { path: path.to_owned(), chunk, offset, fault },
    };
    sequence.expect_header().map_err(fault)?;
    buffer.clear();
    buffer.extend_zeros(BLOCK_BYTES);
    let found = file.read_at(offset, buffer.as_mut_slice()).map_err(io)?;
    buffer.truncate(found);
    let header = buffer.as_slice().first_chunk::<CHUNK_HEADER_BYTES>().ok_or(fault(Fault::Cut))?;
    let location = sequence.next(header).map_err(fault)?;
    if location.bytes() > BLOCK_BYTES && found == BLOCK_BYTES {
        buffer.extend_zeros(location.bytes() - BLOCK_BYTES);
        let rest = &mut buffer.as_mut_slice()[BLOCK_BYTES..];
        let found = file.read_at(offset + BLOCK_BYTES as u64, rest).map_err(io)?;
        buffer.truncate(BLOCK_BYTES + found);
    }
    if buffer.len() < location.bytes() {
        return Err(fault(Fault::Cut));
    }
    Ok(location)
}

/// Reads the first chunk, whose bytes are `bytes`.
pub(super) fn read_head(
    disk: &dyn Disk,
    name: &str,
    location: &ChunkLocation,
    bytes: &[u8],
    cluster: Option<ClusterId>,
) -> Result<(ClusterId, SnapshotHead), SnapshotError> {
    let path = || disk.path(name);
    let body = location.body(bytes).map_err(|fault| corrupt(disk, name, location, fault))?;
    match HeadBody::decode(body) {
        Ok(HeadBody::Known(found, head)) => match cluster {
            Some(expected) if expected != found => {
                Err(SnapshotError::OtherCluster { path: path(), found, expected })
            }
            _ => Ok((found, *head)),
        },
        Ok(HeadBody::Version(found)) => Err(SnapshotError::Version { path: path(), found }),
        Err(error) => Err(corrupt(disk, name, location, Fault::Body(error))),
    }
}

pub(super) fn corrupt(
    disk: &dyn Disk,
    name: &str,
    location: &ChunkLocation,
    fault: Fault,
) -> SnapshotError {
    location.corrupt(&disk.path(name), fault)
}
