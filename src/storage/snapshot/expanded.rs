//! Reads an incremental snapshot as the equivalent full one, for everything but its own node's
//! start.
//!
//! Each header of a full snapshot depends on all bytes before it. So the chunks are computed in
//! order, and a read that goes back continues from a checkpoint.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use kvorum_values::LinkedSegments;

use super::error::SnapshotError;
use super::incremental::{Links, Portion};
use super::layout::{Fault, Kind, Totals};
use super::reader::read_chunk;
use super::sequence::{ChunkLocation, Sequence};
use super::writer::append_chunk;
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, ReadFile};

/// This many of the latest checkpoints are kept, and one in this many of the earlier ones.
const CHECKPOINTS: usize = 64;

/// The full snapshot that an incremental one stands for.
pub(super) struct Expanded {
    path: PathBuf,
    keys: Box<dyn ReadFile>,
    segments: LinkedSegments,
    full_bytes: u64,
    progress: RefCell<Progress>,
}

/// The start of a chunk of the full snapshot.
#[derive(Clone)]
struct Checkpoint {
    /// The totals of the chunks before it, and the checksum of the last one.
    before: Totals,
    prev: u32,
    /// The position of the key file's chunk, and the bytes of its body that are done.
    source: Sequence,
    done: usize,
}

#[derive(Default)]
struct Progress {
    /// In ascending order, from the first one on.
    sparse: Vec<Checkpoint>,
    latest: VecDeque<Checkpoint>,
    /// The chunk of the key file that was read last, and the position after it.
    source: Option<(ChunkLocation, Sequence, AlignedBuffer)>,
    /// The offset and the bytes of the chunk that was computed last.
    chunk: (u64, Vec<u8>),
}

impl Expanded {
    pub fn new(
        disk: &dyn Disk,
        name: &str,
        keys: Box<dyn ReadFile>,
    ) -> Result<Self, SnapshotError> {
        let links = Links::read(disk, name, &*keys)?;
        let bytes = keys.bytes().map_err(|source| super::io_error(disk, "read", name, source))?;
        let (before, source) = (Totals::default(), Sequence::of_key_file(bytes));
        let sparse = vec![Checkpoint { before, prev: 0, source, done: 0 }];
        let progress = RefCell::new(Progress { sparse, ..Progress::default() });
        let (segments, full_bytes) = (links.open(disk, name)?, links.full_bytes);
        Ok(Expanded { path: disk.path(name), keys, segments, full_bytes, progress })
    }

    /// Computes the chunk that has an offset.
    fn seek(&self, progress: &mut Progress, offset: u64) -> Result<(), SnapshotError> {
        while !(progress.chunk.0..progress.chunk.0 + progress.chunk.1.len() as u64)
            .contains(&offset)
        {
            let is_before = |it: &&Checkpoint| it.before.bytes <= offset;
            let sparse = progress.sparse.partition_point(|it| is_before(&it)) - 1;
            let known = progress.latest.iter().filter(is_before).chain([&progress.sparse[sparse]]);
            let from = known.max_by_key(|it| it.before.bytes).expect("there is one").clone();
            let next = self.compute(progress, from)?;
            if next.before.chunks == (progress.sparse.len() * CHECKPOINTS) as u64 {
                progress.sparse.push(next.clone());
            }
            progress.latest.truncate(CHECKPOINTS - 1);
            progress.latest.push_front(next);
        }
        Ok(())
    }

    /// Computes the chunk at a checkpoint, and returns the next checkpoint.
    fn compute(
        &self,
        progress: &mut Progress,
        at: Checkpoint,
    ) -> Result<Checkpoint, SnapshotError> {
        let Checkpoint { mut before, prev, mut source, mut done } = at;
        if progress.source.as_ref().is_none_or(|it| it.0.offset != source.offset()) {
            let (mut after, mut buffer) = (source.clone(), AlignedBuffer::new());
            let location = read_chunk(&self.path, &*self.keys, &mut after, &mut buffer)?;
            location.body(buffer.as_slice()).map_err(|it| location.corrupt(&self.path, it))?;
            progress.source = Some((location, after, buffer));
        }
        let (location, after, buffer) = progress.source.as_ref().expect("it was just read");
        let corrupt = |fault| location.corrupt(&self.path, fault);
        let body = location.checked_body(buffer.as_slice());
        let mut rest = &body[done..];
        let (kind, count, expanded) = match location.header.kind {
            Kind::Linked => {
                let portion = Portion::take(&mut rest).map_err(corrupt)?;
                (Kind::Strays, portion.keys(), portion.expand(&self.segments, &self.path)?)
            }
            // Only END follows.
            Kind::Links => {
                let Totals { keys, sessions, .. } = *after.totals();
                let (chunks, bytes) = (before.chunks + 1, before.bytes + BLOCK_BYTES as u64);
                if bytes != self.full_bytes {
                    return Err(corrupt(Fault::Count("bytes")));
                }
                (Kind::End, 0, Totals { chunks, keys, sessions, bytes }.encode().to_vec())
            }
            Kind::End => return Err(corrupt(Fault::Order)),
            kind => (kind, location.header.items, std::mem::take(&mut rest).to_vec()),
        };
        progress.chunk.1.clear();
        let prev = append_chunk(kind, count, &expanded, prev, &mut progress.chunk.1);
        progress.chunk.0 = before.bytes;
        before.chunks += 1;
        before.bytes += progress.chunk.1.len() as u64;
        done = body.len() - rest.len();
        if rest.is_empty() {
            source = after.clone();
            done = 0;
        }
        Ok(Checkpoint { before, prev, source, done })
    }
}

impl ReadFile for Expanded {
    /// The error of damage contains a [`SnapshotError`].
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let (progress, mut filled) = (&mut *self.progress.borrow_mut(), 0);
        while filled < bytes.len() && offset + (filled as u64) < self.full_bytes {
            self.seek(progress, offset + filled as u64).map_err(io::Error::other)?;
            let skipped = offset + filled as u64 - progress.chunk.0;
            let part = &progress.chunk.1[usize::try_from(skipped).expect("it is in the chunk")..];
            let len = part.len().min(bytes.len() - filled);
            bytes[filled..][..len].copy_from_slice(&part[..len]);
            filled += len;
        }
        Ok(filled)
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.full_bytes)
    }
}
