//! `kvorum user`: manages users and permissions, like `ACL` in RESP.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser as _};

use super::Error;
use super::access::{PasswordError, ask_for_password, read_password};
use super::servers::{ClientError, ClientFlags};
use crate::client::Value;

/// Denies administration. Clients need `INFO` and `ROLE` to find the leader.
const NOT_ADMIN: [&str; 4] = ["-@admin", "-@dangerous", "+info", "+role"];

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user
    ///
    /// Without --read, --write and --admin it may read and write all keys, and change nothing else.
    Add(AddFlags),
    /// Show the users and their rules
    List(ClientFlags),
    /// Change a user by rules as those of Redis's ACL SETUSER, such as +@read ~app:*
    Set(SetFlags),
    /// Remove a user, and close its connections
    Remove(RemoveFlags),
}

#[derive(Debug, clap::Args)]
pub(super) struct AddFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Keys that it may read, such as app:*; repeatable
    #[arg(long, value_name = "PATTERN")]
    read: Vec<String>,
    /// Keys that it may read and write; repeatable
    #[arg(long, value_name = "PATTERN")]
    write: Vec<String>,
    /// It may do everything
    #[arg(long, conflicts_with_all = ["read", "write"])]
    admin: bool,
    /// File with its password [default: the terminal is asked]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// Its name
    name: String,
}

#[derive(Debug, clap::Args)]
pub(super) struct SetFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// File with another password for it
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// Its name
    name: String,
    /// What changes: flags stand before the name
    #[arg(allow_hyphen_values = true, trailing_var_arg = true,
          value_parser = OsStringValueParser::new().try_map(rule))]
    rules: Vec<OsString>,
}

/// Rejects a flag after the user name, where every argument is a rule. No rule starts with `--`.
fn rule(word: OsString) -> Result<OsString, String> {
    match word.to_str().filter(|word| word.starts_with("--")) {
        Some(flag) => Err(format!("{flag}: flags stand before the name of the user")),
        None => Ok(word),
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct RemoveFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Its name
    name: String,
}

pub(super) fn run(command: &UserCommand) -> Result<(), Error> {
    match command {
        UserCommand::Add(flags) => add(flags),
        UserCommand::List(flags) => {
            let Value::Array(users) = call(flags, &[b"ACL", b"LIST"])? else { return Ok(()) };
            let mut out = io::stdout().lock();
            for line in users.iter().filter_map(Value::as_bytes) {
                writeln!(out, "{}", shown(&String::from_utf8_lossy(line)))?;
            }
            Ok(())
        }
        UserCommand::Set(flags) => set(flags),
        UserCommand::Remove(flags) => {
            let removed = call(&flags.client, &[b"ACL", b"DELUSER", flags.name.as_bytes()])?;
            match removed.as_integer() {
                Some(0) => Err(Error::NotFound),
                _ => Ok(writeln!(io::stdout(), "{} is no user any more", flags.name)?),
            }
        }
    }
}

fn call(flags: &ClientFlags, words: &[&[u8]]) -> Result<Value, Error> {
    let connected = flags.connect()?;
    Ok(connected.calls().command(words).map_err(ClientError::Call)?)
}

/// Hides the password hashes in a line of `ACL LIST`.
fn shown(line: &str) -> String {
    let line = line.strip_prefix("user ").unwrap_or(line);
    let words = line.split(' ').map(|word| if word.starts_with('#') { "#..." } else { word });
    words.collect::<Vec<_>>().join(" ")
}

fn add(flags: &AddFlags) -> Result<(), Error> {
    let known = call(&flags.client, &[b"ACL", b"GETUSER", flags.name.as_bytes()])?;
    if known != Value::Null {
        return Err(Error::UserExists(flags.name.clone()));
    }
    let password = password(flags.new_password_file.as_ref(), &flags.name)?;
    let mut rules = vec!["on".to_owned(), format!(">{password}")];
    rules.extend(rights(flags));
    let words = [b"ACL", &b"SETUSER"[..], flags.name.as_bytes()];
    let words: Vec<&[u8]> = words.into_iter().chain(rules.iter().map(String::as_bytes)).collect();
    call(&flags.client, &words)?;
    Ok(writeln!(io::stdout(), "{} can log in", flags.name)?)
}

fn rights(flags: &AddFlags) -> Vec<String> {
    if flags.admin {
        return ["~*", "&*", "+@all"].map(Into::into).into();
    }
    let has_patterns = !flags.read.is_empty() || !flags.write.is_empty();
    let keys = flags.read.iter().map(|pattern| format!("%R~{pattern}"));
    let keys = keys.chain(flags.write.iter().map(|pattern| format!("~{pattern}")));
    let mut rules: Vec<String> = keys.collect();
    if !has_patterns {
        // Keyspace notifications reveal key names, so all channels require access to all keys.
        rules.extend(["~*", "&*"].map(Into::into));
    }
    rules.push("+@all".into());
    if has_patterns && flags.write.is_empty() {
        rules.push("-@write".into());
    }
    rules.extend(NOT_ADMIN.map(Into::into));
    rules
}

fn set(flags: &SetFlags) -> Result<(), Error> {
    let password = flags.new_password_file.as_ref().map(|file| password(Some(file), &flags.name));
    let password = password.transpose()?;
    let password = password.map(|password| format!(">{password}"));
    let words = [b"ACL", &b"SETUSER"[..], flags.name.as_bytes()];
    let rules = flags.rules.iter().map(|rule| rule.as_bytes());
    let words = words.into_iter().chain(password.iter().map(String::as_bytes)).chain(rules);
    call(&flags.client, &words.collect::<Vec<_>>())?;
    Ok(())
}

/// The first line of the file, or what is typed at the terminal.
fn password(file: Option<&PathBuf>, name: &str) -> Result<String, Error> {
    let password = match file {
        Some(file) => read_password(file),
        None => ask_for_password(name),
    };
    password.map_err(|error| match error {
        PasswordError::NoTerminal(name) => Error::NoPassword(name),
        other => Error::Client(other.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hash_is_shown() {
        let line = "user ada on #12ab #$argon2id$x ~a* -@all";
        assert_eq!(shown(line), "ada on #... #... ~a* -@all");
    }
}
