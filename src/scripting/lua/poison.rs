//! Shows AddressSanitizer which bytes of an arena are in use. Without the feature `sanitize`, every
//! function here does nothing.
//!
//! With it, a block is never reused or resized in place, and ends with a red zone. The red zone
//! holds the block's sizes, so that the poison can be renewed after an image was copied.

use std::ffi::c_void;
use std::ops::Range;

use super::arena::offset_of;

pub const IS_ON: bool = cfg!(feature = "sanitize");

/// The bytes that each block has after the requested ones.
pub const RED_ZONE: usize = if IS_ON { size_of::<Sizes>() } else { 0 };

/// The end of a block.
#[repr(C)]
struct Sizes {
    /// The bytes that Lua may access; 0 after the block was freed.
    used: usize,
    /// The size of the block, with its red zone.
    total: usize,
}

unsafe extern "C" {
    safe fn __asan_poison_memory_region(start: *const c_void, bytes: usize);
    safe fn __asan_unpoison_memory_region(start: *const c_void, bytes: usize);
}

/// Marks the first `used` of a block's `total` bytes as accessible.
fn mark(block: *mut c_void, used: usize, total: usize) {
    // SAFETY: the caller passes a block of the arena. Only the C code is instrumented, so Rust may
    // write to poisoned memory.
    unsafe { block.byte_add(total).cast::<Sizes>().sub(1).write(Sizes { used, total }) };
    __asan_poison_memory_region(block, total);
    __asan_unpoison_memory_region(block, used);
}

/// Marks a new block. Its bytes differ between arenas, so replicas that read them diverge.
pub fn allocated(block: *mut c_void, used: usize, total: usize) {
    if IS_ON {
        let arena = block.addr() - offset_of(block) as usize;
        // SAFETY: the block has `used` bytes, which hold nothing yet.
        unsafe { block.cast::<u8>().write_bytes((arena % 251).to_le_bytes()[0], used) };
        mark(block, used, total);
    }
}

pub fn freed(block: *mut c_void, total: usize) {
    if IS_ON {
        mark(block, 0, total);
    }
}

/// Makes the first `bytes` of an arena accessible.
pub fn lift(arena: *mut c_void, bytes: usize) {
    if IS_ON {
        __asan_unpoison_memory_region(arena, bytes);
    }
}

/// Marks all blocks again, from the last one to the first.
pub fn renew(arena: *mut c_void, mut blocks: Range<usize>) {
    while IS_ON && !blocks.is_empty() {
        // SAFETY: blocks fill the range without gaps, and each ends with its sizes.
        let sizes = unsafe { arena.byte_add(blocks.end).cast::<Sizes>().sub(1).read() };
        blocks.end -= sizes.total;
        mark(arena.wrapping_byte_add(blocks.end), sizes.used, sizes.total);
    }
}
