//! `kvorum convert-config`: translates a `redis.conf`.

use std::io::{self, Write as _};
use std::path::PathBuf;

use crate::Error;
use crate::output::Stdout;

/// Convert a redis.conf to kvorum's settings and ACL commands
///
/// Prints the TOML file for `kvorum serve --config` on standard output. Standard error lists the
/// directives that are not needed or not supported, the differences to check, and the ACL commands.
/// Reads the files of `include` and `aclfile` too. Passwords are printed only as hashes, and never
/// in the TOML.
#[derive(Debug, clap::Args)]
pub(crate) struct ConvertFlags {
    /// The configuration of Redis or Valkey
    file: PathBuf,

    /// Print only the ACL commands, on standard output, to pipe them into redis-cli
    ///
    /// Standard error lists the rules that are omitted and the users that are disabled. Each
    /// command fails if kvorum has another user with that name, except for `default`.
    #[arg(long)]
    acl: bool,
}

pub(crate) fn run(flags: &ConvertFlags) -> Result<(), Error> {
    let conversion = kvorum_config::redis_conf::convert(&flags.file);
    let conversion = conversion.map_err(|error| Error::Command(error.into()))?;
    let commands = conversion.acl_commands();
    if flags.acl {
        _ = io::stderr().write_all(conversion.acl_report().as_bytes());
        return Stdout.write_all(commands.as_bytes());
    }
    Stdout.write_all(conversion.toml().as_bytes())?;
    let mut report = conversion.report();
    if !commands.is_empty() {
        report += "\nRun these ACL commands once after the first start; --acl prints only them:\n";
        report += &commands;
    }
    _ = io::stderr().write_all(report.as_bytes());
    Ok(())
}
