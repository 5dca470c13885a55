//! The replies that a connection has not sent yet.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read as _, Write};
use std::os::fd::AsFd as _;
use std::sync::LazyLock;

use bytes::Bytes;
use kvorum_commands::SlowCommand;
use kvorum_protocol::resp::{SharedLongReply, Version};
use kvorum_state::zero_copy::Lent;
use kvorum_storage::{OnDemand, ThreadOptions};
use mio::net::TcpStream;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};

use super::replies::Replies;
use crate::output::{Frames, OUTBOX_BYTES_SOFT};

/// An outbox larger than this is freed when it is empty.
const KEPT_BYTES: usize = 256 << 10;

/// The most empty buffers in the pool.
const SPARES_MAX: usize = 64;

/// Initial buffer capacity: the replies of one pipelined turn.
const FRESH_BYTES: usize = 16 << 10;

/// A buffer of this size is full, and the next reply starts another. This avoids reallocating the
/// large backlog of a slow client.
const FULL_BYTES: usize = 1 << 20;

/// Shorter parts are copied together before they are sent, to save system calls.
const GATHERED_BYTES: usize = 16 << 10;

/// The size that the rest of a long reply counts as. It pauses the connection's requests.
const LONG_REPLY_BYTES: usize = 2 * OUTBOX_BYTES_SOFT;

/// Output that waits in an outbox; never empty. Except in a `Piece`, replies and messages are
/// whole.
#[derive(Debug)]
enum Part {
    Own(Vec<u8>),
    Shared(Frames),
    Long(UnsentReply),
    /// A piece of a service's response, which other outboxes may share.
    Piece(Bytes),
}

impl Part {
    fn with<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Part::Own(bytes) => read(bytes),
            Part::Piece(bytes) => read(bytes),
            Part::Shared(frames) => read(&frames.bytes()),
            Part::Long(_) => unreachable!("a long reply is encoded before it is sent"),
        }
    }

    fn len(&self) -> usize {
        if matches!(self, Part::Long(_)) { LONG_REPLY_BYTES } else { self.with(<[u8]>::len) }
    }
}

/// A pool of empty output buffers, so that an idle connection owns none.
#[derive(Debug, Default)]
pub struct OutboxPool {
    spare: Vec<Vec<u8>>,
    /// Created for the first zero-copy send.
    pipe: Option<Pipe>,
}

/// A connection's unsent output.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Full buffers and shared messages, which are sent first.
    full: VecDeque<Part>,
    /// The total length of `full`.
    full_bytes: usize,
    /// The buffer to which replies are appended.
    bytes: Vec<u8>,
    /// How much of the first buffer is sent.
    sent: usize,
    /// The bytes that [`send`](Outbox::send) has written since they were last taken.
    written: usize,
    /// The commands and the sizes of the long replies that are now encoded, for `COMMANDLOG`.
    pub measured: Vec<(SlowCommand, usize)>,
}

/// The result of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The kernel has taken everything.
    All,
    /// The socket would block.
    Blocked,
    /// The budget of this turn is used up.
    Budget,
}

impl Outbox {
    /// Returns the buffer to which replies are appended.
    #[inline]
    pub fn buffer(&mut self, pool: &mut OutboxPool) -> &mut Vec<u8> {
        if self.bytes.len() >= FULL_BYTES {
            self.seal_buffer();
        }
        if self.bytes.capacity() == 0 {
            self.bytes = pool.spare.pop().unwrap_or_else(|| Vec::with_capacity(FRESH_BYTES));
        }
        &mut self.bytes
    }

    /// Like `buffer`, but allows direct sends. Pass `socket` if it is writable and without TLS.
    #[inline]
    pub fn replies<'a>(
        &'a mut self,
        pool: &'a mut OutboxPool,
        socket: Option<&'a TcpStream>,
    ) -> Replies<'a> {
        self.buffer(pool);
        let socket = socket.filter(|_| self.full.is_empty());
        Replies::new(&mut self.bytes, &mut self.sent, socket, &mut pool.pipe)
    }

    #[cold]
    fn seal_buffer(&mut self) {
        let mut full = std::mem::take(&mut self.bytes);
        full.shrink_to_fit();
        self.full_bytes += full.len();
        self.full.push_back(Part::Own(full));
    }

    /// Appends messages without copying them. They count for this outbox like a copy.
    pub fn share(&mut self, frames: &Frames) {
        if !self.bytes.is_empty() {
            self.seal_buffer();
        }
        self.full_bytes += frames.bytes().len();
        if let Some(Part::Shared(last)) = self.full.back_mut()
            && last.extend(frames)
        {
            return;
        }
        self.full.push_back(Part::Shared(frames.clone()));
    }

    /// Appends a reply that is encoded while it is sent.
    pub fn push_long(&mut self, reply: UnsentReply) {
        self.push(Part::Long(reply));
    }

    /// Appends output without copying it. It counts for this outbox like a copy.
    pub fn push_pieces(&mut self, pieces: Vec<Bytes>) {
        pieces.into_iter().for_each(|piece| self.push(Part::Piece(piece)));
    }

    fn push(&mut self, part: Part) {
        if !self.bytes.is_empty() {
            self.seal_buffer();
        }
        self.full_bytes += part.len();
        self.full.push_back(part);
    }

    /// Encodes the next part of a long reply at the front.
    fn encode_long(&mut self) {
        let Some(Part::Long(reply)) = self.full.front_mut() else { return };
        let (part, is_last) = reply.next_part();
        if is_last {
            self.measured.extend(reply.command.take().map(|command| (command, reply.bytes)));
            self.full.pop_front();
            self.full_bytes -= LONG_REPLY_BYTES;
        }
        self.full_bytes += part.len();
        self.full.push_front(Part::Own(part));
    }

    /// Returns the bytes that [`send`](Outbox::send) has written since the last call.
    #[inline]
    pub fn take_written(&mut self) -> usize {
        std::mem::take(&mut self.written)
    }

    /// Joins short parts at the front into one.
    fn gather(&mut self) {
        let is_short = |part: &Part| part.len() < GATHERED_BYTES;
        if self.full.len() < 2 || !self.full.iter().take(2).all(is_short) {
            return;
        }
        let mut joined = Vec::with_capacity(2 * GATHERED_BYTES);
        while joined.len() < GATHERED_BYTES
            && let Some(part) = self.full.pop_front_if(|part| is_short(part))
        {
            part.with(|bytes| joined.extend_from_slice(bytes));
        }
        self.full.push_front(Part::Own(joined));
    }

    /// Returns the number of unsent bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.full_bytes + self.bytes.len() - self.sent
    }

    /// Returns the buffer length at which `unsent_max` bytes are unsent.
    pub fn end(&self, unsent_max: usize) -> usize {
        self.bytes.len() + unsent_max.saturating_sub(self.len())
    }

    /// Returns the memory in use, in bytes.
    pub fn capacity(&self) -> usize {
        self.full_bytes + self.bytes.capacity()
    }

    /// Drops all replies except the first buffer, which may be partly sent.
    pub fn abandon(&mut self) {
        match self.full.pop_front() {
            Some(Part::Own(first)) => self.bytes = first,
            Some(Part::Piece(first)) => self.bytes = first.into(),
            Some(Part::Shared(first)) => self.bytes = first.bytes().to_vec(),
            Some(Part::Long(_)) => self.bytes.clear(),
            None => {}
        }
        self.full = VecDeque::new();
        self.full_bytes = 0;
    }

    /// Returns the unsent bytes, if there are some and they are in one buffer that is not full.
    #[inline]
    pub fn only_buffer(&self) -> Option<&[u8]> {
        let is_short = self.full.is_empty() && (1..FULL_BYTES).contains(&self.len());
        is_short.then(|| &self.bytes[self.sent..])
    }

    /// Records that the caller has sent a part of the [only buffer](Outbox::only_buffer).
    #[inline]
    pub fn advance(&mut self, bytes: usize) {
        assert!(self.full.is_empty() && bytes <= self.len(), "they were in the only buffer");
        self.sent += bytes;
    }

    /// Sends at most `budget` bytes.
    ///
    /// # Errors
    /// A socket error, which ends the connection.
    #[inline]
    pub fn send(&mut self, socket: &mut impl Write, budget: usize) -> io::Result<Sent> {
        let mut left = budget;
        loop {
            if !self.full.is_empty() {
                self.encode_long();
                self.gather();
            }
            let length = self.full.front().map_or(self.bytes.len(), Part::len);
            if self.sent == length {
                let Some(done) = self.full.pop_front() else { return Ok(Sent::All) };
                self.full_bytes -= done.len();
                self.sent = 0;
                continue;
            }
            if left == 0 {
                return Ok(Sent::Budget);
            }
            let range = self.sent..length.min(self.sent + left);
            let written = match self.full.front() {
                Some(part) => part.with(|bytes| socket.write(&bytes[range])),
                None => socket.write(&self.bytes[range]),
            };
            match written {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.sent += count;
                    self.written += count;
                    left -= count;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.discard_sent();
                    return Ok(Sent::Blocked);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Drops the sent prefix. A slow reader may never empty the outbox, which would otherwise grow
    /// without bound. Moves at most one byte per byte sent.
    fn discard_sent(&mut self) {
        if self.full.is_empty() && self.sent >= self.len() {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Returns the buffer to the pool once everything is sent.
    #[inline]
    pub fn recycle(&mut self, pool: &mut OutboxPool) {
        if self.len() > 0 || self.bytes.capacity() == 0 {
            return;
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        self.sent = 0;
        if bytes.capacity() <= KEPT_BYTES && pool.spare.len() < SPARES_MAX {
            bytes.clear();
            pool.spare.push(bytes);
        }
    }
}

/// The size of a part, which stays in the CPU cache until it is sent.
const LONG_REPLY_PART_BYTES: usize = 128 << 10;

/// Drops the data of a long reply on another thread.
pub fn free_later(data: Box<dyn Send>) {
    static QUEUE: LazyLock<OnDemand<Box<dyn Send>>> =
        LazyLock::new(|| OnDemand::new(ThreadOptions::named("kvorum-free"), drop));
    QUEUE.submit(data);
}

/// The unsent rest of a long reply.
#[derive(Debug)]
pub struct UnsentReply {
    reply: Option<SharedLongReply>,
    version: Version,
    /// The number of the next element.
    next: usize,
    /// The command that it answers, if `COMMANDLOG` needs it.
    command: Option<SlowCommand>,
    /// The size of the parts so far.
    bytes: usize,
}

impl UnsentReply {
    /// Starts at the first element.
    pub fn new(
        reply: SharedLongReply,
        version: Version,
        command: Option<SlowCommand>,
    ) -> UnsentReply {
        UnsentReply { reply: Some(reply), version, next: 0, command, bytes: 0 }
    }

    /// Encodes the next part. Returns it, and whether it is the last one.
    pub(super) fn next_part(&mut self) -> (Vec<u8>, bool) {
        let reply = self.reply.as_ref().expect("only `drop` takes it");
        let mut part = Vec::with_capacity(LONG_REPLY_PART_BYTES + LONG_REPLY_PART_BYTES / 8);
        let next = reply.write_part(self.next, LONG_REPLY_PART_BYTES, self.version, &mut part);
        self.next = next.unwrap_or_default();
        self.bytes += part.len();
        (part, next.is_none())
    }
}

impl Drop for UnsentReply {
    fn drop(&mut self) {
        // It may hold the last reference to a collection that was deleted or rewritten meanwhile.
        free_later(Box::new(self.reply.take()));
    }
}

/// The kernel's default limit for unprivileged processes.
const PIPE_BYTES: usize = 1 << 20;

/// The pipe that all connections share. Invariant: empty between calls.
///
/// `splice(2)` requires a pipe in between.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts `capacity` bytes, then blocks.
    struct LimitedSocket {
        capacity: usize,
        taken: Vec<u8>,
    }

    impl Write for LimitedSocket {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.capacity == 0 {
                return Err(ErrorKind::WouldBlock.into());
            }
            let count = bytes.len().min(self.capacity).min(3);
            self.capacity -= count;
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_outbox_that_is_never_empty_does_not_grow() {
        let mut pool = OutboxPool::default();
        let mut outbox = Outbox::default();
        let mut socket = LimitedSocket { capacity: 0, taken: Vec::new() };
        let mut expected = Vec::new();
        outbox.buffer(&mut pool).extend_from_slice(&[b'x'; 50_000]);
        expected.extend_from_slice(&[b'x'; 50_000]);
        for round in 0..1000 {
            let reply = vec![b'a' + u8::try_from(round % 26).unwrap(); 1000];
            outbox.buffer(&mut pool).extend_from_slice(&reply);
            expected.extend_from_slice(&reply);
            socket.capacity = 1000;
            assert_eq!(outbox.send(&mut socket, 1 << 20).unwrap(), Sent::Blocked);
            outbox.recycle(&mut pool);
            assert_eq!(outbox.len(), 50_000);
        }
        assert!(outbox.capacity() < 300_000, "{} bytes held", outbox.capacity());
        socket.capacity = 50_000;
        assert_eq!(outbox.send(&mut socket, 1 << 20).unwrap(), Sent::All);
        assert_eq!(socket.taken, expected);
    }

    #[test]
    fn shared_messages_and_replies_are_sent_in_order() {
        use kvorum_protocol::resp::Version;

        use crate::output::frames::{Fanout, OpenBuffers};

        let (mut pool, mut outbox) = (OutboxPool::default(), Outbox::default());
        let channels = [OpenBuffers::default(), OpenBuffers::default()];
        let (mut socket, mut expected) =
            (LimitedSocket { capacity: 0, taken: Vec::new() }, Vec::new());
        for number in 0..3000_usize {
            let bytes = number.to_string().repeat(if number % 500 == 0 { 20_000 } else { 5 });
            expected.extend_from_slice(bytes.as_bytes());
            let write = |out: &mut Vec<u8>| out.extend_from_slice(bytes.as_bytes());
            match number % 7 {
                0 => write(outbox.buffer(&mut pool)),
                n => outbox.share(Fanout::new(&channels[n / 4]).frames(Version::Resp2, write)),
            }
            socket.capacity = number % 200;
            outbox.send(&mut socket, 1 << 20).unwrap();
            outbox.recycle(&mut pool);
            assert_eq!(outbox.len(), expected.len() - socket.taken.len());
        }
        socket.capacity = usize::MAX;
        assert_eq!(outbox.send(&mut socket, 1 << 30).unwrap(), Sent::All);
        assert!(socket.taken == expected);
    }

    #[test]
    fn the_pool_keeps_a_bounded_number_of_buffers() {
        let mut pool = OutboxPool::default();
        let mut socket = LimitedSocket { capacity: usize::MAX, taken: Vec::new() };
        let mut outboxes: Vec<Outbox> = (0..1000).map(|_| Outbox::default()).collect();
        for outbox in &mut outboxes {
            outbox.buffer(&mut pool).push(b'x');
        }
        for outbox in &mut outboxes {
            assert_eq!(outbox.send(&mut socket, 1).unwrap(), Sent::All);
            outbox.recycle(&mut pool);
        }
        assert_eq!(pool.spare.len(), SPARES_MAX);
    }

    #[test]
    fn partial_sends_lose_no_bytes() {
        let mut pool = OutboxPool::default();
        let mut outbox = Outbox::default();
        let mut socket = LimitedSocket { capacity: 5, taken: Vec::new() };
        outbox.buffer(&mut pool).extend_from_slice(b"0123456789");
        assert_eq!(outbox.send(&mut socket, 100).unwrap(), Sent::Blocked);
        outbox.buffer(&mut pool).extend_from_slice(b"ab");
        outbox.recycle(&mut pool);
        assert_eq!(outbox.len(), 7);
        socket.capacity = 100;
        assert_eq!(outbox.send(&mut socket, 4).unwrap(), Sent::Budget);
        assert_eq!(outbox.send(&mut socket, 100).unwrap(), Sent::All);
        assert_eq!(socket.taken, b"0123456789ab");
        outbox.recycle(&mut pool);
        assert_eq!((outbox.capacity(), pool.spare.len()), (0, 1));
    }

    mod slow {
        use super::*;

        #[test]
        fn a_large_backlog_keeps_its_order_and_is_cut_after_a_whole_reply() {
            let mut pool = OutboxPool::default();
            let mut outbox = Outbox::default();
            let mut expected = Vec::new();
            for reply in 0..80_u8 {
                let end = outbox.end(1 << 30);
                let buffer = outbox.buffer(&mut pool);
                buffer.extend_from_slice(&[reply; 100_000]);
                expected.extend_from_slice(&[reply; 100_000]);
                assert!(buffer.len() < 2 * FULL_BYTES && end > 1 << 29);
            }
            assert_eq!((outbox.len(), outbox.end(0)), (8_000_000, outbox.bytes.len()));
            assert!(outbox.capacity() < 8_000_000 + 2 * FULL_BYTES);
            let mut socket = LimitedSocket { capacity: 7_450_000, taken: Vec::new() };
            assert_eq!(outbox.send(&mut socket, 1 << 30).unwrap(), Sent::Blocked);
            assert_eq!(outbox.len(), 550_000);
            // Send into the last buffer, whose sent part is discarded.
            socket.capacity = 500_000;
            assert_eq!(outbox.send(&mut socket, 1 << 30).unwrap(), Sent::Blocked);
            assert_eq!((outbox.len(), outbox.sent), (50_000, 0));
            for _ in 0..30 {
                outbox.buffer(&mut pool).extend_from_slice(&[80; 100_000]);
                expected.extend_from_slice(&[80; 100_000]);
            }
            outbox.abandon();
            assert!(outbox.len() < 2 * FULL_BYTES);
            outbox.buffer(&mut pool).push(b'.');
            socket.capacity = usize::MAX;
            assert_eq!(outbox.send(&mut socket, 1 << 30).unwrap(), Sent::All);
            outbox.recycle(&mut pool);
            assert_eq!((outbox.len(), outbox.capacity()), (0, 0));
            assert_eq!(socket.taken.pop(), Some(b'.'));
            assert_eq!(socket.taken.len() % 100_000, 0);
            assert!(expected.starts_with(&socket.taken));
        }
    }
}
