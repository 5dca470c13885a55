//! Configuration errors. Each is one line that names the value's origin and the accepted values.

use std::fmt;
use std::path::PathBuf;

use kvorum_protocol::{MembershipError, NodeId, Quorum};

/// The origin of a configured value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// On the command line.
    Flag {
        /// Its name, without the dashes.
        name: String,
    },
    /// In an environment variable.
    Variable {
        /// Its name.
        name: String,
    },
    /// In the configuration file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The key.
        key: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag { name } => write!(f, "--{name}"),
            Origin::Variable { name } => {
                write!(f, "environment variable {}", name.escape_debug())
            }
            Origin::File { path, line, key } => {
                write!(f, "{}:{line}: {}", path.display(), key.escape_debug())
            }
        }
    }
}

/// An error building a [`Config`](super::Config). Displays as one line.
#[derive(Debug)]
pub enum ConfigError {
    /// The file cannot be read.
    ReadFile {
        /// The file.
        path: PathBuf,
        /// The OS error.
        error: std::io::Error,
    },
    /// The file is not valid UTF-8.
    Encoding {
        /// The file.
        path: PathBuf,
    },
    /// A value in the file needs quotes.
    Unquoted {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The value.
        value: String,
    },
    /// The file is a `redis.conf`, or has a line from one.
    RedisSyntax {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
    },
    /// The file is not TOML.
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// What the parser expected.
        message: String,
    },
    /// No setting has this name.
    UnknownKey {
        /// The origin of the name.
        origin: Origin,
        /// The most similar setting, spelled as that origin requires.
        nearest: Option<String>,
    },
    /// A value is not what the setting accepts.
    Value {
        /// The origin of the value.
        origin: Origin,
        /// The value as given.
        value: String,
        /// A description of the accepted values.
        accepted: String,
    },
    /// A value conflicts with other settings.
    Conflict {
        /// The origin of the value, or `None` for a default.
        origin: Option<Origin>,
        /// The conflict.
        conflict: Conflict,
    },
}

/// A conflict between settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The member list does not name this node.
    #[error(
        "no member or learner has this node's id {id}; set --id to a listed id, or add this node \
         to the list"
    )]
    OwnIdMissing {
        /// This node.
        id: NodeId,
    },
    /// The voters and learners do not form a valid member list.
    #[error("{0}")]
    Members(MembershipError),
    /// A client address occurs twice among the voters and learners.
    #[error("{address} is listed twice; each node needs its own client and peer addresses")]
    DuplicateAddress {
        /// The address.
        address: String,
    },
    /// Learners are listed without any voter.
    #[error("a learner needs the list of voters; add the same --member flags as on the voters")]
    LearnersWithoutVoters,
    /// `--join` is combined with a member list, which a joining node gets from the cluster.
    #[error(
        "a joining node receives the member list from the cluster; remove --member and --learner, \
         or remove --join for a new or restored cluster"
    )]
    JoinWithMembers,
    /// Auditing of reads is enabled without an audit log file.
    #[error("auditing reads requires an audit log; set --audit-log-file")]
    AuditReadsWithoutFile,
    /// A setting refines another, which is not set.
    #[error(
        "this setting has no effect without --{}; set both or neither",
        .required.replace('_', "-")
    )]
    NoEffectWithout {
        /// The name of the other setting.
        required: &'static str,
    },
    /// Peer TLS, which is mutual, lacks the certificate, key or CA file.
    #[error("peer TLS is mutual; set --tls-cert-file, --tls-key-file and --tls-ca-cert-file")]
    PeerTlsWithoutFiles,
    /// TLS needs a certificate and the key that belongs to it.
    #[error(
        "TLS needs both --tls-cert-file and --tls-key-file; `kvorum certificates new` creates them"
    )]
    TlsWithoutFiles,
    /// Client certificates are required without a CA file.
    #[error("verifying client certificates requires a CA; set --tls-ca-cert-file")]
    ClientCertWithoutAuthority,
    /// A quorum asks for more voters than there are.
    #[error("{key} {quorum} exceeds the number of voters ({voters}); lower it")]
    QuorumTooLarge {
        /// Its name in the file.
        key: &'static str,
        /// The quorum.
        quorum: Quorum,
        /// How many voters there are.
        voters: usize,
    },
    /// The heartbeat interval is not shorter than the election timeout.
    #[error(
        "the heartbeat interval ({heartbeat_ms} ms) must be shorter than the election timeout \
         ({election_timeout_ms} ms); one sixth of it is typical"
    )]
    HeartbeatTooSlow {
        /// As configured, or by default.
        heartbeat_ms: u64,
        /// As configured, or by default.
        election_timeout_ms: u64,
    },
    /// Clients and peers cannot be served on one port.
    #[error("{address} cannot serve both clients and peers; use two ports")]
    SameListen {
        /// The address.
        address: String,
    },
    /// An additional port has the address of another port.
    #[error("{address} is already used by this node; choose another port for {purpose}")]
    AddressInUse {
        /// The address.
        address: String,
        /// What the additional port serves.
        purpose: &'static str,
    },
    /// An address is advertised for a port that is not open.
    #[error("the advertised port is not open; set --{}", .listen.replace('_', "-"))]
    AdvertiseWithoutPort {
        /// The name in the file of the setting that opens the port.
        listen: &'static str,
    },
    /// The peer port is reachable from other machines without authentication.
    #[error(
        "the peer address {address} is reachable from other machines, so peers must authenticate; \
         give all nodes the same --cluster-secret-file, or --peer-tls required"
    )]
    OpenPeerPort {
        /// The address.
        address: String,
    },
}

impl Conflict {
    pub(super) fn at(self, origin: Option<&Origin>) -> ConfigError {
        ConfigError::Conflict { origin: origin.cloned(), conflict: self }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::ReadFile { path, error } => {
                write!(f, "{}: cannot read the configuration file: {error}", path.display())
            }
            ConfigError::Encoding { path } => {
                write!(f, "{}: the file is not valid UTF-8; save it as UTF-8", path.display())
            }
            ConfigError::Unquoted { path, line, value } => {
                let (path, value) = (path.display(), shown(value));
                write!(f, "{path}:{line}: invalid TOML: put {value} in quotes: \"{value}\"")
            }
            ConfigError::RedisSyntax { path, line } => write!(
                f,
                "{0}:{line}: this is a Redis directive, but the file must be TOML; convert it with \
                 `kvorum convert-config {0}`",
                path.display()
            ),
            ConfigError::Syntax { path, line, message } => {
                // The parser's message may have several lines.
                let message = message.lines().collect::<Vec<_>>().join(", ");
                write!(f, "{}:{line}: invalid TOML: {message}", path.display())
            }
            ConfigError::UnknownKey { origin, nearest: Some(nearest) } => {
                write!(f, "{origin} is not a setting; did you mean {nearest}?")
            }
            ConfigError::UnknownKey { origin, nearest: None } => {
                write!(f, "{origin} is not a setting; see 'kvorum serve --help'")
            }
            ConfigError::Value { origin, value, accepted } => {
                write!(f, "{origin}: '{}' is not {accepted}", shown(value))
            }
            ConfigError::Conflict { origin: Some(origin), conflict } => {
                write!(f, "{origin}: {conflict}")
            }
            ConfigError::Conflict { origin: None, conflict } => conflict.fmt(f),
        }
    }
}

/// Escapes a value for an error message, and hides a password in it.
fn shown(value: &str) -> String {
    redacted(value).unwrap_or_else(|| value.escape_debug().to_string())
}

impl std::error::Error for ConfigError {}

/// Returns the text to show instead of `value`, if that may be a URL or address with a password.
/// Everything after the scheme is hidden, because a malformed URL has no reliable structure.
#[must_use]
pub fn redacted(value: &str) -> Option<String> {
    let has_credentials = value.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    match value.split_once("://") {
        Some((scheme, _)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
            let is_redis = scheme.to_ascii_lowercase().starts_with("redis");
            (is_redis || has_credentials).then(|| format!("{scheme}://***"))
        }
        _ => has_credentials.then(|| "***".to_owned()),
    }
}
