//! What a blocked command waits for, and whether the applied state has it.

use std::time::Duration;

use kvorum_collections::stream::DANGLING_IDS_MAX;
use kvorum_collections::stream::{Stream, StreamId};
use kvorum_collections::{CollectionRef, Kind};

use kvorum_core::Node;
use kvorum_protocol::LogIndex;
use kvorum_state::store::Item;

/// The most entries that are counted for a consumer group, because counting visits them. It also
/// limits the group's reads in flight.
const COUNTED_ENTRIES_MAX: usize = 32;

const STREAM_GONE: &[u8] = b"-UNBLOCKED the stream key no longer exists\r\n";
const GROUP_GONE: &[u8] =
    b"-NOGROUP the consumer group this client was blocked on no longer exists\r\n";

/// A key, and what a command takes from it. Commands with equal sources share a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source {
    /// The number of the database.
    pub database: u8,
    /// The key.
    pub key: Box<[u8]>,
    /// What the command takes.
    pub target: Target,
}

/// What a command takes from a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// Elements of a list.
    List,
    /// This many elements of a list at once, and at least two.
    Batch(usize),
    /// Members of a sorted set.
    SortedSet,
    /// The entries of a stream that this consumer group has not delivered.
    Group(Box<[u8]>),
    /// The pending entries of this consumer group that have been idle for so many milliseconds.
    Idle(Box<[u8]>, u64),
    /// The entries of a stream after this id. Reading leaves them to other commands.
    After(StreamId),
}

impl Target {
    /// Returns the type of the key.
    pub fn kind(&self) -> Kind {
        match self {
            Target::List | Target::Batch(_) => Kind::List,
            Target::SortedSet => Kind::SortedSet,
            Target::Group(_) | Target::Idle(..) | Target::After(_) => Kind::Stream,
        }
    }

    /// Whether each pushed element serves one command, which can then follow the push in the log.
    pub fn follows_pushes(&self) -> bool {
        matches!(self, Target::List | Target::SortedSet | Target::Group(_))
    }

    /// Whether the passage of time can serve a command.
    pub fn is_timed(&self) -> bool {
        matches!(self, Target::Idle(..))
    }
}

impl Source {
    /// Returns how many waiters the applied state can serve. A cold collection is not read, and
    /// counts as one element until the first pop has brought it into memory.
    pub fn supply(&self, node: &Node) -> usize {
        let found = item(node, self.database, &self.key);
        let stream = || found.and_then(as_stream);
        match &self.target {
            Target::List | Target::SortedSet => {
                match found.filter(|it| it.form().kind() == Some(self.target.kind())) {
                    Some(item) if item.is_cold() => 1,
                    found => found.and_then(Item::collection).map_or(0, |it| it.len()),
                }
            }
            // A move that finds too few elements would leave a cold list on the disk.
            Target::Batch(count) => {
                let list = found.filter(|it| it.form().kind() == Some(Kind::List));
                list.and_then(Item::collection).map_or(0, |it| it.len() / count)
            }
            Target::Idle(..) => usize::from(self.time_to_claim(node) == Some(Duration::ZERO)),
            Target::After(id) if stream().is_some_and(|it| it.has_entry_after(*id)) => usize::MAX,
            Target::After(_) => 0,
            // Without the group, every waiter gets an error.
            Target::Group(name) => stream().and_then(|it| backlog(it, name)).unwrap_or(usize::MAX),
        }
    }

    /// Returns how long it takes until a pending entry is idle enough, or `None` if there is none.
    pub fn time_to_claim(&self, node: &Node) -> Option<Duration> {
        let Target::Idle(name, idle_min_ms) = &self.target else { return None };
        let stream = stream(node, self.database, &self.key)?;
        let group = stream.group(name)?.key;
        // The first claim builds the index.
        if !stream.orders_deliveries() {
            return Some(Duration::ZERO);
        }
        // A claim that passes too many IDs without an entry removes them.
        let mut pending = stream.by_delivery(group).enumerate();
        let (_, (time, _)) =
            pending.find(|(at, (_, id))| *at == DANGLING_IDS_MAX || stream.entry(*id).is_some())?;
        // A released entry has the time 0, and any claim gets it.
        let idle_at = if time == 0 { 0 } else { time.saturating_add(*idle_min_ms) };
        let now = node.store().time().max(node.state().read_time);
        Some(Duration::from_millis(idle_at.saturating_sub(now.0)))
    }

    /// Whether its key is only on the disk, and has not changed since an index. The stream of an
    /// idle consumer need not be read at each timeout then.
    pub fn is_cold_since(&self, index: LogIndex, node: &Node) -> bool {
        item(node, self.database, &self.key)
            .is_some_and(|it| it.is_absent() && it.version() <= index)
    }

    /// Returns the error for a consumer whose stream or group no longer exists.
    pub fn loss(&self, node: &Node) -> Option<&'static [u8]> {
        let Target::Group(name) = &self.target else { return None };
        match stream(node, self.database, &self.key) {
            Some(stream) => stream.group(name).is_none().then_some(GROUP_GONE),
            None => Some(STREAM_GONE),
        }
    }
}

/// Counts the entries that a group has not delivered, or returns `None` if it does not exist.
fn backlog(stream: &Stream, group: &[u8]) -> Option<usize> {
    let first = stream.group(group)?.progress.last_id.next();
    let count = |first| stream.entries(first..=StreamId::MAX).take(COUNTED_ENTRIES_MAX).count();
    Some(first.map_or(0, count))
}

/// Looks up a key in the applied state. Unlike a read, this does not count as a use of the key.
pub fn item<'n>(node: &'n Node, database: u8, key: &[u8]) -> Option<&'n Item> {
    node.store().item(node.state().metadata.db_index(database), key)
}

fn as_stream(item: &Item) -> Option<&Stream> {
    let is_stream = item.form().kind() == Some(Kind::Stream);
    CollectionRef::Large(is_stream.then(|| item.large())??).stream()
}

/// Like [`item`], for a stream.
pub fn stream<'n>(node: &'n Node, database: u8, key: &[u8]) -> Option<&'n Stream> {
    as_stream(item(node, database, key)?)
}
