//! The limits of the etcd port. Those of a single message are in `wire/framing.rs`.

use std::time::Duration;

/// The most concurrent streams of an HTTP/2 connection.
pub const STREAMS_MAX: u16 = 4096;

/// The most calls of a connection. A write outlives its stream if the client resets the stream.
pub const CALLS_MAX: usize = 2 * STREAMS_MAX as usize;

/// The time in which the request of a unary call must arrive.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A call produces no further output while this much of it waits for the client.
pub const CALL_OUTPUT_BYTES_SOFT: usize = 256 << 10;

/// No call of a connection advances while this much output waits for HTTP/2's flow control.
pub const CONNECTION_OUTPUT_BYTES_SOFT: usize = 32 << 20;

/// The time after which a connection yields to the others.
pub const SERVE_MAX: Duration = Duration::from_millis(1);

/// The most watches of one stream.
pub const STREAM_WATCHES_MAX: usize = 1 << 16;

/// The memory of all watches on a node.
pub const WATCH_BYTES_MAX: usize = 256 << 20;

/// A long response is kept while it is measured, up to this much for all calls of a connection.
/// Beyond that it is read a second time while it is sent.
pub const KEPT_RESPONSE_BYTES_MAX: usize = 32 << 20;
