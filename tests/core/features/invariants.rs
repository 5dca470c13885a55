//! The invariants that are checked after every step.

use std::collections::BTreeMap;

use kvorum_collections::bloom::Bloom;
use kvorum_collections::stream::{self, StreamId};
use kvorum_collections::{CollectionRef, Kind};
use kvorum_commands::ExportOptions;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_core::state::leases::look;
use kvorum_core::state::store::leases::id_of;
use kvorum_core::state::store::tier::Tier;
use kvorum_core::state::store::{Item, Size};
use kvorum_protocol::limits::LEASES;
use kvorum_protocol::{ClusterId, LogIndex};
use kvorum_storage::snapshot::{self, Export, LoadOptions};

use super::DATABASES;
use super::model::{Group, Key, Model, Name, Stream, Value};
use crate::support::memory_disk::MemoryDisk;
use crate::support::memory_volume::MemoryVolume;
use crate::support::snapshot_workload::head_of;

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the test writes text")
}

#[expect(clippy::cast_possible_truncation, reason = "the test's scores are small integers")]
fn value_of(collection: CollectionRef<'_>) -> Value {
    if let Some(hash) = collection.hash() {
        Value::Hash(hash.iter().map(|it| (text(it.name), (text(it.value), it.deadline))).collect())
    } else if let Some(set) = collection.set() {
        Value::Set(set.iter().map(text).collect())
    } else if let Some(set) = collection.sorted_set() {
        let members = set.range(0..set.len());
        Value::SortedSet(members.map(|(member, score)| (text(member), score as u64)).collect())
    } else if let Some(stream) = collection.stream() {
        Value::Stream(stream_of(stream))
    } else if let Some(array) = collection.array() {
        let values = array.range(0..=u64::MAX).map(|(index, value)| (index, text(value)));
        Value::Array((values.collect(), array.cursor()))
    } else if let CollectionRef::Packed(Kind::Json, text) = collection {
        Value::Json(serde_json::from_slice(text).unwrap())
    } else if let CollectionRef::Packed(Kind::Bloom, bytes) = collection {
        Value::Bloom(Bloom(bytes).header().items)
    } else {
        let list = collection.list().expect("no other type is left");
        Value::List(list.range(0..list.len()).map(text).collect())
    }
}

fn stream_of(stream: &stream::Stream) -> Stream {
    let all = || StreamId::MIN..=StreamId::MAX;
    let entries = stream.entries(all()).flat_map(|entry| {
        entry.fields().map(move |(name, value)| (entry.id.seq, (text(name), text(&value))))
    });
    let group = stream.groups().next().map(|group| Group {
        last: group.progress.last_id.seq,
        seen_at: stream.consumers(group.key).next().map(|consumer| consumer.activity.seen_at),
        pending: stream.pending(group.key, all()).map(|pending| pending.id.seq).collect(),
    });
    Stream { last: stream.metadata().last_id.seq, entries: entries.collect(), group }
}

fn key_of(item: &Item) -> Key {
    Key {
        value: item.collection().map_or_else(|| Value::String(text(item.value())), value_of),
        version: item.version().0,
        created: item.created().0,
        expires_at: item.deadline().map(|deadline| deadline.0),
        lease: item.lease().map(|lease| lease.0),
    }
}

pub fn keys_are_those_of_the_model(state: &State, model: &Model) {
    let mut keys = BTreeMap::new();
    for database in 0..DATABASES {
        state.store.database(state.metadata.db_index(database)).each(|item| {
            keys.insert((database, text(item.key())), key_of(item));
        });
    }
    assert_eq!(keys, model.keys);
}

pub fn leases_are_those_of_the_model(state: &State, model: &Model) {
    let mut ids = Vec::new();
    state.store.database(LEASES).each(|item| ids.extend(id_of(item.key()).map(|id| id.0)));
    ids.sort_unstable();
    assert!(ids.iter().eq(model.leases.keys()), "{ids:?} against {:?}", model.leases);
    for (id, expected) in &model.leases {
        let lease = look(&state.store, LogIndex(*id), state.store.time()).expect("it is listed");
        let keys = model.keys.values().filter(|key| key.lease == Some(*id)).count();
        let left_ms = expected.expires_at - model.time;
        assert_eq!((lease.token.0, lease.keys, lease.left_ms), (expected.token, keys, left_ms));
    }
}

/// Uses only the names of the locks from the model, so that a fault in both would show.
pub fn each_lock_has_one_holder(state: &State, model: &Model) {
    for name in model.locks() {
        let token = |id| look(&state.store, LogIndex(id), state.store.time()).unwrap().token;
        let leases = model.queue(&name).map(|(id, _)| (Some(LogIndex(id)), token(id)));
        let holders: Vec<_> = leases.filter(|(_, token)| *token > LogIndex(0)).collect();
        let item = state.store.item(state.metadata.db_index(name.0), name.1.as_bytes());
        let item = item.expect("no lease holds or waits for a lock without a key");
        assert!(holders.is_empty() || holders == [(item.lease(), item.created())], "{name:?}");
    }
}

/// `loaded` has counted the same items anew, from a snapshot.
pub fn memory_and_hash_are_counted_right(state: &State, loaded: &State) {
    assert_eq!(state.store.bytes(), state.store.bytes_from_scratch());
    for size in [Size::Data, Size::Memory] {
        assert_eq!(state.store.databases.size(size), loaded.store.databases.size(size));
    }
    assert_eq!(state.hash(), loaded.hash());
}

/// Writes a snapshot and checks its export. Returns the state that the snapshot loads as.
pub fn the_export_is_the_state(state: &mut State, model: &Model) -> State {
    let (disk, cluster) = (MemoryDisk::new().handle(), ClusterId(1));
    let head = head_of(state);
    let info = snapshot::write(disk.clone(), cluster, &head, state, |_| {}).unwrap();
    drop((state.sessions.end_walk(), state.store.end_walk()));
    let (name, mut lines) = (info.path.file_name().unwrap().to_str().unwrap(), Vec::new());
    let mut export = Export::open(&*disk, name, ExportOptions::default(), None).unwrap();
    while export.append_next(&mut lines).unwrap() {}
    let exported: BTreeMap<_, _> = text(&lines).lines().map(parse_line).collect();
    let unleased = model.keys.iter().filter(|(_, key)| key.lease.is_none());
    let string = |value: &Value| Some(value.clone()).filter(|it| matches!(it, Value::String(_)));
    let expected = unleased.map(|(name, key)| (name.clone(), (string(&key.value), key.expires_at)));
    assert_eq!(exported, expected.collect());
    let (secret, bounds) = (state.store.secret(), SessionBounds::default());
    let tiering =
        Tier::is_enabled(&state.store).then(|| MemoryVolume::default().spilling_everything());
    let options = LoadOptions { tiering, ..LoadOptions::default() };
    snapshot::load_with(&*disk, &info, Some(cluster), 1, secret, bounds, options).unwrap().1
}

/// Returns the key, its value if that is a string, and its expiry time.
fn parse_line(line: &str) -> (Name, (Option<Value>, Option<u64>)) {
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    let string = |field: &str| line[field].as_str().unwrap().to_owned();
    let database = line["database"].as_u64().unwrap_or(0).try_into().unwrap();
    let value = line["value"].as_str().map(|value| Value::String(value.to_owned()));
    ((database, string("key")), (value, line["expires_at_ms"].as_u64()))
}
