//! The connection flags, timeouts and error messages shared by the client commands.

use std::fmt;
use std::io;
use std::ops::Deref;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use kvorum_client::{CallOptions, Calls, Cause, Client, Connection, Error, ErrorKind, Options};
use kvorum_config::LISTEN_DEFAULT;
use kvorum_machine::Seeds;
use kvorum_machine::polling::{PAUSE, ask_all, pause};
use kvorum_machine::replies::{describe_error, describe_with_remedy};

use crate::access::{AccessFlags, PasswordError};
use crate::address::{UrlSettings, parse_database, parse_servers};
use crate::server_error::ServerError;

/// The same as `--servers`.
const SERVERS: &str = "KVORUM_SERVERS";
/// The same as `--database`.
const DATABASE: &str = "KVORUM_DATABASE";

#[derive(Debug, clap::Args)]
struct RawClientFlags {
    /// Comma-separated servers; one reachable server is enough. Each is HOST:PORT, HOST, PORT,
    /// redis[s]://[USER:PASSWORD@]HOST[:PORT][/DB], or /PATH or ./PATH of a Unix domain socket
    ///
    /// The credentials and TLS of a URL apply to all servers. Percent-encode special characters,
    /// such as % as %25. Other local users can see a password in an argument.
    #[arg(short = 'u', long, env = SERVERS, hide_env_values = true, value_name = "LIST")]
    #[arg(default_value = LISTEN_DEFAULT)]
    servers: Vec<String>,

    #[command(flatten)]
    port: RawPortFlag,

    /// Timeout, including retries; servers wait up to 5000 ms for a quorum by default
    #[arg(long, value_name = "MS", default_value_t = 6000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400_000))]
    timeout_ms: u64,

    #[command(flatten)]
    access: AccessFlags,
}

#[derive(Debug, clap::Args)]
struct RawPortFlag {
    /// Server port; the host is 127.0.0.1 unless --servers is given [default: 6379]
    ///
    /// Overrides KVORUM_SERVERS. With --servers, it applies to the servers without a port.
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

/// `-p`, in a command that also has `--servers`. As a field, it must come before that flag, whose
/// parser removes it from the matches.
#[derive(Debug)]
pub(super) struct PortFlag {
    port: Option<u16>,
    /// Whether `--servers` is on the command line.
    has_servers: bool,
}

impl PortFlag {
    /// Returns the servers that the two flags name together.
    pub(super) fn resolve(
        &self,
        servers: &[String],
    ) -> Result<(Vec<String>, UrlSettings), clap::Error> {
        match self.port {
            Some(port) if !self.has_servers => resolve(&[port.to_string()], None),
            port => resolve(servers, port),
        }
    }
}

impl clap::Args for PortFlag {
    fn augment_args(command: clap::Command) -> clap::Command {
        RawPortFlag::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        PortFlag::augment_args(command)
    }
}

impl FromArgMatches for PortFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<PortFlag, clap::Error> {
        let RawPortFlag { port } = RawPortFlag::from_arg_matches(matches)?;
        let has_servers = matches.value_source("servers") == Some(ValueSource::CommandLine);
        Ok(PortFlag { port, has_servers })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        PortFlag::from_arg_matches(matches).map(|flag| *self = flag)
    }
}

/// The validated connection flags.
#[derive(Debug)]
pub(super) struct ClientFlags {
    /// Each is `HOST:PORT` or a path.
    servers: Vec<String>,
    pub timeout_ms: u64,
    access: AccessFlags,
    /// Always 0, except in [`KeyFlags`].
    pub database: u8,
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

impl ClientFlags {
    fn parse(matches: &ArgMatches) -> Result<ClientFlags, clap::Error> {
        let RawClientFlags { mut servers, timeout_ms, mut access, .. } =
            RawClientFlags::from_arg_matches(matches)?;
        (servers, access.url) = PortFlag::from_arg_matches(matches)?.resolve(&servers)?;
        Ok(ClientFlags { servers, timeout_ms, database: 0, access })
    }
}

impl FromArgMatches for ClientFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ClientFlags, clap::Error> {
        let flags = ClientFlags::parse(matches)?;
        refuse_database(&flags.access.url).map(|()| flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        ClientFlags::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// Fails if a URL names a database, which would suggest that a command such as `import` uses it.
pub(super) fn refuse_database(url: &UrlSettings) -> Result<(), clap::Error> {
    match url.database {
        None | Some(0) => Ok(()),
        _ => Err(invalid("URL", "this command cannot select a database; remove the URL's path")),
    }
}

#[derive(Debug, clap::Args)]
struct RawDatabaseFlag {
    /// Database, from 0 to 15 [default: the path of the URL, or else KVORUM_DATABASE, or 0]
    #[arg(short = 'n', long, value_name = "N", value_parser = parse_database)]
    database: Option<u8>,
}

/// The connection flags of a command that works in one database.
#[derive(Debug)]
pub(super) struct KeyFlags(ClientFlags);

impl Deref for KeyFlags {
    type Target = ClientFlags;

    fn deref(&self) -> &ClientFlags {
        &self.0
    }
}

impl clap::Args for KeyFlags {
    fn augment_args(command: clap::Command) -> clap::Command {
        ClientFlags::augment_args(RawDatabaseFlag::augment_args(command))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        KeyFlags::augment_args(command)
    }
}

impl FromArgMatches for KeyFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<KeyFlags, clap::Error> {
        let flags = ClientFlags::parse(matches)?;
        let variable = std::env::var(DATABASE).ok().filter(|it| !it.is_empty());
        let named = RawDatabaseFlag::from_arg_matches(matches)?.database;
        let database = match (named.or(flags.access.url.database), variable) {
            (Some(database), _) => database,
            (None, Some(number)) => parse_database(&number).map_err(|it| invalid(DATABASE, it))?,
            (None, None) => 0,
        };
        Ok(KeyFlags(ClientFlags { database, ..flags }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        KeyFlags::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// Parses the values of `--servers` or its variable. An empty variable counts as unset, as for
/// `kvorum serve`.
fn resolve(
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
    /// The lock of the enclosing `kvorum lock` is in this other database.
    LockElsewhere(String),
    /// The command acts on one group, but the servers belong to several.
    SeveralGroups,
    /// `get` has found another type than a string.
    NotString(Error),
    /// There is no password.
    Password(PasswordError),
}

impl ClientError {
    /// Returns the message, followed by the next step after a common failure.
    pub(super) fn with_remedy(&self) -> String {
        match self {
            ClientError::Call(error) | ClientError::NotString(error) => describe_with_remedy(error),
            error => error.to_string(),
        }
    }

    /// Whether the request is invalid, according to the client or a server.
    pub(super) fn is_wrong_usage(&self) -> bool {
        matches!(
            self,
            ClientError::NoLock
                | ClientError::LockElsewhere(_)
                | ClientError::NotString(_)
                | ClientError::Password(_)
        ) || matches!(self, ClientError::Call(error) if error.kind() == ErrorKind::WrongUsage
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

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Call(error) | ClientError::NotString(error) => {
                f.write_str(&describe_error(error))
            }
            ClientError::Input(error) => write!(f, "cannot read standard input: {error}"),
            ClientError::NoLock => f.write_str("--if-locked works only inside `kvorum lock`"),
            ClientError::LockElsewhere(database) => {
                write!(f, "--if-locked needs the database of the lock; add --database {database}")
            }
            ClientError::SeveralGroups => f.write_str(
                "--servers names several groups of a sharded store, but this command acts on one; \
                 name the servers of one group only",
            ),
            ClientError::Password(error) => error.fmt(f),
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
        self.servers.clone()
    }

    pub(super) fn seeds(&self) -> Result<Seeds, ClientError> {
        Ok(Seeds { servers: self.servers(), options: self.options()? })
    }

    /// Connects to the cluster, or to the sharded store whose groups the servers belong to.
    pub(super) fn client(&self) -> Result<Client, ClientError> {
        let seeds = self.seeds()?;
        let client = client_at(&seeds.servers, &seeds.options);
        let client = client.or_else(|error| client_at(&seeds.first_group(error)?, &seeds.options));
        Ok(client?.in_database(self.database))
    }

    /// Like `client`, but fails if the servers belong to several groups.
    pub(super) fn client_of_group(&self) -> Result<Client, ClientError> {
        let seeds = self.seeds()?;
        client_at(&seeds.servers, &seeds.options).map_err(|error| explain_groups(&seeds, error))
    }

    /// Like [`Seeds::of_one_group`]. A single server needs no check, and so no password yet.
    pub(super) fn servers_of_group(&self) -> Result<Vec<String>, ClientError> {
        Ok(if self.servers.len() == 1 { self.servers() } else { self.seeds()?.of_one_group()? })
    }

    /// Returns a client without contacting the servers, which may belong to different clusters.
    pub(super) fn client_of_any(&self) -> Result<Client, ClientError> {
        Ok(Client::new(self.servers(), self.options()?)?)
    }

    /// Like `client`, for sequential calls that share one deadline.
    pub(super) fn connect(&self) -> Result<Connected, ClientError> {
        let deadline = self.deadline_after_login()?;
        Ok(Connected { client: self.client()?.one_at_a_time(), deadline })
    }

    /// Like `servers_of_group`, but fails if the servers belong to several groups.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        if self.servers.len() == 1 {
            return Ok(());
        }
        let seeds = self.seeds()?;
        seeds.check_clusters().map_err(|error| explain_groups(&seeds, error))
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// Returns the deadline for an operation that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout()
    }

    /// Like `deadline`, but first gets the password, whose prompt must not use the time.
    pub(super) fn deadline_after_login(&self) -> Result<Instant, ClientError> {
        self.options().map(|_| self.deadline())
    }

    /// Converts the flags to client library options.
    pub(super) fn options(&self) -> Result<Options, ClientError> {
        Ok(Options { timeout: self.timeout(), ..self.access.options()? })
    }

    /// Connects to one server, without checking which cluster it belongs to.
    pub(super) fn open(&self, server: &str) -> Result<Connection, ServerError> {
        let options = self.options().map_err(ServerError::other)?;
        Ok(Connection::open_with(server, &options, self.deadline())?)
    }

    /// Passes the servers, TLS settings and credentials to a child process in `KVORUM_*` variables.
    pub(super) fn hand_on(&self, command: &mut Command) {
        command.env(SERVERS, self.servers().join(","));
        match self.database {
            0 => command.env_remove(DATABASE),
            database => command.env(DATABASE, database.to_string()),
        };
        self.access.hand_on(command);
    }

    /// Requests the STATUS lines of all servers in parallel.
    pub(super) fn statuses(&self, client: &Client) -> Vec<(String, Result<String, Error>)> {
        ask_all(self.servers(), |server| client.status(server))
    }
}

/// Connects to a cluster and checks all servers that answer. Retries while none does, as in a
/// cluster that is starting.
fn client_at(servers: &[String], options: &Options) -> Result<Client, Error> {
    let deadline = Instant::now() + options.timeout;
    loop {
        let error = match Client::connect_to_all(servers, options.clone()) {
            Ok(client) => return Ok(client),
            Err(error) => error,
        };
        let is_transient = error.kind() == ErrorKind::NotApplied && !error.is_lasting();
        if !is_transient || Instant::now() + PAUSE >= deadline {
            return Err(error);
        }
        pause();
    }
}

/// Replaces `error` if its only cause is that the servers belong to several groups of a store.
fn explain_groups(seeds: &Seeds, error: Error) -> ClientError {
    seeds.first_group(error).map_or_else(ClientError::Call, |_| ClientError::SeveralGroups)
}
