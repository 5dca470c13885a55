//! The allocator of the binary: mimalloc, with another thread that touches fresh memory ahead and
//! gives free memory back.
//!
//! mimalloc takes a tenth less memory a key than the system's allocator, and its huge pages make
//! lookups quicker. But the first touch of a huge page takes 0.2 ms, and 4 ms on a virtual machine
//! whose host has to find the memory: a store that grows would stop its loop for each 2 MiB. The
//! heap grows upwards, so when a page is first used the ones behind it are touched, in a thread
//! that nobody waits for. A wrong guess costs that page, and nothing else.
//!
//! To give back what a million keys have left takes 3 ms, which mimalloc would spend in whichever
//! thread frees something a second later. The same other thread does it instead; rarely while the
//! process is busy, because much of what is free then is about to be used, and touched, again.
//!
//! All of this trades memory for time. In a small container [`save_memory`] turns it off.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;
use rustix::io::Errno;
use rustix::mm::{Advice, madvise};
use rustix::thread::sched_getcpu;
use rustix::time::{ClockId, clock_gettime};

/// Pages are huge pages here, and are numbered by their address.
const PAGE_BYTES: usize = 2 << 20;

/// How many pages are touched ahead of one in use.
const PAGES_AHEAD: usize = 2;

/// mimalloc gives runs of so many pages to blocks of similar size. When one run is full, or blocks
/// of another size come, it goes on behind all others: so the first page there is kept touched.
const RUN_PAGES: usize = 16;

/// A heap with fewer pages would feel the memory of that one.
const SMALL_HEAP_PAGES: usize = 8;

/// So often the touching thread gives way on a busy core; the pages ahead do not last longer.
const YIELDS_MAX: usize = 6;

/// How often a quiet process gives free memory back.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// How often a busy one does.
const PURGE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A quiet process takes less CPU time in a `PURGE_INTERVAL`.
const QUIET_CPU_TIME: Duration = Duration::from_millis(50);

/// `mi_option_purge_delay` of mimalloc.h, in milliseconds; the crate has no name for it.
const PURGE_DELAY_OPTION: libmimalloc_sys::mi_option_t = 15;

/// How long freed memory is kept after [`save_memory`]: long enough for the next batch to reuse it.
const SAVING_PURGE_DELAY_MS: std::ffi::c_long = 10;

static IS_SAVING: AtomicBool = AtomicBool::new(false);

/// A bit for each page in which a block has begun. Pages that are 1 TiB apart share one.
static USED: [AtomicU64; 1 << 13] = [const { AtomicU64::new(0) }; _];

/// Pages that have just come into use, or 0. No queue, because this must neither lock nor allocate:
/// of two pages in one slot the first is lost.
static FRESH: [AtomicUsize; 61] = [const { AtomicUsize::new(0) }; _];

/// The highest page in use.
static TOP: AtomicUsize = AtomicUsize::new(0);

/// The core on which the last page came into use.
static CORE: AtomicUsize = AtomicUsize::new(0);

static TENDER: OnceLock<Thread> = OnceLock::new();

/// For `#[global_allocator]`.
pub struct Allocator;

// SAFETY: every call goes to mimalloc, and its result comes back as it is.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the contract is the caller's. Every block of mimalloc is aligned to a word.
        let block = unsafe {
            match layout.align() <= size_of::<usize>() {
                true => libmimalloc_sys::mi_malloc(layout.size()).cast(),
                false => MiMalloc.alloc(layout),
            }
        };
        noted(block, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the contract is the caller's.
        noted(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the contract is the caller's.
        noted(unsafe { MiMalloc.realloc(block, layout, bytes) }, bytes)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the contract is the caller's.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[inline]
fn noted(block: *mut u8, bytes: usize) -> *mut u8 {
    let page = block.addr() / PAGE_BYTES;
    if !is_used(page) {
        note_fresh(page, bytes);
    }
    block
}

#[inline]
fn is_used(page: usize) -> bool {
    USED[page / 64 % USED.len()].load(Relaxed) & 1 << (page % 64) != 0
}

#[cold]
fn note_fresh(page: usize, block_bytes: usize) {
    USED[page / 64 % USED.len()].fetch_or(1 << (page % 64), Relaxed);
    let last = page + block_bytes / PAGE_BYTES;
    TOP.fetch_max(last, Relaxed);
    // A larger block may be room that is never filled.
    if let Some(tender) = TENDER.get().filter(|_| last < page + PAGES_AHEAD) {
        (page..=last).for_each(|page| FRESH[page % FRESH.len()].store(page, Relaxed));
        CORE.store(sched_getcpu(), Relaxed);
        tender.unpark();
    }
}

/// Keeps the process small: no huge pages, no pages touched ahead, and freed memory goes back to
/// the kernel almost at once. Must be called before [`start`].
pub fn save_memory() {
    IS_SAVING.store(true, Relaxed);
    // SAFETY: it stores one number, and any that another thread reads meanwhile will do.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY_OPTION, SAVING_PURGE_DELAY_MS) };
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        log::warn!("cannot turn off huge pages: {error}; the node needs about 50 MiB more");
    }
}

/// Starts the thread. Without it nothing is touched ahead, and mimalloc purges each minute.
pub fn start() {
    if IS_SAVING.load(Relaxed) {
        // mimalloc purges only when it is called, which an idle node does not do.
        let purge = || loop {
            release_free_memory();
            thread::park_timeout(PURGE_INTERVAL);
        };
        spawn(purge);
        return;
    }
    let delay_ms = (2 * PURGE_INTERVAL_MAX).as_millis().try_into().expect("a minute");
    // SAFETY: it stores one number, and any that another thread reads meanwhile will do.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY_OPTION, delay_ms) };
    // What was freed before would still be purged after a second, by whichever thread.
    release_free_memory();
    touch(TOP.load(Relaxed) + 1);
    // The first call may allocate.
    CORE.store(sched_getcpu(), Relaxed);
    if let Some(thread) = spawn(tend) {
        drop(TENDER.set(thread));
    }
}

fn spawn(run: fn()) -> Option<Thread> {
    let spawned = thread::Builder::new().name("kvorum-memory".into()).spawn(run);
    let spawned =
        spawned.inspect_err(|error| log::warn!("cannot start the memory thread: {error}"));
    Some(spawned.ok()?.thread().clone())
}

fn tend() {
    let (mut fresh_pages, mut runs, start) = (0, None, Instant::now());
    let mut purges = Purges { last: start, looked: (start, cpu_time()) };
    loop {
        thread::park_timeout(purges.next_look().saturating_duration_since(Instant::now()));
        if purges.is_due(Instant::now(), cpu_time) {
            release_free_memory();
        }
        leave_core(CORE.load(Relaxed));
        for page in FRESH.iter().map(|slot| slot.swap(0, Relaxed)).filter(|page| *page != 0) {
            fresh_pages += 1;
            if fresh_pages == SMALL_HEAP_PAGES {
                runs = Some(free_run());
            }
            for page in pages_behind(page, TOP.load(Relaxed), runs) {
                if !is_used(page) && !touch(page) {
                    runs = Some(open_arena());
                }
            }
        }
    }
}

/// When free memory is given back.
struct Purges {
    last: Instant,
    /// When that was last considered, and the CPU time of the process then.
    looked: (Instant, Duration),
}

impl Purges {
    fn next_look(&self) -> Instant {
        self.looked.0 + PURGE_INTERVAL
    }

    /// Whether there is to be one now.
    fn is_due(&mut self, now: Instant, cpu_time: impl FnOnce() -> Duration) -> bool {
        if now < self.next_look() {
            return false;
        }
        let (_, before) = std::mem::replace(&mut self.looked, (now, cpu_time()));
        let is_quiet = self.looked.1.saturating_sub(before) < QUIET_CPU_TIME;
        let is_due = is_quiet || now >= self.last + PURGE_INTERVAL_MAX;
        if is_due {
            self.last = now;
        }
        is_due
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The pages that are likely to be used after `page`, when none is above `top`. Runs begin at the
/// page `runs`, and at multiples of their length from there.
fn pages_behind(page: usize, top: usize, runs: Option<usize>) -> impl Iterator<Item = usize> {
    let next_run = runs.map(|runs| top + RUN_PAGES - top.wrapping_sub(runs) % RUN_PAGES);
    (page + 1..).take(PAGES_AHEAD).chain(next_run)
}

/// Answers false where nothing is mapped.
fn touch(page: usize) -> bool {
    let start = std::ptr::without_provenance_mut(page * PAGE_BYTES);
    // SAFETY: this advice changes no byte and no mapping. It fails where nothing writable is
    // mapped, and before Linux 5.14. One byte brings a huge page, or next to nothing without those.
    unsafe { madvise(start, 1, Advice::LinuxPopulateWrite) != Err(Errno::NOMEM) }
}

/// The first page of a run that is free, which only mimalloc knows.
fn free_run() -> usize {
    // SAFETY: the block is freed as it came; null may be freed, too.
    let block = unsafe {
        let block = libmimalloc_sys::mi_malloc(RUN_PAGES * PAGE_BYTES);
        libmimalloc_sys::mi_free(block);
        block.addr()
    };
    block / PAGE_BYTES
}

/// The heap is near the end of an arena, the GiB of addresses that mimalloc takes at once. Asked
/// for a whole run, mimalloc opens the next one now, in this thread. An arena begins with a
/// page of mimalloc's own: small blocks will come behind that page, and the run that is answered
/// behind them.
fn open_arena() -> usize {
    let run = free_run();
    touch((run + 1).saturating_sub(RUN_PAGES));
    run
}

/// The kernel likes to wake a thread on the core of its waker, which would then wait for the touch
/// after all. A thread that gives way is soon taken by a core that is idle, if there is one.
fn leave_core(core: usize) {
    for _ in (0..YIELDS_MAX).take_while(|_| sched_getcpu() == core) {
        thread::yield_now();
    }
}

/// Gives free memory back to the kernel now. mimalloc would do so later, and meanwhile take fresh
/// pages for another thread.
pub fn release_free_memory() {
    // SAFETY: any thread may call it at any time, and it touches no block that is in use.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_begins_behind_all_others() {
        let behind = |top, runs| pages_behind(20, top, runs).collect::<Vec<_>>();
        assert_eq!(behind(50, None), [21, 22]);
        assert_eq!([49, 50, 65].map(|top| behind(top, Some(34))[2]), [50, 66, 66]);
        assert_eq!(behind(50, Some(514)), [21, 22, 66]);
    }

    #[test]
    fn a_busy_process_purges_rarely_and_a_quiet_one_at_once() {
        let start = Instant::now();
        let mut purges = Purges { last: start, looked: (start, Duration::ZERO) };
        let busy_seconds = 70;
        let is_due = |second: &u32| {
            let cpu_time = QUIET_CPU_TIME * busy_seconds.min(*second);
            purges.is_due(start + PURGE_INTERVAL * *second, || cpu_time)
        };
        assert_eq!((0..=72).filter(is_due).collect::<Vec<_>>(), [30, 60, 71, 72]);
    }

    #[test]
    fn the_option_is_that_of_the_purge_delay() {
        // SAFETY: it only reads. No other option of mimalloc is a second by default.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY_OPTION) }, 1000);
    }

    #[test]
    fn a_touch_changes_no_byte_and_may_go_anywhere() {
        let bytes = vec![7_u8; 2 * PAGE_BYTES];
        assert!(touch(bytes.as_ptr().addr().div_ceil(PAGE_BYTES)));
        touch(0);
        assert!(std::hint::black_box(bytes).iter().all(|byte| *byte == 7));
    }
}
