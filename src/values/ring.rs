//! Reads short values through io_uring, which needs half the CPU time of a reader thread.
//!
//! The threads take the reads that the ring declines, and repeat those that fail. So only they
//! report damage.

use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Instant;
use std::{io, mem};

use io_uring::{IoUring, opcode, types};
use slab::Slab;

use crate::directory::aligned;
use crate::segment::Extent;
use crate::volume::ALIGNMENT;

/// The most reads at a time.
const READS_MAX: u16 = 1024;

/// A longer read goes to a thread, so that the reactor does not compute its checksum. This also
/// bounds the buffers.
const READ_BYTES_MAX: usize = 16 << 10;

/// The request for a value.
pub struct Fetch {
    pub tag: u64,
    pub extent: Extent,
    pub since: Instant,
}

/// A read whose buffer belongs to the kernel. Its extent keeps the file open.
struct Read {
    fetch: Fetch,
    buffer: Vec<u8>,
}

/// The reads of one thread.
pub struct Ring {
    ring: IoUring,
    reads: Slab<Read>,
}

impl Ring {
    pub fn new() -> io::Result<Ring> {
        let ring = IoUring::builder().setup_coop_taskrun().build(READS_MAX.into())?;
        // A seccomp filter may deny only this call.
        ring.submit()?;
        Ok(Ring { ring, reads: Slab::new() })
    }

    pub fn descriptor(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// Queues a read for the next [`submit`](Ring::submit), or returns it.
    pub fn push(&mut self, fetch: Fetch) -> Option<Fetch> {
        let (offset, end) = (fetch.extent.start() / ALIGNMENT * ALIGNMENT, fetch.extent.end());
        let len = end.next_multiple_of(ALIGNMENT) - offset;
        let fits = len <= READ_BYTES_MAX && self.reads.len() < READS_MAX.into();
        let Some(file) = fetch.extent.descriptor().filter(|_| fits) else { return Some(fetch) };

        let mut buffer = vec![0; len + ALIGNMENT];
        let (target, len) = (aligned(&mut buffer).as_mut_ptr(), len.try_into().expect("it fits"));
        let entry = opcode::Read::new(types::Fd(file), target, len).offset(offset as u64).build();
        let entry = entry.user_data(self.reads.insert(Read { fetch, buffer }) as u64);
        // SAFETY: the buffer has `len` bytes from `target` on. It and the file stay untouched in
        // `reads` until the completion arrives, and are leaked if the ring is dropped before.
        unsafe { self.ring.submission().push(&entry) }.expect("each read has an entry");
        None
    }

    /// Passes the queued reads to the kernel, without waiting. Returns false if some remain.
    pub fn submit(&mut self) -> bool {
        self.ring.submission().is_empty()
            || self.ring.submit().is_ok() && self.ring.submission().is_empty()
    }

    /// Calls `each` for the completed reads, with the value if it is intact.
    pub fn complete(&mut self, mut each: impl FnMut(Fetch, Option<&[u8]>)) {
        for completion in self.ring.completion() {
            let slot = completion.user_data().try_into().expect("it was a slot");
            let Read { fetch, mut buffer } = self.reads.remove(slot);
            let len = completion.result().try_into().unwrap_or(0);
            let record = aligned(&mut buffer).get(fetch.extent.start() % ALIGNMENT..len);
            let value = record.and_then(|record| fetch.extent.check(record));
            each(fetch, value);
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.reads.drain().for_each(mem::forget);
    }
}
