//! The command line: `kvorum serve` (also plain `kvorum`) and the other subcommands.
//!
//! Exit codes:
//!
//! - 0: success.
//! - 1: failure, with the reason in one line on standard error.
//! - 2: an invalid command line or configuration, or a request that is invalid for the cluster.

mod access;
mod backup;
mod certificates;
mod client;
mod demo;
mod list;
mod lock;
mod manual;
mod member;
mod pair;
mod pairs;
mod partial;
mod progress;
mod prompt;
mod repair;
mod restore;
mod serve;
mod servers;
mod snapshot;
mod status;
mod supervisor;
mod top;
mod transfer;
mod user;
mod wal;
mod watch;

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory as _, Parser, Subcommand};
use kvorum_protocol::LogIndex;

use crate::bench::{self, BenchError};
use crate::config::{ConfigError, ServeFlags};
use crate::server::{self, ServeError, Tone};
use crate::snapshot::SnapshotError;
use crate::wal::WalError;
use access::AccessFlags;
use servers::{ClientError, servers_named, with_port};
use wal::WalCommand;

/// A replicated key-value server: durable before acknowledged, linearizable by default.
///
/// `kvorum` alone is `kvorum serve`.
#[derive(Debug, Parser)]
#[command(name = "kvorum", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(flatten)]
    serve: ServeFlags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node
    ///
    /// Every flag can also come from the environment (KVORUM_LISTEN for --listen; lists with
    /// commas) and from the TOML file that --config names (listen = "..."; lists as arrays). A flag
    /// beats the environment, the environment beats the file. A SIZE is in bytes or has a unit:
    /// k, m, g are powers of 1000; kb, mb, gb and KiB, MiB, GiB are powers of 1024. Logs go to
    /// standard error.
    Serve(Box<ServeFlags>),
    /// Print the value of a key
    ///
    /// The value goes to standard output as it is, with a line end behind it. Exit code 1 and
    /// NOT_FOUND on standard error when the key is absent.
    Get(client::GetFlags),
    /// Store a value under a key
    ///
    /// With a condition that does not hold nothing is stored: exit code 1, and CONFLICT with the
    /// version of the key on standard error.
    Set(client::SetFlags),
    /// Remove keys, all at once or none
    ///
    /// Exit code 1 and NOT_FOUND on standard error when none of them was there.
    Delete(client::DeleteFlags),
    /// Add to the number that a key holds, and print the sum
    ///
    /// An absent key counts as 0.
    Incr(client::IncrFlags),
    /// Let a key end by itself after some time, or never
    ///
    /// Exit code 1 and NOT_FOUND on standard error when the key is absent.
    Expire(client::ExpireFlags),
    /// Print how many seconds a key still lasts, or none when it stays
    ///
    /// Exit code 1 and NOT_FOUND on standard error when the key is absent.
    Ttl(client::TtlFlags),
    /// Print the keys that begin with a prefix, in order
    ///
    /// One key a line, with the escapes of the text protocol for a line end or other bytes that are
    /// not for a terminal.
    List(list::ListFlags),
    /// Print what happens to the keys that begin with a prefix, as it happens
    ///
    /// One line for each change, as in the text protocol: SET version key value, DELETE version
    /// key, EXPIRED version key. It goes on when servers die. RESET says that not every change can
    /// be told any more: then all keys that there are follow, and other keys are gone.
    ///
    /// A command finds the change in WATCH_KIND (set, deleted, expired, evicted or reset),
    /// WATCH_KEY, WATCH_VERSION and WATCH_VALUE, and the value on its standard input, too: those of
    /// more than 100000 bytes, or with a zero byte, stand only there.
    Watch(watch::WatchFlags),
    /// Run a command while this machine has a lock, and no other does
    ///
    /// Waits for the lock, runs the command in its own process group, and holds the lock until all
    /// its processes have exited. They get the signals sent to this program, and KVORUM_LOCK_NAME
    /// and KVORUM_LOCK_TOKEN. If the lock cannot be renewed, they get SIGTERM and then SIGKILL
    /// before it expires. The exit code is the command's, but never 0 after a lost lock. It is 1,
    /// with LOCKED and the holder on standard error, if the lock was not free within --wait.
    Lock(lock::LockFlags),
    #[command(hide = true)]
    Supervise(supervisor::SuperviseFlags),
    /// Show the state of all members as a table
    ///
    /// The servers that are named are asked first, then the members that they name. The role of one
    /// that does not answer is `silent`; the exit code is 1 when that is one of --servers. It is
    /// `removed`, and no failure, when the members have changed and none is there any more.
    Status(status::StatusFlags),
    /// Show what the members do now: load, lag, the hottest commands and keys
    ///
    /// Refreshed each second; q or Ctrl-C ends it. Keys are found by samples of the requests.
    /// Without a terminal it prints one frame, as with --once.
    Top(top::TopFlags),
    /// Show, add and remove members, one at a time, while the cluster works
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Show, add, change and remove users, who log in with a password
    #[command(subcommand)]
    User(user::UserCommand),
    /// Hand leadership over, and wait until it has moved
    ///
    /// Exit code 1 when it has not moved within --timeout-ms.
    Transfer(transfer::TransferFlags),
    /// Talk to a cluster at a prompt, or line by line from a pipe
    ///
    /// Takes the verbs of the text protocol: HELP lists them. On a terminal it has a history and
    /// completes words; from a pipe every line gets one reply line, and the exit code is 1 when a
    /// request has failed. It follows the leader when a write needs one, and goes to another server
    /// when its own is gone. A write whose connection was lost is not sent again, and the reply
    /// says so.
    Cli(prompt::PromptFlags),
    /// Run three nodes on this machine, to try things out
    ///
    /// Their data is in a temporary directory and goes with them. Prints how to talk to them, and
    /// who leads, dies and comes back, as it happens.
    Demo(demo::DemoFlags),
    #[command(hide = true)]
    DemoNode(Box<demo::NodeFlags>),
    Bench(Box<BenchFlags>),
    /// Read a log without changing it
    ///
    /// Works beside a running node, and on a copy of its directory.
    #[command(subcommand)]
    Wal(WalCommand),
    /// Give up what is damaged in the log of a cluster's member, for the others to fill it again
    ///
    /// The member must be stopped; a sound log is left as it is. What it has promised, votes and
    /// acknowledged entries, is not forgotten: where that can not be told any more, nothing is
    /// changed, the exit code is 1, and the member has to be replaced.
    Repair(repair::RepairFlags),
    /// Make certificates for TLS, for those who have none
    #[command(subcommand)]
    Certificates(certificates::CertificatesCommand),
    /// Have nodes take a snapshot now, or check one
    ///
    /// Every server that is named takes one of its present state, and its index is printed when
    /// that is durable. Nodes do so by themselves too, as their logs grow.
    Snapshot(snapshot::SnapshotFlags),
    /// Copy all data of a running cluster to a file
    ///
    /// The data of one moment, with everything that was acknowledged before, from the first of the
    /// servers that answers. FILE is there when it is whole and checked, and not before.
    Backup(backup::BackupFlags),
    /// Make a data directory for a new cluster from a backup
    ///
    /// No node of the old cluster can join the new one. Prints how to start it. For several nodes,
    /// restore each of them from the same file, with its own --id and the same --member list.
    Restore(restore::RestoreFlags),
    /// Write all keys and values of one moment as JSON lines
    ///
    /// One object a line: {"key":"k","value":"v"}. Bytes that are not UTF-8 are in base64, under
    /// key_base64 or value_base64. A database other than 0 is in "database", and an expiry time in
    /// "expires_at_ms". Locks and other leased keys are left out unless --include-leased is given.
    Export(pairs::ExportFlags),
    /// Store the keys and values of JSON lines, as export writes them, or of a JSON array
    ///
    /// The text is UTF-8 or UTF-16. A key expires by ttl, ttl_ms, expires_at or expires_at_ms.
    /// Existing keys are overwritten. An invalid line stops the import, with exit code 1.
    Import(pairs::ImportFlags),
    /// Print what a shell needs to complete the words of this program
    ///
    /// bash: source <(kvorum completions bash), in ~/.bashrc. zsh: kvorum completions zsh to a file
    /// _kvorum in a directory of $fpath. fish: kvorum completions fish to
    /// ~/.config/fish/completions/kvorum.fish.
    Completions(manual::CompletionsFlags),
    /// Print the manual page, or write the pages of all commands to a directory
    ///
    /// kvorum man | man -l - shows it. In a directory such as /usr/local/share/man/man1 the pages
    /// are found by man kvorum, man kvorum-serve and so on.
    Man(manual::ManFlags),
}

#[derive(Debug, clap::Args)]
struct BenchFlags {
    #[command(flatten)]
    args: bench::Args,
    #[command(flatten)]
    access: AccessFlags,
}

/// The reason that a command failed.
#[derive(Debug)]
enum Error {
    Usage(clap::Error),
    Config(ConfigError),
    Serve(ServeError),
    Client(ClientError),
    Bench(BenchError),
    Wal(WalError),
    Snapshot(SnapshotError),
    Backup(backup::BackupError),
    Restore(restore::RestoreError),
    Import(pairs::ImportError),
    Certificates(certificates::CertificatesError),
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
    /// The child command exited with this code, and has printed its own error.
    Ended(u8),
    /// Some nodes did not answer. The output shows which.
    Silent,
    /// A demo node failed to start.
    Demo {
        id: u16,
        last_words: String,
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
    NotMoved(Option<String>),
    Output(io::Error),
}

impl Error {
    fn exit_code(&self) -> ExitCode {
        match self {
            Error::Usage(_) | Error::Config(_) => ExitCode::from(2),
            Error::Client(error) if error.is_wrong_usage() => ExitCode::from(2),
            Error::Bench(error) if error.is_usage() => ExitCode::from(2),
            Error::Restore(restore::RestoreError::Members(_)) => ExitCode::from(2),
            Error::Ended(code) => ExitCode::from(*code),
            Error::Serve(_)
            | Error::Client(_)
            | Error::Bench(_)
            | Error::Wal(_)
            | Error::Snapshot(_)
            | Error::Backup(_)
            | Error::Restore(_)
            | Error::Import(_)
            | Error::Certificates(_)
            | Error::NotFound
            | Error::Conflict(_)
            | Error::Locked(_)
            | Error::Start { .. }
            | Error::NoPassword(_)
            | Error::UserExists(_)
            | Error::Silent
            | Error::NotConnected(_)
            | Error::Failed(_)
            | Error::Terminal(_)
            | Error::Manual { .. }
            | Error::Demo { .. }
            | Error::Port { .. }
            | Error::NotMoved(_)
            | Error::Output(_) => ExitCode::FAILURE,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Usage(error) => f.write_str(&one_line(&error.render().to_string())),
            Error::Config(error) => error.fmt(f),
            Error::Serve(error) => error.fmt(f),
            Error::Client(error) => error.fmt(f),
            Error::Bench(error) => error.fmt(f),
            Error::Wal(error) => error.fmt(f),
            Error::Snapshot(error) => error.fmt(f),
            Error::Backup(error) => error.fmt(f),
            Error::Restore(error) => error.fmt(f),
            Error::Import(error) => error.fmt(f),
            Error::Certificates(error) => error.fmt(f),
            Error::NotFound => f.write_str("NOT_FOUND"),
            Error::NoPassword(name) => write!(
                f,
                "there is no password for {name}, and no terminal to ask at: give \
                 --new-password-file"
            ),
            Error::UserExists(name) => {
                write!(f, "there is a user {name}; `kvorum user set {name} RULES...` changes it")
            }
            Error::Conflict(version) => write!(f, "CONFLICT version={version}"),
            Error::Locked(None) => f.write_str("LOCKED"),
            Error::Locked(Some(holder)) => write!(f, "LOCKED by {}", holder.escape_ascii()),
            Error::Start { program, source } => {
                write!(f, "the command {} can not be run: {source}", program.display())
            }
            Error::Ended(code) => write!(f, "the command has ended with exit code {code}"),
            Error::Silent => f.write_str("not every server answered"),
            Error::NotConnected(line) => f.write_str(line.strip_prefix("ERROR ").unwrap_or(line)),
            Error::Failed(1) => f.write_str("a request has failed"),
            Error::Failed(count) => write!(f, "{count} requests have failed"),
            Error::Manual { directory, source } => {
                write!(f, "{}: can not write the manual: {source}", directory.display())
            }
            Error::Terminal(error) => write!(f, "the terminal: {error}"),
            Error::Demo { id, last_words } => {
                write!(f, "node {id} does not start: {last_words}")
            }
            Error::Port { port, source } => {
                write!(f, "port {port} of this machine: {source}: choose another --port")
            }
            Error::NotMoved(Some(view)) => {
                write!(f, "leadership has not moved in time: {view}; try again")
            }
            Error::NotMoved(None) => f.write_str("no node knows a leader; try again"),
            Error::Output(error) => write!(f, "standard output: {error}"),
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

/// Runs the command line of this process.
#[must_use]
pub fn main() -> ExitCode {
    let result = match parse(std::env::args_os().collect()) {
        Ok(cli) => run(cli),
        // --help and --version come this way too.
        Err(text) if !text.use_stderr() => text.print().map_err(Error::Output),
        Err(error) => Err(Error::Usage(error)),
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe on purpose, as `head` does.
        Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            error.exit_code()
        }
    };
    server::finish_log();
    code
}

fn parse(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    let command = words.get(1).cloned();
    Cli::try_parse_from(words).map_err(|mut error| {
        // Users of other programs expect `--port`, but here the port is part of an address.
        let name = error.get(ContextKind::InvalidArg);
        if matches!(name, Some(ContextValue::String(name)) if name == "--port" || name == "-p") {
            let serves = command
                .is_none_or(|word| word == "serve" || word.as_encoded_bytes().starts_with(b"-"));
            let meant = if serves { "--listen HOST:PORT" } else { "--servers HOST:PORT" };
            error.insert(ContextKind::SuggestedArg, ContextValue::String(meant.to_owned()));
        }
        error
    })
}

fn run(cli: Cli) -> Result<(), Error> {
    match cli.command {
        None => serve::run(&cli.serve),
        Some(Command::Serve(flags)) => serve::run(&flags),
        Some(Command::Get(flags)) => client::get(&flags),
        Some(Command::Set(flags)) => client::set(&flags),
        Some(Command::Delete(flags)) => client::delete(&flags),
        Some(Command::Incr(flags)) => client::incr(&flags),
        Some(Command::Expire(flags)) => client::expire(&flags),
        Some(Command::Ttl(flags)) => client::ttl(&flags),
        Some(Command::List(flags)) => list::run(&flags),
        Some(Command::Watch(flags)) => watch::run(&flags),
        Some(Command::Lock(flags)) => lock::run(&flags),
        Some(Command::Supervise(flags)) => supervisor::run(&flags),
        Some(Command::Status(flags)) => status::run(&flags),
        Some(Command::Top(flags)) => top::run(&flags),
        Some(Command::Member(command)) => member::run(&command),
        Some(Command::User(command)) => user::run(&command),
        Some(Command::Transfer(flags)) => transfer::run(&flags),
        Some(Command::Cli(flags)) => prompt::run(&flags),
        Some(Command::Demo(flags)) => demo::run(&flags),
        Some(Command::DemoNode(flags)) => demo::run_node(&flags),
        Some(Command::Bench(mut flags)) => {
            let args = &mut flags.args;
            args.servers = servers_named(&args.servers);
            for server in &mut args.beside {
                *server = with_port(server);
            }
            args.access = flags.access.options().map_err(ClientError::from)?;
            Ok(bench::run(args)?)
        }
        Some(Command::Wal(command)) => wal::run(&command),
        Some(Command::Repair(flags)) => repair::run(&flags),
        Some(Command::Certificates(command)) => certificates::run(&command),
        Some(Command::Snapshot(flags)) => snapshot::run(&flags),
        Some(Command::Backup(flags)) => backup::run(&flags),
        Some(Command::Restore(flags)) => restore::run(&flags),
        Some(Command::Export(flags)) => pairs::export(&flags),
        Some(Command::Import(flags)) => pairs::import(&flags),
        Some(Command::Completions(flags)) => manual::completions(&flags, &Cli::command()),
        Some(Command::Man(flags)) => manual::man(&flags, Cli::command()),
    }
}

fn print_error(error: &Error) {
    match error {
        Error::Ended(_) => {}
        Error::NotFound | Error::Conflict(_) | Error::Locked(_) => {
            server::say(format!("{error}\n").as_bytes());
        }
        error => server::say_event(Tone::Error, &error.to_string()),
    }
}

/// Condenses clap's message to one line: the error, the tips and a pointer to `--help`.
fn one_line(message: &str) -> String {
    let before_usage = message.split("Usage:").next().unwrap_or(message);
    let lines = before_usage
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with("For more information"));
    let mut words: Vec<&str> = lines.collect();
    if let Some(first) = words.first_mut() {
        *first = first.strip_prefix("error: ").unwrap_or(first);
    }
    format!(
        "{} (see '{} --help')",
        words.join(" ").replace(" tip:", "; tip:"),
        Cli::command().get_name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_error(words: &[&str]) -> String {
        let words = ["kvorum"].iter().chain(words).map(OsString::from).collect();
        let error = parse(words).unwrap_err();
        assert!(error.use_stderr());
        Error::Usage(error).to_string()
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_word_serve_may_be_left_out() {
        let cli = Cli::try_parse_from(["kvorum", "--listen", "a:1"]).unwrap();
        assert_eq!(cli.serve.listen.as_deref(), Some("a:1"));
        assert!(cli.command.is_none());
        assert!(Cli::try_parse_from(["kvorum", "--listen", "a:1", "get", "k"]).is_err());
    }

    #[test]
    fn wrong_usage_is_told_in_one_line() {
        for (words, expected) in [
            (&["--lissen", "a:1"][..], "unexpected argument '--lissen' found"),
            (&["--lissen", "a:1"], "'--listen'"),
            (&["--port", "7000"], "'--listen HOST:PORT'"),
            (&["serve", "--port=7000"], "'--listen HOST:PORT'"),
            (&["get", "--port", "7000", "k"], "'--servers HOST:PORT'"),
            (&["get"], "<KEY>"),
            (&["serve", "--id"], "--id <N>"),
            (&["serve", "--id", "1", "--id", "2"], "cannot be used multiple times"),
            (&["gett", "k"], "unrecognized subcommand 'gett'"),
        ] {
            let line = usage_error(words);
            assert!(!line.contains('\n') && line.contains(expected), "{line}");
        }
    }
}
