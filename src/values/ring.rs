//! Reads short values through io_uring, where many reads share a system call and a thread.
//!
//! The ring has a thread of its own, because a submission blocks while the queue of the device is
//! full. The reader threads take the reads that the ring declines, and repeat those that fail. So
//! only they report damage.

use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Instant;
use std::{mem, thread};

use io_uring::{IoUring, opcode, types};
use rustix::event::PollFlags;
use rustix::fs::{OFlags, fcntl_setfl};
use slab::Slab;

use crate::directory::aligned;
use crate::segment::Extent;
use crate::volume::ALIGNMENT;

/// The entries of the ring. One of them waits for the pipe.
const ENTRIES: u16 = 1024;

/// A longer read goes to a reader thread, which bounds the buffers.
const READ_BYTES_MAX: usize = 16 << 10;

/// The user data of the entry that waits for the pipe.
const WAKE: u64 = u64::MAX;

/// The request for a value.
pub struct Fetch {
    pub tag: u64,
    pub extent: Extent,
    pub since: Instant,
}

impl Fetch {
    /// Returns the offset and the length of its pages.
    fn pages(&self) -> (usize, usize) {
        let offset = self.extent.start() / ALIGNMENT * ALIGNMENT;
        (offset, self.extent.end().next_multiple_of(ALIGNMENT) - offset)
    }
}

/// Completed reads, each with its value if that is intact.
pub type Results = Vec<(Fetch, Option<Vec<u8>>)>;

/// The handle of the ring's thread, which ends when this is dropped.
pub struct Ring {
    fetches: Sender<Fetch>,
    wake: PipeWriter,
    has_unflushed: AtomicBool,
}

impl Ring {
    /// Starts the thread, which passes its results to `deliver`.
    pub fn start(deliver: impl Fn(Results) + Send + 'static) -> io::Result<Ring> {
        let ring = IoUring::builder().setup_coop_taskrun().build(ENTRIES.into())?;
        // A seccomp filter may deny only this call.
        ring.submit()?;
        let ((fetches, queued), (woken, wake)) = (mpsc::channel(), io::pipe()?);
        fcntl_setfl(&wake, OFlags::NONBLOCK)?;
        thread::Builder::new().name("kvorum-ring".into()).spawn(move || {
            let mut reads = Reads { ring, pending: Slab::new() };
            if let Err(error) = reads.run(&queued, &woken, &deliver) {
                log::warn!(
                    "io_uring has failed: {error}; threads read the cold values from now on"
                );
                let rest = reads.abandon().into_iter().chain(queued);
                rest.for_each(|fetch| deliver(vec![(fetch, None)]));
            }
        })?;
        Ok(Ring { fetches, wake, has_unflushed: AtomicBool::new(false) })
    }

    /// Queues a read for the next [`flush`](Ring::flush), or returns it.
    pub fn push(&self, fetch: Fetch) -> Option<Fetch> {
        if fetch.pages().1 > READ_BYTES_MAX || fetch.extent.descriptor().is_none() {
            return Some(fetch);
        }
        self.has_unflushed.store(true, Relaxed);
        self.fetches.send(fetch).err().map(|unsent| unsent.0)
    }

    /// Wakes the thread for the queued reads.
    pub fn flush(&self) {
        if self.has_unflushed.swap(false, Relaxed) {
            // A full pipe wakes it too.
            _ = (&self.wake).write(&[0]);
        }
    }
}

/// The state of the thread.
struct Reads {
    ring: IoUring,
    /// The buffers belong to the kernel, and the extents keep their files open.
    pending: Slab<(Fetch, Vec<u8>)>,
}

impl Reads {
    /// Executes the queued reads until the pipe is closed.
    fn run(
        &mut self,
        queued: &Receiver<Fetch>,
        mut woken: &PipeReader,
        deliver: impl Fn(Results),
    ) -> io::Result<()> {
        let wait = opcode::PollAdd::new(types::Fd(woken.as_raw_fd()), PollFlags::IN.bits().into());
        let wait = wait.build().user_data(WAKE);
        loop {
            // SAFETY: the entry refers to no memory.
            unsafe { self.ring.submission().push(&wait) }.expect("an entry is reserved");
            let mut is_woken = false;
            while !is_woken {
                let capacity = usize::from(ENTRIES - 1) - self.pending.len();
                queued.try_iter().take(capacity).for_each(|fetch| self.push(fetch));
                self.submit_and_wait()?;
                is_woken = self.complete(&deliver)?;
            }
            if woken.read(&mut [0; 64])? == 0 {
                return Ok(());
            }
        }
    }

    fn push(&mut self, fetch: Fetch) {
        let (file, (offset, len)) =
            (fetch.extent.descriptor().expect("it was checked"), fetch.pages());
        let mut buffer = vec![0; len + ALIGNMENT];
        let (target, len) = (aligned(&mut buffer).as_mut_ptr(), len.try_into().expect("it fits"));
        let entry = opcode::Read::new(types::Fd(file), target, len).offset(offset as u64).build();
        let entry = entry.user_data(self.pending.insert((fetch, buffer)) as u64);
        // SAFETY: the buffer has `len` bytes from `target` on. It stays untouched in `pending`
        // until the completion arrives, and is leaked if the read is abandoned before.
        unsafe { self.ring.submission().push(&entry) }.expect("each read has an entry");
    }

    fn submit_and_wait(&mut self) -> io::Result<()> {
        match self.ring.submit_and_wait(1) {
            Ok(0) if !self.ring.submission().is_empty() => {
                Err(io::Error::other("the kernel accepts no request"))
            }
            Err(error) if error.kind() != ErrorKind::Interrupted => Err(error),
            _ => Ok(()),
        }
    }

    /// Delivers the completed reads. Returns whether the pipe is readable.
    fn complete(&mut self, deliver: impl Fn(Results)) -> io::Result<bool> {
        let (mut results, mut is_woken) = (Vec::new(), Ok(false));
        for completion in self.ring.completion() {
            let result = usize::try_from(completion.result())
                .map_err(|_| io::Error::from_raw_os_error(-completion.result()));
            if completion.user_data() == WAKE {
                is_woken = result.map(|_| true);
                continue;
            }
            let slot = completion.user_data().try_into().expect("it was a slot");
            let (fetch, mut buffer) = self.pending.remove(slot);
            let record =
                aligned(&mut buffer).get(fetch.extent.start() % ALIGNMENT..result.unwrap_or(0));
            let value = record.and_then(|record| fetch.extent.check(record)).map(<[u8]>::to_vec);
            results.push((fetch, value));
        }
        deliver(results);
        is_woken
    }

    /// Returns the pending reads. Their buffers are leaked, because the kernel may still fill them.
    fn abandon(&mut self) -> Vec<Fetch> {
        let leak = |(fetch, buffer)| {
            mem::forget(buffer);
            fetch
        };
        self.pending.drain().map(leak).collect()
    }
}

impl Drop for Reads {
    fn drop(&mut self) {
        self.abandon();
    }
}
