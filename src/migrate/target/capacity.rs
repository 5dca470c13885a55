//! The limits of a cluster and its use of them, according to the leader.

use kvorum_client::{Cause, Client, Error};
use kvorum_protocol::Limits;

use crate::groups::{Groups, if_permitted};

/// The limits of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The limits on keys and values.
    pub limits: Limits,
    /// `None` if the user may not run `INFO`.
    pub memory: Option<Memory>,
}

/// The memory for keys and values, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// `--memory-max`.
    pub max: Option<u64>,
    /// The amount that counts against it.
    pub used: u64,
    /// Whether keys are evicted at the limit.
    pub evicts: bool,
}

impl Capacity {
    /// Returns the lowest limits and the total memory of the groups that own slots.
    ///
    /// # Errors
    /// The leader of a group did not answer.
    pub fn of(groups: &Groups) -> Result<Capacity, Error> {
        let owners = groups.clients().iter().enumerate().filter(|(at, _)| groups.has_slots(*at));
        let all = owners.map(|(_, client)| Capacity::of_group(client));
        let total = all.reduce(|one, other| Ok(one?.and(other?)));
        total.unwrap_or_else(|| Err(Error::failed("TRYAGAIN no known group owns a slot")))
    }

    fn and(self, other: Capacity) -> Capacity {
        let limits = Limits {
            key_bytes_max: self.limits.key_bytes_max.min(other.limits.key_bytes_max),
            value_bytes_max: self.limits.value_bytes_max.min(other.limits.value_bytes_max),
        };
        let memory = self.memory.zip(other.memory).map(|(one, other)| Memory {
            max: one.max.zip(other.max).map(|(one, other)| one.saturating_add(other)),
            used: one.used.saturating_add(other.used),
            evicts: one.evicts || other.evicts,
        });
        Capacity { limits, memory }
    }

    /// Fetches the capacity from the group's leader.
    fn of_group(client: &Client) -> Result<Capacity, Error> {
        // Unlike the requests below, a read waits for an election.
        match client.command(&["DBSIZE"]) {
            Err(error) if *error.cause() != Cause::Denied => return Err(error),
            _ => {}
        }
        let no_leader = || Error::failed("TRYAGAIN the cluster has no leader");
        let leader = client.leader()?.ok_or_else(no_leader)?;
        let status = if_permitted(client.status(&leader))?.unwrap_or_default();
        let limit = |name| number(status.split(' '), name);
        let default = Limits::default();
        let limits = Limits {
            key_bytes_max: limit("key_bytes_max=").unwrap_or(default.key_bytes_max),
            value_bytes_max: limit("value_bytes_max=").unwrap_or(default.value_bytes_max),
        };
        let info = if_permitted(client.ask_server(&leader, &["INFO", "memory"]))?;
        let memory = info.and_then(|info| {
            let lines = str::from_utf8(info.as_bytes()?).ok()?.lines();
            let max = number(lines.clone(), "maxmemory:").filter(|max| *max > 0);
            let evicts =
                max.is_some() && !lines.clone().any(|it| it == "maxmemory_policy:noeviction");
            Some(Memory { max, evicts, used: number(lines, "used_memory_dataset:")? })
        });
        Ok(Capacity { limits, memory })
    }
}

fn number<'a, T: std::str::FromStr>(
    mut fields: impl Iterator<Item = &'a str>,
    prefix: &str,
) -> Option<T> {
    fields.find_map(|field| field.strip_prefix(prefix)?.parse().ok())
}
