//! The connection flags, timeouts and error messages shared by the client commands.

use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::access::{AccessFlags, PasswordError};
use crate::client::{
    CallOptions, Calls, Cause, Client, Connection, ConnectionError, Error, ErrorKind, Options,
};
use crate::config::LISTEN_DEFAULT;

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// The timeout for checking that the servers belong to one cluster.
const CHECK_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub(super) struct ClientFlags {
    /// Servers of the cluster, with commas between them; one that lives is enough. Port 6379 may be
    /// left out
    #[arg(
        long,
        env = "KVORUM_SERVERS",
        hide_env_values = true,
        value_delimiter = ',',
        value_parser = server,
        value_name = "HOST:PORT,...",
        default_value = LISTEN_DEFAULT,
    )]
    servers: Vec<String>,

    /// How long to try; a server's own timeout for a quorum is 5000 ms
    #[arg(long, value_name = "MS", default_value_t = 6000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400_000))]
    pub timeout_ms: u64,

    #[command(flatten)]
    access: AccessFlags,
}

/// Why a client command has no result.
#[derive(Debug)]
pub(super) enum ClientError {
    /// The call failed.
    Call(Error),
    /// Standard input cannot be read.
    Input(io::Error),
    /// The command does not run under `kvorum lock`.
    NoLock,
    /// There is no password.
    Password(PasswordError),
}

impl ClientError {
    /// Whether the request is invalid, according to the client or a server.
    pub(super) fn is_wrong_usage(&self) -> bool {
        matches!(self, ClientError::NoLock | ClientError::Password(_))
            || matches!(self, ClientError::Call(error) if error.kind() == ErrorKind::WrongUsage
            && *error.cause() != Cause::CommandFailed
            && (error.server().is_none() || *error.cause() == Cause::BadRequest))
    }
}

impl From<PasswordError> for ClientError {
    fn from(error: PasswordError) -> ClientError {
        ClientError::Password(error)
    }
}

impl From<Error> for ClientError {
    fn from(error: Error) -> ClientError {
        ClientError::Call(error)
    }
}

/// A server's error starts with its code, as in the text protocol.
impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = match self {
            ClientError::Call(error) => error,
            ClientError::Input(error) => return write!(f, "standard input: {error}"),
            ClientError::NoLock => return f.write_str("there is no kvorum lock around this"),
            ClientError::Password(error) => return error.fmt(f),
        };
        let Some(message) = error.message() else { return error.fmt(f) };
        match error.cause() {
            Cause::NoLeader => write!(f, "NO_LEADER {message}")?,
            Cause::CommandFailed => f.write_str(message)?,
            Cause::LoginRequired => {
                f.write_str("LOGIN_REQUIRED log in with --user NAME, or give --password-file")?;
            }
            cause => write!(f, "{cause} {message}")?,
        }
        match error.kind() {
            ErrorKind::NotApplied => f.write_str("; nothing was applied"),
            ErrorKind::OutcomeUnknown => f.write_str("; the write may or may not be applied"),
            ErrorKind::WrongUsage => Ok(()),
        }
    }
}

/// A connected client and the deadline of one command.
pub(super) struct Connected {
    pub(super) client: Client,
    pub(super) deadline: Instant,
}

impl Connected {
    /// Returns calls that time out at the command's deadline.
    pub(super) fn calls(&self) -> Calls<'_> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.client.with(CallOptions { timeout: Some(left), ..CallOptions::default() })
    }
}

impl ClientFlags {
    pub(super) fn servers(&self) -> Vec<String> {
        servers_named(&self.servers)
    }

    /// Connects to the cluster and checks all servers that answer. Retries while none does, as in a
    /// cluster that is starting.
    pub(super) fn client(&self) -> Result<Client, ClientError> {
        let options = self.options()?;
        let deadline = self.deadline();
        loop {
            let error = match Client::connect_to_all(self.servers(), options.clone()) {
                Ok(client) => return Ok(client),
                Err(error) => error,
            };
            let may_come = error.kind() == ErrorKind::NotApplied && !error.is_lasting();
            if !may_come || Instant::now() + PAUSE >= deadline {
                return Err(error.into());
            }
            pause();
        }
    }

    /// Returns a client without contacting the servers, which may belong to different clusters.
    pub(super) fn client_of_any(&self) -> Result<Client, ClientError> {
        Ok(Client::new(self.servers(), self.options()?)?)
    }

    /// Like `client`, for sequential calls that share one deadline.
    pub(super) fn connect(&self) -> Result<Connected, ClientError> {
        let deadline = self.deadline();
        Ok(Connected { client: self.client()?.one_at_a_time(), deadline })
    }

    /// Fails if the servers that answer promptly belong to different clusters.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        let servers = self.servers();
        if servers.len() == 1 {
            return Ok(());
        }
        let options = Options { timeout: CHECK_TIMEOUT, ..self.options()? };
        match Client::connect_to_all(servers, options) {
            Err(error) if error.is_of_another_cluster() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns the deadline for an operation that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.timeout_ms)
    }

    /// Converts the flags to client library options.
    pub(super) fn options(&self) -> Result<Options, ClientError> {
        let timeout = Duration::from_millis(self.timeout_ms);
        Ok(Options { timeout, ..self.access.options()? })
    }

    /// A connection to one server, whatever cluster it belongs to.
    pub(super) fn open(&self, server: &str) -> Result<Connection, String> {
        let options = self.options().map_err(|error| error.to_string())?;
        let open = Connection::open_with(server, &options, self.deadline());
        open.map_err(|error: ConnectionError| error.to_string())
    }

    /// Passes the servers, TLS settings and credentials to a child process in `KVORUM_*` variables.
    pub(super) fn hand_on(&self, command: &mut Command) {
        command.env("KVORUM_SERVERS", self.servers().join(","));
        self.access.hand_on(command);
    }

    /// The STATUS lines of all servers, asked at once.
    pub(super) fn statuses(&self, client: &Client) -> Vec<(String, Result<String, Error>)> {
        ask_all(self.servers(), |server| client.status(server))
    }
}

/// Calls `ask` for all servers in parallel.
pub(super) fn ask_all<T: Send>(
    servers: Vec<String>,
    ask: impl Fn(&str) -> T + Sync,
) -> Vec<(String, T)> {
    let ask = &ask;
    thread::scope(|scope| {
        let asked = servers.into_iter().map(|server| {
            let name = server.clone();
            (server, scope.spawn(move || ask(&name)))
        });
        let asked: Vec<_> = asked.collect();
        let answers = asked
            .into_iter()
            .map(|(server, answer)| (server, answer.join().expect("asking does not panic")));
        answers.collect()
    })
}

/// Validates one of `--servers`. An empty one is accepted, because it may be an empty variable.
fn server(word: &str) -> Result<String, String> {
    let address = with_port(word);
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    match port {
        None | Some(0) if !word.is_empty() => {
            Err("it is not HOST:PORT, such as 127.0.0.1:6379".into())
        }
        _ => Ok(word.to_owned()),
    }
}

/// Returns the servers from `--servers` or its variable. An empty variable counts as unset, as for
/// `kvorum serve`.
pub(super) fn servers_named(given: &[String]) -> Vec<String> {
    let servers = servers_of(given, std::env::var_os("KVORUM_SERVERS").as_deref());
    servers.iter().map(|server| with_port(server)).collect()
}

/// Returns the given servers, or the default if they come from an empty `variable`.
fn servers_of(given: &[String], variable: Option<&OsStr>) -> Vec<String> {
    match given {
        [server] if server.is_empty() && variable.is_some_and(OsStr::is_empty) => {
            vec![LISTEN_DEFAULT.to_owned()]
        }
        servers => servers.to_vec(),
    }
}

/// Appends the default port unless the address has one.
pub(super) fn with_port(server: &str) -> String {
    let (_, port) = LISTEN_DEFAULT.rsplit_once(':').expect("host:port");
    match server.rsplit_once(':') {
        _ if server.is_empty() => String::new(),
        None => format!("{server}:{port}"),
        _ if server.ends_with(']') => format!("{server}:{port}"),
        Some((host, _)) if host.contains(':') && !host.ends_with(']') => {
            format!("[{server}]:{port}")
        }
        Some(_) => server.to_owned(),
    }
}

/// Sleeps for one polling interval.
pub(super) fn pause() {
    pause_until(Instant::now() + PAUSE);
}

/// Sleeps until the given time.
pub(super) fn pause_until(until: Instant) {
    thread::sleep(until.saturating_duration_since(Instant::now()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_variable_is_not_set() {
        let of = |given: &str, variable: Option<&str>| {
            servers_of(&[given.to_owned()], variable.map(OsStr::new))
        };
        assert_eq!(of("", Some("")), [LISTEN_DEFAULT]);
        assert_eq!(of("", Some("a:1")), [""], "an empty flag names no server");
        assert_eq!(of("a:1", Some("")), ["a:1"]);
    }

    #[test]
    fn what_has_no_port_is_no_server() {
        for wrong in ["127.0.0.1:99999", "127.0.0.1:0", "a:b", "a:"] {
            assert!(server(wrong).is_err(), "{wrong}");
        }
        for right in ["", "a", "a:1", "::1", "[::1]", "[::1]:7000"] {
            assert_eq!(server(right).as_deref(), Ok(right));
        }
    }

    #[test]
    fn the_default_port_may_be_left_out() {
        for (given, expected) in [
            ("127.0.0.1", "127.0.0.1:6379"),
            ("db.example", "db.example:6379"),
            ("::1", "[::1]:6379"),
            ("[::1]", "[::1]:6379"),
            ("[::1]:7000", "[::1]:7000"),
            ("a:1", "a:1"),
            ("", ""),
        ] {
            assert_eq!(with_port(given), expected);
        }
    }
}
