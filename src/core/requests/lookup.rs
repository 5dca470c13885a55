//! Executes reads against the state.

use kvorum_collections::Kind;
use kvorum_commands::{PlainCommand, Returned, run_long_read, run_read_transaction};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::SharedLongReply;
use kvorum_protocol::{KeyList, LogIndex, Read, Request, Response, ValueList, ValueListBuilder};
use kvorum_state::State;
use kvorum_state::store::{Item, KeyHash};

use crate::output::{Answer, ReplyTo, Values};
use crate::refusal::Refusal;
use crate::replicated::ReplicatedState;

/// Looks up each key as MGET does: a collection counts as absent.
fn get_each<'a>(
    state: &'a State,
    keys: &KeyList<'_>,
) -> impl Iterator<Item = Option<(LogIndex, &'a [u8])>> {
    let hashed = keys.iter().map(|key| (key, state.store.table.hash(key)));
    state.store.table.prefetched(hashed).map(|(key, hash)| state.get_hashed(hash, key))
}

/// Appends the list of the keys' values. Appends nothing on error.
fn get_many(state: &State, keys: &KeyList<'_>, out: &mut Vec<u8>) -> Result<(), Refusal> {
    let start = out.len();
    let count = u32::try_from(keys.len()).expect("bounded by KEYS_PER_READ_MAX");
    let mut list = ValueListBuilder::new(count, out);
    get_each(state, keys).try_for_each(|found| list.push(found)).map_err(|_| {
        out.truncate(start);
        Refusal::ReplyTooLarge
    })
}

fn count_existing(state: &State, keys: &KeyList<'_>) -> u64 {
    let hashed = keys.iter().map(|key| (key, state.store.table.hash(key)));
    state
        .store
        .table
        .prefetched(hashed)
        .filter_map(|(key, hash)| state.item_hashed(hash, key))
        .count() as u64
}

/// Rejects the item of a collection.
#[inline]
pub fn as_string(found: Option<&Item>) -> Result<Option<&Item>, Refusal> {
    if found.is_none_or(Item::is_string) { Ok(found) } else { Err(Refusal::WrongType) }
}

/// Executes a GET, and counts it as a hit or a miss.
#[inline(always)]
pub fn get<'a>(
    replicated: &'a ReplicatedState,
    key: &[u8],
    hash: Option<KeyHash>,
) -> Result<Option<&'a Item>, Refusal> {
    let state = &replicated.state;
    let found = state.found(hash.unwrap_or_else(|| state.store.table.hash(key)), key);
    replicated.read_counts.count(found.is_some());
    as_string(found)
}

fn length(state: &State, key: &[u8]) -> Result<u64, Refusal> {
    let found = as_string(state.found(state.store.table.hash(key), key))?;
    Ok(found.map_or(0, |item| item.value_len() as u64))
}

/// Estimates the size of a part of an item's value. Elements count with their mean size.
fn bytes_of(item: &Item, part: Returned) -> usize {
    match (item.form().kind(), part) {
        (None, _) => item.value_len(),
        (Some(Kind::Json | Kind::Bloom), _) => 0,
        (Some(_), Returned::Elements(count)) if !item.is_cold() && item.large().is_some() => {
            let elements = item.collection().map_or(1, |it| it.len().max(1));
            item.bytes() / elements * count.min(elements)
        }
        (Some(_), Returned::Elements(_)) => 0,
        (Some(_), Returned::All) => item.bytes(),
    }
}

/// Estimates the size of the values that a call returns. Unless its command has only one key, every
/// argument is treated as a key. This must not count as a use of the keys.
fn bytes_of_keys(state: &State, call: Call<'_>, hash: Option<KeyHash>, part: Returned) -> usize {
    let Some(key) = PlainCommand::only_key(call, NEWEST) else {
        let items = state.items(call.database(), call.iter().skip(1));
        return items.map(|item| bytes_of(item, part)).sum();
    };
    let (store, db_index) = (&state.store, state.metadata.db_index(call.database()));
    let hash = hash.unwrap_or_else(|| store.table.hash(key)).in_database(db_index);
    store.item_hashed(hash, db_index, key).map_or(0, |item| bytes_of(item, part))
}

/// Returns the size of the stored values in the reply to a call of a write, if it has any.
pub fn returned_bytes(state: &State, call: Call<'_>) -> Option<usize> {
    Returned::by(call).map(|part| bytes_of_keys(state, call, None, part))
}

/// Returns the size of the values that a read would return. `hash` is the hash of its first
/// argument, if known.
pub fn value_bytes(state: &State, read: &Read<'_>, hash: Option<KeyHash>) -> usize {
    let len = |(key, hash)| {
        state.item_hashed(hash, key).filter(|it| it.is_string()).map_or(0, Item::value_len)
    };
    let (table, hashed) = (&state.store.table, |key| (key, state.store.table.hash(key)));
    match read {
        Read::Get(key) => len(hash.map_or_else(|| hashed(key), |hash| (key, hash))),
        Read::GetMany(keys) => table.prefetched(keys.iter().map(hashed)).map(len).sum(),
        Read::Exists(_) | Read::Length(_) => 0,
        Read::Call(call) => bytes_of_keys(state, *call, hash, Returned::Elements(1)),
        Read::Transaction(transaction) => {
            let part = |call| Returned::by(call).unwrap_or(Returned::Elements(1));
            transaction.calls(true).map(|call| bytes_of_keys(state, call, None, part(call))).sum()
        }
    }
}

/// Executes a read other than a GET. Replies are built in `scratch`, which must be empty. Returns
/// `None` for a long reply, which only [`look_up_into`] can hold.
pub fn look_up<'a>(
    state: &State,
    read: &Read<'_>,
    connection: u64,
    hash: Option<KeyHash>,
    scratch: &'a mut Vec<u8>,
) -> Result<Option<Response<'a>>, Refusal> {
    let store = &state.store;
    Ok(Some(match read {
        Read::Get(_) => unreachable!("the node answers it itself, with the item"),
        Read::GetMany(keys) => {
            get_many(state, keys, scratch)?;
            Response::Values(ValueList::decode(scratch).expect("just written"))
        }
        Read::Exists(keys) => Response::Number(count_existing(state, keys)),
        Read::Length(key) => Response::Number(length(state, key)?),
        Read::Call(_) | Read::Transaction(_) => {
            if run_into(state, read, connection, hash, scratch)?.is_some() {
                return Ok(None);
            }
            Response::Reply { version: store.applied(), reply: scratch }
        }
    }))
}

/// Executes read-only commands and appends their protocol-neutral reply, unless it is long.
fn run_into(
    state: &State,
    read: &Read<'_>,
    connection: u64,
    hash: Option<KeyHash>,
    out: &mut Vec<u8>,
) -> Result<Option<SharedLongReply>, Refusal> {
    let start = out.len();
    let mut args = state.read_args.take();
    let long = match read {
        Read::Call(call) => {
            let mut view = state.view(call.database());
            view.announced = hash.and_then(|hash| Some((call.iter().nth(1)?, hash)));
            run_long_read(&view, *call, &mut args, out)
        }
        Read::Transaction(transaction) => {
            run_read_transaction(&state.view(0), *transaction, &mut args, out);
            None
        }
        Read::Get(_) | Read::GetMany(_) | Read::Exists(_) | Read::Length(_) => {
            unreachable!("no command")
        }
    };
    args.trim();
    state.read_args.set(args);
    state.scripts.trace.borrow_mut().end_request(Some(connection));
    if out.len() - start > REPLY_BYTES_MAX {
        out.truncate(start);
        return Err(Refusal::ReplyTooLarge);
    }
    Ok(long)
}

/// Executes a read now for delivery later, keeping the reply's bytes in `values`. `hash` is the
/// hash of its first argument, if known.
#[inline]
pub fn look_up_into(
    replicated: &ReplicatedState,
    read: &Read<'_>,
    to: ReplyTo,
    hash: Option<KeyHash>,
    values: &mut Values,
) -> Answer {
    let applying = &replicated.applying;
    let began = to.is_timed.then(|| applying.stopwatch.now()).flatten();
    let _muted = to.is_no_touch.then(|| replicated.state.store.usage.mute());
    let answer = answer_into(replicated, read, to.connection, hash, values);
    if let Some(began) = began {
        applying.end_request(&Request::Read(*read), to, began);
    }
    answer
}

#[inline]
fn answer_into(
    replicated: &ReplicatedState,
    read: &Read<'_>,
    connection: u64,
    hash: Option<KeyHash>,
    values: &mut Values,
) -> Answer {
    let state = &replicated.state;
    // A move may have been committed while the read was waiting.
    if state.store.slots.is_sharded()
        && let Some(refusal) = Refusal::of_route(state.route_read(read, |_| {}))
    {
        return Answer::Refused(refusal);
    }
    let start = values.bytes.len();
    let answer = match read {
        Read::Get(key) => get(replicated, key, hash)
            .map(|found| found.map_or(Answer::NotFound, |item| values.keep(item))),
        Read::GetMany(keys) => get_many(state, keys, &mut values.bytes)
            .map(|()| Answer::Values { start, end: values.bytes.len() }),
        Read::Exists(keys) => Ok(Answer::Number(count_existing(state, keys))),
        Read::Length(key) => length(state, key).map(Answer::Number),
        Read::Call(_) | Read::Transaction(_) => {
            let version = state.store.applied();
            run_into(state, read, connection, hash, &mut values.bytes).map(|long| match long {
                Some(long) => values.keep_long_reply(version, long),
                None => Answer::Reply { version, start, end: values.bytes.len() },
            })
        }
    };
    answer.unwrap_or_else(Answer::Refused)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::limits::SETTINGS;
    use kvorum_protocol::shards::{Group, Map, Message as _, RECORD_KEY, Record};
    use kvorum_protocol::{Member, MemberList, NodeId, Role};

    use super::*;
    use crate::{Node, NodeConfig, Recovery};

    #[test]
    fn a_get_whose_slot_has_moved_is_neither_a_hit_nor_a_miss() {
        let members = MemberList::new(vec![Member::parse("1=a:1/b:1", Role::Voter).unwrap()]);
        let config = NodeConfig::new(NodeId(1), members.unwrap());
        let mut recovery = Recovery::new(7);
        let map = Map { own: 2, ..Map::new(1, Group::default()) };
        let record = Record { map, ..Record::default() }.encode_to_vec();
        recovery.state.store.put(LogIndex(1), SETTINGS, RECORD_KEY, None, &record);
        assert!(recovery.state.store.load_record());
        let node = Node::new(config, recovery, 1 << 30);
        let (replicated, to) = (node.replicated(), ReplyTo::new(1, 0));
        let answer = look_up_into(replicated, &Read::Get(b"k"), to, None, &mut Values::default());
        assert!(matches!(answer, Answer::Refused(Refusal::Moved { .. })), "{answer:?}");
        let counts = &replicated.read_counts;
        assert_eq!((counts.hits.get(), counts.misses.get()), (0, 0));
    }
}
