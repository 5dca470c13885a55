//! Sends a [`LongReply`](kvorum_protocol::resp::LongReply) in parts, as fast as the client reads.

use std::sync::LazyLock;
use std::sync::mpsc::{self, Sender};
use std::thread;

use kvorum_protocol::resp::{SharedLongReply, Version};

/// The size of a part, which stays in the CPU cache until it is sent.
const PART_BYTES: usize = 128 << 10;

/// The queue of the thread that drops finished replies. A reply may hold the last reference to a
/// collection that was deleted or rewritten meanwhile, and freeing that takes long.
static FINISHED: LazyLock<Sender<SharedLongReply>> = LazyLock::new(|| {
    let (sender, replies) = mpsc::channel();
    // Without the thread, sending fails, and the reactor drops the reply itself.
    let _ = thread::Builder::new().name("kvorum-free".into()).spawn(|| replies.into_iter().count());
    sender
});

/// The unsent rest of a long reply.
#[derive(Debug)]
pub struct UnsentReply {
    reply: Option<SharedLongReply>,
    version: Version,
    /// The number of the next element.
    next: usize,
}

impl UnsentReply {
    /// Starts at the first element.
    pub fn new(reply: SharedLongReply, version: Version) -> UnsentReply {
        UnsentReply { reply: Some(reply), version, next: 0 }
    }

    /// Encodes the next part. Returns it, and whether it is the last one.
    pub(super) fn next_part(&mut self) -> (Vec<u8>, bool) {
        let reply = self.reply.as_ref().expect("only `drop` takes it");
        let mut part = Vec::with_capacity(PART_BYTES + PART_BYTES / 8);
        let next = reply.write_part(self.next, PART_BYTES, self.version, &mut part);
        self.next = next.unwrap_or_default();
        (part, next.is_none())
    }
}

impl Drop for UnsentReply {
    fn drop(&mut self) {
        self.reply.take().into_iter().for_each(|reply| _ = FINISHED.send(reply));
    }
}
