//! Sends [zero-copy](kvorum_state::zero_copy) pages to a socket. `splice(2)` requires a pipe in
//! between.

use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::os::fd::AsFd as _;

use mio::net::TcpStream;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

use kvorum_state::zero_copy::Lent;

/// The kernel's default limit for unprivileged processes.
const PIPE_BYTES: usize = 1 << 20;

/// The pipe that all connections share. Invariant: empty between calls.
#[derive(Debug)]
pub struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Pipe {
    /// Creates an empty pipe.
    ///
    /// # Errors
    /// The process has no descriptors left.
    pub fn new() -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;
        // A smaller pipe only costs more calls.
        let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
        Ok(Pipe { reader, writer })
    }

    /// Sends a value's pages, with more data to follow. Returns the bytes sent. A socket error
    /// recurs when the rest is sent.
    pub fn send(&mut self, lent: &Lent<'_>, socket: &TcpStream) -> usize {
        let mut sent = 0;
        while sent < lent.pages.len()
            && let Ok(piped @ 1..) = lent.put_into(self.writer.as_fd(), sent)
        {
            let flags = SpliceFlags::NONBLOCK | SpliceFlags::MORE;
            let taken = splice(&self.reader, None, socket, None, piped, flags).unwrap_or(0);
            sent += taken;
            if taken < piped {
                let mut left = (&self.reader).take((piped - taken) as u64);
                let mut ignored = [0; 16 << 10];
                while left.read(&mut ignored).expect("reading a non-empty pipe cannot fail") > 0 {}
                break;
            }
        }
        sent
    }
}
