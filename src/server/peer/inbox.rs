//! The receive buffer of a peer connection.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use bytes::Bytes;
use kvorum_protocol::DecodeError;
use kvorum_protocol::peer::frame::{Phase, frame_bytes};

use kvorum_tls::Stream;

/// The buffer size. A larger frame gets its own allocation.
const BUFFER_BYTES: usize = 64 << 10;

/// Splits a connection's bytes into frames.
///
/// Small frames are copied out, so that a retained Append does not pin the whole buffer. A large
/// frame is read directly into its own allocation.
#[derive(Debug)]
pub struct Inbox {
    buffer: Box<[u8]>,
    /// `buffer[start..end]` is not yet split into frames.
    start: usize,
    end: usize,
    /// The start of a frame that does not fit into the buffer, which is empty then.
    ///
    /// Invariant: its capacity is the length of the frame, so that no read goes beyond it.
    large: Option<Vec<u8>>,
}

/// The result of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// Bytes, at least one.
    Bytes {
        /// The number of bytes read.
        count: usize,
        /// The read filled its buffer, so more may be available.
        was_full: bool,
    },
    /// End of stream.
    End,
}

impl Inbox {
    /// Creates an empty inbox.
    pub fn new() -> Inbox {
        Inbox { buffer: vec![0; BUFFER_BYTES].into(), start: 0, end: 0, large: None }
    }

    /// Reads once. [`next`](Inbox::next) must have taken all complete frames first.
    ///
    /// # Errors
    /// A socket error.
    pub fn fill(&mut self, stream: &mut Stream<impl Read + Write + AsFd>) -> io::Result<Filled> {
        let (space, count) = if let Some(large) = &mut self.large {
            (stream.space_in(large), stream.read_onto(large)?)
        } else {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            let space = self.buffer.len() - self.end;
            let count = stream.read(&mut self.buffer[self.end..])?;
            self.end += count;
            (space, count)
        };
        Ok(if count == 0 { Filled::End } else { Filled::Bytes { count, was_full: count == space } })
    }

    /// Takes the next complete frame, if any.
    ///
    /// # Errors
    /// The frame header is invalid.
    pub fn next(&mut self, phase: Phase) -> Result<Option<Bytes>, DecodeError> {
        if let Some(large) = self.large.take_if(|large| large.len() == large.capacity()) {
            return Ok(Some(large.into()));
        }
        let input = &self.buffer[self.start..self.end];
        let Some(length) = frame_bytes(input, phase)? else { return Ok(None) };
        if let Some(frame) = input.get(..length) {
            self.start += length;
            return Ok(Some(Bytes::copy_from_slice(frame)));
        }
        if length > self.buffer.len() {
            let mut large = Vec::with_capacity(length);
            assert_eq!(large.capacity(), length);
            large.extend_from_slice(input);
            self.start = self.end;
            self.large = Some(large);
        }
        Ok(None)
    }

    /// Whether a frame is partly received.
    pub fn is_unfinished(&self) -> bool {
        self.start < self.end || self.large.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use kvorum_protocol::peer::{Append, Message, wire};
    use kvorum_protocol::{BatchBuilder, Command, LogIndex, LogTimeMs, Op, Term};

    use super::*;

    fn stream() -> Vec<u8> {
        let mut stream = Vec::new();
        for bytes in [1, 300 << 10, 10, 100 << 10] {
            let value = vec![b'x'; bytes];
            let mut builder = BatchBuilder::new(LogIndex(6));
            builder.push(&Command::new(Op::Set { key: b"k", value: &value }));
            let batch = builder.seal(Term(1), LogTimeMs(1), 0).unwrap();
            let append = Message::Append(Append {
                term: Term(1),
                prev: LogIndex(5),
                prev_term: Term(1),
                prev_crc: None,
                term_crc: None,
                commit: LogIndex(5),
                batches: vec![batch],
            });
            let heartbeat = Message::Heartbeat { term: Term(1), commit: LogIndex(5), round: 9 };
            for message in [append, heartbeat] {
                for batch in wire::encode(&message, &mut stream) {
                    stream.extend_from_slice(batch.bytes());
                }
            }
        }
        stream
    }

    /// Returns a pair of non-blocking sockets.
    fn connection() -> (UnixStream, Stream<UnixStream>) {
        let (sender, receiver) = UnixStream::pair().unwrap();
        [&sender, &receiver].iter().for_each(|end| end.set_nonblocking(true).unwrap());
        (sender, Stream::new(receiver, None))
    }

    #[test]
    fn frames_of_every_size_are_reassembled_from_any_fragments() {
        let stream = stream();
        for piece in [7, 1000, 64 << 10, 1 << 20] {
            let (mut sender, mut socket) = connection();
            let (mut inbox, mut read, mut rest) = (Inbox::new(), Vec::new(), &stream[..]);
            while !rest.is_empty() {
                // Each piece is read before the next is sent, or the kernel would join them.
                let mut unread = sender.write(&rest[..piece.min(rest.len())]).unwrap();
                rest = &rest[unread..];
                while unread > 0 {
                    let Filled::Bytes { count, .. } = inbox.fill(&mut socket).unwrap() else {
                        panic!("an end before the sender's");
                    };
                    unread -= count;
                    while let Some(frame) = inbox.next(Phase::Open).unwrap() {
                        wire::decode(&frame).unwrap();
                        read.extend_from_slice(&frame);
                    }
                }
            }
            drop(sender);
            assert_eq!(inbox.fill(&mut socket).unwrap(), Filled::End);
            assert!(!inbox.is_unfinished());
            assert!(read == stream, "pieces of {piece}");
        }
    }

    #[test]
    fn half_a_frame_is_unfinished() {
        let stream = stream();
        let mut inbox = Inbox::new();
        let (mut sender, mut socket) = connection();
        sender.write_all(&stream[..10]).unwrap();
        inbox.fill(&mut socket).unwrap();
        assert_eq!(inbox.next(Phase::Open), Ok(None));
        assert!(inbox.is_unfinished());
    }
}
