//! `kvorum user`: manages users and permissions, like `ACL` in RESP.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use kvorum_client::Value;
use kvorum_protocol::limits::DATABASES;
use serde_json::json;

use crate::Error;
use crate::access::{PasswordError, ask_for_password, read_password};
use crate::output::{JsonFlag, Stdout};
use crate::servers::{ClientError, ClientFlags};

/// Stands for a password in the list of users.
const HIDDEN_HASH: &str = "#...";

/// Denies administration. Clients need `INFO` and `ROLE` to find the leader.
const NOT_ADMIN: [&str; 4] = ["-@admin", "-@dangerous", "+info", "+role"];

/// Denies changes of the scripts and functions that all users share. A replaced function runs with
/// the permissions of its caller.
const NOT_SHARED: [&str; 5] =
    ["-function|load", "-function|delete", "-function|flush", "-function|restore", "-script|flush"];

/// Allows the dangerous commands that affect only one database.
const OWN_DATABASE: [&str; 3] = ["+flushdb", "+mcflush", "+keys"];

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a user
    ///
    /// Without a flag for its permissions, the user can read and write all keys, but cannot run
    /// administrative commands.
    Add(AddFlags),
    /// List the users and their ACL rules
    ///
    /// A password is shown as `#...`. A node with --require-login accepts no password for a
    /// `nopass` user. --json prints an array of objects with `name` and `rules`.
    List(ListFlags),
    /// Change a user with the rules of ACL SETUSER, such as +@read ~app:*
    ///
    /// A user that does not exist is created, and is disabled until it gets the rule `on`.
    Set(SetFlags),
    /// Remove a user, and close its connections
    Remove(RemoveFlags),
}

#[derive(Debug, clap::Args)]
pub(super) struct ListFlags {
    #[command(flatten)]
    json: JsonFlag,
    #[command(flatten)]
    client: ClientFlags,
}

#[derive(Debug, clap::Args)]
pub(super) struct AddFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// Allow reading the keys that match this pattern, such as app:*; repeatable
    #[arg(long, value_name = "PATTERN")]
    read: Vec<String>,
    /// Allow reading and writing the keys that match this pattern; repeatable
    #[arg(long, value_name = "PATTERN")]
    write: Vec<String>,
    /// Allow only this database, which the user may flush unless it has patterns; repeatable
    #[arg(long, value_name = "N",
          value_parser = clap::value_parser!(u8).range(0..=i64::from(DATABASES - 1)))]
    database: Vec<u8>,
    /// Allow the pub/sub channels that match this pattern; repeatable
    ///
    /// Without this flag, a user with --read, --write or --service has no channels, and a user with
    /// only --database has those of its keyspace notifications.
    #[arg(long, value_name = "PATTERN")]
    channel: Vec<String>,
    /// Allow registering the Consul services whose names match this pattern; repeatable
    #[arg(long, value_name = "PATTERN", value_delimiter = ',',
          value_parser = clap::builder::NonEmptyStringValueParser::new())]
    service: Vec<String>,
    /// Allow all commands on all keys and channels
    #[arg(long, conflicts_with_all = ["read", "write", "database", "channel", "service"])]
    admin: bool,
    /// File that contains the new user's password [default: prompt for it]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// The user name
    name: String,
}

#[derive(Debug, clap::Args)]
pub(super) struct SetFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// File that contains an additional password; with the rule `resetpass`, the only one
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// The user name
    name: String,
    /// The ACL rules; flags must come before the user name
    #[arg(allow_hyphen_values = true, trailing_var_arg = true,
          value_parser = OsStringValueParser::new().try_map(rule))]
    rules: Vec<OsString>,
}

/// Rejects a flag after the user name, where every argument is a rule. No rule starts with `--`,
/// and no command has a name of one letter.
fn rule(word: OsString) -> Result<OsString, String> {
    match word.to_str().filter(|word| word.starts_with("--") || ["-u", "-p"].contains(word)) {
        Some(flag) => Err(format!("{flag}: flags must come before the user name")),
        None => Ok(word),
    }
}

#[derive(Debug, clap::Args)]
pub(super) struct RemoveFlags {
    #[command(flatten)]
    client: ClientFlags,
    /// The user name
    name: String,
}

pub(super) fn run(command: &UserCommand) -> Result<(), Error> {
    match command {
        UserCommand::Add(flags) => add(flags),
        UserCommand::List(flags) => list(flags),
        UserCommand::Set(flags) => set(flags),
        UserCommand::Remove(flags) => {
            let removed = call(&flags.client, &[b"ACL", b"DELUSER", flags.name.as_bytes()])?;
            match removed.as_integer() {
                Some(0) => Err(Error::NotFound),
                _ => writeln!(Stdout, "removed user {}", flags.name),
            }
        }
    }
}

fn call(flags: &ClientFlags, words: &[&[u8]]) -> Result<Value, Error> {
    let connected = flags.connect()?;
    Ok(connected.calls().command(words).map_err(ClientError::Call)?)
}

fn list(flags: &ListFlags) -> Result<(), Error> {
    let Value::Array(users) = call(&flags.client, &[b"ACL", b"LIST"])? else { return Ok(()) };
    let lines = users.iter().filter_map(Value::as_bytes).map(String::from_utf8_lossy);
    let lines = lines.map(|line| hide_hashes(&line));
    let lines: Vec<String> = lines.collect();
    let users = lines.iter().map(|line| {
        let (name, rules) = line.split_once(' ').unwrap_or((line, ""));
        json!({ "name": name, "rules": rules })
    });
    flags.json.print(lines.join("\n"), &users.collect())
}

/// Hides the password hashes in a line of `ACL LIST`.
fn hide_hashes(line: &str) -> String {
    let line = line.strip_prefix("user ").unwrap_or(line);
    let words = line.split(' ').map(|word| if word.starts_with('#') { HIDDEN_HASH } else { word });
    words.collect::<Vec<_>>().join(" ")
}

fn add(flags: &AddFlags) -> Result<(), Error> {
    let known = call(&flags.client, &[b"ACL", b"GETUSER", flags.name.as_bytes()])?;
    if known != Value::Null {
        return Err(Error::UserExists(flags.name.clone()));
    }
    let password = password(flags.new_password_file.as_ref(), &flags.name)?;
    let mut rules = vec!["on".to_owned(), format!(">{password}")];
    rules.extend(permissions(flags));
    let words = [b"ACL", &b"SETUSER"[..], flags.name.as_bytes()];
    let words: Vec<&[u8]> = words.into_iter().chain(rules.iter().map(String::as_bytes)).collect();
    call(&flags.client, &words)?;
    writeln!(Stdout, "{} can log in", flags.name)
}

fn permissions(flags: &AddFlags) -> Vec<String> {
    if flags.admin {
        return ["~*", "&*", "+@all"].map(Into::into).into();
    }
    let has_only_services = !flags.service.is_empty() && flags.database.is_empty();
    let has_patterns = !flags.read.is_empty() || !flags.write.is_empty() || has_only_services;
    let keys = flags.read.iter().map(|pattern| format!("%R~{pattern}"));
    let keys = keys.chain(flags.write.iter().map(|pattern| format!("~{pattern}")));
    let mut rules: Vec<String> = keys.collect();
    if !has_patterns {
        rules.push("~*".into());
        let notifications = |it| [format!("&__keyspace@{it}__:*"), format!("&__keyevent@{it}__:*")];
        rules.extend(flags.database.iter().flat_map(notifications));
    }
    if !flags.database.is_empty() {
        // Client-side caching with RESP2 needs it. A user gets only the keys that it may read.
        rules.push("&__redis__:invalidate".into());
    }
    rules.extend(flags.channel.iter().map(|pattern| format!("&{pattern}")));
    if !has_patterns && flags.database.is_empty() && flags.channel.is_empty() {
        rules.push("&*".into());
    }
    rules.push("+@all".into());
    if has_patterns && flags.write.is_empty() {
        rules.push("-@write".into());
    }
    rules.extend(NOT_ADMIN.map(Into::into));
    if has_patterns {
        rules.extend(NOT_SHARED.map(Into::into));
    }
    if !flags.database.is_empty() {
        rules.push(format!(
            "db={}",
            Vec::from_iter(flags.database.iter().map(u8::to_string)).join(",")
        ));
        rules.extend(OWN_DATABASE.into_iter().filter(|_| !has_patterns).map(Into::into));
    }
    rules.extend(flags.service.first().map(|_| "+catalog".into()));
    rules.extend(flags.service.iter().map(|pattern| format!("service~{pattern}")));
    rules
}

fn set(flags: &SetFlags) -> Result<(), Error> {
    let password = flags.new_password_file.as_ref().map(|file| password(Some(file), &flags.name));
    let password = password.transpose()?;
    let password = password.map(|password| format!(">{password}"));
    let mut rules: Vec<&[u8]> = flags.rules.iter().map(|rule| rule.as_bytes()).collect();
    if let Some(password) = &password {
        // Rules apply in order, so a later reset would remove the new password.
        let is_reset = |rule: &&[u8]| {
            rule.eq_ignore_ascii_case(b"reset") || rule.eq_ignore_ascii_case(b"resetpass")
        };
        let at = rules.iter().rposition(is_reset).map_or(0, |at| at + 1);
        rules.insert(at, password.as_bytes());
    }
    let words = [b"ACL", &b"SETUSER"[..], flags.name.as_bytes()];
    call(&flags.client, &[&words[..], &rules].concat())?;
    Ok(())
}

/// Reads the password from the file, or prompts for it.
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
        assert_eq!(hide_hashes(line), "ada on #... #... ~a* -@all");
    }
}
