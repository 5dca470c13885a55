//! What a blocked command waits for, and whether the applied state has it.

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
    /// Members of a sorted set.
    SortedSet,
    /// The entries of a stream that this consumer group has not delivered.
    Group(Box<[u8]>),
    /// The entries of a stream after this id. Reading leaves them to other commands.
    After(StreamId),
}

impl Target {
    /// Returns the type of the key.
    pub fn kind(&self) -> Kind {
        match self {
            Target::List => Kind::List,
            Target::SortedSet => Kind::SortedSet,
            Target::Group(_) | Target::After(_) => Kind::Stream,
        }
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
            Target::After(id) if stream().is_some_and(|it| it.has_entry_after(*id)) => usize::MAX,
            Target::After(_) => 0,
            // Without the group, every waiter gets an error.
            Target::Group(name) => stream().and_then(|it| backlog(it, name)).unwrap_or(usize::MAX),
        }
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
