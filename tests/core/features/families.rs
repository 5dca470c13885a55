//! The commands that the test draws, each with its effect on the model.
//!
//! In a template, `K` stands for a key, `V` for a value, `E` for an element, `T` for a TTL in
//! milliseconds, `D` for a database and `L` for a lease. A new data type adds its rows to
//! [`FAMILIES`]; the test then runs them alone, in transactions and in scripts, as every user.

use super::collections::{ARRAYS, COLLECTIONS, MODULES, STREAMS};
use super::model::{Key, Lease, Model, Name, Reply, Value};

/// A template, and a function that gets the words of the command.
pub type Row = (&'static str, fn(&mut Model, &[&str]) -> Reply);

/// Each family with its share of the draws.
pub const FAMILIES: [(u32, &[Row]); 9] = [
    (9, COLLECTIONS),
    (6, STREAMS),
    (3, ARRAYS),
    (4, MODULES),
    (5, STRINGS),
    (6, KEYS),
    (1, DATABASES),
    (1, SWAPS),
    (7, LEASES),
];

const STRINGS: &[Row] = &[
    ("SET K V", |model, words| set(model, words[1], words[2], None)),
    ("SET K V PX T", |model, words| {
        set(model, words[1], words[2], Some(model.time + number::<u64>(words[4])))
    }),
    ("MCSET K V FLAGS T", |model, words| match model.is_script {
        true => Err(()),
        false => set(model, words[1], words[2], None),
    }),
    ("MSET K V K V", |model, words| {
        set(model, words[1], words[2], None).and(set(model, words[3], words[4], None))
    }),
    ("APPEND K V", |model, words| {
        let before = model.get(words[1]);
        let expires_at = before.as_ref().and_then(|key| key.expires_at);
        let value = before.map(string).transpose()?.unwrap_or_default() + words[2];
        set(model, words[1], &value, expires_at).and(integer(value.len()))
    }),
    ("GET K", |model, words| {
        let value = model.get(words[1]).map(string).transpose()?;
        bulk(value)
    }),
];

const KEYS: &[Row] = &[
    ("DEL K", |model, words| flag(model.keys.remove(&model.name(words[1])).is_some())),
    ("PEXPIRE K T", |model, words| {
        let expires_at = Some(model.time + number::<u64>(words[2]));
        let key = model.get(words[1]).map(|key| Key { expires_at, ..key });
        store(model, model.name(words[1]), key)
    }),
    ("PERSIST K", |model, words| {
        let key = model.get(words[1]).filter(|key| key.expires_at.is_some());
        store(model, model.name(words[1]), key.map(|key| Key { expires_at: None, ..key }))
    }),
    ("RENAME K K", |model, words| {
        let key = model.get(words[1]).ok_or(())?;
        if words[1] != words[2] {
            model.keys.remove(&model.name(words[1]));
            model.put(model.name(words[2]), key.value, key.expires_at);
        }
        ok()
    }),
    ("COPY K K DB D REPLACE", |model, words| {
        let target = (number(words[4]), words[2].to_owned());
        if target == model.name(words[1]) {
            return Err(());
        }
        store(model, target, model.get(words[1]))
    }),
    ("MOVE K D", |model, words| {
        let (source, target) = (model.name(words[1]), (number(words[2]), words[1].to_owned()));
        if source == target {
            return Err(());
        }
        let key = if model.keys.contains_key(&target) { None } else { model.keys.remove(&source) };
        store(model, target, key)
    }),
];

const DATABASES: &[Row] = &[
    ("FLUSHDB", |model, _| {
        let flushed = model.database;
        model.keys.retain(|(database, _), _| *database != flushed);
        ok()
    }),
    ("FLUSHALL", |model, _| {
        model.keys.clear();
        ok()
    }),
    ("DBSIZE", |model, _| {
        integer(model.keys.keys().filter(|(database, _)| *database == model.database).count())
    }),
];

const SWAPS: &[Row] = &[("SWAPDB D D", |model, words| {
    let (one, other): (u8, u8) = (number(words[1]), number(words[2]));
    let mut locks = model.locks();
    locks.retain(|(database, _)| [one, other].contains(database));
    if model.is_script && !locks.is_empty() {
        return Err(());
    }
    for ((mut database, name), mut key) in std::mem::take(&mut model.keys) {
        if one != other && [one, other].contains(&database) {
            match locks.iter().any(|(_, lock)| *lock == name) {
                true => key.version = model.index,
                false => database = one + other - database,
            }
        }
        model.keys.insert((database, name), key);
    }
    ok()
})];

const LEASES: &[Row] = &[
    ("LEASE GRANT 2000", |model, words| integer(grant(model, words[2])?)),
    ("LOCK K 1500 V", lock),
    ("LOCK K 4000 V", lock),
    ("LEASE KEEPALIVE L", |model, words| {
        let (id, time) = (own(model, words[2])?, model.time);
        let Some(lease) = model.leases.get_mut(&id) else { return Ok("*1 :0".to_owned()) };
        lease.expires_at = time + lease.ttl_ms;
        Ok(format!("*1 :{}", lease.ttl_ms))
    }),
    ("LEASE REVOKE L", |model, words| flag(model.end_lease(own(model, words[2])?))),
    ("LEASE SET L K V", |model, words| {
        let id = accepting(model, words)?;
        set(model, words[3], words[4], None).and(attach(model, id, words[3])).and(ok())
    }),
    ("LEASE ATTACH L K", |model, words| attach(model, accepting(model, words)?, words[3])),
];

pub fn number<N: std::str::FromStr>(word: &str) -> N {
    word.parse().ok().expect("a number")
}

#[expect(clippy::unnecessary_wraps, reason = "rows return it")]
pub fn integer(number: impl std::fmt::Display) -> Reply {
    Ok(format!(":{number}"))
}

#[expect(clippy::unnecessary_wraps, reason = "rows return it")]
fn ok() -> Reply {
    Ok("+OK".to_owned())
}

pub fn flag(is_set: bool) -> Reply {
    integer(u8::from(is_set))
}

#[expect(clippy::unnecessary_wraps, reason = "rows return it")]
pub fn bulk(value: Option<String>) -> Reply {
    Ok(value.map_or("_".to_owned(), |value| format!("${} {value}", value.len())))
}

fn string(key: Key) -> Result<String, ()> {
    if let Value::String(value) = key.value { Ok(value) } else { Err(()) }
}

fn set(model: &mut Model, key: &str, value: &str, expires_at: Option<u64>) -> Reply {
    model.put(model.name(key), Value::String(value.to_owned()), expires_at);
    ok()
}

/// Writes the value and the TTL of `key` under a name, and replies whether there is a key.
fn store(model: &mut Model, name: Name, key: Option<Key>) -> Reply {
    flag(key.map(|key| model.put(name, key.value, key.expires_at)).is_some())
}

fn grant(model: &mut Model, ttl_ms: &str) -> Result<u64, ()> {
    if model.is_script || model.leases.contains_key(&model.index) {
        return Err(());
    }
    let (user, ttl_ms) = (model.user, number(ttl_ms));
    let lease = Lease { user, ttl_ms, expires_at: model.time + ttl_ms, lock: None, token: 0 };
    model.leases.insert(model.index, lease);
    Ok(model.index)
}

fn lock(model: &mut Model, words: &[&str]) -> Reply {
    let (id, name) = (grant(model, words[2])?, model.name(words[1]));
    model.end_broken_lock(&name);
    let is_first = model.queue(&name).next().is_none();
    model.leases.get_mut(&id).expect("granted").lock = Some((name.clone(), words[3].to_owned()));
    if is_first {
        model.hand_over(&name);
    }
    Ok(format!("*2 :{id} :{}", model.leases[&id].token))
}

/// Returns the id of a lease, unless it belongs to another user.
fn own(model: &Model, word: &str) -> Result<u64, ()> {
    let (id, is_administrator) = (number(word), !model.users.contains_key(model.user));
    let is_foreign = model.leases.get(&id).is_some_and(|lease| lease.user != model.user);
    if model.is_script || is_foreign && !is_administrator { Err(()) } else { Ok(id) }
}

/// Returns the id of a lease if the command may attach its key to it.
fn accepting(model: &Model, words: &[&str]) -> Result<u64, ()> {
    let id = own(model, words[2])?;
    let is_free = model.attached_holder(&model.name(words[3])).is_none_or(|holder| holder == id);
    if is_free && model.leases.contains_key(&id) { Ok(id) } else { Err(()) }
}

fn attach(model: &mut Model, id: u64, key: &str) -> Reply {
    let (name, version) = (model.name(key), model.index);
    let key = model.keys.get_mut(&name);
    flag(key.map(|key| (key.lease, key.version) = (Some(id), version)).is_some())
}
