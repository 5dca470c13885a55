//! `kvorum serve`.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kvorum_client::{Cause, Client, Options};
use kvorum_config::{
    CgroupLimits, Config, LogFormat, MachineSettings, RawConfig, ServeFlags,
    default_password_variable,
};
use kvorum_machine::directory::check_no_machine;
use kvorum_machine::serve as machine;
use kvorum_protocol::MembersLine;
use kvorum_server::{LogStyle, ServeError, serve, start_log};

use crate::Error;
use crate::access::{PASSWORD, PASSWORD_FILE, access_of_node};
use crate::servers::ClientError;

/// How long a node that joins a cluster waits for one answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn run(flags: &ServeFlags) -> Result<(), Error> {
    let raw = RawConfig::gather(flags, std::env::vars_os())?;
    let limits = CgroupLimits::read();
    if let Some(settings) = MachineSettings::new(&raw, limits)? {
        begin_log(flags, &settings.base)?;
        return Ok(machine::run(settings)?);
    }
    let config = Config::new(&raw)?.within(&raw, limits);
    begin_log(flags, &config)?;
    let access = match &config.supervised {
        Some(supervised) => machine::become_member(&config, supervised)?,
        None => {
            check_no_machine(&config.data)?;
            access_of_node(&config).map_err(ClientError::from)?
        }
    };
    let is_supervised = config.supervised.is_some();
    match serve(&config, &|servers| ask_members(servers, &access)) {
        Err(ServeError::Removed { .. }) if is_supervised => Err(Error::Exited(machine::REMOVED)),
        result => Ok(result?),
    }
}

fn begin_log(flags: &ServeFlags, config: &Config) -> Result<(), Error> {
    let directives = std::env::var("RUST_LOG").ok();
    let started = start_log(log_style(config.log_format), config.log_level, directives.as_deref());
    started.map_err(|source| ServeError::System { action: "write a log", source })?;
    check_password_variables(flags, config)
}

/// Reports the variables that are meant for client commands, or may be.
fn check_password_variables(flags: &ServeFlags, config: &Config) -> Result<(), Error> {
    let is_set = |name| std::env::var_os(name).is_some_and(|it| !it.is_empty());
    let source = match &config.password_file {
        Some(_) => {
            (flags.password_file.is_none() && is_set(PASSWORD_FILE)).then_some(PASSWORD_FILE)
        }
        None => default_password_variable().filter(|_| config.join.is_empty()).map(|_| PASSWORD),
    };
    // The pod of a StatefulSet has no environment that is meant for a client.
    if let Some(name) = source.filter(|_| !is_set("KVORUM_STATEFUL_SET")) {
        log::warn!(
            "{name} sets the password of the user `default`; if it is meant for client commands \
             only, use KVORUM_CLIENT_PASSWORD_FILE instead"
        );
    }
    let is_unused = source.is_none()
        && is_set(PASSWORD)
        && config.password_file.is_none()
        && config.join.is_empty();
    let entries = || fs::read_dir(&config.data).into_iter().flatten().flatten();
    if is_unused && entries().all(|entry| entry.file_name() == "lost+found") {
        return Err(Error::Refused(format!(
            "KVORUM_USER and {PASSWORD} create no user, so this new node would have no password; \
             unset KVORUM_USER to set the password of `default`, or unset both"
        )));
    }
    Ok(())
}

fn log_style(format: LogFormat) -> LogStyle {
    match format {
        LogFormat::Json => LogStyle::Json,
        LogFormat::Text if has_colors() => LogStyle::Colored,
        LogFormat::Text => LogStyle::Plain,
    }
}

/// Whether to colour the log: standard error is a colour terminal and `NO_COLOR`
/// (<https://no-color.org>) is unset. `RUST_LOG_STYLE` overrides both.
fn has_colors() -> bool {
    match std::env::var("RUST_LOG_STYLE").as_deref() {
        Ok("always") => return true,
        Ok("never") => return false,
        _ => {}
    }
    let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    io::stderr().is_terminal() && !is_plain
}

/// Asks a cluster for its members, once.
fn ask_members(servers: &[String], access: &Options) -> Result<MembersLine, String> {
    let options = Options { timeout: ASK_TIMEOUT, ..access.clone() };
    let members = Client::connect(servers, options).and_then(|client| client.members());
    members.map_err(|error| match error.cause() {
        Cause::LoginRequired => {
            "authentication required; start this node with KVORUM_USER and KVORUM_PASSWORD".into()
        }
        _ => error.to_string(),
    })
}
