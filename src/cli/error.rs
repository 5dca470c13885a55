//! The errors of the commands, with their messages and exit codes.

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use kvorum_protocol::LogIndex;

use super::servers::ClientError;
use super::{backup, certificates, pairs, restore, usage};
use kvorum_bench::BenchError;
use kvorum_server::ServeError;
use kvorum_server::config::ConfigError;
use kvorum_storage::archive::ArchiveError;
use kvorum_storage::snapshot::SnapshotError;
use kvorum_storage::wal::WalError;

/// The reason that a command failed.
#[derive(Debug)]
pub(super) enum Error {
    Usage(clap::Error),
    Config(ConfigError),
    Serve(ServeError),
    Client(ClientError),
    Bench(BenchError),
    Wal(WalError),
    Archive(ArchiveError),
    Snapshot(SnapshotError),
    Backup(backup::BackupError),
    Restore(restore::RestoreError),
    Import(pairs::ImportError),
    /// An import, export, comparison or conversion failed.
    Migration(Box<dyn std::error::Error + Send + Sync>),
    Certificates(certificates::CertificatesError),
    /// A command is invalid for the store, and has changed nothing.
    Refused(String),
    /// A move or another change of a sharded store has failed.
    Shard(String),
    /// The key or user does not exist.
    NotFound,
    /// The key's version does not match the condition.
    Conflict(LogIndex),
    /// The lock is held by another process. Holds its value, if known.
    Locked(Option<Vec<u8>>),
    /// A child command cannot be run.
    Start {
        program: OsString,
        source: io::Error,
    },
    /// The exit code of a failure that this command or its child has already printed.
    Exited(u8),
    /// Some nodes did not answer. The output shows which.
    Unreachable,
    /// A demo node failed to start.
    Demo {
        id: u16,
        last_line: String,
    },
    /// A requested port cannot be bound.
    Port {
        port: u16,
        source: io::Error,
    },
    /// There is no password for a new user.
    NoPassword(String),
    /// The user to add already exists.
    UserExists(String),
    /// No server was reachable. Holds the prompt's error line.
    NotConnected(String),
    /// The number of piped requests that failed.
    Failed(u64),
    /// The man pages cannot be written.
    Manual {
        directory: PathBuf,
        source: io::Error,
    },
    /// The terminal cannot be used.
    Terminal(io::Error),
    /// The leadership transfer timed out. Holds the last known leader.
    TransferTimeout(Option<String>),
    Output(io::Error),
}

impl Error {
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Error::Usage(_) | Error::Config(_) | Error::Refused(_) => ExitCode::from(2),
            Error::Client(error) if error.is_wrong_usage() => ExitCode::from(2),
            Error::Bench(error) if error.is_usage() => ExitCode::from(2),
            Error::Restore(restore::RestoreError::Members(_)) => ExitCode::from(2),
            Error::Exited(code) => ExitCode::from(*code),
            Error::Serve(_)
            | Error::Client(_)
            | Error::Bench(_)
            | Error::Wal(_)
            | Error::Archive(_)
            | Error::Snapshot(_)
            | Error::Backup(_)
            | Error::Restore(_)
            | Error::Import(_)
            | Error::Migration(_)
            | Error::Certificates(_)
            | Error::Shard(_)
            | Error::NotFound
            | Error::Conflict(_)
            | Error::Locked(_)
            | Error::Start { .. }
            | Error::NoPassword(_)
            | Error::UserExists(_)
            | Error::Unreachable
            | Error::NotConnected(_)
            | Error::Failed(_)
            | Error::Terminal(_)
            | Error::Manual { .. }
            | Error::Demo { .. }
            | Error::Port { .. }
            | Error::TransferTimeout(_)
            | Error::Output(_) => ExitCode::FAILURE,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Usage(error) => f.write_str(&usage::one_line(error)),
            Error::Config(error) => error.fmt(f),
            Error::Serve(error) => error.fmt(f),
            Error::Client(error) => error.fmt(f),
            Error::Bench(error) => error.fmt(f),
            Error::Wal(error) => error.fmt(f),
            Error::Archive(error) => error.fmt(f),
            Error::Snapshot(error) => error.fmt(f),
            Error::Backup(error) => error.fmt(f),
            Error::Restore(error) => error.fmt(f),
            Error::Import(error) => error.fmt(f),
            Error::Migration(error) => error.fmt(f),
            Error::Certificates(error) => error.fmt(f),
            Error::Refused(message) | Error::Shard(message) => f.write_str(message),
            Error::NotFound => f.write_str("NOT_FOUND"),
            Error::NoPassword(name) => write!(
                f,
                "no password for user {name} and no terminal to prompt on; use --new-password-file"
            ),
            Error::UserExists(name) => {
                write!(f, "user {name} already exists; change it with `kvorum user set {name}`")
            }
            Error::Conflict(version) => write!(f, "CONFLICT version={version}"),
            Error::Locked(None) => f.write_str("LOCKED"),
            Error::Locked(Some(holder)) => write!(f, "LOCKED by {}", holder.escape_ascii()),
            Error::Start { program, source } => {
                write!(f, "cannot run {}: {source}", program.display())
            }
            Error::Exited(code) => write!(f, "the command exited with code {code}"),
            Error::Unreachable => f.write_str("the request failed on at least one server"),
            Error::NotConnected(line) => f.write_str(line.strip_prefix("ERROR ").unwrap_or(line)),
            Error::Failed(1) => f.write_str("1 request failed"),
            Error::Failed(count) => write!(f, "{count} requests failed"),
            Error::Manual { directory, source } => {
                write!(f, "cannot write the man pages to {}: {source}", directory.display())
            }
            Error::Terminal(error) => write!(f, "cannot use the terminal: {error}"),
            Error::Demo { id, last_line } => {
                write!(f, "node {id} failed to start: {last_line}")
            }
            Error::Port { port, source } => {
                write!(f, "cannot listen on port {port}: {source}; choose another --port")
            }
            Error::TransferTimeout(Some(view)) => {
                write!(f, "the leadership transfer timed out: {view}; try again")
            }
            Error::TransferTimeout(None) => f.write_str("the cluster has no leader; try again"),
            Error::Output(error) => write!(f, "cannot write to standard output: {error}"),
        }
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Error {
        Error::Config(error)
    }
}

impl From<ServeError> for Error {
    fn from(error: ServeError) -> Error {
        match error {
            ServeError::Config(error) => Error::Config(error),
            error => Error::Serve(error),
        }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        Error::Client(error)
    }
}

impl From<BenchError> for Error {
    fn from(error: BenchError) -> Error {
        match error {
            BenchError::Print(error) => Error::Output(error),
            error => Error::Bench(error),
        }
    }
}

impl From<WalError> for Error {
    fn from(error: WalError) -> Error {
        match error {
            WalError::Output { source } => Error::Output(source),
            error => Error::Wal(error),
        }
    }
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Error {
        Error::Snapshot(error)
    }
}

impl From<backup::BackupError> for Error {
    fn from(error: backup::BackupError) -> Error {
        Error::Backup(error)
    }
}

impl From<ArchiveError> for Error {
    fn from(error: ArchiveError) -> Error {
        Error::Archive(error)
    }
}

impl From<restore::RestoreError> for Error {
    fn from(error: restore::RestoreError) -> Error {
        Error::Restore(error)
    }
}

impl From<pairs::ImportError> for Error {
    fn from(error: pairs::ImportError) -> Error {
        Error::Import(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Output(error)
    }
}
