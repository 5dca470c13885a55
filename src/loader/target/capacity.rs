//! The limits of a store's groups and their use of them, according to the leaders.

use kvorum_client::{Client, Error};
use kvorum_protocol::Limits;
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::shards::SLOTS;

use super::{Reserved, TargetError};
use crate::groups::{Groups, if_permitted};

/// The limits of the groups that own slots.
#[derive(Clone, Debug)]
pub struct Capacity {
    /// The lowest limits on keys and values.
    pub limits: Limits,
    /// The memory of each group that has a limit. `None` if the user may not run `INFO`.
    pub memory: Option<Vec<Memory>>,
    /// The databases that `--database-limits` gives a size or a policy, in each group.
    pub databases: Vec<Memory>,
    /// The database that is reserved for Consul's keys.
    pub reserved: Reserved,
}

/// One group's memory for keys and values, in bytes.
#[derive(Clone, Debug)]
pub struct Memory {
    /// The group's [position](Groups::position).
    pub position: usize,
    /// ` in group N` for messages, or empty if the target is not sharded.
    pub place: String,
    /// The database, unless this is the memory of the whole group.
    pub database: Option<u8>,
    /// Its limit.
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
        let databases = [self.databases, other.databases].concat();
        Capacity { limits, memory, databases, reserved: self.reserved.max(other.reserved) }
    }

    fn of_group(groups: &Groups, position: usize) -> Result<Capacity, Error> {
        let client = &groups.clients()[position];
        let leader = leader(client)?;
        let status = if_permitted(client.status(&leader))?.unwrap_or_default();
        let limit = |name| number(status.split(' '), name);
        // Earlier releases have a lower default.
        let default = Limits::default().ordinary();
        let limits = Limits {
            key_bytes_max: limit("key_bytes_max=").unwrap_or(default.key_bytes_max),
            value_bytes_max: limit("value_bytes_max=").unwrap_or(default.value_bytes_max),
        };
        let mut databases = Vec::new();
        let info = if_permitted(info(client, &leader))?;
        let reserved = info.as_ref().map_or(Reserved::Unknown, |it| {
            number(it.lines(), "reserved_database:").map_or(Reserved::None, Reserved::Database)
        });
        let memory = info.and_then(|info| {
            let group = groups.map().map(|map| map.groups[position].number);
            let memory = Memory {
                position,
                database: None,
                place: group.map(|number| format!(" in group {number}")).unwrap_or_default(),
                max: number(info.lines(), "maxmemory:").unwrap_or(0),
                used: number(info.lines(), "used_memory_dataset:")?,
                evicts: !info.lines().any(|it| it == "maxmemory_policy:noeviction"),
                slots: groups.slot_count(position),
                server: leader,
                evicted: number(info.lines(), "evicted_keys:").unwrap_or(0),
            };
            let all = (0..DATABASES).filter_map(|number| memory.of_database(&info, number));
            databases.extend(all.filter(|it| it.max < u64::MAX || it.evicts && !memory.evicts));
            Some(if memory.max > 0 { vec![memory] } else { Vec::new() })
        });
        Ok(Capacity { limits, memory, databases, reserved })
    }

    /// Returns the limits that apply to some databases: those of the groups, and their own.
    pub fn limits_of(&self, is_written: impl Fn(u8) -> bool) -> impl Iterator<Item = &Memory> {
        let own = self.databases.iter().filter(move |it| it.database.is_some_and(&is_written));
        self.limited().iter().chain(own)
    }

    /// Returns the memory of each group that is known to have a limit.
    #[must_use]
    pub fn limited(&self) -> &[Memory] {
        self.memory.as_deref().unwrap_or_default()
    }

    /// Checks that no group, and no database that `is_written`, has evicted keys since this report.
    ///
    /// # Errors
    /// A group has. If that `is_allowed`, it causes only a warning.
    pub fn check_evictions(
        &self,
        groups: &Groups,
        is_written: impl Fn(u8) -> bool,
        is_allowed: bool,
        mut warn: impl FnMut(String),
    ) -> Result<(), TargetError> {
        for memory in self.limits_of(is_written).filter(|memory| memory.evicts) {
            let (place, flag) = (memory.place.clone(), memory.flag());
            warn(match memory.evicted_since(groups) {
                Some(0) => continue,
                Some(keys) if is_allowed => TargetError::Evicted { place, flag, keys }.to_string(),
                Some(keys) => return Err(TargetError::Evicted { place, flag, keys }),
                None => format!("cannot check whether keys were evicted{place} during the import"),
            });
        }
        Ok(())
    }
}

impl Memory {
    /// Returns the part of a group's memory that one database has, according to its `INFO`.
    fn of_database(&self, info: &str, database: u8) -> Option<Memory> {
        let start = format!("memory_db{database}:");
        let line = info.lines().find_map(|line| line.strip_prefix(&start))?;
        let field = |name| number(line.split(','), name);
        Some(Memory {
            database: Some(database),
            place: format!(" in database {database}{}", self.place),
            max: field("max=").filter(|max| *max > 0).unwrap_or(u64::MAX),
            used: field("used=")?,
            evicts: !line.contains("policy=noeviction"),
            evicted: field("evicted=")?,
            ..self.clone()
        })
    }

    /// Returns the flag that sets its limit.
    #[must_use]
    pub fn flag(&self) -> &'static str {
        self.database.map_or("--memory-max", |_| "--database-limits")
    }

    /// Returns the group's part of data that is spread evenly over all slots.
    #[must_use]
    pub fn share(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(self.slots as u64) / u64::from(SLOTS)
    }

    /// Returns the number of keys evicted since this report, or `None` if its server is unreachable
    /// or was restarted.
    fn evicted_since(&self, groups: &Groups) -> Option<u64> {
        let info = info(&groups.clients()[self.position], &self.server).ok()?;
        let evicted = match self.database {
            Some(database) => self.of_database(&info, database)?.evicted,
            None => number(info.lines(), "evicted_keys:")?,
        };
        evicted.checked_sub(self.evicted)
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
    let reply = client.ask_server(server, &["INFO", "server", "memory", "stats", "keyspace"])?;
    Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
}

fn number<'a, T: std::str::FromStr>(
    mut fields: impl Iterator<Item = &'a str>,
    prefix: &str,
) -> Option<T> {
    fields.find_map(|field| field.strip_prefix(prefix)?.parse().ok())
}
