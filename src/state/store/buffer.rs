//! The bytes of a long value, in a reference-counted allocation of their own.
//!
//! Keys, pending replies and the history share an allocation, each with its own length. Shared
//! bytes are copied on write. Appending needs no copy, because the other references end earlier.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

use kvorum_commands::keyspace::SharedBytes;

use super::size_class::size_class;
use crate::zero_copy::{Lent, SpliceState};

/// A buffer that outgrows its capacity grows by at least this fraction.
const GROWTH_PART: usize = 8;

/// The start of an allocation. It is atomic because another thread may drop a whole store.
struct Head {
    references: AtomicU32,
    /// The number of initialized bytes. No reference is longer.
    filled: AtomicU32,
    capacity: u32,
    splice: SpliceState,
}

/// A reference to the first `len` bytes of an allocation.
#[derive(Debug)]
pub struct Buffer {
    /// Invariant: made by `with_capacity`, and counted in `references`. The filled bytes change
    /// only through an [exclusive](Buffer::is_exclusive) reference.
    head: NonNull<Head>,
    len: usize,
}

// SAFETY: a `Buffer` owns its bytes as an `Arc<[u8]>` does, and claims further ones atomically.
unsafe impl Send for Buffer {}
// SAFETY: `&Buffer` changes only atomic fields.
unsafe impl Sync for Buffer {}

impl Buffer {
    /// Copies `bytes` into a new allocation.
    pub(super) fn new(bytes: &[u8]) -> Buffer {
        Buffer::with_capacity(bytes, bytes.len())
    }

    fn with_capacity(bytes: &[u8], capacity: usize) -> Buffer {
        let capacity = rounded(capacity.max(bytes.len()));
        let fields = Head {
            references: AtomicU32::new(1),
            filled: AtomicU32::new(narrow(bytes.len())),
            capacity: narrow(capacity),
            splice: SpliceState::default(),
        };
        let layout = layout(capacity);
        // SAFETY: the layout is not empty. The new allocation has space for the head and the bytes.
        unsafe {
            let Some(head) = NonNull::new(alloc(layout).cast::<Head>()) else {
                handle_alloc_error(layout)
            };
            head.write(fields);
            let buffer = Buffer { head, len: bytes.len() };
            buffer.start().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
            buffer
        }
    }

    /// Returns the size of the allocation.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        size_of::<Head>() + self.capacity()
    }

    /// Returns a copy with the same capacity.
    pub(super) fn duplicate(&self) -> Buffer {
        Buffer::with_capacity(self.as_ref(), self.capacity())
    }

    /// Returns the size of a new allocation for `len` bytes.
    pub(super) fn heap_bytes_for(len: usize) -> usize {
        size_of::<Head>() + rounded(len)
    }

    /// Whether the allocation has another reference.
    #[inline]
    pub fn is_shared(&self) -> bool {
        self.head().references.load(Acquire) > 1
    }

    /// Whether both refer to the same allocation.
    pub fn shares_with(&self, other: &Buffer) -> bool {
        self.head == other.head
    }

    /// Records a send of the bytes, and returns their pages if they can be sent zero-copy.
    pub(super) fn lend(&self) -> Option<Lent<'_>> {
        self.head().splice.lend(self.as_ref())
    }

    /// Replaces all bytes, in place if they need the same capacity.
    pub(super) fn assign(&mut self, bytes: &[u8]) {
        match self.is_exclusive() && rounded(bytes.len()) == self.capacity() {
            true => self.resize(0, bytes.len()).copy_from_slice(bytes),
            false => *self = Buffer::new(bytes),
        }
    }

    /// Truncates the bytes or extends them with zeros to `len`, and returns those from offset
    /// `from` on for writing.
    pub(super) fn resize(&mut self, from: usize, len: usize) -> &mut [u8] {
        assert!(from <= len);
        if len > self.capacity() {
            *self =
                Buffer::with_capacity(self.as_ref(), len.max(self.len + self.len / GROWTH_PART));
        }
        let (former, filled) = (narrow(self.len), narrow(len));
        let claim =
            || self.head().filled.compare_exchange(former, filled, Relaxed, Relaxed).is_ok();
        if from < self.len || !claim() {
            if !self.is_exclusive() {
                *self = Buffer::with_capacity(self.as_ref(), self.capacity());
            }
            self.head().filled.store(filled, Relaxed);
        }
        let former = std::mem::replace(&mut self.len, len);
        // SAFETY: both lengths are within the capacity. The reference is exclusive, or it touches
        // only the bytes that it has just claimed. All bytes are initialized before the slice is
        // made.
        unsafe {
            self.start().add(former).write_bytes(0, len.saturating_sub(former));
            std::slice::from_raw_parts_mut(self.start().add(from), len - from)
        }
    }

    /// Whether neither another reference nor the kernel can read the bytes.
    fn is_exclusive(&self) -> bool {
        !self.is_shared() && !self.head().splice.is_out()
    }

    #[inline]
    fn capacity(&self) -> usize {
        self.head().capacity as usize
    }

    #[inline]
    fn head(&self) -> &Head {
        // SAFETY: the invariant of `head`.
        unsafe { self.head.as_ref() }
    }

    #[inline]
    fn start(&self) -> *mut u8 {
        self.head.as_ptr().wrapping_add(1).cast()
    }
}

impl AsRef<[u8]> for Buffer {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: these bytes are filled, so only `&mut self` could change them.
        unsafe { std::slice::from_raw_parts(self.start(), self.len) }
    }
}

impl SharedBytes for Buffer {}

impl Clone for Buffer {
    fn clone(&self) -> Buffer {
        let references = self.head().references.fetch_add(1, Relaxed);
        assert!(references < u32::MAX / 2, "the reference count is about to wrap");
        Buffer { head: self.head, len: self.len }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.head().references.fetch_sub(1, AcqRel) > 1 {
            return;
        }
        let filled = self.head().filled.load(Relaxed) as usize;
        // SAFETY: this is the last reference, and `with_capacity` has used the same layout.
        unsafe {
            let bytes = std::slice::from_raw_parts_mut(self.start(), filled);
            if !self.head().splice.is_out() || SpliceState::recall(bytes) {
                dealloc(self.head.as_ptr().cast(), layout(self.capacity()));
            }
        }
    }
}

/// Returns the capacity that the allocator provides for `len` bytes.
fn rounded(len: usize) -> usize {
    size_class(size_of::<Head>() + len) - size_of::<Head>()
}

fn narrow(len: usize) -> u32 {
    len.try_into().expect("bounded by VALUE_BYTES_MAX")
}

fn layout(capacity: usize) -> Layout {
    Layout::from_size_align(size_of::<Head>() + capacity, align_of::<Head>())
        .expect("bounded by VALUE_BYTES_MAX")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn references_behave_as_separate_vectors(
            steps in proptest::collection::vec((0..5, 0usize..3, 0usize..40, any::<u8>()), 0..60),
        ) {
            let mut all = vec![(Buffer::new(&[7; 300]), vec![7; 300]); 3];
            for (step, which, count, byte) in steps {
                let other = all[count % 3].clone();
                if step == 0 {
                    all[which] = other;
                    continue;
                }
                drop(other);
                let (buffer, model) = &mut all[which];
                if step == 1 {
                    *model = vec![byte; 280 + count];
                    buffer.assign(model);
                } else {
                    let shorter = model.len().saturating_sub(count);
                    let from = if step == 2 { shorter } else { model.len() + count / 8 };
                    let len = from + usize::from(byte / 16);
                    buffer.resize(from, len).fill(byte);
                    model.resize(len, 0);
                    model[from..].fill(byte);
                }
                prop_assert!(all.iter().all(|(buffer, model)| buffer.as_ref() == model));
            }
        }
    }

    #[test]
    fn spliced_bytes_are_extended_in_place_and_overwritten_in_a_copy() {
        let (mut buffer, len) = (Buffer::new(&vec![7; 200_000]), 200_000);
        assert!((0..100).any(|_| buffer.lend().is_some()));
        let start = buffer.start();
        buffer.resize(len, len + 1).fill(1);
        assert_eq!(buffer.start(), start);
        buffer.resize(len, len + 1).fill(2);
        assert_ne!(buffer.start(), start);
        assert_eq!(buffer.as_ref(), [vec![7; len], vec![2]].concat());
    }
}
