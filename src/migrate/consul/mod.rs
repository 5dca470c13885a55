//! Copies the keys and the catalog of a running Consul, or the file of `consul kv export`.
//!
//! The whole source is first read into temporary files, so nothing is written unless it is complete
//! and fits in the target. `source` sends the requests, `keys` and `catalog` each read and store
//! their part, and `stream` keeps long lists out of memory.

mod catalog;
mod keys;
mod source;
mod stream;

use kvorum_client::Client;

use crate::Notify;
use crate::ports::{Options, Port, check_memory};
use crate::redis::{Endpoint, Error};
use crate::target::Counts;
use catalog::Catalog;
use keys::Keys;
use kvorum_formats::Input;
use source::Source;

const PORT: Port = Port { name: "Consul", database_default: 0 };

/// The data to copy.
pub enum Origin<'a> {
    /// The keys with this prefix, and the catalog if it is empty. The password is the ACL token.
    Running(&'a Endpoint, &'a str),
    /// The output of `consul kv export`.
    Export(Input<'a>),
}

/// The result of a copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// The keys that the target has received.
    pub counts: Counts,
    /// The keys among them that a session holds in the source.
    pub held: u64,
    /// The keys that were skipped, because the end of their session deletes them.
    pub ephemeral: u64,
    /// The keys that cannot be stored. Each was reported.
    pub unsupported: u64,
    /// The sessions of the source, which are not copied.
    pub sessions: u64,
    /// The new nodes.
    pub nodes: u64,
    /// The nodes whose address has another name in the target.
    pub renamed_nodes: u64,
    /// The new instances of services.
    pub services: u64,
    /// The instances that existed, and were kept.
    pub kept_services: u64,
    /// The new checks.
    pub checks: u64,
    /// The nodes that were skipped, because their agent has failed. Each was reported.
    pub failed_nodes: u64,
    /// The checks of whole nodes that were skipped, because an agent runs them. Each was reported.
    pub node_checks: u64,
    /// The Connect proxies and gateways, which are not copied.
    pub proxies: u64,
    /// Whether the source's keys changed during the copy.
    pub has_changed: bool,
}

/// Copies the data. `progress` receives the number of keys read so far, and then of those stored,
/// with their total.
///
/// # Errors
/// Either side failed, or the target cannot take the data. The copy can be repeated.
pub fn copy(
    origin: Origin<'_>,
    client: &Client,
    options: Options,
    notify: Notify<'_>,
    progress: &mut dyn FnMut(u64, Option<u64>),
) -> Result<Summary, Error> {
    let target = PORT.connect(client)?;
    let database = PORT.database(client, options.database, notify)?;
    let mut summary = Summary::default();
    let (mut keys, mut catalog) = (Keys::new(target.limits(), notify)?, Catalog::new()?);
    match origin {
        Origin::Export(input) => keys.read_export(input, &mut summary)?,
        Origin::Running(endpoint, prefix) => {
            let source = Source::connect(endpoint)?;
            if prefix.is_empty() {
                catalog.read(&source, client, &mut summary, notify)?;
            }
            keys.read(&source, prefix, &mut summary, progress)?;
        }
    }
    check_memory(&target, database, keys.memory + catalog.memory, options, notify)?;
    keys.store(client, database, options, &mut summary, progress)
        .and_then(|()| catalog.store(client, options))
        .map_err(|error| Error::fatal(format!("the import is incomplete: {error}")))?;
    target.capacity().check_evictions(
        target.groups(),
        |it| it == database,
        options.ignores_memory_max,
        |it| notify(&it),
    )?;
    Ok(summary)
}

/// Decodes the reply of `CONSUL` or `CATALOG`.
fn decode<M: prost::Message + Default>(reply: &kvorum_client::Value) -> Result<M, Error> {
    let message = reply.as_bytes().and_then(|bytes| M::decode(bytes).ok());
    message.ok_or_else(|| Error::fatal("the target's reply is malformed; check --servers"))
}
