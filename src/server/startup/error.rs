//! Every error that prevents a start or stops a node, each as a one-line message.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_protocol::peer::{Reason, Rejection};
use kvorum_protocol::{MemberList, NodeId};
use kvorum_storage::disk::{Disk, DiskError, advice};
use kvorum_storage::replacement::replacement;
use kvorum_storage::snapshot::SnapshotError;
use kvorum_storage::wal::WalError;
use kvorum_tls::FileError;

use super::data::join;
use crate::peer::{KnownError, SecretError, list_members};
use crate::reactor::Fatal;
use kvorum_config::ConfigError;

/// Why the server could not start, or had to stop.
// The messages include their causes, so `r#source` keeps those out of `Error::source`.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The data directory cannot be used.
    #[error("{0}")]
    Disk(DiskError),
    /// The log cannot be used.
    #[error("{0}")]
    Log(WalError),
    /// The snapshots cannot be read.
    #[error("{0}")]
    Snapshot(SnapshotError),
    /// A snapshot without the log that belongs to it.
    #[error(
        "{snapshot}: the snapshot has no log, probably because a restore was interrupted; empty \
         the directory and run kvorum restore again"
    )]
    NoLog {
        /// The snapshot.
        snapshot: PathBuf,
    },
    /// Only the small files of a node are left.
    #[error(
        "{directory}: the log and the snapshots of this data directory are missing; put them \
         back, or empty the directory to start without data"
    )]
    LostData {
        /// The directory.
        directory: PathBuf,
    },
    /// No node has ever used the directory.
    #[error("{directory}: not a kvorum data directory; check --data")]
    NoData {
        /// The directory.
        directory: PathBuf,
    },
    /// The log is damaged, and no other voter can have the lost entries.
    #[error(
        "{directory}: the log has lost entries, and the directory lists no other voter to fetch \
         them from; if its member list is lost too, pass the initial one (kvorum serve \
         --repair-from-peers --member ...); otherwise {}, or, for a single node, restore a \
         backup (kvorum restore)",
        replacement(None)
    )]
    NoOtherVoter {
        /// The data directory.
        directory: PathBuf,
    },
    /// A port cannot be bound.
    #[error("cannot listen on {address}: {source}; choose another address with {flag}")]
    Listen {
        /// The flag that sets the address.
        flag: &'static str,
        /// The requested address.
        address: String,
        /// The system error.
        r#source: io::Error,
    },
    /// This node is not in the log's member list.
    #[error(
        "{directory}: node {id} is not in the member list of this data directory; start it with \
         another --data"
    )]
    NotMember {
        /// The data directory.
        directory: PathBuf,
        /// This node.
        id: NodeId,
    },
    /// The data directory belongs to another cluster than `--member` describes.
    #[error(
        "{directory}: the data directory belongs to another cluster{}; use another --data, or the \
         --member flags of that cluster",
        .found.as_ref().map_or(String::new(), with_members)
    )]
    OtherCluster {
        /// The data directory.
        directory: PathBuf,
        /// The members of that cluster, if the log lists them.
        found: Option<MemberList>,
    },
    /// The settings conflict with the log's membership.
    #[error("{0}")]
    Config(ConfigError),
    /// The table of known voters cannot be read.
    #[error("{0}")]
    Known(KnownError),
    /// The data directory has lost votes or entries that the other members count on.
    #[error(
        "{directory}: {refusal}; restore this node's most recent data directory, or {}",
        replacement(Some(*.id))
    )]
    Forgot {
        /// The data directory.
        directory: PathBuf,
        /// This node.
        id: NodeId,
        /// The other member's rejection.
        refusal: Rejection,
    },
    /// The state or the committed entries differ from those of most voters.
    #[error(
        "{directory}: {words}; this data directory must not serve again: {}",
        replacement(Some(*.id))
    )]
    Outvoted {
        /// The data directory.
        directory: PathBuf,
        /// This node.
        id: NodeId,
        /// The description of the mismatch.
        words: String,
    },
    /// This node was removed from its cluster.
    #[error(
        "{directory}: node {id} was removed from the cluster; to rejoin, use an empty --data and a \
         new --id (kvorum member add)"
    )]
    Removed {
        /// The data directory.
        directory: PathBuf,
        /// This node.
        id: NodeId,
    },
    /// The cluster secret cannot be used.
    #[error("{0}")]
    Secret(SecretError),
    /// A TLS file cannot be used.
    #[error("{0}")]
    Tls(FileError),
    /// The peer port would be reachable from other machines without authentication.
    #[error(
        "the peer port {address} is reachable from other machines and has no authentication; give \
         all nodes the same --cluster-secret-file, or --peer-tls required"
    )]
    OpenPeerPort {
        /// The address.
        address: String,
    },
    /// The join file, the audit log or the directory of the value files cannot be used.
    #[error("cannot access {path}: {source}; {}", advice(.source))]
    File {
        /// The file.
        path: PathBuf,
        /// The system error.
        r#source: io::Error,
    },
    /// The disk did not complete the last writes during shutdown.
    #[error(
        "stopped before the last log writes completed: the disk did not respond for {patience:?}; \
         no acknowledged write depends on this node's copy of them"
    )]
    LogStuck {
        /// How long the node waited.
        patience: Duration,
    },
    /// A system call that the server needs has failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The action that failed.
        action: &'static str,
        /// The system error.
        r#source: io::Error,
    },
}

impl ServeError {
    /// Returns a function that wraps the I/O error of `action`.
    pub(super) fn system(action: &'static str) -> impl FnOnce(io::Error) -> ServeError {
        move |source| ServeError::System { action, source }
    }

    /// Wraps an I/O error on the join file.
    pub(super) fn note(disk: &dyn Disk, source: io::Error) -> ServeError {
        ServeError::File { path: disk.path(join::NAME), source }
    }

    pub(super) fn new(fatal: Fatal, id: NodeId, directory: &Path) -> ServeError {
        let directory = directory.to_owned();
        match fatal {
            Fatal::Log(error) => ServeError::Log(error),
            Fatal::LogStuck(patience) => ServeError::LogStuck { patience },
            Fatal::DataLost(refusal) if refusal.reason == Reason::Cluster => {
                ServeError::OtherCluster { directory, found: None }
            }
            Fatal::DataLost(refusal) => ServeError::Forgot { directory, id, refusal },
            Fatal::Outvoted(disagreement) => {
                ServeError::Outvoted { directory, id, words: disagreement.to_string() }
            }
            Fatal::Removed => ServeError::Removed { directory, id },
            Fatal::Poll(source) => ServeError::System { action: "wait for events", source },
        }
    }
}

fn with_members(members: &MemberList) -> String {
    format!(", with the members {}", list_members(members))
}
