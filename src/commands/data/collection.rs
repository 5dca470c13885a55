//! The steps that the commands of all collections have in common.

use kvorum_collections::{
    Array, Collection, CollectionRef, ElementLimits, Hash, Kind, List, Set, SortedSet,
};
use kvorum_protocol::resp::Reply;
use kvorum_protocol::{Class, DecodeError};

use super::keys::delete_one;
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut, Value};

/// The work of visiting one element, in bytes that could be copied in the same time.
const ELEMENT_WORK: usize = 64;

/// Returns the collection at `key`, or `None` if the key is absent. A large JSON document is not
/// assembled only to be refused.
pub(crate) fn find<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Option<CollectionRef<'k>>> {
    let Some(found) = keys.find(key) else { return Ok(None) };
    match found.value.large_document().is_none().then(|| found.value.get()) {
        Some(Value::Collection(collection)) => Ok(Some(collection)),
        _ => Err(CommandError::WrongType),
    }
}

fn view<'k, V: Default>(
    keys: &'k dyn Keyspace,
    key: &[u8],
    of_kind: impl FnOnce(CollectionRef<'k>) -> Option<V>,
) -> Checked<V> {
    find(keys, key)?.map_or(Ok(V::default()), |found| of_kind(found).ok_or(CommandError::WrongType))
}

/// Returns the hash at `key`. An absent key counts as empty.
pub(crate) fn hash<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Hash<'k>> {
    view(keys, key, |found| found.hash())
}

/// Returns the set at `key`. An absent key counts as empty.
pub(crate) fn set<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Set<'k>> {
    view(keys, key, |found| found.set())
}

/// Returns the sorted set at `key`. An absent key counts as empty.
pub(crate) fn sorted_set<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<SortedSet<'k>> {
    view(keys, key, |found| found.sorted_set())
}

/// Returns the list at `key`. An absent key counts as empty.
pub(crate) fn list<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<List<'k>> {
    view(keys, key, |found| found.list())
}

/// Returns the array at `key`. An absent key counts as empty.
pub(crate) fn array<'k>(keys: &'k dyn Keyspace, key: &[u8]) -> Checked<Array<'k>> {
    view(keys, key, |found| found.array())
}

/// Emits a keyspace event in the class of a kind.
pub(super) fn notify(keys: &mut dyn KeyspaceMut, kind: Kind, event: &'static str, key: &[u8]) {
    let class = match kind {
        Kind::Hash => Class::Hash,
        Kind::Set => Class::Set,
        Kind::SortedSet => Class::SortedSet,
        Kind::List => Class::List,
        Kind::Stream => Class::Stream,
        Kind::Array => Class::Array,
        Kind::Json | Kind::Bloom => Class::Module,
    };
    keys.notify(class, event, key);
}

/// Changes the collection at `key` as [`KeyspaceMut::update`] does, and returns the result of
/// `change`.
pub(crate) fn change<R>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    kind: Kind,
    change: impl FnOnce(&mut Collection) -> R,
) -> R {
    let (mut change, mut result) = (Some(change), None);
    keys.update(key, kind, &mut |collection| result = change.take().map(|it| it(collection)));
    result.expect("the keyspace calls the change once")
}

/// Like [`change`], and emits the keyspace event, and then `del` if no element is left.
pub(crate) fn update<R>(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    kind: Kind,
    event: &'static str,
    change: impl FnOnce(&mut Collection) -> R,
) -> R {
    let (result, is_empty) = self::change(keys, key, kind, |collection| {
        (change(collection), collection.as_ref().is_empty())
    });
    notify(keys, kind, event, key);
    if is_empty {
        keys.notify(Class::Generic, "del", key);
    }
    result
}

/// Replaces `key` with the result of a command such as `SUNIONSTORE`, or deletes it if the result
/// is empty. Returns the number of elements.
pub(crate) fn store(
    keys: &mut dyn KeyspaceMut,
    key: &[u8],
    collection: Collection,
    event: &'static str,
) -> usize {
    let (kind, len) = (collection.as_ref().kind(), collection.as_ref().len());
    if len == 0 {
        delete_one(keys, key);
    } else {
        keys.put(key, collection, None);
        notify(keys, kind, event, key);
    }
    len
}

/// Rejects elements that are too long to be stored.
pub(crate) fn check_elements<'e>(
    keys: &dyn Keyspace,
    elements: impl Iterator<Item = &'e [u8]>,
) -> Checked {
    check_fields(keys, elements.map(|element| (element, &[][..])))
}

/// Rejects hash fields whose names or values are too long to be stored.
pub(crate) fn check_fields<'e>(
    keys: &dyn Keyspace,
    fields: impl Iterator<Item = (&'e [u8], &'e [u8])>,
) -> Checked {
    let lengths = fields.map(|(name, value)| [name.len(), value.len()]);
    let mut large = lengths.filter(|[name, value]| name + value > ElementLimits::OLD.element);
    large.try_for_each(|lengths| check_large_field(keys, lengths))
}

#[cold]
fn check_large_field(keys: &dyn Keyspace, [name, value]: [usize; 2]) -> Checked {
    let ElementLimits { element, record } = ElementLimits::of(keys.cluster_version());
    let check = |what, bytes, limit| match bytes <= limit {
        true => Ok(()),
        false => Err(CommandError::OverLimit(DecodeError::TooLarge { what, limit })),
    };
    check("element", name.max(value), element).and(check("field", name + value, record))
}

/// Charges a script for a visit of `elements` elements with `bytes` bytes in all. Call it before
/// work that grows with a collection and not with the arguments or the reply.
pub(crate) fn charge(reply: &mut Reply<'_>, elements: usize, bytes: usize) -> Checked {
    let work = elements.saturating_mul(ELEMENT_WORK).saturating_add(bytes);
    if reply.affords(work) { Ok(()) } else { Err(CommandError::OutOfSteps) }
}

/// Appends an element to the reply. If the reply would exceed its limit, the whole command fails,
/// so a command that writes must reply before it changes the keyspace.
#[inline(always)]
pub(crate) fn put_element(reply: &mut Reply<'_>, element: &[u8]) -> Checked {
    // An empty element takes space too.
    if element.len() >= reply.capacity_left() {
        return Err(CommandError::ReplyTooLarge);
    }
    reply.element(element);
    Ok(())
}
