//! A large value that is read again and again is *lent* to the kernel, which sends it from where it
//! is stored. A copy into a socket takes half of the time of a GET of 100 KB.
//!
//! The kernel holds on to lent pages until the client has read them, and never says when that is.
//! So they are never written again: before their memory is freed it is [recalled](Loan::recall),
//! which puts fresh pages at its addresses and leaves the old ones to the kernel.
//!
//! An answer that waits borrows a value, too, but says when it is done: see [`Sharers`].

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32};

use rustix::mm::{Advice, madvise};
use rustix::pipe::{IoSliceRaw, SpliceFlags, vmsplice};

/// A shorter value is copied in the time of the three system calls that a loan adds.
const VALUE_BYTES_MIN: usize = 48 << 10;

/// A value is copied so often before it is lent. A recall and fresh pages cost about as much as
/// these copies, so a value that is replaced soon is better never lent.
const COPIES_MAX: u8 = 16;

const LENT: u8 = COPIES_MAX + 1;

/// Pages could not be replaced, as locked ones can not. Nothing more is lent.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// What is known of one value: how often it was copied, or that it is lent. All zero at first.
#[derive(Debug, Default)]
#[repr(transparent)]
pub struct Loan(AtomicU8);

/// How many have a value beside one. Atomic, as a whole store may be dropped in another thread.
#[derive(Debug, Default)]
pub struct Sharers(AtomicU32);

impl Sharers {
    /// One of them has passed it on.
    ///
    /// # Panics
    /// At two billions, which is far more than the reads that may wait.
    pub fn join(&self) {
        assert!(self.0.fetch_add(1, Relaxed) < u32::MAX / 2, "the count is about to wrap");
    }

    /// True for the last one, which sees all that the others have done, as with an `Arc`.
    #[must_use]
    pub fn leave(&self) -> bool {
        self.0.fetch_sub(1, AcqRel) == 0
    }

    /// Whether anybody else has it.
    #[must_use]
    pub fn has_others(&self) -> bool {
        self.0.load(Acquire) > 0
    }
}

/// A value whose whole pages keep their bytes for as long as anybody holds them.
#[derive(Debug)]
pub struct Lent<'a> {
    /// What stands before them. It shares its page with other memory, as what stands behind them
    /// does, and has to be copied.
    pub head: &'a [u8],
    /// The pages.
    pub pages: &'a [u8],
}

impl Loan {
    /// `value` is about to be sent; `None`: as a copy. Its owner must not change it once it
    /// [is out](Loan::is_out), nor free it before it is recalled.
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
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.0.load(Relaxed) == LENT
    }

    /// Lets the memory of a value that was lent be used again; its bytes are lost. When that fails
    /// the memory must never be used again.
    #[must_use]
    pub fn recall(value: &mut [u8]) -> bool {
        let pages = whole_pages(value);
        let pages = &mut value[pages];
        // SAFETY: these are whole pages that nothing else has a part in. They are of the heap, so
        // they read as zeros afterwards, which any bytes may.
        let done =
            unsafe { madvise(pages.as_mut_ptr().cast(), pages.len(), Advice::LinuxDontNeed) };
        HAS_FAILED.fetch_or(done.is_err(), Relaxed);
        done.is_ok()
    }
}

impl Lent<'_> {
    /// Puts its pages into an empty pipe, from the byte `from` on; answers how many bytes fitted.
    ///
    /// # Errors
    /// The kernel or a sandbox does not allow `vmsplice(2)`.
    pub fn put_into(&self, pipe: BorrowedFd<'_>, from: usize) -> rustix::io::Result<usize> {
        let pages = [IoSliceRaw::from_slice(&self.pages[from..])];
        // SAFETY: into a pipe the pages are only read, and they are not given away.
        unsafe { vmsplice(pipe, &pages, SpliceFlags::NONBLOCK) }
    }
}

/// The part of `bytes` that fills its pages alone.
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
    fn lent_pages_keep_their_bytes_and_a_recall_spares_the_neighbours() {
        let mut memory = vec![7_u8; 400_000];
        let (loan, place) = (Loan::default(), 1234..390_000);
        let value = &mut memory[place.clone()];
        assert!((0..COPIES_MAX).all(|_| loan.lend(value).is_none() && !loan.is_out()));
        let lent = loan.lend(value).expect("it was copied often enough");
        assert!(loan.is_out());
        assert!(value.len() - lent.head.len() - lent.pages.len() < rustix::param::page_size());
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut held = vec![0; lent.put_into(writer.as_fd(), 0).unwrap()];
        assert!(Loan::recall(value));
        value.fill(9);
        reader.read_exact(&mut held).unwrap();
        assert!(!held.is_empty() && held.iter().all(|byte| *byte == 7));
        let mut neighbours = memory[..place.start].iter().chain(&memory[place.end..]);
        assert!(neighbours.all(|byte| *byte == 7));
    }
}
