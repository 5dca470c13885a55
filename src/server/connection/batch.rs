//! Receives from many sockets, or sends to them, with one system call.
//!
//! mio still finds the ready sockets. io_uring only executes the transfers, and none of them waits.
//! A transfer without a result has not happened, so its connection makes the plain call. That is
//! also all that happens where io_uring is unavailable, as in most containers.

use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use io_uring::{IoUring, opcode, squeue, types};

/// The most transfers in a batch. The first connection waits for those of all others.
pub const TRANSFERS_MAX: usize = 32;

/// One call of `recv` or `send`.
pub enum Transfer<'a> {
    /// Receives into a buffer.
    Receive(BorrowedFd<'a>, &'a mut [u8]),
    /// Sends bytes.
    Send(BorrowedFd<'a>, &'a [u8]),
}

impl Transfer<'_> {
    fn into_entry(self) -> squeue::Entry {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match self {
            Transfer::Receive(socket, buffer) => {
                let length = length(buffer);
                opcode::Recv::new(types::Fd(socket.as_raw_fd()), buffer.as_mut_ptr(), length)
                    .flags(libc::MSG_DONTWAIT)
                    .build()
            }
            Transfer::Send(socket, bytes) => {
                opcode::Send::new(types::Fd(socket.as_raw_fd()), bytes.as_ptr(), length(bytes))
                    .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                    .build()
            }
        }
    }
}

/// The result of each transfer of a batch, by its position.
pub type Results = [Option<io::Result<usize>>; TRANSFERS_MAX];

/// Executes batches of transfers.
pub struct SocketBatch {
    /// `None` if io_uring is unavailable or has failed. Invariant: empty between batches.
    ring: Option<IoUring>,
}

impl SocketBatch {
    /// Creates the ring. Only this thread may use it.
    pub fn new() -> SocketBatch {
        let entries = u32::try_from(TRANSFERS_MAX).expect("a batch is small");
        // Linux has these flags since 6.1, and by then honors `MSG_DONTWAIT` in both operations.
        let ring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(entries);
        if let Err(error) = &ring {
            log::debug!("sockets are not batched, because io_uring is unavailable: {error}");
        }
        SocketBatch { ring: ring.ok() }
    }

    /// Executes the first [`TRANSFERS_MAX`] transfers, as far as io_uring works.
    pub fn run<'a>(&mut self, transfers: impl Iterator<Item = Option<Transfer<'a>>>) -> Results {
        let mut results = [const { None }; TRANSFERS_MAX];
        // A panic or a failure drops the ring, with the entries that the kernel has not taken.
        let Some(mut ring) = self.ring.take() else { return results };
        let mut pending = 0;
        let mut queue = ring.submission();
        for (position, transfer) in (0..).zip(transfers.take(TRANSFERS_MAX)) {
            let Some(entry) = transfer.map(Transfer::into_entry) else { continue };
            // SAFETY: The socket and the buffer are borrowed for `'a`, which outlasts this call. It
            // returns only when each entry has completed, or can no longer be submitted.
            unsafe { queue.push(&entry.user_data(position)) }.expect("the ring is empty");
            pending += 1;
        }
        drop(queue);
        while pending > 0 {
            let submitted = ring.submit_and_wait(pending);
            for completion in ring.completion() {
                let position = usize::try_from(completion.user_data()).expect("it is a position");
                let error = |_| io::Error::from_raw_os_error(-completion.result());
                results[position] = Some(usize::try_from(completion.result()).map_err(error));
                pending -= 1;
            }
            let is_interrupted =
                submitted.as_ref().is_err_and(|it| it.kind() == ErrorKind::Interrupted);
            if pending > 0 && ring.submission().len() == pending && !is_interrupted {
                let cause = submitted.map_or_else(|it| it.to_string(), |_| "no progress".into());
                log::warn!("sockets are no longer batched, because io_uring fails: {cause}");
                return results;
            }
        }
        self.ring = Some(ring);
        results
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn kinds(results: &Results) -> Vec<Option<Result<usize, ErrorKind>>> {
        let kind = |it: &io::Result<usize>| it.as_ref().copied().map_err(io::Error::kind);
        results.iter().take(4).map(|it| it.as_ref().map(kind)).collect()
    }

    #[test]
    fn each_transfer_has_the_result_of_its_plain_call_and_none_waits() {
        let mut batch = SocketBatch::new();
        if batch.ring.is_none() {
            return eprintln!("SKIPPED batches of transfers: io_uring is unavailable");
        }
        let [(busy, mut client), (quiet, _reader), (ended, _)] =
            [(); 3].map(|()| UnixStream::pair().unwrap());
        client.write_all(b"PING").unwrap();
        let mut buffers = [[0; 8]; 4];
        let sockets = [Some(&busy), None, Some(&quiet), Some(&ended)];
        let pairs = sockets.into_iter().zip(&mut buffers);
        let results = batch.run(pairs.map(|(it, into)| Some(Transfer::Receive(it?.as_fd(), into))));
        let blocked = Some(Err(ErrorKind::WouldBlock));
        assert_eq!(kinds(&results), [Some(Ok(4)), None, blocked, Some(Ok(0))]);
        assert_eq!(&buffers[0][..4], b"PING");

        let long = vec![0; 16 << 20];
        let sends = [(&busy, &b"PONG"[..]), (&quiet, &long), (&quiet, &long), (&ended, b"PONG")];
        let sends = sends.map(|(socket, bytes)| Some(Transfer::Send(socket.as_fd(), bytes)));
        let results = kinds(&batch.run(sends.into_iter()));
        assert!(matches!(results[1], Some(Ok(count)) if count < long.len()), "{results:?}");
        let broken = Some(Err(ErrorKind::BrokenPipe));
        assert_eq!([results[0], results[2], results[3]], [Some(Ok(4)), blocked, broken]);
        let mut reply = [0; 4];
        client.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"PONG");
    }
}
