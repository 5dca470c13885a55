//! The errors that abort a benchmark.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::replies::ReplyError;

/// The most bytes of requests in flight on one connection.
pub(crate) const WINDOW_BYTES_MAX: usize = 64 << 20;

/// An error that aborts the benchmark.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A TLS file cannot be used.
    #[error("{0}")]
    Access(kvorum_client::Error),
    /// A server's name cannot be resolved.
    #[error("cannot resolve {server}: {source}")]
    Resolve {
        /// The name.
        server: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// A connection could not be made.
    #[error("cannot connect to {server}: {source}")]
    Connect {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A connection was lost.
    #[error("lost a connection to {server}: {source}")]
    Connection {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A reply is invalid.
    #[error("bad reply from {server}: {source}")]
    Reply {
        /// The server.
        server: SocketAddr,
        /// The cause.
        source: ReplyError,
    },
    /// A server has redirected a request by its slot.
    #[error(
        "{server} replied MOVED; repeat the run when no slot or leader is moving, without \
         --follow and with one key per request, or use redis-benchmark --cluster"
    )]
    Moved {
        /// The server.
        server: SocketAddr,
    },
    /// The servers have stopped answering.
    #[error(
        "no reply for 30 seconds; {unanswered} requests are unanswered; check the server, and \
         give any blocking command, such as BLPOP, a short timeout"
    )]
    Stalled {
        /// How many requests wait for their reply.
        unanswered: u64,
    },
    /// Some values could not be stored before the measurement.
    #[error("{errors} values could not be stored before the measurement; {first}")]
    Preload {
        /// How many.
        errors: u64,
        /// The first message.
        first: String,
    },
    /// A request of a comparison failed, or the first request with `--command`.
    #[error("a request failed; {first}")]
    Failed {
        /// Its message.
        first: String,
    },
    /// No request was answered during the measured part of a comparison round.
    #[error("nothing was measured in a round; raise --seconds or --requests")]
    NothingMeasured,
    /// An error on one side of a comparison.
    #[error("{flag}: {source}")]
    Side {
        /// The flag that names its servers.
        flag: &'static str,
        /// The cause.
        source: Box<BenchError>,
    },
    /// The key length is too small for the key space.
    #[error(
        "--key-bytes {key_bytes} is too small for {key_space} distinct keys; raise \
         --key-bytes or lower --key-space"
    )]
    KeyBytes {
        /// Length of a key.
        key_bytes: u16,
        /// The requested number of keys.
        key_space: u32,
    },
    /// All weights of the mix are zero.
    #[error("nothing to do: give --get, --set or --delete a weight above 0")]
    EmptyMix,
    /// `--wait` requires RESP.
    #[error("--wait needs --protocol resp")]
    WaitNeedsResp,
    /// `--ttl` and `--queue` require RESP on both sides.
    #[error("--ttl and --queue need --protocol resp")]
    CommandsNeedResp,
    /// `--follow` and `--read-quorum` require the binary protocol.
    #[error("--follow and --read-quorum need --protocol binary")]
    NeedsBinary,
    /// `--spread-reads` with both reads and writes requires at least two connections.
    #[error("--spread-reads with reads and writes needs --connections 2 or more")]
    TooFewConnections,
    /// No leader was found before the timeout.
    #[error("no server has been the leader for 10 seconds")]
    NoLeader,
    /// The SVG file could not be written.
    #[error("cannot write {path}: {source}")]
    Picture {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The requests in flight on a connection would be too many bytes.
    #[error(
        "{bytes} bytes in flight per connection exceed the limit of {WINDOW_BYTES_MAX}; \
         lower --pipeline or --value-bytes"
    )]
    Window {
        /// The size of a full pipeline window.
        bytes: usize,
    },
    /// The event queue of the operating system failed.
    #[error("cannot wait for events: {0}")]
    Poll(#[source] io::Error),
    /// The report could not be printed.
    #[error("cannot print the report: {0}")]
    Print(#[source] io::Error),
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

    /// Appends the next step to a common error reply.
    pub(crate) fn add_remedy(&mut self, is_preloaded: bool) {
        let remedy = |reply: &str| {
            if reply.contains("NOAUTH") || reply.contains("WRONGPASS") {
                Some("pass the password with --password-file, and the user name with --user")
            } else if is_preloaded && reply.contains("WRONGTYPE") {
                Some("--preload writes strings, so use other keys for other types")
            } else {
                None
            }
        };
        match self {
            BenchError::Side { source, .. } => source.add_remedy(is_preloaded),
            BenchError::Failed { first } | BenchError::Preload { first, .. } => {
                if let Some(remedy) = remedy(first) {
                    *first = format!("{}; {remedy}", first.trim_end_matches('.'));
                }
            }
            BenchError::Connect { source, .. } => {
                let reply = source.to_string();
                if let Some(remedy) = remedy(&reply) {
                    let message = format!("{}; {remedy}", reply.trim_end_matches('.'));
                    *source = io::Error::new(source.kind(), message);
                }
            }
            _ => {}
        }
    }

    /// Attributes the error to one side of a comparison, unless it is a usage error.
    pub(crate) fn on(self, flag: &'static str) -> BenchError {
        if self.is_usage() { self } else { BenchError::Side { flag, source: Box::new(self) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_error_replies_name_a_flag() {
        let failed = |reply: &str| BenchError::Failed { first: reply.to_owned() };
        let server = SocketAddr::from(([127, 0, 0, 1], 1));
        let refused = BenchError::Connect { server, source: io::Error::other("WRONGPASS") };
        for (mut error, is_preloaded, flag, is_named) in [
            (failed("NOAUTH"), false, "--password-file", true),
            (refused.on("--beside"), false, "--password-file", true),
            (failed("WRONGTYPE"), true, "--preload", true),
            (failed("WRONGTYPE"), false, "--preload", false),
        ] {
            error.add_remedy(is_preloaded);
            assert_eq!(error.to_string().contains(flag), is_named, "{error}");
        }
    }
}
