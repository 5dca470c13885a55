//! Makes a target serve Consul's keys from the same database as the store that they come from.

use kvorum_client::{Cause, Client};
use kvorum_commands::{ConsulDatabase, Record};
use kvorum_formats::Problem;

use super::with_remedy;
use crate::groups::{Groups, served_databases};

/// Prepares the target for Consul's keys. It must precede the first key of their database.
///
/// # Errors
/// The target cannot serve that database, which is unsupported, or a request failed.
pub fn serve_consul(
    groups: &Groups,
    consul: ConsulDatabase,
    is_dry_run: bool,
) -> Result<(), Problem> {
    let number = consul.number;
    if groups.map().is_some_and(|map| map.is_split()) {
        return Err(Problem::Unsupported(format!(
            "database {number} has Consul's keys, which a store of several groups cannot serve; \
             use an independent cluster"
        )));
    }
    let owner = &groups.clients()[groups.position(b"")];
    match record(owner, consul, is_dry_run) {
        Ok(None) => Ok(()),
        Ok(Some(cause)) => Err(Problem::Unsupported(format!(
            "the target cannot serve Consul's keys from database {number}: {cause}; start its \
             nodes with --consul-listen and --consul-database {number}, or use a new store as an \
             administrator"
        ))),
        Err(error) => Err(Problem::Unreadable(with_remedy(&error))),
    }
}

/// Records the database in the target, unless a port already serves it. Returns the obstacle, if
/// there is one.
fn record(
    client: &Client,
    consul: ConsulDatabase,
    is_dry_run: bool,
) -> Result<Option<String>, kvorum_client::Error> {
    // A port's `--consul-database` overrides the record.
    let served = served_databases(client, "consul")?;
    if let Some(other) = served.iter().find(|it| **it != consul.number) {
        return Ok(Some(format!("its Consul port serves database {other}")));
    }
    if !served.is_empty() || is_dry_run {
        return Ok(None);
    }
    let name = Record::ConsulDatabase.to_string();
    match client.command(&[b"CONFIG", &b"RECORD"[..], name.as_bytes(), &consul.encode()]) {
        Err(error)
            if matches!(
                error.cause(),
                Cause::CommandFailed | Cause::BadRequest | Cause::Denied
            ) =>
        {
            Ok(Some(error.to_string()))
        }
        result => result.map(|_| None),
    }
}
