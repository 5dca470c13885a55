//! Client and per-call options.

use std::time::Duration;

use kvorum_protocol::{LogIndex, Quorum};

use super::access::{Login, Tls};
use super::read_from::ReadFrom;

/// Longer timeouts are clamped to this, which is effectively unlimited.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(1 << 30);

/// Options for all calls of a client. Override the defaults as needed:
///
/// ```
/// # use kvorum_client::{Options, ReadFrom};
/// # use std::time::Duration;
/// let options = Options {
///     timeout: Duration::from_secs(2),
///     read_from: ReadFrom::Nearest,
///     ..Options::default()
/// };
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The total timeout of a call, including retries. Default: 5 s.
    ///
    /// If an upload stalls before the socket has accepted all of it, the client tries another
    /// server after at most a second plus half of this time.
    pub timeout: Duration,
    /// Where reads go. Default: to the leader.
    pub read_from: ReadFrom,
    /// W: how many voters hold a write durably before the call returns; `None`, the default,
    /// leaves it to the server's `--write-quorum`.
    pub write_quorum: Option<Quorum>,
    /// R: how many voters a read consults; `None`, the default, leaves it to the server's
    /// `--read-quorum`. There is no [`Quorum::All`] for reads.
    pub read_quorum: Option<Quorum>,
    /// The maximum number of connections per server, at least 1. Further calls share them. Default:
    /// 10.
    pub connections_max: usize,
    /// A connection that was idle for this long is closed instead of reused. Default: 60 s.
    pub idle_timeout: Duration,
    /// Whether writes are numbered in a session, so that they can be retried after a lost reply and
    /// are still applied once. Otherwise such a write fails with an unknown outcome. Default: true.
    pub exactly_once: bool,
    /// TLS settings. Default: no TLS.
    pub tls: Option<Tls>,
    /// Credentials. Default: none, for clusters without authentication.
    pub login: Option<Login>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            timeout: Duration::from_secs(5),
            read_from: ReadFrom::default(),
            write_quorum: None,
            read_quorum: None,
            connections_max: 10,
            idle_timeout: Duration::from_secs(60),
            exactly_once: true,
            tls: None,
            login: None,
        }
    }
}

/// Per-call options. A field that is `None` is inherited from the client's [`Options`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The total timeout of the call.
    pub timeout: Option<Duration>,
    /// Where a read goes.
    pub read_from: Option<ReadFrom>,
    /// W of a write.
    pub write_quorum: Option<Quorum>,
    /// R of a read.
    pub read_quorum: Option<Quorum>,
    /// The minimum log index that a read must reflect, on any server and with any R. Pass the
    /// version of your last write to read your own writes on any replica. A lagging server waits
    /// until it reaches the index. In a sharded store, an index that the key's group is not known
    /// to have reached makes the read linearizable instead. Default: 0, any state.
    pub min_version: LogIndex,
}

impl CallOptions {
    /// Returns the effective timeout, given the client's options.
    pub(super) fn timeout_with(&self, client: &Options) -> Duration {
        self.timeout.unwrap_or(client.timeout).min(TIMEOUT_MAX)
    }
}

/// The TTL and condition of a write:
///
/// ```
/// # use kvorum_client::SetOptions;
/// # use std::time::Duration;
/// let once_a_minute = SetOptions::default().ttl(Duration::from_secs(60)).if_absent();
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    lifetime: Lifetime,
    condition: Condition,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lifetime {
    #[default]
    Unlimited,
    For(Duration),
    AsBefore,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Condition {
    #[default]
    None,
    Exists,
    /// Version 0 means that the key is absent.
    Version(LogIndex),
}

impl SetOptions {
    /// Expires the key after `ttl`. By default, a key does not expire.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> SetOptions {
        SetOptions { lifetime: Lifetime::For(ttl), ..self }
    }

    /// Keeps the key's current expiry time, like `KEEPTTL`.
    #[must_use]
    pub fn keep_ttl(self) -> SetOptions {
        SetOptions { lifetime: Lifetime::AsBefore, ..self }
    }

    /// Only if the key is absent.
    #[must_use]
    pub fn if_absent(self) -> SetOptions {
        self.if_version(LogIndex(0))
    }

    /// Only if the key exists.
    #[must_use]
    pub fn if_exists(self) -> SetOptions {
        SetOptions { condition: Condition::Exists, ..self }
    }

    /// Only if the key still has this [version](super::Versioned::version).
    #[must_use]
    pub fn if_version(self, version: LogIndex) -> SetOptions {
        SetOptions { condition: Condition::Version(version), ..self }
    }

    /// Calls `take` with the command's name and arguments.
    pub(super) fn with_words<T>(
        self,
        key: &[u8],
        value: &[u8],
        take: impl FnOnce(&[&[u8]]) -> T,
    ) -> T {
        let (version, ms);
        let mut words: Vec<&[u8]> = match self.condition {
            Condition::None => vec![b"SET", key, value],
            Condition::Exists => vec![b"SET", key, value, b"XX"],
            Condition::Version(expected) => {
                version = expected.to_string();
                vec![b"CAS", key, version.as_bytes(), value]
            }
        };
        match self.lifetime {
            Lifetime::Unlimited => {}
            Lifetime::AsBefore => words.push(b"KEEPTTL"),
            Lifetime::For(ttl) => {
                ms = milliseconds(ttl);
                words.extend([b"PX", ms.as_bytes()]);
            }
        }
        take(&words)
    }
}

/// Rounds up, so that a key never expires early.
pub(super) fn milliseconds(ttl: Duration) -> String {
    ttl.as_nanos().div_ceil(1_000_000).to_string()
}
