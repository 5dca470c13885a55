//! The way of [lent](crate::loan) pages into a socket: `splice(2)` takes them from a pipe alone.

use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::os::fd::AsFd as _;

use mio::net::TcpStream;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

use crate::loan::Lent;

/// The most that the kernel allows everybody, unless it is told otherwise.
const PIPE_BYTES: usize = 1 << 20;

/// One for all connections. Invariant: empty between two calls.
#[derive(Debug)]
pub struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Pipe {
    /// An empty one.
    ///
    /// # Errors
    /// The process has no descriptors left.
    pub fn new() -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;
        // A smaller one takes more calls.
        let _ = fcntl_setpipe_size(&writer, PIPE_BYTES);
        Ok(Pipe { reader, writer })
    }

    /// Sends the pages of a value, behind which more is to come. Answers how many bytes the socket
    /// has taken. What is wrong with it is found again when the others are sent.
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
                while left.read(&mut ignored).expect("a pipe gives what it holds") > 0 {}
                break;
            }
        }
        sent
    }
}
