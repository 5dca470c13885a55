//! A log segment of the archive: a header block, followed by committed batches.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use kvorum_core::LogEnd;
use kvorum_core::snapshot::u64_at;
use kvorum_core::state::store::VERSION_END;
use kvorum_protocol::{Batch, ClusterId, LogIndex, LogTimeMs, Term};

use super::error::ArchiveError;
use super::point::{Checkpoint, Span, continues};
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, DiskFile};

const MAGIC: u64 = u64::from_le_bytes(*b"KVORUMAR");
const FORMAT_VERSION: u64 = 1;

/// The header's fields, without its checksum.
const FIELDS: usize = 13;

/// The first field of the checkpoint, which follows the header's checksum.
const CHECKPOINT: usize = FIELDS + 1;

/// A read that races with the writer's update of the header may see a mix of both versions.
const HEADER_READS_MAX: usize = 3;

/// The name of a segment before its first batches are durable.
pub(super) const SEGMENT_TMP_NAME: &str = "log.tmp";

/// Receives a batch, and the checkpoint after it if there is one.
pub(super) type Visit<'a> = &'a mut dyn FnMut(&Batch, Option<Checkpoint>) -> ControlFlow<()>;

/// A segment, as its name and header describe it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub sequence: u64,
    pub cluster: ClusterId,
    /// The size of its durable batches.
    pub bytes: u64,
    pub span: Span,
    /// The writer's state hash after one of the batches.
    pub checkpoint: Option<Checkpoint>,
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("log-{sequence:016x}.kva")
}

/// Returns the sequence number in a segment's name. The writer can add 1 to it.
pub(super) fn segment_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".kva")?;
    let sequence = u64::from_str_radix(digits, 16).ok()?;
    (sequence < u64::MAX / 2 && segment_name(sequence) == name).then_some(sequence)
}

impl Segment {
    /// Reads the header of a segment.
    pub fn open(disk: &dyn Disk, sequence: u64) -> Result<Segment, ArchiveError> {
        let name = segment_name(sequence);
        let failed = ArchiveError::io("read", disk, &name);
        let file = disk.open_to_read(&name).map_err(&failed)?;
        let mut block = AlignedBuffer::new();
        block.extend_zeros(BLOCK_BYTES);
        let mut decoded = Err(String::new());
        for _ in 0..HEADER_READS_MAX {
            let count = file.read_at(0, block.as_mut_slice()).map_err(&failed)?;
            decoded = Segment::decode(sequence, &block.as_slice()[..count]);
            if decoded.is_ok() {
                break;
            }
        }
        decoded.map_err(|fault| ArchiveError::Damaged { path: disk.path(&name), offset: 0, fault })
    }

    fn encode(&self) -> AlignedBuffer {
        let position = |end: LogEnd| [end.index.0, end.term.0, end.time.0, end.crc.into()];
        let Span { start, first_time, end } = self.span;
        let fixed = [MAGIC, FORMAT_VERSION, self.cluster.0, self.bytes, first_time.0];
        let mut block = AlignedBuffer::new();
        for field in fixed.into_iter().chain(position(start)).chain(position(end)) {
            block.extend_from_slice(&field.to_le_bytes());
        }
        block.extend_from_slice(&crc32fast::hash(block.as_slice()).to_le_bytes());
        if let Some(Checkpoint { index, state_hash }) = self.checkpoint {
            block.pad_to(8);
            let fields = [index.0.to_le_bytes(), state_hash.to_le_bytes()].concat();
            block.extend_from_slice(&fields);
            block.extend_from_slice(&crc32fast::hash(&fields).to_le_bytes());
        }
        block.pad_to(BLOCK_BYTES);
        block
    }

    /// Returns a whole segment with `batches`, which follow `start`. There must be at least one.
    pub fn of_batches(
        cluster: ClusterId,
        start: LogEnd,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> (Span, Vec<u8>) {
        let mut span = Span::of(start, batches[0].header());
        batches.iter().for_each(|batch| span.extend(batch.header()));
        let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        let header = Segment { sequence: 0, cluster, bytes, span, checkpoint }.encode();
        let parts = [header.as_slice()].into_iter().chain(batches.iter().map(|it| &it.bytes()[..]));
        (span, Vec::from_iter(parts).concat())
    }

    /// Reads the header at the start of a segment's contents.
    pub fn of_contents(path: &Path, contents: &[u8]) -> Result<Segment, ArchiveError> {
        let damaged = |fault| ArchiveError::Damaged { path: path.to_owned(), offset: 0, fault };
        Segment::decode(0, contents).map_err(damaged)
    }

    fn decode(sequence: u64, block: &[u8]) -> Result<Segment, String> {
        let field = |number: usize| u64_at(block, 8 * number);
        if block.len() < BLOCK_BYTES || field(0) != MAGIC {
            return Err("it has no segment header".into());
        }
        if field(1) != FORMAT_VERSION {
            return Err(format!("its format version is {}, not {FORMAT_VERSION}", field(1)));
        }
        if field(FIELDS) != u64::from(crc32fast::hash(&block[..8 * FIELDS])) {
            return Err("the header's checksum does not match".into());
        }
        let position = |first: usize| {
            let (index, crc) = (LogIndex(field(first)), u32::try_from(field(first + 3)).ok()?);
            let (term, time) = (Term(field(first + 1)), LogTimeMs(field(first + 2)));
            (index < VERSION_END).then_some(LogEnd { index, term, crc, time })
        };
        match position(5).zip(position(9)) {
            Some((start, end)) if start.index < end.index && field(3) <= u64::from(u32::MAX) => {
                let span = Span { start, first_time: LogTimeMs(field(4)), end };
                let crc = crc32fast::hash(&block[8 * CHECKPOINT..][..16]);
                let checkpoint = (field(CHECKPOINT + 2) == u64::from(crc)).then(|| Checkpoint {
                    index: LogIndex(field(CHECKPOINT)),
                    state_hash: field(CHECKPOINT + 1),
                });
                Ok(Segment {
                    sequence,
                    cluster: ClusterId(field(2)),
                    bytes: field(3),
                    span,
                    checkpoint,
                })
            }
            _ => Err("the header's fields contradict each other".into()),
        }
    }

    /// Passes each batch in the file's `contents` to `visit` until it breaks, and checks that the
    /// batches match the header.
    pub fn read(&self, path: &Path, contents: &[u8], visit: Visit<'_>) -> Result<(), ArchiveError> {
        let (mut offset, mut end) = (BLOCK_BYTES, self.span.start);
        while end != self.span.end {
            let damaged =
                |fault: String| ArchiveError::Damaged { path: path.to_owned(), offset, fault };
            let rest = contents.get(offset..).unwrap_or_default();
            // A batch starts with its checksum and its length.
            let length = rest.get(..8).map(|head| (u64_at(head, 0) >> 32) as usize);
            let bytes = length.and_then(|length| rest.get(..length));
            let bytes = bytes.ok_or_else(|| damaged("the file ends within a batch".into()))?;
            let batch = Batch::copy_from(bytes).map_err(|error| damaged(error.to_string()))?;
            let header = batch.header();
            if !continues(&end, header) || header.last_index() > self.span.end.index {
                return Err(damaged(format!("the batch does not follow index {}", end.index)));
            }
            let checkpoint = self.checkpoint.filter(|it| it.index == header.last_index());
            if visit(&batch, checkpoint).is_break() {
                break;
            }
            offset += bytes.len();
            end = LogEnd::of(header);
        }
        Ok(())
    }

    /// Writes the header and syncs it.
    pub fn write_header(&self, file: &dyn DiskFile) -> std::io::Result<()> {
        file.write_at(0, self.encode().as_slice())?;
        file.sync()
    }
}

/// Appends to a segment. After an error it must be dropped.
pub(super) struct SegmentWriter {
    file: Box<dyn DiskFile>,
    pub segment: Segment,
    /// The batch bytes of the last block, if it is partly filled.
    tail: AlignedBuffer,
}

impl SegmentWriter {
    /// Durably creates a segment with `batches`, which follow `start`. There must be at least one.
    pub fn create(
        disk: &dyn Disk,
        sequence: u64,
        cluster: ClusterId,
        start: LogEnd,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<SegmentWriter, ArchiveError> {
        let failed = |action| ArchiveError::io(action, disk, SEGMENT_TMP_NAME);
        let file = disk.create_zeroed(SEGMENT_TMP_NAME, 0).map_err(failed("create"))?;
        let span = Span::of(start, batches[0].header());
        let segment = Segment { sequence, cluster, bytes: 0, span, checkpoint };
        let mut writer = SegmentWriter { file, segment, tail: AlignedBuffer::new() };
        writer.write(batches).map_err(failed("write"))?;
        disk.rename(SEGMENT_TMP_NAME, &segment_name(sequence)).map_err(failed("rename"))?;
        disk.sync_dir().map_err(failed("sync the directory of"))?;
        Ok(writer)
    }

    /// Durably appends batches that continue the segment.
    pub fn append(
        &mut self,
        disk: &dyn Disk,
        batches: &[Batch],
        checkpoint: Option<Checkpoint>,
    ) -> Result<(), ArchiveError> {
        let name = segment_name(self.segment.sequence);
        self.segment.checkpoint = checkpoint.or(self.segment.checkpoint);
        self.write(batches).map_err(ArchiveError::io("write", disk, &name))?;
        self.check_exists(disk)
    }

    /// Fails if the file was removed, because writes to it would still succeed.
    pub fn check_exists(&self, disk: &dyn Disk) -> Result<(), ArchiveError> {
        let name = segment_name(self.segment.sequence);
        match self.file.is_at(&disk.path(&name)) {
            Some(false) => Err(ArchiveError::io("write", disk, &name)(ErrorKind::NotFound.into())),
            Some(true) | None => Ok(()),
        }
    }

    /// Syncs the batches before the header, so that the header describes only durable data.
    fn write(&mut self, batches: &[Batch]) -> std::io::Result<()> {
        let offset = BLOCK_BYTES as u64 + self.segment.bytes - self.tail.len() as u64;
        for batch in batches {
            self.tail.extend_from_slice(batch.bytes());
            self.segment.bytes += batch.bytes().len() as u64;
            self.segment.span.extend(batch.header());
        }
        let length = self.tail.len();
        self.tail.pad_to(BLOCK_BYTES);
        self.file.write_at(offset, self.tail.as_slice())?;
        self.file.sync()?;
        self.tail.truncate(length);
        self.tail.drop_front(length - length % BLOCK_BYTES);
        self.segment.write_header(&*self.file)
    }
}
