//! The set of segments: appends to the newest one, and runs the jobs that write and read values.

mod relocation;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use crate::links::LinkedSegments;
use crate::queue::{Queue, lock};
use crate::ring::{Fetch, Results, Ring};
use crate::segment::{
    Append, CHECKSUM_BYTES, COPIED_BYTES_MAX, Counters, Extent, LoadedPages, Location, Owner,
    PageRecord, Record, Salt, Segment, Shared, read_all,
};
use crate::space_lock::FREE_SPACE;
use crate::volume::{ALIGNMENT, Damage, Host, Volume};

/// The number of reader threads.
const READERS: usize = 16;

const RETRY_PAUSE: Duration = Duration::from_millis(250);
const JOB_PAUSE: Duration = Duration::from_millis(1);

/// The number of blocks that may wait for the disk.
const UNWRITTEN_BLOCKS_MAX: usize = 8;

/// A new segment takes this fraction of the live values, so that few files are open.
const SEGMENT_PART: usize = 32;

/// A start compacts the short segments beyond this number.
const SHORT_SEGMENTS_MAX: usize = 128;
const SEGMENT_BYTES_MAX: usize = 3 << 30;

/// The units of writing. The default is for servers.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The bytes of one write, unless a value is larger.
    pub block_bytes: usize,
    /// The capacity of a segment while there is little data.
    pub segment_bytes_min: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes { block_bytes: 1 << 20, segment_bytes_min: 16 << 20 }
    }
}

/// The result of a job, with the tags that its caller has chosen.
pub enum Completed {
    /// The value at a location.
    Fetched(u64, Location, Vec<u8>),
    /// The former locations of values, and their new records.
    Moved(Vec<(u64, Location, Record)>),
}

/// The present sizes, and the totals since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// The size of the records that the store refers to.
    pub live_bytes: usize,
    /// The size of all segments.
    pub file_bytes: usize,
    /// The bytes written to segments.
    pub written_bytes: u64,
    /// The size of the dropped segments that snapshots had linked.
    pub retired_bytes: u64,
    /// The links that were deleted, and could not be restored.
    pub lost_links: u64,
    /// The values that were read for commands.
    pub reads: u64,
    /// Those of them for which the reactor has waited.
    pub blocking_reads: u64,
}

/// The value files of a node. Dropping this ends their threads.
pub struct ValueFiles(Arc<Files>);

struct Files {
    shared: Arc<Shared>,
    volume: Box<dyn Volume>,
    sizes: Sizes,
    tail: Mutex<Tail>,
    /// The segment of each complete block that is not written yet.
    blocks: Queue<Arc<Segment>>,
    /// Held during a write, which keeps the blocks in order.
    writing: Mutex<()>,
    has_failed: AtomicBool,
    quota_bytes: AtomicUsize,
    completed: Mutex<Vec<Completed>>,
    ring: OnceLock<Ring>,
}

/// The position of the next record.
#[derive(Default)]
struct Tail {
    segments: Vec<Weak<Segment>>,
    last_number: u32,
    /// The newest segment and its capacity, while it takes records.
    open: Option<(Arc<Segment>, usize)>,
    /// The free bytes of its last block, while that takes records.
    block_space: Option<usize>,
    /// Whether new segments have a salt.
    is_salted: bool,
}

impl ValueFiles {
    /// Creates an empty set. Jobs run only on request until [`start`](Self::start) is called.
    #[must_use]
    pub fn new(volume: Box<dyn Volume>, host: Arc<dyn Host>, sizes: Sizes) -> ValueFiles {
        let (tail, writing, has_failed, completed) = Default::default();
        let files = Arc::new(Files {
            shared: Shared::new(host),
            volume,
            sizes,
            tail,
            blocks: Queue::new(),
            writing,
            has_failed,
            quota_bytes: AtomicUsize::new(usize::MAX),
            completed,
            ring: OnceLock::new(),
        });
        _ = files.shared.files.set(Arc::downgrade(&files) as _);
        ValueFiles(files)
    }

    /// Starts the threads.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(&self) -> io::Result<()> {
        for _ in 0..READERS {
            let shared = Arc::clone(&self.0.shared);
            thread::Builder::new().name("kvorum-fetch".into()).spawn(move || {
                while shared.jobs.wait() {
                    shared.jobs.take(0).into_iter().for_each(|job| job());
                }
            })?;
        }
        let files = Arc::clone(&self.0);
        let write = move || {
            while files.blocks.wait() {
                files.write_or_pause();
            }
        };
        thread::Builder::new().name("kvorum-spill".into()).spawn(write).map(drop)
    }

    /// Starts to fetch through io_uring. The caller must then [`flush`](Self::flush) before it
    /// sleeps.
    ///
    /// # Errors
    /// The kernel is older than 5.19, or denies io_uring.
    pub fn open_ring(&self) -> io::Result<()> {
        let files = Arc::downgrade(&self.0);
        let ring = Ring::start(move |results| {
            if let Some(files) = files.upgrade() {
                files.on_ring_results(results);
            }
        })?;
        self.0.ring.get_or_init(|| ring);
        Ok(())
    }

    /// Starts the reads that the ring has collected.
    pub fn flush(&self) {
        self.0.ring.get().into_iter().for_each(Ring::flush);
    }

    /// Runs one of the readers' jobs on this thread. Returns false if there is none.
    pub fn run_job(&self, choice: usize) -> bool {
        self.0.shared.jobs.take(choice).map(|job| job()).is_some()
    }

    /// Writes a block on this thread, after any [pending allocation](FREE_SPACE).
    /// Returns false if there is no block, or if the write fails.
    pub fn write_block(&self) -> bool {
        self.0.shared.blocking(|| self.0.write_block())
    }

    /// Writes the blocks up to that of a record on this thread, unless the disk refuses them.
    pub fn write_up_to(&self, extent: &Extent) {
        while !extent.is_written() && !self.has_failed() {
            if !self.0.write_block() {
                self.0.end_block(&mut lock(&self.0.tail));
            }
        }
    }

    /// Waits until there is [capacity](Self::has_capacity), and returns true. If the disk is full,
    /// returns false instead, unless the capacity `is_required`.
    #[must_use]
    pub fn await_capacity(&self, is_required: bool) -> bool {
        while !self.has_capacity() {
            if self.has_failed() && !is_required {
                return false;
            }
            self.0.write_or_pause();
        }
        true
    }

    /// Whether the disk keeps up with the appended values.
    #[inline]
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.unwritten_bytes() < UNWRITTEN_BLOCKS_MAX * self.0.sizes.block_bytes
    }

    /// Whether the last write has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.has_failed.load(Relaxed)
    }

    /// Whether a block waits for a disk that has not refused it.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.0.blocks.first().is_some() && !self.has_failed()
    }

    /// Whether the thread that owns the store waits for the disk.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.counters().is_blocked.load(Relaxed)
    }

    /// Returns counters of the completed reads and writes. Neither advances on a stalled disk.
    #[inline]
    #[must_use]
    pub fn progress(&self) -> [u64; 2] {
        [self.counters().reads.load(Relaxed), self.counters().written_bytes.load(Relaxed)]
    }

    /// Returns the first damage that a read has found. That read never completes.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        self.0.shared.damage.get()
    }

    /// Stores a value, without any I/O.
    #[must_use]
    pub fn append(&self, value: &[u8], owner: Owner) -> Record {
        self.0.append(value, owner)
    }

    /// Gives all further records the checksum that covers a salt and their [`Owner`].
    pub fn bind_records(&self) {
        let tail = &mut *lock(&self.0.tail);
        if !mem::replace(&mut tail.is_salted, true) {
            self.0.end_block(tail);
            tail.open = None;
        }
    }

    /// Lets a compaction move the values of one segment from before
    /// [`bind_records`](Self::bind_records), the oldest first. Returns its length.
    #[must_use]
    pub fn rewrite_legacy_segment(&self) -> Option<usize> {
        let mut legacy = self.segments();
        legacy.retain(|it| it.salt == Salt::LEGACY && it.live_bytes.load(Relaxed) > 0);
        let segment = legacy.first().filter(|_| lock(&self.0.tail).is_salted)?;
        segment.set_unlinkable();
        Some(segment.len.load(Relaxed))
    }

    /// Starts to read a value.
    pub fn fetch(&self, tag: u64, extent: Extent) {
        let fetch = Fetch { tag, extent, since: Instant::now() };
        let declined = match self.0.ring.get() {
            Some(ring) => ring.push(fetch),
            None => Some(fetch),
        };
        declined.into_iter().for_each(|fetch| self.0.fetch_on_thread(fetch));
    }

    /// Calls `each` with the position and the value of each extent that is intact.
    pub fn read_in_parallel(
        &self,
        extents: impl Iterator<Item = Extent>,
        mut each: impl FnMut(usize, &[u8]),
    ) {
        let (sender, values) = mpsc::channel();
        for (position, extent) in extents.enumerate() {
            let sender = sender.clone();
            self.0.shared.jobs.push(Box::new(move || {
                _ = read_all(&[&extent], |_, value| _ = sender.send((position, value.to_vec())))
            }));
        }
        drop(sender);
        self.0.shared.blocking(|| {
            while self.run_job(0) {}
            values.iter().for_each(|(position, value)| each(position, &value));
        });
    }

    /// Returns the extents of about `bytes_soft` of pages, from a position that it advances. After
    /// the last page it returns none.
    pub fn next_pages(&self, (number, at): &mut (u32, usize), bytes_soft: usize) -> Vec<Extent> {
        let (mut extents, mut bytes, first) = (Vec::new(), 0, *number);
        for segment in self.segments().iter().filter(|it| it.number >= first) {
            *number = segment.number;
            *at = if segment.number == first { *at } else { 0 };
            let pages = lock(&segment.pages).get(*at..).unwrap_or_default().to_vec();
            for page in pages {
                *at += 1;
                extents.extend(page.upgrade().as_deref().map(PageRecord::extent).inspect(|it| {
                    bytes += it.value_len();
                }));
                if bytes >= bytes_soft {
                    return extents;
                }
            }
        }
        extents
    }

    /// Starts to read values only in order to find [damage](Self::damage).
    pub fn verify(&self, extents: Vec<Extent>) {
        let job = move || _ = read_all(&Vec::from_iter(&extents), |_, _| {});
        self.0.shared.jobs.push(Box::new(job));
    }

    /// Starts to create the links again that an operator has deleted.
    pub fn restore_links(&self) {
        let mut linked = self.segments();
        linked.retain(|segment| segment.is_linked.load(Relaxed));
        self.0.shared.jobs.push(Box::new(move || {
            for segment in linked {
                if segment.file().link().is_err_and(|it| it.kind() == io::ErrorKind::NotFound) {
                    segment.set_unlinkable();
                    segment.shared.counters.lost_links.fetch_add(1, Relaxed);
                    segment.is_linked.store(false, Relaxed);
                }
            }
        }));
    }

    /// Returns the segments, in the order of their numbers.
    fn segments(&self) -> Vec<Arc<Segment>> {
        let mut all = Vec::from_iter(lock(&self.0.tail).segments.iter().filter_map(Weak::upgrade));
        all.sort_unstable_by_key(|segment| segment.number);
        all
    }

    /// Returns the pages that are in memory. No page can be loaded until the result is dropped.
    pub fn loaded_pages(&self) -> MutexGuard<'_, LoadedPages> {
        lock(&self.0.shared.loaded_pages)
    }

    /// Whether snapshots can refer to the records.
    #[must_use]
    pub fn can_link(&self) -> bool {
        self.0.volume.can_link()
    }

    /// Lets new segments have greater numbers than one that has a link.
    pub fn skip_number(&self, number: u32) {
        let last = &mut lock(&self.0.tail).last_number;
        *last = number.max(*last);
    }

    /// Opens the link of a segment, whose records the store will have. Nothing is appended to it.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn adopt(&self, identity: (u32, Salt), segments: &mut LinkedSegments) -> io::Result<()> {
        let (file, len) = self.0.volume.open_link(identity.0)?;
        let segment = Segment::adopted(&self.0.shared, identity, file, len);
        // Each restart leaves a short segment, which takes a file descriptor.
        if segments.0.len() >= SHORT_SEGMENTS_MAX && len < self.0.sizes.segment_bytes_min / 2 {
            segment.set_unlinkable();
        }
        lock(&self.0.tail).segments.push(Arc::downgrade(&segment));
        segments.0.insert(segment.number, segment.into());
        self.0.shared.has_links.store(true, Relaxed);
        Ok(())
    }

    /// Records damage that the reader of a snapshot has found.
    pub fn report(&self, damage: &Damage) {
        self.0.shared.report(damage);
    }

    /// Starts a turn of the store, and returns the results since the last one.
    #[must_use]
    pub fn begin_turn(&self) -> Vec<Completed> {
        if self.counters().turn_bytes.swap(0, Relaxed) >= COPIED_BYTES_MAX {
            lock(&self.0.shared.verified).clear();
            let tail = lock(&self.0.tail);
            tail.segments.iter().filter_map(Weak::upgrade).for_each(|it| it.file().release());
        }
        mem::take(&mut *lock(&self.0.completed))
    }

    /// Returns the interface to the process that uses the files.
    #[must_use]
    pub fn host(&self) -> &dyn Host {
        &*self.0.shared.host
    }

    /// Returns the units of writing.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        self.0.sizes
    }

    /// Returns the size of the blocks that wait for the disk.
    #[must_use]
    pub fn unwritten_bytes(&self) -> usize {
        self.counters().unwritten_bytes.load(Relaxed)
    }

    /// Advances the jobs or the writes on this thread, or else waits briefly for the other threads.
    pub fn help(&self) {
        if !self.run_job(0) && !self.0.write_block() {
            thread::park_timeout(if self.has_failed() { RETRY_PAUSE / 16 } else { JOB_PAUSE });
        }
    }

    /// Returns the totals of [`Record::account`].
    #[inline]
    #[must_use]
    pub fn accounted(&self) -> (isize, isize) {
        (self.counters().saved_bytes.load(Relaxed), self.counters().loaded_bytes.load(Relaxed))
    }

    /// Returns the statistics.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        let counters = self.counters();
        Statistics {
            live_bytes: counters.live_bytes.load(Relaxed),
            file_bytes: counters.file_bytes.load(Relaxed),
            written_bytes: counters.written_bytes.load(Relaxed),
            retired_bytes: counters.retired_bytes.load(Relaxed),
            lost_links: counters.lost_links.load(Relaxed),
            reads: counters.reads.load(Relaxed),
            blocking_reads: counters.blocking_reads.load(Relaxed),
        }
    }

    #[inline]
    fn counters(&self) -> &Counters {
        &self.0.shared.counters
    }
}

impl Drop for ValueFiles {
    fn drop(&mut self) {
        self.0.blocks.close();
        self.0.shared.jobs.close();
    }
}

impl Append for Files {
    fn append_blocking(&self, value: &[u8], owner: Owner) -> Record {
        // On a full disk, the blocks wait in memory for as long as that is safe.
        let unwritten_max = || match self.has_failed.load(Relaxed) {
            true => self.shared.host.emergency_bytes(),
            false => UNWRITTEN_BLOCKS_MAX * self.sizes.block_bytes,
        };
        while self.shared.counters.unwritten_bytes.load(Relaxed) >= unwritten_max() {
            self.shared.blocking(|| self.write_or_pause());
        }
        self.append(value, owner)
    }
}

impl Files {
    fn fetch_on_thread(self: &Arc<Self>, Fetch { tag, extent, since }: Fetch) {
        self.submit(move |_| {
            Ok(Completed::Fetched(tag, extent.location(), extent.read(since, <[u8]>::to_vec)?))
        });
    }

    fn on_ring_results(self: &Arc<Self>, results: Results) {
        let mut fetched = Vec::with_capacity(results.len());
        for (fetch, value) in results {
            if let Some(value) = value {
                self.shared.count_read(fetch.since);
                fetched.push(Completed::Fetched(fetch.tag, fetch.extent.location(), value));
            } else {
                self.fetch_on_thread(fetch);
            }
        }
        self.complete(fetched);
    }

    fn submit(
        self: &Arc<Self>,
        job: impl FnOnce(&Files) -> Result<Completed, Damage> + Send + 'static,
    ) {
        let files = Arc::clone(self);
        self.shared.jobs.push(Box::new(move || files.complete(job(&files).ok())));
    }

    /// Adds results for the next turn. The first one wakes the host.
    fn complete(&self, results: impl IntoIterator<Item = Completed>) {
        let mut completed = lock(&self.completed);
        let was_empty = completed.is_empty();
        completed.extend(results);
        if was_empty && !completed.is_empty() {
            drop(completed);
            self.shared.host.wake();
        }
    }

    fn append(&self, value: &[u8], owner: Owner) -> Record {
        let (tail, len) = (&mut *lock(&self.tail), value.len() + CHECKSUM_BYTES);
        let space = tail
            .block_space
            .filter(|space| *space >= len)
            .unwrap_or_else(|| self.begin_block(tail, len));
        let record = tail.open.as_ref().expect("a block is open").0.append(value, owner);
        tail.block_space = Some(space - len);
        if space == len {
            self.end_block(tail);
        }
        record
    }

    /// Starts a block of at least `len` bytes, in a new segment if necessary. Returns its size.
    fn begin_block(&self, tail: &mut Tail, len: usize) -> usize {
        self.end_block(tail);
        let len = len.max(self.sizes.block_bytes);
        let next = |segment: &Segment| segment.len.load(Relaxed).next_multiple_of(ALIGNMENT);
        tail.open.take_if(|(segment, capacity)| next(segment) + len > *capacity);
        let (segment, _) = tail.open.get_or_insert_with(|| {
            let part = self.shared.counters.live_bytes.load(Relaxed) / SEGMENT_PART;
            let least = self.quota_bytes.load(Relaxed) / SEGMENT_PART;
            let least = least.min(self.sizes.segment_bytes_min);
            let capacity = part.clamp(least, SEGMENT_BYTES_MAX).max(len);
            tail.last_number += 1;
            let file = self.volume.segment(tail.last_number, capacity);
            let salt = if tail.is_salted {
                Salt::from_entropy(self.volume.entropy())
            } else {
                Salt::LEGACY
            };
            let identity = (tail.last_number, salt);
            let segment = Arc::new(Segment::new(Arc::clone(&self.shared), identity, file));
            tail.segments.retain(|it| it.strong_count() > 0);
            tail.segments.push(Arc::downgrade(&segment));
            (segment, capacity)
        });
        segment.begin_block(next(segment), len);
        len
    }

    fn end_block(&self, tail: &mut Tail) {
        if let (Some(_), Some((segment, _))) = (tail.block_space.take(), &tail.open) {
            self.blocks.push(Arc::clone(segment));
        }
    }

    fn write_or_pause(&self) {
        if !self.write_block() && self.has_failed.load(Relaxed) {
            thread::park_timeout(RETRY_PAUSE);
        }
    }

    fn write_block(&self) -> bool {
        let _writing = lock(&self.writing);
        let Some(segment) = self.blocks.first() else { return false };
        let written = {
            let _free_space = FREE_SPACE.share();
            segment.write_block().map(|()| self.blocks.take(0))
        };
        match (self.has_failed.swap(written.is_err(), Relaxed), &written) {
            (false, Err(error)) => log::error!(
                "cannot write the value file {}: {error}; the data cannot grow until you delete \
                 keys, free disk space or raise --resident-max",
                segment.file().path().display()
            ),
            (true, Ok(_)) => log::info!("the value files can be written again"),
            _ => {}
        }
        self.shared.host.wake();
        written.is_ok()
    }
}
