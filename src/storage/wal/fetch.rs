//! Reads entries from the live log for lagging members that need entries no longer in memory.
//!
//! # Locating an entry
//! The log is append-only: a truncation is another record, and the truncated batches stay in place.
//! An index can therefore occur several times. The leader needs the last occurrence, which was
//! never truncated: the *valid* batch. Two facts locate it.
//!
//! *The term.* A term's leader creates only one batch per index, so batches with the same first
//! index and term are identical. The core supplies the term of each index ([`Fetch::terms`]), and
//! batches of any other term are stale and skipped.
//!
//! *The first segment to read.* A segment header records the end of the log before the segment's
//! first record. If that end is less than `from`, the valid batch for `from` is in this segment or
//! a later one: had it been written earlier, the end would be at least `from`, because valid
//! batches are never truncated. The scan starts in the last such segment; an earlier one would only
//! mean more to skip. Truncations make the ends non-monotonic, so the search is linear, from the
//! newest segment backwards. If there is no such segment, the log may start with truncated entries,
//! so the scan starts in the oldest segment.
//!
//! From there, valid batches occur in index order, because each was appended after a copy of its
//! valid predecessor. For the same reason a read position stays usable: all later valid batches
//! are, or will be, written after it. A member's next fetch thus resumes where its last one ended,
//! and each segment is read once.
//!
//! # Concurrency with the writer
//! A fetch requests only durable entries, so all of them are in the files. The writer may be
//! appending after them, so reading stops at the first data that is not an intact record of the
//! chain. This also detects a segment recycled during the read, since each record contains its
//! segment number.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use kvorum_core::Fetch;
use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::{Batch, BatchHeader, LogIndex, Lsn, NodeId, Term};

use super::error::{Fault, WalError};
use super::layout::{
    FLAG_END_OF_GROUP, FileName, HeaderBlock, RECORD_HEADER_BYTES, RecordHeader,
    SEGMENT_HEADER_BYTES, SegmentHeader, record_bytes, segment_name,
};
use super::reader::io_error;
use super::record::KIND_BATCH;
use super::scan::Link;
use crate::disk::{AlignedBuffer, BLOCK_BYTES, Disk, ReadFile};

/// Extra bytes to read for record headers and block padding.
const HEADROOM_BYTES: usize = 32 << 10;

/// Serves fetches from the log files. Holds no open files, and only a cursor per member.
pub struct Fetcher {
    disk: Arc<dyn Disk>,
    /// Caches, for each segment in use, the last index before its first record. This never changes.
    starts: BTreeMap<u64, LogIndex>,
    /// Where each member's last fetch ended.
    cursors: HashMap<NodeId, Cursor>,
}

/// A resume point: all valid batches from index `next` on are after `position`.
#[derive(Clone, Copy)]
struct Cursor {
    next: LogIndex,
    position: ReadPosition,
}

/// A point between two records of a segment.
#[derive(Clone, Copy)]
struct ReadPosition {
    link: Link,
    offset: u64,
    segment_bytes: u64,
}

impl ReadPosition {
    fn start_of(header: &SegmentHeader) -> ReadPosition {
        let link = Link {
            sequence: header.sequence,
            incarnation: header.identity.incarnation,
            lsn: Lsn(header.first_lsn.0.saturating_sub(1)),
            chain: header.prev,
        };
        let segment_bytes = header.segment_bytes;
        ReadPosition { link, offset: SEGMENT_HEADER_BYTES as u64, segment_bytes }
    }

    /// Returns the position after `record`, which starts at this position.
    fn after(&self, record: &RecordHeader, crc: u32) -> ReadPosition {
        let mut offset = self.offset + record_bytes(record.body_bytes as usize) as u64;
        if record.flags & FLAG_END_OF_GROUP != 0 {
            offset = offset.next_multiple_of(BLOCK_BYTES as u64);
        }
        ReadPosition { link: Link { lsn: record.lsn, chain: crc, ..self.link }, offset, ..*self }
    }
}

impl Fetcher {
    /// Reads the log in the disk's directory, which [`open`](super::open) has accepted.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Fetcher {
        Fetcher { disk, starts: BTreeMap::new(), cursors: HashMap::new() }
    }

    /// Returns consecutive batches, starting with the one that contains [`Fetch::from`], up to the
    /// fetch's limits. Returns at least one, unless the first batch already contains
    /// [`Fetch::end`].
    ///
    /// # Errors
    /// No batch could be read, because of an I/O error or corrupt or missing data. The error names
    /// the file and offset. Batches before any damage are returned without an error.
    pub fn fetch(&mut self, fetch: &Fetch) -> Result<Vec<Batch>, WalError> {
        // A read also fails if it starts in a released segment, which is dropped before or during
        // the read. The error is final only if it recurs while no segment is dropped.
        let mut oldest_before = None;
        loop {
            let read = self.read(fetch);
            if read.is_ok() {
                return read;
            }
            self.cursors.remove(&fetch.member);
            let oldest = list_segments(&*self.disk)?.first().copied();
            if oldest_before.replace(oldest) == Some(oldest) {
                return read;
            }
        }
    }

    fn read(&mut self, fetch: &Fetch) -> Result<Vec<Batch>, WalError> {
        if Wanted::new(fetch).is_complete() {
            return Ok(Vec::new());
        }
        if let Some(position) = self.position(fetch)? {
            return self.read_from(position, fetch);
        }
        // The entry is either dropped, or follows a truncation.
        let oldest = self.starts.keys().next().copied().unwrap_or(1);
        let path = self.disk.path(&segment_name(oldest.saturating_sub(1).max(1)));
        match read_header(&*self.disk, oldest)? {
            Some(HeaderBlock::Valid(header)) if header.commit < fetch.from => {
                let read = self.read_from(ReadPosition::start_of(&header), fetch);
                read.map_err(
                    |error| if error.is_damage() { WalError::Missing { path } } else { error },
                )
            }
            _ => Err(WalError::Missing { path }),
        }
    }

    fn read_from(&mut self, position: ReadPosition, fetch: &Fetch) -> Result<Vec<Batch>, WalError> {
        let mut wanted = Wanted::new(fetch);
        let disk = &*self.disk;
        // Read little more than the reply needs, so that the next fetch rereads little.
        let read_bytes = fetch.bytes_max.saturating_add(HEADROOM_BYTES);
        let window = open(disk, position.link.sequence, read_bytes)?;
        let mut walk = Walk { disk, position, window, read_bytes };
        let walked = walk.run(&mut wanted);
        let cursor = Cursor { next: wanted.next, position: walk.position };
        self.cursors.insert(fetch.member, cursor);
        match walked {
            Err(error) if wanted.batches.is_empty() => Err(error),
            // The next fetch, if any, resumes at the error and reports it.
            _ => Ok(wanted.batches),
        }
    }

    /// Returns the start position: the member's cursor, unless the member has skipped elsewhere.
    fn position(&mut self, fetch: &Fetch) -> Result<Option<ReadPosition>, WalError> {
        let cursor = self.cursors.get(&fetch.member).filter(|cursor| cursor.next <= fetch.from);
        let cursor = cursor.copied();
        if let Some(cursor) = cursor
            && cursor.next == fetch.from
        {
            return Ok(Some(cursor.position));
        }
        Ok(self.segment_start(fetch.from)?.map(|start| match cursor {
            // The member skipped forward, but not beyond the cursor's segment.
            Some(Cursor { position, .. }) if position.link.sequence >= start.link.sequence => {
                position
            }
            _ => start,
        }))
    }

    /// Returns the start of the last segment whose header records a log end before `from`.
    fn segment_start(&mut self, from: LogIndex) -> Result<Option<ReadPosition>, WalError> {
        let disk = &*self.disk;
        let sequences = list_segments(disk)?;
        let oldest = sequences.first().copied().unwrap_or(1);
        self.starts.retain(|sequence, _| *sequence >= oldest);
        for sequence in sequences.into_iter().rev() {
            if self.starts.get(&sequence).is_some_and(|end| *end >= from) {
                continue;
            }
            // A spare, released or not yet started segment holds no wanted entries.
            let header = read_header(disk, sequence)?;
            let Some(HeaderBlock::Valid(header)) = header else { continue };
            self.starts.insert(sequence, header.state.end.index);
            if header.state.end.index < from {
                return Ok(Some(ReadPosition::start_of(&header)));
            }
        }
        Ok(None)
    }
}

/// A fetch request and the batches found so far.
struct Wanted<'f> {
    fetch: &'f Fetch,
    /// The first entry that is still wanted.
    next: LogIndex,
    bytes: usize,
    batches: Vec<Batch>,
}

/// What to do with a batch.
enum Verdict {
    Take,
    Skip,
    /// The batch is the next one, but exceeds the fetch's limits.
    Leave,
}

impl Wanted<'_> {
    fn new(fetch: &Fetch) -> Wanted<'_> {
        Wanted { fetch, next: fetch.from, bytes: 0, batches: Vec::new() }
    }

    fn is_complete(&self) -> bool {
        self.next >= self.fetch.end
    }

    /// The term of the next entry.
    fn term(&self) -> Option<Term> {
        let terms = &self.fetch.terms;
        let after = terms.partition_point(|(first, _)| *first <= self.next);
        terms[..after].last().map(|(_, term)| *term)
    }

    fn judge(&self, header: &BatchHeader, bytes: usize) -> Verdict {
        let follows = match self.batches.last() {
            None => header.first_index <= self.next && self.next <= header.last_index(),
            Some(last) => header.first_index == self.next && header.prev_crc == last.header().crc,
        };
        if !follows || self.term() != Some(header.term) {
            return Verdict::Skip;
        }
        let is_full = !self.batches.is_empty() && self.bytes + bytes > self.fetch.bytes_max;
        if is_full || header.last_index() >= self.fetch.end {
            return Verdict::Leave;
        }
        Verdict::Take
    }

    fn take(&mut self, batch: Batch) {
        self.next = batch.header().last_index().next();
        self.bytes += batch.bytes().len();
        self.batches.push(batch);
    }
}

/// A forward scan from a position.
struct Walk<'d> {
    disk: &'d dyn Disk,
    position: ReadPosition,
    /// The read buffer for the current segment.
    window: Window,
    /// About how much will be read.
    read_bytes: usize,
}

enum Step {
    /// The scan advanced past the record.
    Done,
    /// The scan stopped before a batch that does not fit in the reply.
    Full,
    /// No valid record starts here.
    Stop(Fault),
}

impl Walk<'_> {
    /// Collects the wanted batches. Fails if some are missing.
    fn run(&mut self, wanted: &mut Wanted<'_>) -> Result<(), WalError> {
        while !wanted.is_complete() {
            match self.step(wanted)? {
                Step::Done => continue,
                Step::Full => break,
                Step::Stop(_) => {}
            }
            // This is the end of the segment, or only of the data written when it was read. Check
            // the next segment first, then reread: if the next one is in use, this one is complete,
            // and a second failure is final.
            let sequence = self.position.link.sequence + 1;
            let next = read_header(self.disk, sequence)?;
            self.window.forget();
            let fault = match self.step(wanted)? {
                Step::Done => continue,
                Step::Full => break,
                Step::Stop(fault) => fault,
            };
            match next {
                Some(HeaderBlock::Valid(header)) => self.enter(&header, wanted, fault)?,
                Some(HeaderBlock::Damaged | HeaderBlock::Version(_)) => {
                    return Err(self.corrupt(sequence, 0, wanted, Fault::SegmentHeader));
                }
                Some(HeaderBlock::Unused) | None => return Err(self.corrupt_here(wanted, fault)),
            }
        }
        Ok(())
    }

    /// Continues in the next segment, if it starts where this one ends.
    fn enter(
        &mut self,
        header: &SegmentHeader,
        wanted: &Wanted<'_>,
        fault: Fault,
    ) -> Result<(), WalError> {
        let start = ReadPosition::start_of(header);
        if start.link != (Link { sequence: start.link.sequence, ..self.position.link }) {
            let fault = match fault {
                Fault::NoRecord | Fault::OtherSegment => {
                    Fault::RecordsMissing { next_segment_starts: header.first_lsn }
                }
                other => other,
            };
            return Err(self.corrupt_here(wanted, fault));
        }
        self.window = open(self.disk, start.link.sequence, self.read_bytes)?;
        self.position = start;
        Ok(())
    }

    /// Processes the record at the current position.
    fn step(&mut self, wanted: &mut Wanted<'_>) -> Result<Step, WalError> {
        let stepped = self.try_step(wanted);
        stepped.map_err(|source| {
            io_error(self.disk, "read", &segment_name(self.position.link.sequence), source)
        })
    }

    fn try_step(&mut self, wanted: &mut Wanted<'_>) -> io::Result<Step> {
        let ReadPosition { link, offset, segment_bytes } = self.position;
        let head = self.window.bytes(offset, RECORD_HEADER_BYTES + BATCH_HEADER_BYTES)?;
        let (record, crc) = match link.next(head) {
            Ok(found) => found,
            Err(fault) => return Ok(Step::Stop(fault)),
        };
        let after = self.position.after(&record, crc);
        if after.offset > segment_bytes {
            return Ok(Step::Stop(Fault::Length));
        }
        if record.kind == KIND_BATCH {
            let body_bytes = record.body_bytes as usize;
            // Skipped batches were verified when the log was opened or when they were written.
            let peeked = BatchHeader::peek(&head[RECORD_HEADER_BYTES..]);
            match peeked.map(|header| wanted.judge(&header, body_bytes)) {
                Ok(Verdict::Skip) => {}
                Ok(Verdict::Leave) => return Ok(Step::Full),
                Ok(Verdict::Take) => {
                    let record_bytes = RECORD_HEADER_BYTES + body_bytes;
                    let bytes = self.window.bytes(offset, record_bytes)?;
                    let body = bytes.get(RECORD_HEADER_BYTES..record_bytes).unwrap_or_default();
                    match Batch::copy_from(body) {
                        Ok(batch) if batch.header().crc == record.body_crc => wanted.take(batch),
                        _ => return Ok(Step::Stop(Fault::BodyChecksum)),
                    }
                }
                Err(_) => return Ok(Step::Stop(Fault::BodyChecksum)),
            }
        }
        self.position = after;
        Ok(Step::Done)
    }

    fn corrupt_here(&self, wanted: &Wanted<'_>, fault: Fault) -> WalError {
        self.corrupt(self.position.link.sequence, self.position.offset, wanted, fault)
    }

    fn corrupt(&self, sequence: u64, offset: u64, wanted: &Wanted<'_>, fault: Fault) -> WalError {
        let path = self.disk.path(&segment_name(sequence));
        let lsn = self.position.link.lsn.next();
        WalError::Corrupt { path, offset, lsn, index: wanted.next, fault }
    }
}

/// Returns the sequence numbers of all segments, sorted.
fn list_segments(disk: &dyn Disk) -> Result<Vec<u64>, WalError> {
    let names = disk.list().map_err(|source| io_error(disk, "list", "", source))?;
    let mut sequences: Vec<u64> = names
        .iter()
        .filter_map(|name| match FileName::parse(name) {
            FileName::Segment(sequence) => Some(sequence),
            FileName::NoSegment | FileName::Other => None,
        })
        .collect();
    sequences.sort_unstable();
    Ok(sequences)
}

fn open(disk: &dyn Disk, sequence: u64, read_bytes: usize) -> Result<Window, WalError> {
    let name = segment_name(sequence);
    let file = disk.open_to_read(&name).map_err(|source| io_error(disk, "read", &name, source))?;
    Ok(Window::new(file, read_bytes))
}

/// The first block of a segment; `None` when there is no such segment.
fn read_header(disk: &dyn Disk, sequence: u64) -> Result<Option<HeaderBlock>, WalError> {
    let name = segment_name(sequence);
    let mut block = AlignedBuffer::new();
    block.extend_zeros(SEGMENT_HEADER_BYTES);
    let file = match disk.open_to_read(&name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other,
    };
    let read = file.and_then(|file| file.read_at(0, block.as_mut_slice()));
    let count = read.map_err(|source| io_error(disk, "read", &name, source))?;
    Ok(Some(match SegmentHeader::decode(&block.as_slice()[..count]) {
        HeaderBlock::Valid(header) if header.sequence != sequence => HeaderBlock::Damaged,
        decoded => decoded,
    }))
}

/// The maximum read size, unless one record is longer. Large enough for sequential throughput.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;

/// Whole blocks of a file, from `start` on.
pub(super) struct Window {
    file: Box<dyn ReadFile>,
    /// How much is read at once.
    read_bytes: usize,
    buffer: AlignedBuffer,
    /// Where in the file the buffer starts; a multiple of the block.
    start: u64,
}

impl Window {
    /// Creates an empty buffer. `read_bytes` estimates the total to read, and limits read-ahead.
    pub fn new(file: Box<dyn ReadFile>, read_bytes: usize) -> Window {
        let read_bytes = read_bytes.clamp(BLOCK_BYTES, READ_BYTES_MAX);
        let read_bytes = read_bytes.next_multiple_of(BLOCK_BYTES);
        Window { file, read_bytes, buffer: AlignedBuffer::new(), start: 0 }
    }

    /// Returns at least `len` bytes from `offset`, or fewer at the end of the file. Buffered blocks
    /// are not read again.
    ///
    /// # Errors
    /// The read fails.
    pub fn bytes(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let is_here = self.position_of(offset).is_some_and(|at| at + len <= self.buffer.len());
        if !is_here {
            self.read(offset, len)?;
        }
        let at = self.position_of(offset).unwrap_or(self.buffer.len());
        Ok(&self.buffer.as_slice()[at..])
    }

    /// Discards the buffer, because the file may have changed.
    pub fn forget(&mut self) {
        self.buffer.clear();
    }

    /// Returns the buffer position of the file offset `offset`.
    fn position_of(&self, offset: u64) -> Option<usize> {
        let at = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        (at <= self.buffer.len()).then_some(at)
    }

    fn read(&mut self, offset: u64, len: usize) -> io::Result<()> {
        let start = offset - offset % BLOCK_BYTES as u64;
        match self.position_of(start) {
            // Keep the buffered tail that overlaps the requested range.
            Some(at) => self.buffer.drop_front(at),
            None => self.buffer.clear(),
        }
        self.start = start;
        let here = self.buffer.len();
        let wanted = usize::try_from(offset - start).unwrap_or(0) + len;
        let missing = wanted.saturating_sub(here).next_multiple_of(BLOCK_BYTES);
        self.buffer.extend_zeros(missing.max(self.read_bytes));
        let space = &mut self.buffer.as_mut_slice()[here..];
        let read = self.file.read_at(start + here as u64, space);
        // Keep only whole blocks that were read, and none after an error.
        let whole = read.as_ref().map_or(0, |count| count - count % BLOCK_BYTES);
        self.buffer.truncate(here + whole);
        read.map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Where reads began, and how many bytes they gave.
    type Reads = Arc<Mutex<Vec<(u64, usize)>>>;

    /// A file in which each byte is the number of its block. It records all reads.
    struct Numbers {
        bytes: usize,
        reads: Reads,
    }

    fn number(offset: usize) -> u8 {
        u8::try_from(offset / BLOCK_BYTES % 251).unwrap()
    }

    impl ReadFile for Numbers {
        fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
            assert!(offset.is_multiple_of(BLOCK_BYTES as u64));
            assert!(bytes.len().is_multiple_of(BLOCK_BYTES));
            assert_eq!(bytes.as_ptr().align_offset(BLOCK_BYTES), 0);
            let offset = usize::try_from(offset).unwrap();
            let count = bytes.len().min(self.bytes.saturating_sub(offset));
            for (at, byte) in bytes[..count].iter_mut().enumerate() {
                *byte = number(offset + at);
            }
            self.reads.lock().unwrap().push((offset as u64, count));
            Ok(count)
        }

        fn bytes(&self) -> io::Result<u64> {
            Ok(self.bytes as u64)
        }
    }

    fn window(bytes: usize) -> (Window, Reads) {
        let reads = Reads::default();
        let file = Box::new(Numbers { bytes, reads: Arc::clone(&reads) });
        (Window::new(file, 100_000), reads)
    }

    #[test]
    fn no_block_is_read_twice_on_the_way_through_a_file() {
        const BYTES: usize = 3 << 20;
        let (mut window, reads) = window(BYTES);
        let lengths = [64, 5000, 64, 700_000, 12, 300_000];
        let mut offset = 0;
        for len in lengths.iter().cycle() {
            if offset + len > BYTES {
                break;
            }
            let bytes = window.bytes(offset as u64, *len).unwrap();
            assert!(bytes.len() >= *len);
            assert_eq!((bytes[0], bytes[len - 1]), (number(offset), number(offset + len - 1)));
            offset += len;
        }
        let mut end = 0;
        for (start, count) in reads.lock().unwrap().iter() {
            assert_eq!(*start, end, "neither twice nor left out");
            end = start + *count as u64;
        }
        assert!(offset > BYTES / 2);
    }

    #[test]
    fn a_seek_skips_earlier_blocks_and_stops_at_the_end_of_the_file() {
        let (mut window, reads) = window(2 << 20);
        window.bytes(100, 64).unwrap();
        assert_eq!(window.bytes((1 << 20) + 70, 64).unwrap()[0], number(1 << 20));
        assert_eq!(window.bytes(200, 64).unwrap()[0], number(0));
        let reads: Vec<u64> = reads.lock().unwrap().iter().map(|(start, _)| *start).collect();
        assert_eq!(reads, [0, 1 << 20, 0]);
        assert_eq!(window.bytes((2 << 20) - 10, 64).unwrap().len(), 10);
        assert!(window.bytes(2 << 20, 64).unwrap().is_empty());
        assert!(window.bytes(3 << 20, 64).unwrap().is_empty());
    }

    #[test]
    fn discarded_blocks_are_read_again() {
        let (mut window, reads) = window(1 << 20);
        for _ in 0..2 {
            window.bytes(8192, 64).unwrap();
            window.bytes(8200, 64).unwrap();
            window.forget();
        }
        assert_eq!(reads.lock().unwrap().len(), 2);
    }
}
