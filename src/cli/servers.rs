//! The connection flags, timeouts and error messages shared by the client commands.

use std::fmt;
use std::io;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use kvorum_client::{
    CallOptions, Calls, Cause, Client, Connection, ConnectionError, Error, ErrorKind, Failure,
    Options, Quorum,
};
use kvorum_config::LISTEN_DEFAULT;

use crate::access::{AccessFlags, PasswordError};
use crate::address::{UrlSettings, parse_servers};

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// The timeout for checking that the servers belong to one cluster.
const CHECK_TIMEOUT: Duration = Duration::from_millis(300);

/// The timeout for finding out which group a server belongs to.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// The same as `--servers`.
const SERVERS: &str = "KVORUM_SERVERS";

#[derive(Debug, clap::Args)]
struct RawClientFlags {
    /// Comma-separated servers; one reachable server is enough. Each is HOST:PORT, HOST, PORT,
    /// redis[s]://[USER:PASSWORD@]HOST[:PORT], or /PATH or ./PATH of a Unix domain socket
    ///
    /// The credentials and TLS of a URL apply to all servers. Percent-encode special characters,
    /// such as % as %25. Other local users can see a password in an argument.
    #[arg(short = 'u', long, env = SERVERS, hide_env_values = true, value_name = "LIST")]
    #[arg(default_value = LISTEN_DEFAULT)]
    servers: Vec<String>,

    /// Server port; the host is 127.0.0.1 unless --servers is given [default: 6379]
    ///
    /// Overrides KVORUM_SERVERS. With --servers, it applies to the servers without a port.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,

    /// Timeout, including retries; servers wait up to 5000 ms for a quorum by default
    #[arg(long, value_name = "MS", default_value_t = 6000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400_000))]
    timeout_ms: u64,

    #[command(flatten)]
    access: AccessFlags,
}

/// The validated connection flags.
#[derive(Debug)]
pub(super) struct ClientFlags {
    /// Each is `HOST:PORT` or a path.
    servers: Vec<String>,
    pub timeout_ms: u64,
    access: AccessFlags,
    /// Replaces `access` if the flags are not from a command line.
    options: Option<Options>,
}

impl clap::Args for ClientFlags {
    fn augment_args(command: clap::Command) -> clap::Command {
        RawClientFlags::augment_args(command.next_help_heading("Connection"))
            .next_help_heading(None)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        ClientFlags::augment_args(command)
    }
}

impl FromArgMatches for ClientFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ClientFlags, clap::Error> {
        let RawClientFlags { mut servers, port, timeout_ms, mut access } =
            RawClientFlags::from_arg_matches(matches)?;
        let has_flag = matches.value_source("servers") == Some(ValueSource::CommandLine);
        if let Some(port) = port.filter(|_| !has_flag) {
            servers = vec![port.to_string()];
        }
        (servers, access.url) = resolve(&servers, port)?;
        Ok(ClientFlags { servers, timeout_ms, access, options: None })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        ClientFlags::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// Parses the values of `--servers` or its variable. An empty variable counts as unset, as for
/// `kvorum serve`.
pub(super) fn resolve(
    values: &[String],
    port: Option<u16>,
) -> Result<(Vec<String>, UrlSettings), clap::Error> {
    let list = values.join(",");
    let is_variable = std::env::var(SERVERS).is_ok_and(|variable| variable == list);
    let list = if is_variable && list.is_empty() { LISTEN_DEFAULT } else { &list };
    let source = if is_variable { SERVERS } else { "--servers" };
    parse_servers(list, port).map_err(|reason| invalid(source, reason))
}

/// Returns a usage error that does not quote the value.
pub(super) fn invalid(source: &str, reason: &str) -> clap::Error {
    clap::Error::raw(clap::error::ErrorKind::InvalidValue, format!("invalid {source}: {reason}"))
}

/// The reason that a client command failed.
#[derive(Debug)]
pub(super) enum ClientError {
    /// The call failed.
    Call(Error),
    /// Standard input cannot be read.
    Input(io::Error),
    /// The command does not run under `kvorum lock`.
    NoLock,
    /// The command acts on one group, but the servers belong to several.
    SeveralGroups,
    /// There is no password.
    Password(PasswordError),
}

impl ClientError {
    /// Returns the next step after a common failure. The library's messages name no remedy.
    pub(super) fn remedy(&self) -> Option<&'static str> {
        let ClientError::Call(error) = self else { return None };
        Some(match error.cause() {
            Cause::NoServer(Failure::Io(_) | Failure::Unresolved | Failure::Silent) => {
                "check that the server is running, and check --servers"
            }
            Cause::NoServer(Failure::Preface(_) | Failure::Closed) => {
                "check that --servers is the --listen address of a kvorum node"
            }
            Cause::NoServer(Failure::Tls(message)) if message == kvorum_tls::NO_TLS => {
                "enable TLS on the server, or connect with --tls=false and without rediss://"
            }
            Cause::NoLeader => "`kvorum status` shows which members are reachable",
            _ if error.is_wrong_type() => "use `kvorum cli` for keys that are not strings",
            _ => return None,
        })
    }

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

impl std::error::Error for ClientError {}

/// A server's error starts with its code, as in the text protocol.
impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = match self {
            ClientError::Call(error) => error,
            ClientError::Input(error) => return write!(f, "cannot read standard input: {error}"),
            ClientError::NoLock => {
                return f.write_str("--if-locked works only inside `kvorum lock`");
            }
            ClientError::SeveralGroups => {
                return f.write_str(
                    "--servers names several groups of a sharded store, but this command acts on \
                     one; name the servers of one group only",
                );
            }
            ClientError::Password(error) => return error.fmt(f),
        };
        let Some(message) = error.message() else { return error.fmt(f) };
        match error.cause() {
            Cause::NoLeader => write!(f, "NO_LEADER {message}")?,
            Cause::CommandFailed => f.write_str(message)?,
            Cause::LoginRequired => {
                f.write_str("LOGIN_REQUIRED log in with --user NAME or --password-file FILE")?;
            }
            cause => write!(f, "{cause} {message}")?,
        }
        match error.kind() {
            ErrorKind::NotApplied if message.contains("not applied") => Ok(()),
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
    pub(super) fn new(servers: Vec<String>, options: Options) -> ClientFlags {
        let timeout_ms = options.timeout.as_millis().try_into().unwrap_or(u64::MAX);
        ClientFlags { servers, timeout_ms, access: AccessFlags::default(), options: Some(options) }
    }

    pub(super) fn servers(&self) -> Vec<String> {
        self.servers.clone()
    }

    /// Connects to the cluster, or to the sharded store whose groups the servers belong to.
    pub(super) fn client(&self) -> Result<Client, ClientError> {
        self.client_at(&self.servers).or_else(|error| self.client_at(&self.first_group(error)?))
    }

    /// Like `client`, but fails if the servers belong to several groups.
    pub(super) fn client_of_group(&self) -> Result<Client, ClientError> {
        self.client_at(&self.servers).map_err(|error| self.explain_groups(error))
    }

    /// Replaces `error` if its only cause is that the servers belong to several groups of a store.
    fn explain_groups(&self, error: ClientError) -> ClientError {
        self.first_group(error).err().unwrap_or(ClientError::SeveralGroups)
    }

    /// Returns the servers, or those of one group if they belong to several groups of a store.
    pub(super) fn seeds(&self) -> Result<Vec<String>, ClientError> {
        self.check_clusters().map(|()| self.servers()).or_else(|error| self.first_group(error))
    }

    /// Returns the servers of the first group that responds, if the only cause of `error` is that
    /// the servers belong to several groups of one store.
    fn first_group(&self, error: ClientError) -> Result<Vec<String>, ClientError> {
        if !matches!(&error, ClientError::Call(error) if error.is_of_another_cluster()) {
            return Err(error);
        }
        let options = self.options()?;
        let timeout = options.timeout.min(MAP_TIMEOUT);
        let options = Options { timeout, read_quorum: Some(Quorum::Count(1)), ..options };
        let maps = ask_all(self.servers(), |server| {
            let map = Client::unrouted([server], options.clone()).and_then(|it| it.shard_map());
            map.map(|map| map.map(|map| (map.store, map.own)))
        });
        let places: Vec<_> = maps.into_iter().filter_map(|(at, it)| Some((at, it.ok()?))).collect();
        let Some(&(_, Some(first))) = places.first() else { return Err(error) };
        if !places.iter().all(|(_, place)| place.is_some_and(|(store, _)| store == first.0)) {
            return Err(error);
        }
        Ok(places.into_iter().filter(|(_, it)| *it == Some(first)).map(|(at, _)| at).collect())
    }

    /// Connects to a cluster and checks all servers that answer. Retries while none does, as in a
    /// cluster that is starting.
    fn client_at(&self, servers: &[String]) -> Result<Client, ClientError> {
        let options = self.options()?;
        let deadline = self.deadline();
        loop {
            let error = match Client::connect_to_all(servers, options.clone()) {
                Ok(client) => return Ok(client),
                Err(error) => error,
            };
            let is_transient = error.kind() == ErrorKind::NotApplied && !error.is_lasting();
            if !is_transient || Instant::now() + PAUSE >= deadline {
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

    /// Like `check_clusters`, for a command that acts on one group.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        self.check_clusters().map_err(|error| self.explain_groups(error))
    }

    /// Fails if the servers that answer promptly belong to different clusters.
    fn check_clusters(&self) -> Result<(), ClientError> {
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
        Ok(Options { timeout, ..self.options.clone().map_or_else(|| self.access.options(), Ok)? })
    }

    /// Connects to one server, without checking which cluster it belongs to.
    pub(super) fn open(&self, server: &str) -> Result<Connection, String> {
        let options = self.options().map_err(|error| error.to_string())?;
        let open = Connection::open_with(server, &options, self.deadline());
        open.map_err(|error: ConnectionError| error.to_string())
    }

    /// Passes the servers, TLS settings and credentials to a child process in `KVORUM_*` variables.
    pub(super) fn hand_on(&self, command: &mut Command) {
        command.env(SERVERS, self.servers().join(","));
        self.access.hand_on(command);
    }

    /// Requests the STATUS lines of all servers in parallel.
    pub(super) fn statuses(&self, client: &Client) -> Vec<(String, Result<String, Error>)> {
        ask_all(self.servers(), |server| client.status(server))
    }
}

/// Calls `ask` for all servers or groups in parallel.
pub(super) fn ask_all<K: Sync, T: Send>(
    targets: Vec<K>,
    ask: impl Fn(&K) -> T + Sync,
) -> Vec<(K, T)> {
    let answers: Vec<T> = thread::scope(|scope| {
        let asked: Vec<_> = targets.iter().map(|target| scope.spawn(|| ask(target))).collect();
        asked.into_iter().map(|it| it.join().expect("a request does not panic")).collect()
    });
    targets.into_iter().zip(answers).collect()
}

/// Returns the interval at which to start many connections. TLS handshakes that start together can
/// all time out.
pub(super) fn handshake_interval(options: &Options) -> Duration {
    options.tls.as_ref().map_or(Duration::ZERO, |_| Duration::from_millis(10))
}

/// Sleeps for one polling interval.
pub(super) fn pause() {
    pause_until(Instant::now() + PAUSE);
}

/// Sleeps until the given time.
pub(super) fn pause_until(until: Instant) {
    thread::sleep(until.saturating_duration_since(Instant::now()));
}

/// The `name=value` pairs of a STATUS line; a value may be empty.
pub(super) fn pairs(line: &str) -> Vec<(&str, &str)> {
    line.split_ascii_whitespace().filter_map(|word| word.split_once('=')).collect()
}

/// Parses the field `member_versions` into ids and versions.
pub(crate) fn member_versions(field: &str) -> impl Iterator<Item = (u16, u16)> {
    let items = field.split(',').filter_map(|item| item.split_once(':'));
    items.filter_map(|(id, version)| Some((id.parse().ok()?, version.parse().ok()?)))
}
