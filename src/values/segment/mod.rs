//! A segment, and the state that all segments share.

mod owner;
mod page;
mod record;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Instant;

pub use owner::{Owner, Salt};
pub use page::{LoadedPage, LoadedPages, PageRecord};
pub use record::{Extent, Location, Place, Record, WeakExtent, read_all};

use crate::queue::{Queue, lock};
use crate::volume::{Damage, Host, SegmentFile};

pub const CHECKSUM_BYTES: usize = 4;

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
    fn append_blocking(&self, value: &[u8], owner: Owner) -> Record;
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
    pub salt: Salt,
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
    pub fn new(
        shared: Arc<Shared>,
        (number, salt): (u32, Salt),
        file: Box<dyn SegmentFile>,
    ) -> Segment {
        let (unwritten, written, len, live_bytes, pages) = Default::default();
        let (file, (is_sparse, is_linked, is_unlinkable)) = (Some(file), Default::default());
        Segment {
            shared,
            number,
            salt,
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
        identity: (u32, Salt),
        file: Box<dyn SegmentFile>,
        len: usize,
    ) -> Arc<Segment> {
        let mut segment = Segment::new(Arc::clone(shared), identity, file);
        segment.written = len.into();
        segment.len = len.into();
        segment.is_linked = true.into();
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
    pub fn append(self: &Arc<Segment>, value: &[u8], owner: Owner) -> Record {
        let mut blocks = lock(&self.unwritten);
        let (start, block) = blocks.back_mut().expect("a block is open");
        let block = Arc::get_mut(block).expect("only the writer shares a block");
        let [offset, len] = [*start + block.len(), value.len()]
            .map(|it| u32::try_from(it).expect("a segment has less than 4 GiB"));
        let extent = Extent { segment: Arc::clone(self), offset, len, owner };
        block.extend_from_slice(value);
        block.extend_from_slice(&extent.checksum(value));

        let (counters, end) = (&self.shared.counters, extent.end());
        counters.file_bytes.fetch_add(end - self.len.swap(end, Relaxed), Relaxed);
        counters.unwritten_bytes.fetch_add(extent.record_len(), Relaxed);
        Record::new(extent.segment, offset, len)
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
