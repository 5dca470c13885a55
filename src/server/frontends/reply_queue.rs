//! Replies in request order, for the protocols whose replies carry no id.

use std::collections::VecDeque;

use kvorum_commands::CommandNumber;

use crate::request::{Execution, Pause};

/// The capacity that an empty queue retains.
const KEPT_SLOTS: usize = 256;
const KEPT_BYTES: usize = 1 << 10;

/// A connection's pending replies, in request order.
///
/// Pipelined writes are usually answered in order, and their replies go straight to the output.
/// Only replies that complete early are buffered.
#[derive(Debug)]
pub struct ReplyQueue<S> {
    /// Tag of `queue[0]`; tags wrap around.
    first_tag: u32,
    /// Invariant: the front is `Waiting`, or the queue is empty.
    queue: VecDeque<Slot<S>>,
    /// The `Immediate` replies, in order, from `immediate_start` on. One buffer saves an allocation
    /// for each `QUEUED` of a pipelined transaction.
    immediate: Vec<u8>,
    immediate_start: usize,
    /// The total length of the encoded replies.
    ready_bytes: usize,
}

#[derive(Debug)]
enum Slot<S> {
    /// Waits for its response; the shape determines the encoding.
    Waiting(S, CommandNumber),
    /// Encoded, but an earlier request is still unanswered.
    Ready(Box<[u8]>),
    /// Like `Ready`, for an immediate reply: its length in `ReplyQueue::immediate`.
    Immediate(usize),
}

impl<S: Copy> ReplyQueue<S> {
    /// Creates an empty queue.
    pub fn new() -> ReplyQueue<S> {
        ReplyQueue {
            first_tag: 0,
            queue: VecDeque::new(),
            immediate: Vec::new(),
            immediate_start: 0,
            ready_bytes: 0,
        }
    }

    /// Returns the tag that the next waiting request will have.
    #[inline]
    pub fn next_tag(&self) -> u32 {
        // The queue is far shorter than 2^32: see `WAITING_MAX`.
        #[allow(clippy::cast_possible_truncation)]
        self.first_tag.wrapping_add(self.queue.len() as u32)
    }

    /// Reserves a slot if the request executed under [`next_tag`](ReplyQueue::next_tag) is waiting.
    ///
    /// # Errors
    /// The pause after which the request must be retried.
    #[inline]
    pub fn settle(&mut self, outcome: Execution, shape: S) -> Result<(), Pause> {
        self.settle_command(outcome, shape, CommandNumber::default())
    }

    /// Like `settle`, and remembers the request's command.
    #[inline]
    pub fn settle_command(
        &mut self,
        outcome: Execution,
        shape: S,
        command: CommandNumber,
    ) -> Result<(), Pause> {
        match outcome {
            Execution::Answered => {}
            Execution::Waiting => self.queue.push_back(Slot::Waiting(shape, command)),
            Execution::Later => return Err(Pause::Backlog),
            Execution::Password => return Err(Pause::Password),
        }
        Ok(())
    }

    /// Returns the shape and the command of the request that waits under `tag`.
    #[inline]
    pub fn waiting(&self, tag: u32) -> (S, CommandNumber) {
        match self.queue.get(tag.wrapping_sub(self.first_tag) as usize) {
            Some(Slot::Waiting(shape, command)) => (*shape, *command),
            _ => unreachable!("a request is answered once"),
        }
    }

    /// Whether the request under `tag`, or an earlier one, is still unanswered.
    #[inline]
    pub fn contains(&self, tag: u32) -> bool {
        (tag.wrapping_sub(self.first_tag) as usize) < self.queue.len()
    }

    /// Adds an immediate reply, which `emit` encodes. It reaches the output after all earlier
    /// replies.
    #[inline]
    pub fn reply(&mut self, out: &mut Vec<u8>, emit: impl FnOnce(&mut Vec<u8>)) {
        if self.queue.is_empty() {
            return emit(out);
        }
        let start = self.immediate.len();
        emit(&mut self.immediate);
        let length = self.immediate.len() - start;
        self.ready_bytes += length;
        self.queue.push_back(Slot::Immediate(length));
    }

    /// Completes the request that waits under `tag`.
    #[inline]
    pub fn complete(&mut self, tag: u32, out: &mut Vec<u8>, emit: impl FnOnce(S, &mut Vec<u8>)) {
        let at = tag.wrapping_sub(self.first_tag) as usize;
        let (shape, _) = self.waiting(tag);
        if at > 0 {
            let mut reply = Vec::new();
            emit(shape, &mut reply);
            self.ready_bytes += reply.len();
            self.queue[at] = Slot::Ready(reply.into());
            return;
        }
        emit(shape, out);
        self.complete_oldest(out);
    }

    /// Completes the oldest request, whose reply is in the output.
    #[inline(always)]
    pub fn complete_oldest(&mut self, out: &mut Vec<u8>) {
        self.pop();
        if !matches!(self.queue.front(), Some(Slot::Waiting(..))) {
            self.release(out);
        }
    }

    /// Moves the encoded replies at the front to the output.
    fn release(&mut self, out: &mut Vec<u8>) {
        loop {
            let reply = match self.queue.front() {
                Some(Slot::Ready(reply)) => reply,
                Some(Slot::Immediate(length)) => {
                    self.immediate_start += length;
                    &self.immediate[self.immediate_start - length..self.immediate_start]
                }
                Some(Slot::Waiting(..)) | None => break,
            };
            out.extend_from_slice(reply);
            self.ready_bytes -= reply.len();
            self.pop();
        }
        if self.immediate_start > self.immediate.len() / 2 {
            self.immediate.drain(..std::mem::take(&mut self.immediate_start));
            self.immediate.shrink_to(KEPT_BYTES);
        }
        if self.queue.is_empty() && self.queue.capacity() > KEPT_SLOTS {
            self.queue = VecDeque::new();
        }
    }

    #[inline]
    fn pop(&mut self) {
        self.queue.pop_front();
        self.first_tag = self.first_tag.wrapping_add(1);
    }

    /// Whether `tag` is the oldest pending request.
    #[inline]
    pub fn is_oldest(&self, tag: u32) -> bool {
        tag == self.first_tag
    }

    /// Returns the shape of the oldest pending reply.
    #[inline]
    pub fn oldest(&self) -> Option<S> {
        match self.queue.front()? {
            Slot::Waiting(shape, _) => Some(*shape),
            Slot::Ready(_) | Slot::Immediate(_) => None,
        }
    }

    /// Returns the newest queued reply, or `Some(None)` if it is still waiting.
    pub fn newest(&self) -> Option<Option<&[u8]>> {
        self.queue.back().map(|slot| match slot {
            Slot::Waiting(..) => None,
            Slot::Ready(reply) => Some(&**reply),
            Slot::Immediate(length) => Some(&self.immediate[self.immediate.len() - length..]),
        })
    }

    /// Returns the bytes of the replies that wait for an earlier one.
    #[inline]
    pub fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    /// Returns the number of queued replies.
    #[inline]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether every request is answered.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_never_empties_keeps_few_bytes() {
        let (mut queue, mut out, mut expected) = (ReplyQueue::new(), Vec::new(), String::new());
        for tag in (0..2000_u32).step_by(2) {
            queue.settle(Execution::Waiting, ()).unwrap();
            queue.reply(&mut out, |out| out.extend(tag.to_string().bytes()));
            if let Some(oldest) = tag.checked_sub(10) {
                queue.complete(oldest, &mut out, |(), out| out.push(b','));
                expected += &format!(",{oldest}");
            }
            assert_eq!(queue.newest(), Some(Some(tag.to_string().as_bytes())));
            assert!(queue.immediate.len() <= 2 * queue.ready_bytes());
        }
        assert_eq!(out, expected.as_bytes());
    }

    #[test]
    fn replies_leave_in_request_order() {
        let mut queue = ReplyQueue::new();
        queue.first_tag = u32::MAX;
        let mut out = Vec::new();
        let emit = |text: &'static str| move |out: &mut Vec<u8>| out.extend(text.as_bytes());
        queue.reply(&mut out, emit("a"));
        let b = queue.next_tag();
        queue.settle(Execution::Waiting, 'b').unwrap();
        queue.reply(&mut out, emit("c"));
        let d = queue.next_tag();
        queue.settle(Execution::Waiting, 'd').unwrap();
        queue.reply(&mut out, emit("e"));
        assert_eq!(out, b"a");
        let shape = |shape: char, out: &mut Vec<u8>| out.push(shape as u8);
        queue.complete(d, &mut out, shape);
        assert_eq!((out.as_slice(), queue.len()), (&b"a"[..], 4));
        queue.complete(b, &mut out, shape);
        assert_eq!((out.as_slice(), queue.is_empty()), (&b"abcde"[..], true));
        assert_eq!(queue.ready_bytes(), 0);
    }
}
