//! Writes replies to a connection. Most are encoded into its outbox and sent together. A large
//! value goes from the store straight to the socket, because copying it costs nearly as much as
//! sending it. A [zero-copy](kvorum_state::zero_copy) value is not copied by the kernel either.

use std::io::IoSlice;
use std::ops::{Deref, DerefMut};

use kvorum_state::store::Item;
use kvorum_state::zero_copy::Lent;
use mio::net::TcpStream;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};

use super::outbox::Pipe;

/// The shortest value for which a system call of its own is cheaper than a copy.
const DIRECT_BYTES_MIN: usize = 64 << 10;

/// The threshold for the last request in the input, whose reply needs a system call anyway.
pub const DIRECT_LAST_BYTES_MIN: usize = 4 << 10;

/// Direct sends stop after this many bytes, so that other connections are served.
const SENT_BYTES_MAX: usize = 1 << 20;

/// Appends to the end of an outbox.
pub struct Replies<'a> {
    outbox: &'a mut Vec<u8>,
    /// How much of `outbox` the socket has taken.
    sent: &'a mut usize,
    /// `None` if direct sends are not possible, or no longer in this turn.
    socket: Option<&'a TcpStream>,
    pipe: &'a mut Option<Pipe>,
    /// Bytes sent directly in this turn.
    sent_bytes: usize,
    /// The part of `sent_bytes` that was never in the outbox.
    bypassed_bytes: usize,
    /// Whether the current request is the last one in the input.
    pub is_last: bool,
}

impl<'a> Replies<'a> {
    /// Appends to `outbox`, whose first `sent` bytes are sent. Pass `socket` only without TLS, and
    /// only if no other output precedes `outbox`.
    pub fn new(
        outbox: &'a mut Vec<u8>,
        sent: &'a mut usize,
        socket: Option<&'a TcpStream>,
        pipe: &'a mut Option<Pipe>,
    ) -> Replies<'a> {
        Replies { outbox, sent, socket, pipe, sent_bytes: 0, bypassed_bytes: 0, is_last: false }
    }

    /// Returns the bytes sent directly.
    pub fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// Returns a count that grows with each byte of a reply, whether it is buffered or sent.
    #[inline]
    pub fn position(&self) -> usize {
        self.outbox.len() + self.bypassed_bytes
    }

    /// Ends the direct sends, because the output must wait.
    pub fn hold(&mut self) {
        self.socket = None;
    }

    /// Whether a value of this length should be [sent](Replies::send) directly from the store.
    #[inline]
    pub fn sends(&self, value_bytes: usize) -> bool {
        value_bytes >= DIRECT_LAST_BYTES_MIN
            && (self.is_last || value_bytes >= DIRECT_BYTES_MIN)
            && self.socket.is_some()
    }

    /// Sends the outbox, then the value of `item`, then `end`. Buffers what the socket does not
    /// take.
    pub fn send(&mut self, item: &Item, end: &[u8]) {
        let mut rest = item.value();
        if let Some(lent) = item.lend() {
            self.send_copy(lent.head, &[], SendFlags::MORE);
            let taken = self.splice_pages(&lent);
            self.sent_bytes += taken;
            self.bypassed_bytes += taken;
            rest = &rest[lent.head.len() + taken..];
        }
        self.send_copy(rest, end, SendFlags::empty());
    }

    /// Like [`send`](Replies::send), for an encoded reply.
    pub fn send_encoded(&mut self, reply: &[u8]) {
        self.send_copy(reply, &[], SendFlags::empty());
    }

    /// Splices the pages into the socket. Returns the bytes sent.
    fn splice_pages(&mut self, lent: &Lent<'_>) -> usize {
        if self.pipe.is_none() {
            *self.pipe = Pipe::new().ok();
        }
        self.socket.zip(self.pipe.as_mut()).map_or(0, |(socket, pipe)| pipe.send(lent, socket))
    }

    fn send_copy(&mut self, value: &[u8], end: &[u8], flags: SendFlags) {
        let mut taken = self.try_send(value, end, flags);
        self.bypassed_bytes += taken;
        for part in [value, end] {
            let (_, left) = part.split_at(taken.min(part.len()));
            taken -= part.len() - left.len();
            self.outbox.extend_from_slice(left);
        }
    }

    /// Sends the outbox, `value` and `end`. Returns the bytes sent beyond the outbox.
    fn try_send(&mut self, value: &[u8], end: &[u8], flags: SendFlags) -> usize {
        let Some(socket) = self.socket else { return 0 };
        let unsent = &self.outbox[*self.sent..];
        let unsent_bytes = unsent.len();
        let parts = [unsent, value, end].map(IoSlice::new);
        // Unlike writev, sendmsg bypasses the VFS layer. A socket error recurs when the outbox is
        // flushed.
        let flags = flags | SendFlags::NOSIGNAL;
        let taken =
            sendmsg(socket, &parts, &mut SendAncillaryBuffer::default(), flags).unwrap_or(0);
        self.sent_bytes += taken;
        if taken < unsent_bytes + value.len() + end.len() || self.sent_bytes >= SENT_BYTES_MAX {
            self.socket = None;
        }
        *self.sent += taken.min(unsent_bytes);
        taken.saturating_sub(unsent_bytes)
    }
}

impl Deref for Replies<'_> {
    type Target = Vec<u8>;

    #[inline]
    fn deref(&self) -> &Vec<u8> {
        self.outbox
    }
}

impl DerefMut for Replies<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        self.outbox
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use kvorum_protocol::LogIndex;

    use super::*;
    use kvorum_state::store::Fields;

    fn item(value: &[u8]) -> Item {
        Item::new(LogIndex(1), &Fields::plain(LogIndex(1)), b"k", value)
    }

    #[test]
    fn bytes_that_the_socket_refuses_are_buffered_in_order() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let server = listener.accept().unwrap().0;
        server.set_nonblocking(true).unwrap();
        let server = TcpStream::from_std(server);
        let (mut outbox, mut sent, mut pipe) = (b"sent, unsent".to_vec(), 6, None);
        let mut expected = outbox[sent..].to_vec();
        let mut replies = Replies::new(&mut outbox, &mut sent, Some(&server), &mut pipe);
        let mut values = 0;
        while replies.sends(DIRECT_BYTES_MIN) {
            values += 1;
            replies.sent_bytes = 0;
            let value = vec![b'a' + values % 26; DIRECT_BYTES_MIN];
            replies.push(b'<');
            replies.send(&item(&value), b">");
            expected.extend([b"<", &value[..], b">"].concat());
        }
        assert!(values > 1, "a socket takes more than one value");
        replies.extend_from_slice(b"after");
        expected.extend(b"after");
        drop(server);
        let mut received = Vec::new();
        client.read_to_end(&mut received).unwrap();
        assert!(received.len() > DIRECT_BYTES_MIN && sent < outbox.len());
        received.extend_from_slice(&outbox[sent..]);
        assert!(received == expected, "other bytes, or in another order");
    }

    #[test]
    fn a_short_value_is_sent_directly_only_for_the_last_request() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = TcpStream::from_std(client);
        let (mut outbox, mut sent, mut pipe) = (Vec::new(), 0, None);
        let mut replies = Replies::new(&mut outbox, &mut sent, Some(&socket), &mut pipe);
        assert!(!replies.sends(DIRECT_LAST_BYTES_MIN) && replies.sends(DIRECT_BYTES_MIN));
        replies.is_last = true;
        assert!(replies.sends(DIRECT_LAST_BYTES_MIN) && !replies.sends(DIRECT_LAST_BYTES_MIN - 1));
        replies.send(&item(&[b'x'; SENT_BYTES_MAX]), b"");
        assert!(!replies.sends(DIRECT_BYTES_MIN), "the send budget is spent");
        let replies = Replies::new(&mut outbox, &mut sent, None, &mut pipe);
        assert!(!replies.sends(DIRECT_BYTES_MIN));
    }
}
