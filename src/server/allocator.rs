//! The global allocator: mimalloc, plus a background thread that prefaults pages and returns free
//! memory to the kernel.
//!
//! mimalloc uses a tenth less memory per key than the system allocator, and its huge pages speed up
//! lookups. However, faulting in a huge page takes 0.2 ms, or 4 ms on a virtual machine whose host
//! must allocate it, so a growing store would stall the event loop every 2 MiB. The heap grows
//! upwards, so the first use of a page makes the background thread prefault the next ones. A wrong
//! guess only wastes a page.
//!
//! A huge page is resident as a whole, including the unused capacity of buffers and of size
//! classes. That would waste some 50 MiB, so the start of the heap uses small pages. There the
//! background thread collapses them into a huge page once nearly all of them are resident.
//!
//! Purging the memory of a million deleted keys takes 3 ms, which mimalloc would spend in any
//! thread that calls `free` a second later. The background thread purges instead. It does so rarely
//! while the process is busy, because free memory is then likely to be reused and faulted in again.
//!
//! All of this trades memory for latency. [`save_memory`] disables it in small containers.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;
use rustix::io::Errno;
use rustix::mm::{Advice, madvise};
use rustix::thread::sched_getcpu;
use rustix::time::{ClockId, clock_gettime};

use crate::threads;

/// Size of a huge page. In this module, pages are huge pages, numbered by address.
const PAGE_BYTES: usize = 2 << 20;

/// Number of pages prefaulted after a page in use.
const PAGES_AHEAD: usize = 2;

/// mimalloc assigns runs of this many pages to blocks of similar size. It starts each new run after
/// all existing ones, so the first page there is kept prefaulted.
const RUN_PAGES: usize = 16;

/// This many pages at the start of the heap are huge only while they are full.
const SMALL_HEAP_PAGES: usize = 16 * RUN_PAGES;

/// A page counts as full if this much of it is resident.
const FULL_PAGE_BYTES: usize = PAGE_BYTES / 32 * 31;

/// The pause after a page is collapsed. Other threads cannot access the page while it is copied.
const COLLAPSE_PAUSE: Duration = Duration::from_millis(10);

/// From Linux 6.1 on. The `libc` crate does not have it for every target.
const MADV_COLLAPSE: std::ffi::c_int = 25;

/// Maximum number of yields on a busy core. The prefaulted pages would not last any longer.
const YIELDS_MAX: usize = 6;

/// Interval between purges in an idle process.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between purges in a busy process.
const PURGE_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A process counts as idle if it uses less CPU time than this per `PURGE_INTERVAL`.
const QUIET_CPU_TIME: Duration = Duration::from_millis(50);

/// An idle process looks for full pages only after one in this many purges, including the first.
const QUIET_PURGES_PER_PASS: u64 = 10;

/// How long freed memory is kept after [`save_memory`]: long enough for the next batch to reuse it.
const SAVING_PURGE_DELAY_MS: c_long = 10;

/// Such a block is purged at once. Its space seldom fits the next one, so the copies of a few large
/// values would otherwise fill a container.
const HUGE_BLOCK_BYTES: usize = 16 << 20;

/// No block is this large.
const NEVER_BYTES: usize = 1 << 40;

static IS_SAVING: AtomicBool = AtomicBool::new(false);

static IS_PURGE_DUE: AtomicBool = AtomicBool::new(false);

/// One bit per page in which an allocation has started. Pages 1 TiB apart share a bit.
static USED: [AtomicU64; 1 << 13] = [const { AtomicU64::new(0) }; _];

/// Newly used pages, or 0. Not a queue, because the allocator must neither lock nor allocate. On a
/// collision the earlier page is lost.
static FRESH: [AtomicUsize; 61] = [const { AtomicUsize::new(0) }; _];

/// The first page that came into use, or 0.
static BOTTOM: AtomicUsize = AtomicUsize::new(0);

/// The highest page in use.
static TOP: AtomicUsize = AtomicUsize::new(0);

/// The core on which the last page came into use.
static CORE: AtomicUsize = AtomicUsize::new(0);

static TENDER: OnceLock<Thread> = OnceLock::new();

/// For `#[global_allocator]`.
pub struct Allocator;

// SAFETY: every call is forwarded to mimalloc, and its result is returned unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract. All mimalloc blocks are word-aligned.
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
        // SAFETY: the caller upholds the contract.
        noted(unsafe { MiMalloc.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller upholds the contract.
        let moved = unsafe { MiMalloc.realloc(block, layout, bytes) };
        note_freed(layout.size());
        noted(moved, bytes)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract.
        unsafe { MiMalloc.dealloc(block, layout) };
        note_freed(layout.size());
    }
}

#[inline]
fn note_freed(bytes: usize) {
    if bytes >= HUGE_BLOCK_BYTES {
        request_purge();
    }
}

#[cold]
fn request_purge() {
    IS_PURGE_DUE.store(true, Relaxed);
    TENDER.get().into_iter().for_each(Thread::unpark);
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
    if BOTTOM.compare_exchange(0, page, Relaxed, Relaxed).is_ok() {
        advise(page, SMALL_HEAP_PAGES, libc::MADV_NOHUGEPAGE);
    }
    let last = page + block_bytes / PAGE_BYTES;
    TOP.fetch_max(last, Relaxed);
    if page.wrapping_sub(BOTTOM.load(Relaxed)) < SMALL_HEAP_PAGES {
        return;
    }
    // A larger block may be spare capacity that is never written.
    if let Some(tender) = TENDER.get().filter(|_| last < page + PAGES_AHEAD) {
        (page..=last).for_each(|page| FRESH[page % FRESH.len()].store(page, Relaxed));
        CORE.store(sched_getcpu(), Relaxed);
        tender.unpark();
    }
}

/// Gives the kernel advice on the size of `count` pages.
fn advise(first: usize, count: usize, advice: std::ffi::c_int) {
    assert!(matches!(advice, libc::MADV_HUGEPAGE | libc::MADV_NOHUGEPAGE | MADV_COLLAPSE));
    let start = std::ptr::without_provenance_mut(first * PAGE_BYTES);
    // SAFETY: this advice changes no data. It fails without a mapping or without huge pages.
    unsafe { libc::madvise(start, count * PAGE_BYTES, advice) };
}

/// Whether nearly all of a page is resident.
fn is_full(page: usize) -> bool {
    let start = std::ptr::without_provenance_mut(page * PAGE_BYTES);
    let mut parts = [0_u8; PAGE_BYTES / 4096];
    // SAFETY: the call writes one byte per small page, and those have at least 4 KiB.
    unsafe { libc::mincore(start, PAGE_BYTES, parts.as_mut_ptr()) };
    let resident = parts.iter().filter(|part| **part & 1 != 0).count();
    resident * rustix::param::page_size() >= FULL_PAGE_BYTES
}

/// Makes the full pages at the start of the heap huge.
struct Collapser {
    /// Whether each page was full at its last check.
    were_full: [bool; SMALL_HEAP_PAGES],
    /// The number of pages that the current pass has checked.
    checked: usize,
}

impl Collapser {
    /// Returns `None` if huge pages are disabled on this machine, which `MADV_COLLAPSE` ignores.
    fn new() -> Option<Collapser> {
        let mode = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").ok()?;
        (!mode.contains("[never]")).then_some(Collapser { were_full: [false; _], checked: 0 })
    }

    /// Checks the used `pages` until it has collapsed one. Returns false at the end of the pass.
    fn step(&mut self, pages: RangeInclusive<usize>) -> bool {
        for (page, was_full) in pages.zip(&mut self.were_full).skip(self.checked) {
            self.checked += 1;
            match (std::mem::replace(was_full, is_full(page)), *was_full) {
                (false, true) => {
                    // If the collapse fails, `khugepaged` does it later.
                    advise(page, 1, libc::MADV_HUGEPAGE);
                    advise(page, 1, MADV_COLLAPSE);
                    return true;
                }
                // `khugepaged` would make the purged parts resident again.
                (true, false) => advise(page, 1, libc::MADV_NOHUGEPAGE),
                _ => {}
            }
        }
        self.checked = 0;
        false
    }
}

/// Minimizes memory use: disables huge pages and prefaulting, and returns freed memory to the
/// kernel almost immediately. Must be called before [`start`].
pub fn save_memory() {
    IS_SAVING.store(true, Relaxed);
    configure(SAVING_PURGE_DELAY_MS, HUGE_BLOCK_BYTES);
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        log::warn!("cannot turn off huge pages: {error}; the node needs more memory");
    }
}

/// Starts the background thread. Without it, nothing is prefaulted and mimalloc purges on its own
/// schedule.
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
    // The background thread purges, even after a huge block is freed.
    configure((2 * PURGE_INTERVAL_MAX).as_millis().try_into().expect("a minute"), NEVER_BYTES);
    // Memory freed earlier would otherwise be purged after a second, in an arbitrary thread.
    release_free_memory();
    touch(TOP.load(Relaxed) + 1);
    // The first call may allocate.
    CORE.store(sched_getcpu(), Relaxed);
    if let Some(thread) = spawn(maintain) {
        drop(TENDER.set(thread));
    }
}

/// Sets the options of mimalloc; its environment variables take precedence. A block of at least
/// `immediate_bytes` is purged by the thread that frees it.
fn configure(purge_delay_ms: c_long, immediate_bytes: usize) {
    use libmimalloc_sys as sys;
    let immediate_kib = c_long::try_from(immediate_bytes >> 10).expect("it is a constant");
    let options = [
        (sys::mi_option_purge_delay, purge_delay_ms),
        // By default, an arena waits four times that delay.
        (sys::mi_option_arena_purge_mult, 1),
        // By default, free ranges that are smaller than a huge page would stay resident.
        (sys::mi_option_allow_thp, 1),
        (sys::mi_option_arena_purge_immediate_size, immediate_kib),
        // A growing block stays in its arena. A mapping of its own would count as the top of the
        // heap, and take twice the address space.
        (sys::mi_option_remap_threshold, 0),
    ];
    for (option, value) in options {
        // SAFETY: this stores one integer, and concurrent readers accept any value.
        unsafe { sys::mi_option_set_default(option, value) };
    }
}

fn spawn(run: fn()) -> Option<Thread> {
    let spawned = threads::spawn("kvorum-memory", run);
    let spawned =
        spawned.inspect_err(|error| log::warn!("cannot start the memory thread: {error}"));
    Some(spawned.ok()?.thread().clone())
}

fn maintain() {
    let (mut runs, start) = (None, Instant::now());
    let mut purges = Purges { last: start, looked: (start, cpu_time()), quiet: 0 };
    let (mut collapser, mut step_at) = (Collapser::new(), start);
    loop {
        thread::park_timeout(step_at.saturating_duration_since(Instant::now()));
        if IS_PURGE_DUE.swap(false, Relaxed) | purges.is_due(Instant::now(), cpu_time) {
            release_free_memory();
        }
        if Instant::now() >= step_at {
            let pages = BOTTOM.load(Relaxed)..=TOP.load(Relaxed);
            let is_due = purges.quiet == 0 || purges.quiet % QUIET_PURGES_PER_PASS == 1;
            let goes_on =
                collapser.as_mut().is_some_and(|it| (is_due || it.checked > 0) && it.step(pages));
            step_at = if goes_on { Instant::now() + COLLAPSE_PAUSE } else { purges.next_look() };
        }
        leave_core(CORE.load(Relaxed));
        for page in FRESH.iter().map(|slot| slot.swap(0, Relaxed)).filter(|page| *page != 0) {
            runs.get_or_insert_with(free_run);
            for page in pages_behind(page, TOP.load(Relaxed), runs) {
                if !is_used(page) && !touch(page) {
                    runs = Some(open_arena());
                }
            }
        }
    }
}

/// Schedules the return of free memory to the kernel.
struct Purges {
    last: Instant,
    /// Time of the last check, and the process CPU time at that point.
    looked: (Instant, Duration),
    /// The number of consecutive checks that have found the process idle.
    quiet: u64,
}

impl Purges {
    fn next_look(&self) -> Instant {
        self.looked.0 + PURGE_INTERVAL
    }

    /// Whether to purge now.
    fn is_due(&mut self, now: Instant, cpu_time: impl FnOnce() -> Duration) -> bool {
        if now < self.next_look() {
            return false;
        }
        let (_, before) = std::mem::replace(&mut self.looked, (now, cpu_time()));
        let is_quiet = self.looked.1.saturating_sub(before) < QUIET_CPU_TIME;
        self.quiet = if is_quiet { self.quiet + 1 } else { 0 };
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

/// Returns the pages likely to be used after `page`, given the highest used page `top`. Runs start
/// at page `runs` and at multiples of the run length from there.
fn pages_behind(page: usize, top: usize, runs: Option<usize>) -> impl Iterator<Item = usize> {
    let next_run = runs.map(|runs| top + RUN_PAGES - top.wrapping_sub(runs) % RUN_PAGES);
    (page + 1..).take(PAGES_AHEAD).chain(next_run)
}

/// Prefaults a page. Returns false if it is not mapped.
fn touch(page: usize) -> bool {
    let start = std::ptr::without_provenance_mut(page * PAGE_BYTES);
    // SAFETY: this advice changes no data and no mapping. It fails without a writable mapping, and
    // before Linux 5.14. One byte faults in a huge page, or a small one if those are disabled.
    unsafe { madvise(start, 1, Advice::LinuxPopulateWrite) != Err(Errno::NOMEM) }
}

/// Returns the first page of a free run, found by allocating and freeing one.
fn free_run() -> usize {
    // SAFETY: the pointer is freed unchanged, and freeing null is allowed.
    let block = unsafe {
        let block = libmimalloc_sys::mi_malloc(RUN_PAGES * PAGE_BYTES);
        libmimalloc_sys::mi_free(block);
        block.addr()
    };
    block / PAGE_BYTES
}

/// Makes mimalloc open its next arena (1 GiB of address space) in this thread, by requesting a
/// whole run near the end of the current one. An arena starts with a metadata page, followed by
/// small blocks and then by the returned run.
fn open_arena() -> usize {
    let run = free_run();
    touch((run + 1).saturating_sub(RUN_PAGES));
    run
}

/// Tries to move off `core`. The kernel tends to wake a thread on its waker's core, where the page
/// fault would delay the waker after all. A yielding thread soon migrates to an idle core, if any.
fn leave_core(core: usize) {
    for _ in (0..YIELDS_MAX).take_while(|_| sched_getcpu() == core) {
        thread::yield_now();
    }
}

/// Returns the anonymous resident memory, or 0 without `/proc`. With `purges`, free memory is
/// released first.
#[must_use]
pub fn anonymous_bytes(purges: bool) -> usize {
    if purges {
        release_free_memory();
    }
    crate::stats::process::resident_and_shared_bytes()
        .map_or(0, |(all, shared)| all.saturating_sub(shared))
}

/// Returns free memory to the kernel now. mimalloc would do so later, and meanwhile use fresh pages
/// for other threads.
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
        let mut purges = Purges { last: start, looked: (start, Duration::ZERO), quiet: 0 };
        let busy_seconds = 70;
        let is_due = |second: &u32| {
            let cpu_time = QUIET_CPU_TIME * busy_seconds.min(*second);
            purges.is_due(start + PURGE_INTERVAL * *second, || cpu_time)
        };
        assert_eq!((0..=72).filter(is_due).collect::<Vec<_>>(), [30, 60, 71, 72]);
    }

    /// One test, because all threads share the arena.
    #[test]
    fn the_options_of_mimalloc_take_effect() {
        configure(3_600_000, NEVER_BYTES);
        assert_a_growing_block_stays_in_its_arena();
        assert_freed_blocks_stay_resident_until_a_purge();
    }

    fn assert_a_growing_block_stays_in_its_arena() {
        let [small, large] = [1, 4].map(|it| Layout::array::<u8>(it * HUGE_BLOCK_BYTES).unwrap());
        // SAFETY: the sizes are not zero, and the block is freed once, with its last size.
        unsafe {
            let first = MiMalloc.alloc(small);
            let grown = MiMalloc.realloc(first, small, large.size());
            assert!(grown.addr().wrapping_sub(first.addr()) < 256 << 20, "{first:?} {grown:?}");
            MiMalloc.dealloc(grown, large);
        }
    }

    fn assert_freed_blocks_stay_resident_until_a_purge() {
        for bytes in [PAGE_BYTES / 2, 3 * HUGE_BLOCK_BYTES] {
            let layout = Layout::array::<u8>(bytes).unwrap();
            // SAFETY: the size is not zero, and each block is written within it and freed once.
            unsafe {
                let [before, block, after] = [(); 3].map(|()| MiMalloc.alloc(layout));
                block.write_bytes(1, bytes);
                let middle = block.addr() + bytes / 2;
                MiMalloc.dealloc(block, layout);
                assert!(is_resident(middle), "{bytes}");
                release_free_memory();
                assert!(!is_resident(middle), "{bytes}");
                [before, after].into_iter().for_each(|it| MiMalloc.dealloc(it, layout));
            }
        }
    }

    fn is_resident(address: usize) -> bool {
        let start = address - address % rustix::param::page_size();
        let mut state = 0;
        // SAFETY: the call writes one byte for the one page.
        unsafe { libc::mincore(std::ptr::without_provenance_mut(start), 1, &raw mut state) };
        state & 1 != 0
    }

    #[test]
    fn only_full_pages_are_collapsed_and_keep_their_bytes() {
        // So large a block is a new mapping, of which nothing is resident.
        let mut bytes = vec![0_u8; 32 * PAGE_BYTES];
        let first = bytes.as_ptr().addr().div_ceil(PAGE_BYTES);
        let start = first * PAGE_BYTES - bytes.as_ptr().addr();
        advise(first, 3, libc::MADV_NOHUGEPAGE);
        let used = &mut bytes[start..][..PAGE_BYTES * 3 / 2];
        used.fill(7);
        let (used, pages) = (std::hint::black_box(used), first..=first + 2);
        let mut collapser = Collapser { were_full: [false; _], checked: 0 };
        assert_eq!([(); 3].map(|()| collapser.step(pages.clone())), [true, false, false]);
        assert_eq!(pages.map(is_full).collect::<Vec<_>>(), [true, false, false]);
        assert!(used.iter().all(|byte| *byte == 7));
    }

    #[test]
    fn a_touch_changes_no_byte_and_may_go_anywhere() {
        let bytes = vec![7_u8; 2 * PAGE_BYTES];
        assert!(touch(bytes.as_ptr().addr().div_ceil(PAGE_BYTES)));
        touch(0);
        assert!(std::hint::black_box(bytes).iter().all(|byte| *byte == 7));
    }
}
