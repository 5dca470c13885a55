//! Pub/sub messages that are encoded once and shared by the outboxes of all their subscribers.

use std::cell::{Ref, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};

use kvorum_protocol::resp::Version;

/// The next message starts another buffer when one has this size.
const BUFFER_BYTES_SOFT: usize = 64 << 10;

/// Consecutive whole messages in a shared buffer.
#[derive(Clone, Debug)]
pub struct Frames {
    /// It is only appended to.
    buffer: Rc<RefCell<Vec<u8>>>,
    range: Range<usize>,
}

impl Frames {
    /// Returns the encoded messages.
    pub fn bytes(&self) -> Ref<'_, [u8]> {
        Ref::map(self.buffer.borrow(), |buffer| &buffer[self.range.clone()])
    }

    /// Adds `next` if it directly follows in the same buffer, and returns whether it does.
    pub fn extend(&mut self, next: &Frames) -> bool {
        let follows = Rc::ptr_eq(&self.buffer, &next.buffer) && self.range.end == next.range.start;
        if follows {
            self.range.end = next.range.end;
        }
        follows
    }
}

/// The buffers that the next message of one channel or pattern is appended to, for RESP2 and RESP3.
/// A buffer lives only while an outbox holds a part of it. Channels do not share buffers, so a
/// subscriber keeps no messages of other channels in memory.
#[derive(Debug, Default)]
pub struct OpenBuffers([RefCell<Weak<RefCell<Vec<u8>>>>; 2]);

/// One message on its way to the subscribers of a channel or pattern.
pub struct Fanout<'a> {
    buffers: &'a OpenBuffers,
    encoded: [Option<Frames>; 2],
}

impl Fanout<'_> {
    /// Starts with a message that is not encoded yet.
    pub fn new(buffers: &OpenBuffers) -> Fanout<'_> {
        Fanout { buffers, encoded: [None, None] }
    }

    /// Returns the message in a RESP version. Only the first call for a version runs `encode`.
    pub fn frames(&mut self, version: Version, encode: impl FnOnce(&mut Vec<u8>)) -> &Frames {
        let at = usize::from(version == Version::Resp3);
        self.encoded[at].get_or_insert_with(|| {
            let open = &self.buffers.0[at];
            let buffer = open.take().upgrade().unwrap_or_default();
            let mut bytes = buffer.borrow_mut();
            let start = bytes.len();
            encode(&mut bytes);
            let range = start..bytes.len();
            if range.end < BUFFER_BYTES_SOFT {
                open.replace(Rc::downgrade(&buffer));
            } else {
                bytes.shrink_to_fit();
            }
            drop(bytes);
            Frames { buffer, range }
        })
    }
}
