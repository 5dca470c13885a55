//! The bytes that wait to be sent to a client. A frontend appends [`Replies`] to a connection's
//! [`Outbox`], which also holds long replies and the [`Frames`] that subscribers share.
//! [`OutputMemory`] divides `--client-output-max` among the long responses of services.

mod frames;
mod memory;
mod outbox;
mod replies;

pub use frames::{Fanout, Frames, OpenBuffers};
pub use memory::{Grant, OutputMemory, Unread, response_bytes_max};
pub use outbox::{Outbox, OutboxPool, Sent, UnsentReply, free_later};
pub use replies::{DIRECT_LAST_BYTES_MIN, Replies};

/// A connection whose unsent replies hold more than this is not served until it reads.
pub const OUTBOX_BYTES_SOFT: usize = 1 << 20;
