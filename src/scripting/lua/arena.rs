//! The memory of an interpreter: one mapping, in which Lua sees only offsets.
//!
//! The allocator keeps all of its state in the arena. So copying the used part back
//! ([`Arena::restore`]) restores the interpreter, and every node that runs the same script from
//! there makes the same allocations, in the same order.
//!
//! ```text
//! base, a multiple of BYTES                     top                        base + BYTES
//! +--------+------------------------------------+--------------------------+
//! | Header | blocks, in use or free             | never used since restore |
//! +--------+------------------------------------+--------------------------+
//! ```
//!
//! Block sizes grow by a quarter at most, and a free block is reused for the next request of its
//! size. Allocations are counted as steps of the script.

use std::ffi::{c_int, c_void};
use std::ptr::{self, NonNull};

use kvorum_protocol::limits::SCRIPT_MEMORY_BYTES_MAX;
use rustix::io::Errno;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

use super::json::Settings;
use super::libc::{kvorum_lua_take_steps, kvorum_lua_touch_block};
use super::poison;

/// The size and alignment of an arena. Untouched pages use no memory.
const BYTES: usize = SCRIPT_MEMORY_BYTES_MAX;
const _: () = assert!(BYTES == 128 << 20, "replaced.h has the same number");

/// Bytes that stay resident between scripts.
pub const KEPT_BYTES: usize = 4 << 20;

/// Block sizes: multiples of `UNIT` up to `SMALL_MAX`, then four for each doubling.
const UNIT: usize = 16;
const SMALL_MAX: usize = 1024;
const SMALL_SIZES: usize = SMALL_MAX / UNIT;
const SIZES: usize = SMALL_SIZES + 1 + 4 * 18;

/// Bytes allocated, copied or compared per step.
pub const BYTES_PER_STEP: usize = 16;

/// The fixed cost of an allocation.
const ALLOCATION_STEPS: usize = 3;

/// Allocator and script state, stored at the start of an arena.
#[repr(C, align(16))]
pub struct Header {
    /// Offset of the first byte that was never allocated.
    top: usize,
    /// Offset of the first free block of each size class, or 0 if there is none.
    free: [u32; SIZES],
    /// The script's remaining steps.
    pub steps: i64,
    /// Whether the script has exceeded its step or memory limit. All further operations fail.
    pub is_over: bool,
    /// Whether the rules of cluster version 3 apply: Lua's own loops count as steps.
    pub counts_loops: bool,
    /// Whether the rules of cluster version 4 apply: libraries are read-only, and strings are
    /// hashed over all their bytes.
    pub is_hardened: bool,
    /// Whether the rules of cluster version 9 apply: scripts have Valkey's names, and libraries can
    /// read the versions while they load.
    pub has_valkey_names: bool,
    /// Whether the rules of cluster version 9 apply: images are [sealed](super::images).
    pub is_sealed: bool,
    /// The state of `math.random`.
    pub random: u64,
    /// Hashes of the last key that `next` returned, for a few tables. See
    /// [`Lua::is_next_key`](super::api::Lua).
    pub next_keys: [u64; 16],
    /// The script's `cjson` settings.
    pub json: Settings,
    /// The proxy table for the globals.
    pub globals: *const c_void,
    /// The current [`Run`](super::Run).
    pub run: *mut c_void,
}

// Scripts can see the offsets of blocks, so the size of the header never changes.
const _: () = assert!(size_of::<Header>() == 752);

impl Header {
    /// Charges `steps`. Sets `is_over` if that exceeds the limit.
    pub fn charge(&mut self, steps: i64) {
        self.steps = self.steps.saturating_sub(steps);
        self.is_over |= self.steps < 0;
    }

    /// Charges Lua's loop iterations since the last call. `steps` is exact only after this.
    pub fn charge_loops(&mut self) {
        self.charge((kvorum_lua_take_steps() * u64::from(self.counts_loops)).cast_signed());
    }

    /// Abandons the free blocks, so that new blocks come after all existing ones.
    pub fn abandon_free_blocks(&mut self) {
        self.free = [0; SIZES];
    }

    /// Charges steps that cluster version 2 does not count.
    pub fn surcharge(&mut self, steps: usize) {
        if self.counts_loops {
            self.charge(i64::try_from(steps).unwrap_or(i64::MAX / 2));
        }
    }

    /// Charges the steps for processing `bytes`.
    pub fn charge_bytes(&mut self, bytes: usize) {
        self.charge(i64::try_from(bytes / BYTES_PER_STEP).unwrap_or(i64::MAX / 2));
    }
}

/// Returns the index and size of the smallest size class that holds `bytes`.
fn size_of_block(bytes: usize) -> (usize, usize) {
    if bytes <= SMALL_MAX {
        let units = bytes.div_ceil(UNIT);
        return (units, units * UNIT);
    }
    let last = bytes - 1;
    // The top three bits select one of the four classes between two powers of 2.
    let shift = last.ilog2() as usize - 2;
    let quarters = (last >> shift) + 1;
    let first_shift = SMALL_MAX.ilog2() as usize - 2;
    (SMALL_SIZES + 4 * (shift - first_shift) + quarters - 4, quarters << shift)
}

/// A range of an arena.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Span {
    pub offset: u32,
    pub bytes: u32,
}

impl Span {
    pub const ALL: Span = Span { offset: 0, bytes: u32::MAX };
}

/// A mapped arena.
pub struct Arena {
    /// Invariant: points to an exclusively owned mapping of `BYTES` bytes, aligned to `BYTES`, that
    /// starts with a `Header`.
    base: NonNull<u8>,
}

// SAFETY: an arena owns its memory and is not tied to a thread.
unsafe impl Send for Arena {}

impl Arena {
    /// Maps an empty arena.
    pub fn map() -> Result<Arena, Errno> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses an unused range, twice as large so that it contains an aligned
        // one. The parts before and after that are unmapped before anything refers to them.
        let base = unsafe {
            let mapped = mmap_anonymous(ptr::null_mut(), 2 * BYTES, access, flags)?;
            let before = mapped.addr().next_multiple_of(BYTES) - mapped.addr();
            if before > 0 {
                munmap(mapped, before)?;
            }
            munmap(mapped.byte_add(before + BYTES), BYTES - before)?;
            mapped.byte_add(before)
        };
        let mut arena = Arena { base: NonNull::new(base.cast()).expect("nothing is mapped at 0") };
        arena.clear();
        Ok(arena)
    }

    /// Frees all blocks, and resets the header.
    pub fn clear(&mut self) {
        poison::lift(self.as_ptr(), self.used_bytes());
        *self.header() = Header {
            top: size_of::<Header>(),
            free: [0; SIZES],
            steps: i64::MAX,
            is_over: false,
            counts_loops: false,
            has_valkey_names: false,
            is_hardened: false,
            is_sealed: false,
            random: 0,
            next_keys: [0; 16],
            json: Settings::default(),
            globals: ptr::null(),
            run: ptr::null_mut(),
        };
    }

    /// Returns the base address, which is the first argument of [`allocate`].
    pub fn as_ptr(&self) -> *mut c_void {
        self.base.as_ptr().cast()
    }

    /// Returns the state that the allocator shares with the interpreter.
    pub fn header(&mut self) -> &mut Header {
        // SAFETY: the mapping starts with a header (invariant of `base`). Lua does not run while
        // the arena is borrowed, so the access is exclusive.
        unsafe { self.base.cast().as_mut() }
    }

    /// Returns the length of the used part.
    pub fn used_bytes(&mut self) -> usize {
        self.header().top
    }

    /// Returns a copy of the used part.
    pub fn image(&mut self) -> Box<[u8]> {
        let used = self.header().top;
        poison::lift(self.as_ptr(), used);
        // SAFETY: the first `top` bytes are mapped; all of them were written or are zeros.
        let image = unsafe { std::slice::from_raw_parts(self.base.as_ptr(), used) }.into();
        poison::renew(self.as_ptr(), size_of::<Header>()..used);
        image
    }

    /// Restores the arena from an image that was taken from it. `changed` must cover all bytes of
    /// the image that differ.
    pub fn restore<'a>(&mut self, image: &[u8], changed: impl IntoIterator<Item = &'a Span>) {
        let used = self.header().top;
        assert!(image.len() >= size_of::<Header>() && image.len() <= KEPT_BYTES);
        if used > KEPT_BYTES {
            // SAFETY: the range is page-aligned, within the mapping and after the image.
            let _ = unsafe {
                let behind = self.base.as_ptr().add(KEPT_BYTES).cast();
                madvise(behind, BYTES - KEPT_BYTES, Advice::LinuxDontNeed)
            };
        }
        poison::lift(self.as_ptr(), used);
        // SAFETY: the image fits in the mapping, and Lua does not run while the arena is borrowed.
        let memory = unsafe { std::slice::from_raw_parts_mut(self.base.as_ptr(), image.len()) };
        for span in changed {
            let end = image.len().min(span.offset as usize + span.bytes as usize);
            let range = end.min(span.offset as usize)..end;
            memory[range.clone()].copy_from_slice(&image[range]);
        }
        if cfg!(debug_assertions) || poison::IS_ON {
            assert!(memory == image, "a write to the image has bypassed the write barrier");
        }
        poison::renew(self.as_ptr(), size_of::<Header>()..image.len());
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        poison::lift(self.as_ptr(), self.used_bytes());
        // SAFETY: the arena owns the mapping (invariant of `base`).
        let _ = unsafe { munmap(self.as_ptr(), BYTES) };
    }
}

/// Returns the offset of an address in its arena, which is the same on every node.
pub fn offset_of<T>(inside: *const T) -> u32 {
    u32::try_from(inside.addr() % BYTES).expect("an arena is smaller than 4 GiB")
}

pub fn are_in_one_arena(one: *const c_void, other: *const c_void) -> bool {
    one.addr() / BYTES == other.addr() / BYTES
}

/// Returns the header of the arena that contains an address.
///
/// # Safety
/// `inside` must point into an arena, and no other reference to its header may be in use.
pub unsafe fn header_of<'a, T>(inside: *const T) -> &'a mut Header {
    let header = inside.map_addr(|address| address & !(BYTES - 1)).cast::<Header>().cast_mut();
    // SAFETY: an arena begins with its header, at a multiple of its size.
    unsafe { &mut *header }
}

/// Lua's allocator (`lua_Alloc`). A failed allocation aborts the script.
///
/// # Safety
/// `arena` must come from [`Arena::as_ptr`], and `block` must be null or a block of `old` bytes
/// from this allocator.
pub unsafe extern "C" fn allocate(
    arena: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: `arena` is the base address of an arena.
    let header = unsafe { header_of(arena) };
    if block.is_null() && new <= SMALL_MAX {
        return new_block(header, arena, new);
    }
    // SAFETY: guaranteed by the caller.
    unsafe { reallocate(header, arena, block, old, new) }
}

/// The uncommon cases of [`allocate`].
///
/// # Safety
/// The requirements of `allocate` apply.
#[inline(never)]
unsafe fn reallocate(
    header: &mut Header,
    arena: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    let old = if block.is_null() { 0 } else { old };
    if new > BYTES {
        header.charge_bytes(new);
        header.is_over = true;
        return ptr::null_mut();
    }
    let (old_size, new_size) = (size_of_block(old), size_of_block(new + poison::RED_ZONE));
    if old > 0 {
        // This also covers the writes of the block's later owners.
        kvorum_lua_touch_block(block, size_of_block(old + poison::RED_ZONE).1);
    }
    if old_size == new_size && old > 0 && !poison::IS_ON {
        return block;
    }
    let place = new_block(header, arena, new);
    if old > 0 && (new == 0 || !place.is_null()) {
        // SAFETY: both are blocks of the arena, and have at least this many bytes.
        unsafe { ptr::copy_nonoverlapping(block.cast::<u8>(), place.cast::<u8>(), old.min(new)) };
        if poison::IS_ON {
            poison::freed(block, size_of_block(old + poison::RED_ZONE).1);
        } else {
            // SAFETY: the block is free, so its first bytes can link it into the list of its size.
            unsafe { block.cast::<u32>().write(header.free[old_size.0]) };
            header.free[old_size.0] = offset_of(block);
        }
    }
    place
}

/// Returns a block, or null if `bytes` is 0 or the script has exceeded a limit.
#[inline(always)]
fn new_block(header: &mut Header, arena: *mut c_void, bytes: usize) -> *mut c_void {
    if bytes == 0 {
        return ptr::null_mut();
    }
    header.charge_bytes(bytes + ALLOCATION_STEPS * BYTES_PER_STEP);
    let size = size_of_block(bytes + poison::RED_ZONE);
    let Some(block) = take(header, arena, size) else { return ptr::null_mut() };
    poison::allocated(block, bytes, size.1);
    block
}

#[inline(always)]
fn take(
    header: &mut Header,
    arena: *mut c_void,
    (number, bytes): (usize, usize),
) -> Option<*mut c_void> {
    if header.is_over {
        return None;
    }
    let first = header.free[number] as usize;
    if first > 0 {
        let block = arena.wrapping_byte_add(first);
        // SAFETY: a free block starts with the offset of the next free block.
        header.free[number] = unsafe { block.cast::<u32>().read() };
        return Some(block);
    }
    if bytes > BYTES - header.top {
        header.is_over = true;
        return None;
    }
    header.top += bytes;
    Some(arena.wrapping_byte_add(header.top - bytes))
}

/// Compares two bytes with the result convention of `strcoll` and `memcmp`.
pub fn order(one: u8, other: u8) -> c_int {
    c_int::from(one) - c_int::from(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_has_a_block_that_is_little_larger() {
        let mut last = (0, 0);
        for bytes in (1..5000).chain([BYTES / 2 - 1, BYTES / 2, BYTES / 2 + 1, BYTES]) {
            let (number, size) = size_of_block(bytes);
            assert!(size >= bytes && size.is_multiple_of(UNIT), "{bytes}");
            assert!(size <= bytes + UNIT || size <= bytes + bytes / 4, "{bytes}: {size}");
            assert!((number, size) == last || (number > last.0 && size > last.1), "{bytes}");
            assert!(number < SIZES);
            last = (number, size);
        }
    }

    /// Asks for a new size of a block, and fills what is new.
    fn resized(arena: &Arena, block: (*mut c_void, usize), new: usize) -> (*mut c_void, usize) {
        // SAFETY: the block is one of this arena, of this size.
        let place = unsafe { allocate(arena.as_ptr(), block.0, block.1, new) };
        assert_eq!(place.is_null(), new == 0);
        (place, new)
    }

    #[test]
    fn a_restored_arena_gives_the_same_blocks_again() {
        let mut arena = Arena::map().unwrap();
        let before = resized(&arena, (ptr::null_mut(), 0), 100);
        let image = arena.image();
        let mut round = || {
            let mut places = Vec::new();
            let mut block = (ptr::null_mut(), 0);
            for new in [10, 2000, 2 * KEPT_BYTES, 40, 0] {
                block = resized(&arena, block, new);
                places.push(block.0);
            }
            places.push(resized(&arena, before, 0).0);
            places.push(resized(&arena, (ptr::null_mut(), 0), 101).0);
            arena.restore(&image, &[Span::ALL]);
            places
        };
        let places = round();
        assert_eq!(places[6], before.0, "a free block is used again");
        assert_eq!(round(), places);
    }

    #[test]
    fn an_allocation_over_the_limit_fails() {
        for bytes in [BYTES, 4 * BYTES, usize::MAX] {
            let mut arena = Arena::map().unwrap();
            // SAFETY: there is no block before.
            let place = unsafe { allocate(arena.as_ptr(), ptr::null_mut(), 0, bytes) };
            assert!(place.is_null() && arena.header().is_over);
        }
    }
}
