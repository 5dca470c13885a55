//! Zero-copy sends of large, frequently read values. Copying into the socket takes half the time of
//! a 100 KB GET, so the kernel sends such a value directly from its pages in the store.
//!
//! The kernel references spliced pages until the client has read them, and does not report when
//! that happens. The pages are therefore never written again: before the memory is freed,
//! [`SpliceState::recall`] maps fresh pages at its addresses and leaves the old ones to the kernel.

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use rustix::mm::{Advice, madvise};
use rustix::pipe::{IoSliceRaw, SpliceFlags, vmsplice};

/// Copying a shorter value is as fast as the three extra system calls of a zero-copy send.
const VALUE_BYTES_MIN: usize = 48 << 10;

/// Number of copied sends before a value switches to zero-copy. Replacing its pages costs about as
/// much as these copies, so a short-lived value should never be spliced.
const COPIES_MAX: u8 = 16;

const LENT: u8 = COPIES_MAX + 1;

/// Set when pages could not be replaced, for example because they are locked. Disables zero-copy.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Zero-copy state of one value: the number of copied sends, or that it is spliced. Initially zero.
#[derive(Debug, Default)]
#[repr(transparent)]
pub struct SpliceState(AtomicU8);

/// A value whose whole pages stay unchanged for as long as the kernel references them.
#[derive(Debug)]
pub struct Lent<'a> {
    /// The bytes before the first whole page. Like the bytes after the last one, they share a page
    /// with other memory and must be copied.
    pub head: &'a [u8],
    /// The whole pages.
    pub pages: &'a [u8],
}

impl SpliceState {
    /// Records a send of `value`. Returns `None` if it must be copied. Once it [is
    /// spliced](SpliceState::is_out), the owner must not modify the value, and must call `recall`
    /// before freeing it.
    pub fn lend<'a>(&self, value: &'a [u8]) -> Option<Lent<'a>> {
        let pages = whole_pages(value);
        if value.len() < VALUE_BYTES_MIN || pages.is_empty() || HAS_FAILED.load(Relaxed) {
            return None;
        }
        let sent = (self.0.load(Relaxed) + 1).min(LENT);
        self.0.store(sent, Relaxed);
        (sent == LENT).then(|| Lent { head: &value[..pages.start], pages: &value[pages] })
    }

    /// Whether the kernel may hold pages of the value.
    #[inline]
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.0.load(Relaxed) == LENT
    }

    /// Replaces the pages of a spliced value so that its memory can be reused, discarding its
    /// contents. If this returns false, the memory must never be reused.
    #[must_use]
    pub fn recall(value: &mut [u8]) -> bool {
        let pages = whole_pages(value);
        let pages = &mut value[pages];
        // SAFETY: these are whole pages that no other allocation shares. They are heap pages, so
        // they read as zeros afterwards, which is valid for bytes.
        let done =
            unsafe { madvise(pages.as_mut_ptr().cast(), pages.len(), Advice::LinuxDontNeed) };
        HAS_FAILED.fetch_or(done.is_err(), Relaxed);
        done.is_ok()
    }
}

impl Lent<'_> {
    /// Splices the pages into an empty pipe, starting at byte `from`. Returns the number of bytes
    /// that fit.
    ///
    /// # Errors
    /// The kernel or a sandbox does not allow `vmsplice(2)`.
    pub fn put_into(&self, pipe: BorrowedFd<'_>, from: usize) -> rustix::io::Result<usize> {
        let pages = [IoSliceRaw::from_slice(&self.pages[from..])];
        // SAFETY: splicing into a pipe only reads the pages, and they are not gifted to the kernel.
        unsafe { vmsplice(pipe, &pages, SpliceFlags::NONBLOCK) }
    }
}

/// Returns the range of `bytes` that consists of whole pages.
fn whole_pages(bytes: &[u8]) -> Range<usize> {
    let page_bytes = rustix::param::page_size();
    let start = (bytes.as_ptr().addr().wrapping_neg() % page_bytes).min(bytes.len());
    start..start + (bytes.len() - start) / page_bytes * page_bytes
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsFd as _;

    use super::*;

    #[test]
    fn zero_copy_pages_keep_their_bytes_and_a_recall_spares_the_neighbours() {
        let mut memory = vec![7_u8; 400_000];
        let (loan, place) = (SpliceState::default(), 1234..390_000);
        let value = &mut memory[place.clone()];
        assert!((0..COPIES_MAX).all(|_| loan.lend(value).is_none() && !loan.is_out()));
        let lent = loan.lend(value).expect("it was copied often enough");
        assert!(loan.is_out());
        assert!(value.len() - lent.head.len() - lent.pages.len() < rustix::param::page_size());
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut held = vec![0; lent.put_into(writer.as_fd(), 0).unwrap()];
        assert!(SpliceState::recall(value));
        value.fill(9);
        reader.read_exact(&mut held).unwrap();
        assert!(!held.is_empty() && held.iter().all(|byte| *byte == 7));
        let mut neighbours = memory[..place.start].iter().chain(&memory[place.end..]);
        assert!(neighbours.all(|byte| *byte == 7));
    }
}
