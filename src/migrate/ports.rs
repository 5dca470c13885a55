//! Checks that a target can serve the clients of Memcached or Consul, and finds their database.

use kvorum_client::Client;
use kvorum_protocol::cluster_version::{RELEASE_0_1_3, Rules};

use crate::Notify;
use crate::groups::{Groups, served_databases};
use crate::redis::Error;
use crate::target::Target;
use kvorum_formats::Bytes;

/// The memory for the flags of a key.
pub(crate) const FLAGS_BYTES: u64 = 32;

/// The options of an import from memcached or Consul.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The database, if the user has chosen one.
    pub database: Option<u8>,
    /// Reads and checks the keys without writing them.
    pub is_dry_run: bool,
    /// Empties Memcached's database first, or overwrites Consul's keys. Otherwise, keys are kept.
    pub replaces: bool,
    /// Imports although the target may run out of memory or evict keys.
    pub ignores_memory_max: bool,
}

/// A protocol whose port serves the strings of one database.
pub(crate) struct Port {
    pub(crate) name: &'static str,
    pub(crate) database_default: u8,
}

impl Port {
    /// Checks that the target can serve the protocol's clients.
    pub(crate) fn connect(&self, client: &Client) -> Result<Target, Error> {
        let (name, groups) = (self.name, Groups::of(client)?);
        if groups.map().is_some_and(|map| map.is_split()) {
            return Err(Error::fatal(format!(
                "the target's keys are divided among several groups, so it cannot serve {name} \
                 clients; import into an independent cluster"
            )));
        }
        let target = Target::connect(groups)?;
        let version = target.cluster_version();
        if !Rules::of(version).includes(RELEASE_0_1_3) {
            return Err(Error::fatal(format!(
                "{name} clients need cluster version {RELEASE_0_1_3}, and the target has \
                 {version}; upgrade all members, and remove --hold-cluster-version"
            )));
        }
        target.check_writable()?;
        Ok(target)
    }

    /// Returns the database that the ports serve. Any of the members may have one.
    pub(crate) fn database(
        &self,
        client: &Client,
        chosen: Option<u8>,
        notify: Notify<'_>,
    ) -> Result<u8, Error> {
        let (name, setting) = (self.name, self.name.to_lowercase());
        let all = served_databases(client, &setting)?;
        match (chosen, all.first()) {
            (Some(database), _) if all.is_empty() || all.contains(&database) => Ok(database),
            (None, Some(&database)) if all.len() == 1 => Ok(database),
            (None, None) => {
                let database = self.database_default;
                notify(&format!(
                    "no member reports a {name} port to this user in INFO; using database \
                     {database}, so the nodes need --{setting}-database {database}"
                ));
                Ok(database)
            }
            _ => Err(Error::fatal(format!(
                "the target's {name} ports serve database {}; give all nodes and this command the \
                 same --{setting}-database",
                all.iter().map(u8::to_string).collect::<Vec<_>>().join(" and ")
            ))),
        }
    }
}

/// Checks that the target has this many bytes of free memory.
pub(crate) fn check_memory(
    target: &Target,
    database: u8,
    needed: u64,
    options: Options,
    notify: Notify<'_>,
) -> Result<(), Error> {
    if target.capacity().memory.is_none() {
        notify("cannot check --memory-max, because the user may not run INFO");
    }
    for memory in target.capacity().limits_of(|it| it == database) {
        let free = memory.max.saturating_sub(memory.used);
        if needed > free && !options.ignores_memory_max {
            let (needed, free, flag) = (Bytes(needed), Bytes(free), memory.flag());
            return Err(Error::fatal(format!(
                "the items may need {needed}, but only {free} of {flag} are free; raise \
                 it, or use --ignore-memory-max if the target already has most of them"
            )));
        }
    }
    Ok(())
}
