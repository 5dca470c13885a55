//! Segments, and the references to their records.

mod page;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Instant;

pub use page::{LoadedPage, LoadedPages, PageRecord};

use crate::queue::{Queue, lock};
use crate::volume::{ALIGNMENT, Damage, Host, SegmentFile};

pub const CHECKSUM_BYTES: usize = 4;

/// Two records are read together if at most this many bytes lie between them, up to a total size.
const GAP_BYTES_MAX: usize = 32 << 10;
const RUN_BYTES_MAX: usize = 1 << 20;

/// Blocking reads copy at most this much in one turn, and map the further values.
pub const COPIED_BYTES_MAX: usize = 16 << 20;

/// The state that all segments share.
pub struct Shared {
    pub host: Arc<dyn Host>,
    /// The jobs of the reader threads.
    pub jobs: Queue<Box<dyn FnOnce() + Send>>,
    pub damage: OnceLock<Damage>,
    /// The long values that this turn has mapped and checked. A script may access one many times.
    pub verified: Mutex<BTreeSet<Location>>,
    pub loaded_pages: Mutex<LoadedPages>,
    pub counters: Counters,
    pub files: OnceLock<Weak<dyn Append>>,
    /// Whether a segment has become unlinkable since the last compaction began.
    pub has_unlinkable: AtomicBool,
    /// Whether a segment has been linked or adopted since the start.
    pub has_links: AtomicBool,
}

/// The files, as a running command uses them.
pub trait Append: Send + Sync {
    /// Adds a record, and waits for the disk if that lags.
    fn append_blocking(&self, value: &[u8]) -> Record;
}

/// The sources of the [`Statistics`](crate::Statistics).
#[derive(Default)]
pub struct Counters {
    pub live_bytes: AtomicUsize,
    pub file_bytes: AtomicUsize,
    pub unwritten_bytes: AtomicUsize,
    pub written_bytes: AtomicU64,
    pub retired_bytes: AtomicU64,
    pub lost_links: AtomicU64,
    pub reads: AtomicU64,
    pub blocking_reads: AtomicU64,
    /// The bytes that blocking reads have returned in this turn.
    pub turn_bytes: AtomicUsize,
    pub is_blocked: AtomicBool,
    /// See [`Record::account`].
    pub saved_bytes: AtomicIsize,
    pub loaded_bytes: AtomicIsize,
}

impl Shared {
    pub fn new(host: Arc<dyn Host>) -> Arc<Shared> {
        let (damage, verified, loaded_pages, counters, files, has_unlinkable) = Default::default();
        Arc::new(Shared {
            host,
            jobs: Queue::new(),
            damage,
            verified,
            loaded_pages,
            counters,
            files,
            has_unlinkable,
            has_links: AtomicBool::new(false),
        })
    }

    /// Reports damage to the reactor.
    pub fn report(&self, damage: &Damage) {
        self.damage.get_or_init(|| damage.clone());
        self.host.wake();
    }

    /// Counts a value that was read for a command.
    pub fn count_read(&self, since: Instant) {
        self.counters.reads.fetch_add(1, Relaxed);
        self.host.on_read(since.elapsed());
    }

    /// Runs I/O on the thread that owns the store.
    pub fn blocking<T>(&self, io: impl FnOnce() -> T) -> T {
        self.counters.is_blocked.store(true, Relaxed);
        let result = io();
        self.counters.is_blocked.store(false, Relaxed);
        result
    }
}

/// The offset and the bytes of consecutive records.
type Block = (usize, Arc<Vec<u8>>);

pub struct Segment {
    pub shared: Arc<Shared>,
    pub number: u32,
    /// `None` only while the segment is dropped.
    file: Option<Box<dyn SegmentFile>>,
    /// The blocks from offset `written` on. Only the last one can grow.
    unwritten: Mutex<VecDeque<Block>>,
    written: AtomicUsize,
    /// The end of the last record.
    pub len: AtomicUsize,
    pub live_bytes: AtomicUsize,
    pub is_sparse: AtomicBool,
    /// Whether a snapshot has referred to it, and whether none may.
    pub is_linked: AtomicBool,
    pub is_unlinkable: AtomicBool,
    /// The pages that have their records here, or had them.
    pub pages: Mutex<Vec<Weak<PageRecord>>>,
}

impl Segment {
    pub fn new(shared: Arc<Shared>, number: u32, file: Box<dyn SegmentFile>) -> Segment {
        let (unwritten, written, len, live_bytes, pages) = Default::default();
        let (file, (is_sparse, is_linked, is_unlinkable)) = (Some(file), Default::default());
        Segment {
            shared,
            number,
            file,
            unwritten,
            written,
            len,
            live_bytes,
            is_sparse,
            is_linked,
            is_unlinkable,
            pages,
        }
    }

    /// Returns the segment of a snapshot's link, which has `len` bytes.
    pub fn adopted(
        shared: &Arc<Shared>,
        number: u32,
        file: Box<dyn SegmentFile>,
        len: usize,
    ) -> Arc<Segment> {
        let mut segment = Segment::new(Arc::clone(shared), number, file);
        (segment.written, segment.len, segment.is_linked) = (len.into(), len.into(), true.into());
        shared.counters.file_bytes.fetch_add(len, Relaxed);
        Arc::new(segment)
    }

    /// Keeps later snapshots from referring to it, and lets a compaction move its values.
    pub fn set_unlinkable(&self) {
        self.is_unlinkable.store(true, Relaxed);
        self.shared.has_unlinkable.store(true, Relaxed);
    }

    pub fn add_page(&self, page: Weak<PageRecord>) {
        lock(&self.pages).push(page);
    }

    pub fn file(&self) -> &dyn SegmentFile {
        self.file.as_deref().expect("the segment is not being dropped")
    }

    pub fn begin_block(&self, offset: usize, capacity: usize) {
        lock(&self.unwritten).push_back((offset, Arc::new(Vec::with_capacity(capacity))));
    }

    /// Appends a record to the last block, which must not be queued for writing.
    pub fn append(self: &Arc<Segment>, value: &[u8]) -> Record {
        let mut blocks = lock(&self.unwritten);
        let (start, block) = blocks.back_mut().expect("a block is open");
        let block = Arc::get_mut(block).expect("only the writer shares a block");
        let [offset, len] = [*start + block.len(), value.len()]
            .map(|it| u32::try_from(it).expect("a segment has less than 4 GiB"));
        let extent = Extent { segment: Arc::clone(self), offset, len };
        block.extend_from_slice(value);
        block.extend_from_slice(&extent.checksum(value));

        let (counters, end) = (&self.shared.counters, extent.end());
        counters.file_bytes.fetch_add(end - self.len.swap(end, Relaxed), Relaxed);
        counters.unwritten_bytes.fetch_add(extent.record_len(), Relaxed);
        Record::new(extent)
    }

    /// Writes the first unwritten block.
    pub fn write_block(&self) -> io::Result<()> {
        let (offset, block) = lock(&self.unwritten)[0].clone();
        self.file().write(offset, &block)?;
        self.written.store(offset + block.len(), Release);
        lock(&self.unwritten).pop_front();
        self.shared.counters.unwritten_bytes.fetch_sub(block.len(), Relaxed);
        self.shared.counters.written_bytes.fetch_add(block.len() as u64, Relaxed);
        Ok(())
    }

    /// Reads one record, or several that are written.
    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        if offset >= self.written.load(Acquire)
            && let Some((start, block)) = lock(&self.unwritten).iter().rfind(|it| it.0 <= offset)
        {
            take(&block[offset - start..][..len]);
            return Ok(());
        }
        self.file().read(offset, len, take)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        let (counters, len) = (&self.shared.counters, *self.len.get_mut());
        counters.file_bytes.fetch_sub(len, Relaxed);
        counters
            .retired_bytes
            .fetch_add(if *self.is_linked.get_mut() { len as u64 } else { 0 }, Relaxed);
        let file = self.file.take();
        self.shared.jobs.push(Box::new(move || drop(file)));
    }
}

/// Identifies a record. No other record ever has the same location.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location(u64);

/// The place of a record, as a snapshot stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The number of its segment.
    pub segment: u32,
    /// Its offset.
    pub offset: u32,
    /// The length of its value.
    pub len: u32,
}

/// A reference to a record, which keeps its segment readable.
#[derive(Clone)]
pub struct Extent {
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

/// An [`Extent`] that does not keep its segment from being deleted.
pub struct WeakExtent(Weak<Segment>, Place);

impl WeakExtent {
    /// Returns the extent, if its segment still exists.
    #[must_use]
    pub fn upgrade(&self) -> Option<Extent> {
        Some(Extent { segment: self.0.upgrade()?, offset: self.1.offset, len: self.1.len })
    }
}

impl Extent {
    /// Returns a weak reference to the same record.
    #[must_use]
    pub fn downgrade(&self) -> WeakExtent {
        WeakExtent(Arc::downgrade(&self.segment), self.place())
    }

    /// Returns the length of the value.
    #[inline]
    #[must_use]
    pub fn value_len(&self) -> usize {
        self.len as usize
    }

    /// Returns the identity of the record.
    #[inline]
    #[must_use]
    pub fn location(&self) -> Location {
        Location(u64::from(self.segment.number) << u32::BITS | u64::from(self.offset))
    }

    pub(crate) fn place(&self) -> Place {
        Place { segment: self.segment.number, offset: self.offset, len: self.len }
    }

    /// Whether the value should move, so that its segment can be deleted.
    #[inline]
    #[must_use]
    pub fn is_in_sparse_segment(&self) -> bool {
        self.segment.is_sparse.load(Relaxed)
    }

    /// Reads the value while the store waits. Damage [ends the process](Host::abort).
    pub fn read_now<T>(&self, copy: impl Fn(&[u8]) -> T) -> T {
        let shared = &self.segment.shared;
        shared.counters.blocking_reads.fetch_add(1, Relaxed);
        shared
            .blocking(|| self.read(Instant::now(), copy))
            .unwrap_or_else(|damage| shared.host.abort(&damage))
    }

    /// Counts a blocking read, and returns whether this turn has copied too many values. The store
    /// cannot free a value while a command runs, and a script can read more than the memory holds.
    #[must_use]
    pub fn is_excessive(&self) -> bool {
        let counters = &self.segment.shared.counters;
        counters.turn_bytes.fetch_add(self.value_len(), Relaxed) >= COPIED_BYTES_MAX
    }

    /// Maps the value if a copy would be [excessive](Self::is_excessive).
    #[must_use]
    pub fn map_if_excessive(&self) -> Option<&[u8]> {
        (self.is_excessive() && self.is_written()).then(|| self.map())?
    }

    /// Maps a value that has been mapped before, possibly in an earlier turn.
    pub(crate) fn map_again(&self) -> &[u8] {
        self.segment.shared.counters.turn_bytes.fetch_max(COPIED_BYTES_MAX, Relaxed);
        self.map().unwrap_or_else(|| self.abort("it is no longer readable".into()))
    }

    /// [Ends the process](Host::abort), because a running command cannot use the value.
    pub fn abort(&self, cause: String) -> ! {
        self.segment.shared.host.abort(&self.damage(cause))
    }

    fn map(&self) -> Option<&[u8]> {
        let Segment { shared, .. } = &*self.segment;
        let is_verified = lock(&shared.verified).contains(&self.location());
        shared.blocking(|| {
            let record = self.segment.file().map(self.start(), self.record_len(), !is_verified)?;
            let value = if is_verified { &record[..self.value_len()] } else { self.check(record)? };
            lock(&shared.verified).extend((value.len() > 4 * ALIGNMENT).then(|| self.location()));
            Some(value)
        })
    }

    pub(crate) fn read<T>(&self, since: Instant, copy: impl Fn(&[u8]) -> T) -> Result<T, Damage> {
        let mut copied = None;
        read_all(&[self], |_, value| copied = Some(copy(value)))?;
        self.segment.shared.count_read(since);
        Ok(copied.expect("the read has succeeded"))
    }

    /// Returns the descriptor of its file, if the record is written.
    pub(crate) fn descriptor(&self) -> Option<RawFd> {
        self.segment.file().descriptor().filter(|_| self.is_written())
    }

    pub(crate) fn start(&self) -> usize {
        self.offset as usize
    }

    fn record_len(&self) -> usize {
        self.value_len() + CHECKSUM_BYTES
    }

    pub(crate) fn end(&self) -> usize {
        self.start() + self.record_len()
    }

    pub(crate) fn is_written(&self) -> bool {
        self.end() <= self.segment.written.load(Acquire)
    }

    /// The checksum covers the location, so that it also detects a misplaced record.
    fn checksum(&self, value: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.location().0.to_le_bytes());
        hasher.update(value);
        hasher.finalize().to_le_bytes()
    }

    /// Returns the value at the start of `bytes`, if it is intact.
    pub(crate) fn check<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (value, rest) = bytes.split_at_checked(self.value_len())?;
        rest.starts_with(&self.checksum(value)).then_some(value)
    }

    /// Reports damage to the reactor.
    fn damage(&self, cause: String) -> Damage {
        let damage = Damage { path: self.segment.file().path(), offset: self.start(), cause };
        self.segment.shared.report(&damage);
        damage
    }
}

/// Reads values in the order of their locations, and neighbors with one request to the disk. Calls
/// `each` with the position of an extent and its value.
///
/// # Errors
/// A value is damaged. [`ValueFiles::damage`](crate::ValueFiles::damage) reports it too.
pub fn read_all(extents: &[&Extent], mut each: impl FnMut(usize, &[u8])) -> Result<(), Damage> {
    let mut sorted: Vec<_> = extents.iter().copied().enumerate().collect();
    sorted.sort_unstable_by_key(|(_, extent)| extent.location());
    let runs = sorted.chunk_by(|(_, one), (_, next)| {
        Arc::ptr_eq(&one.segment, &next.segment)
            && next.start() <= one.end() + GAP_BYTES_MAX
            && one.start() / RUN_BYTES_MAX == next.start() / RUN_BYTES_MAX
            && next.is_written()
    });
    for run in runs {
        let (first, last, mut damaged) = (run[0].1, run[run.len() - 1].1, None);
        let read = first.segment.read(first.start(), last.end() - first.start(), &mut |bytes| {
            for &(position, extent) in run {
                match extent.check(&bytes[extent.start() - first.start()..]) {
                    Some(value) => each(position, value),
                    None => damaged = Some(extent),
                }
            }
        });
        read.map_err(|error| first.damage(error.to_string()))?;
        damaged.map_or(Ok(()), |extent| Err(extent.damage("wrong checksum".into())))?;
    }
    Ok(())
}

/// The store's own reference to a record. The record is garbage once this is dropped.
pub struct Record(Extent);

impl Record {
    pub(crate) fn new(extent: Extent) -> Record {
        let Segment { live_bytes, shared, .. } = &*extent.segment;
        for counter in [live_bytes, &shared.counters.live_bytes] {
            counter.fetch_add(extent.record_len(), Relaxed);
        }
        Record(extent)
    }

    /// Returns a second reference to the same bytes, for an item that replaces this one's.
    #[must_use]
    pub fn duplicate(&self) -> Record {
        Record::new(self.0.clone())
    }

    /// Returns a reference for reading.
    #[inline]
    #[must_use]
    pub fn extent(&self) -> &Extent {
        &self.0
    }

    /// Changes the totals of the memory that records save, and that their loaded copies take. They
    /// are kept here, because an item can reach its record but not its store.
    pub fn account(&self, saved_bytes: isize, loaded_bytes: isize) {
        let counters = &self.0.segment.shared.counters;
        counters.saved_bytes.fetch_add(saved_bytes, Relaxed);
        counters.loaded_bytes.fetch_add(loaded_bytes, Relaxed);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let Segment { live_bytes, shared, .. } = &*self.0.segment;
        for counter in [live_bytes, &shared.counters.live_bytes] {
            counter.fetch_sub(self.0.record_len(), Relaxed);
        }
    }
}
