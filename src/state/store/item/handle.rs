//! The word by which the table refers to an item: a 48-bit address, and the item's [`Mark`].
//!
//! Linux maps no memory above 2^48 unless a program asks for it. A lookup has just read this word,
//! so the mark is in the cache, and takes no memory of its own.

use std::cell::Cell;
use std::num::NonZeroU32;
use std::ptr::{self, NonNull};

use crate::store::usage::Mark;

/// The address is split around a `NonZeroU32`, because a `Cell` of the whole word would double the
/// size of an `Option`. It makes an item `Send`, which is sound: an item owns its allocation as a
/// `Box` does, and each type of reference in it is `Send`.
#[repr(C, align(8))]
pub(super) struct Handle {
    pub(super) mark: Cell<Mark>,
    low: u16,
    high: NonZeroU32,
}

const _: () = assert!(size_of::<Option<Handle>>() == 8 && cfg!(target_endian = "little"));

impl Handle {
    /// # Panics
    /// If the address is below 2^16, or not below 2^48.
    #[inline(always)]
    pub(super) fn new(pointer: NonNull<u8>, mark: Mark) -> Handle {
        let address = pointer.expose_provenance().get();
        let high = u32::try_from(address >> u16::BITS).ok().and_then(NonZeroU32::new);
        let high = high.expect("the allocator returns addresses of 48 bits");
        #[expect(clippy::cast_possible_truncation, reason = "`high` has the other bits")]
        Handle { mark: Cell::new(mark), low: address as u16, high }
    }

    #[inline(always)]
    pub(super) fn pointer(&self) -> NonNull<u8> {
        // SAFETY: the fields fill an aligned word without padding, and no other thread has the
        // `Cell`. `high` is not 0, and `new` has exposed the address.
        unsafe {
            let address = ptr::from_ref(self).cast::<u64>().read() >> u16::BITS;
            NonNull::new_unchecked(ptr::with_exposed_provenance_mut(address as usize))
        }
    }
}
