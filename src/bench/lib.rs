//! Internal crate, no stable API. The load generator, `kvorum bench`.
//!
//! One thread drives any number of connections with one `mio` poll. It supports the binary, text
//! and RESP protocols. RESP also works with Redis and compatible servers, so one tool can compare
//! both.
//!
//! *Closed loop* measures peak throughput: each connection sends a window of P requests in one
//! write, waits for all P replies, and sends the next window. As with `redis-benchmark -P`, a
//! request's latency is that of its window. With `--refill`, each reply immediately frees a slot
//! for the next request.
//!
//! *Open loop* measures the latency that users would see: requests are scheduled at a fixed rate,
//! and latency counts from the scheduled time, not from the actual send.
//!
//! A request is measured if it was sent (in open loop: scheduled) after the warm-up. The
//! measurement ends with its last reply, but not before the requested duration. Failed requests are
//! counted separately and excluded from the percentiles.
//!
//! Reading order:
//! - [`Args`]: the command line
//! - `workload`, `keys`, `zipf`, `sizes`: request generation
//! - `requests`, `replies`: encoding and decoding
//! - `pacer`: scheduling
//! - `connection`, `in_flight`, `engine`: the event loop
//! - `side`, `servers`: setting up a run
//! - `recorder`, `cpu`, `report`: results
//! - `cluster`, `engine::follow`: leader tracking
//! - `timeline`, `svg`: results over time
//! - `beside`, `comparison`: `--beside`, which measures two sides alternately
//!
//! With `--follow`, or automatically if writes would otherwise be rejected, connections follow the
//! cluster's leader. Lost requests are then counted, and a timeline shows the cost of a failover.
//!
//! Limits: the generator uses one core. Server CPU time is available only for local processes on
//! Linux. Unless the leader is followed, a lost connection ends the run.

mod args;
mod beside;
mod cluster;
mod comparison;
mod connection;
mod cpu;
mod engine;
mod in_flight;
mod keys;
mod pacer;
mod recorder;
mod replies;
mod report;
mod requests;
mod servers;
mod side;
mod sizes;
mod svg;
mod timeline;
mod workload;
mod zipf;

use std::fmt;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;

pub use args::{Args, Distribution, Protocol};
pub use comparison::median;
pub use cpu::{CpuTimes, CpuUse};
pub use replies::ReplyError;
pub use sizes::ValueSizes;

use kvorum_client as client;

use engine::Measurement;
use report::Report;
use side::Side;

/// The most bytes of requests in flight on one connection.
const WINDOW_BYTES_MAX: usize = 64 << 20;

/// An error that aborts the benchmark.
#[derive(Debug)]
pub enum BenchError {
    /// A TLS file cannot be used.
    Access(client::Error),
    /// A server's name cannot be resolved.
    Resolve {
        /// The name.
        server: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// A connection could not be made.
    Connect {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A connection was lost.
    Connection {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A reply is invalid.
    Reply {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: ReplyError,
    },
    /// A server has redirected a request by its slot.
    Moved {
        /// The server.
        server: SocketAddr,
    },
    /// The servers have stopped answering.
    Stalled {
        /// How many requests wait for their reply.
        unanswered: u64,
    },
    /// Some values could not be stored before the measurement.
    Preload {
        /// How many.
        errors: u64,
        /// The first message.
        first: String,
    },
    /// A request of a comparison failed.
    Failed {
        /// Its message.
        first: String,
    },
    /// No request was answered during the measured part of a comparison round.
    NothingMeasured,
    /// An error on one side of a comparison.
    Side {
        /// The flag that names its servers.
        flag: &'static str,
        /// The cause.
        source: Box<BenchError>,
    },
    /// The key length is too small for the key space.
    KeyBytes {
        /// Length of a key.
        key_bytes: u16,
        /// The requested number of keys.
        key_space: u32,
    },
    /// All weights of the mix are zero.
    EmptyMix,
    /// `--wait` requires RESP.
    WaitNeedsResp,
    /// `--ttl` and `--queue` require RESP on both sides.
    CommandsNeedResp,
    /// `--follow` and `--read-quorum` require the binary protocol.
    NeedsBinary,
    /// `--spread-reads` with both reads and writes requires at least two connections.
    TooFewConnections,
    /// No leader was found before the timeout.
    NoLeader,
    /// The SVG file could not be written.
    Picture {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The requests in flight on a connection would be too many bytes.
    Window {
        /// The size of a full pipeline window.
        bytes: usize,
    },
    /// The event queue of the operating system failed.
    Poll(io::Error),
    /// The report could not be printed.
    Print(io::Error),
}

impl fmt::Display for BenchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BenchError::Access(error) => error.fmt(f),
            BenchError::Resolve { server, source } => {
                write!(f, "cannot resolve {server}: {source}")
            }
            BenchError::Connect { server, source } => {
                write!(f, "cannot connect to {server}: {source}")
            }
            BenchError::Connection { server, source } => {
                write!(f, "lost a connection to {server}: {source}")
            }
            BenchError::Reply { server, source } => write!(f, "bad reply from {server}: {source}"),
            BenchError::Moved { server } => write!(
                f,
                "{server} replied MOVED, and this benchmark does not route by slot; for a sharded \
                 store, run redis-benchmark --cluster against a cluster port"
            ),
            BenchError::Stalled { unanswered } => {
                write!(f, "no reply for 30 seconds; {unanswered} requests are unanswered")
            }
            BenchError::Preload { errors, first } => {
                write!(f, "{errors} values could not be stored before the measurement; {first}")
            }
            BenchError::Failed { first } => write!(f, "a request failed; {first}"),
            BenchError::NothingMeasured => {
                f.write_str("nothing was measured in a round; raise --seconds or --requests")
            }
            BenchError::Side { flag, source } => write!(f, "{flag}: {source}"),
            BenchError::KeyBytes { key_bytes, key_space } => write!(
                f,
                "--key-bytes {key_bytes} is too small for {key_space} distinct keys; raise \
                 --key-bytes or lower --key-space"
            ),
            BenchError::EmptyMix => {
                f.write_str("nothing to do: give --get, --set or --delete a weight above 0")
            }
            BenchError::WaitNeedsResp => f.write_str("--wait needs --protocol resp"),
            BenchError::CommandsNeedResp => f.write_str("--ttl and --queue need --protocol resp"),
            BenchError::NeedsBinary => {
                f.write_str("--follow and --read-quorum need --protocol binary")
            }
            BenchError::TooFewConnections => {
                f.write_str("--spread-reads with reads and writes needs --connections 2 or more")
            }
            BenchError::NoLeader => f.write_str("no server has been the leader for 10 seconds"),
            BenchError::Picture { path, source } => {
                write!(f, "cannot write {}: {source}", path.display())
            }
            BenchError::Window { bytes } => write!(
                f,
                "{bytes} bytes in flight per connection exceed the limit of {WINDOW_BYTES_MAX}; \
                 lower --pipeline or --value-bytes"
            ),
            BenchError::Poll(source) => write!(f, "cannot wait for events: {source}"),
            BenchError::Print(source) => write!(f, "cannot print the report: {source}"),
        }
    }
}

impl std::error::Error for BenchError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            BenchError::Resolve { source, .. }
            | BenchError::Connect { source, .. }
            | BenchError::Connection { source, .. }
            | BenchError::Poll(source)
            | BenchError::Picture { source, .. }
            | BenchError::Print(source) => Some(source),
            BenchError::Reply { source, .. } => Some(source),
            BenchError::Side { source, .. } => Some(source),
            BenchError::Access(_)
            | BenchError::Moved { .. }
            | BenchError::Stalled { .. }
            | BenchError::Preload { .. }
            | BenchError::Failed { .. }
            | BenchError::NothingMeasured
            | BenchError::KeyBytes { .. }
            | BenchError::EmptyMix
            | BenchError::WaitNeedsResp
            | BenchError::CommandsNeedResp
            | BenchError::NeedsBinary
            | BenchError::TooFewConnections
            | BenchError::NoLeader
            | BenchError::Window { .. } => None,
        }
    }
}

impl BenchError {
    /// Returns whether this is a usage error (exit status 2), not a runtime failure (exit status
    /// 1).
    #[must_use]
    pub fn is_usage(&self) -> bool {
        matches!(
            self,
            BenchError::Access(_)
                | BenchError::KeyBytes { .. }
                | BenchError::EmptyMix
                | BenchError::WaitNeedsResp
                | BenchError::CommandsNeedResp
                | BenchError::NeedsBinary
                | BenchError::TooFewConnections
                | BenchError::Window { .. }
        )
    }

    /// Attributes the error to one side of a comparison, unless it is a usage error.
    fn on(self, flag: &'static str) -> BenchError {
        if self.is_usage() { self } else { BenchError::Side { flag, source: Box::new(self) } }
    }
}

/// Runs the benchmark, printing progress to standard error and the report to standard output.
/// Failed requests are reported rather than returned as an error, except in a comparison.
///
/// # Errors
/// The run cannot start or complete.
pub fn run(args: &Args) -> Result<(), BenchError> {
    if !args.beside.is_empty() {
        let comparison = beside::compare(args)?;
        return print(args, &comparison, || comparison.to_json());
    }
    let measurement = measure(args)?;
    let report = Report::new(args, &measurement);
    if let Some((path, picture)) = args.svg.as_ref().zip(report.to_svg()) {
        std::fs::write(path, picture)
            .map_err(|source| BenchError::Picture { path: path.clone(), source })?;
    }
    print(args, &report, || report.to_json())
}

fn print(
    args: &Args,
    text: &impl fmt::Display,
    json: impl Fn() -> serde_json::Value,
) -> Result<(), BenchError> {
    let mut out = io::stdout().lock();
    let printed = if args.json { writeln!(out, "{}", json()) } else { write!(out, "{text}") };
    printed.and_then(|()| out.flush()).map_err(BenchError::Print)
}

/// Connects, fills the key space if that is asked for, and measures.
fn measure(args: &Args) -> Result<Measurement, BenchError> {
    check_protocols(args)?;
    let mut side = Side::open(args)?;
    side.preload()?;
    side.measure("run", args.seed)
}

/// Checks that each protocol-specific option applies to at least one side.
fn check_protocols(args: &Args) -> Result<(), BenchError> {
    let spoken = args.protocols();
    if args.wait.is_some() && !spoken.contains(&Protocol::Resp) {
        return Err(BenchError::WaitNeedsResp);
    }
    if (args.ttl.is_some() || args.queue) && spoken != [Protocol::Resp; 2] {
        return Err(BenchError::CommandsNeedResp);
    }
    if (args.follow || args.read_quorum.is_some()) && !spoken.contains(&Protocol::Binary) {
        return Err(BenchError::NeedsBinary);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
