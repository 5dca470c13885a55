//! Counts the bytes that calls hold, and wakes a call when its stream has progressed.
//!
//! `h2` buffers output without a limit while the client's window is closed. So each piece of output
//! is a [`Chunk`], which counts itself until the wire has written and dropped it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use bytes::{Buf, Bytes};

use crate::frontends::etcd::limits::CALL_OUTPUT_BYTES_SOFT;

/// The memory that the calls of one connection hold, and the calls that the wire has woken.
#[derive(Debug, Default)]
pub struct Buffers {
    /// The bytes of incomplete and unanswered requests.
    pub input: Cell<usize>,
    /// The value of `input` above which incomplete requests fail.
    pub input_max: Cell<usize>,
    /// The bytes of output that the wire has not written yet.
    pub output: Cell<usize>,
    /// A `Waker` must be thread-safe, although only the reactor uses it.
    woken: Arc<Mutex<Vec<u64>>>,
}

impl Buffers {
    /// Returns the numbers of the calls that were woken since the last call.
    pub fn take_woken(&self) -> Vec<u64> {
        std::mem::take(&mut self.woken.lock().expect("a panic aborts"))
    }

    /// Returns the waker of the call with this number.
    pub(super) fn waker(&self, call: u64) -> Waker {
        Arc::new(CallWaker { call, woken: Arc::clone(&self.woken) }).into()
    }
}

struct CallWaker {
    call: u64,
    woken: Arc<Mutex<Vec<u64>>>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().expect("a panic aborts").push(self.call);
    }
}

/// The unwritten output of one call.
pub(super) struct Flow {
    pub(super) buffers: Rc<Buffers>,
    pub(super) unsent: Cell<usize>,
    /// Woken when `unsent` falls below [`CALL_OUTPUT_BYTES_SOFT`].
    pub(super) waiter: Cell<Option<Waker>>,
}

/// A piece of a response body.
pub(super) struct Chunk {
    bytes: Bytes,
    counted: usize,
    flow: Rc<Flow>,
}

impl Chunk {
    pub(super) fn new(bytes: Bytes, flow: &Rc<Flow>) -> Chunk {
        let counted = bytes.len();
        flow.unsent.update(|unsent| unsent + counted);
        flow.buffers.output.update(|output| output + counted);
        Chunk { bytes, counted, flow: Rc::clone(flow) }
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let Flow { buffers, unsent, waiter } = &*self.flow;
        unsent.update(|unsent| unsent - self.counted);
        buffers.output.update(|output| output - self.counted);
        if unsent.get() < CALL_OUTPUT_BYTES_SOFT {
            waiter.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
