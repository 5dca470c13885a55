//! The limits of a store's groups and their use of them, according to the leaders.

use kvorum_client::{Client, Error};
use kvorum_protocol::Limits;
use kvorum_protocol::shards::SLOTS;

use super::TargetError;
use crate::groups::{Groups, if_permitted};

/// The limits of the groups that own slots.
#[derive(Clone, Debug)]
pub struct Capacity {
    /// The lowest limits on keys and values.
    pub limits: Limits,
    /// The memory of each group that has a limit. `None` if the user may not run `INFO`.
    pub memory: Option<Vec<Memory>>,
}

/// One group's memory for keys and values, in bytes.
#[derive(Clone, Debug)]
pub struct Memory {
    /// The group's [position](Groups::position).
    pub position: usize,
    /// ` in group N` for messages, or empty if the target is not sharded.
    pub place: String,
    /// `--memory-max`.
    pub max: u64,
    /// The amount that counts against it.
    pub used: u64,
    /// Whether keys are evicted at the limit.
    pub evicts: bool,
    slots: usize,
    /// The server that has reported this.
    server: String,
    /// The keys that this server has evicted since its start.
    evicted: u64,
}

impl Capacity {
    /// Fetches the capacity from the leaders.
    ///
    /// # Errors
    /// The leader of a group did not answer.
    pub fn of(groups: &Groups) -> Result<Capacity, Error> {
        let owners = (0..groups.clients().len()).filter(|at| groups.has_slots(*at));
        let all = owners.map(|position| Capacity::of_group(groups, position));
        let total = all.reduce(|one, other| Ok(one?.and(other?)));
        total.unwrap_or_else(|| Err(Error::failed("TRYAGAIN no known group owns a slot")))
    }

    fn and(self, other: Capacity) -> Capacity {
        let limits = Limits {
            key_bytes_max: self.limits.key_bytes_max.min(other.limits.key_bytes_max),
            value_bytes_max: self.limits.value_bytes_max.min(other.limits.value_bytes_max),
        };
        let memory = self.memory.zip(other.memory).map(|(one, other)| [one, other].concat());
        Capacity { limits, memory }
    }

    fn of_group(groups: &Groups, position: usize) -> Result<Capacity, Error> {
        let client = &groups.clients()[position];
        let leader = leader(client)?;
        let status = if_permitted(client.status(&leader))?.unwrap_or_default();
        let limit = |name| number(status.split(' '), name);
        let default = Limits::default();
        let limits = Limits {
            key_bytes_max: limit("key_bytes_max=").unwrap_or(default.key_bytes_max),
            value_bytes_max: limit("value_bytes_max=").unwrap_or(default.value_bytes_max),
        };
        let memory = if_permitted(info(client, &leader))?.and_then(|info| {
            let group = groups.map().map(|map| map.groups[position].number);
            let memory = Memory {
                position,
                place: group.map(|number| format!(" in group {number}")).unwrap_or_default(),
                max: number(info.lines(), "maxmemory:").unwrap_or(0),
                used: number(info.lines(), "used_memory_dataset:")?,
                evicts: !info.lines().any(|it| it == "maxmemory_policy:noeviction"),
                slots: groups.slot_count(position),
                server: leader,
                evicted: number(info.lines(), "evicted_keys:").unwrap_or(0),
            };
            Some(if memory.max > 0 { vec![memory] } else { Vec::new() })
        });
        Ok(Capacity { limits, memory })
    }

    /// Returns the memory of each group that is known to have a limit.
    #[must_use]
    pub fn limited(&self) -> &[Memory] {
        self.memory.as_deref().unwrap_or_default()
    }

    /// Checks that no group has evicted keys since this report.
    ///
    /// # Errors
    /// A group has. If that `is_allowed`, it causes only a warning.
    pub fn check_evictions(
        &self,
        groups: &Groups,
        is_allowed: bool,
        mut warn: impl FnMut(String),
    ) -> Result<(), TargetError> {
        for memory in self.limited().iter().filter(|memory| memory.evicts) {
            let place = memory.place.clone();
            warn(match memory.evicted_since(groups) {
                Some(0) => continue,
                Some(keys) if is_allowed => TargetError::Evicted { place, keys }.to_string(),
                Some(keys) => return Err(TargetError::Evicted { place, keys }),
                None => format!("cannot check whether keys were evicted{place} during the import"),
            });
        }
        Ok(())
    }
}

impl Memory {
    /// Returns the group's part of data that is spread evenly over all slots.
    #[must_use]
    pub fn share(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(self.slots as u64) / u64::from(SLOTS)
    }

    /// Returns the number of keys evicted since this report, or `None` if its server is unreachable
    /// or was restarted.
    fn evicted_since(&self, groups: &Groups) -> Option<u64> {
        let info = info(&groups.clients()[self.position], &self.server).ok()?;
        number::<u64>(info.lines(), "evicted_keys:")?.checked_sub(self.evicted)
    }
}

/// What the keys of a store or a backup take.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Their memory in kvorum.
    pub bytes: u64,
    /// The highest database that has keys.
    pub last_database: u8,
}

impl Usage {
    /// Fetches the usage from the leaders. A group counts as empty if the user may not run `INFO`.
    ///
    /// # Errors
    /// The leader of a group did not answer.
    pub fn of(groups: &Groups) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        for (_, client) in groups.clients().iter().enumerate().filter(|it| groups.has_slots(it.0)) {
            let info = if_permitted(info(client, &leader(client)?))?.unwrap_or_default();
            let database = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
            let last_database = info.lines().filter_map(database).max().unwrap_or(0);
            usage.add(last_database, number(info.lines(), "used_memory_dataset:").unwrap_or(0));
        }
        Ok(usage)
    }

    /// Counts data in a database.
    pub fn add(&mut self, database: u8, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.last_database = self.last_database.max(database);
    }
}

fn leader(client: &Client) -> Result<String, Error> {
    // Unlike a request to one server, a read waits for an election.
    if_permitted(client.command(&["DBSIZE"]))?;
    client.leader()?.ok_or_else(|| Error::failed("TRYAGAIN the cluster has no leader"))
}

fn info(client: &Client, server: &str) -> Result<String, Error> {
    let reply = client.ask_server(server, &["INFO", "memory", "stats", "keyspace"])?;
    Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
}

fn number<'a, T: std::str::FromStr>(
    mut fields: impl Iterator<Item = &'a str>,
    prefix: &str,
) -> Option<T> {
    fields.find_map(|field| field.strip_prefix(prefix)?.parse().ok())
}
