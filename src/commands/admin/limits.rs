//! The limits of `CONFIG SET`. In a group of several members they go through the log, so that they
//! hold whichever node a client reaches. The state only stores them, and each node applies them.

use super::parameters::{count, memory};
use crate::database_limits::EvictionPolicy;
use crate::effects::Setting;

/// Separates the value of a limit from that of the flag which it replaces.
const SEPARATOR: char = ';';

/// A limit of all members.
#[derive(Clone, Debug)]
pub struct GroupLimit {
    /// The limit.
    pub setting: Setting,
    /// The value of its flag at the node that received `CONFIG SET`.
    pub flag: Option<Setting>,
}

impl GroupLimit {
    /// The start of the keys of their items.
    pub const PREFIX: &str = "limit:";

    /// The names of all limits.
    pub const NAMES: [&str; 6] = [
        "client-output-max",
        "database-limits",
        "maxclients",
        "maxmemory",
        "maxmemory-policy",
        "tracking-table-max-keys",
    ];

    /// Whether a setting is a limit, which goes through the log if the group has several members.
    #[must_use]
    pub fn includes(setting: &Setting) -> bool {
        GroupLimit::NAMES.contains(&setting.pair().0)
    }

    /// Returns the key of the item that holds the group's value of a limit.
    #[must_use]
    pub fn key_of(setting: &Setting) -> String {
        [GroupLimit::PREFIX, setting.pair().0].concat()
    }

    /// Decodes that item.
    #[must_use]
    pub fn decode(setting: &Setting, value: &[u8]) -> Option<GroupLimit> {
        GroupLimit::parse(setting.pair().0, value).ok()?
    }

    /// Parses an argument of `CONFIG REPLICATE`; `None` if the name is not that of a limit.
    pub(super) fn parse(name: &str, value: &[u8]) -> Result<Option<GroupLimit>, &'static str> {
        let mut values = value.splitn(2, |byte| char::from(*byte) == SEPARATOR);
        let Some(setting) = parse(name, values.next().unwrap_or_default())? else {
            return Ok(None);
        };
        let flag = values.next().and_then(|value| parse(name, value).ok()?);
        Ok(Some(GroupLimit { setting, flag }))
    }

    /// Returns the value of its item, which is also its argument of `CONFIG REPLICATE`.
    pub(super) fn encode(&self) -> String {
        let flag = self.flag.as_ref().map(|flag| format!("{SEPARATOR}{}", flag.pair().1));
        self.setting.pair().1 + &flag.unwrap_or_default()
    }
}

/// Parses the value of a limit; `None` for any other name.
pub(super) fn parse(name: &str, value: &[u8]) -> Result<Option<Setting>, &'static str> {
    Ok(Some(match name {
        "client-output-max" => match usize::try_from(memory(value)?) {
            Ok(0) => return Err("argument must be at least 1"),
            Ok(bytes) => Setting::ClientOutputMax(bytes),
            Err(_) => return Err("argument must be a memory value"),
        },
        "database-limits" => Setting::DatabaseLimits(String::from_utf8_lossy(value).parse().or(
            Err("argument must be a list such as 1=512mb:lru,2=1gb, with each database from 0 to \
                 15 at most once, sizes of at least 1mb, and the policies of --evict"),
        )?),
        "maxclients" => match count(value)? {
            0 => return Err("argument must be at least 1"),
            count => Setting::ConnectionsMax(count),
        },
        "maxmemory" => Setting::MemoryMax(Some(memory(value)?).filter(|bytes| *bytes > 0)),
        "maxmemory-policy" => Setting::EvictionPolicy(EvictionPolicy::read(value).ok_or(
            "argument(s) must be one of the following: volatile-lru, volatile-lfu, \
             volatile-random, volatile-ttl, volatile-lrm, allkeys-lru, allkeys-lfu, \
             allkeys-random, allkeys-lrm, noeviction",
        )?),
        "tracking-table-max-keys" => Setting::TrackedKeysMax(count(value)?),
        _ => return Ok(None),
    }))
}
