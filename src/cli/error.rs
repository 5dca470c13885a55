//! The errors of the commands, with their messages and exit codes.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use kvorum_bench::BenchError;
use kvorum_config::ConfigError;
use kvorum_machine::Error as MachineError;
use kvorum_protocol::LogIndex;
use kvorum_server::ServeError;
use kvorum_storage::archive::ArchiveError;
use kvorum_storage::snapshot::SnapshotError;
use kvorum_storage::wal::WalError;

use crate::servers::ClientError;

/// The reason that a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{}", one_line(.0))]
    Usage(clap::Error),
    #[error("{0}")]
    Config(#[from] ConfigError),
    #[error("{0}")]
    Serve(ServeError),
    #[error("{}", .0.with_remedy())]
    Client(#[from] ClientError),
    #[error("{0}")]
    Bench(BenchError),
    #[error("{0}")]
    Wal(WalError),
    #[error("{0}")]
    Archive(#[from] ArchiveError),
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    /// The error of one subcommand.
    #[error("{0}")]
    Command(Box<dyn std::error::Error + Send + Sync>),
    /// The command is invalid, and has changed nothing.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Shard(String),
    #[error("NOT_FOUND")]
    NotFound,
    #[error("CONFLICT version={0}")]
    Conflict(LogIndex),
    /// The lock is held by another process. Holds its value, if known.
    #[error(
        "LOCKED{}",
        .0.as_ref().map_or(String::new(), |it| format!(" by {}", it.escape_ascii()))
    )]
    Locked(Option<Vec<u8>>),
    #[error("cannot run {}: {source}", .program.display())]
    Start { program: OsString, source: io::Error },
    /// The exit code of a failure that this command or its child has already printed.
    #[error("the command exited with code {0}")]
    Exited(u8),
    #[error("the request failed on at least one server")]
    Unreachable,
    #[error("node {id} failed to start: {last_line}")]
    Demo { id: u16, last_line: String },
    #[error("cannot listen on port {port}: {source}; choose another --port")]
    Port { port: u16, source: io::Error },
    #[error("no password for user {0} and no terminal to prompt on; use --new-password-file")]
    NoPassword(String),
    #[error("user {0} already exists; change it with `kvorum user set {0}`")]
    UserExists(String),
    /// No server was reachable. Holds the prompt's error line.
    #[error("{}", .0.strip_prefix("ERROR ").unwrap_or(.0))]
    NotConnected(String),
    #[error("cannot write the man pages to {directory}: {source}")]
    Manual { directory: PathBuf, source: io::Error },
    #[error("cannot use the terminal: {0}")]
    Terminal(io::Error),
    /// The leadership transfer timed out. Holds the last known leader.
    #[error("the leadership transfer timed out: {0}; try again")]
    TransferTimeout(String),
    #[error("cannot {action}: {source}")]
    System { action: String, source: io::Error },
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// The reader of a `Listing` has closed the pipe, as `head` does. The
    /// command ends successfully.
    #[error("standard output is closed")]
    ListingClosed,
}

impl Error {
    /// Returns a function that describes the failure of `action`, such as "start a thread".
    pub fn system(action: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        |source| Error::System { action: action.into(), source }
    }

    /// Converts the error of a write to a `Listing`.
    pub fn of_listing(error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Error::ListingClosed,
            _ => Error::Output(error),
        }
    }

    pub fn exit_code(&self) -> ExitCode {
        match self {
            Error::Usage(_) | Error::Config(_) | Error::Refused(_) => ExitCode::from(2),
            Error::Client(error) if error.is_wrong_usage() => ExitCode::from(2),
            Error::Bench(error) if error.is_usage() => ExitCode::from(2),
            Error::Exited(code) => ExitCode::from(*code),
            _ => ExitCode::FAILURE,
        }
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

impl From<MachineError> for Error {
    fn from(error: MachineError) -> Error {
        match error {
            MachineError::Refused(message) => Error::Refused(message),
            MachineError::Failed(_) | MachineError::NoLeader => Error::Shard(error.to_string()),
            MachineError::Call(error) => Error::Client(error.into()),
            MachineError::Serve(error) => error.into(),
            MachineError::MemberExited(code) => Error::Exited(code),
        }
    }
}

impl From<BenchError> for Error {
    fn from(error: BenchError) -> Error {
        match error {
            // The report follows the run.
            BenchError::Print(error) => Error::of_listing(error),
            error => Error::Bench(error),
        }
    }
}

impl From<WalError> for Error {
    fn from(error: WalError) -> Error {
        match error {
            WalError::Output { source } => Error::of_listing(source),
            error => Error::Wal(error),
        }
    }
}

/// Condenses clap's message to one line: the error, the tips and a pointer to `--help`.
pub fn one_line(error: &clap::Error) -> String {
    let message = error.render().to_string();
    let (problem, usage) = message.split_once("Usage:").unwrap_or((&message, "kvorum"));
    let lines = problem.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("For more information"));
    let problem = lines.collect::<Vec<_>>().join(" ").replace(" tip:", "; tip:");
    let is_name = |word: &&str| word.starts_with(|first: char| first.is_ascii_lowercase());
    let usage = usage.trim_start().lines().next().unwrap_or_default();
    let command = usage.split(' ').take_while(is_name).collect::<Vec<_>>().join(" ");
    format!("{} (see '{command} --help')", problem.strip_prefix("error: ").unwrap_or(&problem))
}
