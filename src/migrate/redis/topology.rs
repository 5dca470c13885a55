//! The shards of a Redis. A server without cluster mode is one shard that has all slots.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kvorum_client::Value;
use kvorum_protocol::hash::mix;
use kvorum_protocol::shards::{SLOTS, hash_slot};

use super::connection::{Connection, elements, host_of};
use super::{Endpoint, Error, Stop, Words};

/// The most shards, which is the size for which Redis Cluster is specified.
const SHARDS_MAX: usize = 1000;

const ALL_SLOTS: RangeInclusive<u16> = 0..=SLOTS - 1;

/// A set of hash slots, as sorted ranges with gaps between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Slots(Vec<RangeInclusive<u16>>);

impl Slots {
    pub(super) fn new(ranges: impl IntoIterator<Item = RangeInclusive<u16>>) -> Slots {
        let valid = ranges.into_iter().filter(|range| !range.is_empty() && *range.end() < SLOTS);
        let mut ranges: Vec<_> = valid.collect();
        ranges.sort_unstable_by_key(|range| *range.start());
        ranges.dedup_by(|next, range| {
            let touches = *next.start() <= range.end() + 1;
            if touches {
                *range = *range.start()..=*range.end().max(next.end());
            }
            touches
        });
        Slots(ranges)
    }

    pub(super) fn is_all(&self) -> bool {
        self.0 == [ALL_SLOTS]
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.is_all() || self.contains(hash_slot(key))
    }

    pub(super) fn contains(&self, slot: u16) -> bool {
        let at = self.0.partition_point(|range| *range.end() < slot);
        self.0.get(at).is_some_and(|range| range.contains(&slot))
    }

    pub(super) fn intersection(&self, other: &Slots) -> Slots {
        let common = (0..SLOTS).filter(|slot| self.contains(*slot) && other.contains(*slot));
        Slots::new(common.map(|slot| slot..=slot))
    }

    /// Returns the command that deletes the keys of these slots from one database of kvorum.
    pub(super) fn flush_command(&self) -> Option<Words> {
        if self.is_all() {
            return Some(vec![b"FLUSHDB".into()]);
        }
        (!self.0.is_empty()).then(|| self.import_command(&["FLUSHSLOTS"]))
    }

    /// Returns the `IMPORT` command that has these arguments, and then the ranges.
    pub(super) fn import_command(&self, arguments: &[&str]) -> Words {
        let bounds = self.0.iter().flat_map(|range| [range.start(), range.end()]);
        let words = ["IMPORT"].iter().chain(arguments).map(ToString::to_string);
        words.chain(bounds.map(u16::to_string)).map(String::into_bytes).collect()
    }

    /// Returns a number that identifies the set.
    pub(super) fn fingerprint(&self) -> u64 {
        self.0.iter().fold(0, |print, range| {
            let bounds = u64::from(*range.start()) << 16 | u64::from(*range.end());
            mix(print ^ bounds ^ 0x243f_6a88_85a3_08d3, 0x9e37_79b9_7f4a_7c15)
        })
    }
}

/// One primary and its slots.
#[derive(Clone, Debug)]
pub(super) struct Shard {
    pub(super) address: String,
    pub(super) slots: Slots,
    /// Each shard of a cluster has its own functions and search indexes. The first one's are used.
    pub(super) has_functions: bool,
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis at {}", self.address)
    }
}

/// The shards of a Redis, ordered by their first slot.
#[derive(Clone, Debug)]
pub(super) struct Topology {
    pub(super) shards: Vec<Shard>,
    /// The addresses of all primaries and replicas; empty without cluster mode.
    nodes: Vec<String>,
}

impl Topology {
    /// Asks the nodes of this cluster in turn for its present shards.
    pub(super) fn refresh(&self, endpoint: &Endpoint, stop: &Arc<Stop>) -> Result<Topology, Error> {
        let ask = |address| Topology::read(&mut endpoint.connect(address, stop)?);
        self.nodes.iter().fold(ask(&endpoint.address), |known, node| known.or_else(|_| ask(node)))
    }

    fn read(connection: &mut Connection) -> Result<Topology, Error> {
        let address = connection.address.clone();
        if let Some(ranges) = connection.try_call(&["CLUSTER", "SLOTS"])? {
            return Topology::parse(&ranges, host_of(&address)).ok_or_else(|| {
                Error::fatal(format!("the Redis Cluster at {address} has no valid slot map"))
            });
        }
        // A cluster that forbids the command must not be mistaken for a single server.
        match connection.hello("mode")?.as_deref() {
            Some(b"cluster") => Err(Error::fatal(format!(
                "Redis at {address} refused CLUSTER SLOTS; grant +cluster|slots +cluster|nodes"
            ))),
            Some(b"sentinel") => Err(Error::fatal(format!(
                "{address} is a Sentinel; use the address of the primary or of a replica"
            ))),
            _ => {
                let slots = Slots::new([ALL_SLOTS]);
                let shards = vec![Shard { address, slots, has_functions: true }];
                Ok(Topology { shards, nodes: Vec::new() })
            }
        }
    }

    /// Parses the reply to `CLUSTER SLOTS`, in which an unknown host means that of the sender.
    fn parse(ranges: &Value, own_host: &str) -> Option<Topology> {
        let address = |node: &Value| {
            let [host, port, ..] = elements(node) else { return None };
            let host = str::from_utf8(host.as_bytes().unwrap_or_default()).ok()?;
            Some(match (host, port.as_integer()?) {
                ("" | "?", port) => format!("{own_host}:{port}"),
                (host, port) if host.contains(':') => format!("[{host}]:{port}"),
                (host, port) => format!("{}:{port}", host.escape_default()),
            })
        };
        let slot = |slot: &Value| u16::try_from(slot.as_integer()?).ok().filter(|it| *it < SLOTS);
        let (mut primaries, mut nodes) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for range in elements(ranges) {
            let [first, last, members @ ..] = elements(range) else { return None };
            primaries
                .entry(address(members.first()?)?)
                .or_default()
                .push(slot(first)?..=slot(last)?);
            nodes.extend(members.iter().filter_map(address));
        }
        let shard =
            |(address, all)| Shard { address, slots: Slots::new(all), has_functions: false };
        let mut shards: Vec<_> = primaries.into_iter().map(shard).collect();
        shards.sort_by_key(|shard| shard.slots.0.first().map(|range| *range.start()));
        shards.first_mut()?.has_functions = true;
        nodes.sort_unstable();
        nodes.dedup();
        (shards.len() <= SHARDS_MAX).then_some(Topology { shards, nodes })
    }

    pub(super) fn is_cluster(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Returns whether both have the same shards, whichever nodes are their primaries.
    pub(super) fn has_slots_of(&self, other: &Topology) -> bool {
        self.shards.iter().map(|it| &it.slots).eq(other.shards.iter().map(|it| &it.slots))
    }

    /// Returns whether the node of a shard is migrating a slot, or has other slots by now.
    pub(super) fn has_moved(&self, slots: &Slots, node: &mut Connection) -> Result<bool, Error> {
        if !self.is_cluster() {
            return Ok(false);
        }
        let reply = node.require(&["CLUSTER", "NODES"])?;
        let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
        let lines = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let has_flag = |words: &[&str], flag| words.get(2).is_some_and(|it| it.contains(flag));
        // After a failover the node is a replica, and has no slots of its own.
        let mut own = lines.filter(|words| has_flag(words, "myself") && has_flag(words, "master"));
        let Some(words) = own.next() else { return Ok(false) };
        // A slot in migration is in brackets, and so is not a range.
        let range = |word: &&str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let ranges: Option<Vec<_>> = words.iter().skip(8).map(range).collect();
        Ok(ranges.is_none_or(|ranges| Slots::new(ranges) != *slots))
    }
}

/// A connection to each shard.
pub(super) struct Nodes {
    pub(super) topology: Topology,
    /// In the order of the shards.
    pub(super) connections: Vec<Connection>,
}

impl Nodes {
    /// Connects to the shards of a Redis that is not being resharded.
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Nodes, Error> {
        let mut connection = endpoint.connect(&endpoint.address, &Arc::default())?;
        Nodes::of(Topology::read(&mut connection)?, endpoint)
    }

    /// Connects to the shards of a topology, and checks that it is current.
    pub(super) fn of(topology: Topology, endpoint: &Endpoint) -> Result<Nodes, Error> {
        let connect = |shard: &Shard| {
            let mut connection = endpoint.connect(&shard.address, &Arc::default())?;
            match topology.has_moved(&shard.slots, &mut connection)? {
                true => Err(Error::fatal(format!(
                    "slots are moving to or from {shard}; try again after the resharding"
                ))),
                false => Ok(connection),
            }
        };
        let connections = topology.shards.iter().map(connect).collect::<Result<_, _>>()?;
        Ok(Nodes { topology, connections })
    }

    /// Sends each command to the shard of its key, and returns the replies in order. The reply is
    /// `None` if no shard has the key's slot or its database.
    pub(super) fn call_each(
        &mut self,
        database: u8,
        commands: &[(&[u8], impl AsRef<[Vec<u8>]>)],
    ) -> Result<Vec<Option<Value>>, Error> {
        let select = |connection: &mut Connection| connection.select(database.into());
        let selected = self.connections.iter_mut().map(select).collect::<Result<Vec<_>, _>>()?;
        let mut shards = Vec::with_capacity(commands.len());
        for (key, words) in commands {
            let slot = hash_slot(key);
            let shard = self.topology.shards.iter().position(|shard| shard.slots.contains(slot));
            let shard = shard.filter(|shard| selected[*shard]);
            shard.inspect(|shard| self.connections[*shard].queue(words.as_ref()));
            shards.push(shard);
        }
        self.connections.iter_mut().try_for_each(Connection::flush)?;
        let reply = |shard: Option<usize>| shard.map(|at| self.connections[at].reply()).transpose();
        shards.into_iter().map(reply).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_sets_of_slots_have_equal_ranges() {
        let slots = Slots::new([9..=9, 0..=3, 4..=5, 2..=2, 16_000..=16_384]);
        assert_eq!(slots, Slots(vec![0..=5, 9..=9]));
        assert_eq!([5, 6, 9, 10].map(|slot| slots.contains(slot)), [true, false, true, false]);
        assert_ne!(slots.fingerprint(), Slots::new(std::iter::once(0..=5)).fingerprint());
        assert_eq!(slots.flush_command().unwrap().join(&b' '), b"IMPORT FLUSHSLOTS 0 5 9 9");
    }
}
